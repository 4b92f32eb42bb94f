//! An exhaustive model of provider calls. It explores every order of decisions, quorum checks,
//! calls, crashes, elections and clock ticks within the bounds below. With all rules, calls never
//! overlap and no call follows a newer one. With any single rule removed, some order violates this,
//! so every rule is needed.
//!
//! The bounds are two calling nodes, two leaders, three calls, one restart and a few ticks. A call
//! may be in flight for [`TIMEOUT`] ticks, counted from before its node's quorum check. That node's
//! clock may be slow, so the call can end up to [`DRIFT`] later. A leader that recalls a call waits
//! [`WAIT`].

use stateright::{Checker, HasDiscoveries, Model, Property};

const TIMEOUT: u8 = 1;
const DRIFT: u8 = 1;
const WAIT: u8 = TIMEOUT + DRIFT;
const LAST_TICK: u8 = 5;
const CALLS: u8 = 3;

/// A rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OmittedRule {
    /// At most one call per address is pending.
    OneAtATime,
    /// A node asks a quorum before it calls.
    Recheck,
    /// A recalled call fails the quorum check.
    Recall,
    /// A recalled call is waited out.
    Wait,
    /// The wait allows for slow clocks.
    Drift,
    /// A new leader waits from its election, because it does not know the time of the recall.
    NewTermWaits,
    /// A call's deadline counts from before the quorum check.
    FromTheQuestion,
    /// No call begins after its deadline.
    BeginInTime,
    /// A call is abandoned at its deadline.
    GiveUp,
    /// A call belongs to one incarnation; later incarnations ignore it.
    Incarnation,
}

impl OmittedRule {
    const ALL: [Self; 10] = [
        Self::OneAtATime,
        Self::Recheck,
        Self::Recall,
        Self::Wait,
        Self::Drift,
        Self::NewTermWaits,
        Self::FromTheQuestion,
        Self::BeginInTime,
        Self::GiveUp,
        Self::Incarnation,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ModelCall {
    id: u8,
    by: usize,
    incarnation: u8,
    recalled: bool,
}

/// A node's progress with a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    /// The node knows of the call and started the quorum check at time `at`.
    Asked {
        id: u8,
        at: u8,
    },
    /// A quorum has decided whether the call is still valid; the response is in transit.
    Answered {
        id: u8,
        at: u8,
        stands: bool,
    },
    /// The node may call.
    Confirmed {
        id: u8,
        at: u8,
    },
    /// The call is in flight until true time `until`.
    Calling {
        id: u8,
        until: u8,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Node {
    incarnation: u8,
    phase: Phase,
    /// The newest call that this incarnation has finished.
    ended: u8,
    /// The call in the node's copy of the state. It may have been recalled since.
    knows: Option<ModelCall>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ModelState {
    now: u8,
    term: u8,
    /// The call in the committed state.
    call: Option<ModelCall>,
    last_call: u8,
    /// When the current leader learned of the recall.
    recalled_at: Option<u8>,
    nodes: [Node; 2],
    /// The ID of the newest call that was made.
    newest_call: u8,
    /// A call was made after a newer one, or twice.
    out_of_order: bool,
    waited_out: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Tick,
    Elect,
    Send(usize),
    Recall,
    WaitOut,
    /// The leader receives a node's report that its call has ended.
    HearEnd(usize),
    Learn(usize),
    Ask(usize),
    QuorumAnswers(usize),
    AnswerArrives(usize),
    Call(usize),
    ProviderAnswers(usize),
    Restart(usize),
}

struct ProviderCallModel(Option<OmittedRule>);

impl ProviderCallModel {
    fn rule(&self, rule: OmittedRule) -> bool {
        self.0 != Some(rule)
    }

    /// Returns the call that this node must make, according to its own copy of the state.
    fn is_mine(&self, world: &ModelState, node: usize) -> Option<ModelCall> {
        let this = &world.nodes[node];
        let call = this.knows?;
        let same_incarnation =
            call.incarnation == this.incarnation || !self.rule(OmittedRule::Incarnation);
        (call.by == node && same_incarnation && this.ended < call.id).then_some(call)
    }

    fn waited(&self, world: &ModelState) -> bool {
        let wait = if self.rule(OmittedRule::Drift) {
            WAIT
        } else {
            TIMEOUT
        };
        let since = match world.recalled_at {
            Some(at) => at,
            None if self.rule(OmittedRule::NewTermWaits) => return false,
            None => 0,
        };
        world.now >= since + wait || !self.rule(OmittedRule::Wait)
    }
}

impl Model for ProviderCallModel {
    type State = ModelState;
    type Action = Action;

    fn init_states(&self) -> Vec<ModelState> {
        let node = Node {
            incarnation: 0,
            phase: Phase::Idle,
            ended: 0,
            knows: None,
        };

        vec![ModelState {
            now: 0,
            term: 1,
            call: None,
            last_call: 0,
            recalled_at: None,
            nodes: [node.clone(), node],
            newest_call: 0,
            out_of_order: false,
            waited_out: false,
        }]
    }

    fn actions(&self, world: &ModelState, actions: &mut Vec<Action>) {
        if world.now < LAST_TICK {
            actions.push(Action::Tick);
        }
        if world.term == 1 {
            actions.push(Action::Elect);
        }
        actions.extend([Action::Recall, Action::WaitOut]);

        for node in 0..2 {
            actions.extend([
                Action::Send(node),
                Action::HearEnd(node),
                Action::Learn(node),
                Action::Ask(node),
                Action::QuorumAnswers(node),
                Action::AnswerArrives(node),
                Action::Call(node),
                Action::ProviderAnswers(node),
            ]);
            if world.nodes[node].incarnation == 0 && node == 0 {
                actions.push(Action::Restart(node));
            }
        }
    }

    fn next_state(&self, before: &ModelState, action: Action) -> Option<ModelState> {
        let mut world = before.clone();
        match action {
            Action::Tick => {
                world.now += 1;
                for node in &mut world.nodes {
                    if let Phase::Calling { id, until } = node.phase
                        && world.now >= until
                        && self.rule(OmittedRule::GiveUp)
                    {
                        node.phase = Phase::Idle;
                        node.ended = id;
                    }
                }
            }
            Action::Elect => {
                world.term = 2;
                // The new leader sees the committed state and counts from now, on its own clock.
                let recalled = world.call.is_some_and(|call| call.recalled);
                world.recalled_at =
                    (recalled && self.rule(OmittedRule::NewTermWaits)).then_some(world.now);
            }
            Action::Send(by) => {
                if world.last_call == CALLS
                    || (world.call.is_some() && self.rule(OmittedRule::OneAtATime))
                {
                    return None;
                }

                world.last_call += 1;
                let incarnation = world.nodes[by].incarnation;
                world.call = Some(ModelCall {
                    id: world.last_call,
                    by,
                    incarnation,
                    recalled: false,
                });
                world.recalled_at = None;
            }
            Action::Recall => {
                let call = world.call.as_mut().filter(|call| !call.recalled)?;
                call.recalled = true;
                world.recalled_at = Some(world.now);
            }
            Action::WaitOut => {
                if !world.call?.recalled || !self.waited(&world) {
                    return None;
                }
                world.call = None;
                world.recalled_at = None;
                world.waited_out = true;
            }
            Action::HearEnd(node) => {
                let call = world.call?;
                let this = &world.nodes[node];
                if call.by != node || call.incarnation != this.incarnation || this.ended != call.id
                {
                    return None;
                }
                world.call = None;
                world.recalled_at = None;
            }
            Action::Learn(node) => {
                if world.call.is_none() || world.nodes[node].knows == world.call {
                    return None;
                }
                world.nodes[node].knows = world.call;
            }
            Action::Ask(node) => {
                let call = self.is_mine(&world, node)?;
                if world.nodes[node].phase != Phase::Idle {
                    return None;
                }

                world.nodes[node].phase = if self.rule(OmittedRule::Recheck) {
                    Phase::Asked {
                        id: call.id,
                        at: world.now,
                    }
                } else {
                    Phase::Confirmed {
                        id: call.id,
                        at: world.now,
                    }
                };
            }
            Action::QuorumAnswers(node) => {
                let Phase::Asked { id, at } = world.nodes[node].phase else {
                    return None;
                };
                let recalled = |call: &ModelCall| call.recalled && self.rule(OmittedRule::Recall);
                let stands = world
                    .call
                    .is_some_and(|call| call.id == id && !recalled(&call));
                world.nodes[node].phase = Phase::Answered { id, at, stands };
            }
            Action::AnswerArrives(node) => {
                let Phase::Answered { id, at, stands } = world.nodes[node].phase else {
                    return None;
                };

                let this = &mut world.nodes[node];
                if stands {
                    let at = if self.rule(OmittedRule::FromTheQuestion) {
                        at
                    } else {
                        world.now
                    };
                    this.phase = Phase::Confirmed { id, at };
                } else {
                    this.phase = Phase::Idle;
                    this.ended = id;
                }
            }
            Action::Call(node) => {
                let Phase::Confirmed { id, at } = world.nodes[node].phase else {
                    return None;
                };
                let until = at + TIMEOUT + DRIFT;
                if world.now >= until && self.rule(OmittedRule::BeginInTime) {
                    world.nodes[node].phase = Phase::Idle;
                    world.nodes[node].ended = id;
                    return Some(world);
                }
                world.out_of_order |= id <= world.newest_call;
                world.newest_call = world.newest_call.max(id);
                world.nodes[node].phase = Phase::Calling { id, until };
            }
            Action::ProviderAnswers(node) => {
                let Phase::Calling { id, .. } = world.nodes[node].phase else {
                    return None;
                };
                world.nodes[node].phase = Phase::Idle;
                world.nodes[node].ended = id;
            }
            Action::Restart(node) => {
                // The restart also closes the node's connection to the provider.
                world.nodes[node] = Node {
                    incarnation: 1,
                    phase: Phase::Idle,
                    ended: 0,
                    knows: world.nodes[node].knows,
                };
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "one call at a time, and in order",
                |_, world: &ModelState| {
                    let calling = |node: &&Node| matches!(node.phase, Phase::Calling { .. });
                    world.nodes.iter().filter(calling).count() <= 1 && !world.out_of_order
                },
            ),
            // These show that the bounds are wide enough to reach the interesting states.
            Property::sometimes(
                "a call follows one that was waited out",
                |_, world: &ModelState| world.waited_out && world.newest_call > 1,
            ),
            Property::sometimes("a new leader waits one out", |_, world: &ModelState| {
                world.waited_out && world.term == 2
            }),
            Property::sometimes("all orders end in a call", |_, world: &ModelState| {
                world.newest_call == CALLS
            }),
        ]
    }
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

#[test]
fn with_all_rules_calls_are_serial_and_ordered() {
    let checker = ProviderCallModel(None)
        .checker()
        .threads(threads())
        .spawn_bfs()
        .join();
    println!(
        "{} states, {} of them different",
        checker.state_count(),
        checker.unique_state_count()
    );
    checker.assert_properties();
}

#[test]
fn without_any_one_rule_calls_meet_or_overtake_each_other() {
    for rule in OmittedRule::ALL {
        let checker = ProviderCallModel(Some(rule))
            .checker()
            .finish_when(HasDiscoveries::AnyFailures);
        let checker = checker.threads(threads()).spawn_bfs().join();
        let found = checker.discovery("one call at a time, and in order");
        let path = found
            .unwrap_or_else(|| panic!("{rule:?} can be left out, and no invariant is violated"));
        println!("without {rule:?}: {:?}", path.into_actions());
    }
}
