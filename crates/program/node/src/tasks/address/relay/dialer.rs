//! Opens the keeper's connections to other processes.

use crate::peer::relay_stream::{self, RELAY_PROTOCOL};
use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use twinsite_cluster_tasks::{RelayChannel, RelayDialer};
use twinsite_consensus::grpc::PeerIdentity;
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterSpec, NodeId};
use twinsite_node_config::live_credentials::LiveCredentials;

/// Unsent bytes in the kernel. Further packets wait in the link's fair queue.
const UNSENT_BYTES_MAX: u32 = 16 << 10;
/// Interval between attempts to connect. TCP itself would wait for seconds after a cut has ended.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct PeerDialer {
    pub(super) spec: Arc<ArcSwap<ClusterSpec>>,
    pub(super) credentials: LiveCredentials,
    pub(super) dial: DialMap,
}

impl PeerDialer {
    async fn open(self, node: NodeId) -> io::Result<RelayChannel> {
        let spec = self.spec.load_full();
        let address = self
            .dial
            .resolve(spec.node(node).ok_or(io::ErrorKind::NotFound)?.peer);
        let expected = PeerIdentity {
            cluster: spec.cluster.clone(),
            node,
        };

        let connector = self
            .credentials
            .peer_tls()
            .and_then(|tls| tls.connector(expected, RELAY_PROTOCOL));
        let stream = connect(address).await?;
        prefer_latency(&stream)?;
        Ok(relay_stream::channel(
            connector.map_err(io::Error::other)?.secure(stream).await?,
        ))
    }
}

impl RelayDialer for PeerDialer {
    fn connect(&self, node: NodeId) -> BoxFuture<'static, Option<RelayChannel>> {
        let log = move |error: &io::Error| tracing::debug!(%node, %error, "relay link failed");
        self.clone()
            .open(node)
            .map(move |opened| opened.inspect_err(log).ok())
            .boxed()
    }
}

/// Begins further attempts until one has a result. The caller limits the time.
async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(twinsite_connector::source::connect(address));
        if let Ok(Some(result)) = tokio::time::timeout(ATTEMPT_INTERVAL, attempts.next()).await {
            return result;
        }
    }
}

pub(super) fn prefer_latency(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}
