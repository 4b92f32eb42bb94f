//! Clients that keep a connection to each floating IP. They check who sends to them, and how long
//! they wait.

use super::kernel::Kernel;
use super::net::Net;
use super::node::Node;
use super::provider::SimProvider;
use super::relay::{ACK, RelayProcess, RelayWorld, Socket};
use crate::clock::{MS, TrueTime};
use crate::runtime::Executor;
use crate::violation::Rule;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use twinsite_cluster_tasks::{KeptSocket, model_packet};
use twinsite_floating_ip::Flow;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, State};

/// Interval between the packets of a client.
const SEND_INTERVAL: TrueTime = 50 * MS;

pub(crate) struct Clients {
    world: Arc<RelayWorld>,
    provider: SimProvider,
    all: Vec<Client>,
    next_port: u16,
    sent_at: TrueTime,
    /// A description of each reset connection that the relay should have kept.
    pub(crate) resets: Vec<String>,
    /// Number of replies that another host than the socket's has sent.
    pub(crate) relayed: u64,
}

struct Client {
    ip: FloatingIpName,
    server: SocketAddr,
    /// The connection, and the node that accepted it.
    connection: Option<(Arc<Socket>, NodeId)>,
    /// The running host to which its packets go.
    entry: Option<NodeId>,
    /// Time of the last reply, or of the last change of `entry`.
    waits_since: TrueTime,
    opened_at: TrueTime,
    /// Whether it leaves after the present move.
    is_visitor: bool,
}

impl Clients {
    pub(crate) fn new(
        spec: &ClusterSpec,
        net: Net,
        provider: SimProvider,
        lag: Duration,
        binds_nothing: bool,
    ) -> Self {
        let names = spec
            .floating_ips
            .with_spares()
            .iter()
            .filter_map(|ip| Some((ip.address?, ip.name.clone())))
            .collect();

        let (processes, sent, tickled) = Default::default();
        let world = Arc::new(RelayWorld {
            net,
            spec: spec.clone(),
            names,
            processes,
            sent,
            tickled,
            lag,
            binds_nothing,
        });

        Self {
            world,
            provider,
            all: Vec::new(),
            next_port: 0,
            sent_at: 0,
            resets: Vec::new(),
            relayed: 0,
        }
    }

    pub(crate) fn start_process(&self, node: NodeId, kernel: Kernel) -> Arc<RelayProcess> {
        RelayProcess::start(&self.world, node, kernel)
    }

    /// Adds a client for each address, so that each owner in turn gets connections.
    pub(crate) fn add(&mut self) {
        for ip in self.world.names.clone().into_values() {
            self.connect(&ip, false);
        }
    }

    /// Adds a client that connects in the next step.
    pub(crate) fn connect(&mut self, ip: &FloatingIpName, is_visitor: bool) {
        let spec = self
            .world
            .spec
            .floating_ip(ip)
            .expect("the names are from this specification");

        let ip = ip.clone();
        let server = SocketAddr::new(
            spec.address.expect("`names` has only addresses"),
            spec.ports[0],
        );
        let now = Executor::now();
        self.all.push(Client {
            ip,
            server,
            connection: None,
            entry: None,
            waits_since: now,
            opened_at: now,
            is_visitor,
        });
    }

    /// Closes the connections of all visitors.
    pub(crate) fn remove_visitors(&mut self) {
        let visitors = self.all.extract_if(.., |client| client.is_visitor);
        visitors
            .filter_map(|client| client.connection)
            .for_each(|(socket, _)| socket.abort());
    }

    /// Returns what the end of a routed move has left undone. Idle clients would wait for their own
    /// timeouts.
    pub(crate) fn unfinished_move(&self, state: &State) -> Option<String> {
        let processes: Vec<_> = self
            .world
            .processes
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect();

        self.world
            .names
            .values()
            .filter(|ip| self.provider.routes(ip))
            .find_map(|ip| {
                let owner = state.owner(ip)?;
                if let Some(former) = processes
                    .iter()
                    .find(|it| it.node != owner.node && it.served().contains(ip))
                {
                    return Some(format!(
                        "{} has neither kept nor closed its connections of {ip}",
                        former.node
                    ));
                }

                let has_tickled = self.world.tickled.lock().get(ip) == Some(&owner.token);
                (!has_tickled).then(|| {
                    format!(
                        "{} has sent no tickle ACKs for {ip} under {}",
                        owner.node, owner.token
                    )
                })
            })
    }

    /// Whether every client has had a reply within this time.
    pub(crate) fn are_served(&self, within: TrueTime) -> bool {
        let is_served = |it: &Client| {
            it.entry.is_some()
                && it.connection.is_some()
                && Executor::now() - it.waits_since < within
        };
        self.all.iter().all(is_served)
    }

    /// Receives and sends. `is_stopped` selects frozen hosts, and `limit` is the longest wait at a
    /// running one.
    pub(crate) fn step(
        &mut self,
        nodes: &[Node],
        is_stopped: impl Fn(NodeId) -> bool,
        limit: TrueTime,
    ) -> Result<(), (Rule, String)> {
        self.receive()?;
        let now = Executor::now();
        let is_due = now - self.sent_at >= SEND_INTERVAL;
        if is_due {
            self.sent_at = now;
        } else if self.all.iter().all(|client| client.connection.is_some()) {
            return Ok(());
        }

        let processes: Vec<_> = self
            .world
            .processes
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect();

        for client in self
            .all
            .iter_mut()
            .filter(|client| is_due || client.connection.is_none())
        {
            let answers = nodes
                .iter()
                .find_map(|node| Some((node.id, node.kernel.answers(&client.ip)?.0)));
            let (host, token) = match self.provider.routing(&client.ip) {
                Some(routing) => (routing.to, None),
                None => answers.unzip(),
            };

            let here = || {
                processes
                    .iter()
                    .filter(|process| Some(process.node) == host)
            };
            let entry = host
                .filter(|host| !is_stopped(*host) && here().any(|process| !process.is_retired()));
            if std::mem::replace(&mut client.entry, entry) != entry || entry.is_none() {
                client.waits_since = now;
            }

            if now - client.waits_since > limit {
                let connection = client.connection.as_ref().map(|(socket, node)| {
                    let is_diverted = here().any(|process| process.diverts(socket.flow));
                    format!(
                        "accepted by {node} at {} ms; open: {}, bound: {}, diverted: {is_diverted}",
                        client.opened_at / MS,
                        socket.is_open(),
                        socket.is_bound()
                    )
                });
                return Err((
                    Rule::Served,
                    format!(
                        "a client of {} got no reply and no reset from {entry:?} ({})",
                        client.ip,
                        connection.as_deref().unwrap_or("not connected")
                    ),
                ));
            }

            let Some((socket, node)) = &client.connection else {
                client.opened_at = now;
                let flow = Flow::new(
                    SocketAddr::new(client.server.ip(), self.next_port + 1),
                    client.server,
                );
                let accepted = if entry.is_some() {
                    here().find_map(|process| process.accept(flow, token))
                } else {
                    None
                };
                self.next_port += u16::from(accepted.is_some());
                client.connection = accepted.zip(host);
                continue;
            };

            if let Some(process) = here().find(|process| process.diverts(socket.flow)) {
                process.read(model_packet(socket.flow, false, ACK));
            } else if host == Some(*node) && socket.is_open() && !socket.is_bound() {
                client.waits_since = now;
            } else if here().next().is_some() {
                // A provider's switch resets the connections whose listing is still on its way.
                let listed_at = client.opened_at + self.world.listing_time();
                if self
                    .provider
                    .changed_at(&client.ip)
                    .is_none_or(|at| at < client.opened_at || at > listed_at)
                {
                    let opened_ms = client.opened_at / MS;
                    let is_open = socket.is_open();
                    self.resets.push(format!(
                        "{host:?} lacks a connection that {node} accepted at {opened_ms} ms, at \
                         {} ms; open: {is_open}",
                        now / MS
                    ));
                }
                client.connection = None;
                client.waits_since = now;
            }
        }

        Ok(())
    }

    fn receive(&mut self) -> Result<(), (Rule, String)> {
        for packet in std::mem::take(&mut *self.world.sent.lock()) {
            let ip = &self.world.names[&packet.flow.address];
            match self.provider.routing(ip) {
                // The provider drops a packet from another host.
                Some(routing) if routing.to != Some(packet.node) => continue,
                None if !packet.had_lease => {
                    return Err((
                        Rule::OneAnswer,
                        format!("{} sent from {ip} without its lease", packet.node),
                    ));
                }
                _ => {}
            }

            let is_receiver = |it: &&mut Client| {
                it.connection
                    .as_ref()
                    .is_some_and(|(socket, _)| socket.flow == packet.flow)
            };
            let Some(client) = self.all.iter_mut().find(is_receiver) else {
                continue;
            };

            client.waits_since = Executor::now();
            self.relayed += u64::from(
                client
                    .connection
                    .as_ref()
                    .is_some_and(|(_, node)| *node != packet.node),
            );
            if packet.is_reset {
                client.connection = None;
                self.resets.push(format!(
                    "{} sent a reset, at {} ms",
                    packet.node,
                    Executor::now() / MS
                ));
            }
        }
        Ok(())
    }
}
