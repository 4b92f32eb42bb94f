//! `announcedIp`: the media address that meeting servers give to their clients. It is chosen from *observed*
//! state, never from intended state. It is delivered as a file that each server reads at every join, and
//! through a local HTTP endpoint.
//!
//! See `OVERVIEW.md`.

mod compare;
mod decide;
mod deliver;
mod endpoint;
mod restart;

pub use compare::{Missing, Stale, There, compare};
pub use decide::{Announcement, FloatingObserved, Seen, decide};
pub use deliver::{AnnounceError, Announcer, Reconciled, forget_tokens};
pub use endpoint::{ANNOUNCED_PATH, CONNECTIONS_MAX, Endpoint, Told, WAIT_MAX};
pub use restart::{Instance, next_to_restart};
