//! Readiness of a node: whether it runs, takes part and could serve, and if not, why. `/ready`,
//! systemd and the journal report the same status. Lesser faults, which `self_check` finds, leave a
//! node ready.

mod self_check;

use super::peer_diagnosis;
use crate::tasks::address::preflight::Obstacles;
use crate::tasks::exclusions::{REMOVED, is_removed};
use crate::tasks::shared::NodeShared;
use arc_swap::ArcSwapOption;
use futures_util::future::join;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use twinsite_cluster_tasks::{
    NodeRuntime, PathObservations, record_task_progress, timing, unable_to_serve,
};
use twinsite_consensus::TokioRuntime;
use twinsite_model::NodeId;
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::service_manager;

/// Interval between readiness checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time out of contact after which a node diagnoses the cause. An election or a restart of the
/// others takes less.
const DIAGNOSIS_DELAY: Duration = Duration::from_secs(5);
/// Interval between diagnoses while this node is out of contact.
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between two warnings in the journal.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Whether this node should be given work. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readiness(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    running: AtomicBool,
    problem: ArcSwapOption<String>,
}

/// The present value of a [`Readiness`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadinessState {
    Ready,
    StartingOrStopping,
    /// The node runs, and has this problem.
    NotReady(String),
}

impl Readiness {
    /// Sets whether the node is running, rather than starting or stopping.
    pub(crate) fn set(&self, running: bool) {
        self.0.running.store(running, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> ReadinessState {
        if !self.0.running.load(Ordering::Relaxed) {
            return ReadinessState::StartingOrStopping;
        }
        match self.0.problem.load().as_ref() {
            Some(problem) => ReadinessState::NotReady(problem.to_string()),
            None => ReadinessState::Ready,
        }
    }

    fn set_problem(&self, problem: Option<String>) {
        self.0.problem.store(problem.map(Arc::new));
    }
}

/// Updates the readiness of a running node.
pub(crate) struct ReadinessMonitor {
    /// State shared by the node's tasks.
    pub shared: Arc<NodeShared>,
    /// This host's local configuration.
    pub loaded: HostConfig,
    /// Obstacles that keep this node from serving its addresses.
    pub obstacles: Obstacles,
    /// Observations of this node's paths to clients.
    pub paths: watch::Receiver<Arc<PathObservations>>,
    /// Short description of the node, for systemd.
    pub about: String,
}

impl ReadinessMonitor {
    /// Repeats the checks. Never returns.
    pub(crate) async fn run(self) {
        join(
            self.check_readiness(),
            self_check::run(&self.shared, &self.loaded.node),
        )
        .await;
    }

    /// Keeps publishing the most basic reason why this node is not ready, if there is one.
    async fn check_readiness(&self) {
        let mut log = ReadinessLog::default();
        let mut schedule = DiagnosisSchedule::new(Instant::now());
        let mut isolation_reason = None;

        loop {
            let now = Instant::now();
            let is_diagnosis_due = schedule.tick(self.is_in_touch(), now);
            if is_diagnosis_due {
                isolation_reason = peer_diagnosis::problem(&self.shared, &self.loaded).await;
                schedule.record_result(isolation_reason.is_none(), Instant::now());
            }

            let problem = self.most_basic_problem(isolation_reason.as_deref());
            self.shared.readiness.set_problem(problem.clone());
            log.publish(&self.about, problem, now);
            record_task_progress();
            TokioRuntime::next_round(CHECK_INTERVAL).await;
        }
    }

    /// Returns the first that applies: the node was removed, its peers do not accept it, its data
    /// is an old copy, or it could serve none of its addresses.
    fn most_basic_problem(&self, isolation_reason: Option<&str>) -> Option<String> {
        let state = self.shared.node.raft.state();
        let unable = || {
            let mut obstacles = self.obstacles.now(&state);
            obstacles.extend(self.paths.borrow().certain_faults());
            unable_to_serve(&state, self.shared.node.me, &obstacles)
        };
        let removed = is_removed(&self.shared).then(|| REMOVED.to_owned());
        // The incarnation counts this node's starts, in its data directory. If the cluster
        // knows a higher one, that directory is an old copy.
        let recorded_incarnation = state
            .nodes
            .get(&self.shared.node.me)
            .map(|known| known.incarnation);
        let restored = (recorded_incarnation > Some(self.shared.node.incarnation))
            .then(|| peer_diagnosis::RESTORED.to_owned());

        removed
            .or_else(|| isolation_reason.map(str::to_owned))
            .or(restored)
            .or_else(unable)
    }

    /// Whether this node reaches a peer, knows of a quorum and has the committed specification.
    fn is_in_touch(&self) -> bool {
        let shared = &self.shared;
        let heard: BTreeSet<NodeId> = shared.node.peers_heard.lock().clone();
        let quorum = shared
            .node
            .quorum
            .is_known::<TokioRuntime>(&timing(&shared.node.raft));
        let is_alone = shared.node.raft.status().borrow().members.len() == 1;
        quorum && (is_alone || !heard.is_empty()) && shared.node.raft.state().spec.is_some()
    }
}

/// Schedule for checking that the other nodes accept this one: after start-up, and whenever it is
/// out of contact. The start-up check detects an emptied disk: such a node receives all messages,
/// but its own are refused.
#[derive(Debug)]
struct DiagnosisSchedule {
    /// Time of the start, or of the loss of contact. Only a diagnosis without a problem clears it.
    doubted_since: Option<Instant>,
    diagnosed_at: Option<Instant>,
}

impl DiagnosisSchedule {
    const fn new(start: Instant) -> Self {
        Self {
            doubted_since: Some(start),
            diagnosed_at: None,
        }
    }

    /// Records a loss of contact, and returns whether a diagnosis is due.
    fn tick(&mut self, in_touch: bool, now: Instant) -> bool {
        if !in_touch {
            self.doubted_since.get_or_insert(now);
        }
        let is_due = self
            .diagnosed_at
            .is_none_or(|at| now - at >= DIAGNOSIS_INTERVAL);
        is_due
            && self
                .doubted_since
                .is_some_and(|doubted_since| now - doubted_since >= DIAGNOSIS_DELAY)
    }

    /// Records a check's result. `accepted` means that it found no problem.
    fn record_result(&mut self, accepted: bool, now: Instant) {
        if accepted {
            self.doubted_since = None;
        }
        self.diagnosed_at = Some(now);
    }
}

/// Status last reported to systemd and the journal.
#[derive(Default)]
struct ReadinessLog {
    last_problem: Option<String>,
    logged_at: Option<Instant>,
    /// Whether the newest line in the journal reports that the node is not ready.
    is_open: bool,
}

impl ReadinessLog {
    fn publish(&mut self, about: &str, problem: Option<String>, now: Instant) {
        match &problem {
            Some(why) if self.logged_at.is_none_or(|at| now - at >= LOG_INTERVAL) => {
                self.logged_at = Some(now);
                self.is_open = true;
                tracing::warn!(%why, "not ready");
            }
            None if self.is_open => {
                self.is_open = false;
                tracing::info!("ready again");
            }
            _ => {}
        }

        if problem != self.last_problem {
            let status = match &problem {
                Some(why) => format!("{about}: NOT READY: {why}"),
                None => about.to_owned(),
            };
            service_manager::status(&status);
            self.last_problem = problem;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_node_without_problems_is_ready() {
        let readiness = Readiness::default();
        assert_eq!(readiness.get(), ReadinessState::StartingOrStopping);
        readiness.set(true);
        assert_eq!(readiness.get(), ReadinessState::Ready);
        readiness
            .clone()
            .set_problem(Some("its clock is wrong".to_owned()));
        assert_eq!(
            readiness.get(),
            ReadinessState::NotReady("its clock is wrong".to_owned())
        );
        readiness.set_problem(None);
        assert_eq!(readiness.get(), ReadinessState::Ready);
    }

    #[test]
    fn peers_are_probed_after_start_and_on_lost_contact() {
        let start = Instant::now();
        let mut schedule = DiagnosisSchedule::new(start);
        assert!(
            !schedule.tick(true, start),
            "the others may be starting, too"
        );

        let soon = start + DIAGNOSIS_DELAY;
        assert!(schedule.tick(true, soon));
        schedule.record_result(false, soon);
        assert!(!schedule.tick(true, soon));
        assert!(
            schedule.tick(true, soon + DIAGNOSIS_INTERVAL),
            "until they accept this node"
        );

        schedule.record_result(true, soon + DIAGNOSIS_INTERVAL);
        let later = start + Duration::from_hours(1);
        assert!(!schedule.tick(true, later));
        assert!(!schedule.tick(false, later));
        assert!(schedule.tick(false, later + DIAGNOSIS_DELAY));
    }

    #[test]
    fn the_warning_is_logged_at_most_once_a_minute() {
        let mut report = ReadinessLog::default();
        let begin = Instant::now();
        let problem = || Some("its clock is wrong".to_owned());
        report.publish("gra-1", problem(), begin);
        report.publish("gra-1", problem(), begin + LOG_INTERVAL / 2);
        assert_eq!(report.logged_at, Some(begin));

        report.publish("gra-1", problem(), begin + LOG_INTERVAL);
        assert_eq!(report.logged_at, Some(begin + LOG_INTERVAL));
        report.publish("gra-1", None, begin + LOG_INTERVAL);
        assert_eq!((&report.last_problem, report.is_open), (&None, false));

        report.publish("gra-1", problem(), begin + LOG_INTERVAL * 3 / 2);
        assert!(
            !report.is_open,
            "it goes to and fro, and the journal has a line already"
        );
    }
}
