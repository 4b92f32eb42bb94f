//! Tunnels for WebSockets and other upgrades. A tunnel copies bytes in both directions until one side closes,
//! both are idle, or this node must close it.

mod frames;
pub(crate) mod upgrade;

use crate::accept::client_stream::ClientStream;
use crate::accept::fair_share::WorkGuard;
use crate::accept::group::{CloseMode, CountGuard, CounterKind, Phase, cut_off};
use crate::accept::http1_client_io::Http1ClientIo;
use crate::accept::read_ahead::read_and;
use crate::balance::live_rooms::{CloseReason, CloseSignal, LiveRoom};
use crate::closing::Work;
use crate::exchange::http1::Http1Connection;
use crate::observe::outcomes::TunnelClient;
use crate::respond::finish::ResponseFinalizer;
use crate::route::table::{Upstream, UpstreamGuard, UpstreamLoad};
use crate::runtime::context::ConnectionGuard;
use crate::runtime::memory::{Charge, MemoryAccount};
use crate::runtime::poll_on_wake::poll_on_wake;
use crate::runtime::timers::coarse_now;
use bytes::Bytes;
use frames::{FrameBoundary, GOING_AWAY, SERVICE_RESTART};
use hyper::upgrade::{OnUpgrade, Parts};
use hyper_util::rt::TokioIo;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context as Waker, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use twinsite_connector::Stream;
use twinsite_model::RoomKey;
use upgrade::UpgradeKind;

/// Number of reads and writes in one direction before the other gets its turn. Both together stay well below
/// tokio's task budget, so that a busy stream cannot starve timers or close signals.
const STEPS_MAX: usize = 8;
/// How long to wait for the end of a frame before a tunnel is closed in the middle of it.
const FRAME_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a client may take to answer a close.
const GOODBYE: Duration = Duration::from_millis(50);

/// Why a tunnel ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EndReason {
    /// Both sides closed in order.
    Closed,
    /// One side failed.
    Broken,
    /// The idle timeout expired.
    Idle,
    /// The address moves as planned.
    Moved,
    /// The lease is lost.
    Lost,
    /// The node is full, and this client has the most connections. Or the client holds too much memory.
    Evicted,
    /// The upstream is given up.
    UpstreamLost,
    /// The room's clients must reconnect.
    Left(CloseReason),
}

impl EndReason {
    /// Returns the close frame to send for this reason, if any.
    const fn close_frame(self) -> Option<[u8; 4]> {
        match self {
            Self::Moved => Some(SERVICE_RESTART),
            Self::UpstreamLost | Self::Left(_) => Some(GOING_AWAY),
            Self::Closed | Self::Broken | Self::Idle | Self::Lost | Self::Evicted => None,
        }
    }

    const fn as_str(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Broken => "broken",
            Self::Idle => "idle",
            Self::Moved => "moved",
            Self::Lost => "lost",
            Self::Evicted => "evicted",
            Self::UpstreamLost => "upstream_lost",
            Self::Left(CloseReason::RoomMoved) => "room_moved",
            Self::Left(CloseReason::AnnouncedChanged) => "announced_changed",
            Self::Left(CloseReason::MediaStranded) => "media_stranded",
        }
    }
}

/// An event other than traffic on the tunnel.
enum Event {
    Phase,
    /// The upstream is given up, or a doubt about it has begun or ended.
    Upstream,
    Ended(EndReason),
    /// A deadline may have passed.
    Look,
}

/// A tunnel that is about to start. It is counted from its creation, so that it is never untracked.
pub(crate) struct Tunnel {
    kind: UpgradeKind,
    idle: Duration,
    phases: watch::Receiver<Phase>,
    given_up: watch::Receiver<bool>,
    place: Rc<ConnectionGuard>,
    memory: Arc<MemoryAccount>,
    _work: Option<WorkGuard>,
    _as_open: CountGuard,
    _as_served: Option<TunnelClient>,
    /// Whether the tunnel opened during a drain.
    is_late: bool,
    opened: UpstreamGuard,
    live: Option<LiveRoom>,
}

impl Tunnel {
    pub(crate) fn new(
        ResponseFinalizer { core, context, outcome_key, .. }: &ResponseFinalizer,
        upstream: &Upstream,
        room: Option<RoomKey>,
        idle: Duration,
        kind: UpgradeKind,
    ) -> Self {
        context.waiting.memory.state.is_tunnel.store(true, Ordering::Relaxed);
        Self {
            _work: context.place.permit.share.begin(Work::Tunnel),
            kind,
            idle,
            phases: context.group.phases(),
            given_up: upstream.load.given_up.subscribe(),
            place: Rc::clone(&context.place),
            memory: Arc::clone(&context.waiting.memory),
            is_late: context.group.is_leaving(),
            _as_open: context.group.count(CounterKind::Tunnel),
            _as_served: outcome_key.map(|key| core.outcomes.open_tunnel(key.client)),
            opened: upstream.load.open(true),
            live: room.map(|room| {
                core.live.register(room, &upstream.name, Some(context.client.ip().to_canonical()))
            }),
        }
    }

    /// Takes over the request's place within the upstream's limit.
    pub(crate) fn inherit(&mut self, request: Option<&mut UpstreamGuard>) {
        self.opened.slot = request.and_then(|request| request.slot.take());
    }

    /// Copies bytes until the tunnel ends.
    #[allow(clippy::manual_async_fn, reason = "the future must not store its arguments twice")]
    pub(crate) fn run(
        mut self,
        client: OnUpgrade,
        upstream: Box<Http1Connection>,
    ) -> impl Future<Output = ()> {
        // An `async fn` would store its arguments twice, for as long as the tunnel is open.
        async move {
            let Some(mut copy) = Box::pin(self.connect(client, upstream)).await else { return };
            let ended = self.relay(&mut copy).await;
            drop(copy); // close both sockets before they stop counting
            metrics::counter!("twinsite_tunnels_ended_total", "why" => ended.as_str()).increment(1);
        }
    }

    /// Waits for the upgrade of the client's connection.
    async fn connect(&mut self, client: OnUpgrade, upstream: Box<Http1Connection>) -> Option<Relay> {
        let upgraded = async { Some((upstream.into_upgraded().await?, client.await.ok()?)) };
        let ((upstream, from_upstream), client) = tokio::select! {
            biased;
            both = upgraded => both?,
            () = cut_off(&mut self.phases) => return None,
            () = self.place.permit.share.revoked() => return None,
        };
        let Ok(Parts { io, read_buf, .. }) = client.downcast::<TokioIo<Http1ClientIo>>() else {
            tracing::error!("upgrade on an unknown connection type");
            return None;
        };
        let (client, from_client) = io.into_inner().into_parts(read_buf);
        Some(Relay {
            client,
            upstream,
            to_upstream: Direction::new(from_client),
            to_client: Direction::new(from_upstream),
            unsent: self.memory.charge(0),
            boundary: (self.kind == UpgradeKind::WebSocket).then(FrameBoundary::default),
            active: coarse_now(),
            holding_back: false,
            upwards_first: true,
            load: Arc::clone(&self.opened.load),
            in_room: self.live.as_ref().map(|live| Arc::clone(&live.close_signal)),
        })
    }

    /// Copies bytes, and then sends the close frame that the reason for the end requires.
    async fn relay(&mut self, copy: &mut Relay) -> EndReason {
        let ended = self.carry(copy).await;
        if let Some(goodbye) = ended.close_frame().filter(|_| self.kind == UpgradeKind::WebSocket) {
            tokio::select! {
                biased;
                () = cut_off(&mut self.phases) => {}
                // Boxed, so that an open tunnel does not reserve memory for its end.
                () = Box::pin(copy.send_close_frame(goodbye)) => {}
            }
        }
        ended
    }

    async fn carry(&mut self, copy: &mut Relay) -> EndReason {
        let mut leave_at = None;
        if let Some(ended) = self.phase_now(&mut leave_at) {
            return ended;
        }
        if self.is_late {
            leave_at = None; // this client has just been disconnected; it stays until the group closes
        }
        if *self.given_up.borrow_and_update() {
            return EndReason::UpstreamLost; // given up during the handshake
        }
        loop {
            let idle_at = Instant::now() + self.idle.saturating_sub(coarse_now().saturating_sub(copy.active));
            let wake_at = leave_at.map_or(idle_at, |leave_at: Instant| leave_at.min(idle_at));
            let event = {
                let event = pin!(async {
                    tokio::select! {
                        biased;
                        Ok(()) = self.phases.changed() => Event::Phase,
                        Ok(()) = self.given_up.changed() => Event::Upstream,
                        why = close_requested(self.live.as_ref()) => Event::Ended(EndReason::Left(why)),
                        () = self.place.permit.share.revoked() => Event::Ended(EndReason::Evicted),
                        () = self.memory.exceeded() => Event::Ended(EndReason::Evicted),
                        () = sleep_until(wake_at) => Event::Look,
                    }
                });
                tokio::select! {
                    biased;
                    done = poll_fn(|cx| copy.poll(cx)) => {
                        return if done.is_ok() { EndReason::Closed } else { EndReason::Broken };
                    }
                    event = poll_on_wake(event) => event,
                }
            };
            match event {
                Event::Phase => {
                    if let Some(ended) = self.phase_now(&mut leave_at) {
                        return ended;
                    }
                }
                Event::Upstream if *self.given_up.borrow_and_update() => return EndReason::UpstreamLost,
                Event::Upstream => copy.load.loss.follow_doubt(&copy.upstream),
                Event::Ended(ended) => return ended,
                Event::Look => {
                    if leave_at.is_some_and(|leave_at| Instant::now() >= leave_at) {
                        return EndReason::Moved;
                    }
                    if coarse_now() >= copy.active + self.idle {
                        return EndReason::Idle;
                    }
                }
            }
        }
    }

    /// Applies the group's phase to this tunnel. During a drain, tunnels close at random times, because each
    /// causes a handshake at another node.
    fn phase_now(&mut self, leave_at: &mut Option<Instant>) -> Option<EndReason> {
        match *self.phases.borrow_and_update() {
            Phase::Open | Phase::Draining(None) | Phase::Kept => *leave_at = None,
            Phase::Draining(Some(window)) => {
                *leave_at = Some(Instant::now() + window.mul_f64(fastrand::f64()));
            }
            Phase::Closed(CloseMode::Planned) => return Some(EndReason::Moved),
            Phase::Closed(CloseMode::Involuntary) => return Some(EndReason::Lost),
        }
        None
    }
}

async fn close_requested(live: Option<&LiveRoom>) -> CloseReason {
    match live {
        Some(live) => live.close_signal.wait().await,
        None => std::future::pending().await,
    }
}

/// The two connections of a tunnel and the data in transit between them.
struct Relay {
    client: ClientStream,
    upstream: Stream,
    to_upstream: Direction,
    to_client: Direction,
    /// Counts what the two ends have not read.
    unsent: Charge,
    /// The client's position in the frame stream; `None` for other protocols than WebSocket.
    boundary: Option<FrameBoundary>,
    /// Time of the last data from either side, by [`coarse_now`].
    active: Duration,
    /// Stop reading from the upstream once the client is at a frame boundary.
    holding_back: bool,
    /// Which direction has the first turn.
    upwards_first: bool,
    load: Arc<UpstreamLoad>,
    in_room: Option<Arc<CloseSignal>>,
}

impl Relay {
    /// Copies as much as possible. Ready when both directions are done.
    fn poll(&mut self, cx: &mut Waker<'_>) -> Poll<io::Result<()>> {
        let (mut sent, mut received) = (false, false);
        self.upwards_first = !self.upwards_first;
        let limit = self.unsent.account().read_limit();
        (self.to_upstream.read_limit, self.to_client.read_limit) = (limit, limit);
        let (up, down) = if self.upwards_first {
            let up = self.poll_up(cx, &mut sent);
            (up, self.poll_down(cx, &mut received))
        } else {
            let down = self.poll_down(cx, &mut received);
            (self.poll_up(cx, &mut sent), down)
        };
        self.unsent.set(self.to_upstream.held_bytes() + self.to_client.held_bytes());
        if sent || received {
            self.active = coarse_now();
        }
        if received {
            self.load.loss.received(self.active);
        }
        if let Some(in_room) = self.in_room.take_if(|_| self.to_upstream.read_ended) {
            in_room.client_left.store(true, Ordering::Relaxed);
        }
        match (up, down) {
            (Poll::Ready(Err(error)), _) | (_, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            (Poll::Ready(Ok(())), Poll::Ready(Ok(()))) => Poll::Ready(Ok(())),
            _ => Poll::Pending,
        }
    }

    fn poll_up(&mut self, cx: &mut Waker<'_>, moved: &mut bool) -> Poll<io::Result<()>> {
        self.to_upstream.poll(cx, &mut self.client, &mut self.upstream, moved, |_| true)
    }

    fn poll_down(&mut self, cx: &mut Waker<'_>, moved: &mut bool) -> Poll<io::Result<()>> {
        let (boundary, holding_back) = (&mut self.boundary, self.holding_back);
        self.to_client.poll(cx, &mut self.upstream, &mut self.client, moved, |bytes| {
            let Some(boundary) = boundary else { return true };
            boundary.take(bytes);
            !holding_back || !boundary.is_between_frames()
        })
    }

    fn is_between_frames(&self) -> bool {
        self.boundary.as_ref().is_some_and(FrameBoundary::is_between_frames) && self.to_client.is_empty()
    }

    /// Sends this close frame at a frame boundary, so that the client reconnects. Then waits briefly for the
    /// client to close, because a reset would overtake the frame.
    async fn send_close_frame(&mut self, close: [u8; 4]) {
        self.holding_back = true;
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
        let goodbye = async {
            self.client.write_all(&close).await?;
            self.client.flush().await?;
            self.client.shutdown().await?;
            let mut sink = [0; 512];
            while self.client.read(&mut sink).await? > 0 {}
            io::Result::Ok(())
        };
        let _unanswered = timeout(GOODBYE, goodbye).await;
    }
}

/// One direction: from a reader to a writer.
struct Direction {
    /// Bytes that were read and not yet written.
    rest: Bytes,
    /// Size of the last read, whose buffer `rest` keeps.
    last_read: usize,
    read_limit: Option<usize>,
    read_ended: bool,
    /// Whether TLS may still buffer written bytes.
    unflushed: bool,
    done: bool,
}

impl Direction {
    /// `first` was read ahead during the handshake.
    fn new(first: Bytes) -> Self {
        // Even an empty slice of the handshake buffer would keep that buffer alive as long as the tunnel.
        let rest = if first.is_empty() { Bytes::new() } else { first };
        Self {
            last_read: rest.len(),
            read_limit: None,
            rest,
            read_ended: false,
            unflushed: false,
            done: false,
        }
    }

    fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the memory of the data that waits here, and of its copy in TLS.
    fn held_bytes(&self) -> usize {
        if self.is_empty() && !self.unflushed { 0 } else { 2 * self.last_read }
    }

    /// Copies bytes as far as both sides allow. `wrote` receives the written bytes and returns whether to continue.
    fn poll(
        &mut self,
        cx: &mut Waker<'_>,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
        moved: &mut bool,
        mut wrote: impl FnMut(&[u8]) -> bool,
    ) -> Poll<io::Result<()>> {
        for _ in 0..STEPS_MAX {
            if self.done {
                return Poll::Ready(Ok(()));
            }
            if !self.is_empty() {
                let count = ready!(write(cx, writer, &self.rest))?;
                (*moved, self.unflushed) = (true, true);
                // An empty rest would keep its buffer.
                let is_all = count == self.rest.len();
                let taken = if is_all { std::mem::take(&mut self.rest) } else { self.rest.split_to(count) };
                if !wrote(&taken) && self.is_empty() {
                    return Poll::Pending; // the caller requested the pause and checks the state itself
                }
                continue;
            }
            if self.unflushed {
                ready!(Pin::new(&mut *writer).poll_flush(cx))?;
                self.unflushed = false;
            }
            if self.read_ended {
                ready!(Pin::new(&mut *writer).poll_shutdown(cx))?;
                self.done = true;
                continue;
            }
            let goes_on = read_and(cx, reader, self.read_limit, |cx, read| {
                self.pass_on(cx, read, writer, moved, &mut wrote)
            });
            if !ready!(goes_on)? && self.is_empty() {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes the bytes just read and buffers the remainder. Returns whether to continue.
    fn pass_on(
        &mut self,
        cx: &mut Waker<'_>,
        mut read: &[u8],
        writer: &mut (impl AsyncWrite + Unpin),
        moved: &mut bool,
        wrote: &mut impl FnMut(&[u8]) -> bool,
    ) -> Poll<io::Result<bool>> {
        (self.read_ended, self.last_read) = (read.is_empty(), read.len());
        *moved |= !read.is_empty();
        let mut goes_on = true;
        while !read.is_empty() {
            let Poll::Ready(written) = write(cx, writer, read) else {
                self.rest = Bytes::copy_from_slice(read);
                return Poll::Pending;
            };
            let (taken, left) = read.split_at(written?);
            self.unflushed = true;
            goes_on = wrote(taken);
            read = left;
        }
        Poll::Ready(Ok(goes_on))
    }
}

/// Writes at least one byte.
fn write(
    cx: &mut Waker<'_>,
    writer: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    match ready!(Pin::new(writer).poll_write(cx, bytes))? {
        0 => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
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
        fn poll_read(self: Pin<&mut Self>, _: &mut Waker<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            let room = buf.remaining();
            buf.initialize_unfilled().fill(0x5a);
            buf.advance(room);
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncWrite for EndlessStream {
        fn poll_write(self: Pin<&mut Self>, _: &mut Waker<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(Ok(buf.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Waker<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Waker<'_>) -> Poll<io::Result<()>> {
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
        let (mut moved, mut written) = (false, 0);
        let turn = direction.poll(
            &mut Waker::from_waker(&waker),
            &mut EndlessStream,
            &mut EndlessStream,
            &mut moved,
            |bytes| {
                written += bytes.len();
                true
            },
        );
        assert!(turn.is_pending() && moved);
        assert!(written > READ_BYTES && written < STEPS_MAX * READ_BYTES, "{written}");
        assert!(woken.0.load(Ordering::Relaxed), "there is more to do");
    }
}
