//! The clients of a live drill: new connections to the floating address, from the node that runs
//! the drill.
//!
//! They request the nodes' identity page, so they never reach a meeting server or leave a session
//! behind. Each connection also counts as a patient client's request: a failed attempt is retried
//! for as long as such a client waits.

use super::cluster::{ClientObservations, Probes};
use crate::http_client::{Failure, get_once};
use crate::http_client::{IDENTITY_PATH, REQUEST_TIMEOUT};
use crate::measure::{Kind, Recorder, Recording, ResponderIdentity, ResponseRecord};
use parking_lot::{Mutex, MutexGuard};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The pause between new connections.
const EVERY: Duration = Duration::from_millis(20);
/// Timeout of one attempt.
const ATTEMPT_MAX: Duration = Duration::from_millis(500);
/// Delay before a patient client retries.
const AGAIN: Duration = Duration::from_millis(20);
/// Maximum number of concurrent requests. Further requests are skipped, which shows as a gap if no
/// response arrives.
const AT_ONCE: usize = 128;

/// Clients that run until dropped.
pub struct HttpProbes {
    shared: Arc<LiveProbeState>,
    _stop: DropGuard,
}

struct LiveProbeState {
    to: Box<dyn Fn() -> Option<SocketAddr> + Send + Sync>,
    recorder: Recorder,
    tracker: Mutex<Tracker>,
}

impl HttpProbes {
    /// Starts probing. `to` returns the address for each attempt, because that of a name changes.
    /// Call it on a tokio runtime.
    pub fn start(to: impl Fn() -> Option<SocketAddr> + Send + Sync + 'static) -> Self {
        let tracker = Mutex::new(Tracker::new(Instant::now()));
        let shared = Arc::new(LiveProbeState {
            to: Box::new(to),
            recorder: Recorder::default(),
            tracker,
        });

        let stop = CancellationToken::new();
        let asking = probe_loop(Arc::clone(&shared));
        let stopped = stop.clone();
        tokio::spawn(async move { stopped.run_until_cancelled(asking).await });
        Self {
            shared,
            _stop: stop.drop_guard(),
        }
    }
}

impl Probes for HttpProbes {
    fn begin(&self) {
        self.shared.tracker().begin(Instant::now());
    }

    fn seen(&self) -> ClientObservations {
        self.shared.tracker().seen(Instant::now())
    }

    fn recording(&self) -> Recording {
        self.shared.recorder.recording()
    }
}

impl LiveProbeState {
    fn tracker(&self) -> MutexGuard<'_, Tracker> {
        self.tracker.lock()
    }

    /// Makes one attempt and records a response.
    async fn attempt(&self) -> Result<(), Failure> {
        let to = (self.to)().ok_or(Failure::Unanswered)?;
        let from = if to.is_ipv4() {
            IpAddr::from(Ipv4Addr::UNSPECIFIED)
        } else {
            IpAddr::from(Ipv6Addr::UNSPECIFIED)
        };

        let sent = Instant::now();
        let answer = get_once(from, to, IDENTITY_PATH, ATTEMPT_MAX).await?;
        let received = Instant::now();
        self.tracker().answered(received, answer.identity.clone());
        self.recorder.answer(ResponseRecord {
            kind: Kind::NewConnection,
            sent: Some(sent),
            received,
            identity: answer.identity,
            floating: true,
        });
        Ok(())
    }

    async fn request(self: Arc<Self>) {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let first = self.attempt().await;
        self.recorder.connect(first);
        self.tracker().connected(first);
        let Err(mut failure) = first else {
            return self.recorder.request_ok(false);
        };

        while Instant::now() < deadline {
            sleep(AGAIN).await;
            match self.attempt().await {
                Ok(()) => return self.recorder.request_ok(true),
                Err(again) => {
                    self.recorder.attempt_failed(again);
                    self.tracker().attempt_failed(again);
                    failure = again;
                }
            }
        }
        self.recorder.request_failed(failure);
        self.tracker().gave_up();
    }
}

async fn probe_loop(shared: Arc<LiveProbeState>) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let room = Arc::new(Semaphore::new(AT_ONCE));
    let mut due = Instant::now();
    loop {
        ticks.tick().await;
        shared.recorder.lag(due.elapsed());
        due = Instant::now() + EVERY;
        let Ok(place) = Arc::clone(&room).try_acquire_owned() else {
            continue;
        };
        let request = Arc::clone(&shared).request();
        tokio::spawn(async move {
            request.await;
            drop(place);
        });
    }
}

/// Keeps running counts, so that callers need not scan the whole recording.
#[derive(Debug)]
struct Tracker {
    last: Instant,
    longest: Duration,
    seen: ClientObservations,
}

impl Tracker {
    fn new(now: Instant) -> Self {
        Self {
            last: now,
            longest: Duration::ZERO,
            seen: ClientObservations::default(),
        }
    }

    /// Resets the counts. Keeps the identity of the last responder.
    fn begin(&mut self, now: Instant) {
        let newest = self.seen.newest.take();
        *self = Self {
            seen: ClientObservations {
                newest,
                ..ClientObservations::default()
            },
            ..Self::new(now)
        };
    }

    fn answered(&mut self, at: Instant, identity: Option<ResponderIdentity>) {
        self.longest = self.longest.max(at.saturating_duration_since(self.last));
        self.last = self.last.max(at);
        if let Some(identity) = identity {
            self.seen.newest = Some((at, identity));
        }
    }

    fn connected(&mut self, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.seen.ok += 1,
            Err(failure) => {
                self.seen.failed += 1;
                self.attempt_failed(failure);
            }
        }
    }

    fn attempt_failed(&mut self, failure: Failure) {
        match failure {
            Failure::Refused | Failure::Unanswered => self.seen.refused += 1,
            _ => self.seen.broken += 1,
        }
    }

    fn gave_up(&mut self) {
        self.seen.given_up += 1;
    }

    fn seen(&self, now: Instant) -> ClientObservations {
        let gap = self.longest.max(now.saturating_duration_since(self.last));
        ClientObservations {
            gap,
            ..self.seen.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_gap_is_the_longest_and_an_outage_counts_while_it_lasts() {
        let start = Instant::now();
        let mut tracker = Tracker::new(start);
        for at in [10, 20, 320, 330] {
            tracker.answered(start + at * MS, None);
        }
        assert_eq!(tracker.seen(start + 340 * MS).gap, 300 * MS);
        assert_eq!(tracker.seen(start + 800 * MS).gap, 470 * MS);

        // A late, out-of-order response does not change the gap.
        tracker.answered(start + 325 * MS, None);
        assert_eq!(tracker.seen(start + 340 * MS).gap, 300 * MS);

        tracker.begin(start + 1_000 * MS);
        assert_eq!(
            tracker.seen(start + 1_005 * MS),
            ClientObservations {
                gap: 5 * MS,
                ..ClientObservations::default()
            }
        );
    }

    #[test]
    fn attempts_are_counted_by_outcome() {
        let mut tracker = Tracker::new(Instant::now());
        for outcome in [Ok(()), Err(Failure::Refused), Err(Failure::Broken)] {
            tracker.connected(outcome);
        }
        tracker.attempt_failed(Failure::Unanswered);
        tracker.gave_up();

        let seen = tracker.seen(Instant::now());
        assert_eq!(
            (
                seen.ok,
                seen.failed,
                seen.refused,
                seen.broken,
                seen.given_up
            ),
            (1, 2, 2, 1, 1)
        );
    }

    #[tokio::test]
    async fn without_a_listener_the_gap_grows() {
        // Bound but not listening: connections are refused, and no other process can take the port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().ok();
        let probes = HttpProbes::start(move || address);
        probes.begin();

        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let seen = probes.seen();
            if seen.given_up > 0 {
                assert!(
                    seen.gap >= REQUEST_TIMEOUT && seen.refused > 2 && seen.ok == 0,
                    "{seen:?}"
                );
                break;
            }
            assert!(Instant::now() < deadline, "{seen:?}");
            sleep(20 * MS).await;
        }
    }
}
