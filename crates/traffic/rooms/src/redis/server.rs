//! How to reach a Redis server: address, TLS and credentials.

use super::config::{RedisConfigError, SecretSource};
use crate::store::StoreDownReason;
use redis::{ConnectionAddr, IntoConnectionInfo};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use twinsite_connector::{
    ConnectError, Socket, TlsSetupError, refresh, resolve, source, tcp_connection, transit,
};
use twinsite_model::dial::DialMap;
use twinsite_model::transit::is_public;

/// Time after which a connection ends if the server's host acknowledges no packet.
pub const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(20);
/// Idle time before each TCP keep-alive. A host that has restarted answers it with a reset.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Bytes that the kernel accepts beyond those that it has sent.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// A plain or TLS connection to a server.
pub type RedisStream = Either<Socket, Box<TlsStream<Socket>>>;

/// Makes the close of a connection discard its undelivered commands. After an ordinary close, the
/// kernel keeps retransmitting, and the server may execute those commands much later.
pub fn reset_on_close(stream: &RedisStream) {
    let socket = match stream {
        Either::Left(plain) => plain,
        Either::Right(secured) => secured.get_ref().0,
    };
    drop(tcp_connection(socket).map(TcpStream::set_zero_linger));
}

/// Makes the kernel notice a lost host, also while a blocked command leaves the connection idle. A short
/// backlog in the kernel lets the sender tell a slow link from a dead one.
fn detect_dead_peer(stream: &TcpStream) -> std::io::Result<()> {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_INTERVAL)
        .with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    socket.set_tcp_user_timeout(Some(DEAD_PEER_TIMEOUT))
}

/// User name and password.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RedisCredentials {
    /// The user name. Without one, Redis uses its default user.
    pub username: SecretSource,
    pub password: SecretSource,
}

/// A server and how to reach it.
#[derive(Clone)]
pub struct RedisServer {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) database: i64,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// This node's credentials.
    pub credentials: RedisCredentials,
    /// Whether an endpoint rejects the server while it is a replica.
    pub must_be_primary: bool,
    /// Whether the cluster manages the server, so that the plan of transit must know it.
    pub is_managed: bool,
    /// How addresses are reached from this node.
    pub dial: DialMap,
    /// Timeout for name resolution, for connecting to each address, and for the handshakes.
    pub connect_timeout: Duration,
}

impl fmt::Display for RedisServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl RedisServer {
    /// Parses a URL: `redis://HOST:PORT/DB`, or `rediss://` for TLS. `ca_file` applies to TLS; the
    /// default is the system's trust store.
    pub fn new(url: &str, ca_file: Option<&Path>) -> Result<Self, RedisConfigError> {
        if !url.starts_with("redis://") && !url.starts_with("rediss://") {
            return Err(RedisConfigError::Url);
        }
        if url.contains('@') || url.contains('?') {
            return Err(RedisConfigError::CredentialsInUrl);
        }

        // The library's error may quote the URL, so it is replaced.
        let info = url
            .into_connection_info()
            .map_err(|_| RedisConfigError::Url)?;
        let (host, port, secured) = match info.addr() {
            ConnectionAddr::Tcp(host, port) => (host.clone(), *port, false),
            ConnectionAddr::TcpTls { host, port, .. } => (host.clone(), *port, true),
            _ => return Err(RedisConfigError::Url),
        };

        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let tls = if secured {
            let name = ServerName::try_from(host.clone()).map_err(|_| RedisConfigError::Url)?;
            Some((Arc::new(client_config(ca_file)?), name))
        } else {
            None
        };

        Ok(Self {
            host,
            port,
            database: info.redis_settings().db(),
            tls,
            credentials: RedisCredentials::default(),
            must_be_primary: false,
            is_managed: false,
            dial: DialMap::default(),
            connect_timeout: Duration::from_millis(500),
        })
    }

    /// The database that the URL names.
    pub fn database(&self) -> i64 {
        self.database
    }

    /// Connects to the first address that accepts. Sends no Redis command.
    pub async fn connect(&self) -> Result<RedisStream, StoreDownReason> {
        let limit = self.connect_timeout;
        let host = &self.host;
        let port = self.port;
        let name = if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        if let Some(route) = transit::route_to(&name) {
            return self.connect_through(&route).await;
        }
        if self.awaits_plan(&name) {
            return Err(StoreDownReason::Refused);
        }

        let addresses = resolve(&name, limit)
            .await
            .map_err(|_| StoreDownReason::Resolve)?;

        let mut why = StoreDownReason::Resolve;
        for address in addresses {
            match timeout(limit, self.connect_to(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(reason)) => why = reason,
                Err(_) => why = StoreDownReason::ConnectTimeout,
            }
        }
        refresh(&name); // the server may have moved
        Err(why)
    }

    /// Whether a direct connection might send clear text to a new server that needs transit.
    fn awaits_plan(&self, name: &str) -> bool {
        let Some(plan) = transit::plan().filter(|_| self.is_managed) else {
            return false;
        };
        let may_need_transit = plan.has_transit() || self.host.parse().is_ok_and(is_public);
        may_need_transit && !plan.knows(name)
    }

    async fn connect_through(
        &self,
        route: &transit::Route,
    ) -> Result<RedisStream, StoreDownReason> {
        let connected = transit::connect(route, self.connect_timeout).await;
        let stream = connected.map_err(|error| match error {
            ConnectError::Refused(error) => reason(&error),
            ConnectError::Unresolved { .. } => StoreDownReason::Resolve,
            ConnectError::Tls(_) => StoreDownReason::Tls,
            ConnectError::Late(_) | ConnectError::HandshakeTimeout(_) => {
                StoreDownReason::ConnectTimeout
            }
        })?;

        let securing = self.secure(Socket::Right(Either::Right(stream)));
        let secured = timeout(self.connect_timeout, securing).await;
        secured.unwrap_or(Err(StoreDownReason::ConnectTimeout))
    }

    async fn connect_to(&self, address: SocketAddr) -> Result<RedisStream, StoreDownReason> {
        let address = self.dial.resolve(source::without_hairpin(address));
        let stream = source::connect(address).await.map_err(|it| reason(&it))?;

        // Commands are small and each waits for its answer.
        let _ = stream.set_nodelay(true);
        self.secure(Socket::Left(stream)).await
    }

    async fn secure(&self, stream: Socket) -> Result<RedisStream, StoreDownReason> {
        drop(tcp_connection(&stream).map(detect_dead_peer));

        let Some((tls, name)) = &self.tls else {
            return Ok(Either::Left(stream));
        };

        let secured = TlsConnector::from(Arc::clone(tls))
            .connect(name.clone(), stream)
            .await;
        Ok(Either::Right(Box::new(
            secured.map_err(|_| StoreDownReason::Tls)?,
        )))
    }

    /// Reads the current user name and password.
    pub async fn read_credentials(
        &self,
    ) -> Result<(Option<String>, Option<String>), StoreDownReason> {
        let username = self
            .credentials
            .username
            .read()
            .await
            .map_err(|_| StoreDownReason::Authentication)?;
        let password = self
            .credentials
            .password
            .read()
            .await
            .map_err(|_| StoreDownReason::Authentication)?;
        Ok((username, password))
    }
}

fn reason(error: &std::io::Error) -> StoreDownReason {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => StoreDownReason::Refused,
        std::io::ErrorKind::TimedOut => StoreDownReason::ConnectTimeout,
        _ => StoreDownReason::Closed,
    }
}

fn client_config(ca_file: Option<&Path>) -> Result<ClientConfig, RedisConfigError> {
    twinsite_connector::client_config(ca_file).map_err(|error| match error {
        TlsSetupError::Authorities { path, .. } => RedisConfigError::CaFile(path),
        TlsSetupError::NoAuthorities => RedisConfigError::NoRoots,
        TlsSetupError::Tls(error) => error.into(),
    })
}
