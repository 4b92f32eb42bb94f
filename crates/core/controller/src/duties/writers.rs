//! Chooses the writer of each route with `primary_only`.
//!
//! A choice stays until its server is unfit and another server is fit. Each node's own probes keep
//! the clients from an unfit writer meanwhile. Routes to the same servers share their writer.

mod servers;

use crate::evidence::long_leases;
use crate::evidence::view::View;
use servers::Servers;
use twinsite_model::spec::TcpRouteSpec;
use twinsite_model::state::writer::{WRITER_PERMIT, Writer};
use twinsite_model::{Command, DisabledRule, NodeId, RouteName, UpstreamName, Verdict};

/// Number of long delays for which an unhealthy writer stays, while an address may move to it.
const MOVE_DELAYS: u32 = 3;

/// Returns the choices and activations that are due. Every report repeats this evaluation.
pub(crate) fn commands(view: &View<'_>) -> Vec<Command> {
    let servers = Servers::of(view);
    let routes = view.spec.primary_routes();
    routes
        .filter_map(|route| command(view, &servers, route))
        .collect()
}

fn command(view: &View<'_>, servers: &Servers<'_>, route: &TcpRouteSpec) -> Option<Command> {
    if let Some(upstream) = successor(view, servers, route) {
        return Some(Command::ChooseWriter {
            route: route.name.clone(),
            upstream: upstream.clone(),
        });
    }

    let writer = view.state.writers.get(&route.name)?;
    let is_due = !writer.is_active && are_others_unused(view, &route.name, writer);
    is_due.then(|| Command::ActivateWriter {
        route: route.name.clone(),
        chosen: writer.chosen,
    })
}

/// Returns the server that must become the writer, if there is one.
fn successor<'a>(
    view: &View<'_>,
    servers: &Servers<'_>,
    route: &'a TcpRouteSpec,
) -> Option<&'a UpstreamName> {
    let state = view.state;

    // Two routes to the same servers share their writer. Otherwise the written order decides.
    let is_writer = |name: &UpstreamName| {
        let mut writers = state.writers.values();
        writers.any(|it| servers.are_same(&it.upstream, name))
    };
    let best = |verdict| {
        let fit = route
            .upstreams
            .iter()
            .filter(|name| servers.verdict(state, name) == verdict);
        fit.min_by_key(|name| !is_writer(name))
    };
    let any_passing = || best(Verdict::Healthy).or_else(|| best(Verdict::Draining));

    // With `observe_only`, the writer changes only after an operator has drained it.
    let writer = state.writer(&route.name);
    let is_drained = writer.is_some_and(|name| state.drains.contains_key(name));
    let may_replace = is_drained || !view.spec.policy.observe_only;

    match writer.map(|name| servers.verdict(state, name)) {
        Some(Verdict::Healthy) if may_replace => shared_writer(view, servers, route),
        Some(Verdict::Healthy | Verdict::Unknown) => None,
        Some(Verdict::Draining) => best(Verdict::Healthy),
        Some(Verdict::Unhealthy) if !may_replace => None,
        Some(Verdict::Unhealthy) if awaits_move(view, route) => None,
        Some(Verdict::Unhealthy) => any_passing(),
        None => any_passing().filter(|name| !awaits_earlier_verdict(view, route, name)),
    }
}

/// Returns the writer that a route with a healthy one must take over from another route to the same
/// servers. The later choice gives way, unless the other route cannot use this route's server.
fn shared_writer<'a>(
    view: &View<'_>,
    servers: &Servers<'_>,
    route: &'a TcpRouteSpec,
) -> Option<&'a UpstreamName> {
    let state = view.state;
    let own = state.writers.get(&route.name)?;

    view.spec.primary_routes().find_map(|other| {
        let theirs = state.writers.get(&other.name)?;
        if servers.are_same(&own.upstream, &theirs.upstream) {
            return None;
        }

        let theirs_here = servers.name_in(route, &theirs.upstream)?;
        let own_there = servers.name_in(other, &own.upstream)?;
        let is_healthy = |name| servers.verdict(state, name) == Verdict::Healthy;
        let may_follow_us = match servers.verdict(state, own_there) {
            Verdict::Healthy | Verdict::Unknown => true,
            Verdict::Draining | Verdict::Unhealthy => false,
        };

        let gives_way = theirs.chosen < own.chosen || !may_follow_us;
        let is_usable = is_healthy(theirs_here) && is_healthy(&theirs.upstream);
        (gives_way && is_usable).then_some(theirs_here)
    })
}

/// Whether an unhealthy writer stays for now, because an address should move to its site.
///
/// In a cut between the sites, another route may have its only primary at that site. A new writer
/// on this side would then leave no node that serves both routes.
fn awaits_move(view: &View<'_>, route: &TcpRouteSpec) -> bool {
    let state = view.state;
    let Some(writer) = state.writer(&route.name) else {
        return false;
    };

    let long_delay = view.long_delay();
    let record = state.verdicts.get(writer);
    let is_recent = record.is_some_and(|it| view.wall().since(it.since) < MOVE_DELAYS * long_delay);

    let site_of = |name: &UpstreamName| view.index.upstream_site(name);
    let mut local_nodes = view
        .serving_nodes()
        .filter(|it| Some(&it.site) == site_of(writer));
    let is_reached_locally = local_nodes.any(|node| may_reach(view, node.id, writer));

    let needs_that_site = |other: &TcpRouteSpec| {
        let mut servers = other.upstreams.iter();
        let has_alternative = servers.any(|name| {
            site_of(name) != site_of(writer) && state.verdict(name) == Verdict::Healthy
        });
        state.writer(&other.name).and_then(site_of) == site_of(writer) && !has_alternative
    };
    let mut others = view
        .spec
        .primary_routes()
        .filter(|it| it.name != route.name);

    is_recent && is_reached_locally && others.any(needs_that_site)
}

/// Whether a node may find a server healthy. The cut can hide the node from the leader too.
fn may_reach(view: &View<'_>, node: NodeId, server: &UpstreamName) -> bool {
    if view.contact(node).is_heard() {
        return view.leader_term.health_votes.is_good(node, server) != Some(false);
    }

    let mut reports = view.heard_reports();
    reports.any(|report| report.peers_heard.contains(&node))
}

/// Whether a server before the candidate may get its first verdict in the same round of probes.
fn awaits_earlier_verdict(view: &View<'_>, route: &TcpRouteSpec, candidate: &UpstreamName) -> bool {
    let record = view.state.verdicts.get(candidate);
    let is_recent = record.is_some_and(|it| view.wall().since(it.since) < view.index.probe_round());

    let mut earlier = route.upstreams.iter().take_while(|name| *name != candidate);
    is_recent && earlier.any(|name| view.state.verdict(name) == Verdict::Unknown)
}

/// Whether every node has left the other servers, or its permit for them has expired.
fn are_others_unused(view: &View<'_>, route: &RouteName, writer: &Writer) -> bool {
    let have_all_followed = view.serving_nodes().all(|node| {
        let report = view.contact(node.id).heard();
        report.is_some_and(|report| report.writers_followed >= writer.chosen)
    });

    let chosen_at = view.leader_term.timeline.writer_chosen_at(route);
    let wait = view.timing.outlast(WRITER_PERMIT);
    let last_permit = chosen_at.max(long_leases::last_permit(view));
    let have_permits_expired = last_permit.is_some_and(|at| view.now >= at + wait);

    let are_unused = have_all_followed || have_permits_expired;
    DisabledRule::WriterNotWaitedFor.hook(are_unused, true)
}
