//! Commands that pause and resume automatic moves.

use super::Effect;
use crate::event::Event;
use crate::state::failures::FailedOwners;
use crate::state::{FloatingIpState, Pause, State};

impl State {
    pub(super) fn begin_pause(&mut self, pause: Pause) -> (Effect, Vec<Event>) {
        let event = Event::Paused {
            until: pause.until,
            by: pause.by.clone(),
            reason: pause.reason.clone(),
        };
        self.pause = Some(pause);
        (Effect::Done, vec![event])
    }

    pub(super) fn resume(&mut self, expired: bool, by: &str) -> (Effect, Vec<Event>) {
        match self.pause.take() {
            Some(_) => (
                Effect::Done,
                vec![Event::Resumed {
                    expired,
                    by: by.to_owned(),
                }],
            ),
            None => (Effect::Unchanged, Vec::new()),
        }
    }

    pub(super) fn reset_breaker(&mut self, by: &str) -> (Effect, Vec<Event>) {
        let has_failed = |ip: &FloatingIpState| ip.failed_owners != FailedOwners::default();
        let had_failed_moves = self.forget_failed_moves();
        let has_failed_owners = self.floating_ips.values().any(has_failed);
        if self.automatic_failovers.is_empty() && !has_failed_owners && !had_failed_moves {
            return (Effect::Unchanged, Vec::new());
        }
        self.automatic_failovers.clear();
        self.lost_incarnations.clear();
        self.forget_failed_owners();
        (
            Effect::Done,
            vec![Event::BreakerReset { by: by.to_owned() }],
        )
    }
}
