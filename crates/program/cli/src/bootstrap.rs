//! Bootstraps a cluster: its certificate authority, its specification, and the files of each host.
//!
//! | module | purpose |
//! |---|---|
//! | `comments` | updates a `cluster.toml` and keeps its comments |
//! | `concise` | omits the keys that have their default |
//! | `draft` | generates the initial `cluster.toml` from a few options |
//! | `service` | its upstreams, routes and probes for each kind of service |
//! | `folder` | the cluster folder on the operator's machine |
//! | `authority` | its certificate authority |
//! | `copies` | keeps a copy of an edited file that a command replaces |
//! | `exclusions` | its record of withdrawn certificates and removed nodes |
//! | `following` | keeps the folder in step with the founded cluster |
//! | `extras` | the files of the managed Redis, of the cookie secret and of a webhook |
//! | `account`, `key_file` | the credentials of a provider, and the files in which people keep them |
//! | `restoration` | saves a cluster in the folder, and restores it |
//! | `inheritance` | the settings and secrets that a new host takes from another |
//! | `renewal` | renews certificates before they expire |
//! | `invitation` | sends a host its files, once, in exchange for a token; the private key never leaves the host |

mod account;
mod authority;
mod comments;
mod concise;
mod copies;
mod draft;
mod error;
mod exclusions;
mod extras;
mod folder;
mod following;
mod inheritance;
mod invitation;
mod key_file;
mod profile_line;
mod renewal;
mod restoration;
mod service;
#[cfg(test)]
mod tests;

pub(crate) use crate::files::write_atomically;
pub(crate) use account::ProviderAccount;
pub(crate) use concise::shorten;
pub(crate) use copies::keep_copy;
pub(crate) use draft::{FloatingIpDraft, NameDraft, SiteValues, SpecDraft};
pub(crate) use error::ClusterFolderError;
pub(crate) use error::InvitationError;
pub(crate) use extras::{
    COOKIE_SECRET, HOST_COOKIE_SECRET, REDIS_CONFIG, holds_only_logins, redis_servers,
};
pub(crate) use folder::{ClusterFolder, GeneratedFiles, default_folder, text_of};
pub(crate) use inheritance::mode_of;
pub(crate) use invitation::{Invitation, InvitationToken, accept};
pub(crate) use renewal::RenewedCertificate;
pub(crate) use service::ServiceKind;
