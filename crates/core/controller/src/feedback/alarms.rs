//! Alarms: conditions that need an operator. An alarm is raised when its condition persists, and
//! cleared when it ends.

use super::notice::{Alarm, Drift, Obstacle};
use crate::evidence::grade::{self, Evidence, Impact, Outside};
use crate::evidence::links::{self, LinkFault};
use crate::evidence::proofs::Part;
use crate::evidence::routes;
use crate::evidence::view::View;
use crate::evidence::voters::{VoterCount, VoterFault};
use crate::moves::breaker;
use crate::moves::difference;
use crate::moves::journal;
use crate::moves::placement::{self, PlacementDecision};
use crate::moves::provider_calls;
use crate::moves::rules;
use crate::moves::spare;
use crate::redis;
use crate::report::{FaultKind, OutsideView};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{NodeId, Outcome, RouteId, SafetyRule, UpstreamName, Verdict};

/// Time that a condition must persist before it raises an alarm. A normal failover is shorter.
pub(crate) fn delay(view: &View<'_>) -> Duration {
    (2 * view.timing.lease).max(Duration::from_secs(2))
}

/// Whether a majority of the voters reports. Otherwise the others may have another leader.
pub(crate) fn hears_majority(view: &View<'_>, me: NodeId) -> bool {
    let heard = view
        .voters()
        .filter(|node| node.id == me || view.contact(node.id).is_heard());
    heard.count() > view.voters().count() / 2
}

/// Returns the alarms about missing and distant voters.
fn voter_alarms(view: &View<'_>, me: NodeId) -> BTreeSet<Alarm> {
    let mut alarms = BTreeSet::new();
    let count = VoterCount::of(view, me);
    let missing = count.missing();
    if !missing.is_empty() {
        let tolerated = count.tolerated_failures();
        alarms.insert(Alarm::RedundancyLost { missing, tolerated });
    }

    for (node, fault) in count.unsound {
        let VoterFault::Link { peer, fault } = fault else {
            continue;
        };
        let peer = view.name(peer);
        let why = match fault {
            LinkFault::Unsteady => {
                format!("its link to {peer} loses many packets: repair the link")
            }
            LinkFault::Closed(closed) => {
                let port = view.node(closed).map_or(0, |it| it.peer.port());
                format!(
                    "calls between it and {peer} pass in one direction only: open TCP port \
                     {port} of {} to the other nodes",
                    view.name(closed)
                )
            }
            // The measured time varies, and each new text would be a new alarm.
            LinkFault::Slow(_) | LinkFault::Unanswered => format!(
                "a response from {peer} takes more than {} ms: repair the link, or choose a \
                 profile with `twinsite check --timing`",
                links::round_trip_limit(view.timing).as_millis()
            ),
        };
        let kind = FaultKind::Distance;
        alarms.insert(Alarm::NodeDegraded { node, kind, why });
    }
    alarms
}

/// Returns the alarm conditions that hold now. `me` is the leader.
pub(crate) fn conditions(view: &View<'_>, me: NodeId) -> BTreeSet<Alarm> {
    let mut alarms = voter_alarms(view, me);
    if let Some(until) = breaker::open_until(view.state, &view.spec.policy, view.wall()) {
        alarms.insert(Alarm::BreakerOpen { until });
    }

    for site in view
        .spec
        .sites
        .iter()
        .filter(|site| view.health(&site.name).all_bad())
    {
        alarms.insert(Alarm::SiteUnhealthy {
            site: site.name.clone(),
        });
    }

    alarms.extend(route_alarms(view));
    alarms.extend(redis::alarms(view));
    alarms.extend(lesser_faults(view).chain(probe_warnings(view)));

    let misannounced = (journal::misannounced(view).len() + invalid_announcements(view)) as u32;
    for ip in view.spec.service_ips() {
        add_address_conditions(view, ip, misannounced, &mut alarms);
    }

    alarms
}

/// Returns an alarm for each HTTP or TCP route that is down.
fn route_alarms(view: &View<'_>) -> Vec<Alarm> {
    // `NotServed` stands for the HTTP routes of an address at which all routes are down.
    let is_part_of_outage = |route: &RouteId| {
        view.spec.service_ips().any(|ip| {
            routes::at_owner(view, &ip.name).is_some_and(|routes| routes.are_all_down)
                && view.index.routes.is_at(ip, route)
        })
    };

    let troubled = routes::met_by_clients(view).into_iter();
    let down = troubled.filter(|(_, state)| state.fault().is_some());
    let alarms = down.filter_map(|(id, _)| match id.clone() {
        RouteId::Http(route) => (!is_part_of_outage(id)).then_some(Alarm::RouteDown { route }),
        RouteId::Tcp(route) => Some(Alarm::TcpRouteDown { route }),
        // `lesser_faults` raises this alarm, with the program's error.
        RouteId::Program => None,
    });
    alarms.collect()
}

/// Adds the alarm conditions of one address. `misannounced` is the cluster's number of meeting
/// servers that give clients a wrong address for media.
fn add_address_conditions(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    misannounced: u32,
    alarms: &mut BTreeSet<Alarm>,
) {
    // A closed entrance refuses probes on purpose, so its other conditions would be false alarms.
    if let Some(closure) = view.state.closure(&ip.name) {
        alarms.insert(Alarm::EntranceClosed {
            ip: ip.name.clone(),
            why: closure.why.clone(),
            is_manual: closure.is_manual,
        });
        return;
    }

    let owner = view.owner(&ip.name).map(|owner| owner.node);

    let is_moving = view.operation(&ip.name).is_some();

    // A fixed address never moves, so it needs no standby.
    let mut others = view.spec.nodes.iter().filter(|node| Some(node.id) != owner);
    if !ip.is_fixed() && others.all(|node| rules::unfit(view, ip, node).is_some()) {
        alarms.insert(Alarm::NoStandby {
            ip: ip.name.clone(),
        });
    }

    let obstacle = obstacle(view, ip);
    alarms.extend(obstacle.map(|obstacle| Alarm::NotServed {
        ip: ip.name.clone(),
        obstacle,
    }));

    let seen = view
        .spec
        .nodes
        .iter()
        .filter_map(|node| view.observed(node.id, &ip.name));
    let foreign_hosts = seen.filter_map(|seen| seen.foreign_host);
    alarms.extend(foreign_hosts.map(|hardware| Alarm::AddressConflict {
        ip: ip.name.clone(),
        hardware,
    }));

    let unable = provider_calls::unable(view, &ip.name);
    alarms.extend(unable.map(|(node, _)| Alarm::ProviderUnable {
        ip: ip.name.clone(),
        node,
    }));
    alarms.extend(
        view.spec
            .candidates(ip)
            .filter_map(|node| node_unable(view, ip, node.id)),
    );

    alarms.extend(failed_parts(view, ip));
    alarms.extend(failed_moves(view, ip));
    alarms.extend(failed_rehearsals(view, ip));

    // The provider's routing is `pending` while it does not lead to the owner. That is normal
    // for the usual time of a move, as long as some node can call the provider.
    let may_be_pending = is_moving
        && !provider_calls::is_overdue(view, &ip.name)
        && provider_calls::no_caller_reason(view, ip).is_none();
    if !may_be_pending && provider_calls::pending(view, ip).is_some() {
        alarms.insert(Alarm::FailoverPending {
            ip: ip.name.clone(),
        });
    }

    // Probes of the media ports may fail while the address moves.
    let upstreams = without_media(view, ip);
    if !is_moving && !upstreams.is_empty() {
        alarms.insert(Alarm::MediaLost {
            ip: ip.name.clone(),
            upstreams,
        });
    }

    if let Some(operation) = unverified(view, ip) {
        alarms.insert(Alarm::NotVerified {
            ip: ip.name.clone(),
            operation,
        });
    }

    // During a move, the holder and the probes are expected to differ from the committed owner.
    if !is_moving && let Some(owner) = owner {
        alarms.extend(owner_alarms(view, ip, owner));
        for what in drifts(view, ip, misannounced) {
            alarms.insert(Alarm::Drift {
                ip: ip.name.clone(),
                what,
            });
        }
    }
}

/// Returns an alarm for each failed part of the clients' path that no other alarm names.
fn failed_parts(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<Alarm> {
    let is_refused = |it: &FloatingIpSpec| provider_calls::unable(view, &it.name).next().is_some();
    let is_only_spare_refused = !is_refused(ip) && view.spec.spare_for(ip).is_some_and(is_refused);

    let has_own_alarm = |part: &Part| match part {
        Part::Move => !is_only_spare_refused,
        Part::Redis => !redis::alarms(view).is_empty(),
        _ => false,
    };

    let mut alarms = Vec::new();
    let candidates = view.spec.candidates(ip).map(|node| node.id);
    for node in candidates.filter(|node| view.contact(*node).is_heard()) {
        let failures = view.leader_term.proofs.failures(view, ip, node);
        let unnamed = failures
            .filter(|(part, flaw)| flaw.evidence == Evidence::Warning && !has_own_alarm(part));
        alarms.extend(unnamed.map(|(_, flaw)| Alarm::NodeDegraded {
            node,
            kind: FaultKind::Part,
            why: flaw.why.clone(),
        }));
    }
    alarms
}

/// Returns an alarm for each standby whose last move has failed. Other alarms describe the owner.
fn failed_moves(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<Alarm> {
    let owner = view.owner(&ip.name).map(|owner| owner.node);
    let standbys = view
        .spec
        .candidates(ip)
        .filter(|node| Some(node.id) != owner);
    let alarms = standbys.filter_map(|node| {
        Some(Alarm::MoveFailed {
            why: view.state.move_failure(&ip.name, node.id)?.to_owned(),
            ip: ip.name.clone(),
            node: node.id,
            is_rehearsal: false,
        })
    });
    alarms.collect()
}

/// Returns an alarm for each candidate at which the spare of an address has failed, or which cannot
/// hold it.
fn failed_rehearsals(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<Alarm> {
    let Some(spare) = view.spec.spare_for(ip) else {
        return Vec::new();
    };
    let alarms = view.spec.candidates(ip).filter_map(|node| {
        let why = match view.state.move_failure(&spare.name, node.id) {
            Some(why) => why.to_owned(),
            // A fault that concerns the real address too has an alarm of its own.
            None if rules::unfit(view, ip, node).is_some() => return None,
            None => spare::inability(view, spare, node.id)?,
        };
        Some(Alarm::MoveFailed {
            why,
            ip: ip.name.clone(),
            node: node.id,
            is_rehearsal: true,
        })
    });
    alarms.collect()
}

/// Returns the raised alarms about failing probes whose address is moving. Only the end of the move
/// shows whether it has helped.
pub(crate) fn kept_during_moves<'v>(view: &'v View<'_>) -> impl Iterator<Item = Alarm> + 'v {
    let awaits_move = |alarm: &&Alarm| {
        let Alarm::Drift {
            ip,
            what: Drift::OutsideSilent | Drift::PortSilent { .. },
        } = alarm
        else {
            return false;
        };
        view.operation(ip).is_some()
    };
    view.leader_term
        .alarms
        .raised
        .iter()
        .filter(awaits_move)
        .cloned()
}

/// Returns the alarms for an owner's faults that affect clients: `Drift` for failing probes of
/// other nodes, and `NotServed` for an outage that the owner finds itself or that a back-off
/// prolongs.
fn owner_alarms(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Vec<Alarm> {
    let found = grade::flaws(view, ip, node);
    let drift = found
        .iter()
        .filter(|it| it.evidence.is_from_observers())
        .find_map(|it| match it.impact {
            Impact::NotServed => Some(Drift::OutsideSilent),
            Impact::PortSilent(port) => Some(Drift::PortSilent { port }),
            Impact::BlackHole | Impact::Lossy => Some(Drift::OutsideLossy),
            Impact::Unconfirmed | Impact::RouteDown | Impact::Served => None,
        });

    let own = found
        .into_iter()
        .find(|it| !it.evidence.is_from_observers() && it.impact == Impact::NotServed);
    let obstacle = outage_in_back_off(view, ip)
        .or(own.map(|it| it.why))
        .map(|why| Obstacle::OwnerBroken { node, why });
    let not_served = obstacle.map(|obstacle| Alarm::NotServed {
        ip: ip.name.clone(),
        obstacle,
    });

    not_served
        .into_iter()
        .chain(drift.map(|what| Alarm::Drift {
            ip: ip.name.clone(),
            what,
        }))
        .collect()
}

/// Describes an outage of the owner that lasts because all better candidates must wait out the
/// back-off after a recent move. The text gives the end of that wait.
fn outage_in_back_off(view: &View<'_>, ip: &FloatingIpSpec) -> Option<String> {
    let owner_faults = difference::current(view, ip).into_iter();
    let mut outages = owner_faults.filter(|it| it.flaw.impact.is_outage());
    outages.find_map(|it| {
        let until = it.waits_until(view, ip)?;
        Some(format!(
            "the address stays until {until}, because it has just moved for a fault; {}",
            it.flaw.why
        ))
    })
}

/// Returns the alarm for a fault of a candidate, unless another alarm names that fault.
fn node_unable(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Option<Alarm> {
    let is_owner = view.owner(&ip.name).is_some_and(|owner| owner.node == node);
    let fault = grade::fault(view, ip, node)?;
    let fault = match fault.evidence {
        Evidence::Unable => fault,
        _ if is_owner => return None,
        Evidence::Path(_) | Evidence::Route => fault,
        _ => grade::drawback(view, ip, node)
            .filter(|fault| !matches!(fault.evidence, Evidence::Files | Evidence::Program))?,
    };
    Some(Alarm::NodeUnable {
        ip: ip.name.clone(),
        node,
        why: fault.why,
    })
}

/// Returns one alarm for each node whose failing probes lower no grade.
fn probe_warnings(view: &View<'_>) -> impl Iterator<Item = Alarm> {
    let settled = view
        .spec
        .service_ips()
        .filter(|ip| view.operation(&ip.name).is_none());
    let warnings: BTreeMap<_, _> = settled
        .flat_map(|ip| Outside::of(view, ip).warnings())
        .collect();
    warnings.into_iter().map(|(node, why)| Alarm::NodeDegraded {
        node,
        kind: FaultKind::Probes,
        why,
    })
}

/// Returns an alarm for each fault that a node reports about itself rather than about one address.
fn lesser_faults<'v>(view: &'v View<'_>) -> impl Iterator<Item = Alarm> + 'v {
    let reports = view.heard_reports();
    let is_owner = |node| {
        view.spec
            .first_entrances()
            .any(|ip| view.owner(&ip.name).is_some_and(|owner| owner.node == node))
    };

    reports.flat_map(move |report| {
        report
            .faults
            .iter()
            .map(move |(kind, why)| match (report.node, *kind, why.clone()) {
                (node, FaultKind::Requests, why) => Alarm::RequestsFail { node, why },
                (node, FaultKind::Program, why) if is_owner(node) => {
                    Alarm::ProgramFails { node, why }
                }
                (node, kind, why) => Alarm::NodeDegraded { node, kind, why },
            })
    })
}

/// Number of instances that announce an invalid address.
fn invalid_announcements(view: &View<'_>) -> usize {
    let reports = view.heard_reports();
    let invalid = reports
        .flat_map(|report| &report.unannounced)
        .filter(|(_, text)| text.is_some());
    let invalid: BTreeSet<_> = invalid.map(|(upstream, _)| upstream).collect();
    invalid
        .iter()
        .filter_map(|upstream| view.index.expected_announcement(upstream))
        .count()
}

/// A specification applied within this time before a failure is its likely cause.
const BLAME_WINDOW: Duration = Duration::from_mins(10);
/// Time in which the verdicts of the probes reach the leader and are agreed.
const VERDICT_DELAY_MAX: Duration = Duration::from_secs(30);

/// Returns the time after a change in which the probes find an upstream that it has broken.
pub(super) fn probing_time(view: &View<'_>) -> Duration {
    let health = &view.spec.health;
    health
        .interval
        .0
        .saturating_add(health.timeout.0)
        .saturating_mul(health.fall)
        .saturating_add(VERDICT_DELAY_MAX)
}

/// Returns the time after the newest change in which a new failure points to that change. The time
/// is short for a rollback, because undoing that would restore a specification that was rejected.
pub(super) fn suspect_time(view: &View<'_>) -> Duration {
    if view.state.newest_change_passed_trial() {
        return Duration::ZERO;
    }

    let newest = view.state.wanted_spec();
    let is_rollback = view
        .state
        .earlier_specs
        .iter()
        .any(|former| Some(&former.spec) == newest);
    if is_rollback {
        probing_time(view).min(BLAME_WINDOW)
    } else {
        BLAME_WINDOW
    }
}

/// Returns the obstacle to assigning an unserved address to a node.
fn obstacle(view: &View<'_>, ip: &FloatingIpSpec) -> Option<Obstacle> {
    // A running move is the remedy already, and with `observe_only` no move is expected.
    if view.operation(&ip.name).is_some() || view.spec.policy.observe_only {
        return None;
    }
    let PlacementDecision::Blocked(blocked) = placement::decide(view, ip) else {
        return None;
    };
    if !blocked.cause.unserved {
        return None;
    }

    let forbids = |rule| {
        blocked
            .rules
            .iter()
            .any(|result| result.rule == rule && !result.holds())
    };

    let failed = &view.state.floating_ips.get(&ip.name)?.failed_owners;
    Some(if forbids(SafetyRule::NotPaused) {
        Obstacle::Paused
    } else if forbids(SafetyRule::BreakerClosed) {
        // The breaker blocks the move of an unserved address only if it blocks every failover, as
        // with `failovers_max = 0`.
        Obstacle::Policy
    } else if failed.incarnations.is_empty() {
        Obstacle::NoCandidate
    } else {
        // Nodes were given the address and did not serve it. A specification that was applied
        // shortly before is the likely cause, so the alarm names its revision.
        let replaced = view.state.earlier_specs.back().map(|earlier| earlier.until);
        let is_suspect =
            replaced.is_some_and(|replaced| failed.last.since(replaced) < suspect_time(view));
        Obstacle::OwnersFailed {
            applied: is_suspect.then_some(view.state.spec_revision),
        }
    })
}

/// Returns the healthy instances that media sent to an address does not reach. Only probes from
/// outside the owner's site count, because a local probe may succeed where external traffic fails.
fn without_media(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<UpstreamName> {
    let owner_site = view
        .owner(&ip.name)
        .and_then(|owner| view.site_of(owner.node));
    let far = view
        .spec
        .nodes
        .iter()
        .filter(|node| Some(&node.site) != owner_site);
    let seen = far.filter_map(|node| view.observed(node.id, &ip.name)?.media.as_ref());
    let lost: BTreeSet<_> = seen.flat_map(|media| media.lost.keys()).collect();
    let serving = |upstream: &&&UpstreamName| view.state.verdict(upstream) != Verdict::Unhealthy;
    lost.iter()
        .filter(serving)
        .map(|upstream| UpstreamName::clone(upstream))
        .collect()
}

/// Returns the last move of an address if it ended without a confirming probe from outside. Returns
/// `None` while a probe or a client reaches the owner.
fn unverified(view: &View<'_>, ip: &FloatingIpSpec) -> Option<twinsite_model::OperationId> {
    let last = view
        .state
        .history
        .iter()
        .rev()
        .find(|operation| operation.ip == ip.name)?;
    let (_, outcome) = last.ended?;
    let owner = view.owner(&ip.name)?;
    let is_unverified = outcome == Outcome::Unverified && last.token == Some(owner.token);
    (is_unverified && !Outside::of(view, ip).is_reached()).then_some(last.id)
}

/// Returns the differences between the committed owner, the kernels' state, the external probes and
/// the announcements. The caller must skip a moving address, for which differences are normal.
/// `misannounced` counts the meeting servers with a wrong media address in the whole cluster.
fn drifts(view: &View<'_>, ip: &FloatingIpSpec, misannounced: u32) -> Vec<Drift> {
    let Some(owner) = view.owner(&ip.name) else {
        return Vec::new();
    };

    let mut drifts = Vec::new();
    for report in view.heard_reports() {
        let seen = report.floating_ips.get(&ip.name);
        let held = seen.and_then(|seen| seen.held);
        if report.node == owner.node && held != Some(owner.token) {
            drifts.push(Drift::OwnerDoesNotHold { owner: owner.node });
        }

        if let Some(token) = held
            && report.node != owner.node
        {
            drifts.push(Drift::HeldByOther {
                node: report.node,
                token,
            });
        }

        if let Some(OutsideView::Answered { node, token }) =
            seen.and_then(|seen| seen.outside.as_ref())
            && (*node, *token) != (owner.node, owner.token)
        {
            drifts.push(Drift::OutsideSeesOther {
                node: *node,
                token: *token,
            });
        }
    }

    if misannounced > 0 {
        drifts.push(Drift::AnnouncedDiffers {
            instances: misannounced,
        });
    }

    drifts
}
