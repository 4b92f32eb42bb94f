//! The rules that every run must satisfy.

pub(crate) mod addresses;
pub(crate) mod announced;
mod conditions;
mod convergence;
pub(super) mod excuses;
mod fingerprints;
mod forecast;
pub(crate) mod headlines;
pub(crate) mod liveness;
pub(crate) mod oracle;
pub(crate) mod room_log;
mod rooms_check;
mod sound_owner;
pub(crate) mod watch;
