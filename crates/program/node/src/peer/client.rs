//! Client for calls to other nodes.
//!
//! A node renews its leases by calls to the leader, so a delayed call can cost the address.

use super::caller_header::CallerHeader;
use super::pb::{self, node_service_client::NodeServiceClient};
use super::public_addresses::PublicAddresses;
use super::report_wire;
use super::wire::{self, MalformedMessage};
use super::{DrillStartRequest, EndedDrill, REMOVED, drill_wire};
use crate::tasks::Raft;
use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use twinsite_api::ApiError;
use twinsite_cluster_tasks::{
    ConnectionSync, PermitGrant, ReleaseAck, ReportAck, SyncMessage, urgent_runtime,
};
use twinsite_consensus::PeerRefusal;
use twinsite_consensus::grpc::{PeerIdentity, PeerTls};
use twinsite_consensus::{ConnectionRing, LogIndex, RING_SIZE_MAX, SilenceTimer};
use twinsite_controller::{NodeReport, Release, Renewal, RenewalAnswer};
use twinsite_floating_ip::HardwareAddresses;
use twinsite_model::dial::DialMap;
use twinsite_model::{
    ApplyResult, ClusterName, ClusterSpec, Incarnation, NodeId, Proposal, Revision, RoomKey,
    UpstreamName, WallTime, encoding,
};
use twinsite_model::{Format, HardwareAddress};
use twinsite_rooms::{Gossip, RoomPin};

/// Time without any response after which a connection to a near node is replaced. One timed-out
/// call is not enough: many callers give up long before a response could arrive.
const STALE_AFTER: Duration = Duration::from_millis(500);
/// Time for which the clock in a ping response counts.
const CLOCK_AGE_MAX: Duration = Duration::from_secs(3);
/// Padding of a large ping, in bytes. It fills several packets, and fits into the initial
/// congestion window.
const LARGE_PING_BYTES: usize = 8 << 10;

type ServiceClient = NodeServiceClient<InterceptedService<Channel, CallerHeader>>;

/// Traffic class. Each class has its own connection, so that neither waits for the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallPriority {
    /// Calls that a lease depends on. Pings keep this connection open. When it stalls, they change
    /// to another one.
    Urgent,
    /// All other calls.
    Ordinary,
}

/// The connection to one node for one traffic class.
#[derive(Default)]
struct Connection {
    /// Only urgent calls use more than the first channel.
    channels: [Option<Channel>; RING_SIZE_MAX],
    /// Tracks which channel the urgent calls use, and whether its response is overdue.
    ring: ConnectionRing<Instant>,
    silence: SilenceTimer<Instant>,
    /// Duration of the last answered ping.
    round_trip: Option<Duration>,
    /// The node's clock in the last answered ping, and the time of its arrival.
    clock: Option<(WallTime, Instant)>,
}

/// Why a call to a peer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The node is not in the specification.
    #[error("node {0} is not known")]
    Unknown(NodeId),
    /// The node did not respond.
    #[error("node {0} does not respond")]
    Unreachable(NodeId),
    /// The node refused the call, temporarily or permanently.
    #[error("node {node}: {why}")]
    Refused {
        node: NodeId,
        /// The node's reason.
        why: PeerRefusal,
    },
    /// The response is malformed.
    #[error(transparent)]
    Malformed(#[from] MalformedMessage),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PingResult {
    /// Round-trip time.
    pub took: Duration,
    /// The node's clock when it responded.
    pub clock: WallTime,
    /// The caller's incarnation in the node's state; `None` if the node has or sends none.
    pub caller_incarnation: Option<Incarnation>,
}

/// Connections to the other nodes.
#[derive(Clone)]
pub struct PeerClient(Arc<Inner>);

struct Inner {
    me: NodeId,
    cluster: ClusterName,
    tls: ArcSwap<PeerTls>,
    /// Whether a node has answered that this one was removed from the cluster.
    removed: AtomicBool,
    /// The node's consensus, whose header goes with every call.
    raft: OnceLock<Raft>,
    dial: DialMap,
    addresses: ArcSwap<BTreeMap<NodeId, SocketAddr>>,
    connections: Mutex<BTreeMap<(NodeId, CallPriority), Connection>>,
    public_addresses: PublicAddresses,
    hardware_addresses: HardwareAddresses,
}

impl PeerClient {
    /// Creates a client for the nodes in the specification. Connections are opened on demand.
    pub fn new(me: NodeId, spec: &ClusterSpec, tls: PeerTls, dial: DialMap) -> Self {
        let inner = Inner {
            me,
            cluster: spec.cluster.clone(),
            tls: ArcSwap::from_pointee(tls),
            removed: AtomicBool::new(false),
            raft: OnceLock::new(),
            dial,
            addresses: ArcSwap::default(),
            connections: Mutex::default(),
            public_addresses: PublicAddresses::default(),
            hardware_addresses: HardwareAddresses::default(),
        };
        let client = Self(Arc::new(inner));
        client.update(spec);
        client
    }

    /// Sends the history and the disk of this consensus with every later call.
    pub(crate) fn identify_with(&self, raft: &Raft) {
        self.0.raft.get_or_init(|| raft.clone());
    }

    /// Updates the addresses from a new specification.
    pub fn update(&self, spec: &ClusterSpec) {
        self.set_addresses(addresses(spec));
    }

    /// Replaces the list of nodes. The list also decides the source address of all connections
    /// that this process opens within the cluster.
    pub fn set_addresses(&self, new: BTreeMap<NodeId, SocketAddr>) {
        let old = self.0.addresses.load_full();
        if *old == new {
            return;
        }

        self.0
            .hardware_addresses
            .retain(|node| new.contains_key(node));
        if let Some(own) = new.get(&self.0.me) {
            let peers = new.values().map(SocketAddr::ip).collect();
            twinsite_connector::source::set_peers(own.ip(), peers);
        }
        self.connections()
            .retain(|(node, _), _| old.get(node) == new.get(node));
        self.0.addresses.store(Arc::new(new));
    }

    /// Switches to another certificate and replaces all connections. Calls in flight finish on the
    /// old ones.
    pub fn renew_certificate(&self, tls: PeerTls) {
        let mut connections = self.connections();
        self.0.tls.store(Arc::new(tls));
        connections.clear();
    }

    /// Whether a node has answered that this one was removed from the cluster for good.
    pub fn is_removed(&self) -> bool {
        self.0.removed.load(Ordering::Relaxed)
    }

    /// Returns the public addresses of this host, and those of the other nodes as of their last
    /// pings.
    pub(crate) fn public_addresses(&self) -> &PublicAddresses {
        &self.0.public_addresses
    }

    /// Returns the hardware addresses that the nodes tell each other in their pings.
    pub(crate) fn hardware_addresses(&self) -> &HardwareAddresses {
        &self.0.hardware_addresses
    }

    /// Returns the round-trip time of the last ping that a node answered.
    pub fn round_trip(&self, to: NodeId) -> Option<Duration> {
        self.connections()
            .get(&(to, CallPriority::Urgent))?
            .round_trip
    }

    /// Returns the current time on a node's clock, if it has recently answered a ping.
    pub fn clock(&self, of: NodeId) -> Option<WallTime> {
        let (clock, at) = self.connections().get(&(of, CallPriority::Urgent))?.clock?;
        (at.elapsed() < CLOCK_AGE_MAX).then(|| clock.plus(at.elapsed()))
    }

    /// Whether a node is in the specification.
    pub fn knows(&self, node: NodeId) -> bool {
        self.0.addresses.load().contains_key(&node)
    }

    /// Asks a node to propose a session command.
    pub async fn propose_session(
        &self,
        to: NodeId,
        proposal: &Proposal,
        timeout: Duration,
    ) -> Result<ApplyResult, PeerError> {
        let request = pb::ProposeSessionRequest {
            proposal: encoding::encode_proposal(proposal, Format::PREVIOUS),
        };
        let answer = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.propose_session(request).await
            })
            .await?;
        Ok(wire::applied(&proposal.command, answer)?)
    }

    /// Asks the leader to propose a command about certificates or dynamic upstreams. Returns the
    /// revision, or the state's refusal.
    pub async fn propose_command(
        &self,
        to: NodeId,
        proposal: &Proposal,
        timeout: Duration,
    ) -> Result<Result<Revision, String>, PeerError> {
        let request = pb::ProposeCommandRequest {
            proposal: encoding::encode_proposal(proposal, Format::PREVIOUS),
        };
        let response = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.propose_command(request).await
            })
            .await?;

        Ok(match response.refusal {
            Some(refusal) => Err(refusal),
            None => Ok(Revision(response.revision)),
        })
    }

    /// Sends room placements to a node.
    pub async fn send_gossip(
        &self,
        to: NodeId,
        gossip: &Gossip,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let request = wire::gossip_to_pb(gossip);
        self.call(to, CallPriority::Ordinary, timeout, async |mut client| {
            client.spread_pins(request).await
        })
        .await?;
        Ok(())
    }

    /// Asks a node for a room's pin.
    pub async fn query_pin(
        &self,
        to: NodeId,
        room: RoomKey,
        timeout: Duration,
    ) -> Result<Option<RoomPin>, PeerError> {
        let request = pb::AskPinRequest {
            room: room.0.to_vec(),
        };
        let answer = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.ask_pin(request).await
            })
            .await?;
        Ok(answer
            .pin
            .map(wire::pin)
            .transpose()?
            .map(|update| update.pin))
    }

    /// Asks a node for the upstream of a room's tunnels, or of a Socket.IO session.
    pub async fn find_upstream(
        &self,
        to: NodeId,
        key: RoomKey,
        timeout: Duration,
    ) -> Result<Option<UpstreamName>, PeerError> {
        let request = pb::FindUpstreamRequest {
            key: key.0.to_vec(),
        };
        let answer = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.find_upstream(request).await
            })
            .await?;
        Ok(answer.upstream.map(wire::upstream_name).transpose()?)
    }

    /// Asks a node for a permit for this host's Redis endpoint.
    pub async fn redis_permit(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<Option<PermitGrant>, PeerError> {
        let request = pb::GetRedisPermitRequest {};
        let answer = self
            .call(to, CallPriority::Urgent, timeout, async |mut client| {
                client.get_redis_permit(request).await
            })
            .await?;
        Ok(wire::permit(&answer)?)
    }

    /// Asks the leader to start a drill that this node runs. A dry run returns zero if the leader
    /// would accept it.
    pub async fn begin_drill(
        &self,
        to: NodeId,
        start: &DrillStartRequest,
        dry_run: bool,
        timeout: Duration,
    ) -> Result<Result<u64, ApiError>, PeerError> {
        let request = drill_wire::drill_request_to_pb(start, dry_run);
        let answer = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.begin_drill(request).await
            })
            .await?;

        Ok(match answer.refused {
            Some(refused) => Err(drill_wire::refused(refused)),
            None => Ok(answer.drill),
        })
    }

    /// Reports the outcome of this node's drill to the leader.
    pub async fn end_drill(
        &self,
        to: NodeId,
        ended: &EndedDrill,
        timeout: Duration,
    ) -> Result<Result<(), ApiError>, PeerError> {
        let request = drill_wire::drill_ended_to_pb(ended);
        let answer = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.end_drill(request).await
            })
            .await?;

        Ok(match answer.refused {
            Some(refused) => Err(drill_wire::refused(refused)),
            None => Ok(()),
        })
    }

    /// Pings a node with this many bytes of padding in each direction.
    pub async fn echo(
        &self,
        to: NodeId,
        bytes: usize,
        timeout: Duration,
    ) -> Result<PingResult, PeerError> {
        let request = pb::PingRequest {
            padding: vec![0; bytes],
            measures_link: false,
        };
        self.send_ping(to, request, timeout).await
    }

    async fn send_ping(
        &self,
        to: NodeId,
        request: pb::PingRequest,
        timeout: Duration,
    ) -> Result<PingResult, PeerError> {
        let sent_at = Instant::now();
        let answer = self
            .call(to, CallPriority::Urgent, timeout, async |mut client| {
                client.ping(request).await
            })
            .await?;

        let addresses = answer
            .public_addresses
            .iter()
            .filter_map(|text| text.parse().ok());
        self.0.public_addresses.set(to, addresses);

        let hardware = answer.hardware_addresses.iter();
        let hardware = hardware.filter_map(|bytes| bytes[..].try_into().ok().map(HardwareAddress));
        self.0.hardware_addresses.set(to, hardware);

        Ok(PingResult {
            took: sent_at.elapsed(),
            clock: WallTime(answer.wall_ms),
            caller_incarnation: answer.caller_incarnation.map(Incarnation),
        })
    }

    /// Makes one call with a timeout, and records whether its connection responds.
    pub(super) async fn call<R>(
        &self,
        to: NodeId,
        priority: CallPriority,
        timeout: Duration,
        call: impl AsyncFnOnce(ServiceClient) -> Result<Response<R>, Status>,
    ) -> Result<R, PeerError> {
        let header = CallerHeader(self.0.raft.get().map(|raft| raft.header(to)));
        let (channel, index) = self.channel(to, priority)?;
        let client = NodeServiceClient::with_interceptor(channel, header);

        let began = Instant::now();
        let result = match tokio::time::timeout(timeout, call(client)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) if is_unavailable(&status) => Err(PeerError::Unreachable(to)),
            Ok(Err(status)) => {
                if status.metadata().contains_key(REMOVED) {
                    self.0.removed.store(true, Ordering::Relaxed);
                }
                Err(PeerError::Refused {
                    node: to,
                    why: (&status).into(),
                })
            }
            Err(_) => return Err(PeerError::Unreachable(to)),
        };

        // Any result ends the silence, even a refused connection, because the channel then
        // reconnects automatically.
        if let Some(connection) = self.connections().get_mut(&(to, priority)) {
            connection.silence.record_response(began.elapsed());
            connection.ring.record_response(index);
        }
        result
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<(NodeId, CallPriority), Connection>> {
        self.0.connections.lock()
    }

    /// Returns the channel for a call, and its index in `Connection::channels`. Replaces a missing
    /// or stale channel; the new one connects at its first use.
    ///
    /// The call counts as unanswered until `call` records a result under that index.
    fn channel(&self, to: NodeId, priority: CallPriority) -> Result<(Channel, usize), PeerError> {
        let address = self
            .0
            .addresses
            .load()
            .get(&to)
            .copied()
            .ok_or(PeerError::Unknown(to))?;

        let mut connections = self.connections();
        let connection = connections.entry((to, priority)).or_default();
        let (channel, index) = connection.begin_call(Instant::now(), priority);
        if let Some(channel) = channel {
            return Ok((channel, index));
        }

        // Accept only the expected node's certificate, regardless of which process listens at the
        // address.
        let expected = PeerIdentity {
            cluster: self.0.cluster.clone(),
            node: to,
        };

        // A connection's task runs on the runtime in which the connection is created. Urgent ones
        // use the reserved threads, where other work cannot delay them.
        let runtime = if priority == CallPriority::Urgent {
            urgent_runtime()
        } else {
            Handle::current()
        };
        let _entered = runtime.enter();
        let channel = self
            .0
            .tls
            .load()
            .channel(self.0.dial.resolve(address), expected);
        // The node has not been contacted yet, so here `Refused` stands for a local setup error.
        let channel = channel.map_err(|error| PeerError::Refused {
            node: to,
            why: PeerRefusal {
                kind: None,
                message: error.to_string(),
            },
        })?;

        connection.channels[index] = Some(channel.clone());
        Ok((channel, index))
    }
}

impl twinsite_cluster_tasks::PeerRpc for PeerClient {
    type Error = PeerError;

    fn others(&self) -> Vec<NodeId> {
        self.0
            .addresses
            .load()
            .keys()
            .copied()
            .filter(|node| *node != self.0.me)
            .collect()
    }

    fn all_nodes(&self) -> Vec<NodeId> {
        self.0.addresses.load().keys().copied().collect()
    }

    async fn report(
        &self,
        to: NodeId,
        report: NodeReport,
        timeout: Duration,
    ) -> Result<ReportAck, PeerError> {
        let request = report_wire::report_to_pb(report);
        let answer = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.report(request).await
            })
            .await?;
        Ok(report_wire::report_ack(answer)?)
    }

    async fn ping(&self, to: NodeId, timeout: Duration) -> Result<(), PeerError> {
        let request = pb::PingRequest {
            padding: Vec::new(),
            measures_link: true,
        };
        let PingResult { took, clock, .. } = self.send_ping(to, request, timeout).await?;
        if let Some(connection) = self.connections().get_mut(&(to, CallPriority::Urgent)) {
            connection.round_trip = Some(took);
            connection.clock = Some((clock, Instant::now()));
        }
        Ok(())
    }

    async fn knows_quorum(&self, to: NodeId, timeout: Duration) -> bool {
        let answer = self.call(to, CallPriority::Urgent, timeout, async |mut client| {
            client.ping(pb::PingRequest::default()).await
        });
        answer.await.is_ok_and(|answer| answer.knows_quorum)
    }

    async fn long_leases(&self, to: NodeId, timeout: Duration) -> BTreeSet<Revision> {
        let answer = self.call(to, CallPriority::Urgent, timeout, async |mut client| {
            client.ping(pb::PingRequest::default()).await
        });
        let ids = answer.await.map(|answer| answer.long_leases);
        ids.into_iter().flatten().map(Revision).collect()
    }

    async fn ping_large(&self, to: NodeId, timeout: Duration) -> Result<(), PeerError> {
        self.echo(to, LARGE_PING_BYTES, timeout).await.map(drop)
    }

    async fn renew(
        &self,
        to: NodeId,
        renewal: Renewal,
        timeout: Duration,
    ) -> Result<RenewalAnswer, PeerError> {
        let response = self.send_renewals(to, &renewal, &[], timeout).await?;
        Ok(wire::answer(&response)?)
    }

    async fn renew_all(
        &self,
        to: NodeId,
        renewals: &[Renewal],
        timeout: Duration,
    ) -> Result<Vec<RenewalAnswer>, PeerError> {
        let [first, more @ ..] = renewals else {
            return Ok(Vec::new());
        };

        let response = self.send_renewals(to, first, more, timeout).await?;
        let responses = std::iter::once(&response).chain(&response.more);
        let answers = responses.take(renewals.len()).map(wire::answer);
        Ok(answers.collect::<Result<_, _>>()?)
    }

    async fn read_index(&self, to: NodeId, timeout: Duration) -> Result<LogIndex, PeerError> {
        let request = pb::ReadIndexRequest {};
        let answer = self
            .call(to, CallPriority::Urgent, timeout, async |mut client| {
                client.read_index(request).await
            })
            .await?;
        Ok(LogIndex(answer.index))
    }

    async fn release(
        &self,
        to: NodeId,
        release: &Release,
        timeout: Duration,
    ) -> Result<ReleaseAck, PeerError> {
        let answer = self.send_releases(to, release, &[], timeout).await?;
        Ok(release_ack(&answer))
    }

    async fn release_all(
        &self,
        to: NodeId,
        releases: &[Release],
        timeout: Duration,
    ) -> Result<Vec<ReleaseAck>, PeerError> {
        let mut acks = Vec::new();
        while let Some([first, rest @ ..]) = releases.get(acks.len()..) {
            // A request names one node, incarnation and source for all its releases.
            let is_alike = |next: &&Release| {
                (next.node, next.incarnation, next.by) == (first.node, first.incarnation, first.by)
            };
            let more = &rest[..rest.iter().take_while(is_alike).count()];
            let answer = self.send_releases(to, first, more, timeout).await?;

            acks.push(release_ack(&answer));
            acks.extend(answer.more.iter().take(more.len()).map(release_ack));
        }
        Ok(acks)
    }
}

impl PeerClient {
    async fn send_renewals(
        &self,
        to: NodeId,
        first: &Renewal,
        more: &[Renewal],
        timeout: Duration,
    ) -> Result<pb::RenewResponse, PeerError> {
        let request = wire::renewals_to_pb(first, more);
        self.call(to, CallPriority::Urgent, timeout, async |mut client| {
            client.renew(request).await
        })
        .await
    }

    async fn send_releases(
        &self,
        to: NodeId,
        first: &Release,
        more: &[Release],
        timeout: Duration,
    ) -> Result<pb::ReleaseResponse, PeerError> {
        let request = wire::releases_to_pb(first, more);
        self.call(to, CallPriority::Urgent, timeout, async |mut client| {
            client.release(request).await
        })
        .await
    }
}

/// Whether a status shows a failed connection or an unavailable node, and is no refusal.
fn is_unavailable(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Cancelled
    )
}

fn release_ack(answer: &pb::ReleaseResponse) -> ReleaseAck {
    ReleaseAck {
        leads: answer.leads,
        current: answer.current.map(wire::token),
    }
}

impl ConnectionSync for PeerClient {
    type Error = PeerError;

    async fn send_updates(
        &self,
        to: NodeId,
        call: SyncMessage,
        timeout: Duration,
    ) -> Result<u64, PeerError> {
        let request = wire::sync_message_to_pb(call);
        let answer = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.call_roll(request).await
            })
            .await?;
        Ok(answer.has)
    }
}

impl Connection {
    /// Counts a call as unanswered. Returns its channel, unless a new one is needed, and the index
    /// of that channel.
    fn begin_call(&mut self, now: Instant, priority: CallPriority) -> (Option<Channel>, usize) {
        if self.silence.begin_call(now, STALE_AFTER) {
            self.channels = Default::default();
            self.ring = ConnectionRing::default();
        }

        // Urgent calls change to another connection when a response is overdue, so that one
        // stalled TCP connection costs no lease.
        let index = match priority {
            CallPriority::Urgent => self.ring.choose(now),
            CallPriority::Ordinary => 0,
        };
        (self.channels[index].clone(), index)
    }
}

fn addresses(spec: &ClusterSpec) -> BTreeMap<NodeId, SocketAddr> {
    spec.nodes.iter().map(|node| (node.id, node.peer)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_prolonged_silence_replaces_a_connection() {
        let channel = tonic::transport::Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let mut connection = Connection::default();
        connection.channels[0] = Some(channel);
        let channel_at =
            |connection: &mut Connection, at| connection.begin_call(at, CallPriority::Ordinary).0;

        let began = Instant::now();
        for millis in [0, 20, 100, 500] {
            let at = began + Duration::from_millis(millis);
            assert!(
                channel_at(&mut connection, at).is_some(),
                "calls that are abandoned early prove no fault: {millis} ms"
            );
        }

        connection.silence.record_response(Duration::from_millis(1));
        let later = began + Duration::from_secs(3_600);
        assert!(
            channel_at(&mut connection, later).is_some(),
            "no call was made meanwhile"
        );
        assert!(channel_at(&mut connection, later + STALE_AFTER).is_some());
        assert!(
            channel_at(
                &mut connection,
                later + STALE_AFTER + Duration::from_millis(1)
            )
            .is_none()
        );
    }
}
