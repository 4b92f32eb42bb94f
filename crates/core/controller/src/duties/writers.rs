//! Chooses the *writer* of each route with `primary_only`: the one server that its clients use.
//!
//! A choice stays until its server is unfit and another server is fit. Each node's own probes keep
//! the clients from an unfit writer meanwhile.

use crate::evidence::view::View;
use twinsite_model::spec::TcpRouteSpec;
use twinsite_model::state::writer::{WRITER_PERMIT, Writer};
use twinsite_model::{Command, DisabledRule, Format, RouteName, UpstreamName, Verdict};

/// Returns the choices and activations that are due. Every report repeats this evaluation.
pub(crate) fn commands(view: &View<'_>) -> Vec<Command> {
    if view.state.format < Format::ROUTE_OUTAGES {
        return Vec::new();
    }

    let routes = view.spec.primary_routes();
    routes.filter_map(|route| command(view, route)).collect()
}

fn command(view: &View<'_>, route: &TcpRouteSpec) -> Option<Command> {
    if let Some(upstream) = successor(view, route) {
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
fn successor<'a>(view: &View<'_>, route: &'a TcpRouteSpec) -> Option<&'a UpstreamName> {
    let state = view.state;

    // Two routes to the same servers share their writer. Otherwise the written order decides.
    let is_writer = |name: &UpstreamName| state.writers.values().any(|it| it.upstream == *name);
    let best = |verdict| {
        let fit = route
            .upstreams
            .iter()
            .filter(|name| state.verdict(name) == verdict);
        fit.min_by_key(|name| !is_writer(name))
    };
    let any_passing = || best(Verdict::Healthy).or_else(|| best(Verdict::Draining));

    match state.writer(&route.name).map(|name| state.verdict(name)) {
        Some(Verdict::Healthy | Verdict::Unknown) => None,
        Some(Verdict::Draining) => best(Verdict::Healthy),
        Some(Verdict::Unhealthy) => any_passing(),
        None => any_passing().filter(|name| !awaits_earlier_verdict(view, route, name)),
    }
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
    let have_permits_expired = chosen_at.is_some_and(|at| view.now >= at + wait);

    let are_unused = have_all_followed || have_permits_expired;
    DisabledRule::WriterNotWaitedFor.hook(are_unused, true)
}
