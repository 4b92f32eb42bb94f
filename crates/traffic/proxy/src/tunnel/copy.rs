//! Copies the bytes of a tunnel in both directions.
//!
//! *Up* is from the client to the upstream, and *down* is the reverse. The relay follows the
//! WebSocket frames towards the client, because it can insert a close frame only between two of
//! them.
//!
//! An error never overtakes data. If one side fails, the other side first gets all bytes that have
//! arrived from the failed one.

use super::Tunnel;
use super::delivery::{Delivery, Progress};
use super::frames::FrameBoundary;
use super::send_queue::unacknowledged_bytes;
use crate::accept::client_stream::{ClientStream, needs_shutdown, socket_of};
use crate::accept::read_ahead::read_and;
use crate::balance::live_rooms::CloseSignal;
use crate::exchange::streams::tcp_socket;
use crate::route::table::UpstreamLoad;
use crate::runtime::direct_io::Direct;
use crate::runtime::memory::Charge;
use crate::runtime::timers::coarse_now;
use bytes::Bytes;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use twinsite_connector::Stream;

/// Number of reads and writes in one direction before the other gets its turn. Both together stay
/// well below tokio's task budget, so that a busy stream cannot starve timers or close signals.
const STEPS_MAX: usize = 8;
/// Maximum number of bytes per read. The kernel sends them as one offloaded segment, whereas 64 KiB
/// would need a tiny second one.
const READ_BYTES_MAX: usize = 62 * 1024;
/// How long to wait for the end of a frame before a tunnel is closed in the middle of it.
const FRAME_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a client may take to answer a close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(50);

/// The two connections of a tunnel and the data in transit between them.
pub(super) struct Relay {
    pub(super) client: ClientStream,
    pub(super) upstream: Stream,
    to_upstream: Direction,
    to_client: Direction,
    /// Counts what the two ends have not read.
    unsent: Charge,
    /// The client's position in the frame stream; `None` for other protocols than WebSocket.
    boundary: Option<FrameBoundary>,
    /// Time of the last data from either side, by [`coarse_now`].
    pub(super) active: Duration,
    /// Stop reading from the upstream once the client is at a frame boundary.
    stops_at_frame_end: bool,
    /// Which direction has the first turn.
    upwards_first: bool,
    pub(super) load: Arc<UpstreamLoad>,
    in_room: Option<Arc<CloseSignal>>,
    /// Present once a side has failed.
    delivery: Option<Box<Delivery>>,
}

impl Relay {
    /// Each end comes with the bytes that were read ahead from it.
    pub(super) fn new(
        tunnel: &Tunnel,
        (client, from_client): (ClientStream, Bytes),
        (upstream, from_upstream): (Stream, Bytes),
    ) -> Self {
        Self {
            client,
            upstream,
            to_upstream: Direction::new(from_client),
            to_client: Direction::new(from_upstream),
            unsent: tunnel.memory.charge(0),
            boundary: tunnel.is_websocket.then(FrameBoundary::default),
            active: coarse_now(),
            stops_at_frame_end: false,
            upwards_first: true,
            load: Arc::clone(&tunnel.opened.load),
            in_room: tunnel
                .live
                .as_ref()
                .map(|live| Arc::clone(&live.close_signal)),
            delivery: None,
        }
    }

    /// Returns the number of bytes from the client, and from the upstream.
    pub(super) const fn bytes(&self) -> [u64; 2] {
        [self.to_upstream.total, self.to_client.total]
    }

    /// Copies as much as possible. Ready when both directions are done, or the last bytes of a
    /// failed side are delivered.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut moved_up = false;
        let mut moved_down = false;

        // A client that holds much memory gets small reads, so that little data waits here.
        let limit = self.unsent.account().read_limit().unwrap_or(READ_BYTES_MAX);
        self.to_upstream.read_limit = limit;
        self.to_client.read_limit = limit;

        // The directions take turns to go first, so that neither starves the other.
        self.upwards_first = !self.upwards_first;
        let (up, down) = if self.upwards_first {
            let up = self.poll_up(cx, &mut moved_up);
            (up, self.poll_down(cx, &mut moved_down))
        } else {
            let down = self.poll_down(cx, &mut moved_down);
            (self.poll_up(cx, &mut moved_up), down)
        };
        self.unsent
            .set(self.to_upstream.held_bytes() + self.to_client.held_bytes());

        self.record_activity(moved_up, moved_down);

        match (up, down) {
            (Poll::Ready(Err(error)), _) | (_, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            _ if self.to_upstream.discards || self.to_client.discards => {
                ready!(self.poll_delivery(cx));
                Poll::Ready(Err(ErrorKind::ConnectionReset.into()))
            }
            (Poll::Ready(Ok(())), Poll::Ready(Ok(()))) => Poll::Ready(Ok(())),
            _ => Poll::Pending,
        }
    }

    /// Ready once the remaining side has the last bytes of the failed one.
    #[cold]
    fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.to_upstream.discards && self.to_client.discards {
            return Poll::Ready(());
        }

        let delivery = self
            .delivery
            .get_or_insert_with(|| Box::new(Delivery::new()));
        delivery.poll(cx, || {
            if self.to_upstream.discards {
                let queue = socket_of(&self.client).with_socket(unacknowledged_bytes);
                self.to_client.progress(queue.flatten())
            } else {
                // A Unix socket has no send queue.
                let socket = tcp_socket(&self.upstream).map(AsFd::as_fd);
                self.to_upstream
                    .progress(socket.and_then(unacknowledged_bytes))
            }
        })
    }

    /// Reports the traffic of one poll to the idle timeout, the upstream's health and the room.
    #[inline]
    fn record_activity(&mut self, moved_up: bool, moved_down: bool) {
        if moved_up || moved_down {
            self.active = coarse_now();
        }
        // Data from the upstream shows that it does not hang, even if its probes fail.
        if moved_down {
            self.load.loss.received(self.active);
        }
        // The client counts as having left its room as soon as it closes its side. The end of the
        // tunnel would be too late, because a hung upstream never closes the other side.
        if self.to_upstream.read_ended
            && let Some(in_room) = self.in_room.take()
        {
            in_room.client_left.store(true, Ordering::Relaxed);
        }
    }

    fn poll_up(&mut self, cx: &mut Context<'_>, moved: &mut bool) -> Poll<io::Result<()>> {
        let upstream = &mut Direct(&mut self.upstream);
        let copied = self
            .to_upstream
            .poll(cx, &mut self.client, upstream, moved, |_| true);
        match ready!(copied) {
            Ok(()) => Poll::Ready(Ok(())),
            Err(failure) => self.to_upstream.fail(cx, &mut self.to_client, failure),
        }
    }

    fn poll_down(&mut self, cx: &mut Context<'_>, moved: &mut bool) -> Poll<io::Result<()>> {
        // Usually the client closes first, and the end of this direction then ends the tunnel.
        let is_last = self.to_upstream.done && self.to_upstream.is_intact();
        self.to_client.is_closed_by_drop = is_last && !needs_shutdown(&self.client);

        let upstream = &mut Direct(&mut self.upstream);
        let boundary = &mut self.boundary;
        let stops_at_frame_end = self.stops_at_frame_end;
        let copied = self
            .to_client
            .poll(cx, upstream, &mut self.client, moved, |bytes| {
                let Some(boundary) = boundary else {
                    return true;
                };
                boundary.take(bytes);
                !stops_at_frame_end || !boundary.is_between_frames()
            });
        match ready!(copied) {
            Ok(()) => Poll::Ready(Ok(())),
            Err(failure) => self.to_client.fail(cx, &mut self.to_upstream, failure),
        }
    }

    fn is_between_frames(&self) -> bool {
        self.boundary
            .as_ref()
            .is_some_and(FrameBoundary::is_between_frames)
            && self.to_client.is_empty()
    }

    /// Sends this close frame at a frame boundary, so that the client reconnects. Then waits
    /// briefly for the client to close, because a reset would overtake the frame.
    pub(super) async fn send_close_frame(&mut self, close: [u8; 4]) {
        self.stops_at_frame_end = true;
        let between = poll_fn(|cx| {
            if self.is_between_frames() {
                return Poll::Ready(true);
            }
            match self.poll(cx) {
                Poll::Ready(_) => Poll::Ready(false),
                Poll::Pending if self.is_between_frames() => Poll::Ready(true),
                Poll::Pending => Poll::Pending,
            }
        });
        if !matches!(timeout(FRAME_TIMEOUT, between).await, Ok(true)) {
            return;
        }

        let closing = async {
            self.client.write_all(&close).await?;
            self.client.flush().await?;
            self.client.shutdown().await?;
            let mut sink = [0; 512];
            while self.client.read(&mut sink).await? > 0 {}
            io::Result::Ok(())
        };
        let _unanswered = timeout(CLOSE_TIMEOUT, closing).await;
    }
}

/// A failed operation of one direction.
enum Failure {
    Read(io::Error),
    Write(io::Error),
}

/// The state of a direction's reader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Intact,
    /// A write has failed on the reader's connection, and has consumed the socket's error. The
    /// kernel still returns the received bytes, and then a false end of the stream.
    Reset,
    /// A read has failed. Only TLS may still hold bytes.
    Failed,
}

/// One direction: from a reader to a sink.
struct Direction {
    /// Bytes that were read and not yet written.
    rest: Bytes,
    /// Size of the last read, whose buffer `rest` keeps.
    last_read: usize,
    /// Number of bytes read.
    total: u64,
    /// Maximum number of bytes per read.
    read_limit: usize,
    read_ended: bool,
    source: Source,
    /// Whether the sink's side has failed. Reading continues, because a peer that is blocked in a
    /// write would never take its own last bytes.
    discards: bool,
    /// Whether TLS may still buffer written bytes.
    unflushed: bool,
    /// Whether the sink is dropped right after this direction's end, and needs no shutdown first.
    is_closed_by_drop: bool,
    done: bool,
}

impl Direction {
    /// `first` was read ahead during the handshake.
    fn new(first: Bytes) -> Self {
        // Even an empty slice of the handshake buffer would keep that buffer alive as long as the
        // tunnel.
        let rest = if first.is_empty() {
            Bytes::new()
        } else {
            first
        };

        Self {
            last_read: rest.len(),
            total: 0,
            read_limit: READ_BYTES_MAX,
            rest,
            read_ended: false,
            source: Source::Intact,
            discards: false,
            unflushed: false,
            is_closed_by_drop: false,
            done: false,
        }
    }

    fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Whether neither the reader nor the sink has failed.
    fn is_intact(&self) -> bool {
        self.source == Source::Intact && !self.discards
    }

    /// Returns the memory of the data that waits here, and of its copy in TLS.
    fn held_bytes(&self) -> usize {
        if self.is_empty() && !self.unflushed {
            0
        } else {
            2 * self.last_read
        }
    }

    fn progress(&self, unacknowledged_bytes: Option<u32>) -> Progress {
        Progress {
            read_bytes: self.total,
            is_all_written: self.done,
            unacknowledged_bytes: unacknowledged_bytes.unwrap_or(0),
        }
    }

    /// Records the failure of one side in both directions, and asks for another poll. Ready only at
    /// the end of the lease, after which no byte may pass.
    #[cold]
    fn fail(
        &mut self,
        cx: &Context<'_>,
        reverse: &mut Self,
        failure: Failure,
    ) -> Poll<io::Result<()>> {
        match failure {
            Failure::Read(error) | Failure::Write(error)
                if error.kind() == ErrorKind::PermissionDenied =>
            {
                return Poll::Ready(Err(error));
            }
            Failure::Read(_) => {
                self.source = Source::Failed;
                reverse.discard();
            }
            Failure::Write(error) => {
                // Linux reports a broken pipe if the peer's data was complete before its reset.
                if error.kind() != ErrorKind::BrokenPipe {
                    reverse.source = reverse.source.max(Source::Reset);
                }
                self.discard();
            }
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn discard(&mut self) {
        self.discards = true;
        self.rest = Bytes::new();
        self.unflushed = false;
    }

    /// Copies bytes as far as both sides allow. `may_continue_after` receives the written bytes and
    /// returns whether to continue.
    ///
    /// Sets `moved` if any byte passed. Ready once the reader has ended and the sink is shut
    /// down.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        reader: &mut (impl AsyncRead + Unpin),
        sink: &mut (impl AsyncWrite + Unpin),
        moved: &mut bool,
        mut may_continue_after: impl FnMut(&[u8]) -> bool,
    ) -> Poll<Result<(), Failure>> {
        for _ in 0..STEPS_MAX {
            if self.done {
                return Poll::Ready(Ok(()));
            }
            if !self.is_empty() {
                let count = ready!(write(cx, sink, &self.rest)).map_err(Failure::Write)?;
                *moved = true;
                self.unflushed = true;

                // After a complete write, `rest` is replaced, because even an empty slice could
                // keep its buffer allocated.
                let is_all = count == self.rest.len();
                let taken = if is_all {
                    std::mem::take(&mut self.rest)
                } else {
                    self.rest.split_to(count)
                };
                if !may_continue_after(&taken) && self.is_empty() {
                    // `may_continue_after` has stopped the copy between two frames.
                    // `send_close_frame` checks for that after each poll, so no wake-up is needed.
                    return Poll::Pending;
                }
                continue;
            }

            // The next read may wait indefinitely, so no bytes may stay in the TLS buffer.
            if self.unflushed {
                ready!(Pin::new(&mut *sink).poll_flush(cx)).map_err(Failure::Write)?;
                self.unflushed = false;
            }

            // The close is passed on in this direction only. The other direction may go on.
            if self.read_ended {
                // An orderly close would pass a broken stream off as complete.
                if self.is_intact() && !self.is_closed_by_drop {
                    ready!(shut_down(cx, sink)).map_err(Failure::Write)?;
                }
                self.done = true;
                continue;
            }

            let read = read_and(cx, reader, Some(self.read_limit), |cx, read| {
                let written = self.pass_on(cx, read, sink, moved, &mut may_continue_after);
                Poll::Ready(Ok(written))
            });

            match read {
                Poll::Ready(Ok(written)) => {
                    // This is the same stop between two frames as above.
                    let goes_on = ready!(written).map_err(Failure::Write)?;
                    if !goes_on && self.is_empty() {
                        return Poll::Pending;
                    }
                }
                _ if self.source == Source::Failed => self.read_ended = true,
                // Many programs end TLS with a FIN alone. Only the carried protocol can tell
                // whether their data is complete.
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                    self.read_ended = true;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(Failure::Read(error))),
                Poll::Pending => return Poll::Pending,
            }
        }

        // The turn is over, but more data may be ready.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes the bytes just read and buffers the remainder. Returns whether to continue.
    fn pass_on(
        &mut self,
        cx: &mut Context<'_>,
        mut read: &[u8],
        sink: &mut (impl AsyncWrite + Unpin),
        moved: &mut bool,
        may_continue_after: &mut impl FnMut(&[u8]) -> bool,
    ) -> Poll<io::Result<bool>> {
        self.read_ended = read.is_empty();
        if self.discards {
            return Poll::Ready(Ok(true));
        }

        self.last_read = read.len();
        self.total += read.len() as u64;
        *moved |= !read.is_empty();
        let mut goes_on = true;
        while !read.is_empty() {
            let Poll::Ready(written) = write(cx, sink, read) else {
                self.rest = Bytes::copy_from_slice(read);
                return Poll::Pending;
            };
            let (taken, left) = read.split_at(written?);
            self.unflushed = true;
            goes_on = may_continue_after(taken);
            read = left;
        }
        Poll::Ready(Ok(goes_on))
    }
}

/// Closes the writing half. A peer that has already left does not need the `close_notify` of TLS.
fn shut_down(cx: &mut Context<'_>, sink: &mut (impl AsyncWrite + Unpin)) -> Poll<io::Result<()>> {
    match ready!(Pin::new(sink).poll_shutdown(cx)) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Poll::Ready(Ok(())),
        result => Poll::Ready(result),
    }
}

/// Writes at least one byte.
fn write(
    cx: &mut Context<'_>,
    sink: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    match ready!(Pin::new(sink).poll_write(cx, bytes))? {
        0 => Poll::Ready(Err(ErrorKind::WriteZero.into())),
        count => Poll::Ready(Ok(count)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accept::read_ahead::READ_BYTES;
    use tokio::io::ReadBuf;

    /// A stream that is always readable and always writable.
    struct EndlessStream;

    impl AsyncRead for EndlessStream {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let room = buf.remaining();
            buf.initialize_unfilled().fill(0x5a);
            buf.advance(room);
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncWrite for EndlessStream {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buf: &[u8],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(Ok(buf.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    struct WakeRecorder(std::sync::atomic::AtomicBool);

    impl std::task::Wake for WakeRecorder {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_busy_stream_yields_to_other_tasks() {
        let woken = Arc::new(WakeRecorder(false.into()));
        let waker = Arc::clone(&woken).into();
        let mut direction = Direction::new(Bytes::from_static(b"read ahead"));
        let mut moved = false;
        let mut written = 0;
        let turn = direction.poll(
            &mut Context::from_waker(&waker),
            &mut EndlessStream,
            &mut EndlessStream,
            &mut moved,
            |bytes| {
                written += bytes.len();
                true
            },
        );
        assert!(turn.is_pending() && moved);
        assert!(
            written > READ_BYTES && written < STEPS_MAX * READ_BYTES,
            "{written}"
        );
        assert!(woken.0.load(Ordering::Relaxed), "there is more to do");
    }
}
