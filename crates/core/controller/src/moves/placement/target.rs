//! Chooses the target of a move: the best node that can take the address, and that no rule
//! forbids.

use super::cause::Cause;
use super::ranking::{Preference, failures, has_failed, ranked};
use super::reload_deadline;
use crate::evidence::grade::{self};
use crate::evidence::view::View;
use crate::moves::crash_loop;
use crate::moves::owner_state::has_successor;
use crate::moves::rule_result::RuleResult;
use crate::moves::rules::{self, MoveUrgency};
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{
    Incarnation, NodeId, OperationKind, Owner, Reason, SafetyRule, SiteName, Step, StepRecord,
    StepResult,
};

/// A node incarnation as the possible target of a move of this kind, with its rule results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) site: SiteName,
    pub(crate) kind: OperationKind,
    pub(crate) rules: Vec<RuleResult>,
}

impl Candidate {
    /// Whether no rule forbids it.
    pub(crate) fn passes(&self) -> bool {
        self.rules.iter().all(RuleResult::holds)
    }
}

/// Result of the search for a target.
pub(super) enum TargetChoice {
    Found(Candidate),
    /// No node passes. The fields are those of [`BlockedMove`].
    Missing {
        rules: Vec<RuleResult>,
        unfit: Vec<String>,
    },
}

/// Finds the best node that remedies the cause and passes all safety rules. Without one, returns
/// the rule results of the best forbidden node, and the reasons against the unfit nodes.
pub(super) fn choose(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: Option<&Owner>,
    cause: &Cause,
) -> TargetChoice {
    let owner_node = owner.map(|owner| owner.node);
    let owner_site = owner_node.and_then(|node| view.site_of(node));
    let preferred_site = view.spec.owner_sites(ip).first().copied();

    let preference = preference_for(view, ip, owner, cause);
    let reloading = owner.filter(|owner| reload_deadline(view, ip, owner).is_some());
    let mut unfit = Vec::new();
    let mut best = None;
    for node in ranked(view, ip, preference) {
        if reloading.is_some_and(|owner| !may_follow_reload(view, ip, owner, node)) {
            continue;
        }

        let remedies_cause = match cause.reason {
            Reason::SiteUnhealthy => Some(&node.site) != owner_site,
            Reason::Preference => Some(&node.site) == preferred_site,
            Reason::OwnerIneligible => Some(node.id) != owner_node,
            _ => true,
        };
        let is_better = cause
            .difference
            .as_ref()
            .is_none_or(|found| found.better.contains(&node.id));
        if !remedies_cause || !is_better {
            continue;
        }

        let obstacle = readiness_obstacle(view, ip, cause, node, reloading.is_some())
            .or_else(|| misses_grants(view, owner, cause.reason, node))
            .or_else(|| failed_lately(view, ip, cause, node));
        if let Some(why) = obstacle {
            unfit.push(why);
            continue;
        }

        // A replaced host has a new id, but a fixed entrance stays with the node of its name.
        let is_same_node = owner_node == Some(node.id) || ip.is_fixed();
        let kind = kind_of(cause.reason, is_same_node);
        // In an outage, the rules that are only precautions forbid nothing.
        let urgency = MoveUrgency {
            automatic: true,
            unserved: cause.is_outage(),
            reason: cause.reason,
        };
        // The node is not absent, so its incarnation is recorded, and `None` is not expected.
        let Some(candidate) = candidate(view, ip, node, kind, urgency, &[]) else {
            continue;
        };

        if candidate.passes() {
            return TargetChoice::Found(candidate);
        }
        best.get_or_insert(candidate.rules);
    }

    TargetChoice::Missing {
        rules: best.unwrap_or_default(),
        unfit,
    }
}

/// Whether a node may get the address that its owner has released for a reload. A reload is
/// planned, so another node must be as fit as for a switchover.
fn may_follow_reload(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner, node: &NodeSpec) -> bool {
    if node.id == owner.node {
        return has_successor(view, owner);
    }
    // The successor needs no provider call, and the former process keeps its connections meanwhile.
    if ip.reach().is_routed() {
        return false;
    }

    // The rules excuse a fault that the owner shares. Between its processes, that is unknown.
    let is_owner_judged = view.node(owner.node).is_some_and(|owner| {
        view.contact(owner.id).is_heard() && rules::unprepared(view, owner).is_none()
    });
    if !is_owner_judged && grade::fault(view, ip, node.id).is_some() {
        return false;
    }

    let urgency = MoveUrgency {
        automatic: false,
        unserved: false,
        reason: Reason::Operator,
    };
    let as_switchover = candidate(view, ip, node, OperationKind::Switchover, urgency, &[]);
    as_switchover.is_some_and(|it| it.passes())
}

/// Returns the preferences by which a move for this cause ranks the candidates.
fn preference_for<'a>(
    view: &View<'a>,
    ip: &FloatingIpSpec,
    owner: Option<&Owner>,
    cause: &Cause,
) -> Preference<'a> {
    let owner_node = owner.map(|owner| owner.node);
    let mut preference = Preference {
        fatal_version: owner
            .and_then(|owner| crash_loop::fatal_version(view, ip, owner, cause.reason)),
        // An owner that still reports has only missed its grants.
        lost_host: owner_node
            .filter(|node| cause.reason == Reason::OwnerSilent && !view.contact(*node).is_heard()),
        ..Preference::default()
    };

    // The address stays at its site, unless the purpose of the move is to leave that site.
    if !matches!(cause.reason, Reason::SiteUnhealthy | Reason::Preference) {
        preference.near = owner_node.and_then(|node| view.site_of(node));
    }
    // A restarted node gets its address back. An owner that failed in another way is the last
    // choice.
    if cause.reason == Reason::OwnerRestarted {
        preference.first = owner_node;
        preference.restarted = owner_node;
    } else {
        preference.last = owner_node;
    }

    preference
}

/// Returns why a node is not ready enough for a move. A more urgent move demands less.
fn readiness_obstacle(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    cause: &Cause,
    node: &NodeSpec,
    is_reloading: bool,
) -> Option<String> {
    // Any running node is better than none.
    if cause.unserved && !is_reloading {
        return rules::absent(view, node);
    }

    // An owner without a fault yields only to a node without a drawback.
    if !cause.unserved && cause.difference.is_none() {
        return rules::unfit(view, ip, node);
    }

    // A reload can wait until the successor is prepared, because the former process still serves
    // its connections. A move for a fault has compared the grades already.
    rules::absent(view, node).or_else(|| rules::unprepared(view, node))
}

/// Returns the reason for skipping a node that recently failed to serve the address. All other
/// nodes come first. An address that no node can hold is therefore retried in rounds, with a
/// growing back-off.
fn failed_lately(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    cause: &Cause,
    node: &NodeSpec,
) -> Option<String> {
    if let Some(difference) = &cause.difference {
        let until = difference.back_off(view, ip, node.id)?;
        return Some(format!(
            "the address has just moved for a fault, so {} gets it at {until} at the earliest",
            node.name
        ));
    }
    if cause.unserved && can_hold(view, ip, node) {
        return None;
    }

    let failures = failures(view, ip);
    let next = if cause.unserved {
        failures.next_hold()
    } else {
        failures.next_reach()
    };
    (has_failed(view, &failures, node) && view.wall() < next).then(|| {
        format!(
            "{} was assigned the address but did not serve it; it is tried again at {next}",
            node.name
        )
    })
}

/// Whether a node is ready, and either held the address at its last attempt or was repaired
/// recently. An unserved address moves there without back-off, because the failure may be over and
/// the attempt harms no client.
fn can_hold(view: &View<'_>, ip: &FloatingIpSpec, node: &NodeSpec) -> bool {
    let mut attempts = view
        .state
        .history
        .iter()
        .rev()
        .filter(|made| made.ip == ip.name && made.token.is_some());

    let is_held = |step: &StepRecord| {
        step.step == Step::Observe && matches!(step.finished, Some((_, StepResult::Done)))
    };
    let held = attempts
        .find(|made| made.target == node.id)
        .is_some_and(|made| made.steps.iter().any(is_held));
    let repaired = view
        .leader_term
        .reports
        .repaired
        .get(&node.id)
        .is_some_and(|at| view.now.since(*at) < view.timing.takeover_limit());
    (held || repaired) && rules::unready(view, ip, node).is_none()
}

/// Skips an incarnation that lost the address because it receives no responses from the leader. It
/// would lose the address again, even though its reports arrive.
fn misses_grants(
    view: &View<'_>,
    owner: Option<&Owner>,
    reason: Reason,
    node: &NodeSpec,
) -> Option<String> {
    let owner = owner.filter(|owner| owner.node == node.id && reason == Reason::OwnerSilent)?;
    let report = view.contact(node.id).heard()?;
    (report.incarnation == owner.incarnation)
        .then(|| format!("{} receives no lease grants from the leader", node.name))
}

fn kind_of(reason: Reason, same_node: bool) -> OperationKind {
    match reason {
        Reason::NoOwner => OperationKind::Placement,
        Reason::Recovery => OperationKind::Forced,
        Reason::Preference => OperationKind::Failback,
        // Returning an address to the same node is not a failover, so the pause and the breaker do
        // not apply.
        _ if same_node => OperationKind::Placement,
        _ => OperationKind::Failover,
    }
}

/// Evaluates a node as the target of a move. Returns `None` if its incarnation is not recorded.
pub(crate) fn candidate(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    node: &NodeSpec,
    kind: OperationKind,
    urgency: MoveUrgency,
    overrides: &[SafetyRule],
) -> Option<Candidate> {
    Some(Candidate {
        node: node.id,
        incarnation: view.state.nodes.get(&node.id)?.incarnation,
        site: node.site.clone(),
        kind,
        rules: rules::evaluate(view, ip, node, kind, urgency, overrides),
    })
}
