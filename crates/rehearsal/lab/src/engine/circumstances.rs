//! A drill's effects on the cluster, as input for the liveness rule: conditions in time order, and
//! excuses.

use super::DrillBackend;
use super::liveness::{Bounds, Conditions, Excuse, LinkCondition, unserved, unserved_after_fault};
use super::run::{Circumstances, Run};
use crate::wan::LinkShape;
use std::time::{Duration, Instant};
use twinsite_drill::audit::reporting::{UnreportedFailure, unreported};
use twinsite_drill::audit::violation::LivenessViolation;
use twinsite_drill::measure::condition::NodeCondition;
use twinsite_drill::measure::downloads::failing_periods;
use twinsite_drill::measure::hosts::Period;
use twinsite_drill::scenario::network_fault::LossPercent;
use twinsite_drill::scenario::{Action, PolicyChange};

impl Circumstances {
    fn excuse(&self, now: Instant) -> Option<Excuse> {
        let excuses = [
            (self.recovered, Excuse::Recovered),
            (self.observe_only, Excuse::ObserveOnly),
            (self.provider_fails, Excuse::Provider),
            // Last, because it excuses least.
            (
                self.paused_until.is_some_and(|until| now < until),
                Excuse::Paused,
            ),
        ];
        excuses
            .into_iter()
            .find_map(|(is_so, excuse)| is_so.then_some(excuse))
    }

    /// Records a step's effect. Returns whether the step restarts the allowed time, because an
    /// operator moves the address or changes the specification.
    fn take(&mut self, action: &Action) -> bool {
        match action {
            Action::Pause(duration) => self.paused_until = Some(Instant::now() + duration.0),
            Action::Resume => self.paused_until = None,
            Action::Provider(_) => self.provider_fails = true,
            Action::HealProvider => self.provider_fails = false,
            Action::Recover(_) => self.recovered = true,
            Action::Apply(change) => {
                let PolicyChange { observe_only, .. } = change.policy;
                self.observe_only = observe_only.unwrap_or(self.observe_only);
                self.nobody_can |= change.leaves_no_candidate();
            }
            Action::Rollback => self.nobody_can = false,
            _ => {}
        }

        matches!(
            action,
            Action::Apply(_)
                | Action::Rollback
                | Action::Switchover(_)
                | Action::Failover(_)
                | Action::RestartRolling
        )
    }
}

impl Run<'_> {
    pub(super) fn record_conditions(&mut self) {
        let now = Instant::now();
        let excuse = self.circumstances.excuse(now);
        let mut conditions = Conditions {
            excuse,
            ..conditions(self.backend, self.timing.round_trip_max())
        };
        if self.circumstances.nobody_can {
            let well = conditions
                .nodes
                .values_mut()
                .filter(|condition| **condition == NodeCondition::Well);
            well.for_each(|condition| *condition = NodeCondition::Unfit);
        }
        self.circumstances.history.note(now, conditions);
    }

    pub(super) fn record_conditions_after(&mut self, action: &Action) {
        if self.circumstances.take(action) {
            self.record_operator_action();
        }
        self.record_conditions();
    }

    /// Records that an operator has moved the address or changed the specification.
    pub(super) fn record_operator_action(&mut self) {
        let conditions = Conditions {
            excuse: Some(Excuse::Person),
            ..Conditions::default()
        };
        self.circumstances.history.note(Instant::now(), conditions);
    }

    /// Records that the return phase has removed the excuses.
    pub(super) fn forget_excuses(&mut self) {
        let history = std::mem::take(&mut self.circumstances.history);
        let recovered = self.circumstances.recovered;
        self.circumstances = Circumstances {
            history,
            recovered,
            ..Circumstances::default()
        };
        self.record_operator_action();
        self.record_conditions();
    }

    /// The worst failure of clients that an operator could not have known of.
    pub(super) fn unreported(&self) -> Option<UnreportedFailure> {
        let has_quorum = |period| self.circumstances.history.has_quorum(period, &self.layout);
        unreported(
            &failing_periods(&self.recorder.downloads()),
            &self.operator_views.samples,
            has_quorum,
        )
    }

    /// The worst period in which no client was served although a node could have served.
    pub(super) fn unserved(&self, observed: Period) -> Option<LivenessViolation> {
        let provider = self.backend.provider();
        let delay =
            |period| provider.map_or(Duration::ZERO, |provider| provider.delayed_in(period));
        let answers = self.recorder.recording().answers;
        let bounds = Bounds::of(&self.timing);
        let history = &self.circumstances.history;
        let failing = failing_periods(&self.recorder.downloads());
        let total = unserved(&answers, observed, history, &self.layout, &bounds, delay);
        let partial =
            unserved_after_fault(&failing, &answers, history, &self.layout, &bounds, delay);
        total
            .into_iter()
            .chain(partial)
            .max_by_key(LivenessViolation::excess)
    }
}

/// Returns the current conditions. Above `round_trip_max`, messages between nodes arrive too late.
fn conditions(backend: &mut dyn DrillBackend, round_trip_max: Duration) -> Conditions {
    let layout = backend.layout().clone();
    let mut found = Conditions::default();
    for node in &layout.nodes {
        found
            .nodes
            .insert(node.name.clone(), backend.node_condition(&node.name));
        found.faults.extend(
            backend
                .network_faults(&node.name)
                .into_iter()
                .map(|fault| (node.name.clone(), fault)),
        );
    }

    for instance in layout
        .instances
        .iter()
        .filter(|instance| backend.instance_is_well(&instance.name))
    {
        found.instances.insert(instance.name.clone());
    }

    let pairs = layout
        .sites
        .iter()
        .flat_map(|from| layout.sites.iter().map(move |to| (from, to)));
    for (from, to) in pairs.filter(|(from, to)| from != to) {
        let there = backend.link(from, to);
        let back = backend.link(to, from);
        if let Some(condition) = link_condition(there, back, round_trip_max) {
            found.links.insert((from.clone(), to.clone()), condition);
        }
    }

    found
}

/// Returns the condition of one direction, or `None` if it is healthy. A delay in one direction
/// also delays the responses to the other.
fn link_condition(
    there: LinkShape,
    back: LinkShape,
    round_trip_max: Duration,
) -> Option<LinkCondition> {
    let delay = |shape: LinkShape| shape.delay + shape.jitter;
    let is_narrow = |shape: LinkShape| shape.loss != LossPercent::ZERO || shape.rate.is_some();
    if there.cut {
        Some(LinkCondition::Cut)
    } else if is_narrow(there) || is_narrow(back) || delay(there) + delay(back) > round_trip_max {
        Some(LinkCondition::Impaired)
    } else {
        None
    }
}
