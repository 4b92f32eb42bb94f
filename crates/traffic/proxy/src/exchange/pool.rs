//! One core's pool of connections to upstreams.
//!
//! Only a target that is configured for h2c, HTTP/2 without TLS, can get HTTP/2.

use super::http1::Http1Connection;
use super::http2::{Http2Connection, Http2Sender};
use crate::runtime::batching::wait_for_ready_tasks;
use crate::runtime::context::Context;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use twinsite_connector::transit::Generation;
use twinsite_connector::{
    ClientEndpoints, ConnectError as NotConnected, ConnectTarget, Connector, HttpVersion,
    LocalShortage, Purpose,
};
use twinsite_model::dial::DialMap;

/// Factor by which a burst of responses may exceed the limit on idle connections, until the next
/// sweep. The next burst of requests usually follows immediately, and would otherwise open new
/// connections.
const BURST_FACTOR: usize = 4;

/// The pool of one core.
pub(crate) struct Pool {
    /// Resolves names, connects and performs the TLS handshake. The connector also probes whether
    /// an h2c target speaks HTTP/2, and remembers the result.
    pub(crate) connector: Connector,
    idle: RefCell<BTreeMap<Arc<ConnectTarget>, Vec<IdleConnection>>>,
    multiplexed: RefCell<BTreeMap<Arc<ConnectTarget>, Vec<SharedConnection>>>,
    /// Held while an HTTP/2 connection is being opened.
    connect_lock: RefCell<BTreeMap<Arc<ConnectTarget>, Rc<Mutex<()>>>>,
}

type SharedConnection = (Generation, Http2Connection);

pub(super) struct IdleConnection {
    connection: Box<Http1Connection>,
    since: Instant,
}

impl IdleConnection {
    /// Returns the connection, unless its upstream has closed it or may be about to.
    #[inline]
    fn into_usable(self, now: Instant) -> Option<Box<Http1Connection>> {
        let idle_time = now.saturating_duration_since(self.since);
        if idle_time >= self.connection.idle_max || self.connection.generation.is_past() {
            return None;
        }
        self.into_open()
    }

    /// Returns the connection, unless its upstream has closed it.
    #[inline]
    pub(super) fn into_open(mut self) -> Option<Box<Http1Connection>> {
        self.connection.is_open().then_some(self.connection)
    }
}

/// The connection on which a request is sent.
pub(crate) enum Sender {
    /// Exclusive to this request until its response has been read.
    Http1(Box<Http1Connection>),
    /// Shared with other requests.
    Http2(Http2Sender),
}

/// A connection to an upstream, for one request.
pub(crate) struct Connection {
    pub(crate) sender: Sender,
    /// Whether the connection came from the pool. A failure may then only mean that the upstream
    /// has closed it.
    pub(crate) reused: bool,
}

/// Returns a connection to the pool once its response has been read.
pub(crate) struct PoolReturn {
    pool: Rc<Pool>,
    target: Arc<ConnectTarget>,
    max: usize,
    /// The client connection that gets the connection instead, after a login.
    owner: Option<Rc<Context>>,
}

/// Reasons for which no connection is available.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    NotConnected(#[from] NotConnected),
    #[error("{0}")]
    Http2(#[from] h2::Error),
}

impl ConnectError {
    pub(crate) const fn is_timeout(&self) -> bool {
        matches!(self, Self::NotConnected(NotConnected::Late(_)))
    }

    /// Returns the resource of this host whose lack made the attempt fail.
    pub(crate) fn shortage(&self) -> Option<LocalShortage> {
        match self {
            Self::NotConnected(error) => error.shortage(),
            Self::Http2(_) => None,
        }
    }
}

impl Pool {
    pub(crate) fn new(dial: DialMap) -> Rc<Self> {
        Rc::new(Self {
            connector: Connector::for_requests(dial),
            idle: RefCell::default(),
            multiplexed: RefCell::default(),
            connect_lock: RefCell::default(),
        })
    }

    /// Returns a pooled connection, or opens a new one.
    pub(crate) async fn connection(
        &self,
        target: &Arc<ConnectTarget>,
        purpose: Purpose,
        timeout: Duration,
        head_bytes_max: u32,
        now: Instant,
    ) -> Result<Connection, ConnectError> {
        if let Some(sender) = self.take_pooled(target, purpose, now) {
            return Ok(Connection {
                sender,
                reused: true,
            });
        }
        // Boxed only when needed. Inline, this state would be moved with every request.
        Box::pin(self.connect(target, purpose, timeout, head_bytes_max)).await
    }

    /// Opens a connection, or shares the HTTP/2 connection that another request is opening. A
    /// shared connection counts as `reused`.
    ///
    /// Requests wait for each other only if the target is configured for h2c, and is not known to
    /// lack HTTP/2. All other requests connect concurrently, because each needs its own connection.
    ///
    /// The connection is for ordinary requests, and names no client. For an upgrade or a PROXY
    /// header, the caller uses `fresh` directly.
    async fn connect(
        &self,
        target: &Arc<ConnectTarget>,
        purpose: Purpose,
        timeout: Duration,
        head_bytes_max: u32,
    ) -> Result<Connection, ConnectError> {
        if purpose == Purpose::Grpc || self.connector.may_speak_http2(target) {
            // One HTTP/2 connection can serve many requests. So they take turns: the first
            // connects, and the others then find its connection in the pool.
            let connect_lock = Rc::clone(
                self.connect_lock
                    .borrow_mut()
                    .entry(Arc::clone(target))
                    .or_default(),
            );
            let begun = Instant::now();
            let late = |_| NotConnected::Late(timeout);

            // Without this timeout, each request would wait for all earlier attempts to an
            // unresponsive upstream.
            let _turn = tokio::time::timeout(timeout, connect_lock.lock())
                .await
                .map_err(late)?;
            if let Some(sender) = self.take_pooled(target, purpose, Instant::now()) {
                return Ok(Connection {
                    sender,
                    reused: true,
                });
            }

            // The wait for the turn counts towards the connect timeout.
            let left = timeout.saturating_sub(begun.elapsed());
            return self
                .fresh(None, target, purpose, left, head_bytes_max)
                .await;
        }

        self.fresh(None, target, purpose, timeout, head_bytes_max)
            .await
    }

    /// Opens a new connection. One whose PROXY header names a client is never shared.
    ///
    /// `client` has the addresses for that header, if the target wants one. `Purpose::Upgrade`
    /// forces HTTP/1.1. An HTTP/2 connection enters the pool at once, and an HTTP/1.1 connection
    /// only after its response.
    ///
    /// `head_bytes_max` limits the response heads of HTTP/2. With HTTP/1.1, each request sets that
    /// limit itself. `timeout` covers the connector's work, and then the wait for HTTP/2's settings.
    pub(crate) async fn fresh(
        &self,
        client: Option<ClientEndpoints>,
        target: &Arc<ConnectTarget>,
        purpose: Purpose,
        timeout: Duration,
        head_bytes_max: u32,
    ) -> Result<Connection, ConnectError> {
        // In a rush, the requests then connect back to back, which measurably saves kernel time.
        wait_for_ready_tasks().await;

        let generation = Generation::now();
        let (stream, version) = self
            .connector
            .connect_for(client, target, purpose, timeout)
            .await?;
        // TCP keep-alives make the kernel end a connection to a host that has vanished. They start
        // sooner with HTTP/2, because new requests would keep choosing the dead connection.
        super::streams::enable_keep_alive(&stream, version);

        let sender = match version {
            HttpVersion::Http1 => {
                let mut connection = Http1Connection::new(stream);
                connection.generation = generation;
                Sender::Http1(connection)
            }
            HttpVersion::Http2 => {
                // The connector remembers that this target speaks HTTP/2. After a failed handshake,
                // it must find that out again.
                let started = Box::pin(Http2Connection::start(stream, head_bytes_max)).await;
                let pooled = started.inspect_err(|_| self.connector.invalidate(target))?;

                let settings = tokio::time::timeout(timeout, pooled.settings()).await;
                settings.map_err(|_| NotConnected::Late(timeout))?;

                let shared = pooled.share();
                if target.proxy_protocol.is_none() {
                    self.multiplexed
                        .borrow_mut()
                        .entry(Arc::clone(target))
                        .or_default()
                        .push((generation, pooled));
                }

                Sender::Http2(shared)
            }
        };

        Ok(Connection {
            sender,
            reused: false,
        })
    }

    /// Invalidates the cached protocol of a target after a failed request.
    pub(crate) fn forget_protocol(&self, target: &ConnectTarget) {
        if !target.protocol.is_default() {
            self.connector.invalidate(target);
        }
    }

    /// Returns an HTTP/2 connection with a free stream, or else the newest usable idle connection.
    fn take_pooled(
        &self,
        target: &Arc<ConnectTarget>,
        purpose: Purpose,
        now: Instant,
    ) -> Option<Sender> {
        if !target.protocol.is_default()
            && let Some(multiplexed) = self.multiplexed.borrow().get(target)
            && let Some((_, pooled)) = multiplexed
                .iter()
                .find(|(generation, it)| !generation.is_past() && it.has_free_stream())
        {
            return Some(Sender::Http2(pooled.share()));
        }

        if purpose == Purpose::Grpc {
            return None;
        }

        let mut idle = self.idle.borrow_mut();
        let kept = idle.get_mut(target)?;
        let mut newest_first = std::iter::from_fn(|| kept.pop());
        let connection = newest_first.find_map(|entry| entry.into_usable(now))?;
        Some(Sender::Http1(connection))
    }

    pub(crate) fn returning(self: &Rc<Self>, target: Arc<ConnectTarget>, max: u32) -> PoolReturn {
        PoolReturn {
            pool: Rc::clone(self),
            target,
            max: max as usize,
            owner: None,
        }
    }

    /// Closes connections that have been idle for too long, and the oldest ones above the limit.
    pub(crate) fn sweep(&self, idle_max: u32) {
        self.idle.borrow_mut().retain(|_, kept| {
            kept.drain(..kept.len().saturating_sub(idle_max as usize));
            kept.retain_mut(|entry| {
                entry.since.elapsed() < entry.connection.idle_max && entry.connection.is_open()
            });
            !kept.is_empty()
        });

        self.connect_lock
            .borrow_mut()
            .retain(|_, connect_lock| Rc::strong_count(connect_lock) > 1);
        self.multiplexed.borrow_mut().retain(|_, multiplexed| {
            multiplexed.retain(|(generation, it)| !generation.is_past() && it.is_worth_keeping());
            !multiplexed.is_empty()
        });
    }
}

impl PoolReturn {
    /// Reserves the connection for the login of this client connection.
    pub(super) fn reserve_for(&mut self, owner: &Rc<Context>) {
        self.owner = Some(Rc::clone(owner));
    }

    /// Returns the connection to the pool if it is reusable.
    pub(crate) fn give_back(self, mut connection: Box<Http1Connection>) {
        // The upstream has responded early, and may still read the rest of the request.
        if connection.is_sending() {
            tokio::task::spawn_local(async move { connection.finish_sending().await });
            return;
        }
        if !connection.is_reusable() || self.target.proxy_protocol.is_some() {
            return;
        }

        let since = Instant::now();
        let entry = IdleConnection { connection, since };
        if let Some(owner) = self.owner {
            // With HTTP/2, the client may have logged in elsewhere meanwhile.
            if let Some(login) = &mut *owner.login.borrow_mut()
                && login.target == self.target
                && entry.connection.login == Some(login.client)
            {
                login.idle = Some(entry);
            }
            return;
        }

        let mut idle = self.pool.idle.borrow_mut();
        let kept = idle.entry(self.target).or_default();
        if kept.len() < self.max.saturating_mul(BURST_FACTOR) {
            kept.push(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::http1::IDLE_MAX;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio::task::LocalSet;

    const SOON: Duration = Duration::from_secs(10);

    fn give_back(pool: &Rc<Pool>, target: &Arc<ConnectTarget>, sender: Sender) {
        let Sender::Http1(connection) = sender else {
            unreachable!("in clear, and no HTTP/2")
        };
        pool.returning(Arc::clone(target), 1).give_back(connection);
    }

    #[tokio::test]
    async fn pooled_connections_are_per_upstream_and_expire() {
        let pooling = async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let target = Arc::new(ConnectTarget::cleartext(
                listener.local_addr().unwrap().to_string(),
            ));
            let other = Arc::new(ConnectTarget::cleartext("127.0.0.1:1"));
            tokio::task::spawn_local(async move {
                loop {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    tokio::task::spawn_local(async move {
                        drop(stream.read_to_end(&mut Vec::new()).await);
                    });
                }
            });

            let pool = Pool::new(DialMap::default());
            let made = pool
                .connection(&target, Purpose::Requests, SOON, 1024, Instant::now())
                .await
                .unwrap();
            assert!(!made.reused);

            give_back(&pool, &target, made.sender);
            assert!(
                pool.take_pooled(&other, Purpose::Requests, Instant::now())
                    .is_none()
            );
            let kept = pool
                .connection(&target, Purpose::Requests, SOON, 1024, Instant::now())
                .await
                .unwrap();
            assert!(kept.reused && pool.idle.borrow()[&target].is_empty());

            give_back(&pool, &target, kept.sender);
            for entry in pool.idle.borrow_mut().values_mut().flatten() {
                entry.since = Instant::now().checked_sub(IDLE_MAX).unwrap();
            }
            assert!(
                pool.take_pooled(&target, Purpose::Requests, Instant::now())
                    .is_none(),
                "its server may be about to close it"
            );
        };
        LocalSet::new().run_until(pooling).await;
    }
}
