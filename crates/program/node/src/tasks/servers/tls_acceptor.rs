//! Accepts TLS connections with the current certificate. tonic's own server would keep the
//! certificate that it started with.

use crate::peer::relay_stream::RELAY_PROTOCOL;
use crate::tasks::api::callers::Port;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt};
use rustls::ServerConfig;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use twinsite_consensus::grpc::{CertificateClock, TlsError};
use twinsite_node_config::identity::TlsCredentials;
use twinsite_node_config::live_credentials::LiveCredentials;

/// Handshake timeout, because a client that connects and sends no data holds a descriptor.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Pending handshakes, and the certificate for the next ones.
struct Handshakes<S, C> {
    incoming: Pin<Box<S>>,
    under_way: JoinSet<Option<TlsStream<C>>>,
    credentials: watch::Receiver<Arc<TlsCredentials>>,
    config: Arc<ServerConfig>,
    port: Port,
}

/// Returns the connections that have authenticated with a certificate of the cluster's CA. A slow
/// handshake blocks no other, and a failed one is not a server error.
pub(super) fn secured<S, C>(
    incoming: S,
    credentials: &LiveCredentials,
    port: Port,
) -> Result<impl Stream<Item = io::Result<TlsStream<C>>> + Send + use<S, C>, TlsError>
where
    S: Stream<Item = io::Result<C>> + Send + 'static,
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut credentials = credentials.subscribe();
    let config = server_config(&credentials.borrow_and_update(), port)?;
    let first = Handshakes {
        incoming: Box::pin(incoming),
        under_way: JoinSet::new(),
        credentials,
        config,
        port,
    };

    Ok(unfold(first, |mut this| async move {
        loop {
            tokio::select! {
                Some(accepted) = this.incoming.next() => match accepted {
                    Ok(stream) => this.begin(stream),
                    Err(error) => return Some((Err(error), this)),
                },
                Some(done) = this.under_way.join_next() => if let Ok(Some(stream)) = done {
                    return Some((Ok(stream), this));
                },
                else => return None,
            }
        }
    }))
}

fn server_config(credentials: &TlsCredentials, port: Port) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = credentials.server()?;
    Arc::make_mut(&mut config).time_provider = Arc::new(CertificateClock);
    let besides_grpc = match port {
        Port::Api => b"http/1.1", // for HTTP/JSON
        Port::Peer => RELAY_PROTOCOL,
    };
    Arc::make_mut(&mut config)
        .alpn_protocols
        .push(besides_grpc.to_vec());
    Ok(config)
}

impl<S, C: AsyncRead + AsyncWrite + Unpin + Send + 'static> Handshakes<S, C> {
    fn begin(&mut self, stream: C) {
        // A receiver whose sender is gone has no changes.
        if self.credentials.has_changed().unwrap_or(false)
            && let Ok(config) = server_config(&self.credentials.borrow_and_update(), self.port)
        {
            self.config = config;
        }

        let accepting = TlsAcceptor::from(Arc::clone(&self.config)).accept(stream);
        self.under_way.spawn(async move {
            match timeout(HANDSHAKE_TIMEOUT, accepting).await {
                Ok(Ok(stream)) => Some(stream),
                Ok(Err(error)) => {
                    tracing::debug!(%error, "TLS handshake failed");
                    None
                }
                Err(_) => {
                    tracing::debug!("TLS handshake timed out");
                    None
                }
            }
        });
    }
}
