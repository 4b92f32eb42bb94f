//! What a new cluster begins with: its authority, its specification, and the files of each host.
//!
//! | module | what it does |
//! |---|---|
//! | `comments` | changes a `cluster.toml` and keeps its comments |
//! | `draft` | a first `cluster.toml`, out of a few words |
//! | `folder` | everything in one folder, on the machine of whoever runs the cluster |
//! | `renewal` | new certificates before the former ones end |
//! | `invitation` | hands a host its files, once, to whoever has the token; its private key is made there and stays there |

mod comments;
mod draft;
mod folder;
mod invitation;
mod renewal;
#[cfg(test)]
mod tests;

pub(crate) use comments::update_text;
pub(crate) use draft::{Draft, Floating, Group};
pub(crate) use folder::{Folder, Founded, FoundingError, HOST_FILES, write_whole};
pub(crate) use invitation::{Invitation, InvitationError, Token, accept};
pub(crate) use renewal::Renewed;
