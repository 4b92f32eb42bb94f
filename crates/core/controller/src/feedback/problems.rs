//! Sorts everything that is wrong into problems: one for each cause, with its consequences.
//!
//! Nodes that cannot serve clients for the same reason share one problem.

mod changes;
mod symptoms;
mod upstreams;

pub use upstreams::ProbeFailure;

use super::alarms;
use super::notice::{Alarm, Obstacle};
use crate::duties::format;
use crate::evidence::grade;
use crate::evidence::links;
use crate::evidence::long_leases;
use crate::evidence::routes::{self, RouteFault};
use crate::evidence::service::Failure;
use crate::evidence::view::View;
use crate::evidence::voters::VoterCount;
use crate::moves::{provider_calls, rules};
use crate::report::CertificateFault;
use crate::report::FaultKind;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use symptoms::Symptom;
use twinsite_model::WallTime;
use twinsite_model::{FloatingIpName, NodeId, Revision, RouteId, SiteName, UpstreamName, Verdict};

/// A cause, and all that follows from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub cause: Cause,
    /// Whether users notice it.
    pub is_critical: bool,
    /// The address that it concerns, if that is a single one.
    pub ip: Option<FloatingIpName>,
    /// The addresses that it keeps from being served.
    pub unserved: Vec<FloatingIpName>,
    /// The routes that it takes down at addresses that are otherwise served.
    pub down_routes: Vec<RouteId>,
    /// Whether all probes of a route fail, while it is unknown whether the route serves clients.
    pub has_unconfirmed_route: bool,
    /// Whether the newest change of the specification can have caused it.
    pub follows_change: bool,
    /// The conditions of alarms that it explains, the most important first.
    pub conditions: Vec<Alarm>,
    /// The reasons of single nodes that only repeat this problem.
    pub node_reasons: Vec<String>,
    /// The raised alarm whose notification covers all others. `None` while that is still to be
    /// raised.
    pub lead: Option<Alarm>,
    pub repair: Option<Repair>,
}

impl Problem {
    /// Whether the problem is only that upstreams of a new cluster have not been started yet.
    pub const fn awaits_start(&self) -> bool {
        matches!(self.cause, Cause::Unstarted(_))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The data has a format that this version only replays. These members last ran another version.
    OldFormat(Vec<NodeId>),
    Paused,
    /// The certificates of these nodes are withdrawn, so the other nodes reject them.
    Withdrawn(Vec<NodeId>),
    /// This node has stopped with a fault of its disk, and does not run stably yet.
    Stopped {
        node: NodeId,
        why: String,
    },
    /// The peer port of this node admits no call from these voters.
    ClosedPort {
        node: NodeId,
        callers: Vec<NodeId>,
    },
    /// These nodes do not report.
    Missing {
        nodes: Vec<NodeId>,
        /// Number of further voter failures that the quorum survives; `None` if no voter is
        /// missing.
        tolerated: Option<u32>,
    },
    /// These silent nodes may serve under a long lease, so no successor takes over.
    LongLease {
        holders: Vec<NodeId>,
        /// The end of the wait.
        until: WallTime,
    },
    /// These nodes cannot move an address at its provider.
    Provider {
        ip: FloatingIpName,
        nodes: Vec<NodeId>,
        why: String,
    },
    /// The TLS ports have no certificate.
    NoCertificate {
        /// Whether an order has failed.
        has_failed: bool,
    },
    /// These upstreams are unhealthy.
    Upstreams {
        names: Vec<UpstreamName>,
        /// One of their probes; `None` while the leader has no votes.
        probe: Option<ProbeFailure>,
    },
    /// The operator of a new cluster has not started these upstreams yet.
    Unstarted(Vec<UpstreamName>),
    /// The loss of an owner's host would not be survived, for a reason that raises no alarm.
    NoFailover(String),
    /// These nodes cannot serve clients, for the same reason.
    NodeFault {
        nodes: Vec<NodeId>,
        why: String,
        /// The fault of their certificates, if that is the reason.
        certificate: Option<CertificateFault>,
    },
    /// No running node has this address, and the cluster is moving it.
    Vacant(FloatingIpName),
    /// DNS caches may still have the address of a former owner that does not serve.
    Cached {
        ip: FloatingIpName,
        node: NodeId,
    },
    /// An alarm that nothing else explains.
    Alarm(Alarm),
}

/// An operator's action that helps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repair {
    Resume,
    ResetBreaker,
    Failover,
    /// Restore the specification that was applied at this revision.
    Rollback(Revision),
}

/// Returns each cause with the symptoms that it explains.
fn groups(view: &View<'_>, me: NodeId) -> Vec<(Cause, Vec<Symptom>)> {
    // The symptoms come with causes before their effects. So the first remaining symptom starts a
    // group, and takes all symptoms that its cause explains.
    let mut left = symptoms::all(view, me);
    if view.state.awaits_raise() {
        return vec![(Cause::OldFormat(format::other_versions(view)), left)];
    }

    let mut groups = Vec::new();
    while let Some(first) = left.first().cloned() {
        let cause = cause_of(view, me, &first, &left);
        let explained: Vec<_> = left
            .extract_if(.., |it| *it == first || explains(view, &cause, it))
            .collect();
        groups.push((cause, explained));
    }
    groups
}

/// Returns the conditions that hold only because upstreams have not been started yet. No user has
/// lost anything, so they raise no alarm.
pub(crate) fn conditions_before_start(view: &View<'_>, me: NodeId) -> Vec<Alarm> {
    if view.state.unstarted.is_empty() {
        return Vec::new();
    }

    let groups = groups(view, me);
    let mut causes = groups.iter().map(|(cause, _)| cause);
    let Some(unstarted) = causes.find(|it| matches!(it, Cause::Unstarted(_))) else {
        return Vec::new();
    };

    // Another cause, such as the running order of the first certificate, may have taken a symptom.
    let symptoms = groups.iter().flat_map(|(_, symptoms)| symptoms);
    let explained = symptoms.filter(|symptom| explains(view, unstarted, symptom));
    explained.filter_map(Symptom::alarm).cloned().collect()
}

/// Returns the problems, the most important first.
pub(crate) fn all(view: &View<'_>, me: NodeId) -> Vec<Problem> {
    let mut problems: Vec<_> = groups(view, me)
        .into_iter()
        .map(|(cause, symptoms)| match cause {
            // A service that has never run has no outage.
            Cause::Unstarted(_) => problem(view, cause, &[]),
            _ => problem(view, cause, &symptoms),
        })
        .collect();
    problems.sort_by_key(|it| {
        (
            it.unserved.is_empty(),
            it.down_routes.is_empty(),
            !it.is_critical,
            !it.follows_change,
        )
    });
    problems
}

/// Returns the cause behind a symptom that no earlier cause explains. `left` has all such symptoms.
fn cause_of(view: &View<'_>, me: NodeId, first: &Symptom, left: &[Symptom]) -> Cause {
    if let Some((_, why)) = first.node_fault() {
        let same = left
            .iter()
            .filter_map(Symptom::node_fault)
            .filter(|(_, other)| *other == why);
        let mut nodes: Vec<_> = same.map(|(node, _)| node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        return Cause::NodeFault {
            nodes,
            why: why.to_owned(),
            certificate: first.certificate_fault(view),
        };
    }

    match first {
        Symptom::Paused => Cause::Paused,
        Symptom::LongLease(ip) => Cause::LongLease {
            holders: long_lease_holders(view, ip),
            until: view.wall().plus(view.fence_at(ip).since(view.now)),
        },
        Symptom::Closed(node) => Cause::ClosedPort {
            node: *node,
            callers: links::closed_to(view, *node),
        },
        Symptom::Stopped(node, why) => Cause::Stopped {
            node: *node,
            why: why.clone(),
        },
        Symptom::Missing(nodes) if nodes.iter().all(|node| is_withdrawn(view, *node)) => {
            Cause::Withdrawn(nodes.clone())
        }
        Symptom::Missing(nodes) => {
            let count = VoterCount::of(view, me);
            Cause::Missing {
                nodes: nodes.clone(),
                tolerated: (!count.missing().is_empty()).then(|| count.tolerated_failures()),
            }
        }
        Symptom::Unhealthy(_) => {
            let sites = left.iter().filter_map(|it| {
                if let Symptom::Unhealthy(site) = it {
                    Some(site)
                } else {
                    None
                }
            });
            let upstreams =
                sites.flat_map(|site| view.state.upstreams_at(site, Verdict::Unhealthy));
            // On a route to a database's primary, the replicas fail the health probe on purpose.
            let upstreams = upstreams.filter(|upstream| !view.state.has_other_role(&upstream.name));
            let names: Vec<_> = upstreams.map(|upstream| upstream.name.clone()).collect();
            let probe = upstreams::example(view, &names);
            if upstreams::await_start(view, &names, probe.as_ref()) {
                Cause::Unstarted(names)
            } else {
                Cause::Upstreams { names, probe }
            }
        }
        Symptom::NoCertificate => {
            // This alarm shows that the order of a certificate has failed, and is not merely
            // running.
            let is_order =
                |it: &Symptom| matches!(it, Symptom::Alarm(Alarm::CertificateNotRenewed { .. }));
            Cause::NoCertificate {
                has_failed: left.iter().any(is_order),
            }
        }
        Symptom::Down(ip, Failure::Cached(node)) => Cause::Cached {
            ip: ip.clone(),
            node: *node,
        },
        // `node_fault` has caught a broken node above. `Symptom::NoCertificate` sorts earlier, and
        // has taken its outages. The only failure left is an address without a node.
        Symptom::Down(ip, _) => Cause::Vacant(ip.clone()),
        Symptom::Alarm(alarm @ Alarm::ProviderUnable { ip, node }) => {
            // The alarm lacks the error, so look it up in the nodes' fresh reports. Nodes with the
            // same error share the cause. Without a reported error, only the alarm can be named.
            let unable: Vec<_> = provider_calls::unable(view, ip).collect();
            let Some((_, why)) = unable.iter().find(|(other, _)| other == node) else {
                return Cause::Alarm(alarm.clone());
            };

            let nodes = unable
                .iter()
                .filter(|(_, other)| other == why)
                .map(|(node, _)| *node)
                .collect();
            Cause::Provider {
                ip: ip.clone(),
                nodes,
                why: (*why).to_owned(),
            }
        }
        Symptom::Alarm(alarm) => Cause::Alarm(alarm.clone()),
    }
}

fn long_lease_holders(view: &View<'_>, ip: &FloatingIpName) -> Vec<NodeId> {
    let lease = long_leases::of_silent_holder(view, ip).into_iter();
    lease.flat_map(|it| &it.holders).copied().collect()
}

/// Returns the reasons of the candidates whose probes fail, if no upstream is healthy. The problem
/// has the error of a probe, and such a reason only refers to that.
fn node_reasons(view: &View<'_>, cause: &Cause) -> Vec<String> {
    if !matches!(cause, Cause::Upstreams { .. }) || has_healthy_upstream(view) {
        return Vec::new();
    }

    let mut reasons = BTreeSet::new();
    for ip in view.spec.service_ips() {
        let candidates = view.spec.candidates(ip);
        let flaws = candidates.flat_map(|node| grade::flaws(view, ip, node.id));
        let of_probes = flaws.filter(|flaw| flaw.evidence == grade::Evidence::Upstreams);
        reasons.extend(of_probes.map(|flaw| flaw.why));
    }
    reasons.into_iter().collect()
}

/// Whether the certificate in a node's last report to this leader is withdrawn.
fn is_withdrawn(view: &View<'_>, node: NodeId) -> bool {
    let last = view.leader_term.reports.latest(node);
    let certificate = last.and_then(|(_, report)| report.certificate.as_ref());
    certificate.is_some_and(|it| view.state.withdrawn_certificates.contains_key(&it.serial))
}

/// Returns the evidence, if a symptom is a route that is down.
fn route_fault(view: &View<'_>, symptom: &Symptom) -> Option<RouteFault> {
    let route = symptom.alarm()?.route()?;
    routes::met_by_clients(view).get(&route)?.fault()
}

/// Whether a symptom follows from a cause, so that operators see both as one problem.
fn explains(view: &View<'_>, cause: &Cause, symptom: &Symptom) -> bool {
    let alarm = symptom.alarm();
    match cause {
        Cause::OldFormat(_) => true,
        Cause::NoFailover(_) => false,
        Cause::LongLease { holders, .. } => match symptom {
            Symptom::LongLease(ip) => long_lease_holders(view, ip) == *holders,
            Symptom::Missing(nodes) => nodes == holders,
            _ => {
                let is_leased = |ip| long_lease_holders(view, ip) == *holders;
                symptom.unreached().is_some_and(is_leased)
                    || alarm == Some(&Alarm::RedisMissing)
                    || follows_from_loss(view, holders, symptom)
            }
        },
        // The pause explains an outage only if it blocks the move that the address needs.
        Cause::Paused => symptom
            .unserved()
            .is_some_and(|ip| symptoms::waits_for_resume(view, ip)),
        Cause::Missing { nodes, .. } | Cause::Withdrawn(nodes) => {
            follows_from_loss(view, nodes, symptom)
        }
        Cause::Stopped { node, .. } | Cause::ClosedPort { node, .. } => {
            symptom.node() == Some(*node) || follows_from_loss(view, &[*node], symptom)
        }
        Cause::Provider { ip, nodes, .. } => match alarm {
            Some(Alarm::ProviderUnable { node, .. }) => nodes.contains(node),
            _ => {
                // The provider explains an unreached address only if its routing must change, and
                // no node can change it.
                let is_stuck = |ip| {
                    provider_calls::pending(view, ip)
                        .and(provider_calls::unmovable(view, ip))
                        .is_some()
                };
                symptom.unreached() == Some(ip)
                    && symptom.node_fault().is_none()
                    && view.ip(ip).is_some_and(is_stuck)
            }
        },
        // A failed order belongs to the same problem. So do the lack of a usable standby, the
        // clients' failing requests, and a node's own lack of a certificate.
        Cause::NoCertificate { .. } => {
            matches!(symptom, Symptom::Down(_, Failure::NoCertificate))
                || matches!(
                    alarm,
                    Some(
                        Alarm::CertificateNotRenewed { .. }
                            | Alarm::NoStandby { .. }
                            | Alarm::RequestsFail { .. }
                    )
                )
                || symptom.certificate_fault(view).is_some()
        }
        Cause::Upstreams { .. } | Cause::Unstarted(_) => {
            upstreams::explain(view, symptom, |_| true)
        }
        Cause::Alarm(Alarm::RedisMissing) => {
            // An upstream whose health page needs the session store fails with Redis. All upstreams
            // share that store, so Redis is blamed only if none is healthy.
            matches!(
                alarm,
                Some(
                    Alarm::RedisImpaired { .. }
                        | Alarm::RequestsFail { .. }
                        | Alarm::NodeDegraded {
                            kind: FaultKind::RedisEndpoint,
                            ..
                        }
                )
            ) || route_fault(view, symptom) == Some(RouteFault::Requests)
                || (!has_healthy_upstream(view) && upstreams::explain(view, symptom, |_| true))
        }
        Cause::NodeFault { nodes, why, .. } => follows_from_node_fault(view, nodes, why, symptom),
        Cause::Alarm(Alarm::RequestsFail { .. }) => {
            route_fault(view, symptom) == Some(RouteFault::Requests)
        }
        Cause::Alarm(Alarm::NodeDegraded {
            kind: FaultKind::Files,
            ..
        }) => route_fault(view, symptom) == Some(RouteFault::Files),
        // The remaining routes fail only the owner's probes, or lack a primary.
        Cause::Alarm(Alarm::RouteDown { .. } | Alarm::TcpRouteDown { .. }) => {
            route_fault(view, symptom) == Some(RouteFault::Probes)
        }
        Cause::Alarm(Alarm::NodeDegraded {
            node,
            kind: FaultKind::Disk,
            ..
        }) => follows_from_disk(view, *node, symptom),
        Cause::Vacant(ip) | Cause::Cached { ip, .. } => symptom.unreached() == Some(ip),
        Cause::Alarm(alarm) => {
            // A critical alarm about an address explains why that address is unreached. Lost audio
            // or video is critical too, but keeps no client from reaching the address.
            let blocks_clients = alarm.is_critical() && !matches!(alarm, Alarm::MediaLost { .. });
            // A flaw that the owner itself has found is newer and more direct than such an
            // inference.
            let is_own_flaw = symptom
                .evidence(view)
                .is_some_and(|it| !it.is_from_observers());
            blocks_clients
                && !is_own_flaw
                && alarm.ip().is_some()
                && symptom.unreached() == alarm.ip()
        }
    }
}

/// Whether a symptom follows from the faulty disk of a node that still runs.
fn follows_from_disk(view: &View<'_>, node: NodeId, symptom: &Symptom) -> bool {
    match symptom.alarm() {
        Some(Alarm::NoStandby { ip }) => {
            let is_owner = view.owner(ip).is_some_and(|owner| owner.node == node);
            !is_owner && has_candidate(view, ip, &[node])
        }
        Some(Alarm::RedisImpaired { node: host, .. }) => *host == node,
        _ => false,
    }
}

/// Whether a symptom follows from the fault `why`, which keeps these nodes from serving clients.
fn follows_from_node_fault(
    view: &View<'_>,
    nodes: &[NodeId],
    why: &str,
    symptom: &Symptom,
) -> bool {
    if let Some((node, other)) = symptom.node_fault() {
        let is_same_fault = other == why;
        let is_outage_at_faulty_node = nodes.contains(&node) && symptom.unserved().is_some();
        return is_same_fault || is_outage_at_faulty_node;
    }

    let has_faulty_owner = |ip| {
        view.owner(ip)
            .is_some_and(|owner| nodes.contains(&owner.node))
    };
    match symptom {
        Symptom::Down(_, Failure::Vacant(Some(node)))
        | Symptom::Alarm(Alarm::RequestsFail { node, .. }) => nodes.contains(node),
        Symptom::Alarm(Alarm::TcpRouteDown { .. }) => view.spec.service_ips().any(|ip| {
            has_faulty_owner(&ip.name)
                && routes::at_owner(view, &ip.name).is_some_and(|it| it.are_all_down)
        }),
        // Without its fault, one of these nodes could take the address.
        Symptom::Alarm(Alarm::NoStandby { ip } | Alarm::NotServed { ip, .. }) => {
            has_candidate(view, ip, nodes)
        }
        Symptom::Alarm(Alarm::NodeDegraded {
            node, why: other, ..
        }) => nodes.contains(node) && other == why,
        _ => symptom.unreached().is_some_and(has_faulty_owner),
    }
}

/// Whether the loss of these nodes, together with their hosts, explains a symptom.
///
/// Any loss explains a lack of voters (`RedundancyLost`) and a faulty link between nodes
/// (`PeerLink`). The loss of a candidate explains why no node can take its address.
fn follows_from_loss(view: &View<'_>, lost: &[NodeId], symptom: &Symptom) -> bool {
    let has_redis = |node: &NodeId| view.spec.redis_server(*node).is_some();

    // The loss explains a site's unhealthy upstreams if all its nodes are lost, or if each of these
    // upstreams ran on a lost host. A database replica is unhealthy on purpose.
    let went_with_hosts = |site: &SiteName| {
        let mut nodes = view
            .spec
            .nodes
            .iter()
            .filter(|node| node.site == *site)
            .peekable();
        let hosts: Vec<_> = lost
            .iter()
            .filter_map(|node| Some(view.node(*node)?.peer.ip()))
            .collect();

        let is_on_lost_host = |address: &str| {
            address
                .parse()
                .is_ok_and(|at: SocketAddr| hosts.contains(&at.ip()))
        };
        let is_site_lost = nodes.peek().is_some() && nodes.all(|node| lost.contains(&node.id));
        is_site_lost
            || view
                .state
                .upstreams_at(site, Verdict::Unhealthy)
                .all(|it| is_on_lost_host(&it.address) || view.state.has_other_role(&it.name))
    };

    // A provider may still route an address to a lost node, although it has a new owner.
    let gets_packets = |ip| {
        view.ip(ip)
            .and_then(|ip| provider_calls::receiver(view, ip))
            .is_some_and(|node| lost.contains(&node))
    };

    match symptom {
        Symptom::Alarm(
            Alarm::RedundancyLost { .. }
            | Alarm::NodeDegraded {
                kind: FaultKind::PeerLink,
                ..
            },
        ) => true,
        Symptom::Alarm(
            Alarm::NoStandby { ip }
            | Alarm::NotServed {
                ip,
                obstacle: Obstacle::NoCandidate,
            },
        ) => has_candidate(view, ip, lost),
        Symptom::Alarm(Alarm::RedisAlone { .. }) => lost.iter().any(has_redis),
        Symptom::Alarm(Alarm::RedisMissing) => view
            .state
            .redis
            .primary
            .as_ref()
            .is_some_and(|it| lost.contains(&it.node)),
        Symptom::Down(_, Failure::Vacant(Some(node))) if lost.contains(node) => true,
        _ => {
            symptom.unreached().is_some_and(gets_packets)
                || upstreams::explain(view, symptom, went_with_hosts)
        }
    }
}

fn has_healthy_upstream(view: &View<'_>) -> bool {
    view.spec
        .sites
        .iter()
        .map(|site| view.health(&site.name))
        .any(|it| it.unhealthy < it.upstreams)
}

fn has_candidate(view: &View<'_>, ip: &FloatingIpName, nodes: &[NodeId]) -> bool {
    view.ip(ip).is_some_and(|ip| {
        view.spec
            .candidates(ip)
            .any(|node| nodes.contains(&node.id))
    })
}

/// Builds the problem for a cause and the symptoms that it explains.
fn problem(view: &View<'_>, cause: Cause, symptoms: &[Symptom]) -> Problem {
    let down = symptoms.iter().filter_map(|it| {
        if let Symptom::Down(ip, _) = it {
            Some(ip.clone())
        } else {
            None
        }
    });

    let unserved: Vec<_> = down.collect();
    let mut conditions: Vec<_> = symptoms
        .iter()
        .filter_map(Symptom::alarm)
        .cloned()
        .collect();

    // The outage of an address or a route comes first, and then the other critical alarms.
    conditions.sort_by_key(|alarm| {
        (
            !matches!(alarm, Alarm::NotServed { .. }),
            alarm.route().is_none(),
            !alarm.is_critical(),
        )
    });

    // The problem names an address only if no symptom names another.
    let mut ips = unserved
        .iter()
        .chain(conditions.iter().filter_map(Alarm::ip));
    let ip = ips
        .next()
        .filter(|first| ips.all(|other| other == *first))
        .cloned();

    let is_critical = !unserved.is_empty()
        || conditions.iter().any(Alarm::is_critical)
        || symptoms.contains(&Symptom::NoCertificate);

    // A failover is offered only for an address that is down.
    let unserved_ip = if unserved.is_empty() {
        None
    } else {
        ip.as_ref()
    };
    let follows_change = changes::can_explain(view, &cause, symptoms);
    let mut repair = repair(view, &cause, unserved_ip);
    if follows_change && repair.is_none() {
        repair = changes::rollback(view).map(Repair::Rollback);
    }

    let mut down_routes = Vec::new();
    if unserved.is_empty() {
        down_routes.extend(conditions.iter().filter_map(Alarm::route));
        down_routes.dedup();
    }
    let has_unconfirmed_route =
        matches!(cause, Cause::Upstreams { .. }) && routes::unconfirmed(view).is_some();

    Problem {
        node_reasons: node_reasons(view, &cause),
        down_routes,
        has_unconfirmed_route,
        follows_change,
        lead: lead(view, &conditions),
        cause,
        is_critical,
        ip,
        unserved,
        conditions,
        repair,
    }
}

/// Returns the raised alarm whose notification covers the problem. A lesser alarm waits briefly for
/// the first condition to be raised, which would otherwise cause a second notification.
fn lead(view: &View<'_>, conditions: &[Alarm]) -> Option<Alarm> {
    let raised = conditions
        .iter()
        .find(|alarm| view.leader_term.alarms.raised.contains(alarm))?;
    let has_waited = |since: &_| view.now >= *since + 2 * alarms::delay(view);
    let is_first = Some(raised) == conditions.first();
    let since = view.leader_term.alarms.condition_since.get(raised);
    (is_first || since.is_none_or(has_waited)).then(|| raised.clone())
}

/// Returns the operator's action that would work now and help against a cause, if there is one.
/// `unserved` is the problem's only address, if that address is down. A failover needs a standby
/// without a fault, and working credentials if a provider must be called.
fn repair(view: &View<'_>, cause: &Cause, unserved: Option<&FloatingIpName>) -> Option<Repair> {
    match cause {
        Cause::Paused => Some(Repair::Resume),
        // A failover would wait for the same lease.
        Cause::LongLease { .. } => None,
        Cause::Alarm(Alarm::BreakerOpen { .. }) => Some(Repair::ResetBreaker),
        _ => {
            // The leader would refuse a failover while a move is running.
            let ip = view
                .ip(unserved?)
                .filter(|ip| view.operation(&ip.name).is_none())?;
            let owner = view.owner(&ip.name).map(|owner| owner.node);
            let mut others = view
                .spec
                .candidates(ip)
                .filter(|node| Some(node.id) != owner);
            // `unfit` rejects a node that is silent, unready or worse than another candidate.
            // `fault` also rejects one whose fault all candidates share.
            let can_serve = others.any(|node| {
                rules::unfit(view, ip, node).is_none() && grade::fault(view, ip, node.id).is_none()
            });
            (can_serve && provider_calls::unmovable(view, ip).is_none()).then_some(Repair::Failover)
        }
    }
}

/// Returns the problem for a reason against a failover.
pub(super) fn no_failover(view: &View<'_>, why: String) -> Problem {
    problem(view, Cause::NoFailover(why), &[])
}
