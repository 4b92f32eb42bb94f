//! Tunnels for WebSockets, other upgrades and TCP routes. A tunnel copies bytes in both directions
//! until both sides have closed, both are idle, or this node must close it.
//!
//! The tunnels to an upstream must close when it is dead and has alternatives, was removed, or is
//! no longer the primary. A room's tunnels are asked to close when the room moves, so that its
//! clients meet again.

mod copy;
mod delivery;
mod frames;
mod send_queue;
pub(crate) mod tcp;
pub(crate) mod upgrade;

use crate::accept::client_stream::ClientStream;
use crate::accept::fair_share::WorkGuard;
use crate::accept::group::{CloseMode, CountGuard, CounterKind, Phase, cut_off};
use crate::balance::live_rooms::{CloseReason, LiveRoom};
use crate::closing::Work;
use crate::observe::guards::Guard;
use crate::observe::outcomes::TunnelClient;
use crate::respond::finish::ResponseFinalizer;
use crate::route::table::{Session, Upstream, UpstreamGuard};
use crate::runtime::context::{ConnectionGuard, Context};
use crate::runtime::memory::MemoryAccount;
use crate::runtime::poll_on_wake::poll_on_wake;
use crate::runtime::timers::coarse_now;
use bytes::Bytes;
use copy::Relay;
use frames::{GOING_AWAY, SERVICE_RESTART};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use twinsite_connector::Stream;
use twinsite_model::RoomKey;
use upgrade::UpgradeKind;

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
    /// The node is full, and this client has the most connections. Or the client holds too much
    /// memory.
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

    fn count(self) {
        metrics::counter!("twinsite_tunnels_ended_total", "why" => self.as_str()).increment(1);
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
    Timer,
}

/// A tunnel that is about to start. It is counted from its creation, so that it is never untracked.
pub(crate) struct Tunnel {
    is_websocket: bool,
    idle_timeout: Duration,
    phases: watch::Receiver<Phase>,
    given_up: watch::Receiver<bool>,
    guard: Rc<ConnectionGuard>,
    memory: Arc<MemoryAccount>,
    _work: Option<WorkGuard>,
    _as_open: CountGuard,
    _as_served: Option<TunnelClient>,
    /// Whether the tunnel opened during a drain.
    opened_in_drain: bool,
    opened: UpstreamGuard,
    live: Option<LiveRoom>,
}

/// The tunnel of an upgrade, until the client has got its 101 response.
pub(crate) struct PendingTunnel {
    tunnel: Tunnel,
    /// The upstream's stream, and the bytes that were read ahead from it.
    upstream: (Stream, Bytes),
}

impl PendingTunnel {
    pub(crate) fn new(tunnel: Tunnel, upstream: (Stream, Bytes)) -> Box<Self> {
        Box::new(Self { tunnel, upstream })
    }

    /// Starts copying, in a small task of its own. The connection's task has memory reserved for
    /// serving HTTP, which its end frees.
    pub(crate) fn start(self: Box<Self>, client: (ClientStream, Bytes)) {
        let Self {
            mut tunnel,
            upstream,
        } = *self;
        let mut copy = Relay::new(&tunnel, client, upstream);

        tokio::task::spawn_local(async move {
            let ended = tunnel.carry(&mut copy, None).await;
            tunnel.announce_end(&mut copy, ended).await;

            drop(copy); // close both sockets before they stop counting
            ended.count();
        });
    }
}

impl Tunnel {
    fn new(context: &Context, upstream: &Upstream, idle_timeout: Duration) -> Self {
        context
            .timeouts
            .memory
            .state
            .is_tunnel
            .store(true, Ordering::Relaxed);

        Self {
            _work: context.guard.permit.share.begin(Work::Tunnel),
            is_websocket: false,
            idle_timeout,
            phases: context.group.phases(),
            given_up: upstream.load.given_up.subscribe(),
            guard: Rc::clone(&context.guard),
            memory: Arc::clone(&context.timeouts.memory),
            opened_in_drain: context.group.is_leaving(),
            _as_open: context.group.count(CounterKind::Tunnel),
            _as_served: None,
            opened: upstream.load.open(true),
            live: None,
        }
    }

    /// Creates the tunnel that follows an HTTP request.
    pub(crate) fn of_upgrade(
        ResponseFinalizer {
            core,
            context,
            outcome_key,
            ..
        }: &ResponseFinalizer,
        upstream: &Upstream,
        room: Option<RoomKey>,
        idle_timeout: Duration,
        kind: UpgradeKind,
    ) -> Self {
        let client = Some(context.client.ip().to_canonical());
        Self {
            is_websocket: kind == UpgradeKind::WebSocket,
            _as_served: outcome_key.map(|key| core.outcomes.open_tunnel(key.client)),
            live: room.map(|room| core.live.register(room, &upstream.name, client)),
            ..Self::new(context, upstream, idle_timeout)
        }
    }

    /// Takes over the request's place within the upstream's limit.
    pub(crate) fn inherit_slot(&mut self, request: Option<&mut UpstreamGuard>) {
        self.opened.slot = request.and_then(|request| request.slot.take());
    }

    /// Sends the close frame that the reason for the end requires, if any.
    async fn announce_end(&mut self, copy: &mut Relay, ended: EndReason) {
        if self.is_websocket
            && let Some(frame) = ended.close_frame()
        {
            tokio::select! {
                biased;
                () = cut_off(&mut self.phases) => {}
                // Boxed, so that an open tunnel does not reserve memory for its end.
                () = Box::pin(copy.send_close_frame(frame)) => {}
            }
        }
    }

    /// Copies bytes until both sides close, or an event ends the tunnel.
    ///
    /// After an event, the caller must end the connections, for example with a close frame or a
    /// reset.
    async fn carry(&mut self, copy: &mut Relay, mut session: Option<&mut Session>) -> EndReason {
        // The time at which a drain closes this tunnel, if there is one. `apply_phase` sets or
        // clears it, and returns a reason if the group has closed.
        let mut drain_deadline = None;
        if let Some(ended) = self.apply_phase(&mut drain_deadline) {
            return ended;
        }

        if self.opened_in_drain {
            // This client may be reconnecting because the drain has closed its previous tunnel. The
            // new one stays until the group closes, so that the client is not disconnected again
            // and again.
            drain_deadline = None;
        }
        if *self.given_up.borrow_and_update() {
            return EndReason::UpstreamLost; // given up during the handshake
        }

        loop {
            // `copy.active` is the time of the last data. It comes from the cheaper coarse clock,
            // so the idle deadline must be converted for the timer.
            let silence = coarse_now().saturating_sub(copy.active);
            let idle_at = Instant::now() + self.idle_timeout.saturating_sub(silence);
            let wake_at = drain_deadline.map_or(idle_at, |at: Instant| at.min(idle_at));

            // Traffic wakes this task often. `poll_on_wake` polls the rare events only when one of
            // them has caused the wake-up.
            let is_session = session.is_some();
            let event = {
                let event = pin!(async {
                    tokio::select! {
                        biased;
                        Ok(()) = self.phases.changed() => Event::Phase,
                        Ok(()) = self.given_up.changed() => Event::Upstream,
                        why = end_requested(self.live.as_ref(), session.as_deref_mut()) => {
                            Event::Ended(why)
                        }
                        () = self.guard.permit.share.revoked() => Event::Ended(EndReason::Evicted),
                        () = self.memory.exceeded() => Event::Ended(EndReason::Evicted),
                        () = sleep_until(wake_at) => Event::Timer,
                    }
                });

                let mut event = poll_on_wake(event);
                let copy = &mut *copy;
                poll_fn(move |cx| {
                    // A deposed server must get no further byte, so a session's events come first.
                    if is_session && let ready @ Poll::Ready(_) = Pin::new(&mut event).poll(cx) {
                        return ready;
                    }

                    match copy.poll(cx) {
                        Poll::Ready(Ok(())) => Poll::Ready(Event::Ended(EndReason::Closed)),
                        Poll::Ready(Err(_)) => Poll::Ready(Event::Ended(EndReason::Broken)),
                        Poll::Pending => Pin::new(&mut event).poll(cx),
                    }
                })
                .await
            };

            match event {
                Event::Phase => {
                    if let Some(ended) = self.apply_phase(&mut drain_deadline) {
                        return ended;
                    }
                }
                Event::Upstream if *self.given_up.borrow_and_update() => {
                    return EndReason::UpstreamLost;
                }
                // The channel also signals when health probes begin or cease to fail at connecting.
                // Meanwhile, TCP keep-alives on this socket tell a busy upstream from a dead one.
                Event::Upstream => copy.load.loss.follow_doubt(&copy.upstream),
                Event::Ended(EndReason::Evicted) => {
                    Guard::Evicted.record(None);
                    return EndReason::Evicted;
                }
                Event::Ended(ended) => return ended,
                // Traffic does not reset the timer, so both deadlines are checked again.
                Event::Timer => {
                    if drain_deadline.is_some_and(|at| Instant::now() >= at) {
                        return EndReason::Moved;
                    }
                    if coarse_now() >= copy.active + self.idle_timeout {
                        Guard::IdleTunnel.record(None);
                        return EndReason::Idle;
                    }
                }
            }
        }
    }

    /// Applies the group's phase to this tunnel. During a drain, tunnels close at random times,
    /// because each causes a handshake at another node.
    fn apply_phase(&mut self, drain_deadline: &mut Option<Instant>) -> Option<EndReason> {
        match *self.phases.borrow_and_update() {
            Phase::Open | Phase::Draining(None) | Phase::Kept => *drain_deadline = None,
            Phase::Draining(Some(window)) => {
                *drain_deadline = Some(Instant::now() + window.mul_f64(fastrand::f64()));
            }
            Phase::Closed(CloseMode::Planned) => return Some(EndReason::Moved),
            Phase::Closed(CloseMode::Involuntary) => return Some(EndReason::Lost),
        }
        None
    }
}

/// Waits until a WebSocket's room or a TCP route's rules end the tunnel. A tunnel has at most one
/// of the two, so both waits share their memory.
async fn end_requested(live: Option<&LiveRoom>, session: Option<&mut Session>) -> EndReason {
    if let Some(live) = live {
        return EndReason::Left(live.close_signal.wait().await);
    }
    if let Some(session) = session {
        session.revoked().await;
        return EndReason::UpstreamLost;
    }
    std::future::pending().await
}
