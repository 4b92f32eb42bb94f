//! The safety rules that guard every move. See `docs/guides/moves.md`.
//!
//! The function of each rule returns whether the move may begin, and a reason for operators.

use super::provider_calls::Route;
use super::rule_result::RuleResult;
use super::{breaker, provider_calls, results};
use crate::evidence::contact::Contact;
use crate::evidence::view::View;
use crate::evidence::{grade, routes};
use crate::redis;
use crate::report::{FaultKind, StoreView};
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{DisabledRule, OperationKind, Reason, SafetyRule};

/// Urgency and origin of the move that the rules evaluate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MoveUrgency {
    /// Whether the controller decided the move, rather than an operator.
    pub(crate) automatic: bool,
    /// Whether the address is unserved. Precautionary rules then only rank the candidates: a bad
    /// owner beats none.
    pub(crate) unserved: bool,
    /// Why the address moves.
    pub(crate) reason: Reason,
}

/// Evaluates every rule for a move of this kind to this node.
pub(crate) fn evaluate(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    target: &NodeSpec,
    kind: OperationKind,
    urgency: MoveUrgency,
    overrides: &[SafetyRule],
) -> Vec<RuleResult> {
    let answer = |rule| match rule {
        SafetyRule::TargetHealthy => target_healthy(view, ip, target, urgency),
        SafetyRule::TargetReachesStore
            if kind.drains() && !urgency.unserved && redis::logins_are_unavailable(view) =>
        {
            (false, NO_LOGINS.to_owned())
        }
        SafetyRule::TargetReachesStore => target_reaches_store(view, target, urgency),
        SafetyRule::TargetReady => target_ready(view, ip, target, urgency),
        SafetyRule::NotPaused => not_paused(view, kind, urgency),
        SafetyRule::BreakerClosed => breaker_closed(view, ip, kind, urgency),
        SafetyRule::ProviderReady => provider_ready(view, ip, target, urgency),
    };

    let result = |rule| {
        let (satisfied, detail) = answer(rule);
        RuleResult {
            rule,
            satisfied,
            overridden: !satisfied && overrides.contains(&rule),
            detail,
        }
    };
    SafetyRule::ALL.into_iter().map(result).collect()
}

const NO_LOGINS: &str = "the Redis of the logins does not respond, so every participant who \
     reconnects would be thrown out; repair Redis first";
/// Suffix for a result that does not block the move, because the address is unserved.
const UNSERVED_SUFFIX: &str = "; allowed because the address is currently unserved";

fn target_healthy(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    target: &NodeSpec,
    urgency: MoveUrgency,
) -> (bool, String) {
    let site = &target.site;
    let healthy = view.health(site).healthy;
    let wanted = view.healthy_min();
    let found = format!("site {site} has {healthy} healthy upstreams; {wanted} are needed");
    if healthy >= wanted {
        return (true, found);
    }

    if are_probes_misleading(view, ip, target) {
        return (
            true,
            found + "; allowed because the probes fail at every site, and no route is down",
        );
    }

    let is_exempt = DisabledRule::UnhealthySiteNeverOwns.hook(urgency.unserved, false);
    if is_exempt {
        (true, found + UNSERVED_SUFFIX)
    } else {
        (false, found)
    }
}

/// Whether the probes fail at every site without showing that the target would fail any client.
fn are_probes_misleading(view: &View<'_>, ip: &FloatingIpSpec, target: &NodeSpec) -> bool {
    let Some(routes) = routes::at(view, &ip.name, target.id) else {
        return false;
    };

    let fail_everywhere = view.health(&target.site).all_bad()
        && view
            .spec
            .sites
            .iter()
            .all(|site| view.health(&site.name).healthy == 0);
    fail_everywhere
        && routes
            .troubled
            .iter()
            .all(|(_, state)| state.fault().is_none())
}

fn target_ready(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    target: &NodeSpec,
    urgency: MoveUrgency,
) -> (bool, String) {
    if let Some(why) = absent(view, target) {
        return (false, why);
    }
    match unready(view, ip, target) {
        Some(why) if urgency.unserved => (true, why + UNSERVED_SUFFIX),
        Some(why) => (false, why),
        None => {
            let failure = results::known_failure(view, ip, target.id);
            let doubt = failure
                .map(|why| format!(", but {why}"))
                .unwrap_or_default();
            (true, format!("{} reports and is ready{doubt}", target.name))
        }
    }
}

/// Whether a node does not reach the session store although another node does.
pub(crate) fn lacks_store(view: &View<'_>, target: &NodeSpec) -> bool {
    let store = |node: &NodeSpec| view.contact(node.id).heard().map(|report| &report.store);
    matches!(store(target), Some(StoreView::Unreachable { .. }))
        && view
            .spec
            .nodes
            .iter()
            .any(|node| store(node) == Some(&StoreView::Reachable))
}

/// Whether a node has a lesser fault. Failing requests and overload do not count, because only a
/// node with clients can have them. The same holds for a close call of the timing. Neither does the
/// history of another node count, nor a fault of the relay, which new connections do not use.
pub(crate) fn is_degraded(view: &View<'_>, node: &NodeSpec) -> bool {
    let report = view.contact(node.id).heard();
    report.is_some_and(|report| {
        report.faults.keys().any(|kind| {
            !matches!(
                kind,
                FaultKind::Requests
                    | FaultKind::Overload
                    | FaultKind::Timing
                    | FaultKind::History
                    | FaultKind::Relay
            )
        })
    })
}

fn target_reaches_store(
    view: &View<'_>,
    target: &NodeSpec,
    urgency: MoveUrgency,
) -> (bool, String) {
    let store = |node: &NodeSpec| view.contact(node.id).heard().map(|report| &report.store);
    match store(target) {
        Some(StoreView::Embedded) => (true, "the session store is embedded".to_owned()),
        Some(StoreView::Reachable) => (true, format!("{} reaches the session store", target.name)),
        Some(StoreView::Unreachable { detail }) => {
            if lacks_store(view, target) {
                let found = format!("{} does not reach the session store: {detail}", target.name);
                if urgency.unserved {
                    (true, found + UNSERVED_SUFFIX)
                } else {
                    (false, found)
                }
            } else {
                (
                    true,
                    "no node reaches the session store, so the store itself is down".to_owned(),
                )
            }
        }
        None => (false, format!("{} is not heard", target.name)),
    }
}

/// Returns the reason why a node should not take an address now.
pub(crate) fn unfit(view: &View<'_>, ip: &FloatingIpSpec, node: &NodeSpec) -> Option<String> {
    absent(view, node).or_else(|| unready(view, ip, node))
}

/// Returns the reason why a node cannot be given any address now.
pub(crate) fn absent(view: &View<'_>, node: &NodeSpec) -> Option<String> {
    let name = &node.name;
    if !node.kind.may_own() {
        return Some(format!("{name} may not own addresses"));
    }
    let used = view.state.format;
    if let Some((_, report)) = view
        .leader_term
        .reports
        .latest(node.id)
        .filter(|(_, report)| report.format_max < used)
    {
        let reads = report.format_max.0;
        return Some(format!(
            "{name} reads format {reads} at most, and the cluster uses {}: upgrade it",
            used.0
        ));
    }

    match view.contact(node.id) {
        Contact::Heard(report) => report.draining.then(|| format!("{name} is being emptied")),
        Contact::Awaited { .. } => Some(format!("{name} has not reported to the new leader yet")),
        Contact::Silent => Some(format!("{name} is not heard")),
    }
}

/// Returns the reason why a live node would probably not serve this address. Such a node remains
/// the last resort.
pub(crate) fn unready(view: &View<'_>, ip: &FloatingIpSpec, node: &NodeSpec) -> Option<String> {
    unprepared(view, node).or_else(|| {
        Some(format!(
            "{} cannot serve {}: {}",
            node.name,
            ip.name,
            grade::drawback(view, ip, node.id)?.why
        ))
    })
}

/// Returns the reason why a live node would probably not take any address.
pub(crate) fn unprepared(view: &View<'_>, node: &NodeSpec) -> Option<String> {
    let name = &node.name;
    if let Some(why) = &view.contact(node.id).heard()?.not_ready {
        return Some(format!("{name} is not ready: {why}"));
    }
    view.lags(node.id)
        .then(|| format!("{name} reports, but lags behind the agreed state"))
}

fn not_paused(view: &View<'_>, kind: OperationKind, urgency: MoveUrgency) -> (bool, String) {
    match &view.state.pause {
        Some(pause) if view.wall() < pause.until => {
            let detail = format!(
                "paused by {} until {}: {}",
                pause.by,
                pause.until,
                twinsite_diagnostics::one_line(&pause.reason)
            );

            if !urgency.automatic || kind == OperationKind::Placement {
                (true, format!("{detail} (applies to automatic moves only)"))
            } else if urgency.reason == Reason::OwnerStopped {
                (
                    true,
                    format!(
                        "{detail} (does not apply, because the owner released the address cleanly)"
                    ),
                )
            } else {
                (false, detail)
            }
        }
        _ => (true, "not paused".to_owned()),
    }
}

/// After too many failovers, blocks the automatic failovers and failbacks that can wait: those away
/// from an owner that still serves some clients. With a limit of zero, the failover from a lost
/// owner waits too.
fn breaker_closed(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    kind: OperationKind,
    urgency: MoveUrgency,
) -> (bool, String) {
    let policy = &view.spec.policy;
    // The state has the failovers within `failover_window`. Those under way are proposed, and may
    // not be in the state yet.
    let counted = breaker::counted(view.state, policy, view.wall())
        + view.leader_term.proposals.failovers_under_way();
    let detail = format!(
        "{counted} automatic failovers within {}; {} are allowed",
        policy.failover_window, policy.failovers_max
    );
    let open = counted >= policy.failovers_max as usize;
    let is_limited =
        urgency.automatic && matches!(kind, OperationKind::Failover | OperationKind::Failback);
    if !open || !is_limited {
        return (true, detail);
    }

    // A limit of zero is an operator's decision, so it blocks every automatic failover.
    let blocks_all = policy.failovers_max == 0;

    let owner_still_serves = urgency.reason.leaves_living_owner()
        || (urgency.reason == Reason::Unreachable && !urgency.unserved);
    let can_wait = blocks_all || owner_still_serves;
    let can_wait = DisabledRule::LostOwnerWaitsForBreaker.hook(can_wait, true);

    // One loss that moves several addresses counts only once. If another address of this owner has
    // already been counted, this address may follow.
    let owner = view.owner(&ip.name);
    let same_loss =
        owner.is_some_and(|owner| view.state.is_counted(owner, urgency.reason, view.wall()));
    if can_wait && !same_loss {
        (
            false,
            format!("{detail}: `twinsite breaker reset` allows more"),
        )
    } else {
        (
            true,
            format!("{detail}; the limit does not apply to an owner that serves no client"),
        )
    }
}

/// Draining an address that no node can then move at the provider would cause an outage. An
/// unserved address is exempt: its move is committed, and completes as soon as the provider
/// responds.
fn provider_ready(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    target: &NodeSpec,
    urgency: MoveUrgency,
) -> (bool, String) {
    match provider_calls::unmovable(view, ip) {
        // The way back from a failed move needs no call.
        Some(_) if provider_calls::route(view, &ip.name) == Route::To(target.id) => (
            true,
            format!("the provider still routes it to {}", target.name),
        ),
        Some(why) if urgency.unserved => (
            true,
            format!("{why}; allowed because the address is currently unserved"),
        ),
        Some(why) => (false, why),
        None if ip.reach().needs_calls() => (
            true,
            format!("{} responds and can move the address", ip.provider.as_str()),
        ),
        None => (true, "no provider is needed to move it".to_owned()),
    }
}
