//! A node's tasks for the cluster-managed Redis that meeting servers share. `permits` allows this host's
//! endpoint to use the primary, and `server` sets the role of the local server. `holder` is the endpoint's
//! side. `probes`, `condition` and `status` collect the evidence for the leader.

mod condition;
mod holder;
mod permits;
mod probes;
mod server;
mod status;

pub use holder::{HeldPermit, PermitClient, PermitGrant, PermitHolder, renew_from_peers};
pub(crate) use permits::grant;
pub use permits::{PermitIssuer, RedisRouteUpdate};
pub use probes::RedisPosition;
pub use server::{RedisControl, RedisObservation, RedisRoleChange, RedisRoleReconciler};
pub use status::{LocalRedisStatus, RedisEndpointStatus};
