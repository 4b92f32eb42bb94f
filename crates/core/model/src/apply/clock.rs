//! Corrections of the cluster's time.
//!
//! The cluster's time follows the leader's wall clock, and otherwise never goes back. The state's
//! deadlines and timestamps refer to it, so a correction must shift them too.

use super::Effect;
use crate::event::Event;
use crate::operation::Operation;
use crate::state::State;
use crate::state::failures::FailedOwners;
use crate::state::shared_map::change_all;
use crate::time::WallTime;
use std::sync::Arc;

impl State {
    /// Sets the time from `at` to `to`. Running timers move with it, so they keep their length.
    ///
    /// A correction backwards moves only times after `to`, because an earlier one was recorded by a
    /// right clock. The times of server certificates stay, because they come from the authority and
    /// the issuer.
    pub(super) fn correct_clock(
        &mut self,
        after: u64,
        at: WallTime,
        to: WallTime,
    ) -> (Effect, Vec<Event>) {
        // `after` counts the corrections that the proposer knew, so none is applied twice.
        if after != self.clock_corrections {
            return (Effect::Unchanged, Vec::new());
        }

        let from = self.wall.max(at);
        if to >= from {
            self.change_timers(&|time| *time = time.plus(to.since(from)));
        } else {
            let set_back = |time: &mut WallTime| {
                if *time > to {
                    time.0 = time.0.saturating_sub(from.0 - to.0);
                }
            };
            self.change_timers(&set_back);
            self.change_records(&set_back);
        }

        self.wall = to;
        self.clock_corrections = after.saturating_add(1);
        (Effect::Done, vec![Event::ClockCorrected { from, to }])
    }

    /// Applies `change` to the deadlines, and to the times from which a running interval is
    /// measured. No time may also appear in `change_records`, because a correction backwards calls
    /// both.
    fn change_timers(&mut self, change: &impl Fn(&mut WallTime)) {
        if let Some(pause) = &mut self.pause {
            change(&mut pause.until);
        }
        if let Some(drill) = &mut self.drill {
            change(&mut drill.until);
        }
        if let Some(trial) = &mut self.trial {
            change(&mut trial.until);
        }

        // The correction must not count towards the length of a running outage.
        let lasting = Arc::make_mut(&mut self.outages.entries)
            .iter_mut()
            .filter(|it| it.ended.is_none());
        lasting.for_each(|outage| change(&mut outage.began));

        // Past failovers count as timers, because the limit on automatic failovers depends on their
        // age.
        self.automatic_failovers.iter_mut().for_each(change);
        // `at` starts the window in which further moves away from that node's process count as the
        // same failover.
        self.lost_incarnations
            .values_mut()
            .for_each(|lost| change(&mut lost.at));
        if let Some(switch) = &mut self.redis.switch {
            change(&mut switch.since);
        }
        if let Some(barrier) = self
            .redis
            .primary
            .as_mut()
            .and_then(|it| it.barrier.as_mut())
        {
            change(&mut barrier.joins_from);
        }

        change_all(&mut self.drains, |drain| {
            drain.deadline.iter_mut().for_each(change);
        });
        change_all(&mut self.sessions.pins, |pin| change(&mut pin.touched));
        change_all(&mut self.floating_ips, |ip| {
            if let Some(operation) = &mut ip.operation {
                change_steps(operation, change);
            }
            if let Some(call) = &mut ip.call {
                change(&mut call.since);
            }

            // `last` is the time at which an owner last failed to serve the address. The delay
            // before the next attempt starts there. An empty record has no time, and must stay
            // equal to the default.
            if ip.failed_owners != FailedOwners::default() {
                change(&mut ip.failed_owners.last);
            }
        });
    }

    /// Changes the times of past events. Only a correction backwards needs this, so that no past
    /// event lies in the future.
    fn change_records(&mut self, change: &impl Fn(&mut WallTime)) {
        if let Some(pause) = &mut self.pause {
            change(&mut pause.since);
        }
        if let Some(drill) = &mut self.drill {
            change(&mut drill.since);
        }

        change(&mut self.outages.since);
        // An outage that has ended keeps its length. `change_timers` covers the other outages.
        for outage in Arc::make_mut(&mut self.outages.entries) {
            if let Some(ended) = &mut outage.ended {
                let length = ended.since(outage.began);
                change(ended);
                outage.began = ended.minus(length);
            }
        }

        for node in self.nodes.values_mut() {
            change(&mut node.since);
        }
        for key in &mut self.ticket_keys {
            change(&mut key.since);
        }
        // This `until` is no deadline, but the time at which the configuration was replaced.
        for spec in &mut self.earlier_specs {
            change(&mut spec.until);
        }
        for withdrawal in self.withdrawn_certificates.values_mut() {
            change(&mut withdrawal.since);
        }

        if let Some(primary) = &mut self.redis.primary {
            change(&mut primary.since);
        }
        for redis_move in &mut self.redis.moves {
            change(&mut redis_move.began);
            change(&mut redis_move.ended);
        }
        for drill in &mut self.drills {
            change(&mut drill.since);
            change(&mut drill.ended);
        }

        change_all(&mut self.drains, |drain| change(&mut drain.since));
        change_all(&mut self.verdicts, |verdict| change(&mut verdict.since));
        change_all(&mut self.announced, |announced| {
            change(&mut announced.since);
        });
        change_all(&mut self.floating_ips, |ip| {
            let former = ip
                .operation
                .iter_mut()
                .flat_map(|operation| &mut operation.from);
            ip.owner
                .iter_mut()
                .chain(former)
                .for_each(|owner| change(&mut owner.since));
            for result in ip.move_results.values_mut() {
                change(&mut result.at);
                result.passed_at.iter_mut().for_each(change);
            }
        });

        for operation in self.history.iter_mut().map(Arc::make_mut) {
            if let Some(owner) = &mut operation.from {
                change(&mut owner.since);
            }
            change_steps(operation, change);
        }
    }
}

fn change_steps(operation: &mut Operation, change: &impl Fn(&mut WallTime)) {
    for step in &mut operation.steps {
        change(&mut step.started);
        step.finished.iter_mut().for_each(|(at, _)| change(at));
    }
    operation.ended.iter_mut().for_each(|(at, _)| change(at));
}
