//! One drill on the live cluster: observation, steps, settling, return phase and report.

use super::abort_monitor::{Abort, AbortMonitor};
use super::cluster::{ClientObservations, LiveCluster, LiveStatus, Probes};
use super::limits::{self, ANSWER_MAX, BEFORE, exceeded, steps_at_most};
use super::report::{self, ReportInput};
use super::roles::LiveRoles;
use crate::check::Check;
use crate::cluster_api::{ClusterApiError, DrillEvent};
use crate::report::DrillReport;
use crate::report::verdict;
use crate::scenario::{Limits, Scenario};
use crate::time::{now, wall_now};
use futures_util::future::BoxFuture;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    ClusterSpec, DrillId, DrillOutcome, Event, NodeName, SiteName, Timing, WallTime,
};

/// Interval between checks of the abort conditions.
const POLL: Duration = Duration::from_millis(50);
/// Interval between status requests, except directly after an action. It is longer because the
/// response grows with the state.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Timeout of one status request.
const LOOK_MAX: Duration = Duration::from_secs(2);
/// Maximum number of cluster events kept for the report.
const JOURNAL_MAX: usize = 20_000;
/// Interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The context in which a drill was started.
#[derive(Debug, Clone)]
pub struct DrillContext {
    pub drill: DrillId,
    /// The runner's identity towards the cluster. A pause under this name is the drill's own.
    pub me: String,
    /// The agreed specification.
    pub spec: ClusterSpec,
    pub ip: FloatingIpSpec,
}

/// A phase of a live drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Observing the undisturbed cluster before the first step.
    Before,
    /// The steps of the scenario.
    Steps,
    /// Waiting for the cluster to settle.
    Settling,
    /// Lifting the pause and moving the address back.
    WayBack,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveDrillProgress {
    /// The current phase.
    pub phase: Phase,
    /// A short description of the current activity.
    pub what: String,
    /// The clients' observations so far.
    pub seen: ClientObservations,
    /// The reason for the abort, if the drill is being aborted.
    pub aborting: Option<String>,
}

#[derive(Debug, Clone)]
pub struct LiveDrillResult {
    pub outcome: DrillOutcome,
    /// The measurements.
    pub report: DrillReport,
}

/// Runs an admissible scenario whose guards hold. The return phase always runs. Failures appear in
/// the report, not as errors.
pub fn run<'a>(
    scenario: &'a Scenario,
    drill_context: &'a DrillContext,
    live: &'a dyn LiveCluster,
    probes: &'a dyn Probes,
    on_progress: &'a mut (dyn FnMut(LiveDrillProgress) + Send),
) -> BoxFuture<'a, LiveDrillResult> {
    Box::pin(async move {
        let began = wall_now();
        match Run::open(scenario, drill_context, live, probes, on_progress).await {
            Ok(mut run) => {
                let aborted = run.perform().await.err();
                run.finish(aborted, began).await
            }
            Err(why) => report::not_begun(scenario, &drill_context.spec, began, &why),
        }
    })
}

pub(super) struct Run<'a> {
    pub(super) scenario: &'a Scenario,
    drill_context: &'a DrillContext,
    pub(super) live: &'a dyn LiveCluster,
    probes: &'a dyn Probes,
    on_progress: &'a mut (dyn FnMut(LiveDrillProgress) + Send),
    pub(super) timing: Timing,
    limits: Limits,
    pub(super) places: LiveRoles,
    pub(super) abort_monitor: AbortMonitor,
    changes: mpsc::Receiver<DrillEvent>,
    journal: Vec<DrillEvent>,
    before: LiveStatus,
    pub(super) newest: LiveStatus,
    phase: Phase,
    what: String,
    reported_at: Option<Instant>,
    looked: Option<Instant>,
    deadline: Instant,
    /// The time just before the first step.
    fault: (Instant, WallTime),
    /// The actions taken, with their times.
    actions: Vec<(Instant, String)>,
    /// The scenario's expectations with their results.
    expectations: Vec<Check>,
    /// Deviations from the scenario.
    broken: Vec<String>,
    /// The reason for the abort, if any.
    aborted: Option<String>,
    /// Whether the drill has paused automatic moves and has not resumed them.
    pub(super) paused: bool,
}

impl<'a> Run<'a> {
    /// Fetches the first cluster status. If that fails, the report holds only the error.
    async fn open(
        scenario: &'a Scenario,
        drill_context: &'a DrillContext,
        live: &'a dyn LiveCluster,
        probes: &'a dyn Probes,
        on_progress: &'a mut (dyn FnMut(LiveDrillProgress) + Send),
    ) -> Result<Self, String> {
        let timing = drill_context.spec.timing();
        let changes = live.watch().await.map_err(|error| error.to_string())?;
        let before = live
            .live_status()
            .await
            .map_err(|error| error.to_string())?;
        let places = LiveRoles::new(&drill_context.spec, &drill_context.ip, &before.cluster)?;
        let ip = drill_context.ip.name.clone();
        let abort_monitor = AbortMonitor::new(
            drill_context.drill,
            drill_context.me.clone(),
            ip,
            &timing,
            &before,
        );

        let now = now();
        Ok(Self {
            scenario,
            drill_context,
            live,
            probes,
            on_progress,
            limits: super::admissible::measured(&scenario.limits),
            places,
            abort_monitor,
            changes,
            journal: Vec::new(),
            newest: before.clone(),
            before,
            phase: Phase::Before,
            what: "observing the cluster before the first step".to_owned(),
            reported_at: None,
            looked: None,
            deadline: now + steps_at_most(scenario, &timing),
            fault: (now, wall_now()),
            actions: Vec::new(),
            expectations: Vec::new(),
            broken: Vec::new(),
            aborted: None,
            paused: false,
            timing,
        })
    }

    /// Runs all phases before the return phase.
    async fn perform(&mut self) -> Result<(), Abort> {
        self.pass(BEFORE).await?;
        if !self.wait(ANSWER_MAX, Self::answering).await? {
            return Err(Abort::because(
                "the floating address does not answer requests from this node",
            ));
        }

        self.fault = (now(), wall_now());
        self.probes.begin();
        self.phase = Phase::Steps;
        if let Err(why) = self.perform_steps().await? {
            self.broken.push(why);
        }
        self.phase = Phase::Settling;
        self.set_activity("waiting for the cluster to settle");

        let settle = self.scenario.observe.settle.in_timing(&self.timing);
        if !self
            .wait(settle, |run| run.answering() && !run.newest.cluster.moving)
            .await?
        {
            self.broken.push(format!(
                "the cluster did not settle within {settle:?} after the last step"
            ));
        }

        self.pass(self.scenario.observe.hold.0).await?;
        let ip = &self.drill_context.ip.name;
        let moves = verdict::moves(
            self.journal
                .iter()
                .filter(|item| report::is_about(&item.event, ip)),
        );
        let checks = verdict::expectations(
            &self.scenario.expect,
            |node| self.places.site_of(node),
            &self.before.cluster,
            &self.newest.cluster,
            &self.places.other_site,
            moves,
        );

        self.broken.extend(
            checks
                .iter()
                .filter(|check| !check.holds)
                .map(|check| check.line.clone()),
        );
        self.expectations = checks;
        Ok(())
    }

    /// Runs the return phase and builds the report.
    async fn finish(mut self, aborted: Option<Abort>, began: WallTime) -> LiveDrillResult {
        let after = self.owner();
        let may_move = aborted.as_ref().is_none_or(|abort| abort.may_move);
        if let Some(abort) = &aborted {
            self.aborted = Some(abort.why.clone());
            self.record_action(format!("aborted: {}", abort.why));
            self.broken.insert(0, format!("aborted: {}", abort.why));
        }
        self.phase = Phase::WayBack;

        let return_timeout = self.scenario.way_back.within.in_timing(&self.timing);
        let why = aborted.as_ref().map(|abort| abort.why.as_str());
        let back = self
            .way_back(why, may_move, now() + return_timeout.max(limits::ASK_MAX))
            .await;
        if let Err(problem) = back {
            self.broken.push(format!("the return failed: {problem}"));
        }

        self.take_changes().ok();
        let measured = ReportInput {
            scenario: self.scenario,
            spec: &self.drill_context.spec,
            ip: &self.drill_context.ip.name,
            limits: self.limits.clone(),
            began,
            fault: self.fault,
            recording: self.probes.recording(),
            journal: self.journal,
            actions: self.actions,
            expectations: self.expectations,
            broken: self.broken,
            aborted: aborted.is_some(),
            owners: (owner_in_words(&self.before), after),
        };

        let report = measured.report();
        let outcome = match (aborted, report.passed()) {
            (Some(_), _) => DrillOutcome::Aborted,
            (None, true) => DrillOutcome::Passed,
            (None, false) => DrillOutcome::Failed,
        };
        LiveDrillResult { outcome, report }
    }

    /// Reports the current activity.
    pub(super) fn set_activity(&mut self, what: &str) {
        what.clone_into(&mut self.what);
        self.reported_at = None;
        self.report_progress();
    }

    /// Reports an action and records it for the report.
    pub(super) fn record_action(&mut self, what: String) {
        self.set_activity(&what);
        self.actions.push((now(), what));
    }

    fn report_progress(&mut self) {
        if self
            .reported_at
            .is_some_and(|reported_at| now().duration_since(reported_at) < PROGRESS_INTERVAL)
        {
            return;
        }

        self.reported_at = Some(now());
        (self.on_progress)(LiveDrillProgress {
            phase: self.phase,
            what: self.what.clone(),
            seen: self.probes.seen(),
            aborting: self.aborted.clone(),
        });
    }

    /// Waits for a duration while checking the abort conditions.
    pub(super) async fn pass(&mut self, how_long: Duration) -> Result<(), Abort> {
        self.wait(how_long, |_| false).await.map(drop)
    }

    /// Waits until `holds` is true. Returns false on timeout, and an error if the drill must abort.
    pub(super) async fn wait(
        &mut self,
        timeout: Duration,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<bool, Abort> {
        let until = now() + timeout;
        // Force a new status request, so that the effect of the last action is visible.
        self.looked = None;
        loop {
            self.check().await?;
            if holds(self) {
                return Ok(true);
            }
            let left = until.saturating_duration_since(now());
            if left.is_zero() {
                return Ok(false);
            }
            sleep(left.min(POLL)).await;
        }
    }

    async fn check(&mut self) -> Result<(), Abort> {
        self.report_progress();
        let due = self
            .looked
            .is_none_or(|looked| now().duration_since(looked) >= LOOK_EVERY);
        let look = if due {
            Some(fetch_status(self.live).await)
        } else {
            None
        };
        self.take_changes()?;

        let now = now();
        if let Some(look) = look {
            self.looked = Some(now);
            self.abort_monitor.on_status(now, &look)?;
            // After a failure the last status is stale, so the next check fetches it again
            // immediately.
            match look {
                Ok(status) => self.newest = status,
                Err(_) => self.looked = None,
            }
        }

        if self.phase > Phase::Before
            && let Some(why) = exceeded(&self.limits, &self.timing, &self.probes.seen())
        {
            return Err(Abort::because(why));
        }
        if now >= self.deadline {
            return Err(Abort::because("the drill exceeded its time limit"));
        }
        Ok(())
    }

    /// Processes the queued events. Records all of them, even if one aborts the drill.
    fn take_changes(&mut self) -> Result<(), Abort> {
        let mut found = Ok(());
        while let Ok(item) = self.changes.try_recv() {
            let heard = self.abort_monitor.on_event(&item);
            found = found.and(heard);
            let dull = matches!(
                item.event,
                Event::RoomPinned { .. } | Event::RoomsExpired { .. }
            );
            if self.journal.len() < JOURNAL_MAX && !dull {
                self.journal.push(item);
            }
        }
        found
    }

    /// Refreshes the status during the return phase, which cannot be aborted.
    pub(super) async fn refresh_status(&mut self) -> Result<(), String> {
        self.report_progress();
        // An event here is either the drill's own or a real one. The cluster's safety rules protect
        // a real move from the drill.
        self.take_changes().ok();
        self.newest = fetch_status(self.live)
            .await
            .map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Whether a node responded recently.
    pub(super) fn answering(&self) -> bool {
        self.answered_by().is_some()
    }

    /// Returns the node that responded recently, if any.
    pub(super) fn answered_by(&self) -> Option<crate::measure::ResponderIdentity> {
        let (at, identity) = self.probes.seen().newest?;
        (now().duration_since(at) < RECENT).then_some(identity)
    }

    pub(super) fn owner(&self) -> Option<String> {
        owner_in_words(&self.newest)
    }

    pub(super) fn owner_site(&self) -> Option<&SiteName> {
        let (owner, _): &(NodeName, _) = self.newest.cluster.owner.as_ref()?;
        self.places.site_of(owner)
    }

    pub(super) fn token_before(&self) -> Option<twinsite_model::Token> {
        self.before.cluster.owner.as_ref().map(|(_, token)| *token)
    }

    pub(super) const fn drill(&self) -> DrillId {
        self.drill_context.drill
    }
}

/// The address counts as responding if the last response is more recent than this.
const RECENT: Duration = Duration::from_millis(500);

fn owner_in_words(status: &LiveStatus) -> Option<String> {
    status
        .cluster
        .owner
        .as_ref()
        .map(|(node, token)| format!("{node} ({token})"))
}

/// Fetches the cluster's status, with a timeout.
async fn fetch_status(live: &dyn LiveCluster) -> Result<LiveStatus, ClusterApiError> {
    let late = || ClusterApiError {
        message: format!("no answer within {LOOK_MAX:?}"),
        retryable: true,
        forbidden: false,
        no_candidate: false,
    };
    timeout(LOOK_MAX, live.live_status())
        .await
        .unwrap_or_else(|_| Err(late()))
}
