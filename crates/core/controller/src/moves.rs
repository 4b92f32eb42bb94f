//! Decides whether and where an address moves, and carries the move through its steps.

pub(crate) mod breaker;
mod crash_loop;
pub(crate) mod difference;
pub(crate) mod journal;
pub(crate) mod manual_moves;
pub(crate) mod names;
pub(crate) mod next;
pub(crate) mod owner_state;
pub(crate) mod placement;
pub(crate) mod provider_calls;
pub(crate) mod receivers;
pub(crate) mod results;
pub(crate) mod rule_result;
pub(crate) mod rules;
pub(crate) mod spare;
pub(crate) mod wait_reason;
pub(crate) mod withdrawal;
