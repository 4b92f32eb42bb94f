//! Compares the two entrances of a service, by the effect of their flaws and routes on a client
//! that has connected. A client that cannot connect takes the other entrance without any help.
//!
//! The *active site* is that of the first entrance's owner. Both entrances lead to the upstreams of
//! that site, and to the same Redis.

use super::{Evidence, Impact, flaws};
use crate::evidence::routes::{self, RouteFault};
use crate::evidence::view::View;
use crate::report::{FaultKind, NodeReport, RedisAccess, StoreView};
use std::cmp::Reverse;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{DisabledRule, NodeId, SiteName};

/// An address of the service, with the report of the node that gets its clients.
#[derive(Clone, Copy)]
pub(crate) struct Entrance<'a> {
    pub(crate) ip: &'a FloatingIpSpec,
    pub(crate) report: &'a NodeReport,
}

/// A way in which an entrance fails its connected clients.
pub(crate) struct Deficit {
    impact: Impact,
    /// Whether only probes of the open entrance show the deficit.
    pub(crate) needs_open_entrance: bool,
    /// The cause, in one line.
    pub(crate) why: String,
}

impl Deficit {
    const fn new(impact: Impact, why: String) -> Self {
        Self {
            impact,
            needs_open_entrance: false,
            why,
        }
    }
}

/// Returns the worst deficit of the second entrance, if that entrance serves worse than the first.
/// The worst impact decides, and then the number of deficits.
pub(crate) fn disadvantage(
    view: &View<'_>,
    first: Entrance<'_>,
    second: Entrance<'_>,
) -> Option<Deficit> {
    let active_site = view.site_of(first.report.node)?;
    let of_first = deficits(view, active_site, first, second.report);
    let of_second = deficits(view, active_site, second, first.report);

    let rank = |deficits: &[Deficit]| {
        let worst = deficits.iter().map(|deficit| deficit.impact).min();
        (worst.unwrap_or(Impact::Served), Reverse(deficits.len()))
    };
    if rank(&of_second) >= rank(&of_first) {
        return None;
    }
    of_second.into_iter().min_by_key(|deficit| deficit.impact)
}

/// `other` is the report from the other entrance. It shows which servers can be reached at all.
fn deficits(
    view: &View<'_>,
    active_site: &SiteName,
    entrance: Entrance<'_>,
    other: &NodeReport,
) -> Vec<Deficit> {
    let node = entrance.report.node;
    let mut found = DisabledRule::EntranceGradeIgnored.hook(by_grade(view, entrance), Vec::new());
    found.extend(missed_upstreams(view, active_site, node, other.node));
    found.extend(down_routes(view, entrance));
    if view.site_of(node) != Some(active_site) {
        found.extend(faulty_link(view, entrance.report, other.node));
        found.extend(lossy_link(view, entrance.report));
    }

    if reaches_redis(view, entrance.report) == Some(false)
        && reaches_redis(view, other) == Some(true)
    {
        let why = format!(
            "{} does not reach the Redis that {active_site} uses",
            view.name(node)
        );
        found.push(Deficit::new(Impact::NotServed, why));
    }
    found
}

fn by_grade(view: &View<'_>, entrance: Entrance<'_>) -> Vec<Deficit> {
    let node = entrance.report.node;
    flaws(view, entrance.ip, node)
        .into_iter()
        .filter(|flaw| flaw.is_node_fault() && fails_connected_clients(flaw.evidence))
        .map(|flaw| Deficit {
            impact: flaw.impact,
            needs_open_entrance: flaw.evidence.is_from_observers(),
            why: format!("{}: {}", view.name(node), flaw.why),
        })
        .collect()
}

/// Every kind of evidence counts, except these. A silence turns clients away. The other kinds exist
/// only at a first entrance, and the routes show their effect at both.
const fn fails_connected_clients(evidence: Evidence) -> bool {
    let is_silence = matches!(
        evidence,
        Evidence::Path(_) | Evidence::Silence | Evidence::UnlocatedSilence
    );
    !is_silence && !matches!(evidence, Evidence::Program | Evidence::Route)
}

/// Returns the routes that the node's own checks find down. Failing requests do not count: they
/// show only where the clients are, and would follow those clients.
fn down_routes(view: &View<'_>, entrance: Entrance<'_>) -> Vec<Deficit> {
    let node = entrance.report.node;
    let Some(routes) = routes::at(view, &entrance.ip.name, node) else {
        return Vec::new();
    };

    let troubled = routes.troubled.iter();
    troubled
        .filter(|(_, state)| matches!(state.fault(), Some(RouteFault::Probes | RouteFault::Files)))
        .map(|(route, _)| {
            Deficit::new(
                Impact::RouteDown,
                format!("{} cannot serve {route}", view.name(node)),
            )
        })
        .collect()
}

/// Returns a deficit if a node loses large packets on its way to `owner`. The small probes of the
/// upstreams pass such a link, but pages do not. The node's fault lists the affected nodes by name.
fn faulty_link(view: &View<'_>, report: &NodeReport, owner: NodeId) -> Option<Deficit> {
    let fault = report.faults.get(&FaultKind::PeerLink)?;
    let owner = view.name(owner);
    let names_owner = fault.split([' ', ',']).any(|word| word == owner);
    names_owner.then(|| {
        Deficit::new(
            Impact::BlackHole,
            format!("{}: {fault}", view.name(report.node)),
        )
    })
}

/// Returns a deficit if a node loses many packets on its way to the active site. The probes of the
/// upstreams fail only now and then on such a link.
fn lossy_link(view: &View<'_>, report: &NodeReport) -> Option<Deficit> {
    let fault = report.faults.get(&FaultKind::EntranceLink)?;
    let why = format!("{}: {fault}", view.name(report.node));
    Some(Deficit::new(Impact::Lossy, why))
}

/// Returns a deficit if `node` misses upstreams of the active site that `other` reaches. Their
/// routes may still work, but their rooms and users have no other place.
fn missed_upstreams(
    view: &View<'_>,
    site: &SiteName,
    node: NodeId,
    other: NodeId,
) -> Option<Deficit> {
    let votes = &view.leader_term.health_votes;
    // Usually no probe fails, and the upstreams need no visit.
    votes.failing(node).next()?;

    let at_site = view
        .spec
        .upstreams
        .iter()
        .filter(|upstream| upstream.site == *site);
    let (missed, reached): (Vec<_>, Vec<_>) = at_site
        .map(|upstream| &upstream.name)
        .filter(|upstream| votes.is_good(other, upstream) == Some(true))
        .partition(|upstream| votes.is_good(node, upstream) == Some(false));

    let name = view.name(node);
    let upstream = missed.first()?;
    Some(if reached.is_empty() {
        Deficit::new(
            Impact::NotServed,
            format!("{name} reaches no instance at {site}"),
        )
    } else {
        Deficit::new(
            Impact::RouteDown,
            format!("{name} does not reach {upstream}"),
        )
    })
}

/// Whether a node reaches the managed primary and the session store; `None` if it uses neither.
fn reaches_redis(view: &View<'_>, report: &NodeReport) -> Option<bool> {
    let primary = view
        .state
        .redis
        .usable()
        .and_then(|primary| report.redis.access.get(&primary.node));
    let store = match report.store {
        StoreView::Reachable => Some(true),
        StoreView::Unreachable { .. } => Some(false),
        StoreView::Embedded => None,
    };
    primary
        .map(|access| *access == RedisAccess::Reached)
        .into_iter()
        .chain(store)
        .min()
}
