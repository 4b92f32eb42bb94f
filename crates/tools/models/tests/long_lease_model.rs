//! An exhaustive model of the long lease. It explores every order of confirmations, commits,
//! elections and clock ticks within the bounds below. With all rules, the owner and its successor
//! never answer concurrently. With any single rule removed, they do in some order.
//!
//! The model begins with a granted long lease, whose keepers are the owner and one neighbour. The
//! owner's short lease has its own model, and appears here only as far as the owner renews it by
//! itself. A quorum without the owner may act at any time. The neighbour restarts once, and there is
//! one election and one forced recovery.

use stateright::{Checker, HasDiscoveries, Model, Property};

const LEASE: u8 = 1;
const LONG_LEASE: u8 = 3;
const LAST_TICK: u8 = 7;

/// A rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OmittedRule {
    /// Only a quorum round that finds the lease standing renews it.
    RenewalNeedsStandingLease,
    /// The owner stops renewing its short lease when the long one is used up.
    TimeLimit,
    /// The owner needs the confirmation of its neighbour.
    KeepersConfirm,
    /// A short lease counts from before the keepers were asked.
    LeaseFromQuestion,
    /// A restarted keeper confirms nothing until its state is current.
    RestartedKeeperIsSilent,
    /// A leader records no more progress than it has waited.
    HonestCountdown,
    /// The usual wait follows the end of the long lease.
    LastShortLease,
    /// The survivor of a forced recovery assumes a long lease.
    RecoveryAssumes,
}

impl OmittedRule {
    const ALL: [Self; 8] = [
        Self::RenewalNeedsStandingLease,
        Self::TimeLimit,
        Self::KeepersConfirm,
        Self::LeaseFromQuestion,
        Self::RestartedKeeperIsSilent,
        Self::HonestCountdown,
        Self::LastShortLease,
        Self::RecoveryAssumes,
    ];
}

/// The lease in the committed state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Record {
    Standing,
    Ending { left: u8 },
    Forgotten,
}

/// What the neighbour knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Neighbour {
    Standing,
    Ended,
    /// It has restarted with a state from before the end.
    Restarted,
}

/// The owner's question to its neighbour, with the time at which it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Question {
    Sent(u8),
    Confirmed(u8),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    now: u8,
    record: Record,
    /// The time at which the leader first saw the present record.
    seen_at: u8,
    /// Whether the leader has a report of a keeper that has applied the end.
    has_report: bool,
    neighbour: Neighbour,
    owner_knows_end: bool,
    /// The time before the last quorum round that renewed the long lease.
    renewed_at: u8,
    question: Option<Question>,
    /// The end of the owner's short lease.
    answers_until: u8,
    successor_answers: bool,
    has_elected: bool,
    has_recovered: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Tick,
    QuorumRenews,
    OwnerAsks,
    NeighbourConfirms,
    ConfirmationArrives,
    StopRenewals,
    CountDown,
    OwnerAppliesEnd,
    NeighbourAppliesEnd,
    KeeperReports,
    NeighbourRestarts,
    Forget,
    Elect,
    Recover,
    Assign,
}

const ACTIONS: [Action; 15] = [
    Action::Tick,
    Action::QuorumRenews,
    Action::OwnerAsks,
    Action::NeighbourConfirms,
    Action::ConfirmationArrives,
    Action::StopRenewals,
    Action::CountDown,
    Action::OwnerAppliesEnd,
    Action::NeighbourAppliesEnd,
    Action::KeeperReports,
    Action::NeighbourRestarts,
    Action::Forget,
    Action::Elect,
    Action::Recover,
    Action::Assign,
];

struct LongLease(Option<OmittedRule>);

impl LongLease {
    fn omits(&self, rule: OmittedRule) -> bool {
        self.0 == Some(rule)
    }

    fn is_enabled(&self, world: &World, action: Action) -> bool {
        let is_standing = world.record == Record::Standing;
        let waited = world.now - world.seen_at;

        // After a recovery, the former members hear nothing of the survivor.
        let spreads_end = !is_standing && !world.has_recovered;
        match action {
            Action::Tick => world.now < LAST_TICK,
            Action::QuorumRenews => {
                is_standing || self.omits(OmittedRule::RenewalNeedsStandingLease)
            }
            Action::OwnerAsks => {
                let has_time = world.now < world.renewed_at + LONG_LEASE;
                !world.owner_knows_end && (has_time || self.omits(OmittedRule::TimeLimit))
            }
            Action::NeighbourConfirms => match world.neighbour {
                Neighbour::Standing => true,
                Neighbour::Ended => self.omits(OmittedRule::KeepersConfirm),
                Neighbour::Restarted => self.omits(OmittedRule::RestartedKeeperIsSilent),
            },
            Action::ConfirmationArrives => true,
            Action::StopRenewals => is_standing,
            Action::CountDown => matches!(world.record, Record::Ending { .. }),
            Action::OwnerAppliesEnd | Action::NeighbourAppliesEnd => spreads_end,
            Action::KeeperReports => {
                spreads_end && (world.owner_knows_end || world.neighbour == Neighbour::Ended)
            }
            Action::NeighbourRestarts => world.neighbour == Neighbour::Ended,
            Action::Forget => {
                matches!(world.record, Record::Ending { left } if world.has_report || waited >= left)
            }
            Action::Elect => !world.has_elected,
            Action::Recover => !world.has_recovered,
            Action::Assign => {
                let has_waited = waited >= LEASE || self.omits(OmittedRule::LastShortLease);
                world.record == Record::Forgotten && has_waited
            }
        }
    }
}

impl World {
    const fn commit(&mut self, record: Record) {
        self.record = record;
        self.seen_at = self.now;
    }

    const fn owner_answers(&self) -> bool {
        self.now < self.answers_until
    }
}

impl Model for LongLease {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            now: 0,
            record: Record::Standing,
            seen_at: 0,
            has_report: false,
            neighbour: Neighbour::Standing,
            owner_knows_end: false,
            renewed_at: 0,
            question: None,
            answers_until: 0,
            successor_answers: false,
            has_elected: false,
            has_recovered: false,
        }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend(ACTIONS.iter().filter(|it| self.is_enabled(world, **it)));
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match (action, world.question, world.record) {
            (Action::Tick, ..) => world.now += 1,
            (Action::QuorumRenews, ..) => world.renewed_at = world.now,
            (Action::OwnerAsks, ..) => world.question = Some(Question::Sent(world.now)),
            (Action::NeighbourConfirms, Some(Question::Sent(at)), _) => {
                world.question = Some(Question::Confirmed(at));
            }
            (Action::ConfirmationArrives, Some(Question::Confirmed(at)), _) => {
                let counts_late = self.omits(OmittedRule::LeaseFromQuestion);
                world.answers_until = LEASE + if counts_late { world.now } else { at };
                world.question = None;
            }
            (Action::StopRenewals, ..) => world.commit(Record::Ending { left: LONG_LEASE }),
            (Action::CountDown, _, Record::Ending { left }) => {
                let excess = u8::from(self.omits(OmittedRule::HonestCountdown));
                let left = left.saturating_sub(world.now - world.seen_at + excess);
                world.commit(Record::Ending { left });
            }
            (Action::OwnerAppliesEnd, ..) => world.owner_knows_end = true,
            (Action::NeighbourAppliesEnd, ..) => world.neighbour = Neighbour::Ended,
            (Action::KeeperReports, ..) => world.has_report = true,
            (Action::NeighbourRestarts, ..) => world.neighbour = Neighbour::Restarted,
            (Action::Forget, ..) => world.commit(Record::Forgotten),
            (Action::Elect, ..) => {
                world.has_elected = true;
                world.has_report = false;
                world.seen_at = world.now;
            }
            (Action::Recover, ..) => {
                world.has_recovered = true;
                world.has_report = false;
                // The survivor has missed the grant.
                world.commit(if self.omits(OmittedRule::RecoveryAssumes) {
                    Record::Forgotten
                } else {
                    Record::Ending { left: LONG_LEASE }
                });
            }
            (Action::Assign, ..) => world.successor_answers = true,
            (Action::NeighbourConfirms | Action::ConfirmationArrives | Action::CountDown, ..) => {
                return None;
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("at most one node answers", |_, world: &World| {
                !(world.owner_answers() && world.successor_answers)
            }),
            // These show that the bounds are wide enough to reach the interesting states.
            Property::sometimes("the owner outlasts a short lease", |_, world: &World| {
                world.owner_answers() && world.now > world.renewed_at + LEASE
            }),
            Property::sometimes("a keeper ends the wait early", |_, world: &World| {
                world.successor_answers && world.now < LONG_LEASE
            }),
            Property::sometimes("a recovered cluster answers", |_, world: &World| {
                world.successor_answers && world.has_recovered && world.record == Record::Forgotten
            }),
        ]
    }
}

#[test]
fn with_every_rule_no_two_nodes_ever_answer() {
    let checker = LongLease(None).checker().spawn_bfs().join();
    println!("{} different states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn without_any_one_rule_two_nodes_answer() {
    for rule in OmittedRule::ALL {
        let checker = LongLease(Some(rule)).checker();
        let checker = checker.finish_when(HasDiscoveries::AnyFailures);
        let found = checker
            .spawn_bfs()
            .join()
            .discovery("at most one node answers");
        let path = found
            .unwrap_or_else(|| panic!("{rule:?} can be left out, and no invariant is violated"));
        println!("without {rule:?}: {:?}", path.into_actions());
    }
}
