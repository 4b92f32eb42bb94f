#![doc = include_str!("../OVERVIEW.md")]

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
