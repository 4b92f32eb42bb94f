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

pub use compare::{AnnouncementDiff, StaleToken, StoredAnnouncement, compare};
pub use decide::{Announcement, FloatingIpObservation, ObservedLocation, decide};
pub use deliver::{AnnounceError, Announcer, ReconcileResult, forget_tokens};
pub use endpoint::{ANNOUNCED_PATH, AnnounceEndpoint, CONNECTIONS_MAX, InstanceReport, WAIT_MAX};
pub use restart::{Instance, next_to_restart};
