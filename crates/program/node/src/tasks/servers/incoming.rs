//! Limits the connections to the peer and API servers. A client that opens connections endlessly
//! can neither lock out others nor use up the proxy's descriptors.

use crate::tasks::transit::HostTransit;
use futures_util::Stream;
use futures_util::stream::unfold;
use parking_lot::{Mutex, MutexGuard};
use rustix::net::{RecvFlags, recv};
use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::server::{Connected, TcpConnectInfo};
use twinsite_connector::transit::FIRST_BYTE;
use twinsite_floating_ip::boot_now;
use twinsite_model::BootTime;

/// Pause after a failed accept. The likely cause is a lack of descriptors, and queued connections
/// are not lost.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Minimum interval between warnings about failed accepts.
const WARN_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum concurrent connections per source address. A node needs a few to each peer, an operator
/// one.
const PER_SOURCE_MAX: usize = 64;
/// Time within which a connection to the peer port must send its first byte.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum concurrent connections in total.
const TOTAL_MAX: usize = 512;

/// The newest failure of any listener of this process, as one line with cause and remedy.
static FAILURE: Mutex<Option<String>> = Mutex::new(None);

/// Returns why a connection could not be accepted since the last call, if any.
pub(crate) fn take_failure() -> Option<String> {
    FAILURE.lock().take()
}

fn record_failure(problem: String) {
    *FAILURE.lock() = Some(problem);
}

/// Returns an endless stream of admitted connections. tonic's own stream retries a failed accept
/// immediately, which would busy-loop on the threads that renew the lease.
///
/// `listener` has the present listener, which changes with the port's address. The connections that
/// are recognised for `transit` go there, and do not count towards the limits.
pub(crate) fn incoming(
    listener: watch::Receiver<Arc<TcpListener>>,
    at: &'static str,
    transit: Option<HostTransit>,
) -> impl Stream<Item = io::Result<AdmittedConnection>> + Send {
    let acceptor = Acceptor {
        listener,
        at,
        transit,
        limiter: ConnectionLimiter::default(),
        warned_at: None,
    };
    unfold(acceptor, |mut acceptor| async move {
        let connection = acceptor.next().await;
        Some((Ok(connection), acceptor))
    })
}

/// A listener with its limits.
struct Acceptor {
    listener: watch::Receiver<Arc<TcpListener>>,
    /// The name of the port, for metrics and messages.
    at: &'static str,
    transit: Option<HostTransit>,
    limiter: ConnectionLimiter,
    warned_at: Option<Instant>,
}

impl Acceptor {
    /// Waits for a connection within the limits. Any other is closed.
    async fn next(&mut self) -> AdmittedConnection {
        loop {
            let listener = Arc::clone(&self.listener.borrow_and_update());
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Ok(()) = self.listener.changed() => continue,
            };

            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.record_error(&error);
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            };

            // The first byte of a transit link comes with the last packet of its TCP handshake.
            if let Some(transit) = self.transit.as_ref().filter(|_| is_transit(&stream)) {
                transit.accept(stream);
                continue;
            }

            let Some(slot) = self.limiter.try_acquire(from.ip()) else {
                self.record_rejection();
                continue;
            };

            stream.set_nodelay(true).ok(); // only an optimisation
            return AdmittedConnection {
                stream,
                accepted_at: boot_now(),
                _slot: slot,
            };
        }
    }

    fn record_rejection(&self) {
        let at = self.at;
        metrics::counter!("twinsite_guests_refused_total", "at" => at).increment(1);

        // One source at its own limit locks nobody else out, so that is no fault.
        if self.limiter.is_full() {
            record_failure(format!(
                "the {at} port has {TOTAL_MAX} connections, and rejects more: find their sources \
                 (`ss -tn`), and block them"
            ));
        }
    }

    fn record_error(&mut self, error: &io::Error) {
        let at = self.at;
        metrics::counter!("twinsite_accept_failures_total", "at" => at).increment(1);
        record_failure(format!(
            "the {at} port cannot accept connections ({error}): raise LimitNOFILE, or restart \
             the node"
        ));

        if self
            .warned_at
            .is_none_or(|last| last.elapsed() >= WARN_INTERVAL)
        {
            self.warned_at = Some(Instant::now());
            tracing::warn!(
                %error,
                at,
                "cannot accept; if too many files are open, raise LimitNOFILE"
            );
        }
    }
}

/// Whether a connection has already sent the first byte of a transit link.
fn is_transit(stream: &TcpStream) -> bool {
    let mut first = [0];
    let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
    recv(stream, &mut first, flags).is_ok() && first == [FIRST_BYTE]
}

/// Waits for the first byte of a connection, and returns the connection unless it is a transit link.
/// This finds the few links whose first byte was late.
pub(crate) async fn unless_transit(
    connection: AdmittedConnection,
    transit: Option<HostTransit>,
) -> Option<AdmittedConnection> {
    let Some(transit) = transit else {
        return Some(connection);
    };

    let mut first = [0];
    let peeked = timeout(FIRST_BYTE_TIMEOUT, connection.stream.peek(&mut first));
    peeked.await.ok()?.ok()?;
    if first != [FIRST_BYTE] {
        return Some(connection);
    }

    transit.accept(connection.stream);
    None
}

/// Counts and limits the connections of each source address.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionLimiter {
    per_source_max: usize,
    total_max: usize,
    counts: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

impl Default for ConnectionLimiter {
    fn default() -> Self {
        Self::new(PER_SOURCE_MAX, TOTAL_MAX)
    }
}

impl ConnectionLimiter {
    pub(crate) fn new(per_source_max: usize, total_max: usize) -> Self {
        Self {
            per_source_max,
            total_max,
            counts: Arc::default(),
        }
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<IpAddr, usize>> {
        self.counts.lock()
    }

    fn is_full(&self) -> bool {
        self.counts().values().sum::<usize>() >= self.total_max
    }

    pub(crate) fn try_acquire(&self, source: IpAddr) -> Option<ConnectionSlot> {
        let mut taken = self.counts();
        let all: usize = taken.values().sum();
        let own = taken.get(&source).copied().unwrap_or_default();
        if own >= self.per_source_max || all >= self.total_max {
            return None;
        }
        taken.insert(source, own + 1);
        Some(ConnectionSlot {
            limiter: self.clone(),
            source,
        })
    }
}

/// One connection's slot, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    limiter: ConnectionLimiter,
    source: IpAddr,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut taken = self.limiter.counts();
        if let Some(own) = taken.get_mut(&self.source) {
            *own -= 1;
            if *own == 0 {
                taken.remove(&self.source);
            }
        }
    }
}

/// A connection that holds a slot.
#[derive(Debug)]
pub(crate) struct AdmittedConnection {
    stream: TcpStream,
    pub(crate) accepted_at: BootTime,
    _slot: ConnectionSlot,
}

impl AdmittedConnection {
    /// Moves the socket to the current runtime, so that it no longer wakes the one that accepted
    /// it.
    pub(crate) fn register_here(&mut self) -> io::Result<&TcpStream> {
        self.stream = TcpStream::from_std(self.stream.as_fd().try_clone_to_owned()?.into())?;
        Ok(&self.stream)
    }
}

impl Connected for AdmittedConnection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for AdmittedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for AdmittedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_take_all_slots() {
        let limiter = ConnectionLimiter::default();
        let address = |last: u8| IpAddr::from([10, 0, 0, last]);
        let mut held: Vec<_> = (0..PER_SOURCE_MAX)
            .map(|_| limiter.try_acquire(address(1)).unwrap())
            .collect();
        assert!(limiter.try_acquire(address(1)).is_none());
        assert!(
            !limiter.is_full(),
            "one address causes no fault of the node"
        );

        held.push(limiter.try_acquire(address(2)).unwrap());
        held.remove(0);
        held.push(limiter.try_acquire(address(1)).unwrap());
        for other in 3..=200 {
            held.extend((0..PER_SOURCE_MAX).map_while(|_| limiter.try_acquire(address(other))));
        }
        assert_eq!(held.len(), TOTAL_MAX);
        assert!(limiter.is_full());

        held.clear();
        assert!(
            limiter.counts().is_empty(),
            "a closed connection takes no memory"
        );
    }
}
