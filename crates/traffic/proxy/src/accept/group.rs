//! The connections that came in at one address, which are drained and closed together.

use super::client_socket::FloatingSocket;
use super::lease_check::LeaseCheck;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use twinsite_model::FloatingIpName;

/// A handover that has not asked for sockets for this long has failed, or was cancelled.
const HANDOVER_SILENCE: Duration = Duration::from_secs(1);

/// How connections are closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseMode {
    /// A planned move. Clients are asked to reconnect.
    Planned,
    /// The lease is lost or about to be lost. No more bytes are sent.
    Involuntary,
}

/// Counts of open connections, requests and tunnels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConnectionCounts {
    /// Client connections, tunnels included.
    pub connections: u32,
    /// Requests in flight, until the last byte of the response.
    pub requests: u32,
    /// WebSocket tunnels.
    pub tunnels: u32,
    /// The requests whose response is an event stream. A drain does not wait for them, because they
    /// need not end.
    pub event_streams: u32,
}

impl std::iter::Sum for ConnectionCounts {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, next| Self {
            connections: sum.connections + next.connections,
            requests: sum.requests + next.requests,
            tunnels: sum.tunnels + next.tunnels,
            event_streams: sum.event_streams + next.event_streams,
        })
    }
}

/// The lifecycle phase of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Serving normally.
    Open,
    /// Finishing running requests. Existing tunnels are closed one by one over this time, if there
    /// is one.
    Draining(Option<Duration>),
    /// The connections outlive the address or the node. Requests and tunnels continue, and no
    /// connection gets a further request.
    Kept,
    /// Closing now.
    Closed(CloseMode),
}

/// A group of connections.
pub(crate) struct Group {
    /// The lease check; `None` at a node's own addresses.
    pub(crate) lease: Option<Arc<dyn LeaseCheck>>,
    phase: watch::Sender<Phase>,
    /// Whether responses ask clients to reconnect. It duplicates the phase, because reading the
    /// phase takes a lock.
    leaving: AtomicBool,
    /// Whether all sockets are bound to the relay. The owner's lease then covers their packets.
    is_detached: AtomicBool,
    /// The sockets of a floating IP. Closed ones are removed when the list has to grow.
    sockets: Mutex<Vec<FloatingSocket>>,
    /// Time at which a handover last asked for the sockets.
    listed_at: Mutex<Option<Instant>>,
    bound_sockets: AtomicU32,
    connections: AtomicU32,
    requests: AtomicU32,
    tunnels: AtomicU32,
    event_streams: AtomicU32,
    /// Notified when the last connection ends.
    ended: tokio::sync::Notify,
}

impl Group {
    pub(crate) fn new(lease: Option<Arc<dyn LeaseCheck>>) -> Arc<Self> {
        Arc::new(Self {
            lease,
            phase: watch::Sender::new(Phase::Open),
            leaving: AtomicBool::new(false),
            is_detached: AtomicBool::new(false),
            sockets: Mutex::default(),
            listed_at: Mutex::default(),
            bound_sockets: AtomicU32::new(0),
            connections: AtomicU32::new(0),
            requests: AtomicU32::new(0),
            tunnels: AtomicU32::new(0),
            event_streams: AtomicU32::new(0),
            ended: tokio::sync::Notify::new(),
        })
    }

    /// Returns the group's floating IP; `None` at a node's own addresses.
    pub(crate) fn floating_ip(&self) -> Option<&FloatingIpName> {
        self.lease.as_ref().map(|lease| lease.ip())
    }

    /// Whether traffic is still allowed.
    pub(crate) fn holds(&self) -> bool {
        self.is_detached.load(Ordering::Acquire)
            || self.lease.as_ref().is_none_or(|lease| lease.holds())
    }

    /// Fails if traffic is no longer allowed.
    pub(crate) fn check_lease(&self) -> io::Result<()> {
        if self.holds() {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the lease for this address has ended",
        ))
    }

    pub(crate) fn register(&self, socket: FloatingSocket) {
        let mut sockets = self.sockets.lock();
        if sockets.len() == sockets.capacity() {
            sockets.retain(|it| it.socket.is_open());
            let open = sockets.len();
            sockets.reserve(open);
        }
        sockets.push(socket);
    }

    /// Returns the open sockets that are not bound to the relay.
    pub(crate) fn unbound_sockets(&self) -> Vec<FloatingSocket> {
        *self.listed_at.lock() = Some(Instant::now());
        let mut sockets = self.sockets.lock();
        sockets.retain(|it| it.socket.is_unbound());
        sockets.clone()
    }

    /// Whether a handover will soon bind every open socket.
    pub(crate) fn is_in_handover(&self) -> bool {
        self.listed_at
            .lock()
            .is_some_and(|at| at.elapsed() < HANDOVER_SILENCE)
            && !matches!(self.phase(), Phase::Closed(_))
    }

    /// Ends the lease check, if every connection's socket is bound. No connection may join the
    /// group meanwhile.
    pub(crate) fn detach(&self) -> bool {
        // In this order, a connection that ends in between cannot hide an unbound one.
        let connections = self.connections.load(Ordering::Acquire);
        let is_bound = self.bound_sockets.load(Ordering::Acquire) >= connections;
        self.is_detached.store(is_bound, Ordering::Release);
        is_bound
    }

    /// Ends the lease check of connections whose address stays at this host.
    pub(crate) fn detach_in_place(&self) {
        self.is_detached.store(true, Ordering::Release);
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.leaving.store(phase != Phase::Open, Ordering::Release);
        self.phase.send_replace(phase);
    }

    pub(crate) fn phases(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Whether clients should reconnect.
    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Acquire)
    }

    pub(crate) fn load(&self) -> ConnectionCounts {
        ConnectionCounts {
            connections: self.connections.load(Ordering::Acquire),
            requests: self.requests.load(Ordering::Acquire),
            tunnels: self.tunnels.load(Ordering::Acquire),
            event_streams: self.event_streams.load(Ordering::Acquire),
        }
    }

    /// Waits until all connections have ended.
    pub(crate) async fn empty(&self) {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if self.connections.load(Ordering::Acquire) == 0 {
                return;
            }
            ended.await;
        }
    }

    pub(crate) fn count(self: &Arc<Self>, kind: CounterKind) -> CountGuard {
        self.counter(kind).fetch_add(1, Ordering::AcqRel);
        CountGuard {
            group: Arc::clone(self),
            kind,
        }
    }

    const fn counter(&self, kind: CounterKind) -> &AtomicU32 {
        match kind {
            CounterKind::Connection => &self.connections,
            CounterKind::BoundSocket => &self.bound_sockets,
            CounterKind::Request => &self.requests,
            CounterKind::Tunnel => &self.tunnels,
            CounterKind::EventStream => &self.event_streams,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CounterKind {
    Connection,
    BoundSocket,
    Request,
    Tunnel,
    EventStream,
}

/// Holds one unit of a group's counter until dropped.
pub(crate) struct CountGuard {
    group: Arc<Group>,
    kind: CounterKind,
}

impl CountGuard {
    /// Also counts this request as an event stream.
    pub(crate) fn mark_event_stream(&mut self) {
        if self.kind == CounterKind::Request {
            self.kind = CounterKind::EventStream;
            self.group.event_streams.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        let before = self.group.counter(self.kind).fetch_sub(1, Ordering::AcqRel);
        if self.kind == CounterKind::EventStream {
            self.group.requests.fetch_sub(1, Ordering::AcqRel);
        }
        if before == 1 && self.kind == CounterKind::Connection {
            self.group.ended.notify_waiters();
        }
    }
}

/// Waits until a connection that is still starting must close. A planned close allows a short grace
/// period, because the request may be in transit.
pub(crate) async fn is_closed(phases: &mut watch::Receiver<Phase>) {
    let closed = phases
        .wait_for(|phase| matches!(phase, Phase::Closed(_)))
        .await
        .map(|phase| *phase);
    match closed {
        Ok(Phase::Closed(CloseMode::Planned)) => {
            tokio::select! {
                biased;
                () = cut_off(phases) => {}
                () = sleep(CLOSE_GRACE_PERIOD) => {}
            }
        }
        Ok(_) => {}
        Err(_) => std::future::pending().await, // the group outlives its connections
    }
}

/// Waits for an involuntary close, after which not even a close frame may be sent.
pub(crate) async fn cut_off(phases: &mut watch::Receiver<Phase>) {
    if phases
        .wait_for(|phase| *phase == Phase::Closed(CloseMode::Involuntary))
        .await
        .is_err()
    {
        std::future::pending::<()>().await; // the group outlives its connections
    }
}

/// Grace period for a response in flight when its connection is closed.
pub(crate) const CLOSE_GRACE_PERIOD: Duration = Duration::from_millis(100);
