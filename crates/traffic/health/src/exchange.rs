//! One request on a new connection. A server that accepts no connection is unhealthy, even if its
//! old ones work.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::future::Future;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use twinsite_connector::{
    ConnectError, ConnectTarget, Connector, HttpVersion, LocalShortage, Purpose, Stream,
};

/// Number of body bytes that are kept. The rest is read and discarded.
const BODY_BYTES_KEPT: usize = 64 * 1024;

#[derive(Debug, Clone)]
pub(crate) struct ProbeResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Reasons for which a request gets no response. They contain no varying numbers, so that equal
/// failures compare equal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProbeError {
    #[error("{host} is not known: {why}")]
    Unresolved { host: String, why: String },
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The request was not sent, for a cause on this host.
    #[error("cannot connect: {0}")]
    Shortage(LocalShortage),
    #[error("cannot connect within {} ms", .0.as_millis())]
    ConnectTimeout(Duration),
    #[error("cannot connect: TLS: {0}")]
    Tls(String),
    /// The connection ended before a response head.
    #[error("{0}")]
    Closed(String),
    /// The response is malformed or incomplete.
    #[error("{0}")]
    Broken(String),
    #[error("no whole answer within {} ms", .0.as_millis())]
    Late(Duration),
}

/// The part of a response that a request waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    Head,
    Body,
}

/// Gets `path` from a target and reads the whole body.
pub(crate) async fn get(
    connector: &Connector,
    target: &ConnectTarget,
    path: &str,
    headers: &[(HeaderName, HeaderValue)],
    timeout: Duration,
) -> Result<ProbeResponse, ProbeError> {
    ProbeRequest {
        host: target.authority(),
        path,
        headers,
        extent: Extent::Body,
    }
    .send(connector, target, timeout)
    .await
}

/// A `GET` request.
pub(crate) struct ProbeRequest<'a> {
    pub(crate) host: &'a str,
    pub(crate) path: &'a str,
    pub(crate) headers: &'a [(HeaderName, HeaderValue)],
    pub(crate) extent: Extent,
}

impl ProbeRequest<'_> {
    /// Connects, sends the request and reads the response, all within `timeout`.
    pub(crate) async fn send(
        &self,
        connector: &Connector,
        target: &ConnectTarget,
        timeout: Duration,
    ) -> Result<ProbeResponse, ProbeError> {
        let deadline = Instant::now() + timeout;
        let (stream, spoken) = connector
            .connect(target, Purpose::Requests, timeout)
            .await?;
        timeout_at(deadline, self.exchange(stream, spoken))
            .await
            .unwrap_or(Err(ProbeError::Late(timeout)))
    }

    async fn exchange(
        &self,
        stream: Stream,
        spoken: HttpVersion,
    ) -> Result<ProbeResponse, ProbeError> {
        let agent = concat!("twinsite/", env!("CARGO_PKG_VERSION"));
        let mut request = Request::get(self.path).header(header::USER_AGENT, agent);
        for (name, value) in self.headers {
            request = request.header(name, value);
        }

        let io = TokioIo::new(stream);
        match spoken {
            HttpVersion::Http1 => {
                let request = request
                    .header(header::HOST, self.host)
                    .header(header::CONNECTION, "close");
                let (mut sender, connection) =
                    http1::handshake(io).await.map_err(error_before_head)?;
                self.read(sender.send_request(build_request(request)?), connection)
                    .await
            }
            HttpVersion::Http2 => {
                let request = request.uri(format!("http://{}{}", self.host, self.path));
                let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io)
                    .await
                    .map_err(error_before_head)?;
                self.read(sender.send_request(build_request(request)?), connection)
                    .await
            }
        }
    }

    /// Reads the response while the connection is driven.
    async fn read(
        &self,
        response: impl Future<Output = hyper::Result<Response<Incoming>>>,
        connection: impl Future<Output = hyper::Result<()>>,
    ) -> Result<ProbeResponse, ProbeError> {
        let answer = async {
            let (head, body) = response.await.map_err(error_before_head)?.into_parts();
            let body = if self.extent == Extent::Body {
                read_body(body).await?
            } else {
                Bytes::new()
            };
            Ok(ProbeResponse {
                status: head.status,
                headers: head.headers,
                body,
            })
        };
        tokio::pin!(answer);

        tokio::select! {
            answered = &mut answer => answered,
            // The response future also reports a failed connection.
            _ = connection => answer.await,
        }
    }
}

async fn read_body(mut body: Incoming) -> Result<Bytes, ProbeError> {
    let mut kept = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| ProbeError::Broken(format!("the answer broke off: {error}")))?;
        if let Some(data) = frame.data_ref() {
            kept.extend_from_slice(&data[..data.len().min(BODY_BYTES_KEPT - kept.len())]);
        }
    }
    Ok(kept.into())
}

fn build_request(request: http::request::Builder) -> Result<Request<Empty<Bytes>>, ProbeError> {
    request
        .body(Empty::new())
        .map_err(|error| ProbeError::Broken(error.to_string()))
}

/// An error before the response head was complete.
fn error_before_head(error: hyper::Error) -> ProbeError {
    if error.is_parse() {
        ProbeError::Broken(error.to_string())
    } else {
        ProbeError::Closed(error.to_string())
    }
}

impl From<ConnectError> for ProbeError {
    fn from(error: ConnectError) -> Self {
        if let Some(shortage) = error.shortage() {
            return Self::Shortage(shortage);
        }
        match error {
            ConnectError::Unresolved { host, why } => Self::Unresolved { host, why },
            // The kind reads the same on every node.
            ConnectError::Refused(error) => Self::Connect(error.kind().to_string()),
            ConnectError::Late(timeout) => Self::ConnectTimeout(timeout),
            ConnectError::HandshakeTimeout(timeout) => Self::Late(timeout),
            ConnectError::Tls(why) => Self::Tls(why),
        }
    }
}
