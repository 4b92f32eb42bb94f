//! Trials of a specification. A trial is undone at most once, and only while no other change has
//! followed it.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::event::Event;
use crate::ids::Revision;
use crate::spec::ClusterSpec;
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

    pub(super) fn try_spec(
        &mut self,
        revision: Revision,
        spec: &Arc<ClusterSpec>,
        by: &str,
        duration: Duration,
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

        let (effect, mut events) = self.apply_spec(revision, spec, by)?;
        if effect == Effect::Done {
            events.extend(self.supersede_trial());
            let by = by.to_owned();
            let until = self.wall.plus(duration);
            let trial = Trial {
                revision,
                by,
                until,
                outcome: None,
                failure: String::new(),
            };
            self.trial = Some(trial.clone());
            events.push(Event::TrialChanged(trial));
        }

        Ok((effect, events))
    }

    /// Ends the trial that began at revision `id`. With a failure, it restores the former
    /// specification.
    pub(super) fn end_trial(
        &mut self,
        revision: Revision,
        id: Revision,
        failure: Option<&str>,
    ) -> (Effect, Vec<Event>) {
        let Some(mut trial) = self
            .running_trial()
            .filter(|trial| trial.revision == id)
            .cloned()
        else {
            return (Effect::Unchanged, Vec::new());
        };

        let mut outcome = TrialOutcome::Kept;
        let mut events = Vec::new();
        if let Some(failure) = failure {
            trial.failure = failure.chars().take(CAUSE_LENGTH_MAX).collect();
            let former = self
                .earlier_specs
                .back()
                .map(|earlier| Arc::clone(&earlier.spec));
            (outcome, events) =
                match former.map(|former| self.apply_spec(revision, &former, TRIAL_AUTHOR)) {
                    Some(Ok((_, events))) => (TrialOutcome::Undone, events),
                    Some(Err(_)) | None => (TrialOutcome::Failed, Vec::new()),
                };
        }

        trial.outcome = Some(outcome);
        self.trial = Some(trial.clone());
        events.push(Event::TrialChanged(trial));
        (Effect::Done, events)
    }

    /// Ends the running trial if the specification has changed since its start.
    pub(super) fn supersede_trial(&mut self) -> Option<Event> {
        let is_outdated =
            |trial: &&mut Trial| trial.outcome.is_none() && trial.revision != self.spec_revision;
        let trial = self.trial.as_mut().filter(is_outdated)?;
        trial.outcome = Some(TrialOutcome::Superseded);
        Some(Event::TrialChanged(trial.clone()))
    }
}
