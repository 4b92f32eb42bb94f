//! An in-memory cluster, for `twinsite shadow` and for tests. Proposals commit immediately, and
//! quorum rounds always succeed.
//!
//! `twinsite shadow` observes an existing setup, and reports how a cluster would have acted.

use crate::controller::Controller;
use crate::input::{CallId, ControllerEffect, Input};
use crate::lease::messages::{Release, ReleaseSource, Renewal};
use crate::report::{FloatingIpView, NodeReport, ProviderView, RoutingView};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::spec::NEW_RECORD_TTL;
use twinsite_model::state::FloatingIpState;
use twinsite_model::{
    ApplyResult, BootTime, ClusterSpec, Command, Event, FloatingIpName, Format, Incarnation,
    NodeId, Operation, Owner, Proposal, ProviderCallId, ProviderCallOutcome, State, Step, WallTime,
};

/// The replicated state and the leader's controller. The caller supplies time and reports.
pub struct InMemoryCluster {
    /// The committed state.
    pub state: State,
    pub leader: Controller,
    term: u64,
    index: u64,
    sequence: u64,
}

/// One consequence of an input.
pub enum Output {
    /// A committed command with its events.
    Commit(Command, Vec<Event>),
    /// An answer, a notice or a leadership transfer.
    Effect(ControllerEffect),
}

impl InMemoryCluster {
    /// Creates a cluster without a leader. The first incarnation of a node is 100 times its
    /// position in the specification.
    pub fn new(spec: ClusterSpec, wall: WallTime) -> Self {
        let leader = Controller::new(NodeId(1));
        let mut cluster = Self {
            state: State::default(),
            leader,
            term: 0,
            index: 0,
            sequence: 0,
        };
        let format = Format::NEWEST;
        cluster.commit(&Proposal::by_controller(
            wall,
            Command::RaiseFormat { format },
        ));

        let spec = Arc::new(spec);
        cluster.commit(&Proposal::by_controller(
            wall,
            Command::ApplySpec {
                spec: Arc::clone(&spec),
            },
        ));

        for (position, node) in (1..).zip(&spec.nodes) {
            cluster.commit(&Proposal::by_controller(
                wall,
                start_command(node.id, Incarnation(100 * position)),
            ));
        }
        cluster
    }

    /// Appends a proposal to the log and applies it.
    pub fn commit(&mut self, proposal: &Proposal) -> ApplyResult {
        self.index += 1;
        self.state.apply(self.index, proposal)
    }

    /// Replaces the controller by a new one, and returns its first input.
    pub fn begin_term(&mut self, leader: NodeId) -> Input {
        self.leader = Controller::new(leader);
        self.term += 1;
        Input::BecameLeader { term: self.term }
    }

    /// Passes an input to the controller, and leaves its effects to the caller.
    pub fn decide(&mut self, now: BootTime, wall: WallTime, input: Input) -> Vec<ControllerEffect> {
        self.leader.step(now, wall, &self.state, input)
    }

    /// Executes effects, and the effects of their results, until none is left. Returns the
    /// committed commands with their events, and all effects other than proposals and quorum
    /// rounds, in order.
    pub fn execute(
        &mut self,
        now: BootTime,
        wall: WallTime,
        mut effects: Vec<ControllerEffect>,
    ) -> Vec<Output> {
        let mut inputs = VecDeque::new();
        let mut outputs = Vec::new();

        loop {
            // All commands of one step enter the log before the controller gets the first result.
            for effect in effects {
                match effect {
                    ControllerEffect::Propose {
                        ticket, proposal, ..
                    } => {
                        let applied = self.commit(&proposal);
                        outputs.push(Output::Commit(proposal.command, applied.events.clone()));
                        inputs.push_back(Input::ProposalDone {
                            ticket,
                            outcome: Ok(applied),
                        });
                    }
                    ControllerEffect::StartRound { round } => {
                        inputs.push_back(Input::RoundDone {
                            round,
                            outcome: Ok(()),
                        });
                    }
                    effect => outputs.push(Output::Effect(effect)),
                }
            }

            let Some(input) = inputs.pop_front() else {
                return outputs;
            };
            effects = self.decide(now, wall, input);
        }
    }

    /// Returns an unused number for a call or a report.
    pub const fn next_number(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// The owners of all floating IPs.
    pub fn owners(&self) -> Vec<(FloatingIpName, Owner)> {
        self.state
            .floating_ips
            .iter()
            .filter_map(|(ip, entry)| Some((ip.clone(), entry.owner.clone()?)))
            .collect()
    }

    /// An owner's next renewal.
    pub fn renewal(&mut self, ip: &FloatingIpName, owner: &Owner) -> Input {
        let Owner {
            node,
            incarnation,
            token,
            ..
        } = owner.clone();

        let seq = self.next_number();
        Input::Renew {
            call: CallId(seq),
            renewal: Renewal {
                ip: ip.clone(),
                node,
                incarnation,
                token,
                seq,
                holding: true,
            },
        }
    }

    /// Returns the report of a node that has applied the whole log, holds its addresses, and drains
    /// them immediately.
    pub fn basic_report(&mut self, node: NodeId) -> NodeReport {
        let incarnation = self
            .state
            .nodes
            .get(&node)
            .map_or(Incarnation(0), |recorded| recorded.incarnation);
        let mut report = NodeReport::empty(node, incarnation, self.next_number());
        report.applied = self.state.revision;

        for (ip, entry) in &self.state.floating_ips {
            if let Some(owner) = entry.owner.as_ref().filter(|owner| owner.node == node) {
                let is_draining =
                    entry.operation.as_ref().and_then(Operation::current) == Some(Step::Drain);
                let view = report.floating_ips.entry(ip.clone()).or_default();
                view.held = (!owner.revoked).then_some(owner.token);
                view.drained = is_draining.then_some(owner.token);
            }
        }
        report
    }
}

pub fn start_command(node: NodeId, incarnation: Incarnation) -> Command {
    Command::RecordIncarnation {
        node,
        incarnation,
        format_max: Format::NEWEST,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

pub fn release(ip: &FloatingIpName, owner: &Owner, by: ReleaseSource) -> Input {
    let Owner {
        node,
        incarnation,
        token,
        ..
    } = *owner;
    Input::Released(Release {
        ip: ip.clone(),
        node,
        incarnation,
        token,
        by,
    })
}

/// The outcome of each node's last provider call for one address.
#[derive(Debug, Clone, Default)]
pub struct ProviderCalls(BTreeMap<NodeId, (ProviderCallId, ProviderCallOutcome)>);

impl ProviderCalls {
    /// Ends the node's pending call with `outcome`. Returns the target of an accepted call.
    pub fn make(
        &mut self,
        node: NodeId,
        entry: &FloatingIpState,
        outcome: ProviderCallOutcome,
    ) -> Option<NodeId> {
        let last = self.0.get(&node).map(|(id, _)| *id);
        let call = entry
            .call
            .as_ref()
            .filter(|call| call.by == node && last < Some(call.id))?;
        let outcome = if call.recalled {
            ProviderCallOutcome::NotMade
        } else {
            outcome
        };
        self.0.insert(node, (call.id, outcome));
        (outcome == ProviderCallOutcome::Accepted).then_some(call.to)
    }

    /// Adds the routing and the node's last call to its view of the address.
    pub fn report(
        &self,
        node: NodeId,
        entry: &FloatingIpState,
        to: Option<NodeId>,
        busy: bool,
        view: &mut FloatingIpView,
    ) {
        let after = ProviderCallId(entry.last_call.0 - u64::from(entry.call.is_some()));
        view.routing = Some(RoutingView {
            to,
            busy,
            after,
            by: node,
            age: Duration::ZERO,
            lifetime: Duration::MAX,
            ttl: NEW_RECORD_TTL,
        });
        view.call = self.0.get(&node).copied();
        view.provider = Some(ProviderView::Able);
    }
}
