#![doc = include_str!("../OVERVIEW.md")]

mod announced;
mod check;
mod cookies;
mod exchange;
mod external;
mod media;
mod path;
mod rise_fall;
mod upstream;

pub use announced::{AnnouncedPage, AnnouncementPoller};
pub use external::{FailedProbe, IdentityPage, probe_identity, probe_port};
pub use media::{
    MediaAnswer, MediaAnswers, MediaProbes, MediaTarget, ask as ask_for_media, ask_at_site,
    cookie_digest, stale_announcement_age,
};
pub use path::{
    Padding, PathProbeError, probe_handshake, probe_handshake_from, probe_node, probe_padded,
};
pub use upstream::{
    FailureStreak, HealthFailure, HealthStatus, HealthStatuses, SiteSilence, UpstreamProbes,
    UpstreamTarget,
};
