//! A node's tasks for the cluster-managed Redis that meeting servers share. `permits` allows this host's
//! endpoint to use the primary, and `server` sets the role of the local server. `holder` is the endpoint's
//! side.

mod holder;
mod permits;
mod server;

pub use holder::{HeldPermit, PermitClient, PermitGrant, PermitHolder, renew_from_peers};
pub(crate) use permits::grant;
pub use permits::{PermitIssuer, RedisRouteUpdate};
pub use server::{LocalRedisStatus, RedisControl, RedisObservation, RedisRoleChange, RedisRoleReconciler};
