//! Opens the carrier's connections to other processes.

use crate::peer::relay_stream::{self, RELAY_PROTOCOL};
use arc_swap::ArcSwap;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use twinsite_cluster_tasks::{RelayChannel, RelayDialer};
use twinsite_consensus::grpc::PeerIdentity;
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterSpec, NodeId};
use twinsite_node_config::live_credentials::LiveCredentials;

/// Unsent bytes in the kernel. Further packets wait in the link's fair queue.
const UNSENT_BYTES_MAX: u32 = 64 << 10;

#[derive(Clone)]
pub(super) struct PeerDialer {
    pub(super) spec: Arc<ArcSwap<ClusterSpec>>,
    pub(super) credentials: LiveCredentials,
    pub(super) dial: DialMap,
}

impl PeerDialer {
    async fn open(self, node: NodeId) -> io::Result<RelayChannel> {
        let spec = self.spec.load_full();
        let address = self.dial.resolve(spec.node(node).ok_or(io::ErrorKind::NotFound)?.peer);
        let expected = PeerIdentity { cluster: spec.cluster.clone(), node };
        let connector = self.credentials.peer_tls().and_then(|tls| tls.connector(expected, RELAY_PROTOCOL));
        let stream = TcpStream::connect(address).await?;
        prefer_latency(&stream)?;
        Ok(relay_stream::channel(connector.map_err(io::Error::other)?.secure(stream).await?))
    }
}

impl RelayDialer for PeerDialer {
    fn connect(&self, node: NodeId) -> BoxFuture<'static, Option<RelayChannel>> {
        let log = move |error: &io::Error| tracing::debug!(%node, %error, "relay link failed");
        self.clone().open(node).map(move |opened| opened.inspect_err(log).ok()).boxed()
    }
}

pub(super) fn prefer_latency(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}
