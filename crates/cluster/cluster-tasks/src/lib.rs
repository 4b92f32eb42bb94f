//! The tasks that a node runs on top of Raft: controller, leases, reports and membership. This crate opens no
//! socket or file and reads no clock. It gets the runtime and clocks from [`NodeRuntime`], other nodes from
//! [`PeerRpc`], address drivers from [`FloatingIpDeps`] and probe results from [`ProbeSource`]. The same code therefore
//! runs in the simulation. See `OVERVIEW.md`.
//!
//! Rules: use clocks and spawn tasks only through [`NodeRuntime`]; use no unordered maps; make every `select!`
//! `biased`, so that it is deterministic.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests live by the real clock"))]

mod alarm_fields;
mod announcing;
mod connections;
mod controller_task;
mod floating_ip_driver;
mod floating_ip_supervisor;
mod lease_task;
mod machine;
mod membership_reconciler;
mod move_spans;
mod notices;
mod owner_watches;
mod path_probes;
mod peer_requests;
mod peers;
mod ping;
mod provider_calls;
mod quorum;
mod reconcile;
mod recovery;
mod redis;
mod release_notice;
mod report;
mod routes;
#[cfg(test)]
mod single_node;
mod supervise;
mod timing;
mod transfer_leadership;

pub use announcing::{AnnouncementTask, ExternalProbes, InstanceClient};
pub use connections::{
    ChangedConnections, ConnectionReplicator, ConnectionSync, Connections, OpenConnections, PIECE_MAX,
    SyncChunk, SyncError, SyncMessage, SyncTargets,
};
pub use controller_task::{ControllerBusy, ControllerHandle};
pub use floating_ip_driver::{DataPlane, FloatingIpDeps, FloatingIpHandle, GuardianApi, ServedPorts};
pub use floating_ip_supervisor::{FloatingIpHandles, NodeContext};
pub use lease_task::{AssignedDriver, FloatingIpDriver};
pub use machine::{NodeRuntime, set_urgent_runtime, urgent_runtime};
pub use membership_reconciler::{BootstrapInput, MembershipReconciler};
pub use path_probes::{
    PATH_CHECK_INTERVAL, PATH_PROBE_INTERVAL, PATH_PROBE_TIMEOUT, ProbeOutcome, ProbeSize, probe_path,
};
pub use peer_requests::PeerRequestHandler;
pub use peers::{PeerRpc, ReleaseAck, ReportAck};
pub use ping::ping_peers;
pub use provider_calls::{ProviderCallRunner, ProviderCallStatus, ProviderStatusMap};
pub use quorum::QuorumWatch;
pub use reconcile::{NodeHooks, StateReconciler};
pub use recovery::{LostNode, PendingRecovery, RecoveryNote, pending_recovery};
pub use redis::{
    HeldPermit, LocalRedisStatus, PermitClient, PermitGrant, PermitHolder, PermitIssuer, RedisControl,
    RedisEndpointStatus, RedisObservation, RedisPosition, RedisRoleChange, RedisRoleReconciler,
    RedisRouteUpdate, renew_from_peers,
};
pub use release_notice::broadcast_releases;
pub use report::{ObservationChange, ProbeSource, Reporter};
pub use routes::Routes;
pub use supervise::{Supervisor, TaskFailure};
pub use timing::timing;
pub use transfer_leadership::{transfer_leadership, transfer_leadership_to, wait_for_redis_handover};
