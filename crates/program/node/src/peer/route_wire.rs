//! Converts the part of a report that shows whether the routes work: health votes, and the
//! observations of single routes.

use super::pb;
use super::wire::{MalformedMessage, upstream_name};
use std::time::Duration;
use twinsite_controller::UpstreamView;
use twinsite_controller::report::{
    FailedProbes, ProbeReply, REPORT_ROUTES_MAX, RouteView, RouteViews,
};
use twinsite_model::RouteId;

fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

pub(super) fn vote_to_pb(view: UpstreamView) -> pb::ReportedUpstream {
    pb::ReportedUpstream {
        upstream: view.upstream.into(),
        healthy: view.healthy,
        detail: view.detail,
        age_ms: milliseconds(view.age),
        reached: view.failed.reply != ProbeReply::Unreached,
        rejection: match view.failed.reply {
            ProbeReply::Rejection(status) => Some(status.into()),
            ProbeReply::Unreached | ProbeReply::Error => None,
        },
        detection_ms: milliseconds(view.failed.detection),
    }
}

pub(super) fn vote(message: pb::ReportedUpstream) -> Result<UpstreamView, MalformedMessage> {
    let reply = match message.rejection.map(u16::try_from) {
        Some(Ok(status)) => ProbeReply::Rejection(status),
        Some(Err(_)) => return Err(MalformedMessage("not an HTTP status")),
        None if message.reached => ProbeReply::Error,
        None => ProbeReply::Unreached,
    };

    Ok(UpstreamView {
        upstream: upstream_name(message.upstream)?,
        healthy: message.healthy,
        detail: message.detail,
        age: Duration::from_millis(message.age_ms.into()),
        failed: FailedProbes {
            reply,
            detection: Duration::from_millis(message.detection_ms.into()),
        },
    })
}

pub(super) fn routes_to_pb(routes: RouteViews) -> Vec<pb::ReportedRoute> {
    let convert = |(route, view)| {
        let (name, tcp) = match route {
            RouteId::Http(name) => (name, false),
            RouteId::Tcp(name) => (name, true),
            // A failing program is among the node's faults.
            RouteId::Program => return None,
        };
        let (finding, detection) = match view {
            RouteView::ServesClients => (pb::RouteFinding::ServesClients, Duration::ZERO),
            RouteView::FailsClients { detection, .. } => {
                (pb::RouteFinding::FailsClients, detection)
            }
            RouteView::LacksFiles => (pb::RouteFinding::LacksFiles, Duration::ZERO),
        };

        Some(pb::ReportedRoute {
            name: name.into(),
            tcp,
            finding: finding.into(),
            probes_fail: matches!(
                view,
                RouteView::FailsClients {
                    probes_fail: true,
                    ..
                }
            ),
            detection_ms: milliseconds(detection),
        })
    };
    routes.into_iter().filter_map(convert).collect()
}

/// Skips the views that this version does not know.
pub(super) fn routes(messages: &[pb::ReportedRoute]) -> Result<RouteViews, MalformedMessage> {
    let mut routes = RouteViews::new();
    for message in messages.iter().take(REPORT_ROUTES_MAX) {
        let detection = Duration::from_millis(message.detection_ms.into());
        let view = match message.finding() {
            pb::RouteFinding::ServesClients => RouteView::ServesClients,
            pb::RouteFinding::FailsClients => RouteView::FailsClients {
                detection,
                probes_fail: message.probes_fail,
            },
            pb::RouteFinding::LacksFiles => RouteView::LacksFiles,
            pb::RouteFinding::Unspecified => continue,
        };

        let name = message
            .name
            .parse()
            .map_err(|_| MalformedMessage("not a route's name"))?;
        let route = if message.tcp {
            RouteId::Tcp(name)
        } else {
            RouteId::Http(name)
        };
        routes.insert(route, view);
    }
    Ok(routes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_and_routes_round_trip() {
        let detection = Duration::from_millis(1_500);
        for reply in [
            ProbeReply::Unreached,
            ProbeReply::Error,
            ProbeReply::Rejection(400),
        ] {
            let view = UpstreamView {
                upstream: "web".parse().unwrap(),
                healthy: false,
                detail: "probed".to_owned(),
                age: Duration::from_millis(7),
                failed: FailedProbes { reply, detection },
            };
            assert_eq!(vote(vote_to_pb(view.clone())).unwrap(), view);
        }

        let views = RouteViews::from([
            (
                RouteId::Http("api".parse().unwrap()),
                RouteView::ServesClients,
            ),
            (RouteId::Http("app".parse().unwrap()), RouteView::LacksFiles),
            (
                RouteId::Tcp("db".parse().unwrap()),
                RouteView::FailsClients {
                    detection,
                    probes_fail: true,
                },
            ),
        ]);
        assert_eq!(routes(&routes_to_pb(views.clone())).unwrap(), views);
    }
}
