//! What can be seen from here: how upstreams are, what floating IPs answer from outside, what meeting instances
//! announce, and whether media reaches them.
//!
//! Everything is a probe: a request at a steady pace with a deadline, whose result is published when it changes. What
//! is published is this node's opinion; the verdict is the cluster's (`controller`).
//!
//! See `OVERVIEW.md`.

mod announced;
mod check;
mod cookies;
mod exchange;
mod judge;
mod media;
mod outside;
mod upstream;

pub use announced::{AnnouncedPage, ReadBack};
pub use media::{MediaAnswer, MediaAnswers, MediaProbes, MediaTarget, ask as ask_for_media};
pub use outside::{OutsideAnswer, OutsideAnswers, OutsideProbes};
pub use upstream::{Opinion, Opinions, UpstreamProbes, UpstreamTarget};
