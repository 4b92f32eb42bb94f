//! Participants that keep a TLS WebSocket, and reconnect when it closes.

use crate::error::BenchError;
use crate::rig::{EFFECT_TIMEOUT, upgrade};
use crate::sockets::{KeyExchange, client_config};
use http::StatusCode;
use rustls::HandshakeKind;
use rustls::client::Resumption;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncWriteExt, copy_buf, sink};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use twinsite_lab::layout::{HTTPS_PORT, Layout};

pub(super) const ROOM_SIZE: usize = 10;
/// Number of concurrent first joins.
const AT_A_TIME: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The default of Socket.IO.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// A sample instance closes the WebSocket of a client that has sent nothing for 15 s.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// An empty, masked ping.
const PING: [u8; 6] = [0x89, 0x80, 0, 0, 0, 0];
/// rustls keeps no session in a smaller store.
const SESSIONS: usize = 32;

/// The reason why an attempt to join has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Failure {
    #[error("{0}")]
    Connection(io::ErrorKind),
    #[error("status {}", .0.as_u16())]
    Status(StatusCode),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Connection(error.kind())
    }
}

/// A client's successful upgrade.
pub(super) struct Join {
    pub(super) at: Instant,
    /// The cause of each earlier attempt's failure.
    pub(super) failures: Vec<Failure>,
    pub(super) is_resumed: bool,
}

/// The clients have their own thread, so that they do not delay the steps of a fault.
pub(super) struct Clients {
    runtime: Option<Runtime>,
    count: usize,
    joins: mpsc::UnboundedReceiver<(usize, Join)>,
}

impl Clients {
    /// Returns when all clients are in their rooms.
    pub(super) async fn connect(layout: &Layout, count: usize) -> Result<Self, BenchError> {
        let mut config = client_config(KeyExchange::Browser).map_err(BenchError::io("TLS"))?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        let runtime = runtime.map_err(BenchError::io("the clients' runtime"))?;
        let (sender, joins) = mpsc::unbounded_channel();
        let turns = Arc::new(Semaphore::new(AT_A_TIME));
        for number in 0..count {
            config.resumption = Resumption::in_memory_sessions(SESSIONS);
            let from = layout.client(number);
            let to = SocketAddr::new(layout.floating.ip(), HTTPS_PORT);
            let client = Client {
                number,
                from,
                to,
                tls: Arc::new(config.clone()).into(),
            };
            runtime.spawn(client.run(Arc::clone(&turns), sender.clone()));
        }

        let mut this = Self {
            runtime: Some(runtime),
            count,
            joins,
        };
        this.next_joins().await?;
        Ok(this)
    }

    /// Waits until every client has joined again. Returns the last join of each, earliest first.
    pub(super) async fn next_joins(&mut self) -> Result<Vec<Join>, BenchError> {
        let mut joins = BTreeMap::new();
        let began = Instant::now();
        while joins.len() < self.count {
            if began.elapsed() > EFFECT_TIMEOUT {
                return Err(BenchError::TimedOut(format!(
                    "{} clients",
                    self.count - joins.len()
                )));
            }
            sleep(RETRY_PAUSE).await;
            joins.extend(std::iter::from_fn(|| self.joins.try_recv().ok()));
        }

        let mut joins: Vec<Join> = joins.into_values().collect();
        joins.sort_by_key(|join| join.at);
        Ok(joins)
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.runtime
            .take()
            .into_iter()
            .for_each(Runtime::shutdown_background);
    }
}

struct Client {
    number: usize,
    from: IpAddr,
    to: SocketAddr,
    tls: TlsConnector,
}

impl Client {
    async fn run(self, turns: Arc<Semaphore>, joins: mpsc::UnboundedSender<(usize, Join)>) {
        let mut turn = turns.acquire().await.ok();
        let mut failures = Vec::new();
        loop {
            let attempt = timeout(ATTEMPT_TIMEOUT, self.join()).await;
            let timed_out = Err(Failure::Connection(io::ErrorKind::TimedOut));
            let mut stream = match attempt.unwrap_or(timed_out) {
                Ok(stream) => stream,
                Err(failure) => {
                    failures.push(failure);
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            };

            drop(turn.take());
            let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
            let join = Join {
                at: Instant::now(),
                failures: std::mem::take(&mut failures),
                is_resumed,
            };
            joins.send((self.number, join)).ok();
            while timeout(PING_INTERVAL, copy_buf(&mut stream, &mut sink()))
                .await
                .is_err()
                && stream.write_all(&PING).await.is_ok()
            {}
        }
    }

    async fn join(&self) -> Result<TlsStream<TcpStream>, Failure> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(self.from, 0))?;
        socket.set_nodelay(true)?;
        let stream = socket.connect(self.to).await?;

        let name = "localhost".try_into().map_err(io::Error::other)?;
        let mut stream = self.tls.connect(name, stream).await?;

        let room = format!("room-{}", self.number / ROOM_SIZE);
        match upgrade(&mut stream, self.to, &room, self.number).await? {
            StatusCode::SWITCHING_PROTOCOLS => Ok(stream),
            status => Err(Failure::Status(status)),
        }
    }
}
