//! The engine: runs a scenario on a backend and reports.
//!
//! A run waits for a healthy cluster, checks the guards, starts the clients and executes the steps.
//! When the cluster has settled, it checks the outcome, restores the cluster (the return phase) and
//! audits all observations. Runs share one cluster, which must heal between them.

mod actions;
mod backend;
mod circumstances;
mod conditions;
mod error;
mod faults;
mod health;
mod hosts;
mod journal;
mod leader;
pub mod liveness;
mod operator_view;
mod perform;
mod roles;
pub(crate) mod run;
pub(crate) mod store_follower;

use crate::layout::Layout;
pub use backend::{BackendError, DrillBackend};
pub use conditions::UNORDERED_EXIT;
pub use error::EngineError;
use health::wait_healthy;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use twinsite_drill::audit::Audit;
use twinsite_drill::cluster_api::{ClusterApi, ClusterStatus};
use twinsite_drill::measure::Recorder;
use twinsite_drill::report::verdict::{MeasurementContext, judge_on};
use twinsite_drill::report::{DrillReport, DrillVerdict, GapMs, Origin, RunReport, disturbs};
use twinsite_drill::scenario::topology::{NetworkMode, StoreChoice};
use twinsite_drill::scenario::{LeaderRequirement, NetworkRequirement, Scenario, StoreRequirement};
use twinsite_model::WallTime;
use twinsite_scheduling::{CpuIdleInhibitor, StallMonitor};

/// How a scenario is run.
#[derive(Debug, Clone)]
pub struct DrillOptions {
    /// Number of runs.
    pub runs: u32,
    /// Cancel this to abort the drill. The current run restores the cluster, and the verdict is
    /// `aborted`.
    pub abort: CancellationToken,
}

impl Default for DrillOptions {
    fn default() -> Self {
        Self {
            runs: 1,
            abort: CancellationToken::new(),
        }
    }
}

/// A progress update from the engine.
#[derive(Debug, Clone)]
pub struct DrillProgress {
    /// Number of the current run, from 1.
    pub run: u32,
    /// Total number of runs.
    pub runs: u32,
    /// A short description of the current activity.
    pub now: String,
    /// The recorder of this run's clients, once they have started. It can be read during the run.
    pub clients: Option<Arc<Recorder>>,
}

/// Checks that the scenario can run on a cluster with this store and network mode.
pub fn suits(
    scenario: &Scenario,
    ground: NetworkMode,
    store: &StoreChoice,
) -> Result<(), EngineError> {
    if scenario.guards.store == StoreRequirement::OwnRedis && *store != StoreChoice::OwnRedis {
        let problem =
            "the scenario breaks Redis, so it needs its own; run it without --redis and --embedded";
        return Err(EngineError::Guard(problem.to_owned()));
    }
    if scenario.guards.network == NetworkRequirement::Lab && ground != NetworkMode::Lab {
        let problem = "the scenario needs a lab network; run it with --lab, as root";
        return Err(EngineError::Guard(problem.to_owned()));
    }
    Ok(())
}

/// Waits until the cluster is healthy, both from outside and by its own status. Then moves the
/// leader to the requested place.
pub async fn make_ready(
    backend: &mut dyn DrillBackend,
    api: &dyn ClusterApi,
    leader: LeaderRequirement,
    timeout: Duration,
) -> Result<ClusterStatus, EngineError> {
    backend.wait_healthy(timeout).await?;
    let healthy = wait_healthy(backend, api, timeout).await?;
    leader::arrange_leader(leader, api, backend.layout(), healthy).await
}

/// Runs a scenario on a running cluster. Unless this returns an error, the cluster is healthy
/// afterwards. An abort also leaves it healthy: waiting steps end early, and the return phase
/// follows.
pub async fn run(
    scenario: &Scenario,
    backend: &mut dyn DrillBackend,
    api: &dyn ClusterApi,
    options: &DrillOptions,
    progress: &mut (dyn FnMut(DrillProgress) + Send),
) -> Result<DrillReport, EngineError> {
    suits(scenario, backend.layout().ground, &backend.layout().store)?;
    let runs = options.runs.max(1);
    let began = twinsite_drill::time::wall_now();
    let mut reports = Vec::new();
    let mut audit = Audit::clean();
    let mut aborted = false;
    let _awake = CpuIdleInhibitor::keep();

    let pulse = StallMonitor::start()?;
    for number in 1..=runs {
        let mut on_progress = |now: &str, clients: Option<&Arc<Recorder>>| {
            progress(DrillProgress {
                run: number,
                runs,
                now: now.to_owned(),
                clients: clients.cloned(),
            });
        };

        // A run changes the cluster only from its first step on, so it can be cancelled at any
        // point before.
        let began = Instant::now();
        let new = run::Run::new(
            scenario,
            backend,
            api,
            options.abort.clone(),
            &mut on_progress,
        );
        let Some(run) = options.abort.run_until_cancelled(new).await else {
            aborted = true;
            break;
        };

        let performed = match run {
            Ok(run) => run.perform(number).await,
            Err(error) => Err(error),
        };
        let stalled = pulse.most_lost(began, Instant::now());
        let (mut report, found) = performed
            .map_err(|problem| excused(problem, stalled, disturbs(backend.layout().profile)))?;
        report.machine_stalled_ms = Some(twinsite_drill::time::whole_ms(stalled));
        report.logs = backend.logs();
        aborted = report.aborted;
        audit.merge(found);
        reports.push(report);
        if aborted {
            break;
        }
    }

    let mut report = judge(scenario, backend.layout(), began, reports, audit, aborted);
    if matches!(report.verdict, DrillVerdict::Pass | DrillVerdict::Aborted) {
        report.runs.iter_mut().for_each(|run| run.logs.clear());
    }
    Ok(report)
}

/// Turns a timeout error into `Disturbed` if the machine stalled long enough to explain it.
fn excused(problem: EngineError, stalled: Duration, disturbs: Duration) -> EngineError {
    let is_late = match &problem {
        EngineError::Guard(_) | EngineError::NotHealthy { .. } | EngineError::Api(_) => true,
        EngineError::Backend(error) => error.is_late(),
        EngineError::Store(_) | EngineError::Io(_) | EngineError::Disturbed { .. } => false,
    };
    if stalled < disturbs || !is_late {
        return problem;
    }

    let stalled = Duration::from_millis(twinsite_drill::time::whole_ms(stalled));
    EngineError::Disturbed {
        stalled,
        problem: Box::new(problem),
    }
}

/// Builds the report and its verdict.
pub(crate) fn judge(
    scenario: &Scenario,
    layout: &Layout,
    began: WallTime,
    runs: Vec<RunReport>,
    audit: Audit,
    aborted: bool,
) -> DrillReport {
    let measured_on = MeasurementContext {
        origin: match layout.ground {
            NetworkMode::Loopback => Origin::Loopback,
            NetworkMode::Lab => Origin::Lab,
        },
        profile: layout.profile,
        embedded: layout.store == StoreChoice::Embedded,
        limits: scenario.limits_on(layout.ground),
        aborted,
    };
    judge_on(scenario, &measured_on, began, runs, audit)
}

#[cfg(test)]
mod tests;
