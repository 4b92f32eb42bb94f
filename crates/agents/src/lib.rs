//! The tasks that a node runs on top of Raft: controller, leases, reports and membership. This crate opens no
//! socket or file and reads no clock. It gets the runtime and clocks from [`Machine`], other nodes from
//! [`Peers`], address drivers from [`Tools`] and probe results from [`Observations`]. The same code therefore
//! runs in the simulation. See `OVERVIEW.md`.
//!
//! Rules: use clocks and spawn tasks only through [`Machine`]; use no unordered maps; make every `select!`
//! `biased`, so that it is deterministic.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests live by the real clock"))]

mod alarm_fields;
#[cfg(test)]
mod alone;
mod announcing;
mod appoint;
mod brain;
mod connections;
mod desk;
mod errands;
mod follow;
mod hand_over;
mod hands;
mod keeper;
mod leases;
mod machine;
mod notices;
mod peers;
mod ping;
mod quorum;
mod recovery;
mod redis;
mod report;
mod routes;
mod supervise;
mod telling;
mod timing;

pub use announcing::{Announcing, Instances, Outside};
pub use appoint::{AllHands, Employer};
pub use brain::{Brain, Busy};
pub use connections::{
    ChangedConnections, Connections, Listeners, OpenConnections, PIECE_MAX, Piece, RollCall, RollRefused,
    Spreading, TellRolls,
};
pub use desk::Desk;
pub use errands::{Errands, Runner, Said};
pub use follow::{Follower, Surroundings};
pub use hand_over::{hand_leadership_over, wait_for_redis_handover};
pub use hands::{DataPlane, FloatingHands, Guarded, ServedPorts, Tools};
pub use keeper::{Keeper, Luggage};
pub use leases::{Agent, Charge, Hands, Identity};
pub use machine::{Machine, set_urgent_runtime, urgent_runtime};
pub use peers::{Heard, Noted, Peers};
pub use ping::listen_to_peers;
pub use quorum::QuorumWatch;
pub use recovery::{LostNode, RecoveryNote, Unfinished, unfinished};
pub use redis::{
    Guidance, HeldPermit, Order, PermitClient, PermitGrant, PermitHolder, Permits, RedisControl, Seen,
    ServerBeside, ServerKeeper, renew_from_peers,
};
pub use report::{Changed, Observations, Reporter};
pub use routes::Routes;
pub use supervise::{Supervisor, TaskEnded};
pub use telling::tell;
pub use timing::timing;
