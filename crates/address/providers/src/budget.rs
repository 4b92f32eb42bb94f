//! Request budgets: the rate limit of one account, shared by all nodes that use it.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use twinsite_model::{RequestLog, WallTime};

/// Share of a limit that background requests may use. It is well below that of routine requests,
/// which they would displace.
const BACKGROUND_PERCENT: u32 = 25;

/// This process's copy of the cluster's [`RequestLog`]. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct RequestBudgets(Arc<Mutex<RequestLog>>);

impl RequestBudgets {
    fn lock(&self) -> MutexGuard<'_, RequestLog> {
        self.0.lock()
    }

    /// Returns the current log, for the other nodes.
    pub fn log(&self, now: WallTime) -> RequestLog {
        let mut log = self.lock();
        log.prune(now);
        log.clone()
    }

    /// Adds the requests of other nodes.
    pub fn merge(&self, other: &RequestLog) {
        self.lock().merge(other);
    }

    /// Drops all counts and pauses, as if their time had passed.
    #[cfg(test)]
    pub(super) fn expire(&self) {
        *self.lock() = RequestLog::default();
    }

    /// Returns the budget of one rate limit. `name` is equal on all nodes that share the limit, and
    /// is no secret.
    pub(super) fn budget(&self, name: String, requests: u32, window: Duration) -> Budget {
        Budget {
            budgets: self.clone(),
            sender: fastrand::u64(..),
            name,
            requests,
            window,
        }
    }
}

/// Importance of a request. Each level leaves a reserve for the higher ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    /// A periodic read or check.
    Routine,
    /// A request that can wait for minutes. All of them together use at most [`BACKGROUND_PERCENT`]
    /// of the limit.
    Background,
    /// A read that a move or a running check waits for.
    Awaited,
    /// The call that moves an address.
    Move,
}

impl Priority {
    /// Share of the limit up to which such a request is sent. The last percent cover requests that
    /// this node does not know of yet.
    const fn percent(self) -> u32 {
        match self {
            Self::Routine => 45,
            // Routine requests may fill their share permanently, and must still leave room for
            // these.
            Self::Background => 60,
            Self::Awaited => 85,
            Self::Move => 97,
        }
    }
}

/// One rate limit.
#[derive(Debug)]
pub(super) struct Budget {
    budgets: RequestBudgets,
    sender: u64,
    name: String,
    requests: u32,
    window: Duration,
}

impl Budget {
    /// Checks that a request may be sent now. The error is the reason why not.
    pub(super) fn admit(&self, priority: Priority) -> Result<(), String> {
        let log = self.budgets.lock();
        let now = wall_now();
        let pause = log.paused_for(&self.name, now);
        if !pause.is_zero() {
            return Err(format!(
                "the provider's rate limit allows no request for {} s",
                pause.as_secs() + 1
            ));
        }

        let used = log.used(&self.name, self.window, now);
        let is_share_used = priority == Priority::Background
            && log.used(&self.background_name(), self.window, now)
                >= self.requests * BACKGROUND_PERCENT / 100;
        if is_share_used || used >= self.requests * priority.percent() / 100 {
            let limit = self.requests;
            let window = humantime::format_duration(self.window);
            return Err(format!(
                "the nodes have sent {used} of the {limit} requests that are allowed in {window}"
            ));
        }

        Ok(())
    }

    /// Counts a request that is being sent.
    pub(super) fn spend(&self, priority: Priority) {
        let mut log = self.budgets.lock();
        let now = wall_now();
        log.record(&self.name, self.sender, self.window, now);
        if priority == Priority::Background {
            log.record(&self.background_name(), self.sender, self.window, now);
        }
        metrics::counter!("twinsite_provider_requests_total").increment(1);
    }

    /// Returns the name under which background requests are counted a second time.
    fn background_name(&self) -> String {
        format!("{} (background)", self.name)
    }

    /// Stops the requests of all nodes for a time, because the provider has rejected one.
    pub(super) fn pause(&self, duration: Duration) {
        self.budgets
            .lock()
            .pause(&self.name, wall_now().plus(duration));
        metrics::counter!("twinsite_provider_rate_limited_total").increment(1);
        tracing::warn!(
            budget = self.name,
            seconds = duration.as_secs(),
            "provider rate limit reached; requests pause"
        );
    }
}

/// Returns the time of day.
pub(super) fn wall_now() -> WallTime {
    wall_time(SystemTime::now())
}

pub(super) fn wall_time(time: SystemTime) -> WallTime {
    WallTime::default().plus(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_share_a_limit_and_leave_a_reserve_for_moves() {
        let nodes: Vec<_> = (0..5).map(|_| RequestBudgets::default()).collect();
        let budgets: Vec<_> = nodes
            .iter()
            .map(|node| node.budget("a".to_owned(), 60, Duration::from_mins(1)))
            .collect();

        let send_all = |priority| {
            let admitted = budgets
                .iter()
                .cycle()
                .take_while(|budget| budget.admit(priority).is_ok());
            let send = |budget: &&Budget| {
                budget.spend(priority);
                let log = budget.budgets.log(wall_now());
                for node in &nodes {
                    node.merge(&log);
                }
            };
            admitted.inspect(send).count()
        };
        assert_eq!(
            [Priority::Routine, Priority::Awaited, Priority::Move].map(send_all),
            [27, 24, 7]
        );
        assert!(
            nodes[0]
                .budget("b".to_owned(), 60, Duration::from_mins(1))
                .admit(Priority::Routine)
                .is_ok()
        );
    }

    #[test]
    fn background_and_routine_requests_never_block_each_other() {
        let send_all = |priorities: [Priority; 3]| {
            let budget =
                RequestBudgets::default().budget("a".to_owned(), 60, Duration::from_mins(1));
            priorities.map(|priority| {
                std::iter::from_fn(|| budget.admit(priority).ok())
                    .inspect(|()| budget.spend(priority))
                    .count()
            })
        };
        assert_eq!(
            send_all([Priority::Background, Priority::Routine, Priority::Awaited]),
            [15, 12, 24]
        );
        assert_eq!(
            send_all([Priority::Routine, Priority::Background, Priority::Awaited]),
            [27, 9, 15]
        );
    }

    #[test]
    fn a_pause_reaches_the_other_nodes() {
        let one = RequestBudgets::default();
        let other = RequestBudgets::default();
        let budget =
            |node: &RequestBudgets| node.budget("a".to_owned(), 60, Duration::from_mins(1));
        budget(&one).pause(Duration::from_secs(38));
        assert!(budget(&other).admit(Priority::Move).is_ok());

        other.merge(&one.log(wall_now()));
        assert!(
            budget(&other)
                .admit(Priority::Move)
                .unwrap_err()
                .contains("no request for 3")
        );
    }
}
