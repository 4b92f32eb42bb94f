//! A client connection that reads and writes only while the lease is held.

use super::client_socket::ClientSocket;
use super::group::{CloseMode, Group, Phase};
use super::outbox::Outbox;
use super::read_ahead::{DOWNLOAD_READ_BYTES, READ_BYTES, read_now, read_some};
use crate::observe::guards::Guard;
use crate::runtime::batching::BATCHED_BYTES_MAX;
use crate::runtime::memory::{Charge, MemoryAccount};
use bytes::Bytes;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// Interval at which a closing connection checks whether a handover has bound its socket.
const BIND_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The timeout state of a connection, shared between its reader and its watchdog.
#[derive(Debug)]
pub(crate) struct ClientTimeouts {
    created_at: Instant,
    /// Timeout for a request head. `idle` is the timeout between requests.
    head: Duration,
    idle: Duration,
    /// Start of the current state in milliseconds since `created_at`, shifted left by two. The low
    /// two bits hold the state.
    since: AtomicU64,
    /// Requests in flight; HTTP/2 allows several.
    requests: AtomicU32,
    /// Whether the protocol is HTTP/2, where incoming bytes need not start a request head. A
    /// connection without requests then keeps the idle timeout.
    is_framed: AtomicBool,
    /// Whether the last request has got the head of a response that is no upgrade.
    has_response: AtomicBool,
    /// Whether an HTTP/2 request has shown that the client is no browser.
    pub(super) is_program: AtomicBool,
    /// Whether the proxy has sent anything.
    has_written: AtomicBool,
    /// Time at which writes began to block, in milliseconds since `created_at`; [`NOT_STALLED`] if
    /// they do not block.
    stalled_since: AtomicU64,
    /// How long writes may block, in milliseconds. The request's route sets it, and it is at least
    /// `stall_min`.
    stall: AtomicU64,
    stall_min: Duration,
    /// Output that bypasses hyper. It is kept here, so that a connection needs only one shared
    /// allocation.
    pub(crate) outbox: Outbox,
    pub(crate) memory: Arc<MemoryAccount>,
    /// Bytes of responses that wait above the socket. A tunnel counts its own.
    pub(crate) unflushed: AtomicUsize,
}

/// Output that waits above the socket of HTTP/2, whose streams count their own: a frame, and half
/// the buffer of TLS.
const HTTP2_UNFLUSHED_BYTES: usize = 40 * 1024;
/// The most output that waits above a socket whose writes block: the buffers of hyper and of TLS,
/// and one more read.
const STALLED_BYTES: usize = 2 * READ_BYTES + DOWNLOAD_READ_BYTES;

const KIND_MASK: u64 = 0b11;
const KIND_HEAD: u64 = 0;
const KIND_IDLE: u64 = 1;
const KIND_BUSY: u64 = 2;
const NOT_STALLED: u64 = u64::MAX;

impl ClientTimeouts {
    fn new(head: Duration, idle: Duration, stall_min: Duration) -> Self {
        Self {
            created_at: Instant::now(),
            is_program: AtomicBool::new(false),
            head,
            idle,
            since: AtomicU64::new(KIND_HEAD),
            requests: AtomicU32::new(0),
            is_framed: AtomicBool::new(false),
            has_response: AtomicBool::new(false),
            has_written: AtomicBool::new(false),
            stalled_since: AtomicU64::new(NOT_STALLED),
            stall: AtomicU64::new(idle.as_millis() as u64),
            stall_min,
            outbox: Outbox::default(),
            memory: Arc::default(),
            unflushed: AtomicUsize::new(0),
        }
    }

    fn set(&self, kind: u64, at: Duration) {
        self.since
            .store((at.as_millis() as u64) << 2 | kind, Ordering::Relaxed);
    }

    /// Records that a complete request head has arrived.
    pub(crate) fn busy(&self, at: Instant) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.has_response.store(false, Ordering::Relaxed);
        self.memory.state.has_request.store(true, Ordering::Relaxed);
        self.set(KIND_BUSY, at.saturating_duration_since(self.created_at));
    }

    /// Records that the head of a response is final, and is no upgrade.
    pub(crate) fn begin_response(&self) {
        self.has_response.store(true, Ordering::Relaxed);
    }

    /// Whether a response is running whose head can no longer ask the client to reconnect.
    pub(crate) fn is_responding(&self) -> bool {
        self.since.load(Ordering::Relaxed) & KIND_MASK == KIND_BUSY
            && self.has_response.load(Ordering::Relaxed)
    }

    /// Records that a response has been sent.
    pub(crate) fn idle(&self, at: Instant) {
        if self.requests.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.memory
                .state
                .has_request
                .store(false, Ordering::Relaxed);
            self.set(KIND_IDLE, at.saturating_duration_since(self.created_at));
        }
    }

    /// Records that the connection uses HTTP/2.
    pub(crate) fn set_framed(&self) {
        self.is_framed.store(true, Ordering::Relaxed);
        self.unflushed
            .store(HTTP2_UNFLUSHED_BYTES, Ordering::Relaxed);
    }

    /// Starts the head timeout on an idle connection. `at` is evaluated lazily, because a tunnel
    /// reads constantly.
    fn on_read(&self, at: impl FnOnce() -> Duration) {
        if self.is_idle() && !self.is_framed.load(Ordering::Relaxed) {
            self.set(KIND_HEAD, at());
        }
    }

    /// Whether no bytes have arrived since the last response.
    pub(crate) fn is_idle(&self) -> bool {
        self.since.load(Ordering::Relaxed) & KIND_MASK == KIND_IDLE
    }

    /// Whether the connection has been idle for at least `time`.
    pub(crate) fn is_idle_for(&self, time: Duration) -> bool {
        let since = self.since.load(Ordering::Relaxed);
        since & KIND_MASK == KIND_IDLE
            && self.created_at.elapsed() >= Duration::from_millis(since >> 2) + time
    }

    /// Returns the time since the last response, or since the start of an unused connection. It is
    /// zero during a request.
    pub(crate) fn time_without_request(&self) -> Duration {
        let since = self.since.load(Ordering::Relaxed);
        if since & KIND_MASK == KIND_BUSY {
            return Duration::ZERO;
        }

        let started = Duration::from_millis(since >> 2);
        self.created_at.elapsed().saturating_sub(started)
    }

    /// Sets how long writes of the response may block.
    pub(crate) fn set_stall(&self, limit: Duration) {
        self.stall
            .store(limit.as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns the age of the connection, if the proxy has sent anything on it.
    pub(crate) fn age_if_written(&self) -> Option<Duration> {
        self.has_written
            .load(Ordering::Relaxed)
            .then(|| self.created_at.elapsed())
    }

    fn wrote(&self, stalls: bool) {
        self.has_written.store(true, Ordering::Relaxed);
        self.memory
            .state
            .is_stalled
            .store(stalls, Ordering::Relaxed);
        if !stalls {
            self.stalled_since.store(NOT_STALLED, Ordering::Relaxed);
        } else if !self.is_stalled() {
            self.stalled_since.store(
                self.created_at.elapsed().as_millis() as u64,
                Ordering::Relaxed,
            );
        }
    }

    /// Whether the last write has blocked.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_since.load(Ordering::Relaxed) != NOT_STALLED
    }

    /// Returns the timeout that has expired, if any.
    pub(crate) fn expired(&self) -> Option<Guard> {
        let deadline = self.deadline()?;
        let guard = if self.is_stalled() {
            Guard::StalledClient
        } else if self.is_idle() {
            Guard::KeepAliveTimeout
        } else {
            Guard::HeadTimeout
        };
        (self.created_at.elapsed() >= deadline).then_some(guard)
    }

    /// Completes when a timeout has expired.
    pub(crate) async fn expiry(&self) -> Guard {
        loop {
            sleep_until(self.next_check()).await;
            if let Some(guard) = self.expired() {
                return guard;
            }
        }
    }

    /// Stops the head timeout of a new connection while the proxy keeps its client waiting.
    pub(crate) async fn without_head_timeout<F: Future>(&self, wait: F) -> F::Output {
        let began = self.created_at.elapsed();
        self.set(KIND_BUSY, began);
        let output = wait.await;

        self.set(KIND_HEAD, self.created_at.elapsed().saturating_sub(began));
        output
    }

    /// Returns the time of the next check: the current deadline, or the earliest deadline that
    /// could be set meanwhile.
    pub(crate) fn next_check(&self) -> Instant {
        let now = self.created_at.elapsed();
        let soonest = now + self.head.min(self.idle).min(self.stall_min);
        self.created_at
            + self
                .deadline()
                .map_or(soonest, |deadline| deadline.min(soonest))
    }

    /// Returns the current deadline, measured from `created_at`.
    fn deadline(&self) -> Option<Duration> {
        let since = self.since.load(Ordering::Relaxed);
        let started = Duration::from_millis(since >> 2);
        let read_deadline = match since & KIND_MASK {
            KIND_HEAD => Some(started + self.head),
            KIND_IDLE => Some(started + self.idle),
            _ => None,
        };

        let stalled = Duration::from_millis(self.stalled_since.load(Ordering::Relaxed));
        let write_deadline = self.is_stalled().then(|| stalled + self.stall_limit());
        read_deadline.into_iter().chain(write_deadline).min()
    }

    fn stall_limit(&self) -> Duration {
        Duration::from_millis(self.stall.load(Ordering::Relaxed))
    }
}

/// A client's TCP stream with its lease check and timeout state.
pub(crate) struct ClientIo {
    pub(crate) socket: ClientSocket,
    /// Input that was read to detect the protocol.
    unread: Bytes,
    group: Arc<Group>,
    pub(crate) timeouts: Arc<ClientTimeouts>,
    output: Charge,
    bind_poll: Option<Pin<Box<Sleep>>>,
    /// Whether the socket may still have output that was left to a batch.
    has_batched: bool,
    /// Whether the last write has not blocked. A further such write changes no shared state.
    is_flowing: bool,
}

impl ClientIo {
    /// Wraps a new connection, given its head timeout, idle timeout and shortest write timeout.
    pub(crate) fn new(
        stream: TcpStream,
        group: Arc<Group>,
        head: Duration,
        idle: Duration,
        stall_min: Duration,
    ) -> Self {
        let timeouts = Arc::new(ClientTimeouts::new(head, idle, stall_min));
        let socket = ClientSocket::new(stream, Arc::clone(&group));
        Self {
            socket,
            unread: Bytes::new(),
            group,
            output: timeouts.memory.charge(0),
            timeouts,
            bind_poll: None,
            has_batched: false,
            is_flowing: false,
        }
    }

    /// Whether the input begins with these bytes. It consumes none.
    pub(crate) async fn begins_with(&mut self, start: &[u8]) -> io::Result<bool> {
        while self.unread.len() < start.len() && start.starts_with(&self.unread) {
            if self.read_ahead().await?.is_empty() {
                break;
            }
        }
        Ok(self.unread.starts_with(start))
    }

    /// Completes when the client has sent something, or has left. It consumes nothing.
    pub(crate) async fn first_bytes(&mut self) -> io::Result<()> {
        if self.unread.is_empty() {
            self.read_ahead().await?;
        }
        Ok(())
    }

    /// Returns the next bytes without consuming them; none at the end of the input.
    pub(crate) async fn read_ahead(&mut self) -> io::Result<&[u8]> {
        // A client's first bytes may have arrived before its connection is accepted.
        if self.unread.is_empty() {
            match self.socket.with_socket(read_now) {
                Some(Ok(first)) => {
                    self.unread = first;
                    return Ok(&self.unread);
                }
                Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }

        let known = self.unread.len();
        poll_fn(|cx| {
            self.socket
                .poll(|stream| read_some(cx, stream.get_mut(), &mut self.unread, None, None))
        })
        .await?;
        Ok(&self.unread[known..])
    }

    fn wrote(&mut self, stalls: bool) {
        let was_flowing = std::mem::replace(&mut self.is_flowing, !stalls);
        if was_flowing && !stalls {
            return;
        }

        self.timeouts.wrote(stalls);
        // TLS holds a copy.
        let held_bytes = if stalls {
            STALLED_BYTES.min(2 * self.timeouts.unflushed.load(Ordering::Relaxed))
        } else {
            0
        };
        self.output.set(held_bytes);
    }

    /// Writes the output that was left to a batch, if that has not done so.
    #[inline]
    fn poll_batched(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_batched {
            let written = self.socket.poll_batched(cx);
            self.wrote(written.is_pending());
            ready!(written)?;
            self.has_batched = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for ClientIo {
    /// Resets the connection if the lease is lost or the client has stalled, so that the kernel
    /// discards unsent data.
    fn drop(&mut self) {
        let silenced =
            !self.group.holds() || self.group.phase() == Phase::Closed(CloseMode::Involuntary);
        self.socket.close(silenced || self.timeouts.is_stalled());
    }
}

impl AsyncRead for ClientIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if self.unread.is_empty() {
            ready!(self.socket.poll(|stream| stream.poll_read(cx, buf)))?;
        } else {
            let count = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread.split_to(count));
        }

        self.group.check_lease()?;
        if buf.filled().len() > before {
            self.timeouts.on_read(|| self.timeouts.created_at.elapsed());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_batched(cx))?;
        self.group.check_lease()?;
        let written = self.socket.poll(|stream| stream.poll_write(cx, buf));
        self.wrote(written.is_pending());
        written
    }

    /// Output that awaits its batch counts as flushed, unless the outbox has asked for the flush.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let must_write = self.has_batched
            && (self.socket.is_batch_unfinished()
                || self.timeouts.outbox.poll_flushed().is_pending());
        if must_write {
            ready!(self.poll_batched(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_batched(cx))?;

        // A handover cannot bind a closed socket, so a slow client would lose the data that the
        // kernel still has.
        while self.group.is_in_handover() && self.socket.is_unbound() {
            let timer = self
                .bind_poll
                .get_or_insert_with(|| Box::pin(sleep(BIND_POLL_INTERVAL)));
            ready!(timer.as_mut().poll(cx));
            self.bind_poll = None;
        }
        self.group.check_lease()?;
        self.socket.poll(|stream| stream.poll_shutdown(cx))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = bufs.iter().map(|buf| buf.len()).sum();
        let may_batch = self.timeouts.outbox.take_batch_permission();

        if length > BATCHED_BYTES_MAX {
            ready!(self.poll_batched(cx))?;
            self.group.check_lease()?;
            let written = self
                .socket
                .poll(|stream| stream.poll_write_vectored(cx, bufs));
            self.wrote(written.is_pending());
            return written;
        }

        // One buffer is cheaper for the kernel than several.
        let mut output = Vec::with_capacity(length);
        for buf in bufs {
            output.extend_from_slice(buf);
        }
        if !may_batch {
            return self.poll_write(cx, &output);
        }

        if let Err(output) = self.socket.write_in_batch(cx, output) {
            return self.poll_write(cx, &output);
        }
        self.has_batched = true;
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod batch_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Returns both ends of a connection.
    pub(super) fn connect(group: &Arc<Group>) -> (ClientIo, std::net::TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = listener.accept().unwrap().0;
        let limit = Duration::from_mins(1);
        accepted.set_nonblocking(true).unwrap();
        (
            ClientIo::new(
                TcpStream::from_std(accepted).unwrap(),
                Arc::clone(group),
                limit,
                limit,
                limit,
            ),
            client,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_close_waits_for_a_handover_only_while_that_can_bind_the_socket() {
        let delay_ms = async |has_handover, after_18_ms: fn(&ClientSocket, &Group)| {
            let group = Group::new(None);
            let began = Instant::now();
            let (mut io, _client) = connect(&group);
            if has_handover {
                group.unbound_sockets();
            }

            let socket = io.socket.clone();
            let closing =
                tokio::spawn(async move { io.shutdown().await.map(|()| began.elapsed()) });
            sleep(Duration::from_millis(18)).await;
            after_18_ms(&socket, &group);
            closing.await.unwrap().unwrap().as_millis()
        };
        assert_eq!(delay_ms(false, |_, _| {}).await, 0);
        assert_eq!(
            delay_ms(true, |socket, _| assert!(socket.bind(|_| Ok(())).unwrap())).await,
            20
        );

        assert_eq!(
            delay_ms(true, |_, group| group
                .set_phase(Phase::Closed(CloseMode::Planned)))
            .await,
            20
        );
        assert_eq!(delay_ms(true, |_, _| {}).await, 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_turn_does_not_count_towards_the_head_timeout() {
        let seconds = Duration::from_secs;
        let timeouts = ClientTimeouts::new(seconds(10), seconds(60), seconds(60));
        let began = Instant::now();

        sleep(seconds(4)).await;
        let wait = timeouts.without_head_timeout(sleep(seconds(30)));
        let (guard, ()) = tokio::join!(timeouts.expiry(), wait);
        assert_eq!((guard, began.elapsed()), (Guard::HeadTimeout, seconds(40)));
    }

    #[tokio::test]
    async fn a_reset_connection_is_not_kept_and_does_not_delay_a_handover() {
        let (mut io, client) = connect(&Group::new(None));
        socket2::SockRef::from(&client)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
        drop(client);
        io.read_u8().await.unwrap_err();
        assert!(!io.socket.bind(|_| Ok(())).unwrap() && !io.socket.is_unbound());
    }

    #[tokio::test(start_paused = true)]
    async fn a_head_and_an_idle_connection_have_limits_of_their_own() {
        let at = Duration::from_secs;
        let timeouts = ClientTimeouts::new(at(10), at(75), at(5));
        let is_over = |timeouts: &ClientTimeouts, now| {
            timeouts
                .deadline()
                .is_some_and(|deadline| at(now) >= deadline)
        };
        assert!(!is_over(&timeouts, 9));
        assert!(is_over(&timeouts, 10), "a new connection must send a head");

        timeouts.set(KIND_BUSY, at(10));
        assert!(!is_over(&timeouts, 1_010), "a request takes its time");
        timeouts.set(KIND_IDLE, at(1_010));
        assert!(!is_over(&timeouts, 1_084));
        assert!(is_over(&timeouts, 1_085));

        timeouts.on_read(|| at(1_080));
        assert!(!is_over(&timeouts, 1_089));
        timeouts.on_read(|| at(1_089));
        assert!(is_over(&timeouts, 1_090), "dripping bytes wins no time");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_idle_only_after_its_last_request() {
        let at = Duration::from_secs;
        let timeouts = ClientTimeouts::new(at(10), at(75), at(5));
        timeouts.set_framed();
        timeouts.busy(Instant::now());
        timeouts.busy(Instant::now());
        timeouts.idle(Instant::now());
        assert_eq!(timeouts.deadline(), None, "one is under way");

        timeouts.idle(Instant::now());
        let deadline = timeouts.deadline();
        assert!(deadline.is_some_and(|deadline| deadline >= at(75)));
        timeouts.on_read(|| at(70));
        assert_eq!(timeouts.deadline(), deadline, "a frame is no request");
    }

    #[tokio::test(start_paused = true)]
    async fn the_stall_timeout_starts_at_the_first_blocked_write() {
        let at = Duration::from_secs;
        let timeouts = ClientTimeouts::new(at(3_600), at(3_600), at(3));
        timeouts.busy(Instant::now());
        timeouts.set_stall(at(5));
        assert_eq!(timeouts.deadline(), None, "a request takes its time");
        assert!(
            timeouts.next_check() <= Instant::now() + at(3),
            "a shorter stall may begin immediately"
        );

        timeouts.wrote(true);
        let deadline = timeouts.deadline().unwrap();
        assert!(deadline <= timeouts.created_at.elapsed() + at(5));

        timeouts.stalled_since.store(0, Ordering::Relaxed);
        timeouts.wrote(true);
        assert_eq!(
            timeouts.deadline(),
            Some(at(5)),
            "the next refusal begins no period"
        );
        timeouts.wrote(false);
        assert_eq!(timeouts.deadline(), None);
    }
}
