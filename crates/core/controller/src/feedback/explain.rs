//! `explain`: the current state of an address, with structured reasons.

use super::explanation::{
    CandidateExplanation, Explanation, Forecast, MoveExplanation, NoMoveReason, OwnerExplanation,
};
use super::prediction;
use crate::evidence::grade::{self, Impact};
use crate::evidence::leader_term::Subject;
use crate::evidence::links::round_trip_limit;
use crate::evidence::proofs;
use crate::evidence::site_health;
use crate::evidence::view::View;
use crate::evidence::voters::{VoterCount, VoterFault};
use crate::moves::placement::{self, BlockedMove, PlacementDecision, Preference};
use crate::moves::results;
use crate::moves::rules::{self, MoveUrgency};
use crate::moves::{difference, journal, provider_calls};
use crate::redis;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::state::failover_stats::MoveTrigger;
use twinsite_model::{
    DisabledRule, FailoverStats, FloatingIpName, NodeId, OperationKind, Owner, Reason,
};

/// Explains one address, or that of a spare. Returns `None` for an unknown address.
pub(crate) fn explain(
    view: &View<'_>,
    me: NodeId,
    leads: bool,
    name: &FloatingIpName,
) -> Option<Explanation> {
    let named = view.ip(name)?;
    let ip = view.spec.rehearsed_by(named).unwrap_or(named);
    let name = &ip.name;
    let moving = moving(view, ip);
    let knows_voters = leads && view.awaits_first_reports(view.voters()).is_none();
    let tolerated = || VoterCount::of(view, me).tolerated_failures();

    Some(Explanation {
        ip: name.clone(),
        by_leader: leads,
        owner: view
            .owner(name)
            .map(|owner| explain_owner(view, leads, ip, owner)),
        quiet: if moving.is_some() {
            overdue_route(view, ip).into_iter().collect()
        } else {
            no_move_reasons(view, leads, ip)
        },
        moving,
        failover: if leads {
            forecast(view, me, ip)
        } else {
            Forecast::Unknown
        },
        candidates: candidates(view, ip),
        proofs: if leads {
            proofs::all(view, ip)
        } else {
            Vec::new()
        },
        tolerated_failures: knows_voters.then(tolerated),
    })
}

fn explain_owner(
    view: &View<'_>,
    leads: bool,
    ip: &FloatingIpSpec,
    owner: &Owner,
) -> OwnerExplanation {
    let running = view.operation(&ip.name);
    let mut operations = running
        .into_iter()
        .chain(view.state.history.iter().rev().map(AsRef::as_ref));
    let made_by = operations
        .find(|operation| operation.ip == ip.name && operation.token == Some(owner.token));
    let node = view.node(owner.node);
    OwnerExplanation {
        node: owner.node,
        name: node.map(|node| node.name.clone()),
        site: node.map(|node| node.site.clone()),
        token: owner.token,
        since: owner.since,
        revoked: owner.revoked,
        made_by: made_by.map(|operation| (operation.id, operation.kind, operation.reason)),
        last_grant_age: view
            .leader_term
            .lease_manager
            .last_grant(&ip.name, owner.token)
            .map(|at| view.now.since(at)),
        heard: leads && !view.contact(owner.node).is_silent(),
    }
}

fn moving(view: &View<'_>, ip: &FloatingIpSpec) -> Option<MoveExplanation> {
    let operation = view.operation(&ip.name)?;
    Some(MoveExplanation {
        operation: operation.id,
        kind: operation.kind,
        reason: operation.reason,
        target: operation.target,
        step: operation.current(),
        waiting_for: journal::next(view, ip, operation).waiting_for,
    })
}

fn overdue_route(view: &View<'_>, ip: &FloatingIpSpec) -> Option<NoMoveReason> {
    let why = provider_calls::pending(view, ip)?;
    provider_calls::is_overdue(view, &ip.name).then_some(NoMoveReason::FailoverPending { why })
}

/// Returns the reasons why the address is not being moved. Only the leader decides on moves, so
/// only the leader knows the reasons.
fn no_move_reasons(view: &View<'_>, leads: bool, ip: &FloatingIpSpec) -> Vec<NoMoveReason> {
    if !leads {
        return vec![NoMoveReason::NotLeader];
    }
    if view
        .leader_term
        .proposals
        .is_busy(&Subject::Journal(ip.name.clone()))
    {
        return vec![NoMoveReason::Proposing];
    }

    match placement::decide(view, ip) {
        PlacementDecision::Stay { .. } => reasons_to_stay(view, ip),
        PlacementDecision::Wait { reason, until } => vec![NoMoveReason::Waiting {
            reason,
            remaining: until.since(view.now),
        }],
        PlacementDecision::Move(_) if view.spec.policy.observe_only => {
            vec![NoMoveReason::ObserveOnly]
        }
        PlacementDecision::Move(_) => vec![NoMoveReason::Proposing],
        PlacementDecision::Blocked(blocked) => {
            let BlockedMove {
                cause,
                rules,
                unfit,
            } = *blocked;

            vec![if rules.is_empty() {
                NoMoveReason::NoCandidate {
                    reason: cause.reason,
                    unfit,
                }
            } else {
                NoMoveReason::RulesForbid {
                    reason: cause.reason,
                    rules,
                }
            }]
        }
    }
}

/// Describes an owner that has no reason to move yet: its faults, and the state of its lease.
fn reasons_to_stay(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<NoMoveReason> {
    // An address without an owner always needs a move, so the caller never passes one.
    let Some(owner) = view.owner(&ip.name) else {
        return Vec::new();
    };

    // A failover is pending until the provider is known to route the address to the owner.
    let pending =
        provider_calls::pending(view, ip).map(|why| NoMoveReason::FailoverPending { why });
    let mut reasons: Vec<_> = pending.into_iter().collect();

    // A fault for which a better candidate exists moves the address after a delay.
    let owner_faults = difference::current(view, ip);
    let fault_with_better_candidate = owner_faults
        .into_iter()
        .find(|found| !found.better.is_empty())
        .map(|found| found.flaw);

    // An operator expects a move from a site without a healthy upstream, so say why none is coming.
    if fault_with_better_candidate.is_none()
        && view
            .site_of(owner.node)
            .is_some_and(|site| view.health(site).all_bad())
    {
        reasons
            .push(site_health::reason_to_stay(view, owner).unwrap_or(NoMoveReason::NoSiteBetter));
    }

    let has_better = fault_with_better_candidate.is_some();
    let fault = fault_with_better_candidate.or_else(|| grade::fault(view, ip, owner.node));
    reasons.extend(fault.map(|fault| NoMoveReason::OwnerBroken {
        why: fault.why,
        has_better,
    }));

    let last = view
        .leader_term
        .lease_manager
        .last_grant(&ip.name, owner.token);

    // An owner that has missed several renewals may be lost, but keeps the address until its lease
    // has ended.
    let renews = last.is_some_and(|last| view.now.since(last) < 4 * view.timing.renew);
    if !renews {
        let remaining = view
            .silent_at(&ip.name, owner)
            .max(view.now)
            .since(view.now);
        reasons.push(NoMoveReason::LeaseMayHold { remaining });
    } else if reasons.is_empty() {
        reasons.push(NoMoveReason::OwnerWell);
    }

    reasons
}

/// Predicts whether the service would survive the loss of the owner's host now. Returns the standby
/// that would take over with the expected outage, or all reasons why none would. The forecast is
/// `Unknown` while a new leader awaits the first reports.
fn forecast(view: &View<'_>, me: NodeId, ip: &FloatingIpSpec) -> Forecast {
    match failover_target(view, me, ip) {
        Ok(target) => possible_failover(view, me, ip, target),
        Err(forecast) => forecast,
    }
}

/// Returns the standby that would take over, or else the forecast that says why there is none. It
/// is much cheaper than [`forecast`], whose times come from the history of all addresses.
pub(crate) fn failover_target(
    view: &View<'_>,
    me: NodeId,
    ip: &FloatingIpSpec,
) -> Result<NodeId, Forecast> {
    if view.awaits_first_reports(&view.spec.nodes).is_some() {
        return Err(Forecast::Unknown);
    }

    // Rank and check the nodes as the automatic failover from a silent owner would. For an unserved
    // address, the rules that are only precautions forbid nothing.
    let urgency = MoveUrgency {
        automatic: true,
        unserved: true,
        reason: Reason::OwnerSilent,
    };

    let mut why = obstacles_to_any_failover(view, me, ip);
    let can_move = why.is_empty();

    // The first standby that passes the rules is the target. Even without `can_move`, the loop
    // collects the reasons against the standbys.
    let mut best_rule_results = Vec::new();
    let mut nodes_by_fault = BTreeMap::<_, Vec<_>>::new();
    for node in placement::standbys(view, ip) {
        // A real failover takes an unready or faulty node as a last resort. The forecast promises
        // service, so it rejects such a node, even for a fault that all candidates share. A shared
        // fault of a single route does not count, because the failover would not cause it.
        let broken = || {
            grade::fault(view, ip, node.id)
                .filter(|fault| !matches!(fault.impact, Impact::RouteDown | Impact::Served))
        };
        if let Some(unfit) = rules::absent(view, node).or_else(|| rules::unprepared(view, node)) {
            why.push(unfit);
            continue;
        }
        let fault = grade::drawback(view, ip, node.id).or_else(broken);
        let fault = fault.map(|fault| fault.why);
        if let Some(fault) = fault.or_else(|| results::known_failure(view, ip, node.id)) {
            nodes_by_fault
                .entry(fault)
                .or_default()
                .push(node.name.as_str());
            continue;
        }

        let candidate = placement::candidate(view, ip, node, OperationKind::Failover, urgency, &[]);
        match candidate {
            Some(candidate) if candidate.passes() && can_move => {
                return Ok(node.id);
            }
            Some(candidate) => {
                // Only the rule results of the best candidate are shown.
                if best_rule_results.is_empty() {
                    best_rule_results = candidate.rules;
                }
            }
            // A move must name an incarnation that the replicated state knows.
            None => why.push(format!(
                "the incarnation of {} is not recorded yet",
                node.name
            )),
        }
    }

    for (fault, nodes) in &nodes_by_fault {
        let nodes = nodes.join(", ");
        why.push(format!("{nodes} cannot serve {}: {fault}", ip.name));
    }
    for rule in best_rule_results.iter().filter(|rule| !rule.holds()) {
        why.push(rule.detail.clone());
    }
    if why.is_empty() {
        why.push("no other node may own the address".to_owned());
    }
    Err(Forecast::Impossible {
        rules: best_rule_results,
        why,
    })
}

/// Predicts the outage of a failover to `target`. After a crash of the owner's process, its host
/// releases the address. After a silence, the lease must run out.
fn possible_failover(view: &View<'_>, me: NodeId, ip: &FloatingIpSpec, target: NodeId) -> Forecast {
    let owner = view.owner(&ip.name).map(|owner| owner.node);
    let survivors = survivors(view, me, owner);
    let leader = (owner != Some(me)).then_some(me);
    let delays = prediction::QuorumDelays::of(view, &survivors, leader, target);

    let failover_stats = FailoverStats::of(view.state);
    let after_crash = prediction::after_release(
        view,
        ip,
        Some(target),
        &failover_stats,
        MoveTrigger::Released,
    );
    let after_silence = prediction::after_silence(view, ip, Some(target), &failover_stats);
    let mut after_silence = delays.apply(after_silence, view.timing.wait());
    if view.state.long_leases.contains_key(&ip.name) {
        // The wait begins only when another keeper has reported the end of the long lease.
        after_silence.about += view.timing.lease + crate::report::report_interval(view.timing);
    }

    Forecast::Possible {
        target,
        after_crash: delays.apply(after_crash, Duration::ZERO),
        after_silence,
    }
}

/// Judges the voters that the loss of the owner would leave.
fn survivors(view: &View<'_>, me: NodeId, owner: Option<NodeId>) -> VoterCount {
    let voters = view.voters().map(|node| node.id);
    VoterCount::among(view, me, voters.filter(|node| Some(*node) != owner))
}

/// Returns the reasons against a failover that do not depend on its target.
fn obstacles_to_any_failover(view: &View<'_>, me: NodeId, ip: &FloatingIpSpec) -> Vec<String> {
    let mut why = Vec::new();
    if view.spec.policy.observe_only {
        why.push("observe_only is set: moves are only logged".to_owned());
    }

    let is_refused = provider_calls::unable(view, &ip.name).next().is_some();
    if is_refused {
        why.extend(provider_calls::unmovable(view, ip));
    } else {
        why.extend(provider_calls::no_caller_reason(view, ip));
    }

    let owner = view.owner(&ip.name).map(|owner| owner.node);
    why.extend(lost_quorum(view, me, owner));
    why.extend(long_lease_obstacle(view, ip));
    why.extend(owner.and_then(|owner| redis::obstacle_after_loss_of(view, owner)));
    why
}

/// Returns the reason why a successor would wait for the whole long lease. Another keeper than the
/// owner could end that lease.
fn long_lease_obstacle(view: &View<'_>, ip: &FloatingIpSpec) -> Option<String> {
    let lease = view.state.long_leases.get(&ip.name)?;
    if lease.ending.is_some() {
        return Some("the long lease has not ended yet".to_owned());
    }

    let minutes = twinsite_model::LONG_LEASE.as_secs() / 60;
    (lease.keepers == lease.holders).then(|| {
        format!("the owner has a long lease, and serves {minutes} minutes without a quorum")
    })
}

/// Returns the reason why the loss of the owner would also be the loss of the quorum.
fn lost_quorum(view: &View<'_>, me: NodeId, owner: Option<NodeId>) -> Option<String> {
    let survivors = survivors(view, me, owner);
    let left = survivors.sound.len();
    let voters = view.voters().count();
    if left > voters / 2 {
        // The sound voters elect no other leader while this one's heartbeats arrive.
        let round_trip = survivors.quorum_round_trip(view, me);
        let is_too_far = owner != Some(me) && round_trip > round_trip_limit(view.timing);
        let is_too_far = DisabledRule::HeardVoterCounts.hook(is_too_far, false);
        return is_too_far
            .then(|| format!("the leader {} is too far from a quorum", view.name(me)));
    }

    let mut clauses = vec![format!(
        "without the owner, {left} of {voters} voters would be left, which is no quorum"
    )];
    for (voter, fault) in survivors.unsound {
        if fault != VoterFault::Missing {
            let why = fault.describe(&|node| view.name(node));
            clauses.push(format!(
                "{} does not count, because {why}",
                view.name(voter)
            ));
        }
    }
    Some(clauses.join("; "))
}

/// Returns all nodes that may own the address, best first. Ranks count from 0. The owner precedes
/// the standbys that are equally able. Among those standbys, the owner's site (`near`) comes first.
fn candidates(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<CandidateExplanation> {
    let owner = view.owner(&ip.name).map(|owner| owner.node);
    let near = owner.and_then(|owner| view.site_of(owner));
    let ranked = placement::ranked(
        view,
        ip,
        Preference {
            near,
            first: owner,
            ..Preference::default()
        },
    );

    // An unfit node is listed with its reason, and takes no number in the ranking.
    let mut rank = 0;
    let explained = ranked.into_iter().map(|node| {
        let unfit = rules::unfit(view, ip, node);
        let own_rank = unfit.is_none().then_some(rank);
        rank += u32::from(unfit.is_none());
        let (grade, since) = grade::of(view, ip, node.id);
        // The worst flaw comes first.
        let grade_cause = grade::flaws(view, ip, node.id)
            .into_iter()
            .next()
            .map(|flaw| flaw.why);
        let grade_cause = results::known_failure(view, ip, node.id)
            .filter(|_| !grade.is_impaired_or_dead())
            .or(grade_cause);

        CandidateExplanation {
            node: node.id,
            rank: own_rank,
            unfit,
            grade,
            grade_cause,
            grade_age: view.now.since(since),
        }
    });
    explained.collect()
}
