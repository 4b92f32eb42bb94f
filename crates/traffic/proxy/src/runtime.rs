//! The threads of the proxy, and the state and timers of each.

pub(crate) mod batching;
pub(crate) mod clock;
pub(crate) mod context;
pub(crate) mod cores;
pub(crate) mod descriptors;
pub(crate) mod direct_io;
pub(crate) mod latch;
pub(crate) mod memory;
pub(crate) mod poll_on_wake;
pub(crate) mod timers;
pub(crate) mod worker;
