//! Messages between nodes outside the consensus: observations, renewals, releases and room
//! placements.

mod alarms;
mod caller_header;
mod certificates;
mod client;
mod drill_wire;
#[cfg(test)]
mod fuzz;
mod notifications;
mod parts_wire;
mod path_wire;
mod provider_wire;
mod public_addresses;
pub(crate) mod relay_stream;
mod report_wire;
mod round_trip_wire;
mod route_wire;
mod server;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod transit_links;
mod wire;

pub use alarms::{OpenAlarm, SentMessages};
pub use certificates::{CertificateDeps, CertificateStatus, on_store};
pub use client::{PeerClient, PeerError, PingResult};
pub use drill_wire::{DrillStartRequest, EndedDrill};
pub use server::{PeerServerDeps, serve};

/// Metadata that marks a refusal of a node that was removed from the cluster.
const REMOVED: &str = "twinsite-removed";

/// The wire types, generated from `proto/twinsite/internal/v1/node.proto`.
mod pb {
    #![allow(unreachable_pub, unused_qualifications, clippy::all, clippy::pedantic)]
    include!("../generated/twinsite.internal.v1.rs");
}
