//! Placement: decides which node should own an address, and why a move should begin.
//!
//! A *drawback* is a fault that another candidate does not share. An *absent* node can take no
//! address, and an *unprepared* one is not ready or lags behind the state. An *unfit* node is
//! either, or has a drawback.

use super::crash_loop;
use super::difference::{self, Difference};
use super::names;
use super::owner_state::{self, OwnerState, has_successor};
use super::results;
use super::rule_result::RuleResult;
use super::rules::{self, MoveUrgency};
use super::wait_reason::WaitReason;
use crate::evidence::grade::{self, Evidence, Grade, Impact};
use crate::evidence::site_health;
use crate::evidence::view::View;
use crate::evidence::voters::{VoterCount, VoterFault};
use crate::feedback::notice::Decision;
use crate::lease::messages::ReleaseSource;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::released_text;
use twinsite_model::spec::{Failback, FloatingIpSpec, NodeSpec};
use twinsite_model::{
    BootTime, Command, DisabledRule, FailedOwners, Format, Incarnation, NodeId, OperationKind,
    Owner, Reason, SafetyRule, SiteName, Step, StepRecord, StepResult,
};

/// Time for which non-urgent moves are suppressed after an operator aborted a move.
pub(crate) const RETRY_DELAY_AFTER_ABORT: Duration = Duration::from_mins(10);

/// Maximum time that a service manager takes to restart a node after a crash.
pub(crate) const RESTART_WAIT: Duration = Duration::from_secs(10);

/// A reason to move, with its evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cause {
    pub(crate) reason: Reason,
    pub(crate) evidence: Vec<String>,
    /// Whether the address is unserved, or soon will be.
    pub(crate) unserved: bool,
    /// The fault of a running owner, with the only candidates that may replace it.
    difference: Option<Difference>,
}

impl Cause {
    /// A reason to move an unserved address.
    fn unserved(reason: Reason, line: String) -> Self {
        Self {
            reason,
            evidence: vec![line],
            unserved: true,
            difference: None,
        }
    }

    /// A reason to move an address from an owner that serves.
    fn served(reason: Reason, line: String) -> Self {
        Self {
            reason,
            evidence: vec![line],
            unserved: false,
            difference: None,
        }
    }

    /// Whether the address, or one of its ports or routes, serves no client.
    fn is_outage(&self) -> bool {
        let impact = self.difference.as_ref().map(|found| found.flaw.impact);
        self.unserved
            || impact.is_some_and(|impact| impact.is_outage() || impact == Impact::RouteDown)
    }
}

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

/// A move to begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProposedMove {
    pub(crate) cause: Cause,
    pub(crate) target: Candidate,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BlockedMove {
    pub(crate) cause: Cause,
    /// The rule results for the best candidate; empty if there is none.
    pub(crate) rules: Vec<RuleResult>,
    /// Reasons why the other nodes are not candidates.
    pub(crate) unfit: Vec<String>,
}

/// Placement decision for an address without a running move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PlacementDecision {
    /// No move is needed. Without new input, that stays so until this time.
    Stay { until: BootTime },
    /// A move is needed, but the leader waits, at most until this time.
    Wait { reason: WaitReason, until: BootTime },
    /// Begin this move.
    Move(Box<ProposedMove>),
    /// A move is needed, but not possible.
    Blocked(Box<BlockedMove>),
}

/// Whether an address needs a move.
enum MoveNeed {
    Now(Cause),
    /// No reason to move can arise before this time without new input.
    NotBefore(BootTime),
}

/// Result of the search for a target.
enum TargetChoice {
    Found(Candidate),
    /// No node passes. The fields are those of [`BlockedMove`].
    Missing {
        rules: Vec<RuleResult>,
        unfit: Vec<String>,
    },
}

/// Preferences for ranking the candidates.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Preference<'a> {
    /// The site to stay at.
    pub(crate) near: Option<&'a SiteName>,
    /// The node that comes first among equally able nodes, regardless of its site.
    pub(crate) first: Option<NodeId>,
    /// The owner, if its process has restarted.
    pub(crate) restarted: Option<NodeId>,
    /// The node that comes after the others, except those with a fault that weighs more in `Rank`.
    pub(crate) last: Option<NodeId>,
    /// The node whose whole host may be lost. The upstreams on that host count as unhealthy.
    pub(crate) lost_host: Option<NodeId>,
    /// A program version that crashes its nodes. Nodes with other versions come first.
    pub(crate) fatal_version: Option<&'a str>,
}

/// The rank of a candidate. The fields are compared in this order, and the lowest rank is the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each one is an independent criterion"
)]
struct Rank {
    /// The grade of a fault that another candidate does not share.
    drawback: Option<Reverse<Grade>>,
    /// It had the address, and did not serve it.
    has_failed: bool,
    is_unprepared: bool,
    runs_fatal_version: bool,
    is_last_choice: bool,
    /// The last move to it did not bring the clients there, or its rehearsal has failed.
    has_failed_move: bool,
    /// Its site has fewer healthy upstreams than the policy demands.
    is_at_unhealthy_site: bool,
    /// It does not reach the session store, although another node does.
    lacks_store: bool,
    /// It reports a lesser fault, such as a wrong clock, or it is no sound voter.
    is_degraded: bool,
    is_not_first_choice: bool,
    /// After a failure the other site is next, because the fault may affect the whole site.
    is_at_failed_site: bool,
    is_at_other_site: bool,
    /// The position of its site in the address's `sites`.
    site_position: usize,
    id: NodeId,
}

/// Decides the placement of an address without a running move.
pub(crate) fn decide(view: &View<'_>, ip: &FloatingIpSpec) -> PlacementDecision {
    let wait = |reason, until| PlacementDecision::Wait { reason, until };

    let owner = view.owner(&ip.name);
    let mut cause = match move_need(view, ip, owner) {
        MoveNeed::Now(cause) => cause,
        MoveNeed::NotBefore(until) => return PlacementDecision::Stay { until },
    };

    // A new leader waits for every candidate's report. It skips the wait if the owner has stopped
    // and runs again: a candidate that was silent for that whole restart is probably down.
    let is_replaced = cause.reason == Reason::OwnerStopped
        && owner.is_some_and(|owner| has_successor(view, owner));
    if !is_replaced && let Some(until) = view.awaits_first_reports(view.spec.candidates(ip)) {
        return wait(WaitReason::FirstReports, until);
    }

    // The leader does not repeat a move that an operator has just aborted, unless clients are not
    // served.
    if !cause.is_outage()
        && let Some(aborted_at) = view.leader_term.placement.aborted_at.get(&ip.name)
        && view.now < *aborted_at + RETRY_DELAY_AFTER_ABORT
    {
        return wait(
            WaitReason::RecentAbort,
            *aborted_at + RETRY_DELAY_AFTER_ABORT,
        );
    }

    // If one program version crashes each owner in turn, wait for a missing voter with another
    // version.
    if cause.unserved
        && let Some(owner) = owner
        && let Some(until) = crash_loop::waits_until(view, ip, owner, cause.reason)
    {
        return wait(WaitReason::OtherVersion, until);
    }

    let return_deadline = owner.and_then(|it| names::return_deadline(view, ip, it, cause.reason));
    if let Some(until) = return_deadline
        && !owner.is_some_and(|owner| has_successor(view, owner))
    {
        return wait(WaitReason::OwnerReturn, until);
    }

    // A name also returns to an owner that was restarted on purpose.
    if is_replaced
        && ip.is_name()
        && let Some(owner) = owner
        && !has_reloaded(view, ip, owner)
    {
        let line = format!("{} has restarted", view.name(owner.node));
        cause = Cause::unserved(Reason::OwnerRestarted, line);
    }

    // A restart needs no call to the provider, so it is quicker than the move of a routed address.
    let has_crashed = cause.reason == Reason::OwnerReleased;
    if has_crashed
        && ip.provider.is_routed()
        && let Some(owner) = owner
    {
        if has_successor(view, owner) {
            let line = format!("{} has crashed, and runs again", view.name(owner.node));
            // With this reason, `preference_for` prefers the owner's node instead of avoiding it.
            cause = Cause::unserved(Reason::OwnerRestarted, line);
        } else if let Some(until) = restart_deadline(view, ip, owner) {
            return wait(WaitReason::OwnerRestart, until);
        }
    }

    let target = match choose(view, ip, owner, &cause) {
        TargetChoice::Found(target) => target,
        TargetChoice::Missing { rules, unfit } => {
            // During a reload, no target is expected until the successor is prepared.
            if let Some(until) = owner.and_then(|owner| reload_deadline(view, ip, owner)) {
                return wait(WaitReason::OwnerReload, until);
            }
            return PlacementDecision::Blocked(Box::new(BlockedMove {
                cause,
                rules,
                unfit,
            }));
        }
    };

    // A process that has just started may report faults that are over a moment later.
    if let Some(until) = return_deadline
        && owner.is_some_and(|owner| owner.node != target.node)
    {
        return wait(WaitReason::OwnerReturn, until);
    }

    // A process that has given up its token at once gets the next token only after a delay.
    if let Some(until) = retry_at(view, owner, &cause, target.node) {
        return wait(WaitReason::RetryDelay, until);
    }
    // Nodes that have just started get time to probe their upstreams.
    if awaits_probes(view, ip, &target) {
        return wait(WaitReason::FirstProbes, view.ready_at());
    }

    PlacementDecision::Move(Box::new(ProposedMove { cause, target }))
}

/// Returns the time before which a process gets no further token, because it has given up its last
/// one immediately. It does so while it starts a driver or stops, and would otherwise get hundreds
/// in a second.
fn retry_at(
    view: &View<'_>,
    owner: Option<&Owner>,
    cause: &Cause,
    target: NodeId,
) -> Option<BootTime> {
    let owner = owner.filter(|owner| {
        owner.node == target && cause.reason == Reason::OwnerStopped && !has_successor(view, owner)
    })?;
    let left = (view.timing.lease / 6).saturating_sub(view.wall().since(owner.since));
    (!left.is_zero()).then(|| view.now + left)
}

/// Whether the move waits for nodes that may have started with the cluster and have not probed
/// their upstreams yet.
///
/// The first placement waits for all of them. Otherwise the fastest node would get the address, and
/// not the preferred site.
fn awaits_probes(view: &View<'_>, ip: &FloatingIpSpec, target: &Candidate) -> bool {
    let is_starting = |node: &NodeSpec| {
        view.contact(node.id)
            .heard()
            .is_some_and(|report| report.not_ready.is_some())
    };
    let is_unready = |node: &NodeSpec| {
        is_starting(node)
            || grade::drawback(view, ip, node.id).is_some_and(|found| {
                matches!(found.evidence, Evidence::Upstreams | Evidence::Route)
            })
    };
    let is_first = is_first_placement(view, ip) && view.owner(&ip.name).is_none();
    let lacks_verdicts = view.state.verdicts.len() < view.spec.upstreams.len();
    let is_founding = is_first && (lacks_verdicts || view.spec.candidates(ip).any(is_unready));
    view.now < view.ready_at() && (is_founding || view.node(target.node).is_some_and(is_starting))
}

/// Whether no address has moved since the founding or the recovery. Another address does not count
/// if it is a spare, or a second entrance, which may have fewer candidates to wait for.
fn is_first_placement(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    view.state.history.iter().all(|made| {
        made.ip != ip.name
            && view
                .ip(&made.ip)
                .is_some_and(|other| other.joins.is_some() || other.is_spare())
    })
}

/// Returns the time until which a routed address waits for the restart of its crashed owner, if
/// that is still to come.
fn restart_deadline(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<BootTime> {
    let leases = &view.leader_term.lease_manager;
    let until = leases.last_grant(&ip.name, owner.token)? + RESTART_WAIT;
    (view.now < until).then_some(until)
}

/// Returns the time until which an address may wait for the successor of its reloading owner, if
/// that is still to come.
fn reload_deadline(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<BootTime> {
    let term = view.leader_term;
    let leases = &view.leader_term.lease_manager;
    let until = leases
        .last_grant(&ip.name, owner.token)
        .unwrap_or(term.elected_at)
        + view.timing.lease
        + RESTART_WAIT;
    (has_reloaded(view, ip, owner) && view.now < until).then_some(until)
}

/// Whether an owner has released an address in order to replace its process.
fn has_reloaded(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> bool {
    let leases = &view.leader_term.lease_manager;
    leases.released_by(&ip.name, owner) == Some(ReleaseSource::ReloadingHolder)
}

/// Finds the most urgent reason to move an address.
fn move_need(view: &View<'_>, ip: &FloatingIpSpec, owner: Option<&Owner>) -> MoveNeed {
    let Some(owner) = owner else {
        let is_recovered = view.state.generation.0 > 1 && is_first_placement(view, ip);
        let reason = if is_recovered {
            Reason::Recovery
        } else {
            Reason::NoOwner
        };
        let line = "nobody owns the address".to_owned();
        return MoveNeed::Now(Cause::unserved(reason, line));
    };

    let silent_at = match owner_state::of(view, ip, owner) {
        OwnerState::Gone(loss) => {
            return MoveNeed::Now(Cause::unserved(loss.reason, loss.evidence));
        }
        OwnerState::Alive { silent_at } => silent_at,
    };

    let cause = owner_ineligible(view, ip, owner)
        .or_else(|| broken_owner(view, ip, owner))
        .or_else(|| failback(view, ip, owner));
    if let Some(cause) = cause {
        return MoveNeed::Now(cause);
    }

    match view.leader_term.placement.unattached.get(&ip.name) {
        Some((_, since)) => MoveNeed::NotBefore(silent_at.min(*since + unattached_limit(view))),
        None => MoveNeed::NotBefore(silent_at),
    }
}

/// Time for which an owner may have a lease without holding the address before it is replaced.
pub(crate) fn unattached_limit(view: &View<'_>) -> Duration {
    5 * view.timing.lease
}

fn owner_ineligible(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<Cause> {
    let name = view.name(owner.node);
    if !view.spec.is_candidate(ip, owner.node) {
        let line = format!("the specification does not let {name} own the address");
        return Some(Cause::served(Reason::OwnerIneligible, line));
    }

    let (_, since) = view.leader_term.placement.unattached.get(&ip.name)?;
    (view.now >= *since + unattached_limit(view)).then(|| {
        Cause::unserved(
            Reason::OwnerIneligible,
            format!("{name} holds the lease and not the address"),
        )
    })
}

/// Returns a cause if the owner has been worse than another candidate for long enough.
fn broken_owner(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<Cause> {
    let difference = difference::due(view, ip)?;
    let is_from_observers = difference.flaw.evidence.is_from_observers();

    let name = view.name(owner.node);
    let why = &difference.flaw.why;
    let mut cause = match difference.flaw.evidence {
        Evidence::Site => Cause::served(Reason::SiteUnhealthy, why.clone()),
        _ => Cause::served(
            Reason::Unreachable,
            format!("{name} holds the address and cannot serve it: {why}"),
        ),
    };
    if is_from_observers {
        cause.evidence.push(released_text::ATTEMPT.to_owned());
    }

    Some(Cause {
        difference: Some(difference),
        ..cause
    })
}

/// Returns the cause for a move back to the address's first site, once that site has been fully
/// healthy for the configured time. This uses the wall clock, because safety does not depend on it.
fn failback(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<Cause> {
    let Failback::After(stable) = ip.failback else {
        return None;
    };

    let preferred = *view.spec.owner_sites(ip).first()?;
    if view.site_of(owner.node)? == preferred {
        return None;
    }

    let long_ago = |since| view.wall().since(since) >= stable.0;

    // The owner, the site's verdicts and the run of one fit node there must all be that old. So the
    // address does not return to a site that keeps failing.
    if !long_ago(owner.since) {
        return None;
    }

    let health = view.health(preferred);
    let well = health.healthy == health.upstreams && long_ago(health.changed);
    let mut nodes = view
        .spec
        .nodes
        .iter()
        .filter(|node| node.site == *preferred && node.kind.may_own());
    let node_well = nodes.any(|node| {
        rules::unfit(view, ip, node).is_none()
            && view
                .state
                .nodes
                .get(&node.id)
                .is_some_and(|incarnation| long_ago(incarnation.since))
    });

    (well && node_well).then(|| {
        Cause::served(
            Reason::Preference,
            format!("the preferred site {preferred} has been well for {stable}"),
        )
    })
}

/// Returns the nodes that may own the address, best first.
///
/// A drawback ranks a node behind the others. The rules decide whether it forbids a move.
pub(crate) fn ranked<'a>(
    view: &View<'a>,
    ip: &FloatingIpSpec,
    preference: Preference<'_>,
) -> Vec<&'a NodeSpec> {
    let sites = view.spec.owner_sites(ip);
    let failures = failures(view, ip);
    let failed = |node: &&NodeSpec| has_failed(view, &failures, node);
    let failed_sites: BTreeSet<_> = view
        .spec
        .nodes
        .iter()
        .filter(failed)
        .map(|node| &node.site)
        .collect();

    let version = |node: &NodeSpec| {
        view.state
            .nodes
            .get(&node.id)
            .map(|recorded| recorded.version.as_str())
    };

    // The verdicts on a lost host's upstreams come after the failover, and would cause another.
    let lost_host = preference.lost_host.and_then(|node| view.node(node));
    let lost_upstreams = lost_host.map_or(0, |node| site_health::healthy_on_host(view, node));
    let healthy_at = |site: &SiteName| {
        let healthy = view.health(site).healthy;
        if lost_host.is_some_and(|node| node.site == *site) {
            healthy.saturating_sub(lost_upstreams)
        } else {
            healthy
        }
    };

    let unsound = VoterCount::of(view, view.leader).unsound;
    let rank = |node: &NodeSpec| {
        // A restarted owner needs no call to the provider. It is prepared sooner than a route
        // changes, and its crash may be the only reason why probes, or the move to it, have failed.
        let keeps_route = ip.provider.is_routed() && preference.restarted == Some(node.id);
        let drawback = grade::drawback(view, ip, node.id);
        let drawback = drawback.filter(|it| !keeps_route || !it.evidence.is_from_observers());
        let voter_fault = unsound.get(&node.id);
        let is_unsound = voter_fault.is_some_and(|it| !keeps_route || *it != VoterFault::Lagging);

        Some(Rank {
            site_position: sites.iter().position(|site| **site == node.site)?,
            drawback: drawback.map(|found| Reverse(found.grade)),
            has_failed: failed(&node),
            is_unprepared: !keeps_route && rules::unprepared(view, node).is_some(),
            runs_fatal_version: preference.fatal_version.is_some()
                && preference.fatal_version == version(node),
            is_last_choice: preference.last == Some(node.id),
            has_failed_move: !keeps_route && results::known_failure(view, ip, node.id).is_some(),
            is_at_unhealthy_site: healthy_at(&node.site) < view.healthy_min(),
            lacks_store: rules::lacks_store(view, node),
            is_degraded: rules::is_degraded(view, node) || is_unsound,
            is_not_first_choice: preference.first != Some(node.id),
            is_at_failed_site: failed_sites.contains(&node.site),
            is_at_other_site: preference.near.is_some_and(|near| *near != node.site),
            id: node.id,
        })
    };

    // An address may name its only node. `rank` also drops the nodes outside the address's sites.
    let is_named = |node: &NodeSpec| ip.node.as_ref().is_none_or(|name| *name == node.name);
    let owners = view
        .spec
        .nodes
        .iter()
        .filter(|node| node.kind.may_own() && is_named(node));
    let mut ranked: Vec<_> = owners
        .filter_map(|node| Some((rank(node)?, node)))
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, node)| node).collect()
}

/// Returns the other candidates in the order in which they would replace a silent owner.
pub(crate) fn standbys<'a>(view: &View<'a>, ip: &FloatingIpSpec) -> Vec<&'a NodeSpec> {
    let owner = view.owner(&ip.name).map(|owner| owner.node);
    let preference = Preference {
        near: owner.and_then(|owner| view.site_of(owner)),
        lost_host: owner,
        ..Preference::default()
    };

    let mut nodes = ranked(view, ip, preference);
    nodes.retain(|node| Some(node.id) != owner);
    nodes
}

/// Returns the failed owners. This includes the current owner if it is gone without having served,
/// which the state records only with the next move.
fn failures(view: &View<'_>, ip: &FloatingIpSpec) -> FailedOwners {
    let Some(entry) = view.state.floating_ips.get(&ip.name) else {
        return FailedOwners::default();
    };

    let mut failures = entry.failed_owners.clone();
    let gone = |owner: &&Owner| {
        owner_state::of(view, ip, owner).is_gone()
            && !view.state.has_served(&ip.name, owner, view.wall())
    };
    if let Some(owner) = entry.owner.as_ref().filter(gone)
        && !failures.contains(owner.node, owner.incarnation)
    {
        failures.add(owner, owner.since.max(failures.last));
    }

    failures
}

/// Whether the current incarnation of a node is among the failed owners.
fn has_failed(view: &View<'_>, failures: &FailedOwners, node: &NodeSpec) -> bool {
    let recorded = view
        .state
        .nodes
        .get(&node.id)
        .map(|recorded| recorded.incarnation);
    let has_failed = recorded.is_some_and(|recorded| failures.contains(node.id, recorded));
    DisabledRule::FailedOwnersForgotten.hook(has_failed, false)
}

/// Finds the best node that remedies the cause and passes all safety rules. Without one, returns
/// the rule results of the best forbidden node, and the reasons against the unfit nodes.
fn choose(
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
    if ip.provider.is_routed() {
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

impl ProposedMove {
    /// Returns the decision for the notice to operators.
    pub(crate) fn decision(&self, ip: &FloatingIpSpec, owner: Option<&Owner>) -> Decision {
        Decision {
            ip: ip.name.clone(),
            kind: self.target.kind,
            reason: self.cause.reason,
            from: owner.map(|owner| owner.token),
            target: self.target.node,
            evidence: self.cause.evidence.clone(),
        }
    }

    /// Returns the command that begins the move.
    pub(crate) fn command(
        &self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        owner: Option<&Owner>,
        overrides: Vec<SafetyRule>,
    ) -> Command {
        Command::BeginOperation {
            ip: ip.name.clone(),
            kind: self.target.kind,
            reason: self.cause.reason,
            evidence: self.cause.evidence.clone(),
            from: owner.map(|owner| owner.token),
            target: self.target.node,
            target_incarnation: self.target.incarnation,
            overrides,
            detection: owner
                .and_then(|owner| self.detection(view, ip, owner))
                .unwrap_or_default(),
        }
    }

    /// Returns for how long the address has been unserved; `None` if it is served, or its owner has
    /// reported its end.
    fn detection(&self, view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<Duration> {
        // Older formats cannot store this time.
        if view.state.format < Format::RECORDS {
            return None;
        }

        if let Some(found) = &self.cause.difference {
            if !found.flaw.impact.is_outage() {
                return None;
            }
            return found.lasted(view, ip, self.target.node);
        }

        let renewed = view
            .leader_term
            .lease_manager
            .last_grant(&ip.name, owner.token);
        match (self.cause.reason, renewed) {
            (Reason::OwnerSilent | Reason::OwnerRestarted, Some(renewed)) => {
                Some(view.now.since(renewed))
            }
            // The former leader fell silent too. Its successor needed an election, and then waited
            // for the lease.
            (Reason::OwnerSilent, None) => Some(view.timing.election_max + view.timing.wait()),
            _ => None,
        }
    }
}
