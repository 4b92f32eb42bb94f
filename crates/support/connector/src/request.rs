//! One HTTP/1.1 request on a connection of its own, for providers and webhooks.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

/// A byte stream. Callers box it, so that hyper and TLS are compiled once.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// Why a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Name(#[from] InvalidDnsNameError),
    #[error("TLS: {0}")]
    Tls(#[source] std::io::Error),
    #[error("{}", with_source(.0))]
    Http(#[from] hyper::Error),
    #[error("the response is incomplete: {0}")]
    Body(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// Starts TLS with `host` on a stream.
pub async fn start_tls(
    stream: Box<dyn Io>,
    host: &str,
    config: Arc<ClientConfig>,
) -> Result<Box<dyn Io>, RequestError> {
    let name = ServerName::try_from(host.to_owned())?;
    let stream = TlsConnector::from(config)
        .connect(name, stream)
        .await
        .map_err(RequestError::Tls)?;
    Ok(Box::new(stream))
}

/// Sends a request and passes the response to `read`. Dropping the future closes the connection
/// immediately.
pub async fn send_request<T, F: Future<Output = Result<T, RequestError>>>(
    stream: Box<dyn Io>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> Result<T, RequestError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let response = async { read(sender.send_request(request).await?).await };
    tokio::pin!(response);
    tokio::select! {
        biased;
        result = &mut response => result,
        // The connection ends first if the server closes it after its last byte.
        closed = connection.with_upgrades() => {
            closed?;
            response.await
        }
    }
}

/// Sends a request, and returns the response with a body of at most `bytes_max`.
pub async fn fetch(
    stream: Box<dyn Io>,
    request: Request<Full<Bytes>>,
    bytes_max: usize,
) -> Result<Response<Bytes>, RequestError> {
    send_request(stream, request, |response| async {
        let (head, body) = response.into_parts();
        let body = Limited::new(body, bytes_max)
            .collect()
            .await
            .map_err(RequestError::Body)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    })
    .await
}

/// Formats an error with its source, which hyper omits.
fn with_source(error: &hyper::Error) -> String {
    let source = std::error::Error::source(error).map(|source| format!(": {source}"));
    format!("{error}{}", source.unwrap_or_default())
}
