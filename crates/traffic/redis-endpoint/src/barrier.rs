//! Holds the reply to a write until the replicas have that write.
//!
//! When the primary has replied, the endpoint publishes a numbered *marker* there. Redis replicates
//! writes and messages in one order. So a replica that delivers a marker has every earlier write of
//! every connection. Any number of markers may be under way, and each names the replica that has it.
//! `WAIT` would block its connection for a round trip, and only counts replicas.

mod markers;

use crate::counts::{CommandCounters, add};
use crate::frame::Scanner;
use crate::outbox::Flush;
use crate::request::{Request, ServerTag, UNKNOWN_OUTCOME};
use crate::route::{BarrierRoute, ConnectedRoute, Permit, Route};
use crate::server_connection::{ServerConnection, no_answer};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use twinsite_model::{BarrierStall, BootTime, PrimaryToken};

/// Time for which a replica may keep a write waiting. The cluster then goes on without it.
const STALL_TIME: Duration = Duration::from_secs(1);
/// Additional time for the first connection to a replica, which takes several round trips.
const CONNECT_TIME: Duration = Duration::from_secs(1);

/// The server that has executed a write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) token: Option<PrimaryToken>,
    pub(crate) process: ServerTag,
}

/// A write that the primary has answered.
struct HeldWrite {
    request: Request,
    replies: Box<[u8]>,
    /// The connection on which the write may be repeated.
    connection: Weak<ServerConnection>,
    /// `None` if a hand-over has brought the write to the present primary.
    process: Option<ServerTag>,
    /// The first marker that covers it.
    marker: u64,
    since: Instant,
}

impl HeldWrite {
    /// Whether one of the replies is a count other than zero.
    fn reports_change(&self) -> bool {
        let mut replies = Scanner::of_answers().messages(&self.replies);
        replies.any(|reply| reply.starts_with(b":") && reply != b":0\r\n")
    }

    fn bytes(&self) -> usize {
        self.request.message.len() + self.replies.len()
    }
}

struct ReplicaProgress {
    /// The highest marker that it has delivered.
    marker: u64,
    /// Time before which its silence is no stall.
    judged_from: Instant,
}

/// The held writes of all connections.
pub(crate) struct Barrier {
    routes: RefCell<watch::Receiver<Route>>,
    clock: fn() -> BootTime,
    /// The latest route to the present primary.
    primary: RefCell<ConnectedRoute>,
    /// The previous primary, if the present one has all of its writes.
    continued: Cell<Option<PrimaryToken>>,
    replicas: RefCell<BTreeMap<SocketAddr, ReplicaProgress>>,
    /// In the order of their markers.
    held: RefCell<VecDeque<HeldWrite>>,
    held_bytes: Cell<usize>,
    /// The number of the next marker.
    next_marker: Cell<u64>,
    needs_marker: Notify,
    /// The markers that the primary has confirmed, with the time of each confirmation.
    published: RefCell<VecDeque<(u64, Instant)>>,
    /// The time at which the newest of them was sent. The primary has worked since then.
    primary_worked_at: Cell<Option<Instant>>,
    pub(crate) stall: watch::Sender<BarrierStall>,
    counters: Rc<CommandCounters>,
}

impl Barrier {
    pub(crate) fn new(
        mut routes: watch::Receiver<Route>,
        clock: fn() -> BootTime,
        counters: Rc<CommandCounters>,
    ) -> Self {
        let first = ConnectedRoute::new(&routes.borrow_and_update(), clock());
        let barrier = Self {
            routes: RefCell::new(routes),
            clock,
            primary: RefCell::new(first),
            continued: Cell::default(),
            replicas: RefCell::default(),
            held: RefCell::default(),
            held_bytes: Cell::default(),
            next_marker: Cell::new(1),
            needs_marker: Notify::new(),
            published: RefCell::default(),
            primary_worked_at: Cell::default(),
            stall: watch::Sender::default(),
            counters,
        };
        barrier.follow_replicas();
        barrier
    }

    fn with_terms<T>(&self, work: impl FnOnce(&BarrierRoute) -> T) -> Option<T> {
        Some(work(self.primary.borrow().permit()?.barrier.as_ref()?))
    }

    fn token(&self) -> Option<PrimaryToken> {
        Some(self.primary.borrow().permit()?.token)
    }

    /// Whether the replies to writes must go through [`Self::hold`].
    pub(crate) fn is_active(&self) -> bool {
        self.with_terms(|_| ()).is_some()
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    /// Takes a change of the route into account. A connection must call this before it acts on that
    /// route, so that repeated writes keep their order.
    #[inline]
    pub(crate) fn follow_route(&self) {
        if self.routes.borrow().has_changed().unwrap_or(false) {
            let route = self.routes.borrow_mut().borrow_and_update().clone();
            self.follow(&route);
        }
    }

    fn follow(&self, route: &Route) {
        let now = (self.clock)();
        let Route::To { under, .. } = route else {
            return self.primary.borrow_mut().follow(route, now);
        };

        let former = self.primary.replace(ConnectedRoute::new(route, now));
        if let Some(former) = former.permit()
            && Some(former.token) != self.token()
        {
            let has_all_writes = |next: &Permit| {
                next.follows(former) && next.barrier.as_ref().is_some_and(|it| it.has_all_writes)
            };
            let continues = under.as_ref().is_some_and(has_all_writes);
            self.continued.set(continues.then_some(former.token));
            self.change_primary(continues);
        }

        self.follow_replicas();
        self.release();
    }

    fn change_primary(&self, has_all_writes: bool) {
        self.published.take();
        self.primary_worked_at.take();
        if has_all_writes {
            for write in &mut *self.held.borrow_mut() {
                write.process = None;
                write.marker = self.next_marker.get();
            }
            return;
        }

        // The fate of these writes is that of commands whose replies were lost. But if a write has
        // changed nothing, its repetition may report that too.
        for mut write in self.take(|_| true).into_iter().rev() {
            write.request.may_have_run |= write.reports_change();
            match write.connection.upgrade() {
                Some(connection) if !write.request.once => connection.repeat(write.request),
                _ => self.fail_as_unknown(write.request),
            }
        }
    }

    fn follow_replicas(&self) {
        let wanted = self.with_terms(|terms| terms.replicas.clone());
        let wanted = wanted.unwrap_or_default();

        let mut replicas = self.replicas.borrow_mut();
        replicas.retain(|address, _| wanted.contains_key(address));
        for address in wanted.into_keys() {
            replicas.entry(address).or_insert_with(|| ReplicaProgress {
                marker: 0,
                judged_from: Instant::now() + CONNECT_TIME,
            });
        }
    }

    /// Keeps the replies to all commands of a request. The caller must follow with [`Self::release`].
    pub(crate) fn hold(
        &self,
        request: Request,
        replies: &[u8],
        origin: Origin,
        connection: Weak<ServerConnection>,
    ) {
        // Only a blocked command gets a reply after the next primary is named.
        let is_present = origin.token == self.token();
        if !is_present && origin.token != self.continued.get() {
            return self.fail_as_unknown(request);
        }

        let write = HeldWrite {
            request,
            replies: replies.into(),
            connection,
            process: is_present.then_some(origin.process),
            marker: self.next_marker.get(),
            since: Instant::now(),
        };
        add_bytes(&self.held_bytes, write.bytes().cast_signed());
        self.held.borrow_mut().push_back(write);
        self.needs_marker.notify_one();
    }

    /// Passes on the replies to the writes that every replica has. That needs a valid permit, because
    /// the cluster may have added a replica since.
    #[inline]
    pub(crate) fn release(&self) {
        let mut held = self.held.borrow_mut();
        if held.is_empty() || !self.primary.borrow().accepts_replies(self.clock) {
            return;
        }

        let replicas = self.replicas.borrow();
        let everywhere = replicas.values().map(|it| it.marker).min();
        let is_safe = |write: &HeldWrite| everywhere.is_none_or(|marker| write.marker <= marker);

        while let Some(mut write) = held.pop_front_if(|write| is_safe(write)) {
            let more_follow = held
                .front()
                .is_some_and(|next| is_safe(next) && next.request.is_same_read(&write.request));
            let flush = if more_follow {
                Flush::Later
            } else {
                Flush::Now
            };

            let commands = write.request.commands;
            add_bytes(&self.held_bytes, -write.bytes().cast_signed());
            add(&self.counters.answered, commands);
            write.request.answer_some(&write.replies, commands, flush);
        }
    }

    fn take(&self, is_taken: impl Fn(&HeldWrite) -> bool) -> VecDeque<HeldWrite> {
        let (taken, kept): (_, VecDeque<_>) = self.held.take().into_iter().partition(is_taken);
        self.held_bytes.set(kept.iter().map(HeldWrite::bytes).sum());
        self.held.replace(kept);
        taken
    }

    fn fail_as_unknown(&self, request: Request) {
        add(&self.counters.unknown, request.commands);
        request.fail(UNKNOWN_OUTCOME);
    }

    /// Fails the writes that have waited for `timeout`, unless their clients set their own limit.
    fn fail_overdue(&self, timeout: Duration) {
        let is_overdue = |write: &HeldWrite| write.since.elapsed() >= timeout;
        if !self.held.borrow().front().is_some_and(is_overdue) {
            return;
        }

        for write in self.take(|write| is_overdue(write) && !write.request.waits_without_limit()) {
            if write.request.once {
                self.fail_as_unknown(write.request);
            } else {
                add(&self.counters.unanswered, write.request.commands);
                write
                    .request
                    .fail(&no_answer("the replica has not confirmed the write"));
            }
        }
    }

    /// Returns the replicas that have had their time for the oldest write.
    ///
    /// A lost primary sends no marker either, and must not cost the replica its right to take over. So
    /// only the time counts in which the primary is known to have worked.
    fn find_stall(&self) -> Option<BarrierStall> {
        let oldest = self.held.borrow().front().map(|write| write.marker);
        let mut published = self.published.borrow_mut();
        published.retain(|(marker, _)| oldest.is_some_and(|oldest| *marker >= oldest));

        let (_, published_at) = *published.front()?;
        let worked_at = self.primary_worked_at.get()?;
        let is_stalled = |replica: &ReplicaProgress| {
            Some(replica.marker) < oldest
                && worked_at >= published_at.max(replica.judged_from) + STALL_TIME
                && worked_at.elapsed() < STALL_TIME
        };

        let replicas = self.replicas.borrow();
        let stalled = replicas.iter().filter(|(_, replica)| is_stalled(replica));
        let replicas: Vec<_> = stalled.map(|(address, _)| *address).collect();
        let version = self.with_terms(|terms| terms.version)?;
        (!replicas.is_empty()).then_some(BarrierStall { version, replicas })
    }
}

fn add_bytes(total: &Cell<usize>, change: isize) {
    total.set(total.get().saturating_add_signed(change));
}
