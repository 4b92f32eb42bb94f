//! What a node does for the Redis that meeting servers share, where the cluster manages it: `permits` lets the endpoint of this
//! host use the primary, `server` makes the server beside this node what it should be. `holder` is the endpoint's side.

mod holder;
mod permits;
mod server;

pub use holder::{HeldPermit, PermitClient, PermitGrant, PermitHolder, renew_from_peers};
pub(crate) use permits::grant;
pub use permits::{Guidance, Permits};
pub use server::{Order, RedisControl, Seen, ServerBeside, ServerKeeper};
