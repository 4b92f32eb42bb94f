#![doc = include_str!("../OVERVIEW.md")]
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests live by the real clock")
)]

mod address;
mod clients;
mod context;
#[cfg(test)]
mod example;
mod leader;
mod observe;
mod peer;
mod reconcile;
mod redis;
mod relay;
mod runtime;
#[cfg(test)]
mod single_node;
mod supervise;
mod timing;
mod wiring;
mod writers;

pub use address::announcing::InstanceClient;
pub use address::arrivals::{Arrival, Arrivals};
pub use address::connections::{
    ChangedConnections, ConnectionReplicator, ConnectionSync, Connections, OpenConnections,
    PIECE_MAX, SyncChunk, SyncError, SyncMessage, SyncTargets,
};
pub use address::floating_ip_driver::{
    DataPlane, FloatingIpDeps, FloatingIpHandle, FloatingIpHandles, GuardianApi, ServedPorts,
};
pub use address::lease_task::{AssignedDriver, FloatingIpDriver};
pub use address::provider_calls::{ProviderCallRunner, ProviderCallStatus, ProviderStatusMap};
pub use address::release_notice::broadcast_releases;
pub use clients::reload::{ReloadRefusal, admit_reload};
pub use clients::shutdown::{SHUTDOWN_DRAIN_MAX, ShutdownCause, shut_down};
pub use clients::{ClientConnections, ClientTraffic};
pub use context::NodeContext;
pub use leader::controller_task::{ControllerBusy, ControllerHandle};
pub use leader::membership_reconciler::{BootstrapInput, MembershipReconciler};
pub use leader::recovery::{LostNode, PendingRecovery, RecoveryNote, pending_recovery};
pub use leader::transfer_leadership::{
    transfer_leadership, transfer_leadership_to, wait_for_redis_handover,
};
pub use observe::faults::Faults;
pub use observe::outside::{
    ExternalProbeResult, ExternalProbeResults, ExternalProber, PortResults,
};
pub use observe::paths::quality::{
    PATH_CHECK_INTERVAL, PATH_PROBE_TIMEOUT, ProbeOutcome, ProbeSize,
};
pub use observe::paths::{HostNetwork, HostSurvey, PathMonitor, PathObservations};
pub use observe::report_builder::{
    ClientActivity, HostFacts, HostObservations, PreflightFailures, ProxyFacts, ReportBuilder,
    unable_to_serve,
};
pub use observe::sender::{PortState, ProbeSender, ProbeTarget, Responder};
pub use peer::margins::Margins;
pub use peer::peer_requests::PeerRequestHandler;
pub use peer::peers::{PeerRpc, ReleaseAck, ReportAck};
pub use peer::quorum::QuorumWatch;
pub use peer::quorum::confirmed_state;
pub use peer::report::{ObservationChange, ProbeSource};
pub use peer::week::{CloseCall, Week};
pub use reconcile::{NodeHooks, StaleConnections, StateReconciler};
pub use redis::{
    HeldPermit, LocalRedisStatus, PermitClient, PermitGrant, PermitHolder, PermitIssuer,
    RedisControl, RedisEndpointStatus, RedisObservation, RedisPosition, RedisRoleChange,
    RedisRoleReconciler, RedisRouteUpdate, renew_from_peers,
};
pub use relay::{
    CallClients, CallTunnel, ClientSockets, FlowChange, ForwarderStatus, HandoverError, KeptSocket,
    Relay, RelayChannel, RelayDialer, RelayEnd, RelayKernel, RelayMessage, TcpHeader, can_keep,
    model_packet, relay_timeout,
};
pub use runtime::{NodeRuntime, rounds, set_urgent_runtime, urgent_runtime};
pub use supervise::{Supervisor, TaskFailure, TaskStatus, record_task_progress};
pub use timing::timing;
pub use wiring::TaskInputs;
pub use writers::gate::RoleClaim;
pub use writers::{WriterHost, follow_writers};
