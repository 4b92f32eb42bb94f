//! The cluster's time: the wall clock without its steps.
//!
//! A *step* is a jump of the wall clock. Pauses, time windows and the records of moves use the
//! cluster's time. Leases never do, because they count on the boot clock.
//!
//! Every node estimates the cluster's time from the state and its own boot clock. It uses its wall
//! clock while that agrees with the estimate. If the leader's wall clock keeps disagreeing, the
//! leader corrects the cluster's time by a command, which also moves the running timers.

use super::leader_term::Subject;
use crate::controller::Controller;
use crate::input::ControllerEffect;
use crate::report::FaultKind;
use std::time::Duration;
use twinsite_model::{BootTime, Command, Incarnation, NodeId, State, WallTime};

/// Largest difference between the wall clock and the estimate that is no step.
const TOLERANCE: Duration = Duration::from_secs(2);
/// Time for which a step must last before the cluster follows it.
const CORRECTION_DELAY: Duration = Duration::from_secs(10);

/// One node's estimate of the cluster's time.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterClock {
    /// The cluster's time at an instant of this node. `None` before the first input.
    anchor: Option<(WallTime, BootTime)>,
    /// The state's number of corrections at the last input.
    corrections: u64,
    /// This node's recorded incarnation at the last input.
    incarnation: Option<Incarnation>,
    /// Since when the leader's wall clock has disagreed with the estimate.
    differs_since: Option<BootTime>,
    /// Whether this leader has proposed a correction that the state does not show yet.
    is_correcting: bool,
}

impl ClusterClock {
    /// Returns the cluster's time, given this node's clocks.
    pub(crate) fn time(&self, now: BootTime, wall: WallTime) -> WallTime {
        let Some(estimate) = self.estimate(now) else {
            return wall;
        };
        if wall.since(estimate).max(estimate.since(wall)) <= TOLERANCE {
            wall
        } else {
            estimate
        }
    }

    fn estimate(&self, now: BootTime) -> Option<WallTime> {
        let (time, at) = self.anchor?;
        Some(time.plus(now.since(at)))
    }

    /// Updates the estimate from the state and this node's clocks, and times a disagreement of the
    /// leader's wall clock with that estimate.
    pub(crate) fn observe(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        me: NodeId,
        leads: bool,
    ) {
        let is_corrected = state.clock_corrections != self.corrections;
        self.follow_state(now, wall, state, me, leads);
        if is_corrected || !leads {
            self.is_correcting = false;
        }

        let agrees = self.time(now, wall) == wall;
        if agrees {
            // The drift between the two clocks must not add up to a step.
            self.anchor = Some((wall, now));
        }

        // `correct_clock` acts on a lasting disagreement. One that remains after a correction is
        // timed anew.
        let differs = leads && !agrees;
        if !differs {
            self.differs_since = None;
        } else if is_corrected || self.differs_since.is_none() {
            self.differs_since = Some(now);
        }
    }

    /// Restarts the estimate from the state's time, if that time is current or ahead of the
    /// estimate.
    fn follow_state(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        me: NodeId,
        leads: bool,
    ) {
        let incarnation = state.nodes.get(&me).map(|recorded| recorded.incarnation);
        let is_newly_recorded = incarnation != self.incarnation;
        let is_corrected = state.clock_corrections != self.corrections;
        self.incarnation = incarnation;
        self.corrections = state.clock_corrections;

        // The state's time is that of its last command, and may be old. It is current just after
        // a correction, and after the record of this follower's start.
        let has_joined = !leads && is_newly_recorded;
        let is_state_time_current = is_corrected || has_joined;
        let anchor = match self.anchor {
            // The stored state does not show how long the node was down, so a node begins with its
            // wall clock.
            None => (wall.max(state.wall), now),
            // An old time in the state is only a lower bound, so an estimate beyond it stands.
            Some(anchor) if !is_state_time_current && self.estimate(now) >= Some(state.wall) => {
                anchor
            }
            _ => (state.wall, now),
        };
        self.anchor = Some(anchor);
    }

    /// Whether other proposals must wait. Their times would be wrong after the pending correction.
    pub(crate) const fn is_correcting(&self) -> bool {
        self.is_correcting
    }
}

impl Controller {
    /// Returns the time for a proposal that another task of the leader makes. It is never ahead of
    /// the cluster's time, before or after a correction.
    pub fn proposal_time(&self, now: BootTime, wall: WallTime) -> WallTime {
        self.clock.time(now, wall).min(wall)
    }

    /// Proposes to set the cluster's time to the wall clock, if that is due. Repeats the proposal
    /// until it is applied.
    pub(crate) fn correct_clock(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let Some(leader_term) = &self.leader_term else {
            return;
        };

        let has_lasted = self
            .clock
            .differs_since
            .is_some_and(|since| now.since(since) >= CORRECTION_DELAY);

        // The node reports this fault if a majority has another time.
        let own_report = leader_term.reports.latest(self.me);
        let is_own_clock_wrong =
            own_report.is_some_and(|(_, report)| report.faults.contains_key(&FaultKind::Clock));

        // A pending proposal carries the former time, and could enter the log after the correction.
        let may_begin = has_lasted && !is_own_clock_wrong && leader_term.proposals.is_idle();
        if !may_begin && !self.clock.is_correcting {
            return;
        }

        // Other proposals wait until a begun correction is applied. If this node's clock turns out
        // to be wrong meanwhile, the correction keeps the time as it is.
        let time = self.clock.time(now, wall);
        let to = if is_own_clock_wrong { time } else { wall };
        // `after` makes a retry safe: the command has no effect at another count of corrections.
        let command = Command::CorrectClock {
            after: state.clock_corrections,
            to,
        };
        let is_proposed = self.propose_own(now, time, &Subject::Clock, vec![command], effects);
        if is_proposed {
            self.clock.is_correcting = true;
        }
    }
}
