//! A route with `primary_only`, whose servers take and deny the role while nodes fail. Often
//! several servers pass their probes, as in Galera. Every serving node counts as an entrance.

use super::kinds::ClusterFault;
use crate::clock::{MS, TrueTime};
use crate::cluster::plan::{Plan, base};
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::node::Node;
use crate::runtime::Executor;
use crate::violation::Rule;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use twinsite_model::spec::{Balance, TcpRouteSpec, UpstreamProtocol, UpstreamSpec};
use twinsite_model::state::writer::NewClients;
use twinsite_model::{NodeId, UpstreamName};

/// One seed in this many has a run of this kind.
const SEEDS_PER_RUN: u64 = 4;
const EPISODES: usize = 4;
const STEP: TrueTime = 5 * MS;
const PORT: u16 = 5432;

/// A guest that is paused with its clock is outside the assumptions.
const FAULTS: [ClusterFault; 9] = [
    ClusterFault::Crash,
    ClusterFault::SiteLoss,
    ClusterFault::Restart,
    ClusterFault::Freeze,
    ClusterFault::Suspend,
    ClusterFault::OneWayCut,
    ClusterFault::Split,
    ClusterFault::Bridge,
    ClusterFault::SlowDisk,
];

struct WriterRun {
    cluster: SimulationRun,
    servers: Vec<UpstreamName>,
    /// The last server that got new connections.
    writer: Option<UpstreamName>,
}

/// Executes the seed's run of this kind, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    let is_due = run
        .mistake
        .map_or(run.seed % SEEDS_PER_RUN == 1, SeededBug::is_about_writers);
    is_due.then(|| run.inside(|| WriterRun::start(run).finish()))
}

fn add_database(plan: &mut Plan) {
    *plan = Plan {
        managed: None,
        lasting: None,
        drills: 0,
        ..plan.clone()
    }
    .without_random_failures();

    let spec = Arc::make_mut(&mut plan.spec);
    spec.redis = base().redis;
    for ip in spec.floating_ips.with_spares_mut() {
        ip.ports.push(PORT);
    }

    let mut upstreams = Vec::new();
    for site in spec.sites.iter().map(|site| &site.name) {
        let name = UpstreamName::new(format!("db-{site}")).expect("the name is valid");
        upstreams.push(name.clone());
        spec.upstreams.push(UpstreamSpec {
            protocol: UpstreamProtocol::Tcp,
            ..UpstreamSpec::new(name, site.clone(), format!("{site}:{PORT}"))
        });
    }

    spec.tcp_routes.push(TcpRouteSpec {
        name: "db".parse().expect("the name is valid"),
        port: PORT,
        server_names: Vec::new(),
        alpn: Vec::new(),
        tls: None,
        client_ips: Vec::new(),
        upstreams,
        balance: Balance::First,
        all_sites: false,
        primary_only: true,
        connect_timeout: spec.routes[0].connect_timeout,
        idle_timeout: spec.routes[0].tunnel_idle_timeout,
    });
}

/// Returns the server to which a node would pass a new connection now.
fn target(node: &Node) -> Option<UpstreamName> {
    let now = Executor::boot(node.machine)?;
    let running = node.running()?;
    let orders = running.writer_orders.lock();
    match &orders.values().next()?.new_clients {
        NewClients::Connect { upstream, until } if now < *until => Some(upstream.clone()),
        _ => None,
    }
}

impl WriterRun {
    fn start(run: &Run) -> Self {
        let mut cluster = SimulationRun::begin_with(run, add_database);
        cluster.found();
        let servers = cluster.plan.spec.tcp_routes[0].upstreams.clone();
        Self {
            cluster,
            servers,
            writer: None,
        }
    }

    fn finish(mut self) -> SeedReport {
        self.settle();
        for _ in 0..EPISODES {
            self.episode();
            self.settle();
        }
        self.cluster.report()
    }

    fn episode(&mut self) {
        if self.cluster.random.bool() {
            self.isolate_a_node();
        }

        for _ in 0..3 {
            if self.cluster.random.bool() {
                let fault = FAULTS[self.cluster.random.usize(..FAULTS.len())];
                self.cluster
                    .event(|run, number| run.inject_fault(number, fault));
            }

            let random = &mut self.cluster.random;
            let roles: Vec<_> = self
                .servers
                .iter()
                .map(|it| (it.clone(), random.bool()))
                .collect();
            self.cluster.note(|| format!("the primaries are {roles:?}"));
            self.cluster.sight.change(|health| health.extend(roles));

            let time = self.cluster.random.u64(100 * MS..=5_000 * MS);
            self.wait(time, |_| false);
        }
    }

    /// Cuts a node off for longer than the ordinary faults do.
    fn isolate_a_node(&mut self) {
        let SimulationRun {
            nodes, random, net, ..
        } = &mut self.cluster;
        let id = nodes[random.usize(..nodes.len())].id;
        for other in nodes.iter().filter(|other| other.id != id) {
            net.cut(id, other.id, true);
            net.cut(other.id, id, true);
        }
        self.cluster.note(|| format!("{id} is isolated"));
    }

    /// Mends the network and all servers. Every serving node must then get a writer.
    fn settle(&mut self) {
        self.cluster.net.mend();
        self.cluster
            .sight
            .change(|health| health.values_mut().for_each(|passes| *passes = true));

        let nodes = &self.cluster.plan.spec.nodes;
        let serving = nodes.iter().filter(|node| node.kind.serves()).count();
        let is_served = |run: &Self| run.targets().len() == serving;
        self.wait(2 * self.cluster.plan.convergence_timeout(), is_served);
        if !is_served(self) {
            self.report(Rule::Recovers);
        }
    }

    fn wait(&mut self, timeout: TrueTime, holds: impl Fn(&Self) -> bool) {
        let deadline = Executor::now() + timeout;
        while !holds(self) && Executor::now() < deadline && self.cluster.oracle.has_no_violation() {
            self.cluster.advance(STEP);
            self.cluster.supervise();
            self.check();
        }
    }

    fn check(&mut self) {
        let used: BTreeSet<_> = self.targets().into_values().collect();
        if used.len() > 1 {
            self.report(Rule::OneWriter);
        } else if let Some(writer) = used.first() {
            let before = self.writer.replace(writer.clone());
            let has_changed = before.is_some_and(|before| before != *writer);
            self.cluster
                .count("changes of a writer", has_changed.into());
        }
    }

    fn targets(&self) -> BTreeMap<NodeId, UpstreamName> {
        let nodes = self.cluster.nodes.iter();
        nodes
            .filter_map(|node| Some((node.id, target(node)?)))
            .collect()
    }

    fn report(&mut self, rule: Rule) {
        if self.cluster.oracle.has_no_violation() {
            let detail = format!(
                "new connections go to {:?};{}",
                self.targets(),
                self.cluster.describe()
            );
            self.cluster.oracle.report(rule, Executor::now(), detail);
        }
    }
}
