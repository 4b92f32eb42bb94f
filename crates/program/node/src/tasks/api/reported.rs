//! Converts the nodes' reports to public API types.

use super::convert;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_api::v1;
use twinsite_controller::report::redis_impairments;
use twinsite_controller::{
    Contact, Contacts, FloatingIpView, MediaView, NodeReport, OutsideView, ProbeEvidence,
    ProviderView, RedisRole, RedisServerView, Summary,
};
use twinsite_model::{FloatingIpName, NodeId, State, UpstreamName};

/// Returns the Redis servers of the specification, as their local nodes see them. A server that no
/// report describes is omitted; `redis_problems` gives the reason.
///
/// `primary` is the role that a server claims, and `behind_bytes` refers to the first such server.
pub(super) fn redis_servers(state: &State, reports: &[NodeReport]) -> Vec<v1::RedisServer> {
    let seen = reports
        .iter()
        .filter_map(|report| Some((report.node, report.redis.server?)));
    let seen: Vec<_> = seen.filter(|(node, _)| is_managed(state, *node)).collect();
    let is_primary = |part| matches!(part, RedisRole::Primary { .. });
    let primary_offset = seen
        .iter()
        .find(|(_, server)| is_primary(server.part))
        .map(|(_, server)| server.offset);

    let reports: Vec<_> = reports.iter().collect();
    let version = |node| {
        Some(
            reports
                .iter()
                .find(|report| report.node == node)?
                .redis
                .server_version
                .clone(),
        )
    };

    let server = |(node, server): &(NodeId, RedisServerView)| v1::RedisServer {
        node: node.0,
        node_name: state.node_name(*node),
        primary: is_primary(server.part),
        linked: match server.part {
            RedisRole::Primary { replicas } => replicas > 0,
            RedisRole::Replica { linked } => linked,
        },
        behind_bytes: if is_primary(server.part) {
            None
        } else {
            primary_offset.map(|offset| offset.saturating_sub(server.offset))
        },
        silence_ms: server.silence.map(convert::millis),
        keys: server.keys,
        version: version(*node).unwrap_or_default(),
        impairments: redis_impairments(state, &reports, *node),
    };
    seen.iter().map(server).collect()
}

/// Returns one line for each managed Redis server that cannot become primary. Empty on a follower,
/// which has no reports.
pub(super) fn redis_problems(state: &State, contacts: &Contacts) -> Vec<String> {
    let Some(spec) = &state.spec else {
        return Vec::new();
    };

    let problems = spec.redis.servers.iter().filter_map(|server| {
        let node = spec.node_named(&server.node)?.id;
        let why = match contacts.get(&node)? {
            Contact::Awaited { .. } => return None,
            Contact::Silent => "its node does not report; start `twinsite-node` there",
            Contact::Heard(report) if report.redis.server.is_some() => return None,
            Contact::Heard(report) => report
                .redis
                .server_error
                .as_deref()
                .unwrap_or("it does not respond"),
        };
        Some(format!(
            "the Redis beside {} ({}): {why}",
            server.node, server.address
        ))
    });
    problems.collect()
}

/// Updates `upstreams`, which come from the committed state, with the leader's newest observations.
///
/// Replaces the evidence: the probe results, one line for each probing node. Clears an announcement
/// that the reports show to be invalid or missing, but never sets a new one.
pub(super) fn refresh_upstreams(
    upstreams: &mut [v1::UpstreamState],
    mut evidence: BTreeMap<UpstreamName, ProbeEvidence>,
    reports: &[NodeReport],
) {
    let announcing: BTreeSet<_> = reports
        .iter()
        .flat_map(|report| &report.announced)
        .map(|seen| &seen.upstream)
        .collect();

    for upstream in upstreams {
        let Ok(name) = UpstreamName::new(upstream.name.as_str()) else {
            continue;
        };

        if let Some(ProbeEvidence { lines, age }) = evidence.remove(&name) {
            upstream.evidence = lines;
            upstream.evidence_age_ms = Some(convert::millis(age));
        }

        // A node reports an instance's invalid announcement with its text, and a missing one as
        // `None`. `max` prefers a text.
        let complaint = reports
            .iter()
            .filter_map(|report| report.unannounced.get(&name))
            .max();
        let Some(invalid_text) = complaint else {
            continue;
        };

        // A missing announcement counts only if no node has seen one, because not every node can
        // see it. An instance that does not serve the HTTP path `/announced` reports only to the
        // node of its own host.
        let is_missing_everywhere = !announcing.contains(&name);
        if invalid_text.is_some() || is_missing_everywhere {
            // The committed announcement is outdated, so it is not shown.
            upstream.invalid_announcement.clone_from(invalid_text);
            upstream.announced_ip = String::new();
            upstream.announced_token = None;
            upstream.announced_since_ms = 0;
        }
    }
}

fn is_managed(state: &State, node: NodeId) -> bool {
    state
        .spec
        .as_ref()
        .is_some_and(|spec| spec.redis_server(node).is_some())
}

fn media(state: &State, report: &NodeReport, media: &MediaView) -> v1::MediaProbe {
    let lost = media.lost.iter();
    let lost = lost.map(|(upstream, detail)| v1::LostMedia {
        upstream: upstream.to_string(),
        detail: detail.clone(),
    });
    v1::MediaProbe {
        asked_by: state.node_name(report.node),
        reached: media.reached,
        lost: lost.collect(),
    }
}

/// Returns the observed facts about each address, which may differ from the committed state.
///
/// Only the leader has `reports` and a `summary`. On a follower, each entry has only its name.
pub(super) fn truths(
    state: &State,
    reports: &[NodeReport],
    summary: Option<&Summary>,
) -> Vec<v1::FloatingIpTruth> {
    let pb = twinsite_api::convert::token_to_pb;
    let truth = |ip: &FloatingIpName| {
        let views = || {
            reports
                .iter()
                .filter_map(move |report| Some((report, report.floating_ips.get(ip)?)))
        };
        let held_by = views().filter_map(|(report, view)| {
            let node_name = state.node_name(report.node);
            Some(v1::Holder {
                node: report.node.0,
                node_name,
                token: Some(pb(view.held?)),
            })
        });

        let outside = views().filter_map(|(report, view)| outside_probe(state, report.node, view));
        let provider =
            views().filter_map(|(report, view)| provider_sight(state, report.node, view));

        // The leader's summary lists the possible owners that could not serve the address now.
        let unable = summary
            .iter()
            .flat_map(|summary| &summary.unable)
            .filter(|(of, ..)| of == ip);
        let unable = unable.map(|(_, node, why)| v1::UnableNode {
            node: node.0,
            node_name: state.node_name(*node),
            why: why.clone(),
        });

        let ip_spec = state.spec.as_ref().and_then(|spec| spec.floating_ip(ip));
        let has_tls = ip_spec.is_some_and(|ip| !ip.tls_ports.is_empty());
        let lacks_certificate = has_tls && summary.is_some_and(|summary| summary.lacks_certificate);

        // Probes from the address's own segment do not show that clients beyond the router reach
        // it. The flag warns of that gap, unless a configured `probe_target` tests the way out.
        let probers = || views().filter(|(_, view)| view.outside.is_some());
        let segment_only = ip_spec.is_none_or(|ip| ip.probe_target.is_none())
            && probers().next().is_some()
            && probers().all(|(_, view)| view.observer.beyond_router == Some(false));

        let receivers = summary.and_then(|summary| summary.receivers.get(ip));
        let untested = summary.and_then(|summary| summary.untested.get(ip));
        let obstacle = summary.and_then(|summary| summary.rehearsal_obstacles.get(ip));

        v1::FloatingIpTruth {
            rehearsal_obstacle: obstacle.cloned().unwrap_or_default(),
            receivers: receivers.into_iter().flatten().map(|node| node.0).collect(),
            untested: untested.cloned().unwrap_or_default(),
            floating_ip: ip.to_string(),
            provider: provider.collect(),
            held_by: held_by.collect(),
            outside: outside.collect(),
            stranger: views()
                .find_map(|(_, view)| view.foreign_host)
                .map_or_else(String::new, |hardware| hardware.to_string()),
            unable: unable.collect(),
            lacks_certificate,
            segment_only,
            media: views()
                .filter_map(|(report, view)| Some(media(state, report, view.media.as_ref()?)))
                .collect(),
        }
    };
    state.floating_ips.keys().map(truth).collect()
}

/// Returns the result of a node's probe of an address, if it has one.
fn outside_probe(
    state: &State,
    reporter: NodeId,
    view: &FloatingIpView,
) -> Option<v1::OutsideProbe> {
    let probe = v1::OutsideProbe {
        asked_by: state.node_name(reporter),
        beyond_router: view.observer.beyond_router,
        lossy: view.observer.quality.is_lossy(),
        ..v1::OutsideProbe::default()
    };

    Some(match view.outside.as_ref()? {
        OutsideView::Answered { node, token } => v1::OutsideProbe {
            node: Some(node.0),
            node_name: state.node_name(*node),
            token: Some(twinsite_api::convert::token_to_pb(*token)),
            ..probe
        },
        OutsideView::Silent { detail, .. } => v1::OutsideProbe {
            silent: detail.clone(),
            ..probe
        },
    })
}

/// Returns where the provider routes an address, as far as a node knows, and why that node could
/// not move it. Another node may have read the route. `busy` means that a change is in progress.
fn provider_sight(
    state: &State,
    reporter: NodeId,
    view: &FloatingIpView,
) -> Option<v1::ProviderSight> {
    let trouble = match view.provider.as_ref()? {
        ProviderView::Able => String::new(),
        ProviderView::Unable { why } => why.clone(),
    };

    let routing = view.routing.as_ref();
    let node = routing.and_then(|seen| seen.to);
    Some(v1::ProviderSight {
        asked_by: state.node_name(reporter),
        node: node.map(|node| node.0),
        node_name: node.map(|node| state.node_name(node)).unwrap_or_default(),
        answered: routing.is_some_and(twinsite_controller::RoutingView::is_current),
        read_by: routing
            .map(|seen| state.node_name(seen.by))
            .unwrap_or_default(),
        age_ms: routing.map(|seen| convert::millis(seen.age)),
        busy: routing.is_some_and(|seen| seen.busy),
        trouble,
    })
}
