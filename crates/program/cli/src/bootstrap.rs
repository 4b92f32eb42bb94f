//! Bootstraps a cluster: its certificate authority, its specification, and the files of each host.
//!
//! | module | purpose |
//! |---|---|
//! | `comments` | updates a `cluster.toml` and keeps its comments |
//! | `draft` | generates the initial `cluster.toml` from a few options |
//! | `service` | its upstreams, routes and probes for each meeting service |
//! | `folder` | the cluster folder on the operator's machine |
//! | `renewal` | renews certificates before they expire |
//! | `invitation` | sends a host its files, once, in exchange for a token; the private key never leaves the host |

mod comments;
mod draft;
mod error;
mod folder;
mod invitation;
mod renewal;
mod service;
#[cfg(test)]
mod tests;

pub(crate) use comments::update_text;
pub(crate) use draft::{FloatingIpDraft, SiteValues, SpecDraft};
pub(crate) use error::ClusterFolderError;
pub(crate) use error::InvitationError;
pub(crate) use folder::{ClusterFolder, GeneratedFiles, HOST_FILES, write_atomically};
pub(crate) use invitation::{Invitation, InvitationToken, accept};
pub(crate) use renewal::RenewedCertificate;
pub(crate) use service::MeetingService;
