//! A node's tasks for the cluster-managed Redis that meeting servers share. `permits` allows this
//! host's endpoint to use the primary, and `server` sets the role of the local server. `holder` is
//! the endpoint's side. `probes`, `condition`, `barrier` and `status` collect the evidence for the leader.

mod barrier;
mod condition;
mod control;
mod holder;
mod permits;
mod probes;
mod server;
mod status;

pub use control::RedisEndpointStatus;
pub use control::RedisPosition;
pub use control::{RedisControl, RedisObservation, RedisRoleChange};
pub use holder::{HeldPermit, PermitClient, PermitGrant, PermitHolder, renew_from_peers};
pub(crate) use permits::grant;
pub use permits::{PermitIssuer, RedisRouteUpdate};
pub use server::RedisRoleReconciler;
pub use status::LocalRedisStatus;
