//! The state of a meeting instance.

use super::logins::Logins;
use super::rooms::Rooms;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use twinsite_model::UpstreamName;

/// Maximum size of the announced-address file, in bytes. An address is shorter.
const ANNOUNCED_BYTES_MAX: u64 = 256;

/// The configuration of a meeting instance.
#[derive(Debug, Clone)]
pub struct MeetingConfig {
    /// The listen address.
    pub listen: SocketAddr,
    /// The instance's name, which it includes in every message.
    pub name: UpstreamName,
    /// The file with the address to announce. It is read at every join.
    pub announced_file: PathBuf,
    /// The file with the response mode (`ResponseMode`). It is read at every request. Without a
    /// file the instance responds normally.
    pub answers_file: Option<PathBuf>,
    /// The Redis that stores login sessions. Without one, login is not available.
    pub redis: Option<SocketAddr>,
}

/// The state that all connections share.
#[derive(Debug)]
pub(super) struct Instance {
    pub(super) name: UpstreamName,
    pub(super) announced_file: PathBuf,
    pub(super) answers_file: Option<PathBuf>,
    pub(super) logins: Option<Logins>,
    pub(super) rooms: Rooms,
}

impl Instance {
    /// Reads the address to announce from its file. Returns `None` if the file holds no valid
    /// address.
    pub(super) async fn announced(&self) -> Option<IpAddr> {
        let size = tokio::fs::metadata(&self.announced_file).await.ok()?.len();
        if size > ANNOUNCED_BYTES_MAX {
            return None;
        }
        tokio::fs::read_to_string(&self.announced_file)
            .await
            .ok()?
            .trim()
            .parse()
            .ok()
    }
}
