//! Corrections of the cluster's time.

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

    /// Changes the deadlines, and the times from which a running interval is measured.
    fn change_timers(&mut self, change: &impl Fn(&mut WallTime)) {
        self.pause
            .iter_mut()
            .for_each(|pause| change(&mut pause.until));
        self.drill
            .iter_mut()
            .for_each(|drill| change(&mut drill.until));
        self.trial
            .iter_mut()
            .for_each(|trial| change(&mut trial.until));

        let lasting = Arc::make_mut(&mut self.outages.entries)
            .iter_mut()
            .filter(|it| it.ended.is_none());
        lasting.for_each(|outage| change(&mut outage.began));
        self.automatic_failovers.iter_mut().for_each(change);
        self.lost_incarnations
            .values_mut()
            .for_each(|lost| change(&mut lost.at));
        self.redis
            .switch
            .iter_mut()
            .for_each(|switch| change(&mut switch.since));

        change_all(&mut self.drains, |drain| {
            drain.deadline.iter_mut().for_each(change)
        });
        change_all(&mut self.sessions.pins, |pin| change(&mut pin.touched));
        change_all(&mut self.floating_ips, |ip| {
            ip.operation
                .iter_mut()
                .for_each(|operation| change_steps(operation, change));
            ip.call.iter_mut().for_each(|call| change(&mut call.since));
            if ip.failed_owners != FailedOwners::default() {
                change(&mut ip.failed_owners.last);
            }
        });
    }

    /// Changes the times of past events.
    fn change_records(&mut self, change: &impl Fn(&mut WallTime)) {
        self.pause
            .iter_mut()
            .for_each(|pause| change(&mut pause.since));
        self.drill
            .iter_mut()
            .for_each(|drill| change(&mut drill.since));
        change(&mut self.outages.since);
        for outage in Arc::make_mut(&mut self.outages.entries) {
            if let Some(ended) = &mut outage.ended {
                let length = ended.since(outage.began);
                change(ended);
                outage.began = ended.minus(length);
            }
        }

        self.nodes
            .values_mut()
            .for_each(|node| change(&mut node.since));
        self.ticket_keys
            .iter_mut()
            .for_each(|key| change(&mut key.since));
        self.earlier_specs
            .iter_mut()
            .for_each(|spec| change(&mut spec.until));

        self.withdrawn_certificates
            .values_mut()
            .for_each(|withdrawal| change(&mut withdrawal.since));
        self.redis
            .primary
            .iter_mut()
            .for_each(|primary| change(&mut primary.since));

        self.redis
            .moves
            .iter_mut()
            .flat_map(|made| [&mut made.began, &mut made.ended])
            .for_each(change);
        self.drills
            .iter_mut()
            .flat_map(|drill| [&mut drill.since, &mut drill.ended])
            .for_each(change);

        change_all(&mut self.drains, |drain| change(&mut drain.since));
        change_all(&mut self.verdicts, |verdict| change(&mut verdict.since));
        change_all(&mut self.announced, |announced| {
            change(&mut announced.since)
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
        });

        for operation in self.history.iter_mut().map(Arc::make_mut) {
            operation
                .from
                .iter_mut()
                .for_each(|owner| change(&mut owner.since));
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
