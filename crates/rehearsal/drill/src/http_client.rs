//! The HTTP client of drills. It binds its own source address and asks the node to identify itself.

use crate::measure::ResponderIdentity;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};

/// Timeout of one connection attempt, which is the minimum that RFC 8305 recommends. The kernel
/// would retransmit only after a second, and that wait would not reflect the cluster.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);
/// The longest body that a client reads, in bytes.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// How long a client waits for a response or a listener before its request fails.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The page on which a node identifies itself.
pub const IDENTITY_PATH: &str = "/.well-known/twinsite";

/// A complete response.
#[derive(Debug, Clone)]
pub struct ClientResponse {
    /// The HTTP status.
    pub status: u16,
    /// The node that responded, and its token.
    pub identity: Option<ResponderIdentity>,
    /// Whether the server will close this connection.
    pub closes: bool,
    pub body: Bytes,
}

/// The reason why a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Failure {
    /// The connection was refused.
    #[error("refused")]
    Refused,
    /// The connection attempt got no reply, as on a network where no host has the address.
    #[error("unanswered")]
    Unanswered,
    /// The response did not arrive in time.
    #[error("timed out")]
    TimedOut,
    /// The connection broke before the response was complete.
    #[error("broken")]
    Broken,
    /// The connection turned out to be closed before the request was sent on it.
    #[error("closed before sending")]
    Closed,
    /// The response has a status of 500 or more.
    #[error("server error")]
    ServerError,
}

/// Makes one connection attempt from `from` to `to`. It times out after `timeout` or
/// [`CONNECT_TIMEOUT`], whichever is shorter.
pub async fn connect(
    from: IpAddr,
    to: SocketAddr,
    timeout: Duration,
) -> Result<TcpStream, Failure> {
    let attempt = async { bound_socket(from)?.connect(to).await };
    match tokio::time::timeout(timeout.min(CONNECT_TIMEOUT), attempt).await {
        Err(_) => Err(Failure::Unanswered),
        Ok(Err(error)) => Err(match error.kind() {
            io::ErrorKind::ConnectionRefused => Failure::Refused,
            io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable => Failure::Unanswered,
            _ => Failure::Broken,
        }),
        Ok(Ok(stream)) => {
            stream.set_nodelay(true).ok();
            Ok(stream)
        }
    }
}

fn bound_socket(from: IpAddr) -> io::Result<TcpSocket> {
    let socket = if from.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.bind(SocketAddr::new(from, 0))?;
    Ok(socket)
}

/// A client's cookies, by name.
#[derive(Debug, Clone, Default)]
pub struct Cookies(BTreeMap<String, String>);

impl Cookies {
    /// Stores the cookies of a response.
    pub fn store(&mut self, headers: &HeaderMap) {
        let lines = headers.get_all(http::header::SET_COOKIE).iter();
        let pairs = lines.filter_map(|line| line.to_str().ok()?.split(';').next()?.split_once('='));
        self.0
            .extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }

    /// Adds the cookies to a request.
    pub fn add_to(&self, headers: &mut HeaderMap) {
        let pairs: Vec<_> = self
            .0
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        if let Some(line) = HeaderValue::from_str(&pairs.join("; "))
            .ok()
            .filter(|line| !line.is_empty())
        {
            headers.insert(http::header::COOKIE, line);
        }
    }
}

pub struct KeepAliveConnection {
    sender: http1::SendRequest<Empty<Bytes>>,
    driver: tokio::task::JoinHandle<()>,
    /// Cookies sent with every request.
    pub cookies: Cookies,
}

impl Drop for KeepAliveConnection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl KeepAliveConnection {
    /// Connects. With `abrupt` the connection closes with a reset and leaves no kernel state. That
    /// suits clients that open hundreds of connections a second.
    pub async fn open(
        from: IpAddr,
        to: SocketAddr,
        timeout: Duration,
        abrupt: bool,
    ) -> Result<Self, Failure> {
        let stream = connect(from, to, timeout).await?;
        if abrupt {
            SockRef::from(&stream).set_linger(Some(Duration::ZERO)).ok();
        }

        let (sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|_| Failure::Broken)?;
        let driver = tokio::spawn(async move {
            // Errors reach the requests too, and are counted there.
            connection.await.ok();
        });
        Ok(Self {
            sender,
            driver,
            cookies: Cookies::default(),
        })
    }

    /// Sends a traced GET and reads the whole response.
    pub async fn get(
        &mut self,
        to: SocketAddr,
        path: &str,
        timeout: Duration,
    ) -> Result<ClientResponse, Failure> {
        match tokio::time::timeout(timeout, self.exchange(to, path)).await {
            Ok(answer) => answer,
            Err(_) => Err(Failure::TimedOut),
        }
    }

    async fn exchange(&mut self, to: SocketAddr, path: &str) -> Result<ClientResponse, Failure> {
        self.sender.ready().await.map_err(|_| Failure::Closed)?;
        let mut request = Request::get(path)
            .header(http::header::HOST, to.to_string())
            .header("x-twinsite-trace", "1")
            .body(Empty::new())
            .map_err(|_| Failure::Broken)?;
        self.cookies.add_to(request.headers_mut());

        let answer = self.sender.send_request(request).await.map_err(|error| {
            if error.is_canceled() {
                Failure::Closed
            } else {
                Failure::Broken
            }
        })?;
        let (head, body) = answer.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX)
            .collect()
            .await
            .map_err(|_| Failure::Broken)?
            .to_bytes();

        let closes = head
            .headers
            .get(http::header::CONNECTION)
            .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"close"));
        if head.status.is_server_error() {
            return Err(Failure::ServerError);
        }

        let identity = identity(&head.headers).or_else(|| identity_in_body(&body));
        self.cookies.store(&head.headers);
        Ok(ClientResponse {
            status: head.status.as_u16(),
            identity,
            closes,
            body,
        })
    }
}

/// Returns the responding node's identity from the trace headers.
pub fn identity(headers: &HeaderMap) -> Option<ResponderIdentity> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    let node = text("x-twinsite-node")?.parse().ok()?;
    let token = text("x-twinsite-token").and_then(|token| token.parse().ok());
    Some(ResponderIdentity { node, token })
}

/// Returns the responding node's identity from the body of its identity page.
fn identity_in_body(body: &Bytes) -> Option<ResponderIdentity> {
    #[derive(serde::Deserialize)]
    struct Page {
        node: String,
        token: Option<String>,
    }
    let page: Page = serde_json::from_slice(body).ok()?;
    Some(ResponderIdentity {
        node: page.node.parse().ok()?,
        token: page.token.and_then(|token| token.parse().ok()),
    })
}

/// Connects, sends one request and closes the connection.
pub async fn get_once(
    from: IpAddr,
    to: SocketAddr,
    path: &str,
    timeout: Duration,
) -> Result<ClientResponse, Failure> {
    let ask = async {
        KeepAliveConnection::open(from, to, timeout, true)
            .await?
            .get(to, path, timeout)
            .await
    };
    tokio::time::timeout(timeout, ask)
        .await
        .unwrap_or(Err(Failure::TimedOut))
}
