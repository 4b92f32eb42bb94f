//! Clusters in one process. The clock is paused, except in tests with a real disk or real sockets.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "these clusters run on tokio, its timers and its sockets"
)]

mod clusters;
mod election_schedule;
mod elections_end;
mod founding;
mod freshness;
mod grpc;
mod harness;
mod membership;
mod released;
mod stalled_disk;
mod storage;
mod timing_change;
mod traps;
