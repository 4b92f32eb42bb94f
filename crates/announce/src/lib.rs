//! `announcedIp`: the address that meeting servers tell their clients for media. Which one it should be is decided
//! from what is *observed*, never from what is intended, and delivered as a file that each server reads at every join,
//! and at an address of the host beside it.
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
