//! The timeouts of a client connection: for a request head, for idleness and for blocked writes.

use super::outbox::Outbox;
use crate::observe::guards::Guard;
use crate::runtime::memory::MemoryAccount;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Output that waits above the socket of HTTP/2, whose streams count their own: a frame, and half
/// the buffer of TLS.
const HTTP2_UNFLUSHED_BYTES: usize = 40 * 1024;

/// The state of a connection's input.
#[derive(Debug, Clone, Copy)]
enum Activity {
    /// No bytes have arrived since the last response, which ended at this time.
    Idle(Instant),
    /// The first bytes of a head have arrived. Its timeout starts only if the proxy must wait for
    /// the rest, which saves most requests a clock read.
    HeadBegins,
    /// A head has been incomplete since this time.
    Head(Instant),
    /// No timeout runs for the input.
    Busy,
}

/// The timeout state of a connection, shared between its stream, its requests and its watchdog.
#[derive(Debug)]
pub(crate) struct ClientTimeouts {
    created_at: Instant,
    /// Timeout for a request head. `idle` is the timeout between requests.
    head: Duration,
    idle: Duration,
    activity: Cell<Activity>,
    /// Requests in flight; HTTP/2 allows several.
    requests: Cell<u32>,
    /// Whether the protocol is HTTP/2, where incoming bytes need not start a request head. A
    /// connection without requests then keeps the idle timeout.
    is_framed: Cell<bool>,
    /// Whether the last request has got the head of a response that is no upgrade.
    has_response: Cell<bool>,
    /// Whether an HTTP/2 request has shown that the client is no browser.
    pub(super) is_program: Cell<bool>,
    /// Whether the proxy has sent anything.
    has_written: Cell<bool>,
    /// Time at which writes began to block, if they do.
    stalled_since: Cell<Option<Instant>>,
    /// How long writes may block. The request's route sets it, and it is at least `stall_min`.
    stall: Cell<Duration>,
    stall_min: Duration,
    /// Output that bypasses hyper. It is kept here, so that a connection needs only one shared
    /// allocation.
    pub(crate) outbox: Outbox,
    pub(crate) memory: Arc<MemoryAccount>,
    /// Bytes of responses that wait above the socket. A tunnel counts its own.
    pub(crate) unflushed: Cell<usize>,
}

impl ClientTimeouts {
    pub(super) fn new(head: Duration, idle: Duration, stall_min: Duration) -> Self {
        let created_at = Instant::now();
        Self {
            created_at,
            head,
            idle,
            activity: Cell::new(Activity::Head(created_at)),
            requests: Cell::new(0),
            is_framed: Cell::new(false),
            has_response: Cell::new(false),
            is_program: Cell::new(false),
            has_written: Cell::new(false),
            stalled_since: Cell::new(None),
            stall: Cell::new(idle),
            stall_min,
            outbox: Outbox::default(),
            memory: Arc::default(),
            unflushed: Cell::new(0),
        }
    }

    /// Returns the time by which a new connection must have sent its first head.
    pub(super) fn first_deadline(&self) -> Instant {
        self.created_at + self.head
    }

    /// Records that a complete request head has arrived.
    pub(crate) fn busy(&self) {
        self.requests.update(|count| count + 1);
        self.has_response.set(false);
        self.memory.state.has_request.store(true, Ordering::Relaxed);
        self.activity.set(Activity::Busy);
    }

    /// Records that the head of a response is final, and is no upgrade.
    pub(crate) fn begin_response(&self) {
        self.has_response.set(true);
    }

    /// Whether a response is running whose head can no longer ask the client to reconnect.
    pub(crate) fn is_responding(&self) -> bool {
        matches!(self.activity.get(), Activity::Busy) && self.has_response.get()
    }

    /// Records that a response has been sent.
    pub(crate) fn idle(&self, at: Instant) {
        self.requests.update(|count| count - 1);
        if self.requests.get() == 0 {
            let state = &self.memory.state;
            state.has_request.store(false, Ordering::Relaxed);
            self.activity.set(Activity::Idle(at));
        }
    }

    /// Records that the connection uses HTTP/2.
    pub(crate) fn set_framed(&self) {
        self.is_framed.set(true);
        self.unflushed.set(HTTP2_UNFLUSHED_BYTES);
    }

    /// Records that bytes have arrived. They end the idleness of HTTP/1.1.
    pub(super) fn got_input(&self) {
        if self.is_idle() && !self.is_framed.get() {
            self.activity.set(Activity::HeadBegins);
        }
    }

    /// Starts the timeout of an incomplete head. Call it when a read is pending.
    pub(super) fn await_input(&self) {
        if matches!(self.activity.get(), Activity::HeadBegins) {
            self.activity.set(Activity::Head(Instant::now()));
        }
    }

    /// Whether no bytes have arrived since the last response.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.activity.get(), Activity::Idle(_))
    }

    /// Whether the connection has been idle for at least `time`.
    pub(crate) fn is_idle_for(&self, time: Duration) -> bool {
        matches!(self.activity.get(), Activity::Idle(since) if since.elapsed() >= time)
    }

    /// Returns the time since the last response, or since the start of an unused connection. It is
    /// zero during a request.
    pub(crate) fn time_without_request(&self) -> Duration {
        match self.activity.get() {
            Activity::Idle(since) | Activity::Head(since) => since.elapsed(),
            Activity::HeadBegins | Activity::Busy => Duration::ZERO,
        }
    }

    /// Sets how long writes of the response may block.
    pub(crate) fn set_stall(&self, limit: Duration) {
        self.stall.set(limit);
    }

    /// Returns the age of the connection, if the proxy has sent anything on it.
    pub(crate) fn age_if_written(&self) -> Option<Duration> {
        self.has_written.get().then(|| self.created_at.elapsed())
    }

    /// Records a write, and whether it has blocked.
    pub(super) fn wrote(&self, stalls: bool) {
        self.has_written.set(true);
        let state = &self.memory.state;
        state.is_stalled.store(stalls, Ordering::Relaxed);

        if !stalls {
            self.stalled_since.set(None);
        } else if !self.is_stalled() {
            self.stalled_since.set(Some(Instant::now()));
        }
    }

    /// Whether the last write has blocked.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_since.get().is_some()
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
        (Instant::now() >= deadline).then_some(guard)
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
        let began = Instant::now();
        self.activity.set(Activity::Busy);

        let output = wait.await;
        let postponed_start = self.created_at + began.elapsed();
        self.activity.set(Activity::Head(postponed_start));
        output
    }

    /// Returns the time of the next check: the current deadline, or the earliest deadline that
    /// could be set meanwhile.
    pub(crate) fn next_check(&self) -> Instant {
        let soonest = Instant::now() + self.head.min(self.idle).min(self.stall_min);
        self.deadline().map_or(soonest, |it| it.min(soonest))
    }

    fn deadline(&self) -> Option<Instant> {
        // No head may stay without a timeout, even if its reader has not waited.
        self.await_input();

        let read_deadline = match self.activity.get() {
            Activity::Head(since) => Some(since + self.head),
            Activity::Idle(since) => Some(since + self.idle),
            Activity::HeadBegins | Activity::Busy => None,
        };
        let write_deadline = self.stalled_since.get().map(|it| it + self.stall.get());
        read_deadline.into_iter().chain(write_deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Returns the time until the current deadline.
    fn left(timeouts: &ClientTimeouts) -> Option<Duration> {
        Some(timeouts.deadline()? - Instant::now())
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_turn_does_not_count_towards_the_head_timeout() {
        let timeouts = ClientTimeouts::new(seconds(10), seconds(60), seconds(60));
        let began = Instant::now();

        sleep(seconds(4)).await;
        let wait = timeouts.without_head_timeout(sleep(seconds(30)));
        let (guard, ()) = tokio::join!(timeouts.expiry(), wait);
        assert_eq!((guard, began.elapsed()), (Guard::HeadTimeout, seconds(40)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_head_and_an_idle_connection_have_limits_of_their_own() {
        let timeouts = ClientTimeouts::new(seconds(10), seconds(75), seconds(5));
        assert_eq!(left(&timeouts), Some(seconds(10)), "the first head");

        timeouts.busy();
        assert_eq!(left(&timeouts), None, "a request takes its time");
        sleep(seconds(1_000)).await;
        timeouts.idle(Instant::now());
        assert_eq!(left(&timeouts), Some(seconds(75)));

        sleep(seconds(70)).await;
        for _ in 0..3 {
            timeouts.got_input();
            timeouts.await_input();
            sleep(seconds(3)).await;
        }
        assert_eq!(left(&timeouts), Some(seconds(1)), "dripping wins no time");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_idle_only_after_its_last_request() {
        let timeouts = ClientTimeouts::new(seconds(10), seconds(75), seconds(5));
        timeouts.set_framed();
        timeouts.busy();
        timeouts.busy();
        timeouts.idle(Instant::now());
        assert_eq!(left(&timeouts), None, "one is under way");

        timeouts.idle(Instant::now());
        assert_eq!(left(&timeouts), Some(seconds(75)));
        timeouts.got_input();
        assert_eq!(left(&timeouts), Some(seconds(75)), "a frame is no request");
    }

    #[tokio::test(start_paused = true)]
    async fn the_stall_timeout_starts_at_the_first_blocked_write() {
        let timeouts = ClientTimeouts::new(seconds(3_600), seconds(3_600), seconds(3));
        timeouts.busy();
        timeouts.set_stall(seconds(5));
        assert_eq!(left(&timeouts), None, "a request takes its time");
        assert!(
            timeouts.next_check() <= Instant::now() + seconds(3),
            "a shorter stall may begin immediately"
        );

        timeouts.wrote(true);
        sleep(seconds(2)).await;
        timeouts.wrote(true);
        assert_eq!(left(&timeouts), Some(seconds(3)), "no new period begins");

        timeouts.wrote(false);
        assert_eq!(left(&timeouts), None);
    }
}
