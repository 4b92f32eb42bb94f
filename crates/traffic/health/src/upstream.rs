//! Probes of the meeting instances.

use crate::check::{Checker, Failure, FailureKind};
use crate::external::FailedProbe;
use crate::rise_fall::RiseFallCounter;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_connector::{ConnectTarget, Connector, LocalShortage};
use twinsite_model::dial::DialMap;
use twinsite_model::spec::{HealthSpec, HumanDuration, ProbeOverrides, UpstreamSpec};
use twinsite_model::{SharedMap, UpstreamName};

/// While the status is unknown or in doubt, probes run this many times faster, unless they are
/// [patient](Probe::is_patient).
const DOUBT_FACTOR: u32 = 4;
/// Time for which an acknowledgement shows that an upstream lives. Keep-alives ask for one each
/// second.
const ACKNOWLEDGEMENT_AGE_MAX: Duration = Duration::from_secs(2);
/// Time within which every open connection to a living upstream acknowledges a keep-alive, and the
/// node reads that.
const KEEP_ALIVE_ANSWERED: Duration = Duration::from_millis(1_150);
/// Maximum length of a published detail, in bytes.
const DETAIL_BYTES_MAX: usize = 160;
/// Beginning of the detail of an upstream that this node has ejected.
const EJECTED: &str = "ejected for failed requests; ";
/// Maximum number of concurrent probes. Each takes a descriptor from the proxy's clients.
const CONCURRENT_MAX: usize = 1_024;
/// Longest time between the first probes of two new upstreams. A few upstreams thus get their
/// status immediately.
const SPACING_MAX: Duration = Duration::from_millis(5);

/// An upstream to probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamTarget {
    pub name: UpstreamName,
    /// Connection settings.
    pub target: ConnectTarget,
    /// Probe settings specific to this upstream.
    pub overrides: ProbeOverrides,
}

impl UpstreamTarget {
    /// Creates the target for an upstream of the specification.
    pub fn of(spec: &UpstreamSpec) -> Self {
        Self {
            name: spec.name.clone(),
            target: ConnectTarget::of(spec),
            overrides: spec.probe_overrides(),
        }
    }
}

/// The health of an upstream as this node sees it. Receivers are not notified if only the times
/// change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthStatus {
    /// Whether the upstream is healthy.
    pub healthy: bool,
    /// Whether the last `fall` probes could not reach it.
    pub gone: bool,
    /// Whether the newest probe failed in a way that a full accept queue explains. See
    /// [`UpstreamProbes::record_acknowledgement`].
    pub may_be_busy: bool,
    /// Whether the upstream's host has not even refused the newest probe.
    pub is_host_silent: bool,
    /// Human-readable result of the newest probe. Equal causes have equal text.
    pub detail: String,
    /// Time of the newest probe result.
    pub probed_at: Instant,
    /// Time of the last response, good or bad; before the first one, the start of the probes.
    pub responded_at: Instant,
    /// How the probes fail; `None` for a healthy upstream.
    pub failure: Option<HealthFailure>,
    /// The failures since the last successful probe, also before they change `healthy`.
    pub streak: Option<FailureStreak>,
}

/// Consecutive failed probes. A *denial* is a complete response that reports a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailureStreak {
    /// Time of the first failure.
    pub since: Instant,
    /// Number of denials.
    pub denials: u32,
    /// Whether that number has reached `fall`.
    pub is_denied: bool,
    /// Whether the newest failure is a denial.
    pub ends_with_denial: bool,
    /// Time after the first failure for which the settings ask to keep a running upstream.
    pub patience: Duration,
}

impl FailureStreak {
    fn extend(before: Option<Self>, failure: &Failure, fall: u32, patience: Duration) -> Self {
        let denials = before
            .map_or(0, |it| it.denials)
            .saturating_add(failure.is_denial.into());
        Self {
            since: before.map_or_else(Instant::now, |it| it.since),
            denials,
            is_denied: denials >= fall,
            ends_with_denial: failure.is_denial,
            patience,
        }
    }
}

/// How the probes of an unhealthy upstream fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthFailure {
    /// Whether the upstream was running at the last failed probe.
    pub is_reached: bool,
    /// The status from 300 to 499 with which the upstream rejected that probe.
    pub rejection: Option<u16>,
    /// Time from the start of the first failed probe until the upstream counted as unhealthy.
    pub detection: Duration,
}

/// The health status of each upstream. An upstream is absent until it has been probed often enough.
pub type HealthStatuses = SharedMap<UpstreamName, HealthStatus>;

/// Probes every upstream until dropped.
pub struct UpstreamProbes {
    connector: Arc<Connector>,
    seed: u64,
    shared: Arc<ProberState>,
    running: Mutex<BTreeMap<UpstreamName, ProbeHandle>>,
}

/// State that all probes share.
struct ProberState {
    opinions: watch::Sender<HealthStatuses>,
    /// Number of targets.
    targets: AtomicUsize,
    slots: Semaphore,
    ejected: Mutex<BTreeSet<UpstreamName>>,
    port_shortages: AtomicU64,
}

impl ProberState {
    fn ejected(&self) -> MutexGuard<'_, BTreeSet<UpstreamName>> {
        self.ejected.lock()
    }
}

/// All nodes at an upstream's site have just stopped responding.
#[derive(Debug, Clone, Copy)]
pub struct SiteSilence {
    /// Time at which the unanswered pings were sent.
    pub since: Instant,
    /// Time within which a living host at that site accepts a connection.
    pub connect_timeout: Duration,
}

/// The evidence of real traffic about one upstream.
#[derive(Default)]
struct Signals {
    suspect: Notify,
    site_silence: watch::Sender<Option<SiteSilence>>,
    /// Time at which an open connection last acknowledged a packet.
    acknowledged_at: Mutex<Option<Instant>>,
}

struct ProbeHandle {
    target: UpstreamTarget,
    health: Arc<HealthSpec>,
    signals: Arc<Signals>,
    _stop: DropGuard,
}

impl UpstreamProbes {
    /// Creates the prober, with no targets yet. `seed` gives each node its own jitter.
    pub fn start(dial: DialMap, seed: u64) -> Self {
        let shared = ProberState {
            opinions: watch::Sender::default(),
            targets: AtomicUsize::new(0),
            slots: Semaphore::new(CONCURRENT_MAX),
            ejected: Mutex::default(),
            port_shortages: AtomicU64::new(0),
        };
        Self {
            connector: Arc::new(Connector::for_probes(dial)),
            seed,
            shared: Arc::new(shared),
            running: Mutex::default(),
        }
    }

    /// Replaces the targets. An unchanged target keeps its running probe. If only the settings of
    /// its probe change, it keeps its status until the new probe contradicts that. New probes start
    /// in the order of the targets, spread over the interval.
    pub fn configure(&self, health: &HealthSpec, targets: Vec<UpstreamTarget>) {
        let mut running = self.running();
        let wanted: BTreeMap<_, _> = targets
            .iter()
            .map(|target| (&target.name, target))
            .collect();
        let mut outdated = Vec::new();
        running.retain(|name, probe| {
            let new = wanted
                .get(name)
                .filter(|new| new.target == probe.target.target);
            outdated.extend(new.is_none().then(|| name.clone()));
            new.is_some_and(|new| **new == probe.target)
                && *probe.health == health.with_timings(&probe.target.overrides)
        });

        self.shared.opinions.send_if_modified(|opinions| {
            outdated
                .iter()
                .filter_map(|name| opinions.remove(name))
                .count()
                > 0
        });
        self.shared.targets.store(targets.len(), Ordering::Relaxed);

        let interval = health.interval_for(targets.len());
        let common = Arc::new(health.clone());
        let new: Vec<_> = targets
            .into_iter()
            .filter(|target| !running.contains_key(&target.name))
            .collect();

        let spacing = interval.div_f64(new.len().max(1) as f64).min(SPACING_MAX);
        let mut first = Instant::now();

        for target in new {
            let health = if target.overrides.has_timings() {
                Arc::new(common.with_timings(&target.overrides))
            } else {
                Arc::clone(&common)
            };

            let stop = CancellationToken::new();
            let signals = Arc::<Signals>::default();
            let settings = health.probe_with(&target.overrides);
            let probe = Probe {
                name: target.name.clone(),
                checker: Checker::new(
                    Arc::clone(&self.connector),
                    target.target.clone(),
                    settings,
                    &health,
                ),
                health: Arc::clone(&health),
                is_patient: target.overrides.interval.is_some()
                    || common.interval.0 > HealthSpec::default().interval.0,
                shared: Arc::clone(&self.shared),
                signals: Arc::clone(&signals),
                random: fastrand::Rng::with_seed(self.seed ^ name_number(&target.name)),
                stop: stop.clone(),
            };
            tokio::spawn(stop.clone().run_until_cancelled_owned(probe.run(first)));
            first += spacing;

            let handle = ProbeHandle {
                target,
                health: Arc::clone(&health),
                signals,
                _stop: stop.drop_guard(),
            };
            running.insert(handle.target.name.clone(), handle);
        }
    }

    /// Probes an upstream once that need not be a target. A response that is only slower than
    /// `timeout` is no failure.
    pub async fn probe_once(
        &self,
        health: &HealthSpec,
        target: UpstreamTarget,
        timeout: Duration,
    ) -> Result<(), FailedProbe> {
        let health = health.with_timings(&target.overrides);
        let is_impatient = timeout < health.timeout.0;
        let health = HealthSpec {
            timeout: HumanDuration(timeout.min(health.timeout.0)),
            ..health
        };
        let settings = health.probe_with(&target.overrides);
        let mut checker = Checker::new(
            Arc::clone(&self.connector),
            target.target,
            settings,
            &health,
        );

        match Box::pin(checker.check()).await {
            Err(failure)
                if failure.shortage().is_none()
                    && !(is_impatient && failure.kind == FailureKind::Late) =>
            {
                Err(FailedProbe {
                    error: failure.to_string(),
                    has_responded: failure.kind == FailureKind::Sick,
                })
            }
            _ => Ok(()),
        }
    }

    /// Subscribes to the health status of each upstream.
    pub fn opinions(&self) -> watch::Receiver<HealthStatuses> {
        self.shared.opinions.subscribe()
    }

    /// Brings the next probe forward, because a real request to this upstream failed.
    pub fn suspect(&self, name: &UpstreamName) {
        if let Some(probe) = self.running().get(name) {
            probe.signals.suspect.notify_one();
        }
    }

    /// Checks immediately whether an upstream is lost together with its site. That needs the usual
    /// evidence, with shorter timeouts.
    pub fn suspect_site_loss(&self, name: &UpstreamName, silence: SiteSilence) {
        if let Some(probe) = self
            .running()
            .get(name)
            .filter(|it| silence.connect_timeout < it.health.timeout.0)
        {
            probe.signals.site_silence.send_replace(Some(silence));
        }
    }

    /// Records that an open connection to an upstream acknowledged a packet this long ago. Its host
    /// and its process are then alive, so a probe that cannot connect finds it late, and not gone.
    pub fn record_acknowledgement(&self, name: &UpstreamName, age: Duration) {
        if let Some(probe) = self.running().get(name) {
            let mut known = probe.signals.acknowledged_at.lock();
            *known = Instant::now().checked_sub(age).max(*known);
        }
    }

    /// Marks the details of the upstreams that this node has ejected. Their health stays as the
    /// probes find it, because any client can cause an ejection.
    pub fn show_ejected(&self, ejected: BTreeSet<UpstreamName>) {
        let mut known = self.shared.ejected();
        self.shared.opinions.send_if_modified(|opinions| {
            for name in known.symmetric_difference(&ejected) {
                if let Some(mut opinion) = opinions.get(name).cloned() {
                    opinion.detail = with_ejection(&opinion.detail, ejected.contains(name));
                    opinions.insert(name.clone(), opinion);
                }
            }
            *known != ejected
        });
        *known = ejected;
    }

    /// Returns the number of probes that have found no free port on this host.
    pub fn port_shortages(&self) -> u64 {
        self.shared.port_shortages.load(Ordering::Relaxed)
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<UpstreamName, ProbeHandle>> {
        self.running.lock()
    }
}

fn name_number(name: &UpstreamName) -> u64 {
    name.as_str().bytes().fold(0, |number, byte| {
        number.wrapping_mul(31).wrapping_add(u64::from(byte))
    })
}

struct Probe {
    name: UpstreamName,
    checker: Checker,
    health: Arc<HealthSpec>,
    /// Whether a running upstream gets whole intervals for its `fall` failures, as with HAProxy. An
    /// operator asks for that with an upstream's own interval, or with a long common one.
    is_patient: bool,
    shared: Arc<ProberState>,
    signals: Arc<Signals>,
    random: fastrand::Rng,
    stop: CancellationToken,
}

/// A probe's record of its results.
struct ProbeHistory {
    judge: RiseFallCounter,
    responded_at: Instant,
    /// Number of probes in a row that could not reach the upstream.
    gone_streak: u32,
    /// Start of the first probe since the last success.
    failing_since: Option<Instant>,
    failure: Option<HealthFailure>,
    streak: Option<FailureStreak>,
}

impl ProbeHistory {
    /// Updates `failure` after a result has been judged.
    fn note_failure(&mut self, outcome: &Result<(), Failure>) {
        if outcome.is_ok() {
            self.failing_since = None;
        }

        if self.judge.healthy() != Some(false) {
            self.failure = None;
        } else if let Err(failure) = outcome {
            let elapsed = self
                .failing_since
                .map_or(Duration::ZERO, |since| since.elapsed());
            self.failure = Some(HealthFailure {
                is_reached: !failure.is_gone(),
                rejection: failure.rejection,
                detection: self.failure.map_or(elapsed, |known| known.detection),
            });
        }
    }
}

impl Probe {
    async fn run(mut self, first: Instant) {
        let known = self.shared.opinions.borrow().get(&self.name).cloned();
        let mut silences = self.signals.site_silence.subscribe();
        sleep_until(first).await;

        let mut history = ProbeHistory {
            judge: RiseFallCounter::starting_at(known.as_ref().map(|status| status.healthy)),
            failing_since: None,
            streak: known.as_ref().and_then(|status| status.streak),
            failure: known.and_then(|status| status.failure),
            responded_at: Instant::now(),
            gone_streak: 0,
        };

        loop {
            tokio::select! {
                biased;
                Ok(()) = silences.changed() => {}
                () = self.probe_and_pause(&mut history) => continue,
            }

            let Some(silence) = *silences.borrow_and_update() else {
                continue;
            };

            if let Some(failure) = Box::pin(self.loss_with_site(silence)).await {
                history.failing_since.get_or_insert(silence.since);
                for _ in 0..self.health.fall {
                    self.record(&mut history, &Err(failure.clone()), false);
                }
            }
        }
    }

    async fn probe_and_pause(&mut self, history: &mut ProbeHistory) {
        let began = Instant::now();
        let slot = self.shared.slots.acquire().await;

        // Boxed, so that a waiting probe does not keep the memory of a connection.
        let outcome = Box::pin(self.checker.check()).await;
        drop(slot);
        if let Err(failure) = &outcome
            && let Some(shortage) = failure.shortage()
        {
            self.keep_status(failure, shortage);
            return sleep(self.pause(true)).await;
        }

        history.failing_since.get_or_insert(began);
        let acknowledged_at = *self.signals.acknowledged_at.lock();
        self.record(
            history,
            &outcome,
            acknowledged_at.is_some_and(|at| at.elapsed() < ACKNOWLEDGEMENT_AGE_MAX),
        );

        let is_running = outcome.as_ref().is_err_and(|failure| !failure.is_gone());
        if self.is_patient && is_running && history.judge.healthy() == Some(true) {
            return sleep_until(began + self.interval()).await;
        }

        let pause = self
            .pause(history.judge.in_doubt())
            .saturating_sub(began.elapsed());
        tokio::select! {
            () = sleep(pause) => {}
            () = self.after_suspicion() => {}
        }
    }

    /// Judges a result, and publishes the status. `acknowledges` is whether the open connections
    /// show a living upstream.
    fn record(
        &self,
        history: &mut ProbeHistory,
        outcome: &Result<(), Failure>,
        acknowledges: bool,
    ) {
        let ProbeHistory {
            judge,
            responded_at,
            gone_streak,
            ..
        } = history;
        let probed_at = Instant::now();
        let failure = outcome.as_ref().err().map(|failure| failure.kind);
        *gone_streak = if outcome.as_ref().is_err_and(Failure::is_gone) {
            gone_streak.saturating_add(1)
        } else {
            0
        };

        let is_host_silent = outcome
            .as_ref()
            .is_err_and(|failure| failure.is_host_silent);
        let may_be_busy = failure == Some(FailureKind::Unconnected);
        let busy = (may_be_busy && acknowledges).then(|| Err(Failure::busy()));
        if failure.is_none_or(|kind| kind == FailureKind::Sick) {
            *responded_at = probed_at;
        }

        let changed = judge.record(outcome.is_ok(), self.health.rise, self.health.fall);
        let outcome = busy.as_ref().unwrap_or(outcome);
        history.note_failure(outcome);
        history.streak = outcome.as_ref().err().map(|failure| {
            FailureStreak::extend(history.streak, failure, self.health.fall, self.patience())
        });

        if let Some(healthy) = history.judge.healthy() {
            let gone = history.gone_streak >= self.health.fall && busy.is_none();
            let detail = detail(healthy, outcome);
            self.publish(
                HealthStatus {
                    healthy,
                    gone,
                    may_be_busy,
                    is_host_silent,
                    detail,
                    probed_at,
                    responded_at: history.responded_at,
                    failure: history.failure,
                    streak: history.streak,
                },
                changed,
            );
        }
    }

    /// Returns the failure of an upstream that has given no sign of life since its site fell
    /// silent: `fall` connections get no response, and no open one acknowledges a packet.
    async fn loss_with_site(&self, silence: SiteSilence) -> Option<Failure> {
        let _slot = self.shared.slots.acquire().await;
        let mut attempts = 0;

        loop {
            let failure = self.checker.silence_within(silence.connect_timeout).await?;
            if self
                .signals
                .acknowledged_at
                .lock()
                .is_some_and(|at| at > silence.since)
            {
                return None;
            }

            attempts += 1;
            if attempts >= self.health.fall && silence.since.elapsed() >= KEEP_ALIVE_ANSWERED {
                return Some(failure);
            }

            // This starts the keep-alives.
            let known = self
                .shared
                .opinions
                .borrow()
                .get(&self.name)
                .filter(|it| it.healthy)
                .cloned()?;

            self.publish(
                HealthStatus {
                    may_be_busy: true,
                    detail: detail(true, &Err(failure)),
                    ..known
                },
                false,
            );

            // A server may close a new connection immediately.
            sleep_until(silence.since + silence.connect_timeout * attempts).await;
        }
    }

    /// Shows that a probe was not sent, and leaves the vote as it is. Clients can use up ports and
    /// descriptors, and must not be able to move an address that way.
    fn keep_status(&self, failure: &Failure, shortage: LocalShortage) {
        if shortage == LocalShortage::Ports {
            self.shared.port_shortages.fetch_add(1, Ordering::Relaxed);
        }

        let known = self.shared.opinions.borrow().get(&self.name).cloned();
        if let Some(known) = known {
            self.publish(
                HealthStatus {
                    detail: format!("last probe: {failure}"),
                    ..known
                },
                false,
            );
        }
    }

    /// Waits for a reported failure. A minimum pause limits the probe rate, however many requests
    /// fail.
    async fn after_suspicion(&self) {
        let earliest = Instant::now() + self.interval() / DOUBT_FACTOR / 2;
        self.signals.suspect.notified().await;
        sleep_until(earliest).await;
    }

    fn patience(&self) -> Duration {
        let intervals = if self.is_patient {
            self.health.fall.saturating_sub(1)
        } else {
            0
        };
        self.interval() * intervals
    }

    fn interval(&self) -> Duration {
        self.health
            .interval_for(self.shared.targets.load(Ordering::Relaxed))
    }

    fn pause(&mut self, in_doubt: bool) -> Duration {
        let interval = self.interval();
        let base = if in_doubt {
            interval / DOUBT_FACTOR
        } else {
            interval
        };
        base.mul_f64(0.9 + 0.2 * self.random.f64())
    }

    /// Publishes the newest result. `changed` is true if the result changed `healthy`.
    fn publish(&self, mut opinion: HealthStatus, changed: bool) {
        if changed {
            if opinion.healthy {
                tracing::info!(upstream = %self.name, "upstream passes its probes");
            } else {
                tracing::warn!(
                    upstream = %self.name,
                    detail = %opinion.detail,
                    "upstream fails its probes"
                );
            }
        }

        let ejected = self.shared.ejected();
        opinion.detail = with_ejection(&opinion.detail, ejected.contains(&self.name));
        self.shared.opinions.send_if_modified(|opinions| {
            if self.stop.is_cancelled() {
                return false; // its status may have been removed already
            }
            let known = opinions.get(&self.name);
            let differs = known
                .is_none_or(|known| (known.gone, &known.detail) != (opinion.gone, &opinion.detail));
            opinions.insert(self.name.clone(), opinion);
            changed || differs
        });
    }
}

/// Describes a result, and marks it if it contradicts the status.
fn detail(healthy: bool, outcome: &Result<(), Failure>) -> String {
    let mark = if healthy == outcome.is_ok() {
        ""
    } else {
        "last probe: "
    };
    match outcome {
        Ok(()) => format!("{mark}answers"),
        Err(failure) => format!("{mark}{failure}"),
    }
}

/// Adds or removes the mark of an ejection, and limits the length.
fn with_ejection(detail: &str, is_ejected: bool) -> String {
    let mark = if is_ejected { EJECTED } else { "" };
    let mut detail = format!("{mark}{}", detail.strip_prefix(EJECTED).unwrap_or(detail));
    detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
    detail
}

#[cfg(test)]
#[path = "upstream_tests.rs"]
mod tests;
