//! The node's control socket: one line of JSON for each request and response. Processes of
//! different versions use it, so fields may only be added.

use super::Reloaded;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use twinsite_cluster_tasks::TaskStatus;
use twinsite_model::{FloatingIpName, RoomKey, UpstreamName};
use twinsite_proxy::TunnelPlace;

/// Enough for 100,000 rooms.
const LINE_BYTES_MAX: u64 = 32 << 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    Reload {
        program: PathBuf,
    },
    /// An earlier process reports what it still carries. The node keeps those rooms in place, and
    /// closes them with its own.
    Carrying {
        connections: u32,
        tunnels: Vec<(Place, u32)>,
        /// Each upstream in use, with the time since a tunnel last got data from it.
        silences: Vec<(UpstreamName, Duration)>,
    },
    Tasks,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Response {
    Reloaded(Reloaded),
    /// The problem, its effect and the remedy.
    Failed(String),
    /// The response of a node without a quorum.
    Close(Vec<Place>),
    /// The node's decisions, which the earlier process cannot make without the agreed state.
    Review {
        close: Vec<Place>,
        lost: Vec<UpstreamName>,
        /// The addresses whose kept connections must close.
        closed: Vec<FloatingIpName>,
        /// The upstreams that the application has left.
        #[serde(default)]
        standbys: Vec<UpstreamName>,
    },
    Tasks(Vec<TaskStatus>),
}

/// An upstream, and the hash of a room.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Place(UpstreamName, Option<[u8; 16]>);

impl From<TunnelPlace> for Place {
    fn from((upstream, room): TunnelPlace) -> Self {
        Self(upstream, room.map(|room| room.0))
    }
}

impl From<Place> for TunnelPlace {
    fn from(Place(upstream, room): Place) -> Self {
        (upstream, room.map(RoomKey))
    }
}

pub(super) fn socket_path(data: &Path) -> PathBuf {
    data.join("node.sock")
}

pub(super) struct ControlStream(BufReader<UnixStream>);

impl ControlStream {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self(BufReader::new(stream))
    }

    pub(super) async fn connect(data: &Path) -> io::Result<Self> {
        UnixStream::connect(socket_path(data)).await.map(Self::new)
    }

    /// Moves the socket to the current runtime.
    pub(super) fn register_here(self) -> io::Result<Self> {
        UnixStream::from_std(self.0.into_inner().into_std()?).map(Self::new)
    }

    pub(super) fn peer_pid(&self) -> Option<u32> {
        self.0.get_ref().peer_cred().ok()?.pid()?.try_into().ok()
    }

    pub(super) async fn call(&mut self, request: &Request) -> io::Result<Response> {
        self.send(request).await?;
        self.receive().await
    }

    pub(super) async fn send(&mut self, message: &(impl Serialize + Sync)) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.0.write_all(&line).await
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = Vec::new();
        (&mut self.0)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .await?;
        Ok(serde_json::from_slice(&line)?)
    }
}
