//! One request on a new connection. A server that accepts no connection is unhealthy, even if its old ones work.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::future::Future;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use twinsite_connector::{ConnectError, Connector, Purpose, Spoken, Stream, Target};

/// Number of body bytes that are kept. The rest is read and discarded.
const BODY_BYTES_KEPT: usize = 64 * 1024;

/// A response.
#[derive(Debug, Clone)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Reasons for which a request gets no response. They contain no varying numbers, so that equal failures compare equal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoAnswer {
    #[error("{host} is not known: {why}")]
    Unresolved { host: String, why: String },
    #[error("cannot connect: {0}")]
    Connect(String),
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
    target: &Target,
    path: &str,
    headers: &[(HeaderName, HeaderValue)],
    timeout: Duration,
) -> Result<Answer, NoAnswer> {
    Get { host: &target.address, path, headers, extent: Extent::Body }.send(connector, target, timeout).await
}

/// A `GET` request.
pub(crate) struct Get<'a> {
    pub(crate) host: &'a str,
    pub(crate) path: &'a str,
    pub(crate) headers: &'a [(HeaderName, HeaderValue)],
    pub(crate) extent: Extent,
}

impl Get<'_> {
    /// Connects, sends the request and reads the response, all within `timeout`.
    pub(crate) async fn send(
        &self,
        connector: &Connector,
        target: &Target,
        timeout: Duration,
    ) -> Result<Answer, NoAnswer> {
        let deadline = Instant::now() + timeout;
        let (stream, spoken) = connector.connect(target, Purpose::Requests, timeout).await?;
        timeout_at(deadline, self.exchange(stream, spoken)).await.unwrap_or(Err(NoAnswer::Late(timeout)))
    }

    async fn exchange(&self, stream: Stream, spoken: Spoken) -> Result<Answer, NoAnswer> {
        let agent = concat!("twinsite/", env!("CARGO_PKG_VERSION"));
        let mut request = Request::get(self.path).header(header::USER_AGENT, agent);
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let io = TokioIo::new(stream);
        match spoken {
            Spoken::Http1 => {
                let request = request.header(header::HOST, self.host).header(header::CONNECTION, "close");
                let (mut sender, connection) = http1::handshake(io).await.map_err(headless)?;
                self.read(sender.send_request(whole(request)?), connection).await
            }
            Spoken::Http2 => {
                let request = request.uri(format!("http://{}{}", self.host, self.path));
                let (mut sender, connection) =
                    http2::handshake(TokioExecutor::new(), io).await.map_err(headless)?;
                self.read(sender.send_request(whole(request)?), connection).await
            }
        }
    }

    /// Reads the response while the connection is driven.
    async fn read(
        &self,
        response: impl Future<Output = hyper::Result<Response<Incoming>>>,
        connection: impl Future<Output = hyper::Result<()>>,
    ) -> Result<Answer, NoAnswer> {
        let answer = async {
            let (head, body) = response.await.map_err(headless)?.into_parts();
            let body = if self.extent == Extent::Body { read_body(body).await? } else { Bytes::new() };
            Ok(Answer { status: head.status, headers: head.headers, body })
        };
        tokio::pin!(answer);
        tokio::select! {
            answered = &mut answer => answered,
            // The response future also reports a failed connection.
            _ = connection => answer.await,
        }
    }
}

async fn read_body(mut body: Incoming) -> Result<Bytes, NoAnswer> {
    let mut kept = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| NoAnswer::Broken(format!("the answer broke off: {error}")))?;
        if let Some(data) = frame.data_ref() {
            kept.extend_from_slice(&data[..data.len().min(BODY_BYTES_KEPT - kept.len())]);
        }
    }
    Ok(kept.into())
}

fn whole(request: http::request::Builder) -> Result<Request<Empty<Bytes>>, NoAnswer> {
    request.body(Empty::new()).map_err(|error| NoAnswer::Broken(error.to_string()))
}

/// An error before the response head was complete.
fn headless(error: hyper::Error) -> NoAnswer {
    if error.is_parse() { NoAnswer::Broken(error.to_string()) } else { NoAnswer::Closed(error.to_string()) }
}

impl From<ConnectError> for NoAnswer {
    fn from(error: ConnectError) -> Self {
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
