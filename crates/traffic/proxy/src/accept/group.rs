//! The connections that came in at one address, which are drained and closed together.

use super::lease_check::LeaseCheck;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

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
    /// The requests whose response is an event stream. A drain does not wait for them, because they need not end.
    pub event_streams: u32,
}

/// The lifecycle phase of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Serving normally.
    Open,
    /// Finishing running requests. Existing tunnels are closed one by one over this time, if there is one.
    Draining(Option<Duration>),
    /// Closing now.
    Closed(CloseMode),
}

/// A group of connections.
pub(crate) struct Group {
    /// The lease check; `None` at a node's own addresses.
    pub(crate) authority: Option<Arc<dyn LeaseCheck>>,
    phase: watch::Sender<Phase>,
    /// Whether responses ask clients to reconnect. It duplicates the phase, because reading the phase takes a lock.
    leaving: AtomicBool,
    connections: AtomicU32,
    requests: AtomicU32,
    tunnels: AtomicU32,
    event_streams: AtomicU32,
    /// Notified when the last connection ends.
    ended: tokio::sync::Notify,
}

impl Group {
    pub(crate) fn new(authority: Option<Arc<dyn LeaseCheck>>) -> Arc<Self> {
        Arc::new(Self {
            authority,
            phase: watch::Sender::new(Phase::Open),
            leaving: AtomicBool::new(false),
            connections: AtomicU32::new(0),
            requests: AtomicU32::new(0),
            tunnels: AtomicU32::new(0),
            event_streams: AtomicU32::new(0),
            ended: tokio::sync::Notify::new(),
        })
    }

    /// Whether traffic is still allowed.
    pub(crate) fn holds(&self) -> bool {
        self.authority.as_ref().is_none_or(|authority| authority.holds())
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

    pub(crate) fn count(self: &Arc<Self>, what: CounterKind) -> CountGuard {
        self.counter(what).fetch_add(1, Ordering::AcqRel);
        CountGuard { group: Arc::clone(self), what }
    }

    const fn counter(&self, what: CounterKind) -> &AtomicU32 {
        match what {
            CounterKind::Connection => &self.connections,
            CounterKind::Request => &self.requests,
            CounterKind::Tunnel => &self.tunnels,
            CounterKind::EventStream => &self.event_streams,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CounterKind {
    Connection,
    Request,
    Tunnel,
    EventStream,
}

/// Holds one unit of a group's counter until dropped.
pub(crate) struct CountGuard {
    group: Arc<Group>,
    what: CounterKind,
}

impl CountGuard {
    /// Also counts this request as an event stream.
    pub(crate) fn mark_event_stream(&mut self) {
        if self.what == CounterKind::Request {
            self.what = CounterKind::EventStream;
            self.group.event_streams.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        let before = self.group.counter(self.what).fetch_sub(1, Ordering::AcqRel);
        if self.what == CounterKind::EventStream {
            self.group.requests.fetch_sub(1, Ordering::AcqRel);
        }
        if before == 1 && self.what == CounterKind::Connection {
            self.group.ended.notify_waiters();
        }
    }
}

/// Waits until a connection that is still starting must close. A planned close allows a short grace period,
/// because the request may be in transit.
pub(crate) async fn is_closed(phases: &mut watch::Receiver<Phase>) {
    let closed = phases.wait_for(|phase| matches!(phase, Phase::Closed(_))).await.map(|phase| *phase);
    match closed {
        Ok(Phase::Closed(CloseMode::Planned)) => {
            tokio::select! {
                biased;
                () = cut_off(phases) => {}
                () = sleep(LAST_BYTES) => {}
            }
        }
        Ok(_) => {}
        Err(_) => std::future::pending().await, // the group outlives its connections
    }
}

/// Waits for an involuntary close, after which not even a close frame may be sent.
pub(crate) async fn cut_off(phases: &mut watch::Receiver<Phase>) {
    if phases.wait_for(|phase| *phase == Phase::Closed(CloseMode::Involuntary)).await.is_err() {
        std::future::pending::<()>().await; // the group outlives its connections
    }
}

/// Grace period for a response in flight when its connection is closed.
pub(crate) const LAST_BYTES: Duration = Duration::from_millis(100);
