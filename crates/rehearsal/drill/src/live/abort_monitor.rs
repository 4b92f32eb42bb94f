//! The conditions that abort a running drill: a limit, an operator, its deadline and an unhealthy
//! cluster.

use super::cluster::LiveStatus;
use crate::cluster_api::{ClusterApiError, DrillEvent};
use std::time::{Duration, Instant};
use twinsite_model::{
    DrillId, Event, FloatingIpName, NodeName, OperationKind, Timing, UpstreamName, Verdict,
};

/// The reason for aborting a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Abort {
    /// One human-readable line.
    pub(super) why: String,
    /// Whether the return phase may move the address. False after a real failover or when another
    /// drill runs.
    pub(super) may_move: bool,
}

impl Abort {
    pub(super) fn because(why: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            may_move: true,
        }
    }
}

/// Monitors the cluster's status and events for reasons to abort.
#[derive(Debug)]
pub(super) struct AbortMonitor {
    drill: DrillId,
    /// The runner's identity towards the cluster.
    me: String,
    ip: FloatingIpName,
    /// How long a problem is tolerated: long enough for an election, and for the new leader to get
    /// reports from all nodes.
    grace_period: Duration,
    heard: Vec<NodeName>,
    healthy: Vec<UpstreamName>,
    /// Start time and description of the current problem.
    bad: Option<(Instant, String)>,
    /// Number of planned moves that the drill requested, and of those that were seen to start.
    requested: u32,
    began: u32,
}

impl AbortMonitor {
    /// Creates a monitor. Nodes and upstreams that are healthy in `before` must stay healthy.
    pub(super) fn new(
        drill: DrillId,
        me: String,
        ip: FloatingIpName,
        timing: &Timing,
        before: &LiveStatus,
    ) -> Self {
        let healthy = before.cluster.verdicts.iter();
        Self {
            drill,
            me,
            ip,
            grace_period: 2 * timing.lease + 4 * timing.election_max + Duration::from_secs(1),
            heard: before.cluster.heard.iter().cloned().collect(),
            healthy: healthy
                .filter(|(_, verdict)| **verdict == Verdict::Healthy)
                .map(|(name, _)| name.clone())
                .collect(),
            bad: None,
            requested: 0,
            began: 0,
        }
    }

    /// Records that the drill requests a planned move.
    pub(super) fn requests_move(&mut self) {
        self.requested += 1;
    }

    /// Records that the requested move was refused.
    pub(super) fn was_refused(&mut self) {
        self.requested = self.requested.saturating_sub(1);
    }

    /// Processes a cluster event. A move that the drill did not request is a real one.
    pub(super) fn on_event(&mut self, item: &DrillEvent) -> Result<(), Abort> {
        let real = |why: String| {
            Err(Abort {
                why,
                may_move: false,
            })
        };

        match &item.event {
            Event::OperationBegan {
                ip, kind, reason, ..
            } if *ip == self.ip => {
                if *kind != OperationKind::Switchover {
                    return real(format!(
                        "a real {} began: {}",
                        kind.as_str(),
                        reason.as_str()
                    ));
                }

                self.began += 1;
                if self.began > self.requested {
                    return real("someone else is moving the address".to_owned());
                }
                Ok(())
            }
            Event::GenerationRaised { generation, .. } => {
                real(format!("a forced recovery started generation {generation}"))
            }
            _ => Ok(()),
        }
    }

    /// Processes the result of a status request.
    pub(super) fn on_status(
        &mut self,
        now: Instant,
        look: &Result<LiveStatus, ClusterApiError>,
    ) -> Result<(), Abort> {
        let problem = match look {
            Err(error) => Some(format!("cannot query the cluster ({error})")),
            Ok(status) => {
                self.check_immediate(status)?;
                self.health_problem(status)
            }
        };
        let Some(problem) = problem else {
            self.bad = None;
            return Ok(());
        };

        let since = self.bad.get_or_insert((now, problem.clone())).0;
        if now.saturating_duration_since(since) < self.grace_period {
            return Ok(());
        }

        Err(Abort::because(format!(
            "the cluster is unhealthy: {problem}"
        )))
    }

    /// Checks the conditions that abort the drill without a grace period.
    fn check_immediate(&self, status: &LiveStatus) -> Result<(), Abort> {
        match status.drill {
            Some(drill) if drill == self.drill => {}
            Some(other) => {
                let why = format!("drill {other} runs instead");
                return Err(Abort {
                    why,
                    may_move: false,
                });
            }
            None => return Err(Abort::because("the drill was ended without its runner")),
        }

        if let Some((by, reason)) = &status.stop {
            let reason = if reason.is_empty() {
                String::new()
            } else {
                format!(": {}", twinsite_diagnostics::one_line(reason))
            };
            return Err(Abort::because(format!("{by} requested a stop{reason}")));
        }

        match status.paused_by.as_ref().filter(|by| **by != self.me) {
            Some(by) => Err(Abort::because(format!("{by} paused automatic moves"))),
            None => Ok(()),
        }
    }

    fn health_problem(&self, status: &LiveStatus) -> Option<String> {
        let cluster = &status.cluster;
        if cluster.leader.is_none() {
            return Some("there is no leader".to_owned());
        }
        if let Some(node) = self
            .heard
            .iter()
            .find(|node| !cluster.heard.contains(*node))
        {
            return Some(format!("{node} is not heard"));
        }

        let verdict = |name| cluster.verdicts.get(name).copied().unwrap_or_default();
        let sick = self
            .healthy
            .iter()
            .find(|name| verdict(name) == Verdict::Unhealthy)?;
        Some(format!("{sick} is unhealthy"))
    }
}
