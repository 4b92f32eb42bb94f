//! Relates unhealthy upstreams to the routes that they take down.

use super::symptoms::Symptom;
use crate::evidence::grade::Evidence;
use crate::evidence::routes::{self, AddressRoutes, RouteState};
use crate::evidence::view::View;
use crate::feedback::notice::Alarm;
use crate::report::ProbeReply;
use std::time::Duration;
use twinsite_model::{Generation, RouteId, SiteName, UpstreamName, Verdict};

/// Time after the founding for which an upstream may stay unstarted while others run. Afterwards
/// the service may have clients, who need their standby.
const START_TIMEOUT: Duration = Duration::from_hours(1);

/// The present result of one failing probe, as an example for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeFailure {
    pub upstream: UpstreamName,
    /// The response or the error, in one line.
    pub detail: String,
    pub reply: ProbeReply,
    /// Whether the upstream's route serves clients all the same.
    pub is_refuted: bool,
}

/// Chooses the most telling probe of these upstreams: that of a troubled route, if there is one.
pub(super) fn example(view: &View<'_>, names: &[UpstreamName]) -> Option<ProbeFailure> {
    let mut troubled: Vec<_> = routes::met_by_clients(view).into_iter().collect();
    troubled.sort_by_key(|(_, state)| (state.fault().is_none(), *state == RouteState::Unconfirmed));

    let of_route = troubled.into_iter().find_map(|(route, state)| {
        let pool = view.index.routes.pool(route)?;
        let failure = best_reply(view, &pool.upstreams)?;
        let is_refuted = state == RouteState::ServedDespiteProbes;
        names.contains(&failure.upstream).then_some(ProbeFailure {
            is_refuted,
            ..failure
        })
    });
    of_route.or_else(|| best_reply(view, names))
}

/// Whether these upstreams are unhealthy only because the operator of a new cluster has not started
/// them yet. `probe` is their most telling probe.
pub(super) fn await_start(
    view: &View<'_>,
    names: &[UpstreamName],
    probe: Option<&ProbeFailure>,
) -> bool {
    let state = view.state;
    // A restored cluster has had clients, and an upstream that responds has been started.
    let is_restored = state.generation > Generation(1);
    let responds = probe.is_some_and(|it| it.reply != ProbeReply::Unreached || it.is_refuted);
    if is_restored || responds || !names.iter().all(|name| state.unstarted.contains(name)) {
        return false;
    }

    let is_recent = |name| {
        let verdict = state.verdicts.get(name);
        verdict.is_some_and(|verdict| view.wall().since(verdict.since) < START_TIMEOUT)
    };
    state.has_never_served() || names.iter().all(is_recent)
}

/// Returns the failing probe with the most promising reply, and the first among equals.
fn best_reply(view: &View<'_>, upstreams: &[UpstreamName]) -> Option<ProbeFailure> {
    let observers = view.observers();
    let votes = &view.leader_term.health_votes;
    let failing = upstreams.iter().rev().filter_map(|upstream| {
        let mut cast = observers
            .iter()
            .filter_map(|node| votes.get(*node, upstream));
        Some((upstream, cast.find(|vote| !vote.healthy)?))
    });

    let (upstream, vote) = failing.max_by_key(|(_, vote)| vote.failed.reply)?;
    Some(ProbeFailure {
        upstream: upstream.clone(),
        detail: vote.detail.clone(),
        reply: vote.failed.reply,
        is_refuted: false,
    })
}

/// Whether the unhealthy upstreams of some sites explain a symptom.
pub(super) fn explain(
    view: &View<'_>,
    symptom: &Symptom,
    is_meant: impl Fn(&SiteName) -> bool,
) -> bool {
    let sites = view.spec.sites.iter().map(|site| &site.name);
    let is_explained = |route: &RouteId| {
        let meant: Vec<_> = sites.clone().filter(|site| is_meant(site)).collect();
        has_only_unhealthy(view, route, &meant)
    };
    let explains_total_loss = |routes: &AddressRoutes| {
        let mut forwarding = routes
            .troubled
            .iter()
            .filter(|(route, _)| *route != RouteId::Program);
        routes.are_all_down && forwarding.all(|(route, _)| is_explained(route))
    };

    match symptom {
        Symptom::Unhealthy(site) | Symptom::Alarm(Alarm::SiteUnhealthy { site }) => is_meant(site),
        Symptom::Alarm(alarm) if let Some(route) = alarm.route() => is_explained(&route),
        Symptom::Alarm(Alarm::RequestsFail { .. }) => {
            let mut troubled = routes::met_by_clients(view).into_iter();
            troubled.any(|(route, state)| state.fault().is_some() && is_explained(route))
        }
        Symptom::Alarm(Alarm::NoStandby { ip }) => {
            routes::at_owner(view, ip).is_some_and(explains_total_loss)
        }
        _ if symptom.evidence(view) == Some(Evidence::Upstreams) => {
            let place = symptom.ip().zip(symptom.node_fault());
            let at_node = place.and_then(|(ip, (node, _))| routes::at(view, ip, node));
            at_node.is_some_and(explains_total_loss)
        }
        _ => false,
    }
}

/// Whether every upstream of a route is unhealthy, and at one of these sites.
fn has_only_unhealthy(view: &View<'_>, route: &RouteId, sites: &[&SiteName]) -> bool {
    let is_unhealthy_there = |upstream| {
        view.state.verdict(upstream) == Verdict::Unhealthy
            && view
                .index
                .upstream_site(upstream)
                .is_some_and(|site| sites.contains(&site))
    };

    // A database's replicas are unhealthy on purpose, so a missing primary is a cause of its own.
    let pool = view.index.routes.pool(route);
    pool.is_some_and(|pool| !pool.is_primary_only && pool.upstreams.iter().all(is_unhealthy_there))
}
