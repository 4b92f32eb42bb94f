//! The simulated network. Delay, loss and duplication are drawn per message.

use super::streams::{Lane, Stream, Streams};
use crate::clock::{TrueTime, nanos};
use crate::runtime::{Executor, ProcessId, SimRuntime, spawn};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use twinsite_cluster_tasks::{
    NodeContext, PeerRequestHandler, PeerRpc, PermitGrant, ReleaseAck, ReportAck,
};
use twinsite_consensus::{
    AsyncRuntime, InboundHandler, LogIndex, RaftDestination, RaftTrafficClass, SnapshotTransfer,
    Transport, TransportError, pb,
};
use twinsite_controller::{NodeReport, Release, Renewal, RenewalAnswer};
use twinsite_membership::MembershipCheck;
use twinsite_model::Revision;
use twinsite_model::{ApplyResult, Credential, Exclusion, NodeId, Proposal};
use twinsite_rooms::Sessions;

/// Maximum jitter of a healthy network, in nanoseconds.
const HEALTHY_SPREAD: TrueTime = 2_000_000;

/// Delay, loss and duplication of messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NetworkConditions {
    /// Minimum one-way delay, in nanoseconds.
    pub(crate) delay_min: TrueTime,
    /// Maximum one-way delay, in nanoseconds.
    pub(crate) delay_max: TrueTime,
    /// Lost messages per thousand.
    pub(crate) lost: u32,
    /// Duplicated messages per thousand.
    pub(crate) doubled: u32,
}

/// The message handlers of a node's process.
#[derive(Clone)]
pub(crate) struct MessageHandlers {
    pub(crate) inbound: InboundHandler<SimRuntime>,
    pub(crate) request_handler: PeerRequestHandler<SimRuntime, NetHandle>,
    pub(crate) sessions: Sessions,
}

struct Links {
    network_conditions: NetworkConditions,
    /// The cut links, as (sender, receiver) pairs.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The calls that a firewall or NAT drops, as (client, server) pairs. The opposite calls pass, and
    /// so do their responses.
    closed: BTreeSet<(NodeId, NodeId)>,
    nodes: BTreeMap<NodeId, (ProcessId, Arc<MessageHandlers>)>,
    random: fastrand::Rng,
    /// Notified when the network is healed: connections with lost messages break then.
    healed: Arc<Notify>,
    /// Additional delay of each message from or to a node.
    detours: BTreeMap<NodeId, TrueTime>,
    /// Additional lost messages per thousand, from or to a node.
    losses: BTreeMap<NodeId, u32>,
    /// Additional delay of the reports of a node.
    report_delays: BTreeMap<NodeId, Duration>,
    /// Number of snapshots that were sent into a cut link.
    lost_snapshots: u64,
    /// The check of each node's last process.
    checks: BTreeMap<NodeId, MembershipCheck>,
    /// Number of certificates that each node had before its present one.
    renewals: BTreeMap<NodeId, u32>,
    /// Set if calls cross TCP connections that lose packets.
    streams: Option<Streams>,
    /// Whether cuts spare the probes of public addresses.
    has_separate_public_network: bool,
}

impl Links {
    fn credential(&self, node: NodeId) -> Credential {
        let serial = format!("{:x}{:08x}", node.0, self.renewals.get(&node).unwrap_or(&0));
        Credential {
            serial: serial.parse().expect("the digits are hexadecimal"),
            node: Some(node),
        }
    }

    /// Returns why a node refuses the certificate of a peer.
    fn exclusion(&self, node: NodeId, peer: NodeId) -> Option<Exclusion> {
        let check = self
            .checks
            .get(&node)
            .filter(|check| !check.exclusions().is_empty())?;
        check.check(&self.credential(peer)).err()
    }

    /// Whether a server rejects all calls of a client. Its handlers decide about a removed one.
    fn is_withdrawn(&self, server: NodeId, client: NodeId) -> bool {
        matches!(
            self.exclusion(server, client),
            Some(Exclusion::Withdrawn { .. })
        )
    }

    /// Returns the lost messages per thousand on a link.
    fn loss(&self, from: NodeId, to: NodeId) -> u32 {
        self.network_conditions.lost + at_ends(&self.losses, from, to).sum::<u32>()
    }

    /// Returns the additional delay of each message on a link.
    fn detour(&self, from: NodeId, to: NodeId) -> TrueTime {
        at_ends(&self.detours, from, to).sum()
    }

    /// Draws the delay of each copy of a message. The result is empty if the message is lost.
    fn draw_delays(&mut self, from: NodeId, to: NodeId) -> Vec<Duration> {
        if self.cut.contains(&(from, to)) || self.random.u32(..1_000) < self.loss(from, to) {
            return Vec::new();
        }
        let copies = 1 + u32::from(self.random.u32(..1_000) < self.network_conditions.doubled);
        let detour = self.detour(from, to);
        let min = self.network_conditions.delay_min + detour;
        let max = self.network_conditions.delay_max + detour;
        (0..copies)
            .map(|_| Duration::from_nanos(self.random.u64(min..=max)))
            .collect()
    }

    /// Returns the connection for a call.
    fn stream(&mut self, client: NodeId, server: NodeId, lane: Lane) -> Stream {
        let chosen = self
            .streams
            .as_mut()
            .map(|streams| streams.choose((client, server, lane), Executor::now()));
        Stream {
            client,
            server,
            lane,
            index: chosen.unwrap_or_default(),
        }
    }

    /// Like `draw_delays`, with the retransmissions of a connection.
    fn draw_delays_on(&mut self, stream: Stream, from: NodeId, to: NodeId) -> Vec<Duration> {
        let mut delays = self.draw_delays(from, to);
        if let Some(streams) = &mut self.streams {
            for delay in &mut delays {
                let time = streams.time_of(
                    (stream, from),
                    (Executor::now(), nanos(*delay)),
                    &mut self.random,
                );
                *delay = Duration::from_nanos(time);
            }
        }
        delays
    }
}

/// Returns the values of a link's two nodes. A node's messages to itself pass no link.
fn at_ends<T>(values: &BTreeMap<NodeId, T>, from: NodeId, to: NodeId) -> impl Iterator<Item = &T> {
    let ends = [from, to].into_iter().filter(move |_| from != to);
    ends.filter_map(|node| values.get(&node))
}

/// The caller's response channel, consumed by the first response.
type ResponseSlot<A> = Arc<Mutex<Option<oneshot::Sender<Result<A, TransportError>>>>>;

/// The network. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Net(Arc<Mutex<Links>>);

impl Net {
    pub(crate) fn new(network_conditions: NetworkConditions) -> Self {
        let random = Executor::random();
        let healed = Arc::default();
        let links = Links {
            network_conditions,
            cut: BTreeSet::new(),
            closed: BTreeSet::new(),
            nodes: BTreeMap::new(),
            random,
            healed,
            detours: BTreeMap::new(),
            losses: BTreeMap::new(),
            report_delays: BTreeMap::new(),
            lost_snapshots: 0,
            checks: BTreeMap::new(),
            renewals: BTreeMap::new(),
            streams: None,
            has_separate_public_network: false,
        };
        Self(Arc::new(Mutex::new(links)))
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.0.lock()
    }

    /// Sends all later calls through these connections.
    pub(crate) fn use_streams(&self, streams: Streams) {
        self.links().streams = Some(streams);
    }

    /// Returns a function that reports whether the network is still allocated.
    #[cfg(test)]
    pub(crate) fn watch_memory(&self) -> impl Fn() -> bool + use<> {
        let links = Arc::downgrade(&self.0);
        move || links.strong_count() > 0
    }

    /// Delays the reports of a node until the network is healed.
    #[cfg(test)]
    pub(crate) fn delay_reports(&self, from: NodeId, extra: Duration) {
        self.links().report_delays.insert(from, extra);
    }

    /// Returns the number of snapshots that were sent into a cut link.
    #[cfg(test)]
    pub(crate) fn lost_snapshots(&self) -> u64 {
        self.links().lost_snapshots
    }

    /// Sets the check with which a node's connections judge their peers.
    pub(crate) fn check_with(&self, node: NodeId, check: MembershipCheck) {
        self.links().checks.insert(node, check);
    }

    pub(crate) fn credential(&self, node: NodeId) -> Credential {
        self.links().credential(node)
    }

    /// Gives a node a new certificate.
    pub(crate) fn renew(&self, node: NodeId) {
        *self.links().renewals.entry(node).or_default() += 1;
    }

    /// Whether one of two nodes knows that the other's certificate is withdrawn.
    pub(crate) fn is_refused(&self, one: NodeId, other: NodeId) -> bool {
        let links = self.links();
        one != other && (links.is_withdrawn(one, other) || links.is_withdrawn(other, one))
    }

    /// Connects a node's process to the network.
    pub(crate) fn attach(&self, node: NodeId, process: ProcessId, handlers: MessageHandlers) {
        self.links()
            .nodes
            .insert(node, (process, Arc::new(handlers)));
    }

    /// Disconnects a node's process. Calls to it are refused immediately.
    pub(crate) fn detach(&self, node: NodeId) {
        self.links().nodes.remove(&node);
    }

    /// Disconnects all nodes. Their handlers reference the network, and that cycle would leak it
    /// and everything that it owns.
    pub(crate) fn close(&self) {
        let nodes = std::mem::take(&mut self.links().nodes);
        drop(nodes);
    }

    /// Sets the time that is added to each round trip of a node.
    pub(crate) fn set_detour(&self, node: NodeId, round_trip: TrueTime) {
        self.links().detours.insert(node, round_trip / 2);
    }

    /// Sets how many more of a thousand messages from or to a node are lost.
    pub(crate) fn set_loss(&self, node: NodeId, lost: u32) {
        self.links().losses.insert(node, lost);
    }

    /// Whether a link works in both directions, with at most this round trip and this loss.
    pub(crate) fn is_within(
        &self,
        [one, other]: [NodeId; 2],
        round_trip: TrueTime,
        lost: u32,
    ) -> bool {
        if !self.is_open(one, other) || self.is_refused(one, other) {
            return false;
        }
        let links = self.links();
        if links.closed.contains(&(one, other)) || links.closed.contains(&(other, one)) {
            return false;
        }
        let one_way = links.network_conditions.delay_max + links.detour(one, other);
        2 * one_way <= round_trip && links.loss(one, other) <= lost
    }

    /// Cuts or restores the link from `from` to `to`.
    pub(crate) fn cut(&self, from: NodeId, to: NodeId, cut: bool) {
        let cuts = &mut self.links().cut;
        if cut {
            cuts.insert((from, to));
        } else {
            cuts.remove(&(from, to));
        }
    }

    /// Closes or opens the peer port of a server for a client.
    pub(crate) fn close_port(&self, server: NodeId, client: NodeId, is_closed: bool) {
        let mut links = self.links();
        if is_closed && server != client {
            links.closed.insert((client, server));
        } else {
            links.closed.remove(&(client, server));
        }
    }

    /// Whether the link between two nodes works in both directions.
    pub(crate) fn is_open(&self, from: NodeId, to: NodeId) -> bool {
        let links = self.links();
        !links.cut.contains(&(from, to)) && !links.cut.contains(&(to, from))
    }

    /// Makes this a private network, whose cuts spare the probes of public addresses.
    pub(crate) fn separate_public_network(&self) {
        self.links().has_separate_public_network = true;
    }

    pub(crate) fn is_public_path_open(&self, from: NodeId, to: NodeId) -> bool {
        let is_separate = self.links().has_separate_public_network;
        is_separate || self.is_open(from, to)
    }

    /// Whether a node's process listens.
    pub(crate) fn is_attached(&self, node: NodeId) -> bool {
        self.links().nodes.contains_key(&node)
    }

    pub(crate) fn conditions(&self) -> NetworkConditions {
        self.links().network_conditions
    }

    /// Whether this direction is cut.
    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.links().cut.contains(&(from, to))
    }

    /// Removes all cuts. Calls with lost messages fail now; a real connection would retransmit, or
    /// miss its keep-alive.
    pub(crate) fn mend(&self) {
        let mut links = self.links();
        links.cut.clear();
        links.closed.clear();
        links.healed.notify_waiters();
    }

    /// Removes all cuts and restores a network that meets the timing assumptions.
    pub(crate) fn heal(&self) {
        let mut links = self.links();
        links.cut.clear();
        links.closed.clear();
        links.network_conditions.delay_max = links
            .network_conditions
            .delay_max
            .min(links.network_conditions.delay_min + HEALTHY_SPREAD);
        links.detours.clear();
        links.losses.clear();
        links.report_delays.clear();
        links.network_conditions.lost = 0;
        links.network_conditions.doubled = 0;
        links.healed.notify_waiters();
    }

    /// Draws the delay of a single message; `None` if it is lost.
    pub(crate) fn draw_delay(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        self.links().draw_delays(from, to).first().copied()
    }

    /// Delivers a request to a node and returns its response.
    async fn carry<A, F>(
        &self,
        from: NodeId,
        to: NodeId,
        lane: Lane,
        ask: impl Fn(Arc<MessageHandlers>) -> F + Clone + Send + 'static,
    ) -> Result<A, TransportError>
    where
        A: Send + 'static,
        F: Future<Output = Result<A, TransportError>> + Send + 'static,
    {
        let check_server = || match self.links().exclusion(from, to) {
            Some(exclusion) => Err(TransportError::Unreachable(exclusion.to_string())),
            None => Ok(()),
        };

        // Without a delay, a caller that repeats its call would stop the time.
        if let Err(error) = check_server() {
            SimRuntime::sleep(Duration::from_nanos(self.conditions().delay_min)).await;
            return Err(error);
        }

        let (answer, answered) = oneshot::channel();
        // If the request is duplicated, the first response counts.
        let answer = Arc::new(Mutex::new(Some(answer)));
        let stream = self.links().stream(from, to, lane);
        let is_closed = self.links().closed.contains(&(from, to));
        let ways = self.links().draw_delays_on(stream, from, to);
        for way in ways.into_iter().filter(|_| !is_closed) {
            let net = self.clone();
            let ask = ask.clone();
            let answer = Arc::clone(&answer);
            drop(spawn(ProcessId::WORLD, async move {
                SimRuntime::sleep(way).await;
                let target = net.links().nodes.get(&to).cloned();
                let target = if net.links().is_withdrawn(to, from) {
                    None
                } else {
                    target
                };
                let Some((process, handlers)) = target else {
                    return net.send_response(stream, Err(refused()), answer);
                };
                drop(spawn(process, async move {
                    let result = ask(handlers).await;
                    net.send_response(stream, result, answer);
                }));
            }));
        }

        drop(answer);
        match answered.await {
            Ok(result) => {
                if let Some(streams) = &mut self.links().streams {
                    streams.record_response(stream);
                }
                check_server().and(result)
            }
            // The message was lost. No error appears until the network heals, so the caller times
            // out.
            Err(_) => {
                let healed = Arc::clone(&self.links().healed);
                healed.notified().await;
                Err(TransportError::Unreachable(
                    "the connection broke".to_owned(),
                ))
            }
        }
    }

    fn send_response<A: Send + 'static>(
        &self,
        stream: Stream,
        result: Result<A, TransportError>,
        answer: ResponseSlot<A>,
    ) {
        let Some(&way) = self
            .links()
            .draw_delays_on(stream, stream.server, stream.client)
            .first()
        else {
            return;
        };

        drop(spawn(ProcessId::WORLD, async move {
            SimRuntime::sleep(way).await;
            let first = answer.lock().take();
            if let Some(first) = first {
                let _gave_up = first.send(result);
            }
        }));
    }
}

fn refused() -> TransportError {
    TransportError::Unreachable("connection refused".to_owned())
}

/// One node's network handle, with its list of cluster nodes. Clones share the list.
#[derive(Clone)]
pub(crate) struct NetHandle {
    pub(crate) net: Net,
    pub(crate) node: NodeId,
    known: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl NetHandle {
    pub(crate) fn new(net: Net, node: NodeId, known: BTreeSet<NodeId>) -> Self {
        Self {
            net,
            node,
            known: Arc::new(Mutex::new(known)),
        }
    }

    /// Returns a handle for another process that shares this list of nodes.
    pub(crate) fn for_node(&self, node: NodeId) -> Self {
        Self {
            node,
            ..self.clone()
        }
    }

    /// Replaces the list of nodes.
    pub(crate) fn set_nodes(&self, nodes: BTreeSet<NodeId>) {
        *self.known.lock() = nodes;
    }

    /// Sends a request to a node's peer request handler. A node of another history gets no answer.
    async fn ask<A, F>(
        &self,
        to: NodeId,
        lane: Lane,
        timeout: Duration,
        ask: impl Fn(PeerRequestHandler<SimRuntime, Self>) -> F + Clone + Send + 'static,
    ) -> Result<A, TransportError>
    where
        A: Send + 'static,
        F: Future<Output = Option<A>> + Send + 'static,
    {
        // A guardian whose node has ended sends no header.
        let own = self
            .net
            .links()
            .nodes
            .get(&self.node)
            .map(|(_, handlers)| Arc::clone(handlers));

        let header = own.map(|handlers| handlers.request_handler.raft.header(to));
        let answer = self.net.carry(self.node, to, lane, move |handlers| {
            let ask = ask.clone();
            let header = header.clone();
            async move {
                header
                    .iter()
                    .try_for_each(|header| handlers.inbound.admit_caller(header))?;
                ask(handlers.request_handler.clone()).await.ok_or_else(busy)
            }
        });
        SimRuntime::timeout(timeout, answer)
            .await
            .unwrap_or_else(|_| Err(silent()))
    }

    /// Sends a request to a node's session service.
    pub(crate) async fn ask_rooms<A: Send + 'static>(
        &self,
        to: NodeId,
        timeout: Duration,
        ask: impl Fn(&Sessions) -> A + Clone + Send + 'static,
    ) -> Result<A, TransportError> {
        let answer = self
            .net
            .carry(self.node, to, Lane::Ordinary, move |handlers| {
                std::future::ready(Ok(ask(&handlers.sessions)))
            });
        SimRuntime::timeout(timeout, answer)
            .await
            .unwrap_or_else(|_| Err(silent()))
    }

    /// Asks a node for a permit for this host's Redis endpoint.
    pub(crate) async fn redis_permit(&self, to: NodeId, timeout: Duration) -> Option<PermitGrant> {
        let from = self.node;
        self.ask(
            to,
            Lane::Urgent,
            timeout,
            move |request_handler| async move { request_handler.redis_permit(from).await },
        )
        .await
        .ok()
    }

    /// Forwards a proposal to another node.
    pub(crate) async fn propose(
        &self,
        to: NodeId,
        proposal: Proposal,
        timeout: Duration,
    ) -> Result<ApplyResult, TransportError> {
        self.ask(to, Lane::Ordinary, timeout, move |request_handler| {
            let proposal = proposal.clone();
            async move { request_handler.raft.propose(&proposal).await.ok() }
        })
        .await
    }
}

fn busy() -> TransportError {
    TransportError::Unreachable("busy".to_owned())
}

fn silent() -> TransportError {
    TransportError::Unreachable("no answer in time".to_owned())
}

impl PeerRpc for NetHandle {
    type Error = TransportError;

    fn others(&self) -> Vec<NodeId> {
        self.all_nodes()
            .into_iter()
            .filter(|node| *node != self.node)
            .collect()
    }

    fn all_nodes(&self) -> Vec<NodeId> {
        self.known.lock().iter().copied().collect()
    }

    async fn report(
        &self,
        to: NodeId,
        report: NodeReport,
        timeout: Duration,
    ) -> Result<ReportAck, TransportError> {
        let from = self.node;
        let delay = self.net.links().report_delays.get(&from).copied();
        if let Some(delay) = delay {
            SimRuntime::sleep(delay).await;
        }

        self.ask(to, Lane::Ordinary, timeout, move |request_handler| {
            let report = report.clone();
            async move {
                if request_handler.raft.is_retired(from) {
                    None
                } else {
                    request_handler.report(report).await.ok()
                }
            }
        })
        .await
    }

    async fn knows_quorum(&self, to: NodeId, timeout: Duration) -> bool {
        let answer = self.ask(to, Lane::Urgent, timeout, |handler| {
            std::future::ready(Some(handler.knows_quorum()))
        });
        answer.await.unwrap_or(false)
    }

    async fn long_leases(&self, to: NodeId, timeout: Duration) -> BTreeSet<Revision> {
        let answer = self.ask(to, Lane::Urgent, timeout, |handler| {
            std::future::ready(Some(handler.long_leases()))
        });
        answer.await.unwrap_or_default()
    }

    async fn ping(&self, to: NodeId, timeout: Duration) -> Result<(), TransportError> {
        let from = self.node;
        self.ask(to, Lane::Urgent, timeout, move |request_handler| {
            request_handler.margins.record_call(from);
            std::future::ready(Some(()))
        })
        .await
    }

    async fn renew(
        &self,
        to: NodeId,
        renewal: Renewal,
        timeout: Duration,
    ) -> Result<RenewalAnswer, TransportError> {
        let from = self.node;
        self.ask(to, Lane::Urgent, timeout, move |request_handler| {
            let renewal = renewal.clone();
            async move {
                if request_handler.raft.is_retired(from) {
                    None
                } else {
                    Some(request_handler.renew(renewal).await)
                }
            }
        })
        .await
    }

    async fn read_index(&self, to: NodeId, timeout: Duration) -> Result<LogIndex, TransportError> {
        self.ask(to, Lane::Urgent, timeout, |request_handler| async move {
            request_handler.raft.read_index().await.ok()
        })
        .await
    }

    async fn release(
        &self,
        to: NodeId,
        release: &Release,
        timeout: Duration,
    ) -> Result<ReleaseAck, TransportError> {
        let release = release.clone();
        self.ask(to, Lane::Urgent, timeout, move |request_handler| {
            let release = release.clone();
            async move { request_handler.release(release).await.ok() }
        })
        .await
    }
}

impl Transport for NetHandle {
    async fn exchange(
        &self,
        to: &RaftDestination,
        class: RaftTrafficClass,
        message: pb::ExchangeRequest,
        _: Duration,
    ) -> Result<pb::ExchangeResponse, TransportError> {
        let ask = move |handlers: Arc<MessageHandlers>| {
            let message = message.clone();
            async move { Ok(handlers.inbound.exchange(message).await?) }
        };
        self.net
            .carry(self.node, to.node, Lane::Raft(class), ask)
            .await
    }

    async fn install_snapshot(
        &self,
        to: &RaftDestination,
        snapshot: SnapshotTransfer,
        _: Duration,
    ) -> Result<pb::InstallSnapshotResponse, TransportError> {
        if self.net.is_cut(self.node, to.node) {
            self.net.links().lost_snapshots += 1;
        }

        let ask = move |handlers: Arc<MessageHandlers>| {
            let snapshot = snapshot.clone();
            async move { Ok(handlers.inbound.install_snapshot(snapshot).await?) }
        };
        self.net
            .carry(
                self.node,
                to.node,
                Lane::Raft(RaftTrafficClass::Snapshot),
                ask,
            )
            .await
    }
}

/// The context of a node on this network.
pub(crate) type SimContext = NodeContext<SimRuntime, NetHandle>;
