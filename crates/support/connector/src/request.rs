//! One HTTP/1.1 request on a connection of its own, for providers and webhooks.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

/// A byte stream. Callers box it, so that hyper and TLS are compiled once.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// Starts TLS with `host` on a stream.
pub async fn start_tls(
    stream: Box<dyn Io>,
    host: &str,
    config: Arc<ClientConfig>,
) -> Result<Box<dyn Io>, String> {
    let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
    let stream =
        TlsConnector::from(config).connect(name, stream).await.map_err(|error| format!("TLS: {error}"))?;
    Ok(Box::new(stream))
}

/// Sends a request and passes the response to `read`. Dropping the future closes the connection immediately.
pub async fn send_request<T, F: Future<Output = Result<T, String>>>(
    stream: Box<dyn Io>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> Result<T, String> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(with_source)?;
    let response = async { read(sender.send_request(request).await.map_err(with_source)?).await };
    tokio::pin!(response);
    tokio::select! {
        biased;
        result = &mut response => result,
        // The connection ends first if the server closes it after its last byte.
        closed = connection.with_upgrades() => {
            closed.map_err(with_source)?;
            response.await
        }
    }
}

/// Formats an error with its source, which hyper omits.
fn with_source(error: hyper::Error) -> String {
    let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
    format!("{error}{}", source.unwrap_or_default())
}
