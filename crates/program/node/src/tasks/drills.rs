//! Drills on the live cluster.

pub(crate) mod coordinator;
pub(crate) mod follower;
pub(crate) mod runner;
