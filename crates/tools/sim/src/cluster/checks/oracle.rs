//! Checks the consensus from outside the nodes: one log, one leader per term, no lost acknowledged
//! write, and no stale read.

use super::fingerprints::Fingerprints;
use crate::clock::TrueTime;
use crate::cluster::world::node::Node;
use crate::runtime::Raft;
use crate::trace::Trace;
use crate::violation::{Rule, Violation};
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_model::state::FloatingIpState;
use twinsite_model::{
    FloatingIpName, Generation, NodeId, Pin, RequestId, Revision, RoomKey, State, Token,
};

/// The last observed state of a node.
struct NodeObservation {
    /// The node's incarnation. After a crash, a node may show an older state until a leader
    /// contacts it.
    incarnation: u64,
    state: Arc<State>,
    leads: Option<u64>,
}

/// The history of one generation. A forced recovery starts a new one from the survivor's state.
#[derive(Default)]
struct GenerationHistory {
    leaders: BTreeMap<u64, NodeId>,
    /// The state's hash at each revision, and the request that produced it.
    history: BTreeMap<Revision, (u64, Option<RequestId>)>,
    acknowledged: BTreeMap<Revision, RequestId>,
}

/// The history and the first rule violation of one run.
#[derive(Default)]
pub(crate) struct Oracle {
    seen: BTreeMap<NodeId, NodeObservation>,
    eras: BTreeMap<Generation, GenerationHistory>,
    /// When a node first reached each of the newest revisions.
    reached: BTreeMap<(Generation, Revision), TrueTime>,
    violation: Option<Violation>,
    fingerprints: Fingerprints,
    /// The owners after each move.
    pub(crate) agreed: OwnerHistory,
    /// Whether the first specification has been committed.
    pub(crate) is_founded: bool,
    /// The nodes whose start the cluster has recorded.
    pub(crate) recorded: std::collections::BTreeSet<NodeId>,
    /// Whether a node was upgraded before the founding. The cluster then may begin at its format.
    pub(crate) has_mixed_founders: bool,
    /// Terms that had a leader.
    pub(crate) elections: u64,
    /// Number of owner changes while a provider call under the previous token was in flight.
    pub(crate) changed_during_a_call: u64,
}

impl Oracle {
    pub(crate) fn violation(&mut self) -> Option<Violation> {
        self.violation.take()
    }

    /// Whether no rule was violated so far.
    pub(crate) fn has_no_violation(&self) -> bool {
        self.violation.is_none()
    }

    pub(crate) fn found(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    pub(crate) fn report(&mut self, rule: Rule, now: TrueTime, detail: String) {
        self.violation.get_or_insert(Violation {
            rule,
            at_seconds: now as f64 / 1e9,
            detail,
        });
    }

    /// Forgets who led in which term, because another founding uses the terms again.
    pub(crate) fn forget_leaders(&mut self) {
        self.eras
            .values_mut()
            .for_each(|history| history.leaders.clear());
    }

    /// Returns the newest revision that was acknowledged to a client.
    pub(crate) fn acknowledged(&self) -> (Generation, Revision) {
        let newest = self
            .eras
            .iter()
            .rev()
            .find_map(|(generation, generation_history)| {
                generation_history
                    .acknowledged
                    .last_key_value()
                    .map(|(revision, _)| (*generation, *revision))
            });
        newest.unwrap_or_default()
    }

    /// Returns the newest revision that any node had by then. Discards older records, because
    /// callers never ask for earlier times.
    pub(crate) fn reached_by(&mut self, then: TrueTime) -> (Generation, Revision) {
        let newest = self
            .reached
            .iter()
            .rev()
            .find(|(_, at)| **at <= then)
            .map(|(revision, _)| *revision);
        let newest = newest.unwrap_or_default();
        self.reached.retain(|revision, _| *revision >= newest);
        newest
    }

    /// Checks the present state of these nodes.
    pub(crate) fn check<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a Node>,
        now: TrueTime,
        trace: &mut Trace,
    ) {
        for node in nodes {
            let Some((generation, leads, term, state)) = node.peek(seen) else {
                continue;
            };
            if self
                .seen
                .get(&node.id)
                .is_some_and(|seen| seen.incarnation != node.incarnations)
            {
                self.seen.remove(&node.id);
            }
            self.check_node(node, generation, leads.then_some(term), state, now, trace);
        }
    }

    fn check_node(
        &mut self,
        node: &Node,
        generation: Generation,
        leads: Option<u64>,
        state: Arc<State>,
        now: TrueTime,
        trace: &mut Trace,
    ) {
        let id = node.id;
        let incarnation = node.incarnations;
        let before = self.seen.get(&id);
        if before.is_none_or(|before| before.leads != leads)
            && let Some(term) = leads
        {
            trace.mix(&[now, id.0, term]);
            trace.note(now, || format!("{id} leads in term {term}"));
            let leaders = &mut self.eras.entry(generation).or_default().leaders;
            self.elections += u64::from(!leaders.contains_key(&term));

            let first = *leaders.entry(term).or_insert(id);
            if first != id {
                self.report(
                    Rule::OneLeader,
                    now,
                    format!("{first} and {id} lead in term {term}"),
                );
            }
        }

        let before = self.seen.get(&id);
        if before.is_none_or(|before| before.state.revision != state.revision) {
            let was = before.map(|before| before.state.revision);
            if leads.is_some()
                && let Some(before) = before
            {
                trace_moves(&before.state, &state, now, trace);
            }
            let stale = before.and_then(|before| stale_pin(&before.state, &state));
            if let Some(detail) = stale {
                self.report(Rule::SessionTokens, now, detail);
            }
            self.moved(id, generation, was, &state, now, trace);
        }

        self.seen.insert(
            id,
            NodeObservation {
                incarnation,
                state,
                leads,
            },
        );
    }

    fn moved(
        &mut self,
        id: NodeId,
        generation: Generation,
        was: Option<Revision>,
        state: &Arc<State>,
        now: TrueTime,
        trace: &mut Trace,
    ) {
        let revision = state.revision;
        if let Some(was) = was.filter(|was| revision < *was) {
            self.report(
                Rule::SameState,
                now,
                format!("{id} went back from {was} to {revision}"),
            );
        }

        self.reached.entry((generation, revision)).or_insert(now);
        self.agreed.note(state);
        self.is_founded |= state.spec.is_some();
        self.recorded.extend(state.nodes.keys());

        let print = self.fingerprints.of(state);
        trace.mix(&[now, id.0, revision.0, print]);
        let newest = state
            .requests
            .back()
            .filter(|(_, at)| *at == revision)
            .map(|(request, _)| request);
        let generation_history = self.eras.entry(generation).or_default();
        if !generation_history.history.contains_key(&revision) {
            self.changed_during_a_call += state
                .floating_ips
                .values()
                .filter(|ip| overtaken(ip))
                .count() as u64;
        }

        let (known, request) = generation_history
            .history
            .entry(revision)
            .or_insert_with(|| (print, newest.cloned()))
            .clone();
        let acknowledged = generation_history.acknowledged.get(&revision).cloned();
        if known != print {
            let detail =
                format!("the state of {id} at {revision} differs from the state seen there before");
            self.report(Rule::SameState, now, detail);
        }

        if let Some(acknowledged) = acknowledged
            && request.as_ref() != Some(&acknowledged)
        {
            let detail =
                format!("{revision} was acknowledged for {acknowledged:?}, but holds {request:?}");
            self.report(Rule::Acknowledged, now, detail);
        }
    }

    /// Records that a request was acknowledged at a revision.
    pub(crate) fn acknowledge(
        &mut self,
        generation: Generation,
        request: RequestId,
        revision: Revision,
        now: TrueTime,
    ) {
        let generation_history = self.eras.entry(generation).or_default();
        let known = generation_history
            .history
            .get(&revision)
            .map(|(_, known)| known.clone());
        generation_history
            .acknowledged
            .insert(revision, request.clone());
        if let Some(known) = known
            && known.as_ref() != Some(&request)
        {
            let detail =
                format!("{revision} was acknowledged for {request:?}, but holds {known:?}");
            self.report(Rule::Acknowledged, now, detail);
        }
    }

    /// Checks a read that saw `revision` and began after `floor` was acknowledged.
    pub(crate) fn read(
        &mut self,
        node: NodeId,
        floor: (Generation, Revision),
        revision: (Generation, Revision),
        now: TrueTime,
    ) {
        if revision < floor {
            let detail = format!("{node} read {revision:?} after {floor:?} was acknowledged");
            self.report(Rule::FreshRead, now, detail);
        }
    }
}

/// Whether the new owner of this revision finds a pending provider call under an older token.
fn overtaken(ip: &FloatingIpState) -> bool {
    let (Some(owner), Some(call)) = (&ip.owner, &ip.call) else {
        return false;
    };
    call.token < owner.token && !call.recalled
}

/// Returns a node's generation, whether it leads, its term and its state.
fn seen(raft: &Raft) -> (Generation, bool, u64, Arc<State>) {
    let status = raft.status();
    let status = status.borrow();
    (
        raft.generation(),
        status.is_leader,
        status.term,
        raft.state(),
    )
}

/// Describes a room that was placed under a stale token, if there is one.
fn stale_pin(before: &State, after: &State) -> Option<String> {
    let reached = before.session_token();
    // A room that is only refreshed keeps the token under which it was placed.
    let stays = |room: &RoomKey, pin: &Pin| {
        let known = before.sessions.pins.get(room);
        known.is_some_and(|known| (&known.upstream, known.token) == (&pin.upstream, pin.token))
    };

    let placed = after
        .sessions
        .pins
        .iter()
        .filter(|(room, pin)| !stays(room, pin));
    let stale = placed
        .map(|(_, pin)| pin.token)
        .find(|token| *token < reached)?;
    Some(format!(
        "a room was placed under {stale} after {reached} had been reached"
    ))
}

/// Traces each step of a move, as a leader applies it.
fn trace_moves(before: &State, after: &State, now: TrueTime, trace: &mut Trace) {
    let step = |ip: &FloatingIpState| {
        ip.operation
            .as_ref()
            .map(|moving| (moving.reason, moving.target, moving.current()))
    };
    for (name, ip) in &after.floating_ips {
        if before.floating_ips.get(name).and_then(step) != step(ip) {
            trace.note(now, || match step(ip) {
                Some((reason, target, Some(step))) => {
                    format!("{name} moves to {target} ({reason:?}): {step:?}")
                }
                _ => format!("the move of {name} ends"),
            });
        }
    }
}

/// The tokens that the current Redis data set has seen. They are derived from its responses,
/// independently of its stored token.
#[derive(Debug, Default)]
pub(crate) struct Fence {
    pub(crate) newest: Option<Token>,
    pub(crate) kept: Option<Token>,
}

/// The token of every address's owner, indexed by the token that counts all moves.
#[derive(Default)]
pub(crate) struct OwnerHistory(pub(crate) BTreeMap<Token, BTreeMap<FloatingIpName, Token>>);

impl OwnerHistory {
    /// Records a state that a node has reached.
    pub(crate) fn note(&mut self, state: &State) {
        self.0.entry(state.session_token()).or_insert_with(|| {
            let entries = state.floating_ips.iter();
            entries
                .filter_map(|(ip, entry)| Some((ip.clone(), entry.owner.as_ref()?.token)))
                .collect()
        });
    }

    /// Returns an address's token at this move count. A count that was never observed uses the
    /// previous one.
    pub(crate) fn at(&self, count: Token, ip: &FloatingIpName) -> Option<Token> {
        self.0.range(..=count).next_back()?.1.get(ip).copied()
    }
}
