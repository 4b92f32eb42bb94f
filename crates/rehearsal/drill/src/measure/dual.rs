//! Detects two owners that respond for the floating address simultaneously, which must never
//! happen.

use super::{Evidence, Kind, ResponseRecord};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};
use twinsite_model::{NodeName, Token};

/// The result of the search for two simultaneous owners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnerOverlap {
    /// Time in which two owners responded. A single stale response counts as at least 1 ms.
    pub overlap: Duration,
    /// The first few offending responses.
    pub evidence: Vec<Evidence>,
    /// Number of responses that name their node and token. If it is 0, the result proves no safety.
    pub traced: u64,
}

const EVIDENCE_MAX: usize = 8;
const OVERLAP_MIN: Duration = Duration::from_millis(1);

struct TokenPeriod {
    node: NodeName,
    first: Instant,
    last: Instant,
}

/// Finds responses of an owner after a newer owner had responded, and two nodes that respond under
/// one token.
///
/// A response is certainly stale if its request was sent after a newer token had been seen. A
/// response to an earlier request may have been delayed in this process. It is stale only if it
/// arrived more than `slack` after the newer token. `slack` must exceed this process's worst
/// scheduling delay.
///
/// After a planned move, the former owner may keep its connections, and the new owner relays their
/// packets. `is_kept` selects the tokens that ended so. They must accept no further connection, but
/// may still respond on their own.
pub fn find(
    answers: &[ResponseRecord],
    slack: Duration,
    is_kept: impl Fn(Token) -> bool,
) -> OwnerOverlap {
    let mut in_order: Vec<_> = answers.iter().filter(|answer| answer.floating).collect();
    in_order.sort_by_key(|answer| answer.received);

    let mut tenures: BTreeMap<Token, TokenPeriod> = BTreeMap::new();
    let mut dual = OwnerOverlap::default();

    for answer in in_order {
        let Some(identity) = &answer.identity else {
            continue;
        };
        let Some(token) = identity.token else {
            continue;
        };

        dual.traced += 1;
        let newer = tenures.range((Bound::Excluded(token), Bound::Unbounded));
        if let Some((newer, since)) = newer
            .map(|(newer, leader_term)| (*newer, leader_term.first))
            .min_by_key(|n| n.1)
        {
            let late = answer.received.duration_since(since);
            let is_asked_late = answer.sent.is_some_and(|sent| sent >= since);
            let is_stale = if is_kept(token) {
                is_asked_late && answer.kind == Kind::NewConnection
            } else {
                is_asked_late || late > slack
            };

            if is_stale {
                let what = kind_word(answer.kind);
                let prefix = if is_asked_late { "asked and " } else { "" };
                dual.note(late, answer.received, || {
                    format!(
                        "{} answered under {token} on {what}, {prefix}{late:?} after {newer} had",
                        identity.node
                    )
                });
            }
        }

        match tenures.get_mut(&token) {
            None => {
                let leader_term = TokenPeriod {
                    node: identity.node.clone(),
                    first: answer.received,
                    last: answer.received,
                };
                tenures.insert(token, leader_term);
            }
            Some(leader_term) if leader_term.node == identity.node => {
                leader_term.last = answer.received;
            }
            Some(leader_term) => {
                let overlap = answer.received.duration_since(leader_term.first);
                let other = leader_term.node.clone();
                dual.note(overlap, answer.received, || {
                    format!("{} and {other} both answered under {token}", identity.node)
                });
            }
        }
    }
    dual
}

impl OwnerOverlap {
    fn note(&mut self, overlap: Duration, at: Instant, line: impl FnOnce() -> String) {
        self.overlap = self.overlap.max(overlap).max(OVERLAP_MIN);
        if self.evidence.len() < EVIDENCE_MAX {
            self.evidence.push(Evidence { at, line: line() });
        }
    }
}

fn kind_word(kind: Kind) -> &'static str {
    match kind {
        Kind::NewConnection => "a new connection",
        Kind::KeepAlive => "an old connection",
        Kind::Tunnel => "a tunnel",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::ResponderIdentity;

    const MS: Duration = Duration::from_millis(1);
    const SLACK: Duration = Duration::from_millis(20);

    struct Clock(Instant);

    impl Clock {
        fn answer(
            &self,
            kind: Kind,
            node: &str,
            epoch: u64,
            sent: Option<u32>,
            received: u32,
        ) -> ResponseRecord {
            ResponseRecord {
                kind,
                sent: sent.map(|ms| self.0 + ms * MS),
                received: self.0 + received * MS,
                identity: Some(ResponderIdentity {
                    node: node.parse().unwrap(),
                    token: Some(Token::new(1, epoch)),
                }),
                floating: true,
            }
        }
    }

    #[test]
    fn an_orderly_change_shows_no_overlap() {
        let clock = Clock(Instant::now());
        let seen = [
            clock.answer(Kind::NewConnection, "gra-1", 1, Some(0), 1),
            clock.answer(Kind::NewConnection, "sbg-1", 2, Some(300), 301),
            // Sent to the old owner, answered by it, and read by this process a little late.
            clock.answer(Kind::KeepAlive, "gra-1", 1, Some(299), 305),
        ];
        let dual = find(&seen, SLACK, |_| false);
        assert_eq!(
            (dual.overlap, dual.traced),
            (Duration::ZERO, 3),
            "{:?}",
            dual.evidence
        );
    }

    #[test]
    fn a_planned_move_excuses_old_connections_but_no_new_one() {
        let clock = Clock(Instant::now());
        let overlap = |kind, sent| {
            let new_owner = clock.answer(Kind::NewConnection, "sbg-1", 2, Some(300), 301);
            find(
                &[new_owner, clock.answer(kind, "gra-1", 1, Some(sent), 900)],
                SLACK,
                |_| true,
            )
            .overlap
        };

        for (kind, sent) in [
            (Kind::Tunnel, 800),
            (Kind::KeepAlive, 800),
            (Kind::NewConnection, 200),
        ] {
            assert_eq!(overlap(kind, sent), Duration::ZERO, "{kind:?}");
        }
        assert_eq!(overlap(Kind::NewConnection, 800), 599 * MS);
    }

    #[test]
    fn an_old_owner_that_answers_a_new_request_is_detected() {
        let clock = Clock(Instant::now());
        for kind in [Kind::NewConnection, Kind::KeepAlive, Kind::Tunnel] {
            let seen = [
                clock.answer(Kind::NewConnection, "gra-1", 1, Some(0), 1),
                clock.answer(Kind::NewConnection, "sbg-1", 2, Some(300), 301),
                clock.answer(kind, "gra-1", 1, Some(302), 303),
            ];
            assert_eq!(find(&seen, SLACK, |_| false).overlap, 2 * MS, "{kind:?}");
        }
    }

    #[test]
    fn a_thawed_owner_that_answers_an_old_request_is_detected() {
        let clock = Clock(Instant::now());
        let seen = [
            clock.answer(Kind::NewConnection, "sbg-1", 2, Some(300), 301),
            clock.answer(Kind::KeepAlive, "gra-1", 1, Some(10), 900),
            clock.answer(Kind::Tunnel, "gra-1", 1, None, 1_301),
        ];
        assert_eq!(find(&seen, SLACK, |_| false).overlap, 1_000 * MS);
    }

    #[test]
    fn two_nodes_under_one_token_are_seen() {
        let clock = Clock(Instant::now());
        let seen = [
            clock.answer(Kind::NewConnection, "gra-1", 1, Some(0), 1),
            clock.answer(Kind::NewConnection, "sbg-1", 1, Some(5), 6),
        ];
        assert_eq!(find(&seen, SLACK, |_| false).overlap, 5 * MS);
    }

    #[test]
    fn responses_through_a_nodes_own_address_are_ignored() {
        let clock = Clock(Instant::now());
        let seen = [
            clock.answer(Kind::NewConnection, "sbg-1", 2, Some(0), 1),
            ResponseRecord {
                floating: false,
                ..clock.answer(Kind::KeepAlive, "gra-1", 1, Some(50), 51)
            },
        ];
        assert_eq!(find(&seen, SLACK, |_| false).overlap, Duration::ZERO);
    }

    #[test]
    fn responses_without_an_identity_are_not_counted() {
        let clock = Clock(Instant::now());
        let answer = clock.answer(Kind::KeepAlive, "gra-1", 1, Some(0), 1);
        assert_eq!(
            find(
                &[ResponseRecord {
                    identity: None,
                    ..answer
                }],
                SLACK,
                |_| false
            )
            .traced,
            0
        );
    }

    proptest::proptest! {
        /// Consecutive owners with an outage of at least 1 ms between them show no overlap, for any
        /// read delay within the slack. A later response of an earlier owner is always detected.
        #[test]
        fn consecutive_owners_pass_and_any_stale_response_is_detected(
            tenures in proptest::collection::vec((1_u32..200, 1_u32..100), 2..6),
            lateness in proptest::collection::vec(0_u32..20, 1..40),
            stale in 0_usize..5,
        ) {
            let clock = Clock(Instant::now());
            let mut seen = Vec::new();
            let mut now = 0;
            let mut late = lateness.iter().cycle();
            for (epoch, (length, dark)) in (1_u64..).zip(&tenures) {
                let node = if epoch.is_multiple_of(2) { "sbg-1" } else { "gra-1" };
                for sent in (now..now + length).step_by(7) {
                    let received = sent + late.next().copied().unwrap_or_default();
                    seen.push(clock.answer(Kind::NewConnection, node, epoch, Some(sent), received));
                }
                now += length + dark;
            }
            proptest::prop_assert_eq!(find(&seen, SLACK, |_| false).overlap, Duration::ZERO);
            let epoch = (stale % (tenures.len() - 1)) as u64 + 1;
            let node = if epoch.is_multiple_of(2) { "sbg-1" } else { "gra-1" };
            seen.push(clock.answer(Kind::KeepAlive, node, epoch, Some(now + 100), now + 101));
            proptest::prop_assert!(find(&seen, SLACK, |_| false).overlap > Duration::ZERO);
        }
    }
}
