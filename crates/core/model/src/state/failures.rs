//! Record of failed owners in the state. It keeps an address from moving in circles. It also keeps
//! the breaker from counting a lost node once for each address that it held.

use super::owner::Owner;
use crate::ids::{Incarnation, NodeId};
use crate::time::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time after which an owner counts as a success even if it was never verified from outside.
pub(crate) const SUCCESS_AFTER: Duration = Duration::from_mins(10);
/// Window in which moves of several addresses away from one live owner count as one failover.
const SAME_LOSS_WINDOW: Duration = Duration::from_mins(1);
/// Initial and maximum delay before retrying an address that no node could hold.
const HOLD_PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(1));
/// Initial and maximum delay before moving an address again that external probes reached at no
/// node.
const REACH_PAUSE: (Duration, Duration) = (Duration::from_mins(10), Duration::from_hours(1));

/// The node incarnations that were given an address and did not serve it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FailedOwners {
    /// Each node with its failed incarnation. A later incarnation is a new candidate.
    pub incarnations: BTreeMap<NodeId, Incarnation>,
    /// Number of times that every candidate had failed.
    pub rounds: u32,
    /// Time of the latest failure.
    pub last: WallTime,
}

impl FailedOwners {
    /// Whether this incarnation of a node failed.
    pub fn contains(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.incarnations
            .get(&node)
            .is_some_and(|failed| *failed >= incarnation)
    }

    /// Records the failure of an owner. A repeated failure starts a new round.
    pub fn add(&mut self, owner: &Owner, now: WallTime) {
        if self.contains(owner.node, owner.incarnation) {
            self.rounds = self.rounds.saturating_add(1);
            self.incarnations.clear();
        }
        self.incarnations.insert(owner.node, owner.incarnation);
        self.last = now;
    }

    /// Returns the time of the next attempt for an address that no candidate could hold.
    pub fn next_hold(&self) -> WallTime {
        self.last.plus(doubled(HOLD_PAUSE, self.rounds))
    }

    /// Returns the time of the next move for an address that external probes reached at no
    /// candidate.
    pub fn next_reach(&self) -> WallTime {
        self.last.plus(doubled(REACH_PAUSE, self.rounds))
    }
}

fn doubled((first, max): (Duration, Duration), rounds: u32) -> Duration {
    first.saturating_mul(1 << rounds.min(16)).min(max)
}

/// A node incarnation whose loss the breaker has counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostIncarnation {
    pub incarnation: Incarnation,
    /// Time at which an address last left the node.
    pub at: WallTime,
}

impl LostIncarnation {
    /// Whether another address that leaves the same owner belongs to the counted failover. A dead
    /// incarnation counts only once; a live owner can count again later.
    pub fn covers(&self, owner: &Owner, still_runs: bool, now: WallTime) -> bool {
        self.incarnation == owner.incarnation
            && (!still_runs || now.since(self.at) < SAME_LOSS_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Token;

    fn owner(node: u64, incarnation: u64) -> Owner {
        Owner {
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            token: Token::new(1, 1),
            since: WallTime(1_000),
            revoked: false,
        }
    }

    #[test]
    fn a_later_incarnation_is_a_new_candidate() {
        let mut failed = FailedOwners::default();
        failed.add(&owner(1, 11), WallTime(5));
        assert!(failed.contains(NodeId(1), Incarnation(11)));
        assert!(!failed.contains(NodeId(1), Incarnation(12)));
        assert!(!failed.contains(NodeId(2), Incarnation(11)));
    }

    #[test]
    fn pauses_double_with_every_round_up_to_their_limit() {
        let mut failed = FailedOwners::default();
        let mut pauses = Vec::new();
        for round in 0..6 {
            for node in [1, 2] {
                failed.add(&owner(node, 11), WallTime(round));
            }
            pauses.push(failed.next_hold().since(WallTime(round)).as_secs());
        }
        assert_eq!(pauses, [5, 10, 20, 40, 60, 60]);
        assert_eq!(failed.next_reach().since(failed.last), REACH_PAUSE.1);
    }

    #[test]
    fn only_a_live_owner_can_be_counted_again() {
        let lost = LostIncarnation {
            incarnation: Incarnation(11),
            at: WallTime(1_000),
        };
        let later = WallTime(1_000).plus(SAME_LOSS_WINDOW);
        assert!(lost.covers(&owner(1, 11), false, later));
        assert!(lost.covers(&owner(1, 11), true, WallTime(2_000)));
        assert!(!lost.covers(&owner(1, 11), true, later));
        assert!(!lost.covers(&owner(1, 12), false, WallTime(2_000)));
    }
}
