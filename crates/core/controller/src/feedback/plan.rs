//! `--plan`: a dry run of a move.

use super::prediction::{self, Prediction};
use crate::evidence::view::View;
use crate::moves::provider_calls::ProviderProgress;
use crate::moves::receivers;
use crate::moves::rule_result::RuleResult;
use crate::moves::{journal, manual_moves, names, owner_state};
use crate::operator::OperatorRefusal;
use crate::report::FaultKind;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, UpstreamSpec};
use twinsite_model::state::failover_stats::MoveTrigger;
use twinsite_model::{
    FailoverStats, FloatingIpName, MoveKind, MoveRequest, NodeId, OperationKind, Reason, Step,
};

/// Result of the dry run of a move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub ip: FloatingIpName,
    /// The kind of move.
    pub kind: OperationKind,
    /// The current owner.
    pub from: Option<NodeId>,
    /// The new owner; `None` if there is no candidate.
    pub target: Option<NodeId>,
    /// The steps, in order.
    pub steps: Vec<MovePlanStep>,
    pub rules: Vec<RuleResult>,
    /// Reason why the move would be rejected; `None` if it would begin.
    pub refusal: Option<OperatorRefusal>,
    /// Estimated time during which new connections would fail.
    pub predicted_outage: Prediction,
    /// Rooms whose participants would reconnect; `None` when the owner has not reported.
    pub rooms: Option<u32>,
    /// Tunnels that would reconnect; `None` when the owner has not reported.
    pub tunnels: Option<u32>,
    /// Running requests at the owner, such as event streams and downloads.
    pub streams: u32,
    /// Whether the owner would keep those tunnels and streams open instead.
    pub keeps_connections: bool,
    /// The tunnels that would reconnect all the same: their forwarded media cannot follow, or their
    /// client is on the owner's host.
    pub stranded_tunnels: u32,
    /// The nodes at which kept connections have failed. The move would try to keep them, without a
    /// promise.
    pub failed_relays: Vec<NodeId>,
    /// The nodes that carry connections from before earlier moves, with their number.
    pub keepers: Vec<(NodeId, u32)>,
    /// The nodes besides the owner at which clients may still arrive.
    pub other_receivers: Vec<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovePlanStep {
    pub step: Step,
    /// Description of the step.
    pub what: String,
    /// Maximum duration if no failure occurs.
    pub at_most: Duration,
}

/// Plans a move. Fails if the request names an invalid address or target, or if a new leader still
/// awaits reports. A move that the rules or a running move forbid still gets a plan, which names
/// the refusal.
pub(crate) fn plan(view: &View<'_>, request: &MoveRequest) -> Result<Plan, OperatorRefusal> {
    let ip = view.ip(&request.ip);
    let ip = ip.ok_or_else(|| OperatorRefusal::UnknownFloatingIp(request.ip.clone()))?;
    // The real move makes the same choice of kind, target and refusal.
    let choice = manual_moves::choose(view, ip, request)?;
    let running = view
        .operation(&ip.name)
        .map(|running| OperatorRefusal::OperationRunning(running.id));
    let owner = view.owner(&ip.name);
    let load = owner
        .and_then(|owner| view.contact(owner.node).heard())
        .map(|report| report.load);

    let fence = fence(view, ip, choice.kind, request);
    let commit = commit(view);
    let steps = steps(view, ip, choice.kind, &fence, commit);
    let target = choice.target.as_ref().map(|target| target.node);
    let loads = view
        .spec
        .nodes
        .iter()
        .filter_map(|node| Some((node.id, view.contact(node.id).heard()?.load)));

    // The plan promises to keep connections only if the relay has failed at neither end of the
    // move.
    let tries_to_keep =
        keeps_connections(choice.kind, manual_moves::reason(request)) && can_keep(view, ip, target);
    let has_failed = |node: &NodeId| {
        tries_to_keep
            && ip.reach().needs_relay()
            && view
                .contact(*node)
                .heard()
                .is_some_and(|report| report.faults.contains_key(&FaultKind::Relay))
    };
    let failed_relays: Vec<_> = owner
        .map(|owner| owner.node)
        .into_iter()
        .chain(target)
        .filter(has_failed)
        .collect();

    let mut other_receivers = receivers::of(view, ip);
    other_receivers.retain(|node| owner.is_none_or(|owner| owner.node != *node));

    Ok(Plan {
        other_receivers: other_receivers.into_iter().collect(),
        keeps_connections: tries_to_keep && failed_relays.is_empty(),
        failed_relays,
        streams: load.map_or(0, |load| load.streams),
        stranded_tunnels: match load {
            Some(load) if tries_to_keep && ip.reach().needs_relay() => load.stranded_tunnels,
            _ => 0,
        },
        keepers: loads
            .map(|(node, load)| (node, load.carried))
            .filter(|(_, count)| *count > 0)
            .collect(),
        ip: ip.name.clone(),
        kind: choice.kind,
        from: owner.map(|owner| owner.node),
        target,
        steps,
        rules: choice.target.map(|target| target.rules).unwrap_or_default(),
        refusal: running.or(choice.refusal),
        predicted_outage: outage(view, ip, target, choice.kind, &fence),
        rooms: load.map(|load| load.rooms),
        tunnels: load.map(|load| load.tunnels),
    })
}

/// Whether a move keeps connections, where the hosts can. A move for a fault does not, because they
/// would stay with the fault.
pub const fn keeps_connections(kind: OperationKind, reason: Reason) -> bool {
    kind.drains() && matches!(reason, Reason::Operator | Reason::Preference)
}

/// Whether both nodes relay. Calls reconnect all the same if their media goes to the address and is
/// not forwarded.
fn can_keep(view: &View<'_>, ip: &FloatingIpSpec, target: Option<NodeId>) -> bool {
    // The connections of a name stay at their host's own address, and need no relay.
    let Some(address) = ip.address else {
        return true;
    };

    let relays = |node: Option<NodeId>| {
        node.and_then(|node| view.contact(node).heard())
            .is_some_and(|it| it.load.relays)
    };
    let announces =
        |upstream: &UpstreamSpec| view.index.expected_announcement(&upstream.name) == Some(address);
    let loses_media = !view.spec.media.forward && view.spec.upstreams.iter().any(announces);
    let ends = [view.owner(&ip.name).map(|owner| owner.node), target];
    !address.is_loopback() && ends.into_iter().all(relays) && !loses_media
}

/// Predicts the outage. A planned move is estimated from earlier ones; a move from a silent owner
/// waits for the rest of the lease.
fn outage(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    target: Option<NodeId>,
    kind: OperationKind,
    fence: &MovePlanStep,
) -> Prediction {
    let responds = view.owner(&ip.name).is_some_and(|owner| {
        !owner_state::of(view, ip, owner).is_gone() && view.contact(owner.node).is_heard()
    });
    if kind.drains() && responds {
        return prediction::after_release(
            view,
            ip,
            target,
            &FailoverStats::of(view.state),
            MoveTrigger::Planned,
        );
    }

    let wait = if responds {
        Duration::ZERO
    } else {
        fence.at_most
    };
    prediction::usual_handover(view, ip, target).after(wait)
}

/// Time to commit and apply one command if no failure occurs.
fn commit(view: &View<'_>) -> Duration {
    view.timing.heartbeat
}

/// Plans the fence step: a responding owner releases its token, and the lease of any other owner
/// must run out.
fn fence(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    kind: OperationKind,
    request: &MoveRequest,
) -> MovePlanStep {
    let step = |what: String, at_most| MovePlanStep {
        step: Step::Fence,
        what,
        at_most,
    };
    let Some(owner) = view.owner(&ip.name) else {
        return step("no node owns the address".to_owned(), Duration::ZERO);
    };

    let name = view.name(owner.node);

    // The operator vouches that the owner's host is off, so its lease needs no wait.
    if request.kind == (MoveKind::Forced { attested: true }) {
        return step(
            format!("{name} was attested to be powered off"),
            Duration::ZERO,
        );
    }

    let responds =
        !owner_state::of(view, ip, owner).is_gone() && view.contact(owner.node).is_heard();
    if responds {
        // A move without a drain revokes the right to renew at its start.
        let what = if kind.drains() {
            "releases"
        } else {
            "can no longer renew, and releases"
        };
        return step(
            format!("{name} {what} token {}", owner.token),
            commit(view) + view.timing.slack,
        );
    }

    // A released token needs no wait. Otherwise every lease has ended at `fence_at`, even on a slow
    // clock.
    let leases = &view.leader_term.lease_manager;
    let wait = if leases.is_released(&ip.name, owner) {
        Duration::ZERO
    } else {
        view.fence_at(&ip.name).max(view.now).since(view.now)
    };
    step(format!("every lease of {name} has ended"), wait)
}

/// Lists the steps of the real move, which `moves::journal` runs, each with its time limit.
/// `commit` is the time that one command takes.
fn steps(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    kind: OperationKind,
    fence: &MovePlanStep,
    commit: Duration,
) -> Vec<MovePlanStep> {
    let provider = if ip.reach().needs_calls() {
        ProviderProgress::Working
    } else {
        ProviderProgress::NotNeeded
    };
    let observe = journal::observe_limit(view, provider);
    let step = |step, what: &str, at_most| MovePlanStep {
        step,
        what: what.to_owned(),
        at_most,
    };
    let mut steps = vec![step(
        Step::Decide,
        "the rules are checked again, and the decision is committed",
        commit,
    )];

    if kind.drains() {
        let limit = view.spec.policy.drain_timeout.0;
        let owner = view
            .owner(&ip.name)
            .and_then(|owner| view.contact(owner.node).heard());
        let mut what =
            "the owner hands its connections to the relay, or finishes their requests".to_owned();
        if !ip.reach().needs_relay() {
            "the owner keeps its connections, and serves whoever still arrives"
                .clone_into(&mut what);
        } else if owner.is_some_and(|report| report.load.has_program) {
            what += "; the traffic of its local program is not kept";
        }
        steps.push(step(Step::Drain, &what, limit));
    }

    steps.push(fence.clone());
    steps.push(step(
        Step::Move,
        "the target gets the next token and the address",
        commit,
    ));
    let arrival = if ip.reach().is_cached() {
        let ttl = names::ttl(view, ip).as_secs();
        &format!("the name servers show the target's address, and clients follow within {ttl} s")
    } else {
        "the target reports that it holds the address"
    };
    steps.push(step(Step::Observe, arrival, observe));

    if view.spec.media.enabled {
        steps.push(step(
            Step::Announce,
            "the meeting instances announce the right address",
            journal::announce_limit(view),
        ));
    }

    steps.push(step(
        Step::Verify,
        "another node reaches the address and sees the new token",
        journal::verify_limit(view, ip),
    ));
    steps
}
