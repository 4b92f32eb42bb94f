//! Probes of the meeting instances.

use crate::check::{Checker, Failure, FailureKind};
use crate::rise_fall::RiseFallCounter;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_connector::{ConnectTarget, Connector};
use twinsite_model::UpstreamName;
use twinsite_model::dial::DialMap;
use twinsite_model::spec::{HealthSpec, ProbeOverrides, UpstreamSpec};

/// While the status is unknown or in doubt, probes run this many times faster.
const DOUBT_FACTOR: u32 = 4;
/// Maximum length of a published detail, in bytes.
const DETAIL_BYTES_MAX: usize = 160;

/// An upstream to probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamTarget {
    /// The upstream's name.
    pub name: UpstreamName,
    /// Connection settings.
    pub target: ConnectTarget,
    /// Probe settings specific to this upstream.
    pub overrides: ProbeOverrides,
}

impl UpstreamTarget {
    /// Creates the target for an upstream of the specification.
    pub fn of(spec: &UpstreamSpec) -> Self {
        Self { name: spec.name.clone(), target: ConnectTarget::of(spec), overrides: spec.health.clone() }
    }
}

/// The health of an upstream as this node sees it. Receivers are not notified if only the times change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthStatus {
    /// Whether the upstream is healthy.
    pub healthy: bool,
    /// Whether the last `fall` probes could not reach it.
    pub gone: bool,
    /// Human-readable result of the newest probe. Equal causes have equal text.
    pub detail: String,
    /// Time of the newest probe result.
    pub probed_at: Instant,
    /// Time of the last response, good or bad; before the first one, the start of the probes.
    pub responded_at: Instant,
}

/// The health status of each upstream. An upstream is absent until it has been probed often enough.
pub type HealthStatuses = Arc<BTreeMap<UpstreamName, HealthStatus>>;

/// Probes every upstream until dropped.
pub struct UpstreamProbes {
    connector: Arc<Connector>,
    seed: u64,
    opinions: watch::Sender<HealthStatuses>,
    running: Mutex<BTreeMap<UpstreamName, ProbeHandle>>,
}

struct ProbeHandle {
    target: UpstreamTarget,
    health: HealthSpec,
    suspect: Arc<Notify>,
    _stop: DropGuard,
}

impl UpstreamProbes {
    /// Creates the prober, with no targets yet. `seed` gives each node its own jitter.
    pub fn start(dial: DialMap, seed: u64) -> Self {
        Self {
            connector: Arc::new(Connector::new(dial)),
            seed,
            opinions: watch::Sender::default(),
            running: Mutex::default(),
        }
    }

    /// Replaces the targets. An unchanged target keeps its running probe. If only the settings of its probe
    /// change, it keeps its status until the new probe contradicts that.
    pub fn configure(&self, health: &HealthSpec, targets: Vec<UpstreamTarget>) {
        let mut running = self.running();
        let wanted: BTreeMap<_, _> =
            targets.into_iter().map(|target| (target.name.clone(), target)).collect();
        let stays = |name: &UpstreamName, probe: &ProbeHandle| {
            wanted.get(name) == Some(&probe.target) && probe.health == *health
        };
        let has_status = |name: &UpstreamName| {
            wanted.get(name).zip(running.get(name)).is_some_and(|(new, old)| new.target == old.target.target)
        };
        self.opinions.send_if_modified(|opinions| {
            let outdated = opinions.keys().any(|name| !has_status(name));
            if outdated {
                Arc::make_mut(opinions).retain(|name, _| has_status(name));
            }
            outdated
        });
        running.retain(|name, probe| stays(name, probe));
        for (name, target) in wanted {
            if running.contains_key(&name) {
                continue;
            }
            let stop = CancellationToken::new();
            let suspect = Arc::new(Notify::new());
            let probe = Probe {
                name: name.clone(),
                checker: Checker::new(
                    Arc::clone(&self.connector),
                    target.target.clone(),
                    health.probe_with(&target.overrides),
                    health,
                ),
                health: health.clone(),
                opinions: self.opinions.clone(),
                suspect: Arc::clone(&suspect),
                random: fastrand::Rng::with_seed(self.seed ^ name_number(&name)),
            };
            tokio::spawn(probe.run(stop.clone()));
            running.insert(
                name,
                ProbeHandle { target, health: health.clone(), suspect, _stop: stop.drop_guard() },
            );
        }
    }

    /// Subscribes to the health status of each upstream.
    pub fn opinions(&self) -> watch::Receiver<HealthStatuses> {
        self.opinions.subscribe()
    }

    /// Brings the next probe forward, because a real request to this upstream failed.
    pub fn suspect(&self, name: &UpstreamName) {
        if let Some(probe) = self.running().get(name) {
            probe.suspect.notify_one();
        }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<UpstreamName, ProbeHandle>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn name_number(name: &UpstreamName) -> u64 {
    name.as_str().bytes().fold(0, |number, byte| number.wrapping_mul(31).wrapping_add(u64::from(byte)))
}

struct Probe {
    name: UpstreamName,
    checker: Checker,
    health: HealthSpec,
    opinions: watch::Sender<HealthStatuses>,
    suspect: Arc<Notify>,
    random: fastrand::Rng,
}

impl Probe {
    async fn run(mut self, stop: CancellationToken) {
        let known = self.opinions.borrow().get(&self.name).map(|status| status.healthy);
        let mut judge = RiseFallCounter::starting_at(known);
        let (mut responded_at, mut gone_streak) = (Instant::now(), 0_u32);
        loop {
            let began = Instant::now();
            let outcome = tokio::select! {
                () = stop.cancelled() => return,
                outcome = self.checker.check() => outcome,
            };
            let (probed_at, failure) = (Instant::now(), outcome.as_ref().err().map(|failure| failure.kind));
            gone_streak = if failure == Some(FailureKind::Gone) { gone_streak.saturating_add(1) } else { 0 };
            if failure.is_none_or(|kind| kind == FailureKind::Sick) {
                responded_at = probed_at;
            }
            let changed = judge.record(outcome.is_ok(), self.health.rise, self.health.fall);
            if let Some(healthy) = judge.healthy().filter(|_| !stop.is_cancelled()) {
                let (gone, detail) = (gone_streak >= self.health.fall, detail(healthy, &outcome));
                self.publish(HealthStatus { healthy, gone, detail, probed_at, responded_at }, changed);
            }
            let pause = self.pause(judge.in_doubt()).saturating_sub(began.elapsed());
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep(pause) => {}
                () = self.after_suspicion() => {}
            }
        }
    }

    /// Waits for a reported failure. A minimum pause limits the probe rate, however many requests fail.
    async fn after_suspicion(&self) {
        let least = self.health.interval.0 / DOUBT_FACTOR / 2;
        sleep(least).await;
        self.suspect.notified().await;
    }

    fn pause(&mut self, in_doubt: bool) -> Duration {
        let interval = self.health.interval.0;
        let base = if in_doubt { interval / DOUBT_FACTOR } else { interval };
        base.mul_f64(0.9 + 0.2 * self.random.f64())
    }

    /// Publishes the newest result. `changed` is true if the result changed `healthy`.
    fn publish(&self, opinion: HealthStatus, changed: bool) {
        if changed {
            if opinion.healthy {
                tracing::info!(upstream = %self.name, "upstream passes its probes");
            } else {
                tracing::warn!(upstream = %self.name, detail = %opinion.detail, "upstream fails its probes");
            }
            metrics::gauge!("twinsite_upstream_probe_healthy", "upstream" => self.name.to_string())
                .set(f64::from(u8::from(opinion.healthy)));
        }
        self.opinions.send_if_modified(|opinions| {
            let known = opinions.get(&self.name);
            let differs =
                known.is_none_or(|known| (known.gone, &known.detail) != (opinion.gone, &opinion.detail));
            Arc::make_mut(opinions).insert(self.name.clone(), opinion);
            changed || differs
        });
    }
}

/// Describes a result, and marks it if it contradicts the status.
fn detail(healthy: bool, outcome: &Result<(), Failure>) -> String {
    let mark = if healthy == outcome.is_ok() { "" } else { "last probe: " };
    let mut detail = match outcome {
        Ok(()) => format!("{mark}answers"),
        Err(failure) => format!("{mark}{failure}"),
    };
    detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
    detail
}

#[cfg(test)]
#[path = "upstream_tests.rs"]
mod tests;
