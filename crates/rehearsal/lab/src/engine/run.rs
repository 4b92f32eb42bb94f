//! One run of a scenario.

use super::health::wait_healthy;
use super::journal::Journal;
use super::leader::arrange_leader;
use super::liveness::History;
use super::roles::Roles;
use super::store_follower::StoreFollower;
use super::{DrillBackend, EngineError};
use crate::lab::Prober;
use crate::layout::Layout;
use crate::load::LoadGenerator;
use crate::sampler::Sampler;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use twinsite_drill::audit::reporting::OperatorView;
use twinsite_drill::cluster_api::{ClusterApi, ClusterStatus};
use twinsite_drill::measure::Recorder;
use twinsite_drill::scenario::topology::NetworkMode;
use twinsite_drill::scenario::{Condition, Scenario};
use twinsite_model::{ClusterSpec, Timing};

/// How long the undisturbed cluster is observed before the first step.
pub(super) const QUIET_BEFORE: Duration = Duration::from_millis(300);
/// Interval between checks for exited processes during pauses.
pub(super) const TEND_EVERY: Duration = Duration::from_millis(100);

/// Progress callback. Receives the current activity, and the clients' recorder once they have
/// started.
pub(super) type ProgressCallback<'a> = dyn FnMut(&str, Option<&Arc<Recorder>>) + Send + 'a;

pub(super) struct Run<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) backend: &'a mut dyn DrillBackend,
    pub(super) api: &'a dyn ClusterApi,
    pub(super) on_progress: &'a mut ProgressCallback<'a>,
    /// Cancelled when an abort is requested. The return phase ignores the abort.
    pub(super) abort: CancellationToken,
    pub(super) layout: Layout,
    pub(super) timing: Timing,
    pub(super) roles: Roles,
    pub(super) recorder: Arc<Recorder>,
    /// Number of the current step, and the total number of steps.
    pub(super) step: Option<(usize, usize)>,
    /// The actions taken, with their times.
    pub(super) actions: Vec<(Instant, String)>,
    /// Deviations from the scenario.
    pub(super) broken: Vec<String>,
    /// The specification before the first change.
    pub(super) spec_before: Option<ClusterSpec>,
    /// The specification before the last change.
    pub(super) spec_of_rollback: Option<ClusterSpec>,
    /// Input for the liveness rule.
    pub(super) circumstances: Circumstances,
    /// Input for the reporting rule.
    pub(super) operator_views: OperatorViews,
    /// Time at which clients ended, if they have.
    pub(super) clients_ended: Option<Instant>,
    /// Whether Redis was made a replica.
    pub(super) redis_refuses: bool,
    pub(super) load: LoadGenerator,
    pub(super) sampler: Option<Sampler>,
    pub(super) prober: Option<Prober>,
    pub(super) journal: Journal,
    pub(super) store: Option<StoreFollower>,
    pub(super) before: ClusterStatus,
}

impl<'a> Run<'a> {
    /// Prepares a run, up to its first step.
    pub(super) async fn new(
        scenario: &'a Scenario,
        backend: &'a mut dyn DrillBackend,
        api: &'a dyn ClusterApi,
        abort: CancellationToken,
        on_progress: &'a mut ProgressCallback<'a>,
    ) -> Result<Self, EngineError> {
        let layout = backend.layout().clone();
        let timing = Timing::of(layout.profile);
        on_progress("waiting until the cluster is healthy", None);
        let health_timeout = scenario.way_back.within.in_timing(&timing);
        backend.wait_healthy(health_timeout).await?;

        let healthy = wait_healthy(backend, api, health_timeout).await?;
        on_progress("checking the guards", None);
        let before = arrange_leader(scenario.guards.leader, api, &layout, healthy).await?;

        // Failovers of an earlier run must not count against the breaker.
        api.reset_breaker().await?;
        let roles = Roles::new(&layout, &before)
            .ok_or_else(|| EngineError::Guard("no node owns the floating address".to_owned()))?;
        let journal = Journal::start(api).await?;
        let store = match layout.redis_url() {
            Some(url) => Some(StoreFollower::start(&url, &layout.cluster).await?),
            None => None,
        };
        on_progress("starting the clients", None);

        let load = LoadGenerator::start(&scenario.load.plan(), &layout);
        if layout.ground == NetworkMode::Lab {
            load.start_downloads(&layout);
        }

        let recorder = Arc::clone(load.recorder());
        let prober = backend.prober()?;
        let kernels = backend.kernels()?;
        let sampler = match layout.ground {
            NetworkMode::Loopback => Some(Sampler::of_processes(
                layout.floating,
                backend.pids(),
                Arc::clone(&recorder),
            )?),
            // Every candidate has a routed address, so its kernel does not show the owner.
            NetworkMode::Lab if kernels.is_empty() => None,
            NetworkMode::Lab => Some(Sampler::of_hosts(kernels, Arc::clone(&recorder))?),
        };

        let mut run = Self {
            scenario,
            backend,
            api,
            on_progress,
            abort,
            layout,
            timing,
            roles,
            recorder,
            step: None,
            actions: Vec::new(),
            broken: Vec::new(),
            spec_before: None,
            spec_of_rollback: None,
            circumstances: Circumstances::default(),
            operator_views: OperatorViews::default(),
            clients_ended: None,
            redis_refuses: false,
            load,
            sampler,
            prober,
            journal,
            store,
            before,
        };

        sleep(scenario.load.warm_up.0).await;
        for condition in [Condition::Answering, Condition::ParticipantsBack] {
            if !run.wait(condition, WARM_UP_MAX).await {
                let why = format!(
                    "condition `{}` not met within {WARM_UP_MAX:?}",
                    condition.as_str()
                );
                return Err(EngineError::Guard(why));
            }
        }

        Ok(run)
    }

    pub(super) fn report_progress(&mut self, now: &str) {
        let step = self
            .step
            .map(|(number, of)| format!("step {number}/{of}: "))
            .unwrap_or_default();
        (self.on_progress)(&format!("{step}{now}"), Some(&self.recorder));
    }

    /// Whether an abort was requested.
    pub(super) fn is_aborted(&self) -> bool {
        self.abort.is_cancelled()
    }

    /// Sleeps while supervising the processes. Returns early on abort.
    pub(super) async fn pause(&mut self, duration: Duration) {
        let end = Instant::now() + duration;
        loop {
            self.sample_operator_view().await;
            let left = end.saturating_duration_since(Instant::now());
            let nap = sleep(left.min(TEND_EVERY));
            if self.abort.run_until_cancelled(nap).await.is_none() || Instant::now() >= end {
                return;
            }
            self.tend();
        }
    }

    /// Waits for a response while supervising the processes.
    pub(super) async fn await_supervised<T>(&mut self, mut answer: BoxFuture<'_, T>) -> T {
        loop {
            match timeout(TEND_EVERY, &mut answer).await {
                Ok(answer) => return answer,
                Err(_) => self.tend(),
            }
        }
    }
}

/// Conditions and excuses recorded during a run.
#[derive(Debug, Default)]
pub(super) struct Circumstances {
    pub(super) history: History,
    pub(super) observe_only: bool,
    pub(super) paused_until: Option<Instant>,
    pub(super) recovered: bool,
    pub(super) provider_fails: bool,
    /// Whether the current specification lets no node serve the address.
    pub(super) nobody_can: bool,
}

/// Time limit for a healthy cluster to connect all participants and return responses that identify
/// their node.
pub(super) const WARM_UP_MAX: Duration = Duration::from_secs(20);

/// The samples of a run.
#[derive(Debug, Default)]
pub(super) struct OperatorViews {
    pub(super) samples: Vec<OperatorView>,
    /// Time of the last check whether a sample is needed.
    pub(super) checked: Option<Instant>,
}
