//! Records recent observations and decides when an incident report is due. No I/O; the caller
//! passes the time.
//!
//! In a *near failover*, the owner was silent for over half a lease, but renewed in time. A blocked
//! failover is a needed move that has no candidate, or that a safety rule forbids.

use super::report;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use twinsite_api::describe::{NodeNames, describe_event};
use twinsite_cluster_tasks::{ExternalProbeResult, ExternalProbeResults, Responder};
use twinsite_controller::Notice;
use twinsite_drill::report::DrillReport;
use twinsite_model::state::NodeIncarnation;
use twinsite_model::{
    Event, FloatingIpName, Incarnation, NodeId, Operation, OperationId, OperationKind, Outcome,
    State, WallTime,
};

/// Number of the newest timeline lines to keep.
const LINES_MAX: usize = 512;
/// Length of a report's timeline before the decision.
const TIMELINE_BEFORE: Duration = Duration::from_secs(30);
/// Time to keep observing after an incident before its report is created.
const REPORT_DELAY: Duration = Duration::from_secs(2);
/// Minimum interval between near-failover reports for one address. The timeline still records every
/// occurrence.
const NEAR_FAILOVER_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum age of a move's end when this node learns of it. A node that was cut off learns of old
/// moves in one batch.
const UPDATE_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of pending reports. Beyond that, the oldest is created immediately.
const DUE_MAX: usize = 16;
/// Maximum number of reports about one lost owner. Otherwise its addresses would displace all
/// earlier reports.
const REPORTS_PER_LOSS: usize = 8;

/// An observation of this node.
#[derive(Debug, Clone)]
pub(super) enum IncidentObservation {
    /// A change of the committed state.
    Change {
        /// The events of the change.
        events: Vec<Event>,
        /// The state after the change.
        state: Arc<State>,
    },
    /// Current results of this node's external probes.
    Outside(ExternalProbeResults),
    /// A notice from this node's controller, while the node leads.
    Notice(Notice),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TimelineLine {
    /// Time by this node's clock.
    pub(super) at: WallTime,
    /// Source of the line, as named in a report's timeline.
    pub(super) source: &'static str,
    pub(super) what: String,
    pub(super) kind: LineKind,
}

/// The role of a line in a report's measurements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LineKind {
    /// Not used for measurements.
    Other,
    /// This move began.
    Began(OperationId),
    /// The node that now responds at the address, if any.
    Answers(FloatingIpName, Option<String>),
}

/// The incident that a report describes.
#[derive(Debug, Clone)]
pub(super) enum IncidentSubject {
    /// A move that ended.
    Moved(Box<Operation>),
    /// A silent owner that returned in time.
    Nearly {
        ip: FloatingIpName,
        owner: NodeId,
        silent_for: Duration,
        lease: Duration,
    },
    /// A move that was blocked.
    Blocked {
        ip: FloatingIpName,
        reason: &'static str,
        why: Vec<String>,
    },
}

#[derive(Debug)]
struct PendingReport {
    at: WallTime,
    seen: WallTime,
    subject: IncidentSubject,
}

/// Identifies one incarnation of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalIncarnation {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// Records this node's observations and creates incident reports.
#[derive(Debug)]
pub(super) struct IncidentRecorder {
    local: LocalIncarnation,
    /// Upper bound, in milliseconds, on how far this node's clock is ahead of the cluster's. `None`
    /// until the committed state contains this incarnation, because earlier changes predate it.
    ahead_ms: Option<i128>,
    lines: VecDeque<TimelineLine>,
    outside: BTreeMap<FloatingIpName, ExternalProbeResult>,
    state: Arc<State>,
    names: NodeNames,
    due: VecDeque<PendingReport>,
    /// Time of the last near-failover report for each address.
    near_failover: BTreeMap<FloatingIpName, WallTime>,
}

/// Whether an event belongs in reports. Room events are too frequent.
pub(super) fn is_reportable(event: &Event) -> bool {
    !matches!(
        event,
        Event::RoomPinned { .. } | Event::RoomsExpired { .. } | Event::StepStarted { .. }
    )
}

impl IncidentRecorder {
    pub(super) fn new(local: LocalIncarnation, state: Arc<State>) -> Self {
        Self {
            local,
            ahead_ms: None,
            lines: VecDeque::new(),
            outside: BTreeMap::new(),
            names: NodeNames::agreed(&state),
            state,
            due: VecDeque::new(),
            near_failover: BTreeMap::new(),
        }
    }

    /// Records an observation. Returns a report early if too many are pending.
    pub(super) fn observe(
        &mut self,
        at: WallTime,
        seen: IncidentObservation,
    ) -> Option<DrillReport> {
        match seen {
            IncidentObservation::Change { events, state } => {
                self.state = state;
                self.names = NodeNames::agreed(&self.state);
                self.compare_clocks(at);

                let of_this_incarnation = self.ahead_ms.is_some();
                if of_this_incarnation {
                    for event in events.iter().filter(|event| is_reportable(event)) {
                        self.change(at, event);
                    }
                }
            }
            IncidentObservation::Outside(answers) => self.answers(at, &answers),
            IncidentObservation::Notice(notice) => self.notice(at, &notice),
        }

        if self.due.len() <= DUE_MAX {
            return None;
        }
        let oldest = self.due.pop_front()?;
        Some(self.report(&oldest))
    }

    /// Returns when the next report is due.
    pub(super) fn next_due(&self) -> Option<WallTime> {
        self.due.front().map(|due| due.at)
    }

    pub(super) fn take_due(&mut self, now: WallTime) -> Option<DrillReport> {
        let due = self.due.pop_front_if(|due| due.at <= now)?;
        Some(self.report(&due))
    }

    /// Builds a report. Its times count from the start of the move, or else from the notice.
    fn report(&self, due: &PendingReport) -> DrillReport {
        let of_subject = |line: &&TimelineLine| match (&due.subject, &line.kind) {
            (IncidentSubject::Moved(operation), LineKind::Began(id)) => operation.id == *id,
            _ => false,
        };
        let zero = self
            .lines
            .iter()
            .rev()
            .find(of_subject)
            .map_or(due.seen, |line| line.at);

        let since = WallTime(
            zero.0
                .saturating_sub(u64::try_from(TIMELINE_BEFORE.as_millis()).unwrap_or(u64::MAX)),
        );
        let lines: Vec<_> = self.lines.iter().filter(|line| line.at >= since).collect();
        report::build(&due.subject, &lines, zero, &self.state, &self.names)
    }

    fn push_line(&mut self, at: WallTime, source: &'static str, what: String, kind: LineKind) {
        if self.lines.len() >= LINES_MAX {
            self.lines.pop_front();
        }
        self.lines.push_back(TimelineLine {
            at,
            source,
            what,
            kind,
        });
    }

    fn change(&mut self, at: WallTime, event: &Event) {
        let kind = match event {
            Event::OperationBegan { operation, .. } => LineKind::Began(*operation),
            _ => LineKind::Other,
        };
        let line = describe_event(&self.names, event);
        self.push_line(at, "cluster", line, kind);

        if let Event::OperationEnded { operation, .. } = event
            && let Some(operation) = self.state.operation(*operation)
            && needs_report(operation)
            && self.is_recent(at, operation)
            && self.reports_of_same_loss(operation) < REPORTS_PER_LOSS
        {
            let subject = IncidentSubject::Moved(Box::new(operation.clone()));
            self.schedule_report(at, subject);
        }
    }

    /// Returns the number of pending reports about other addresses that left the same owner.
    fn reports_of_same_loss(&self, operation: &Operation) -> usize {
        let former_owner = |operation: &Operation| {
            operation
                .from
                .as_ref()
                .map(|owner| (owner.node, owner.incarnation))
        };
        let is_same = |due: &&PendingReport| match &due.subject {
            IncidentSubject::Moved(other) => {
                other.ip != operation.ip && former_owner(other) == former_owner(operation)
            }
            _ => false,
        };
        self.due.iter().filter(is_same).count()
    }

    /// Estimates the clock offset. A change always arrives after its commit, so the smallest
    /// difference is the best estimate.
    fn compare_clocks(&mut self, at: WallTime) {
        let is_recorded =
            |recorded: &NodeIncarnation| recorded.incarnation >= self.local.incarnation;
        if self.ahead_ms.is_some()
            || self
                .state
                .nodes
                .get(&self.local.node)
                .is_some_and(is_recorded)
        {
            let ahead = i128::from(at.0) - i128::from(self.state.wall.0);
            self.ahead_ms = Some(self.ahead_ms.map_or(ahead, |least| least.min(ahead)));
        }
    }

    /// Whether a move has just ended. The log also has moves from before this incarnation or before
    /// a reconnection; other nodes have reported those.
    fn is_recent(&self, at: WallTime, operation: &Operation) -> bool {
        let ended = operation.ended.map_or(self.state.wall, |(ended, _)| ended);
        let age = |ahead: i128| i128::from(at.0) - ahead - i128::from(ended.0);
        self.ahead_ms
            .is_some_and(|ahead| age(ahead) <= UPDATE_TIMEOUT.as_millis().cast_signed())
    }

    fn answers(&mut self, at: WallTime, answers: &ExternalProbeResults) {
        for (ip, answer) in answers.iter() {
            if self.outside.get(ip) == Some(answer) {
                continue;
            }

            let (what, answers) = match answer {
                ExternalProbeResult::Answered(Responder { node, token, .. }) => {
                    let name = self.names.name(*node);
                    (format!("{ip}: {name} answers ({token})"), Some(name))
                }
                ExternalProbeResult::Silent { detail, .. } => {
                    (format!("{ip}: no answer: {detail}"), None)
                }
            };
            self.outside.insert(ip.clone(), answer.clone());
            self.push_line(at, "probes", what, LineKind::Answers(ip.clone(), answers));
        }
    }

    /// Handles a notice of the controller. Alarms and near failovers enter the timeline. Near and
    /// blocked failovers get a report.
    fn notice(&mut self, at: WallTime, notice: &Notice) {
        let subject = match notice {
            Notice::NearlyMoved {
                ip,
                owner,
                silent_for,
                lease,
                ..
            } => {
                let name = self.names.name(*owner);
                let line = format!(
                    "{ip}: {name} was silent for {} ms and recovered",
                    silent_for.as_millis()
                );
                self.push_line(at, "cluster", line, LineKind::Other);

                if let Some(last) = self.near_failover.get(ip)
                    && at.since(*last) < NEAR_FAILOVER_INTERVAL
                {
                    return;
                }

                self.near_failover.insert(ip.clone(), at);
                IncidentSubject::Nearly {
                    ip: ip.clone(),
                    owner: *owner,
                    silent_for: *silent_for,
                    lease: *lease,
                }
            }
            // This needs no rate limit: the controller repeats the notice only if its cause
            // changes.
            Notice::Blocked {
                ip,
                reason,
                rules,
                unfit,
            } => {
                let rules = rules
                    .iter()
                    .filter(|rule| !rule.holds())
                    .map(|rule| rule.detail.clone());
                let why = rules.chain(unfit.iter().cloned()).collect();
                IncidentSubject::Blocked {
                    ip: ip.clone(),
                    reason: reason.as_str(),
                    why,
                }
            }
            Notice::AlarmRaised(alarm) => {
                self.push_line(
                    at,
                    "alarms",
                    format!("{} began", alarm.as_str()),
                    LineKind::Other,
                );
                return;
            }
            Notice::AlarmCleared(alarm) => {
                self.push_line(
                    at,
                    "alarms",
                    format!("{} is over", alarm.as_str()),
                    LineKind::Other,
                );
                return;
            }
            // A decided move is recorded through its committed events. A move that `observe_only`
            // suppressed (`WouldHave`) and a transfer of the leadership are no incidents.
            Notice::Decided(_) | Notice::WouldHave(_) | Notice::LeadershipMoves { .. } => return,
        };
        self.schedule_report(at, subject);
    }

    fn schedule_report(&mut self, seen: WallTime, subject: IncidentSubject) {
        self.due.push_back(PendingReport {
            at: seen.plus(REPORT_DELAY),
            seen,
            subject,
        });
    }
}

/// Whether a move needs a report. A successful switchover or initial placement does not.
fn needs_report(operation: &Operation) -> bool {
    let went_well = operation
        .ended
        .is_some_and(|(_, outcome)| outcome == Outcome::Verified);
    match operation.kind {
        OperationKind::Failover | OperationKind::Forced | OperationKind::Failback => true,
        OperationKind::Switchover | OperationKind::Placement => !went_well,
    }
}

#[cfg(test)]
mod tests;
