//! Server for calls from other nodes.

use super::pb::{self, node_service_server::NodeService, node_service_server::NodeServiceServer};
use super::report_wire;
use super::{CertificateDeps, PeerClient, REMOVED, alarms, drill_wire, notifications, wire};
use crate::tasks::{DrillCoordinator, Raft, SharedAlarmTracker};
use futures_util::future::join_all;
use tonic::{Request, Response, Status};
use twinsite_cluster_tasks::{Connections, NodeRuntime, PeerRequestHandler, SyncError};
use twinsite_consensus::RefusalKind;
use twinsite_consensus::grpc::PeerIdentityCache;
use twinsite_consensus::{ProposeError, ReadError, TokioRuntime};
use twinsite_model::acme::AcmeCommand;
use twinsite_model::node_as_author;
use twinsite_model::{ClusterName, Command, NodeId, Proposal, encoding};
use twinsite_notify::LocalTargets;
use twinsite_proxy::Proxy;
use twinsite_rooms::Sessions;

/// Maximum message size in bytes. A report with ten thousand upstreams takes about one megabyte.
const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Maximum number of padding bytes that a ping echoes.
const PADDING_BYTES_MAX: usize = 64 << 10;

/// The parts of a node that serve its peers.
pub struct PeerServerDeps {
    /// The cluster name that every peer's certificate must contain.
    pub cluster: ClusterName,
    /// Handles reports, renewals, releases and permit requests.
    pub request_handler: PeerRequestHandler<TokioRuntime, PeerClient>,
    /// Room placements.
    pub sessions: Sessions,
    /// The data plane; a witness has none.
    pub proxy: Option<Proxy>,
    /// Replicated client connections of floating IPs.
    pub connections: Connections,
    /// Private keys and the readiness for challenges.
    pub certificates: CertificateDeps,
    /// Starts and ends drills while this node leads.
    pub drills: DrillCoordinator,
    /// The last notifications about alarms.
    pub alarm_tracker: SharedAlarmTracker,
    /// The targets to which this node delivers notifications.
    pub targets: LocalTargets,
}

/// Creates the service for the peer server.
pub fn serve(deps: PeerServerDeps) -> NodeServiceServer<NodePeerService> {
    NodeServiceServer::new(NodePeerService {
        deps,
        identities: PeerIdentityCache::new(),
    })
    .max_decoding_message_size(MESSAGE_BYTES_MAX)
    .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Whether the embedded session store may propose this command through another node.
fn is_session_command(command: &Command) -> bool {
    matches!(
        command,
        Command::PinRoom { .. } | Command::TouchRooms { .. } | Command::ExpireRooms { .. }
    )
}

/// Whether a serving node may propose this command through the leader.
///
/// No node may act in another's name.
fn may_forward(command: &Command, caller: NodeId) -> bool {
    match command {
        Command::Acme(
            AcmeCommand::SetAccount { issuer, .. }
            | AcmeCommand::SetAuthorityError { issuer, .. }
            | AcmeCommand::Update { issuer, .. },
        ) => *issuer == caller,
        command => matches!(command, Command::SetUpstreamAddresses { .. }),
    }
}

/// Implements the generated gRPC service on top of [`PeerServerDeps`].
pub struct NodePeerService {
    deps: PeerServerDeps,
    identities: PeerIdentityCache,
}

impl NodePeerService {
    /// Returns the node named in the caller's certificate, which must belong to this cluster.
    fn certified<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let certificates = request.peer_certs();
        match self
            .identities
            .identify(certificates.as_deref().map(Vec::as_slice))
        {
            Ok(identity) if identity.cluster == self.deps.cluster => Ok(identity.node),
            _ => Err(Status::permission_denied(
                "the certificate names no node of this cluster",
            )),
        }
    }

    /// Returns the calling node, which must be a current member of the cluster.
    fn caller<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let caller = self.certified(request)?;
        check_member(
            caller,
            self.raft().is_retired(caller),
            self.deps.request_handler.peers.knows(caller),
        )?;
        super::caller_header::check(&self.raft().inbound(), caller, request.metadata())?;
        Ok(caller)
    }

    /// Returns the calling node, which must not be a witness.
    fn serving_caller<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let caller = self.caller(request)?;
        let state = self.raft().state();

        match state.spec.as_ref().and_then(|spec| spec.node(caller)) {
            Some(node) if node.kind.serves() => Ok(node.id),
            _ => Err(Status::permission_denied(
                "only a serving node may make this call",
            )),
        }
    }

    /// Rejects a caller that can never lead.
    fn check_voter<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let caller = self.caller(request)?;
        let state = self.raft().state();

        match state.spec.as_ref().and_then(|spec| spec.node(caller)) {
            Some(node) if node.kind.votes() => Ok(()),
            _ => Err(Status::permission_denied("only a voter may make this call")),
        }
    }

    /// Rejects a request made in another node's name. A guardian uses its node's certificate.
    fn check_sender<T>(&self, request: &Request<T>, claimed: u64) -> Result<(), Status> {
        check_claim(self.caller(request)?, claimed)
    }

    fn raft(&self) -> &Raft {
        &self.deps.request_handler.raft
    }
}

/// Checks the membership, because a certificate stays valid after its node is removed.
fn check_member(node: NodeId, is_retired: bool, is_known: bool) -> Result<(), Status> {
    if is_retired {
        let mut status = Status::permission_denied(format!("node {node} was removed permanently"));
        status.metadata_mut().insert(REMOVED, node.0.into());
        return Err(RefusalKind::NodeRemoved.mark(status));
    }
    if !is_known {
        let status = Status::permission_denied(format!("node {node} is not in the specification"));
        return Err(RefusalKind::NodeUnknown.mark(status));
    }
    Ok(())
}

fn check_claim(caller: NodeId, claimed: u64) -> Result<(), Status> {
    if caller == NodeId(claimed) {
        Ok(())
    } else {
        Err(Status::permission_denied(
            "the certificate belongs to another node",
        ))
    }
}

#[tonic::async_trait]
impl NodeService for NodePeerService {
    async fn report(
        &self,
        request: Request<pb::ReportRequest>,
    ) -> Result<Response<pb::ReportResponse>, Status> {
        self.check_sender(&request, request.get_ref().node)?;
        let report = report_wire::report(request.into_inner())?;
        let ack = self.deps.request_handler.report(report).await;
        let ack = ack.map_err(|busy| Status::resource_exhausted(busy.to_string()))?;
        Ok(Response::new(report_wire::report_ack_to_pb(ack)))
    }

    async fn renew(
        &self,
        request: Request<pb::RenewRequest>,
    ) -> Result<Response<pb::RenewResponse>, Status> {
        self.check_sender(&request, request.get_ref().node)?;
        let renewals = wire::renewals(request.into_inner())?.into_iter();

        // The controller gets the renewals together, so that they share quorum rounds.
        let answers = join_all(renewals.map(|it| self.deps.request_handler.renew(it))).await;
        let mut responses: Vec<_> = answers.into_iter().map(wire::answer_to_pb).collect();

        // A request has at least one renewal. The response to it carries those to the others.
        let first = responses.remove(0);
        Ok(Response::new(pb::RenewResponse {
            more: responses,
            ..first
        }))
    }

    async fn release(
        &self,
        request: Request<pb::ReleaseRequest>,
    ) -> Result<Response<pb::ReleaseResponse>, Status> {
        // Accept releases from former members too, because other nodes may be waiting for them.
        let caller = self.certified(&request)?;
        check_claim(caller, request.get_ref().node)?;

        let mut responses = Vec::new();
        for release in wire::releases(request.into_inner())? {
            let ack = self.deps.request_handler.release(release).await;
            let ack = ack.map_err(|busy| Status::resource_exhausted(busy.to_string()))?;
            let current = ack.current.map(wire::token_to_pb);
            responses.push(pb::ReleaseResponse {
                leads: ack.leads,
                current,
                more: Vec::new(),
            });
        }

        // A request has at least one release. The response to it carries those to the others.
        let first = responses.remove(0);
        Ok(Response::new(pb::ReleaseResponse {
            more: responses,
            ..first
        }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        self.caller(&request)?;
        match self.raft().read_index().await {
            Ok(index) => Ok(Response::new(pb::ReadIndexResponse { index: index.0 })),
            Err(error @ ReadError::NotLeader { .. }) => {
                Err(Status::failed_precondition(error.to_string()))
            }
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    async fn propose_session(
        &self,
        request: Request<pb::ProposeSessionRequest>,
    ) -> Result<Response<pb::ProposeSessionResponse>, Status> {
        self.caller(&request)?;
        let proposal = encoding::decode_proposal(&request.into_inner().proposal)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if !is_session_command(&proposal.command) {
            return Err(Status::permission_denied(
                "only session commands may be proposed by peers",
            ));
        }

        match self.raft().propose(&proposal).await {
            Ok(applied) => Ok(Response::new(wire::applied_to_pb(applied))),
            Err(error @ ProposeError::NotLeader { .. }) => {
                Err(Status::failed_precondition(error.to_string()))
            }
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Commits a serving node's command about certificates or dynamic upstreams, because only the
    /// leader can propose. A refusal by the state is a part of the response, and no error.
    ///
    /// A failed proposal returns `unavailable`, even if the cause is that this node does not lead.
    async fn propose_command(
        &self,
        request: Request<pb::ProposeCommandRequest>,
    ) -> Result<Response<pb::ProposeCommandResponse>, Status> {
        let caller = self.serving_caller(&request)?;
        let Proposal { command, .. } = encoding::decode_proposal(&request.into_inner().proposal)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if !may_forward(&command, caller) {
            return Err(Status::permission_denied(
                "a peer may not propose this command",
            ));
        }

        // Only the command comes from the caller, so the caller cannot choose the time or the
        // author. The controller's time is never ahead of the cluster's. The wall clock may have
        // stepped forward, and would then end a pause of automatic moves early.
        let at = self
            .deps
            .request_handler
            .controller_task
            .proposal_time::<TokioRuntime>()
            .await;
        let by = node_as_author(self.raft().state().node_name(caller));
        let proposal = Proposal {
            by,
            ..Proposal::by_controller(at, command)
        };

        let applied = self
            .raft()
            .propose(&proposal)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let refusal = applied.result.err().map(|refusal| refusal.to_string());
        Ok(Response::new(pb::ProposeCommandResponse {
            revision: applied.revision.0,
            refusal,
        }))
    }

    async fn put_key(
        &self,
        request: Request<pb::PutKeyRequest>,
    ) -> Result<Response<pb::PutKeyResponse>, Status> {
        self.caller(&request)?; // a witness sends imported keys while it leads
        self.deps
            .certificates
            .put_key(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_key(
        &self,
        request: Request<pb::GetKeyRequest>,
    ) -> Result<Response<pb::GetKeyResponse>, Status> {
        self.serving_caller(&request)?;
        self.deps
            .certificates
            .get_key(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_certificate_status(
        &self,
        request: Request<pb::GetCertificateStatusRequest>,
    ) -> Result<Response<pb::GetCertificateStatusResponse>, Status> {
        self.caller(&request)?;
        Ok(Response::new(self.deps.certificates.get_status().await))
    }

    async fn spread_pins(
        &self,
        request: Request<pb::SpreadPinsRequest>,
    ) -> Result<Response<pb::SpreadPinsResponse>, Status> {
        let from = self.caller(&request)?;
        self.deps
            .sessions
            .receive(wire::gossip(from, request.into_inner())?);
        Ok(Response::new(pb::SpreadPinsResponse {}))
    }

    async fn ask_pin(
        &self,
        request: Request<pb::AskPinRequest>,
    ) -> Result<Response<pb::AskPinResponse>, Status> {
        self.caller(&request)?;
        let room = wire::room(&request.into_inner().room)?;
        let pin = self
            .deps
            .sessions
            .answer(room)
            .map(|pin| wire::pin_to_pb(room, &pin));
        Ok(Response::new(pb::AskPinResponse { pin }))
    }

    async fn find_upstream(
        &self,
        request: Request<pb::FindUpstreamRequest>,
    ) -> Result<Response<pb::FindUpstreamResponse>, Status> {
        self.caller(&request)?;
        let key = wire::room(&request.into_inner().key)?;
        let upstream = self
            .deps
            .proxy
            .as_ref()
            .and_then(|proxy| proxy.upstream_in_use(key));
        Ok(Response::new(pb::FindUpstreamResponse {
            upstream: upstream.map(|name| name.to_string()),
        }))
    }

    async fn get_redis_permit(
        &self,
        request: Request<pb::GetRedisPermitRequest>,
    ) -> Result<Response<pb::GetRedisPermitResponse>, Status> {
        let caller = self.caller(&request)?;
        let grant = self.deps.request_handler.redis_permit(caller).await;
        Ok(Response::new(
            grant.map(wire::permit_to_pb).unwrap_or_default(),
        ))
    }

    /// Receives an update of the client connections that are open at a floating IP.
    async fn call_roll(
        &self,
        request: Request<pb::CallRollRequest>,
    ) -> Result<Response<pb::CallRollResponse>, Status> {
        let from = self.caller(&request)?;
        let call = wire::sync_message(request.into_inner())?;

        let state = self.raft().state();
        let ip = state
            .spec
            .as_ref()
            .and_then(|spec| spec.floating_ip(&call.ip));
        if ip.is_none() {
            return Err(Status::not_found("there is no such floating IP"));
        }

        let taken = self
            .deps
            .connections
            .receive(from, call, TokioRuntime::boot_now());
        let has = taken.map_err(|refused| match refused {
            SyncError::TooMany(_) => Status::resource_exhausted(refused.to_string()),
            SyncError::Old | SyncError::NotTheHolder => {
                Status::failed_precondition(refused.to_string())
            }
        })?;
        Ok(Response::new(pb::CallRollResponse { has }))
    }

    async fn begin_drill(
        &self,
        request: Request<pb::BeginDrillRequest>,
    ) -> Result<Response<pb::BeginDrillResponse>, Status> {
        self.check_sender(&request, request.get_ref().runner)?;
        let request = request.into_inner();
        let dry_run = request.dry_run;
        let start = drill_wire::drill_request(request)?;
        let begun = if dry_run {
            self.deps.drills.may_begin(&start).await.map(|()| 0)
        } else {
            self.deps.drills.begin(start).await
        };
        Ok(Response::new(drill_wire::drill_begun_to_pb(begun)?))
    }

    async fn end_drill(
        &self,
        request: Request<pb::EndDrillRequest>,
    ) -> Result<Response<pb::EndDrillResponse>, Status> {
        self.check_sender(&request, request.get_ref().runner)?;
        let ended = self
            .deps
            .drills
            .end(drill_wire::drill_ended(request.into_inner())?)
            .await;
        Ok(Response::new(pb::EndDrillResponse {
            refused: drill_wire::refused_to_pb(ended)?,
        }))
    }

    async fn exchange_alarms(
        &self,
        request: Request<pb::ExchangeAlarmsRequest>,
    ) -> Result<Response<pb::ExchangeAlarmsResponse>, Status> {
        self.caller(&request)?;
        alarms::exchange(&self.deps.alarm_tracker, request.into_inner()).map(Response::new)
    }

    async fn list_targets(
        &self,
        request: Request<pb::ListTargetsRequest>,
    ) -> Result<Response<pb::ListTargetsResponse>, Status> {
        self.check_voter(&request)?;
        Ok(Response::new(pb::ListTargetsResponse {
            keys: self.deps.targets.keys(),
        }))
    }

    async fn notify(
        &self,
        request: Request<pb::NotifyRequest>,
    ) -> Result<Response<pb::NotifyResponse>, Status> {
        self.check_voter(&request)?;
        notifications::deliver(&self.deps.targets, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn ping(
        &self,
        request: Request<pb::PingRequest>,
    ) -> Result<Response<pb::PingResponse>, Status> {
        let caller = self.caller(&request)?;
        let pb::PingRequest {
            mut padding,
            measures_link,
        } = request.into_inner();
        padding.truncate(PADDING_BYTES_MAX);

        let handler = &self.deps.request_handler;
        if measures_link {
            handler.margins.record_call(caller);
        }

        let public_addresses = handler.peers.public_addresses().of(handler.me);
        let public_addresses = public_addresses.iter().map(ToString::to_string).collect();
        let hardware = handler.peers.hardware_addresses().of(handler.me);
        let state = self.raft().state();
        Ok(Response::new(pb::PingResponse {
            caller_incarnation: state.nodes.get(&caller).map(|known| known.incarnation.0),
            knows_quorum: handler.knows_quorum(),
            long_leases: handler.long_leases().iter().map(|id| id.0).collect(),
            wall_ms: TokioRuntime::wall_now().0,
            padding,
            public_addresses,
            hardware_addresses: hardware.iter().map(|it| it.0.to_vec()).collect(),
        }))
    }
}
