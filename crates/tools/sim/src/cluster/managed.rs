//! The simulated managed Redis: servers on some hosts, an endpoint on every serving host, and their
//! faults.

mod check;
mod endpoints;
mod faults;
mod impairments;
pub(crate) mod servers;

use super::checks::oracle::Oracle;
use super::faults::kinds::ManagedRedisFault;
use super::world::net::{Net, NetHandle};
use super::world::node::Node;
use crate::clock::{TrueTime, nanos};
use crate::runtime::{Executor, MachineId, ProcessId, Raft};
use crate::violation::Rule;
use check::DurabilityChecker;
use endpoints::{Endpoint, EndpointEvents};
use parking_lot::Mutex;
use servers::{HostRedis, Server, Servers};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_cluster_tasks::{PeerRpc, PermitIssuer};
use twinsite_model::spec::RedisServerSpec;
use twinsite_model::{ClusterSpec, NodeId, RedisMode, State};

/// Parameters of the servers and clients.
#[derive(Debug, Clone, Copy)]
pub(super) struct ManagedPlan {
    /// Maximum replication lag.
    pub(super) lag_max: Duration,
    /// Mean interval between writes through each endpoint.
    pub(super) write_every: Duration,
}

/// A host that serves.
pub(super) struct Host {
    pub(super) node: NodeId,
    pub(super) machine: MachineId,
    pub(super) server: Option<SocketAddr>,
    pub(super) endpoint: Option<ProcessId>,
    pub(super) line: watch::Sender<Option<PermitIssuer>>,
    /// End of the period in which this host is exempt from the checks, because it was paused
    /// together with its clock.
    pub(super) excused: TrueTime,
}

/// All servers and endpoints, with their checker.
pub(super) struct SimManagedRedis {
    pub(super) servers: Servers,
    pub(super) story: Arc<Mutex<EndpointEvents>>,
    /// The network of the endpoints. They ask every node that has ever existed.
    pub(super) peers: NetHandle,
    /// Validity of a permit in the first specification.
    pub(super) permit: Duration,
    pub(super) plan: ManagedPlan,
    pub(super) looks_too_early: bool,
    /// The hosts by node index; `None` for a witness.
    pub(super) hosts: Vec<Option<Host>>,
    pub(super) kept: DurabilityChecker,
    /// Number of responses dropped because they arrived after the permit expired.
    pub(super) late: u64,
}

/// Adds Redis servers for two nodes to the specification, one per site.
pub(super) fn specify(spec: &mut ClusterSpec) {
    let beside = [0, spec.nodes.len() / 2].map(|place| &spec.nodes[place]);
    let servers = beside.map(|node| RedisServerSpec {
        node: node.name.clone(),
        address: ([10, 9, 1, node.id.0 as u8], 6_380).into(),
    });
    spec.redis.servers = servers.into();
}

impl SimManagedRedis {
    pub(super) fn new(
        plan: ManagedPlan,
        net: Net,
        permit: Duration,
        looks_too_early: bool,
    ) -> Self {
        Self {
            peers: NetHandle::new(net.clone(), NodeId(0), BTreeSet::new()),
            permit,
            servers: Servers::new(net, plan.lag_max),
            story: Arc::default(),
            plan,
            looks_too_early,
            hosts: Vec::new(),
            kept: DurabilityChecker::default(),
            late: 0,
        }
    }

    pub(super) fn introduce(&self, node: NodeId) {
        self.peers
            .set_nodes(self.peers.all_nodes().into_iter().chain([node]).collect());
    }

    /// Adds the host of the next node.
    pub(super) fn add(&mut self, spec: &ClusterSpec, node: NodeId, machine: MachineId) {
        self.introduce(node);
        let serves = spec.node(node).is_some_and(|node| node.kind.serves());
        let server = spec.redis_server(node).map(|server| server.address);
        if let Some(at) = server {
            self.servers.add(at, node, machine);
        }

        let line = watch::Sender::default();
        let host = Host {
            node,
            machine,
            server,
            endpoint: None,
            line,
            excused: 0,
        };
        self.hosts.push(serves.then_some(host));
        self.start(self.hosts.len() - 1);
    }

    /// Returns the Redis resources that the node on this host uses.
    pub(super) fn on_host(&self, place: usize) -> Option<HostRedis> {
        let host = self.hosts[place].as_ref()?;
        Some(HostRedis {
            servers: self.servers.clone(),
            line: host.line.clone(),
        })
    }

    /// Starts the host's server and endpoint, unless they are running.
    pub(super) fn start(&mut self, place: usize) {
        let Some(host) = &mut self.hosts[place] else {
            return;
        };

        if let Some(at) = host.server {
            self.servers.start(at);
        }

        let servers = self.servers.clone();
        let line = host.line.subscribe();
        let story = Arc::clone(&self.story);

        // The first endpoint expects longer permits than it gets, so it asks the other nodes all
        // the time.
        let permit = if place == 0 {
            2 * self.permit
        } else {
            self.permit
        };
        let how = (self.plan.write_every, permit, self.looks_too_early);
        let peers = self.peers.for_node(host.node);
        host.endpoint
            .get_or_insert_with(|| Endpoint::start(host.machine, peers, servers, line, story, how));
    }

    pub(super) fn end_endpoint(&mut self, place: usize) {
        let endpoint = self.hosts[place]
            .as_mut()
            .and_then(|host| host.endpoint.take());
        endpoint.into_iter().for_each(Executor::kill);
    }

    /// The power of the machine is cut.
    pub(super) fn power_off(&mut self, place: usize) {
        self.end_endpoint(place);
        let server = self.hosts[place].as_ref().and_then(|host| host.server);
        if let Some(at) = server {
            self.servers.kill(at, true);
        }
    }

    /// Handles a lost disk: the host's node has a new ID from now on.
    pub(super) fn replace(&mut self, place: usize, node: NodeId) {
        self.power_off(place);
        self.introduce(node);
        let Some(host) = &mut self.hosts[place] else {
            return;
        };
        host.node = node;
        if let Some(at) = host.server {
            self.servers.add(at, node, host.machine);
        }
    }

    /// Exempts the host from the checks after a clock pause, which made its permits last too long.
    pub(super) fn excuse(&mut self, place: usize, permit: Duration) {
        if let Some(host) = &mut self.hosts[place] {
            host.excused = Executor::now() + 3 * nanos(permit);
        }
    }

    pub(crate) fn freeze(&self, place: usize, which: ManagedRedisFault, frozen: bool) {
        let Some(host) = &self.hosts[place] else {
            return;
        };

        match which {
            ManagedRedisFault::ServerHangs => {
                host.server
                    .into_iter()
                    .for_each(|at| self.servers.freeze(at, frozen));
            }
            _ => host
                .endpoint
                .into_iter()
                .for_each(|endpoint| Executor::freeze(endpoint, frozen)),
        }
    }

    /// Accesses the host's server, if it has one.
    pub(crate) fn with_server(&self, place: usize, work: impl FnOnce(&mut Server)) {
        if let Some(at) = self.hosts[place].as_ref().and_then(|host| host.server) {
            self.servers.with(at, work);
        }
    }

    /// Records that an operator has chosen this node's server, whatever data it has.
    pub(super) fn record_choice(&mut self, node: NodeId) {
        self.kept.record_request(node);
    }

    /// Returns the time of the last write acknowledged through a node's endpoint.
    pub(super) fn last_write(&self, node: NodeId) -> Option<TrueTime> {
        self.kept.last_write(node)
    }

    pub(crate) fn kill_server(&self, place: usize) {
        if let Some(at) = self.hosts[place].as_ref().and_then(|host| host.server) {
            self.servers.kill(at, false);
        }
    }

    /// Resumes the host's hung server and endpoint, and ends the server's impairments.
    pub(super) fn thaw(&self, place: usize) {
        self.with_server(place, Server::repair);
        self.freeze(place, ManagedRedisFault::ServerHangs, false);
        self.freeze(place, ManagedRedisFault::EndpointHangs, false);
    }

    /// Checks the acknowledged writes against the agreed state.
    pub(super) fn check<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a Node>,
        drift_ppm: u32,
        now: TrueTime,
        oracle: &mut Oracle,
    ) {
        let story = std::mem::take(&mut *self.story.lock());
        let EndpointEvents {
            acknowledged,
            late,
            sent_after_stop,
        } = story;
        for (node, token) in sent_after_stop {
            let detail = format!(
                "the endpoint of {node} sends a write under {token} after its confirmed stop"
            );
            oracle.report(Rule::OnePrimary, now, detail);
        }

        self.late += late;
        for done in acknowledged {
            let is_excused = |host: &Host| host.node == done.by && now < host.excused;
            if !self.hosts.iter().flatten().any(is_excused) {
                self.kept.acknowledge(&done, &self.servers, now, oracle);
            }
        }

        for node in nodes {
            if let Some(state) = node.peek(Raft::state) {
                self.kept
                    .check(&state, &self.servers, drift_ppm, now, oracle);
                self.kept.follow_restart(node.id, &state, &self.servers);
            }
        }
    }

    /// Describes the first unmet expectation for these healthy nodes: a primary, its replica, and
    /// successful writes at every endpoint.
    pub(super) fn convergence_problem(
        &self,
        state: &State,
        kept: &BTreeSet<NodeId>,
    ) -> Option<String> {
        let hosts = || {
            self.hosts
                .iter()
                .flatten()
                .filter(|host| kept.contains(&host.node))
        };
        let servers = hosts().filter(|host| host.server.is_some()).count();
        if servers == 0 {
            return None; // no server survives
        }

        let Some(primary) = state.redis.usable() else {
            return Some(format!(
                "there is no primary Redis: {:?}",
                state.redis.switch
            ));
        };

        let mode = if servers > 1 {
            RedisMode::Paired
        } else {
            RedisMode::Solo
        };

        // The server of a removed node may still be replicating.
        let all = self
            .hosts
            .iter()
            .flatten()
            .filter(|host| host.server.is_some())
            .count();
        if primary.mode != mode && all == servers {
            return Some(format!(
                "{servers} Redis servers are healthy, but the primary is {}",
                primary.mode.as_str()
            ));
        }

        let waits = |host: &&Host| self.kept.answered_under(host.node) != Some(primary.token);
        let waiting = hosts().find(waits)?;
        Some(format!(
            "no write was made under {} at the endpoint of {}",
            primary.token, waiting.node
        ))
    }
}
