//! Trials of a specification. A trial is undone at most once.
//!
//! The *base* is the last specification that was not on trial. A change during a trial becomes part
//! of that trial, and a further trial takes over the base. Changes of the members are never undone.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::command::Command;
use crate::event::Event;
use crate::ids::Revision;
use crate::spec::{ClusterSpec, NodeSpec, validate};
use crate::state::outage::CAUSE_LENGTH_MAX;
use crate::state::trial::{TRIAL_AUTHOR, Trial, TrialOutcome};
use crate::state::{AHEAD_MAX, State};
use std::sync::Arc;
use std::time::Duration;

impl State {
    /// Returns the trial that runs.
    pub fn running_trial(&self) -> Option<&Trial> {
        self.trial.as_ref().filter(|trial| trial.outcome.is_none())
    }

    /// Returns the specification that the running trial would restore.
    pub fn trial_base(&self) -> Option<&Arc<ClusterSpec>> {
        self.running_trial()?;
        let previous = self.earlier_specs.back().map(|earlier| &earlier.spec);
        self.spec_before_trial.as_ref().or(previous)
    }

    /// Whether the newest change in the history began a trial, and has passed it.
    pub fn newest_change_passed_trial(&self) -> bool {
        let (Some(trial), Some(previous)) = (&self.trial, self.earlier_specs.back()) else {
            return false;
        };
        trial.outcome == Some(TrialOutcome::Kept) && previous.revision < trial.revision
    }

    pub(super) fn try_spec(
        &mut self,
        revision: Revision,
        spec: &Arc<ClusterSpec>,
        by: &str,
        duration: Duration,
        needs_confirmation: bool,
    ) -> HandlerResult {
        if duration > AHEAD_MAX {
            return Err(Refusal::TooFarAhead);
        }
        if !self
            .wanted_spec()
            .ok_or(Refusal::NoSpec)?
            .has_members_of(spec)
        {
            return Err(Refusal::TrialChangesMembers);
        }

        // The new specification may contain the change of a running trial, whose protection stays.
        let base = self.trial_base().or(self.wanted_spec()).cloned();
        let awaits_confirmation = self.running_trial().is_some_and(|it| it.needs_confirmation);

        let (effect, mut events) = self.apply_spec(revision, spec, by)?;
        if effect == Effect::Done {
            events.extend(self.close_trial(TrialOutcome::Superseded, ""));
            if self.format.keeps_trial_through_changes() {
                self.spec_before_trial = base;
            }

            let by = by.to_owned();
            let until = self.wall.plus(duration);
            let trial = Trial {
                revision,
                by,
                until,
                needs_confirmation: needs_confirmation || awaits_confirmation,
                outcome: None,
                failure: String::new(),
            };
            self.trial = Some(trial.clone());
            events.push(Event::TrialChanged(trial));
        }

        Ok((effect, events))
    }

    /// Keeps the change of the trial that began at revision `id`.
    pub(super) fn confirm_trial(&mut self, id: Revision) -> HandlerResult {
        let named = self.trial.as_ref().filter(|trial| trial.revision == id);
        match named.ok_or(Refusal::TrialNotRunning(id))?.outcome {
            None => {
                let event = self.close_trial(TrialOutcome::Kept, "");
                Ok((Effect::Done, Vec::from_iter(event)))
            }
            Some(TrialOutcome::Kept) => Ok((Effect::Unchanged, Vec::new())),
            Some(_) => Err(Refusal::TrialNotRunning(id)),
        }
    }

    /// Ends the trial that began at revision `id`. With a failure, it restores the base.
    pub(super) fn end_trial(
        &mut self,
        revision: Revision,
        id: Revision,
        failure: Option<&str>,
    ) -> (Effect, Vec<Event>) {
        if self
            .running_trial()
            .is_none_or(|trial| trial.revision != id)
        {
            return (Effect::Unchanged, Vec::new());
        }

        let (outcome, mut events) = if failure.is_none() {
            (TrialOutcome::Kept, Vec::new())
        } else if let Some(events) = self.restore_trial_base(revision) {
            (TrialOutcome::Undone, events)
        } else {
            (TrialOutcome::Failed, Vec::new())
        };
        events.extend(self.close_trial(outcome, failure.unwrap_or_default()));
        (Effect::Done, events)
    }

    /// Applies the base, and returns the events; `None` if the base no longer fits the cluster.
    fn restore_trial_base(&mut self, revision: Revision) -> Option<Vec<Event>> {
        let base = Arc::clone(self.trial_base()?);
        if !self.wanted_spec()?.has_members_of(&base) {
            return None;
        }
        let (_, events) = self.apply_spec(revision, &base, TRIAL_AUTHOR).ok()?;
        Some(events)
    }

    /// Adapts the running trial to a command that has changed the specification. Returns the event
    /// if that ends the trial.
    pub(super) fn adapt_trial(&mut self, command: &Command) -> Option<Event> {
        if self.running_trial()?.revision == self.spec_revision {
            return None;
        }
        if !self.format.keeps_trial_through_changes() {
            return self.close_trial(TrialOutcome::Superseded, "");
        }

        let wanted = self.wanted_spec()?;
        let mut base = with_present_members(self.trial_base()?, wanted, command)?;
        self.follow_replaced_redis_hosts(&mut base, wanted);

        let is_rolled_back = base == **wanted;
        if is_rolled_back {
            return self.close_trial(TrialOutcome::Superseded, "");
        }

        self.spec_before_trial = Some(Arc::new(base));
        None
    }

    /// Moves the base's Redis servers along with replaced hosts, whose new nodes have yet to start.
    fn follow_replaced_redis_hosts(&self, base: &mut ClusterSpec, wanted: &ClusterSpec) {
        for server in &mut base.redis.servers {
            let node = wanted.node_named(&server.node);
            let is_replaced = node.is_some_and(|node| !self.nodes.contains_key(&node.id));
            let mut present = wanted.redis.servers.iter();
            if is_replaced && let Some(present) = present.find(|it| it.node == server.node) {
                server.address.set_ip(present.address.ip());
            }
        }
    }

    /// Gives the running trial its outcome, if there is such a trial.
    fn close_trial(&mut self, outcome: TrialOutcome, failure: &str) -> Option<Event> {
        let trial = self.trial.as_mut().filter(|it| it.outcome.is_none())?;
        trial.outcome = Some(outcome);
        trial.failure = failure.chars().take(CAUSE_LENGTH_MAX).collect();
        self.spec_before_trial = None;
        Some(Event::TrialChanged(trial.clone()))
    }
}

/// Returns the base with the members that `command` has left in `wanted`. Returns `None` if a
/// member needs the change on trial, such as a new site.
fn with_present_members(
    base: &ClusterSpec,
    wanted: &ClusterSpec,
    command: &Command,
) -> Option<ClusterSpec> {
    let member = |present: &NodeSpec| {
        let is_put = matches!(command, Command::PutNode { node } if node.id == present.id);
        let can_return = |former: &&NodeSpec| {
            !is_put && former.peer == present.peer && former.kind.votes() == present.kind.votes()
        };
        let former = base.node(present.id).filter(can_return);
        former.unwrap_or(present).clone()
    };
    let adapted = ClusterSpec {
        nodes: wanted.nodes.iter().map(member).collect(),
        ..base.clone()
    };

    // The loss of a node can leave errors, which `wanted` then has too.
    let is_valid = [base, wanted]
        .into_iter()
        .any(|known| validate::introduced(known, &adapted.without_orphans()).is_empty());
    is_valid.then_some(adapted)
}
