//! Election schedule: nodes stand for election in a fixed order.
//!
//! openraft waits a random time between the end of the voters' lease and an election, and all nodes
//! share the upper bound. Split votes and the speed of an election then depend on chance, and any
//! delay uses up a healthy owner's lease. Here every node knows its position in one agreed order
//! instead. It stands as soon as the lease has expired and the nodes before it have had their
//! chance.
//!
//! A leader may fail gradually, with a full disk or links that fail one by one. Some voters then
//! receive heartbeats for longer than others, and their lease rejects the first candidate. A node
//! therefore retries at growing intervals while there is no leader.
//!
//! With slow disks, an election can take longer than the nodes wait for it, and the next one then
//! cancels it. So each further term without a commit gets more time.
//!
//! Safety does not depend on the schedule. Each election starts with a pre-vote, which voters with
//! a live leader reject. openraft's own timer remains as a fallback, from the node's first turn on.

use openraft::AsyncRuntime;
use rand::RngExt as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_model::{NodeId, Timing};

/// Position of a node that is not in the order: last in a cluster of the usual size. openraft's own
/// timer may fire first.
const UNKNOWN: u32 = 4;

/// The most time that a term gets for its first commit, in multiples of `election_max`. A longer
/// wait would not fit into the time of the liveness rule.
const TERM_TIME_MAX: u64 = 4;

/// Inputs that determine when this node stands for election.
#[derive(Clone)]
pub(crate) struct ElectionTimer<Instant> {
    me: NodeId,
    /// The order in which nodes stand.
    pub(crate) order: Arc<[NodeId]>,
    /// The leader that last contacted this node, and when. `None` if no leader has contacted this
    /// incarnation.
    heard: Option<(NodeId, Instant)>,
    /// Time at which this node last supported another node's election.
    helped: Option<Instant>,
    /// Time of the first pre-vote request from another node since the last leader contact.
    pre_vote_at: Option<Instant>,
    hold_off: Option<HoldOff<Instant>>,
}

/// The wait for a term that follows one without a commit.
#[derive(Clone, Copy)]
struct HoldOff<Instant> {
    /// The number of terms since that of the last known commit.
    fruitless_terms: u64,
    began: Instant,
    /// A random share of a heartbeat. Two nodes can have the same position, because they know no
    /// order or have heard different leaders. They would otherwise split every further vote.
    jitter: f64,
}

impl<Instant: openraft::Instant> ElectionTimer<Instant> {
    /// Returns the number of nodes before this one, not counting the silent leader.
    pub(crate) fn position(&self) -> u32 {
        let silent = self.heard.map(|(leader, _)| leader);
        let mut standing = self.order.iter().filter(|node| Some(**node) != silent);
        let place = standing.position(|node| *node == self.me);
        place
            .and_then(|place| u32::try_from(place).ok())
            .unwrap_or(UNKNOWN)
    }

    /// Returns the time before which this node starts no election, because the present term follows
    /// one that committed nothing.
    pub(crate) fn holds_off_until(&self, timing: &Timing) -> Option<Instant> {
        let hold_off = self.hold_off?;
        let factor = (2 * (hold_off.fruitless_terms - 1)).min(TERM_TIME_MAX) as u32;

        // Whatever their jitter and their clocks' rates, neighbours stay about a heartbeat apart.
        // That covers a round trip.
        let first = timing.election_max * factor;
        let wait = self.after_earlier_nodes(timing, first, 2 * timing.heartbeat);
        Some(hold_off.began + wait + timing.heartbeat.mul_f64(hold_off.jitter))
    }

    /// Returns this node's wait, if the first node waits for `first`. Each further node follows
    /// after `gap`, even if its clock is fast and that of the node before it is slow.
    fn after_earlier_nodes(&self, timing: &Timing, first: Duration, gap: Duration) -> Duration {
        (0..self.position()).fold(first, |earlier, _| {
            let on_any_clock = timing.outlast(earlier).saturating_sub(timing.slack);
            on_any_clock + gap
        })
    }

    /// Returns the time before which openraft's own timer must not fire. If the first node of the
    /// order is down, that timer would let all others stand at once.
    pub(crate) fn fallback_begins_at(&self, timing: &Timing) -> Option<Instant> {
        let is_in_order = self.order.contains(&self.me);
        self.first_turn(timing).filter(|_| is_in_order)
    }

    fn first_turn(&self, timing: &Timing) -> Option<Instant> {
        let (_, heard) = self.heard?;
        let silence = timing.election_max + timing.heartbeat;
        Some(heard + self.after_earlier_nodes(timing, silence, timing.heartbeat))
    }

    /// Returns the earliest time to stand:
    /// `last_heartbeat + election_max + heartbeat × (1 + position)`.
    ///
    /// * `election_max` is the voters' lease.
    /// * One heartbeat covers a message still in flight when the leader fails, which starts another
    ///   voter's lease later.
    /// * Each earlier node gets a full heartbeat, whatever the rates of the clocks. Half of one
    ///   passed before a request reached the other site (15 ms on busy machines with `lan`).
    ///
    /// The time is later in three cases:
    ///
    /// * This node supported a candidate. It waits for the winner's first heartbeat, because on a
    ///   busy machine it would otherwise depose the new leader.
    /// * Another node requested a pre-vote. It gets the same time even if this node still trusts
    ///   the old leader, because others may not, and two candidates would split the vote. Only the
    ///   first request since the last leader contact counts, because a partitioned node keeps
    ///   asking.
    /// * This node already `stood` since the last leader contact. It retries after a round trip,
    ///   because the rejecting voters may have received a later heartbeat. The interval then grows,
    ///   because a partitioned node would retry indefinitely.
    pub(crate) fn next_election_at(
        &self,
        timing: &Timing,
        stood: Option<Instant>,
    ) -> Option<Instant> {
        let (_, heard) = self.heard?;
        let first = self.first_turn(timing)?;

        let behind = timing.heartbeat * self.position();
        let another = self
            .helped
            .max(self.pre_vote_at.filter(|pre_vote_at| *pre_vote_at > heard));
        let after_help = another.map(|another| another + 2 * timing.heartbeat + behind);
        let again = stood.filter(|stood| *stood > heard);
        let again = again.map(|stood| stood + timing.heartbeat.max((stood - heard) / 8));
        Some(
            first
                .max(after_help.unwrap_or(first))
                .max(again.unwrap_or(first)),
        )
    }
}

/// Tracks the last leader contact and the election order.
pub(crate) struct ElectionSchedule<RT: AsyncRuntime>(
    pub(crate) watch::Sender<ElectionTimer<RT::Instant>>,
);

impl<RT: AsyncRuntime> ElectionSchedule<RT> {
    pub(crate) fn new(me: NodeId) -> Self {
        Self(watch::Sender::new(ElectionTimer {
            me,
            order: Arc::default(),
            heard: None,
            helped: None,
            pre_vote_at: None,
            hold_off: None,
        }))
    }

    /// Records the number of terms since that of the last known commit.
    pub(crate) fn record_fruitless_terms(&self, terms: u64) {
        self.0.send_if_modified(|turn| {
            // The first term without a commit is an ordinary election.
            let fruitless_terms = Some(terms).filter(|terms| *terms > 1);
            if fruitless_terms == turn.hold_off.map(|known| known.fruitless_terms) {
                return false;
            }

            turn.hold_off = fruitless_terms.map(|fruitless_terms| HoldOff {
                fruitless_terms,
                began: openraft::Instant::now(),
                jitter: RT::thread_rng().random(),
            });
            true
        });
    }

    /// Records that a leader's message was just accepted.
    pub(crate) fn record_leader_contact(&self, leader: NodeId) {
        self.0
            .send_modify(|turn| turn.heard = Some((leader, openraft::Instant::now())));
    }

    /// Records a pre-vote request from another node.
    pub(crate) fn record_pre_vote_request(&self) {
        self.0.send_if_modified(|turn| {
            let is_first = turn.pre_vote_at.is_none_or(|pre_vote_at| {
                turn.heard.is_some_and(|(_, heard)| pre_vote_at <= heard)
            });
            if is_first {
                tracing::debug!("another node requested a pre-vote");
                turn.pre_vote_at = Some(openraft::Instant::now());
            }
            is_first
        });
    }

    /// Records that this node supports another node's election.
    pub(crate) fn record_vote(&self) {
        self.0
            .send_modify(|turn| turn.helped = Some(openraft::Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TokioRuntime;
    use openraft::Instant as _;
    use twinsite_model::Profile;

    type Instant = <TokioRuntime as AsyncRuntime>::Instant;

    #[tokio::test]
    async fn only_the_first_pre_vote_after_leader_contact_counts() {
        let turns = ElectionSchedule::<TokioRuntime>::new(NodeId(1));
        let request_pre_vote = || {
            turns.record_pre_vote_request();
            turns.0.borrow().pre_vote_at.unwrap()
        };
        let first = request_pre_vote();
        assert_eq!(request_pre_vote(), first, "an isolated node retries");
        turns.record_leader_contact(NodeId(2));
        let second = request_pre_vote();
        assert!(second > first, "another silence");
        assert_eq!(request_pre_vote(), second);
    }

    #[test]
    fn after_a_split_vote_neither_jitter_nor_drift_brings_two_positions_together() {
        let timing = Timing {
            drift_ppm: 100_000,
            ..Timing::of(Profile::Wan)
        };
        let began = Instant::now();
        let stands_at = |me, jitter| {
            let turn = ElectionTimer {
                me: NodeId(me),
                order: [1, 2].map(NodeId).into(),
                heard: None,
                helped: None,
                pre_vote_at: None,
                hold_off: Some(HoldOff {
                    fruitless_terms: 2,
                    began,
                    jitter,
                }),
            };
            turn.holds_off_until(&timing).unwrap() - began
        };

        let on_slow_clock = stands_at(1, 0.99).div_f64(0.9);
        let on_fast_clock = stands_at(2, 0.0).div_f64(1.1);
        assert!(on_fast_clock >= on_slow_clock + timing.heartbeat / 2);
    }

    #[test]
    fn in_the_first_election_no_drift_brings_two_positions_together() {
        let timing = Timing {
            drift_ppm: 100_000,
            ..Timing::of(Profile::Wan)
        };
        let heard = Instant::now();
        let stands_at = |me| {
            let turn = ElectionTimer {
                me: NodeId(me),
                order: [1, 2, 3, 4, 5].map(NodeId).into(),
                heard: Some((NodeId(1), heard)),
                helped: None,
                pre_vote_at: None,
                hold_off: None,
            };
            turn.next_election_at(&timing, None).unwrap() - heard
        };

        for earlier in 2..5 {
            let on_slow_clock = stands_at(earlier).div_f64(0.9);
            let on_fast_clock = stands_at(earlier + 1).div_f64(1.1);
            assert!(on_fast_clock >= on_slow_clock + timing.heartbeat / 2);
        }
    }

    #[test]
    fn elections_back_off_until_a_leader_makes_contact() {
        let timing = Timing {
            drift_ppm: 0,
            ..Timing::of(Profile::Lan)
        };
        let heard = Instant::now();
        let ms = Duration::from_millis;
        let leader = NodeId(3);
        let order = [3, 2, 1].map(NodeId).into();
        let turn = ElectionTimer {
            me: NodeId(1),
            order,
            heard: Some((leader, heard)),
            helped: None,
            pre_vote_at: None,
            hold_off: None,
        };
        let comes = |turn: &ElectionTimer<Instant>, stood: Option<Duration>| {
            turn.next_election_at(&timing, stood.map(|stood| heard + stood))
                .unwrap()
                - heard
        };
        // This node is second of the two remaining nodes.
        let first = timing.election_max + timing.heartbeat * 2;
        assert_eq!(turn.position(), 1);
        assert_eq!(
            ElectionTimer {
                order: Arc::default(),
                ..turn.clone()
            }
            .position(),
            UNKNOWN
        );
        assert_eq!(comes(&turn, None), first);
        assert_eq!(comes(&turn, Some(first)), first + timing.heartbeat);
        assert_eq!(comes(&turn, Some(ms(400))), ms(450));
        assert_eq!(comes(&turn, Some(ms(40_000))), ms(45_000));

        let helps = ElectionTimer {
            helped: Some(heard + ms(390)),
            ..turn.clone()
        };
        assert_eq!(comes(&helps, Some(ms(340))), ms(390) + timing.heartbeat * 3);
        let after_pre_vote = ElectionTimer {
            pre_vote_at: Some(heard + ms(160)),
            ..turn.clone()
        };
        assert_eq!(comes(&after_pre_vote, None), ms(160) + timing.heartbeat * 3);
        let before = ElectionTimer {
            heard: Some((leader, heard + ms(200))),
            ..after_pre_vote
        };
        assert_eq!(
            comes(&before, None),
            ms(200) + first,
            "asked in an earlier silence"
        );
        // A candidacy from before the last leader contact has no effect.
        let later = ElectionTimer {
            heard: Some((leader, heard + ms(1_000))),
            ..turn.clone()
        };
        assert_eq!(comes(&later, Some(ms(990))), ms(1_000) + first);
        assert_eq!(
            ElectionTimer {
                heard: None,
                ..turn
            }
            .next_election_at(&timing, None),
            None
        );
    }
}
