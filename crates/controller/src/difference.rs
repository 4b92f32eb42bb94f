//! Only a difference moves an address from a running owner: one of its legs is broken, and another candidate is better.

use crate::legs::{self, BrokenLeg, Evidence, Observers, Symptom};
use crate::report::PathFault;
use crate::view::View;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, DisabledRule, DisabledRules, Format, NodeId, Owner, Reason, Token};

/// Time for which a local, certain fault must last. A carrier may flap for less.
const CERTAIN_DELAY: Duration = Duration::from_secs(1);
/// Time within which all hosts notice that their common gateway is silent.
const GATEWAY_DELAY: Duration = Duration::from_secs(9);
/// Time for which a routed address must be silent before it moves to a candidate that no observer has reached.
const ROUTED_SILENCE: Duration = Duration::from_mins(1);
/// Minimum time between moves of a routed address for failing probes, because each move needs provider calls.
const ROUTED_PAUSE: Duration = Duration::from_hours(1);

/// A broken leg of the owner, with the candidates that are better.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) leg: BrokenLeg,
    pub(crate) better: Vec<NodeId>,
}

/// The start of each difference that has lasted without a break, for the owner with this token.
#[derive(Debug, Clone)]
pub(crate) struct DifferenceTimers {
    token: Token,
    since: BTreeMap<Evidence, BootTime>,
}

/// Returns the differences that exist now.
fn current(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Vec<Difference> {
    let rules = DisabledRules::for_thread();
    let is_held = view.observed(owner.node, &ip.name).is_some_and(|seen| seen.held == Some(owner.token));
    if view.state.format < Format::AVAILABILITY || owner.revoked || !is_held {
        return Vec::new();
    }
    let may_move = |leg: &BrokenLeg| match leg.evidence {
        Evidence::Probes(..) => !rules.has(DisabledRule::SilenceMovesNothing) && !is_rate_limited(view, ip),
        Evidence::Unable => !rules.has(DisabledRule::UnableOwnerStays),
        Evidence::Path(_) | Evidence::Upstreams => true,
    };
    let differences = legs::broken(view, ip, owner.node).into_iter().filter(may_move).map(|leg| {
        let is_better = |node: &NodeId| legs::is_better(view, ip, owner.node, *node, leg.evidence);
        Difference { better: legs::others(view, ip, owner.node).filter(is_better).collect(), leg }
    });
    differences.filter(|difference| !difference.better.is_empty()).collect()
}

/// Whether a routed address has lately left a running owner.
fn is_rate_limited(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    let moves =
        view.state.history.iter().filter(|made| made.ip == ip.name && made.reason == Reason::Unreachable);
    let mut ends = moves.filter_map(|made| made.ended);
    ip.provider.is_routed() && ends.any(|(at, _)| view.wall().since(at) < ROUTED_PAUSE)
}

/// Returns the timers of an address after a report; `None` if there is no difference.
pub(crate) fn timers(view: &View<'_>, ip: &FloatingIpSpec) -> Option<DifferenceTimers> {
    let owner = view.owner(&ip.name)?;
    let start = |found: Difference| {
        (found.leg.evidence, since(view, ip, owner, found.leg.evidence).unwrap_or(view.now))
    };
    let since: BTreeMap<_, _> = current(view, ip, owner).into_iter().map(start).collect();
    (!since.is_empty()).then_some(DifferenceTimers { token: owner.token, since })
}

fn since(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner, evidence: Evidence) -> Option<BootTime> {
    let timers = view.leader_term.differences.get(&ip.name).filter(|timers| timers.token == owner.token)?;
    timers.since.get(&evidence).copied()
}

/// Returns the time for which a difference must last.
fn delay(view: &View<'_>, ip: &FloatingIpSpec, evidence: Evidence) -> Duration {
    let (detection, is_routed) = (view.timing.detection_time(), ip.provider.is_routed());
    match evidence {
        _ if DisabledRules::for_thread().has(DisabledRule::DifferenceActsAtOnce) => Duration::ZERO,
        Evidence::Path(PathFault::NoCarrier | PathFault::LostRoute | PathFault::NoRoute) if !is_routed => {
            CERTAIN_DELAY
        }
        Evidence::Path(PathFault::GatewaySilent) => detection.max(GATEWAY_DELAY),
        // Nodes notice the loss or the return of all upstreams at different times.
        Evidence::Upstreams => detection.max(view.index.probe_round()),
        Evidence::Probes(Symptom::Silence, Observers::Majority) if is_routed => ROUTED_SILENCE,
        // Probes have already failed for seconds when an observer reports a loss.
        Evidence::Probes(Symptom::Loss, _) => detection / 3 * 2,
        Evidence::Path(_) | Evidence::Unable | Evidence::Probes(..) => detection,
    }
}

/// Returns a difference that has lasted long enough, and its start.
///
/// The owner and the candidate must both have reported after that time. An older report may predate a repair of the
/// owner, or the same fault at the candidate.
pub(crate) fn due(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<(Difference, BootTime)> {
    view.leader_term.differences.get(&ip.name)?;
    current(view, ip, owner).into_iter().find_map(|mut found| {
        let since = since(view, ip, owner, found.leg.evidence)?;
        let end = since + delay(view, ip, found.leg.evidence);
        let has_confirmed = |node: NodeId| view.leader_term.report(node).is_some_and(|(at, _)| at >= end);
        found.better.retain(|node| has_confirmed(*node));
        (has_confirmed(owner.node) && !found.better.is_empty()).then_some((found, since))
    })
}

/// Whether a difference is being timed. A new leader would restart its timer.
pub(crate) fn is_timing(view: &View<'_>) -> bool {
    view.leader_term.differences.iter().any(|(ip, timers)| {
        let Some(ip) = view.ip(ip) else { return false };
        let end = |(evidence, since): (&Evidence, &BootTime)| {
            *since + delay(view, ip, *evidence) + view.timing.lease
        };
        timers.since.iter().map(end).any(|end| view.now < end)
    })
}
