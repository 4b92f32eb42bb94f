//! WebSocket load generators: echo clients and idle clients.

use crate::deadline::MARGIN;
use crate::proxies::HOST;
use crate::upstream::ECHO;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use rustls::ClientConfig;
use rustls::NamedGroup;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, client_async};
use twinsite_connector::accept_any_certificate;

/// Number of concurrent handshakes, limited so that no accept queue overflows.
const AT_A_TIME: usize = 64;

/// The key exchange groups that a client offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyExchange {
    /// Only X25519, so that every proxy does the same work.
    X25519,
    /// Those of a browser. A proxy that supports X25519MLKEM768 does more work than the others.
    Browser,
}

/// The result of a message or handshake run.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct EchoResult {
    /// Number of messages echoed completely.
    pub(crate) good: u64,
    /// Number of connections that closed early or got no response.
    pub(crate) lost: u64,
    pub(crate) seconds: f64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

/// Sends messages on each connection, waiting for every echo, and prints the result.
pub(crate) fn echo(
    at: SocketAddr,
    tls: bool,
    connections: usize,
    bytes: usize,
    lasts: Duration,
) -> io::Result<()> {
    let echoed = block_on(async {
        let sockets = open(at, tls, connections).await?;
        let times = Rc::new(RefCell::new(Vec::new()));
        let began = Instant::now();
        let until = began + lasts;
        let mut all = JoinSet::new();
        for socket in sockets {
            all.spawn_local(ping_pong(
                socket,
                Bytes::from(vec![b'm'; bytes]),
                until,
                Rc::clone(&times),
            ));
        }

        let lost = count_lost(all, lasts + MARGIN, |is_complete| is_complete).await;
        let seconds = began.elapsed().as_secs_f64();
        let mut times = times.take();
        times.sort_unstable();

        let at = |percent| {
            times
                .get(times.len() * percent / 100)
                .copied()
                .unwrap_or_default()
        };
        Ok(EchoResult {
            good: times.len() as u64,
            lost,
            seconds,
            p50_us: at(50),
            p99_us: at(99),
        })
    })?;
    println_json(&echoed)
}

/// Returns the number of clients that fail, or that do not end within `limit`. One timer serves all
/// of them, so a message has no additional cost.
async fn count_lost<T: 'static>(
    mut clients: JoinSet<T>,
    limit: Duration,
    is_good: fn(T) -> bool,
) -> u64 {
    let mut lost = clients.len() as u64;
    let all_ended = async {
        while let Some(ended) = clients.join_next().await {
            lost -= u64::from(ended.is_ok_and(is_good));
        }
    };
    timeout(limit, all_ended).await.ok();
    lost
}

async fn ping_pong(
    mut socket: Socket,
    text: Bytes,
    until: Instant,
    times: Rc<RefCell<Vec<u64>>>,
) -> bool {
    while Instant::now() < until {
        let sent = Instant::now();
        if socket.send(Message::Binary(text.clone())).await.is_err() {
            return false;
        }

        match socket.next().await {
            Some(Ok(Message::Binary(back))) if back.len() == text.len() => {
                times
                    .borrow_mut()
                    .push(u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX));
            }
            _ => return false,
        }
    }
    true
}

/// Opens the connections, prints their number, and holds them until stdin closes.
pub(crate) fn idle(at: SocketAddr, tls: bool, connections: usize) -> io::Result<()> {
    block_on(async {
        let sockets = open(at, tls, connections).await?;
        println_json(&sockets.len())?;
        tokio::task::spawn_blocking(|| io::stdin().read_to_end(&mut Vec::new()))
            .await
            .ok();
        drop(sockets);
        Ok(())
    })
}

/// Performs TLS handshakes repeatedly, eight at a time, and prints the result.
pub(crate) fn handshakes(
    at: SocketAddr,
    key_exchange: KeyExchange,
    lasts: Duration,
) -> io::Result<()> {
    let shaken = block_on(async {
        let connector = connector(key_exchange)?;
        let times = Rc::new(RefCell::new(Vec::new()));
        let began = Instant::now();
        let mut all = JoinSet::new();
        for _ in 0..8 {
            let connector = connector.clone();
            let times = Rc::clone(&times);
            all.spawn_local(async move {
                while began.elapsed() < lasts {
                    let sent = Instant::now();
                    shake_hands(at, &connector).await?;
                    times
                        .borrow_mut()
                        .push(u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX));
                }
                io::Result::Ok(())
            });
        }

        let lost = count_lost(all, lasts + MARGIN, |ended| ended.is_ok()).await;
        let seconds = began.elapsed().as_secs_f64();
        let mut times = times.take();
        times.sort_unstable();

        let at = |percent| {
            times
                .get(times.len() * percent / 100)
                .copied()
                .unwrap_or_default()
        };
        Ok(EchoResult {
            good: times.len() as u64,
            lost,
            seconds,
            p50_us: at(50),
            p99_us: at(99),
        })
    })?;
    println_json(&shaken)
}

/// A plain or TLS stream.
trait ByteStream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> ByteStream for T {}

type Socket = WebSocketStream<Box<dyn ByteStream>>;

fn connector(key_exchange: KeyExchange) -> io::Result<TlsConnector> {
    Ok(Arc::new(client_config(key_exchange)?).into())
}

/// Returns the settings of a client that resumes no session.
pub(crate) fn client_config(key_exchange: KeyExchange) -> io::Result<ClientConfig> {
    let mut provider = twinsite_connector::crypto_provider();
    // Use the order of browsers. With the order of rustls, servers without post-quantum keys would
    // choose the slow P-384.
    provider
        .kx_groups
        .sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    provider
        .kx_groups
        .retain(|group| key_exchange == KeyExchange::Browser || group.name() == NamedGroup::X25519);

    let provider = Arc::new(provider);
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?;

    // Skip verification, because only the server is measured.
    let mut config = builder
        .dangerous()
        .with_custom_certificate_verifier(accept_any_certificate(provider))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}

async fn shake_hands(at: SocketAddr, connector: &TlsConnector) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(at).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::try_from(HOST).map_err(io::Error::other)?;
    connector.connect(name, stream).await
}

async fn open(at: SocketAddr, tls: bool, connections: usize) -> io::Result<Vec<Socket>> {
    let connector = connector(KeyExchange::Browser)?;
    let mut open = Vec::with_capacity(connections);
    while open.len() < connections {
        let mut begun = JoinSet::new();
        for _ in 0..AT_A_TIME.min(connections - open.len()) {
            let connector = connector.clone();
            begun.spawn_local(async move {
                let stream: Box<dyn ByteStream> = if tls {
                    Box::new(shake_hands(at, &connector).await?)
                } else {
                    let stream = TcpStream::connect(at).await?;
                    stream.set_nodelay(true)?;
                    Box::new(stream)
                };
                let opened = client_async(format!("ws://{HOST}{ECHO}"), stream).await;
                opened.map(|(socket, _)| socket).map_err(io::Error::other)
            });
        }

        while let Some(opened) = timeout(MARGIN, begun.join_next()).await? {
            open.push(opened.map_err(io::Error::other)??);
        }
    }
    Ok(open)
}

fn block_on<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, work)
}

/// Prints a line of JSON for the parent process.
fn println_json(value: &impl Serialize) -> io::Result<()> {
    let mut out = io::stdout().lock();
    serde_json::to_writer(&mut out, value)?;
    out.write_all(b"\n")?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_without_a_response_counts_as_lost() {
        let mut clients = JoinSet::new();
        clients.spawn(async { true });
        clients.spawn(async { false });
        clients.spawn(std::future::pending());
        assert_eq!(
            count_lost(clients, Duration::from_millis(50), |is_good| is_good).await,
            2
        );
    }
}
