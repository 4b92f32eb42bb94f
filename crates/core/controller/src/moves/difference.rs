//! The one rule that moves an address from a running owner: an impaired or dead owner yields to a
//! candidate with a better grade, after a delay and the back-off.
//!
//! The *back-off* keeps an address from returning soon to a node that has lost it for a fault.

use super::{names, provider_calls};
use crate::evidence::grade::{self, Evidence, Flaw, Grade, Outside};
use crate::evidence::leader_term::{DifferenceTimer, DifferenceTimers, ServiceRecord};
use crate::evidence::routes;
use crate::evidence::view::View;
use crate::report::PathFault;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{DisabledRule, NodeId, Outcome, Owner, Reason, Token, WallTime};

/// Delay for the host's own facts. A carrier may flap for less.
const SHORT_DELAY: Duration = Duration::from_secs(1);
/// Time within which all hosts notice that their common gateway is silent.
const GATEWAY_DELAY: Duration = Duration::from_secs(9);
/// Time within which a host notices that its probe target is silent.
const TARGET_DELAY: Duration = Duration::from_secs(5);
/// Delay for a move that is only an attempt. Quiet clients show within it whether they are served.
const ATTEMPT_DELAY: Duration = Duration::from_mins(1);
/// Time without a fault by which a new owner shows that an attempt has helped. A fault that follows
/// the address, such as a rate limit for probes, returns sooner.
const PROOF_TIME: Duration = Duration::from_mins(1);
/// Time until a node gets an address back after its first, second and later losses.
const BACK_OFF: [Duration; 3] = [
    Duration::from_mins(1),
    Duration::from_mins(4),
    Duration::from_mins(10),
];
/// Time without a move that resets the back-off.
const BACK_OFF_RESET_TIME: Duration = Duration::from_hours(1);

/// A fault of the owner, with the candidates that are better.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) flaw: Flaw,
    pub(crate) better: Vec<NodeId>,
}

/// Returns the owner's faults that can cause a move, each with the candidates that have a better
/// grade. A fault without such a candidate is returned too, with an empty `better`.
pub(crate) fn current(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<Difference> {
    // A revoked owner is already losing the address.
    let Some(owner) = view.owner(&ip.name).filter(|owner| !owner.revoked) else {
        return Vec::new();
    };

    // A fault of the node counts only while the node reports that it holds the address. A loss of
    // packets may hit those reports.
    let is_held = is_held(view, ip, owner);
    let may_move = |flaw: &Flaw| {
        let needs_no_report = matches!(flaw.evidence, Evidence::Site | Evidence::Loss);
        let is_warning = flaw.evidence == Evidence::Warning;
        flaw.grade.is_impaired_or_dead() && !is_warning && (needs_no_report || is_held)
    };

    let routes_down = |node| routes::at(view, &ip.name, node).map_or(0, |it| it.down_count);
    let differences = grade::flaws(view, ip, owner.node)
        .into_iter()
        .filter(may_move)
        .map(|flaw| {
            let is_better = |node: &NodeId| {
                let found = grade::flaws(view, ip, *node);
                let serves_more_routes = routes_down(*node) < routes_down(owner.node);
                let mut found = found
                    .iter()
                    .filter(|it| weighs_against(it.evidence, flaw.evidence, serves_more_routes));
                let is_better = found.all(|it| it.grade > flaw.grade);
                DisabledRule::MovesWithoutDifference.hook(is_better, true)
            };
            Difference {
                better: grade::others(view, ip, owner.node)
                    .filter(is_better)
                    .collect(),
                flaw,
            }
        });
    differences.collect()
}

/// Whether a candidate's flaw counts in the comparison with a fault of the owner.
fn weighs_against(candidate: Evidence, owner: Evidence, serves_more_routes: bool) -> bool {
    match candidate {
        // A candidate at an unhealthy site still serves all clients, through the other site.
        Evidence::Site => owner == Evidence::Site,
        // A fault of the owner's host outweighs the candidate's dead routes. Between faults of
        // upstreams, the number of dead routes decides.
        Evidence::Route => matches!(owner, Evidence::Route | Evidence::Site) && !serves_more_routes,
        Evidence::Warning => false,
        _ => true,
    }
}

fn is_held(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> bool {
    view.observed(owner.node, &ip.name)
        .is_some_and(|seen| seen.held == Some(owner.token))
}

/// Returns the timers of an address after a report; `None` if its owner has no fault.
pub(crate) fn timers(view: &View<'_>, ip: &FloatingIpSpec) -> Option<DifferenceTimers> {
    let owner = view.owner(&ip.name)?;
    let before = running(view, ip).map(|running| &running.timers);

    let mut timers = BTreeMap::new();
    for Difference { flaw, better } in current(view, ip) {
        let delay = delay(view, ip, flaw.evidence);

        // No probe can reach the owner before the provider's route does, so the time starts then.
        let is_too_early = flaw.evidence.is_from_observers()
            && ip.reach().is_routed_address()
            && provider_calls::is_on_way_to_owner(view, ip);
        let before = if is_too_early { None } else { before };

        for node in grade::others(view, ip, owner.node) {
            let at = match before.and_then(|timers| timers.get(&(flaw.evidence, node))) {
                Some(DifferenceTimer {
                    due: Some(at),
                    paused_at,
                }) => *at + view.now.since(paused_at.unwrap_or(view.now)),
                // It has just had a fault too, and the owner's may end in a moment.
                Some(_) => view.now + delay.max(view.timing.detection_time()),
                None => view.now + delay,
            };
            let timer = DifferenceTimer {
                due: better.contains(&node).then_some(at),
                paused_at: None,
            };
            timers.insert((flaw.evidence, node), timer);
        }
    }

    for (&(evidence, node), timer) in before.into_iter().flatten() {
        if let Entry::Vacant(unseen) = timers.entry((evidence, node))
            && let Some(timer) = timer_without_evidence(view, ip, owner, (evidence, node), *timer)
        {
            unseen.insert(timer);
        }
    }

    (!timers.is_empty()).then_some(DifferenceTimers {
        token: owner.token,
        timers,
    })
}

/// Returns the timer of a difference that the reports do not show now; `None` if it has ended. Unless
/// it is refuted, it keeps its time for as long as the long delay.
fn timer_without_evidence(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    (evidence, candidate): (Evidence, NodeId),
    timer: DifferenceTimer,
) -> Option<DifferenceTimer> {
    // A loss of packets also hits the owner's reports, and a lossy path passes some probes in a
    // row. So no report refutes it, and its time runs on until a large probe is good again.
    if evidence == Evidence::Loss {
        if timer.paused_at.is_none() && Outside::of(view, ip).doubts_large_packets() {
            return Some(timer);
        }
    } else if is_refuted(view, ip, owner, evidence, candidate) {
        return None;
    }

    let paused_at = timer.paused_at.unwrap_or(view.now);
    let is_recent = view.now.since(paused_at) < view.timing.detection_time();
    is_recent.then_some(DifferenceTimer {
        paused_at: Some(paused_at),
        ..timer
    })
}

/// Whether the reports are complete enough that a difference which they do not show has ended.
fn is_refuted(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    evidence: Evidence,
    candidate: NodeId,
) -> bool {
    if !is_held(view, ip, owner) || !view.contact(candidate).is_heard() {
        return false;
    }

    let is_unconfirmed = || {
        let flaws = grade::flaws(view, ip, owner.node);
        flaws.iter().any(|flaw| flaw.grade == Grade::Unknown)
    };
    !(evidence.is_from_observers() && is_unconfirmed())
}

/// Returns the record of an address's owner after a report.
pub(crate) fn service_record(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    has_fault: bool,
) -> Option<ServiceRecord> {
    let token = view.owner(&ip.name)?.token;
    let before = known_record(view, ip, token);
    let well_since = before
        .filter(|_| !has_fault)
        .map_or(view.now, |before| before.well_since);

    let was_proven = before.is_some_and(|before| before.is_proven);
    Some(ServiceRecord {
        token,
        well_since,
        is_proven: was_proven || view.now.since(well_since) >= PROOF_TIME,
    })
}

fn known_record(view: &View<'_>, ip: &FloatingIpSpec, token: Token) -> Option<ServiceRecord> {
    let record = view.leader_term.placement.service_records.get(&ip.name);
    record.copied().filter(|record| record.token == token)
}

fn running<'a>(view: &View<'a>, ip: &FloatingIpSpec) -> Option<&'a DifferenceTimers> {
    let token = view.owner(&ip.name)?.token;
    view.leader_term
        .placement
        .differences
        .get(&ip.name)
        .filter(|timers| timers.token == token)
}

/// Returns the time for which a difference must last.
fn delay(view: &View<'_>, ip: &FloatingIpSpec, evidence: Evidence) -> Duration {
    if DisabledRule::DifferenceActsAtOnce.is_seeded() {
        return Duration::ZERO;
    }

    let usual = usual_delay(view, ip, evidence);
    if ip.reach().is_cached() {
        usual.max(names::delay(view))
    } else {
        usual
    }
}

fn usual_delay(view: &View<'_>, ip: &FloatingIpSpec, evidence: Evidence) -> Duration {
    // A candidate may have lost its uplink in the same moment, and must have time to notice that.
    // Evidence from probes of a path has already taken that time. An obstacle on the owner's host,
    // such as an expired certificate, has nothing to do with an uplink.
    let mut long = view.timing.detection_time();
    let is_from_probes =
        evidence.is_from_observers() || evidence == Evidence::Path(PathFault::TargetSilent);
    if ip.probe_target.is_some() && !is_from_probes && evidence != Evidence::Unable {
        long = long.max(TARGET_DELAY);
    }

    match evidence {
        Evidence::Path(PathFault::NoCarrier | PathFault::LostRoute | PathFault::NoRoute)
            if !ip.reach().is_routed() =>
        {
            SHORT_DELAY
        }
        Evidence::UnlocatedSilence => ATTEMPT_DELAY,
        // The long delay is never less than the time within which all nodes notice a shared fault.
        Evidence::Path(PathFault::GatewaySilent) => long.max(GATEWAY_DELAY),
        Evidence::Upstreams | Evidence::Route | Evidence::Site => {
            long.max(view.index.probe_round())
        }
        // A third of it has passed when an observer reports a loss.
        Evidence::Loss => long / 3 * 2,
        _ => long,
    }
}

/// Returns a difference that has lasted long enough, preferably one that the back-off allows.
///
/// The owner and the candidate must both have reported after that time. An older report may predate
/// a repair of the owner, or the same fault at the candidate.
pub(crate) fn due(view: &View<'_>, ip: &FloatingIpSpec) -> Option<Difference> {
    let timers = running(view, ip)?;
    let owner = view.owner(&ip.name)?;
    let reported_at = |node| view.leader_term.reports.latest(node).map(|(at, _)| at);
    let lasting = current(view, ip).into_iter().filter_map(|mut found| {
        let are_reports_lost =
            found.flaw.evidence == Evidence::Loss && !view.contact(owner.node).is_heard();
        found.better.retain(|node| {
            let timer = timers.timers.get(&(found.flaw.evidence, *node));
            let due = timer
                .filter(|it| it.paused_at.is_none())
                .and_then(|it| it.due);
            let has_owner_confirmed = reported_at(owner.node) >= due || are_reports_lost;
            due.is_some() && reported_at(*node) >= due && has_owner_confirmed
        });
        (!found.better.is_empty()).then_some(found)
    });
    lasting.min_by_key(|found| found.waits_until(view, ip))
}

/// Whether a difference is being timed. A new leader would restart its timer.
pub(crate) fn is_timing(view: &View<'_>) -> bool {
    let addresses = view.leader_term.placement.differences.values();
    let timers = addresses.flat_map(|address| address.timers.values());
    let mut ends = timers.filter_map(|timer| timer.due);
    ends.any(|end| view.now < end + view.timing.detection_time())
}

impl Difference {
    /// Returns the time since the leader first saw that this candidate is better.
    pub(crate) fn lasted(
        &self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        node: NodeId,
    ) -> Option<Duration> {
        let due = running(view, ip)?
            .timers
            .get(&(self.flaw.evidence, node))?
            .due?;
        Some(delay(view, ip, self.flaw.evidence) + view.now.since(due))
    }

    /// Returns the time until which the back-off excludes every better candidate.
    pub(crate) fn waits_until(&self, view: &View<'_>, ip: &FloatingIpSpec) -> Option<WallTime> {
        self.better
            .iter()
            .map(|node| self.back_off(view, ip, *node))
            .min()?
    }

    /// Returns the end of a candidate's back-off, if it is still to come. The history of moves
    /// outlives a leader.
    pub(crate) fn back_off(
        &self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        node: NodeId,
    ) -> Option<WallTime> {
        if DisabledRule::BackOffIgnored.is_seeded() {
            return None;
        }

        // An owner without a carrier certainly serves no client, so a move can only help.
        let evidence = self.flaw.evidence;
        if evidence == Evidence::Path(PathFault::NoCarrier) {
            return None;
        }

        // The back-off counts from the node's last loss of the address, and grows with each loss.
        let recent = recent_fault_moves(view, ip);
        let losses = || recent.iter().filter(|made| made.from == node);
        let after_loss = losses().next().map(|last| {
            let level = losses().count().min(BACK_OFF.len()) - 1;
            last.ended_at.plus(BACK_OFF[level])
        });

        // A move that rests only on failing probes is an attempt, and may not help. After one that
        // did not, the next waits for `BACK_OFF_RESET_TIME` if it costs calls to a provider, or
        // breaks connections that work.
        let is_costly = evidence.is_from_observers()
            && (ip.reach().is_routed() || Outside::of(view, ip).has_traffic_despite(&self.flaw));
        let last_attempt = recent
            .iter()
            .find(|made| is_costly && !made.has_helped && made.is_attempt);
        let after_attempt = last_attempt.map(|made| made.ended_at.plus(BACK_OFF_RESET_TIME));

        after_loss
            .max(after_attempt)
            .filter(|until| view.wall() < *until)
    }
}

/// A finished move that took an address from a running owner for a fault.
struct FaultMove {
    from: NodeId,
    ended_at: WallTime,
    /// Whether an observer then reached the address, and the fault did not follow it.
    has_helped: bool,
    is_attempt: bool,
}

/// Returns an address's moves for faults, the newest first, back to the last pause of
/// [`BACK_OFF_RESET_TIME`].
fn recent_fault_moves(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<FaultMove> {
    let mut recent: Vec<FaultMove> = Vec::new();
    for made in view.state.history.iter().rev() {
        let has_assigned = made.ip == ip.name && made.token.is_some();
        let is_for_fault = matches!(made.reason, Reason::Unreachable | Reason::SiteUnhealthy);
        if !has_assigned || !is_for_fault {
            continue;
        }
        let (Some(from), Some((ended_at, outcome))) = (&made.from, made.ended) else {
            continue;
        };

        let pause_end = recent.last().map_or(view.wall(), |later| later.ended_at);
        if pause_end.since(ended_at) >= BACK_OFF_RESET_TIME {
            break;
        }

        // An owner that has since lost the address cannot have a fault that followed it there.
        let owner = view
            .owner(&ip.name)
            .filter(|it| made.token == Some(it.token));
        let is_proven = owner.is_none_or(|owner| {
            known_record(view, ip, owner.token).is_some_and(|record| record.is_proven)
        });
        recent.push(FaultMove {
            from: from.node,
            ended_at,
            has_helped: outcome == Outcome::Verified && is_proven,
            is_attempt: made.is_attempt,
        });
    }
    recent
}
