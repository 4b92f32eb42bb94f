//! The interface that a node implements for the API services.

use crate::client::ClientOptions;
use crate::error::ApiError;
use crate::revocation::CallerAccess;
use crate::v1;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::OperatorAction;
use twinsite_model::{
    CertificateSerial, ClusterSpec, DrillId, FloatingIpName, MoveRequest, NodeId, NodeName,
    OperationId, Precondition, RequestId, Revision, RoomKey, State, Token, UpstreamName,
};

/// Metadata that accompanies every mutating call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mutation {
    /// Request id chosen by the caller, so that a retry is recognised.
    pub request: Option<RequestId>,
    /// Refuse unless the state is at this revision.
    pub expected_revision: Option<Revision>,
    /// Refuse unless these objects are at their revisions.
    pub preconditions: Vec<Precondition>,
    /// Only check the call.
    pub dry_run: bool,
}

/// Result of a move request.
#[derive(Debug, Clone, PartialEq)]
pub struct MoveResponse {
    /// The operation to follow; `None` for a plan-only request.
    pub operation: Option<OperationId>,
    /// The state's revision.
    pub revision: Revision,
    /// The plan; set only for a plan-only request.
    pub plan: Option<v1::Plan>,
}

/// The placement of a room.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoomLocation {
    pub room: RoomKey,
    /// The upstream that serves the room.
    pub upstream: UpstreamName,
    /// The token under which the room was placed.
    pub token: Token,
    /// Number of participants, according to the latest reports that this node received.
    pub participants: u32,
}

/// An operator's request to run a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillCall {
    /// The request id. A dry run only previews the drill.
    pub mutation: Mutation,
    /// The scenario.
    pub source: DrillSource,
    /// The floating IP; `None` selects the only one.
    pub ip: Option<FloatingIpName>,
}

/// The scenario of a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DrillSource {
    /// The name of a built-in scenario.
    Builtin(String),
    /// A scenario file.
    File {
        /// Name of the file, for messages.
        name: String,
        /// Its content.
        text: String,
    },
}

/// Stream of a drill's progress for a caller that did not start it.
pub type DrillUpdates = tokio::sync::mpsc::Receiver<Result<v1::FollowDrillResponse, ApiError>>;

/// Stream of a drill's progress messages. Dropping the receiver does not stop the drill.
pub type DrillMessages = tokio::sync::mpsc::Receiver<Result<v1::RunDrillResponse, ApiError>>;

/// A node, as the services use it. Only the leader accepts changes; other nodes return a leader
/// hint, which the server follows.
///
/// The methods box their futures by hand. The lifetime bounds of `async_trait` defeat the compiler's
/// cache, so it would prove anew for each method that the whole node is `Send`.
pub trait ApiBackend: Send + Sync + 'static {
    fn me(&self) -> (NodeId, NodeName);
    /// The newest state applied here.
    fn local_state(&self) -> Arc<State>;

    /// Returns the time on this node's wall clock.
    fn now(&self) -> twinsite_model::WallTime;
    /// Fails unless this node leads. The error names the leader, if it is reachable.
    fn require_leader(&self) -> Result<(), ApiError>;
    /// Returns the settings for forwarded calls.
    fn forwarding(&self) -> ClientOptions;
    /// Returns the error for a lost quorum, which names the missing voters.
    fn no_quorum(&self) -> ApiError;
    /// Returns the current state, confirmed by a quorum round. A follower asks the leader for that.
    fn linearizable(&self) -> BoxFuture<'_, Result<Arc<State>, ApiError>>;
    /// Returns this node's view of the cluster's health.
    fn health(&self) -> BoxFuture<'_, v1::ClusterHealth>;
    /// Adds the newest probe results and announcements to the agreed state of the upstreams. A
    /// follower has none.
    fn refresh_upstreams<'a>(&'a self, upstreams: &'a mut [v1::UpstreamState])
    -> BoxFuture<'a, ()>;
    /// Returns whether this node knows of a quorum, and the time since the last confirmation.
    fn quorum(&self) -> (bool, Option<Duration>);
    /// Explains the placement of a floating IP. The full explanation needs the leader; on request,
    /// any node explains its local view.
    fn explain(
        &self,
        ip: FloatingIpName,
        consistency: v1::Consistency,
    ) -> BoxFuture<'_, Result<v1::Explanation, ApiError>>;
    /// Moves a floating IP, or plans it.
    fn move_ip<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        request: MoveRequest,
        plan_only: bool,
    ) -> BoxFuture<'a, Result<MoveResponse, ApiError>>;
    /// Carries out an action that only changes the replicated state, and returns the revision of
    /// the change.
    fn change<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        action: OperatorAction,
    ) -> BoxFuture<'a, Result<Revision, ApiError>>;
    /// Removes a node permanently. Also returns whether the node has already left the Raft
    /// membership.
    fn retire_node<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        node: NodeId,
    ) -> BoxFuture<'a, Result<(Revision, bool), ApiError>>;
    /// Returns the lowest node id above all ids ever used.
    fn next_node_id(&self) -> NodeId;
    /// Lists the certificates that nodes use now, and the withdrawn ones.
    fn certificates(&self) -> BoxFuture<'_, Result<v1::ListCertificatesResponse, ApiError>>;
    /// Returns the certificates and nodes that this node refuses.
    fn exclusions(&self) -> v1::ListExclusionsResponse;
    fn withdraw_certificate<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        serial: CertificateSerial,
        reason: String,
    ) -> BoxFuture<'a, Result<Revision, ApiError>>;
    /// Installs a new certificate on this node.
    fn install_certificate<'a>(
        &'a self,
        caller: &'a str,
        files: v1::InstallCertificateRequest,
    ) -> BoxFuture<'a, Result<v1::InstallCertificateResponse, ApiError>>;
    /// Lists the certificates that clients get.
    fn server_certificates(
        &self,
    ) -> BoxFuture<'_, Result<v1::ListServerCertificatesResponse, ApiError>>;
    /// Requests a renewal of the certificates with these host names, or of all.
    fn renew_server_certificates<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        hosts: Vec<String>,
    ) -> BoxFuture<'a, Result<Revision, ApiError>>;
    /// Installs a PEM chain and its key on all serving nodes.
    fn import_server_certificate<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        chain: String,
        key: String,
    ) -> BoxFuture<'a, Result<Revision, ApiError>>;
    /// Transfers leadership to another node.
    fn transfer_leadership<'a>(
        &'a self,
        caller: &'a str,
        node: NodeId,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<(), ApiError>>;
    /// Runs or previews a drill on this node, which need not be the leader. A loss of `access`
    /// aborts the drill.
    fn run_drill<'a>(
        &'a self,
        caller: &'a str,
        access: CallerAccess,
        call: DrillCall,
    ) -> BoxFuture<'a, Result<DrillMessages, ApiError>>;
    /// Streams the progress and the end of a drill, on whichever node it runs.
    fn follow_drill(&self, drill: DrillId) -> DrillUpdates;
    /// Lists the built-in scenarios that may run on a live cluster.
    fn scenarios(&self) -> Vec<v1::Scenario>;
    /// Returns the rooms in this node's memory, sorted by key.
    fn pins(&self) -> Vec<RoomLocation>;
    /// Moves a room to another upstream. Returns the room's upstream after the call.
    fn move_room<'a>(
        &'a self,
        caller: &'a str,
        room: RoomKey,
        from: UpstreamName,
        to: UpstreamName,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<UpstreamName, ApiError>>;
    /// Returns the open connections of each node that has reported them.
    fn connections(&self) -> v1::ListConnectionsResponse;
    /// Returns the recent requests of this node.
    fn traffic(&self) -> v1::GetTrafficResponse;
    /// Asks the nodes about their hosts. `wanted` is the specification in the request.
    fn check_hosts(
        &self,
        request: v1::CheckHostsRequest,
        wanted: Option<ClusterSpec>,
    ) -> BoxFuture<'_, Vec<v1::HostCheck>>;
}
