//! Whether each route is served: an HTTP route, a TCP route, or a node's `[program]`. Grades,
//! alarms, the headline and the record of outages read this result, and judge no route themselves.
//!
//! `judgement` has the rule. This file gathers the rule's evidence, and keeps the results until
//! that evidence changes. A route is *troubled* at a node unless it is plainly served or not probed
//! yet.

mod judgement;
mod table;

pub(crate) use judgement::{RouteFault, RouteState};
pub(crate) use table::{Pool, RouteTable};

use super::application::{site_for_clients, upstreams_in_use};
use super::view::View;
use crate::report::{FailedProbes, FaultKind, NodeReport, ProbeReply, RouteView};
use judgement::{Checks, judge};
use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{FloatingIpName, NodeId, RouteId, UpstreamName};

/// Maximum number of an address's routes that get alarms and outages of their own at one time.
pub(crate) const LISTED_ROUTES_MAX: usize = 16;

type TroubledRoutes = BTreeMap<RouteId, RouteState>;

/// The states of the routes at all nodes that report.
#[derive(Debug, Clone, Default)]
pub(crate) struct RouteStates {
    /// The nodes whose evidence has changed since the last refresh.
    outdated: BTreeSet<NodeId>,
    /// The serving nodes that were heard at the last refresh.
    heard: Vec<NodeId>,
    /// The pools that serve clients although their probes fail.
    refuted_pools: BTreeSet<usize>,
    troubled: BTreeMap<NodeId, TroubledRoutes>,
    /// A candidate without a troubled route has no entry.
    addresses: BTreeMap<NodeId, BTreeMap<FloatingIpName, AddressRoutes>>,
    /// The routes that are troubled at every node, as the first node sees them.
    common: Vec<(RouteId, RouteState)>,
}

/// The troubled routes of one address at one candidate.
#[derive(Debug, Clone)]
pub(crate) struct AddressRoutes {
    /// At most [`LISTED_ROUTES_MAX`] routes, the worst first.
    pub(crate) troubled: Vec<(RouteId, RouteState)>,
    /// Whether the probes show that the candidate can serve no route.
    pub(crate) are_all_down: bool,
    /// The worst route whose probes fail here, and pass at another candidate.
    pub(crate) better_elsewhere: Option<(RouteId, RouteState)>,
    /// Number of all routes that the probes find down.
    pub(crate) down_count: usize,
}

impl RouteStates {
    /// Notes that a node's evidence has changed.
    pub(crate) fn invalidate(&mut self, node: NodeId) {
        self.outdated.insert(node);
    }

    /// Forgets all results, because the routes have changed.
    pub(crate) fn invalidate_all(&mut self) {
        self.outdated.extend(&self.heard);
    }

    /// Whether [`Self::refresh`] could change a result.
    pub(crate) fn is_outdated(&self, view: &View<'_>) -> bool {
        if !self.outdated.is_empty() {
            return true;
        }

        // Without any trouble, a node that falls silent changes no result.
        let is_calm = self.addresses.is_empty() && self.heard.len() == view.serving_nodes().count();
        let heard = serving_reports(view).map(|report| report.node);
        !is_calm && !heard.eq(self.heard.iter().copied())
    }

    /// Judges the routes of the nodes whose evidence has changed. The view lacks `self` meanwhile.
    pub(crate) fn refresh(&mut self, view: &View<'_>) {
        self.heard = serving_reports(view).map(|report| report.node).collect();

        let refuted_pools = refuted_pools(view);
        // With an application site, the state at one node depends on the votes of the others.
        if refuted_pools != self.refuted_pools || view.state.application_site.is_some() {
            self.refuted_pools = refuted_pools;
            self.troubled.clear();
        }

        let outdated = std::mem::take(&mut self.outdated);
        self.troubled
            .retain(|node, _| !outdated.contains(node) && view.contact(*node).is_heard());
        for report in serving_reports(view) {
            if !self.troubled.contains_key(&report.node) {
                let troubled = self.find_troubled(view, report);
                self.troubled.insert(report.node, troubled);
            }
        }

        let affected = self
            .troubled
            .iter()
            .filter(|(_, routes)| !routes.is_empty());
        self.addresses = affected
            .map(|(node, routes)| (*node, self.by_address(view, *node, routes)))
            .collect();

        let of_first = self.troubled.values().take(1).flatten();
        let is_common = |route| self.troubled.values().all(|it| it.contains_key(route));
        self.common = worst_first(of_first.filter(|(route, _)| is_common(*route)));
    }

    /// Judges the routes against which a node has any evidence.
    fn find_troubled(&self, view: &View<'_>, report: &NodeReport) -> TroubledRoutes {
        let mut states = TroubledRoutes::new();

        let failing = view.leader_term.health_votes.failing(report.node);
        let pools = failing.flat_map(|upstream| view.index.routes.pools_watching(upstream));
        let mut judged = BTreeSet::new();
        for pool in pools.filter(|pool| judged.insert(pool.id)) {
            let checks = self.pool_checks(view, report, pool);
            if matches!(checks, Checks::Pass | Checks::Incomplete) {
                continue;
            }
            for route in &pool.routes {
                let seen = report.routes.get(route).copied();
                states.insert(route.clone(), judge(checks, seen));
            }
        }

        for route in report.routes.keys().chain([&RouteId::Program]) {
            states
                .entry(route.clone())
                .or_insert_with(|| self.state(view, report, route));
        }

        states.retain(|_, state| !matches!(state, RouteState::Served | RouteState::Unprobed));
        states
    }

    /// Judges one route at the node that has sent a report.
    pub(crate) fn state(
        &self,
        view: &View<'_>,
        report: &NodeReport,
        route: &RouteId,
    ) -> RouteState {
        let checks = if let Some(pool) = view.index.routes.pool(route) {
            self.pool_checks(view, report, pool)
        } else if *route == RouteId::Program && report.faults.contains_key(&FaultKind::Program) {
            Checks::ProgramFails
        } else {
            Checks::Pass
        };
        judge(checks, report.routes.get(route).copied())
    }

    /// Sums up a node's own votes. The agreed verdicts would hide that one node is cut off.
    fn pool_checks(&self, view: &View<'_>, report: &NodeReport, pool: &Pool) -> Checks {
        let node = report.node;

        // The node uses no other server than the writer, even if another passes its probes.
        if let Some(id @ RouteId::Tcp(route)) = pool.routes.first()
            && let Some(writer) = view.state.writer(route)
            && let Some(vote) = view.leader_term.health_votes.get(node, writer)
            && !vote.healthy
        {
            // Clients do not notice a short gap of the health page, if their own port responds.
            let is_in_use = report.routes.get(id) == Some(&RouteView::ServesClients);
            if is_in_use && vote.failed.reply != ProbeReply::Unreached {
                return Checks::Pass;
            }
            return Checks::NoPrimary {
                detection: vote.failed.detection,
            };
        }

        if pool.is_at_one_site
            && let Some(site) = site_for_clients(view, node, pool)
        {
            return self.sum_of_votes(view, node, pool, upstreams_in_use(view, pool, site));
        }

        self.sum_of_votes(view, node, pool, pool.upstreams.iter())
    }

    /// Sums up a node's votes on those upstreams of a pool that may get clients.
    fn sum_of_votes<'a>(
        &self,
        view: &View<'_>,
        node: NodeId,
        pool: &Pool,
        upstreams: impl Iterator<Item = &'a UpstreamName>,
    ) -> Checks {
        let mut probes = FailedProbes::default();
        let mut is_complete = true;
        for upstream in upstreams {
            match view.leader_term.health_votes.get(node, upstream) {
                None => is_complete = false,
                Some(vote) if vote.healthy => return Checks::Pass,
                Some(vote) => {
                    probes.reply = probes.reply.max(vote.failed.reply);
                    probes.detection = probes.detection.max(vote.failed.detection);
                }
            }
        }

        if !is_complete {
            Checks::Incomplete
        } else if pool.is_primary_only {
            Checks::NoPrimary {
                detection: probes.detection,
            }
        } else {
            Checks::AllFail {
                probes,
                are_refuted: self.refuted_pools.contains(&pool.id),
            }
        }
    }

    /// Sorts a node's troubled routes by the addresses that the node may own.
    fn by_address(
        &self,
        view: &View<'_>,
        node: NodeId,
        troubled: &TroubledRoutes,
    ) -> BTreeMap<FloatingIpName, AddressRoutes> {
        let table = &view.index.routes;
        let fails_probes = |state: &RouteState| state.fault() == Some(RouteFault::Probes);
        let has_program = view
            .contact(node)
            .heard()
            .is_some_and(|it| it.load.has_program);
        let serves_program = has_program && !troubled.contains_key(&RouteId::Program);

        let mut addresses = BTreeMap::new();
        for ip in view.spec.floating_ips.with_spares() {
            if !view.spec.is_candidate(ip, node) {
                continue;
            }

            let here = || troubled.iter().filter(|(route, _)| table.is_at(ip, route));
            let are_all_down = !serves_program
                && here().any(|(_, state)| fails_probes(state))
                && table
                    .routes_at(ip)
                    .all(|route| troubled.get(route).is_some_and(fails_probes));
            let repairable = here()
                .filter(|(_, state)| fails_probes(state) || **state == RouteState::Unconfirmed)
                .filter(|(route, _)| self.is_served_by_a_candidate(view, ip, route));

            let routes = AddressRoutes {
                troubled: worst_first(here()),
                are_all_down,
                down_count: here().filter(|(_, state)| fails_probes(state)).count(),
                better_elsewhere: worst_first(repairable).into_iter().next(),
            };
            addresses.insert(ip.name.clone(), routes);
        }

        addresses
    }

    fn is_served_by_a_candidate(
        &self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        route: &RouteId,
    ) -> bool {
        let untroubled = self
            .troubled
            .iter()
            .filter(|(_, it)| !it.contains_key(route));
        untroubled
            .filter(|(node, _)| view.spec.is_candidate(ip, **node))
            .filter_map(|(node, _)| view.contact(*node).heard())
            .any(|report| self.state(view, report, route) == RouteState::Served)
    }
}

fn serving_reports<'a>(view: &View<'a>) -> impl Iterator<Item = &'a NodeReport> {
    view.serving_nodes()
        .filter_map(|node| view.contact(node.id).heard())
}

fn refuted_pools(view: &View<'_>) -> BTreeSet<usize> {
    serving_reports(view)
        .flat_map(|report| report.routes.iter())
        .filter(|(_, seen)| **seen == RouteView::ServesClients)
        .filter_map(|(route, _)| Some(view.index.routes.pool(route)?.id))
        .collect()
}

/// Returns at most [`LISTED_ROUTES_MAX`] routes: those that are down, and then the unconfirmed.
fn worst_first<'a>(
    routes: impl Iterator<Item = (&'a RouteId, &'a RouteState)>,
) -> Vec<(RouteId, RouteState)> {
    let mut routes: Vec<_> = routes.collect();
    routes.sort_by_key(|(_, state)| (state.fault().is_none(), **state != RouteState::Unconfirmed));

    let listed = routes.into_iter().take(LISTED_ROUTES_MAX);
    listed
        .map(|(route, state)| (route.clone(), *state))
        .collect()
}

/// Returns the routes of an address at a candidate; `None` if the candidate has no troubled route.
pub(crate) fn at<'a>(
    view: &View<'a>,
    ip: &FloatingIpName,
    node: NodeId,
) -> Option<&'a AddressRoutes> {
    view.leader_term.routes.addresses.get(&node)?.get(ip)
}

/// Returns the routes of an address at its owner, unless the address refuses clients on purpose.
pub(crate) fn at_owner<'a>(view: &View<'a>, ip: &FloatingIpName) -> Option<&'a AddressRoutes> {
    let routes = at(view, ip, view.owner(ip)?.node)?;
    (!view.refuses_probes(ip)).then_some(routes)
}

/// Returns the troubled routes that clients meet, each in its worst state. Without a running owner,
/// a route counts if it is troubled at every node.
pub(crate) fn met_by_clients<'a>(view: &View<'a>) -> BTreeMap<&'a RouteId, RouteState> {
    let ips = view.spec.service_ips().map(|ip| &ip.name);
    let mut owners = ips.clone().filter_map(|ip| view.owner(ip));
    if !owners.any(|owner| view.contact(owner.node).is_heard()) {
        let common = view.leader_term.routes.common.iter();
        return common.map(|(route, state)| (route, *state)).collect();
    }

    let mut worst = BTreeMap::new();
    for routes in ips.filter_map(|ip| at_owner(view, ip)) {
        for (route, state) in &routes.troubled {
            let known = worst.entry(route).or_insert(*state);
            if known.fault().is_none() {
                *known = *state;
            }
        }
    }
    worst
}

/// Returns a route whose probes all fail, while no client of its upstreams shows whether they work.
pub(crate) fn unconfirmed<'a>(view: &View<'a>) -> Option<&'a RouteId> {
    let refuted = &view.leader_term.routes.refuted_pools;
    let is_refuted = |route| {
        view.index
            .routes
            .pool(route)
            .is_some_and(|pool| refuted.contains(&pool.id))
    };

    let mut troubled = met_by_clients(view).into_iter();
    let (route, _) =
        troubled.find(|(route, state)| *state == RouteState::Unconfirmed && !is_refuted(*route))?;
    Some(route)
}
