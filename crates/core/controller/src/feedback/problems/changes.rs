//! Finds the problems that the newest change of the specification can have caused.
//!
//! A change on trial is undone automatically if a critical problem is blamed on it.

use super::Cause;
use super::symptoms::Symptom;
use crate::evidence::grade::Evidence;
use crate::evidence::routes;
use crate::evidence::view::View;
use crate::feedback::alarms;
use crate::feedback::notice::{Alarm, Drift, Obstacle};
use crate::report::FaultKind;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::spec::{HealthSpec, UpstreamSpec};
use twinsite_model::state::trial::TRIAL_AUTHOR;
use twinsite_model::{ClusterSpec, Revision, RouteId, WallTime};

/// Time by which the last evidence of service may precede the change that ended it.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(2);

/// Whether a cause began shortly after the newest change, and concerns a part that it changed. That
/// is a guess from timing, so the problem keeps its own cause and remedy.
pub(super) fn can_explain(view: &View<'_>, cause: &Cause, symptoms: &[Symptom]) -> bool {
    // `wanted_spec` includes changes to a floating IP that still wait for its release.
    let (Some(new), Some(former)) = (view.state.wanted_spec(), view.state.earlier_specs.back())
    else {
        return false;
    };

    // A rollback of an undone trial would restore the failed specification.
    if former.replaced_by == TRIAL_AUTHOR {
        return false;
    }

    let start = start(view, symptoms);
    let changed_at = trial_start(view).unwrap_or(former.until);
    let is_after_change = |start: WallTime| start.plus(EVIDENCE_AGE_MAX) >= changed_at;
    let is_suspect = match view.state.running_trial() {
        // A failure from before the change may hide one that the change causes. So a trial that
        // reaches its end is blamed for the older failure too, and does not pass.
        Some(trial) => start.is_none_or(is_after_change) || view.wall() >= trial.until,
        None => start.is_some_and(|start| {
            is_after_change(start) && start.since(former.until) < suspect_time(view, cause)
        }),
    };

    let old = view.state.trial_base().unwrap_or(&former.spec);
    is_suspect && concerns(view, cause, symptoms, old, new)
}

/// Returns the time of the change that began the running trial. Later changes have joined it.
fn trial_start(view: &View<'_>) -> Option<WallTime> {
    let trial = view.state.running_trial()?;
    let mut earlier = view.state.earlier_specs.iter();
    Some(earlier.rfind(|it| it.revision < trial.revision)?.until)
}

/// The probes find a broken upstream soon, so a later failure of an upstream has another cause.
fn suspect_time(view: &View<'_>, cause: &Cause) -> Duration {
    match cause {
        Cause::Upstreams { .. } => alarms::suspect_time(view).min(alarms::probing_time(view)),
        _ => alarms::suspect_time(view),
    }
}

/// Returns the revision before the newest change, unless restoring it would add or remove a node.
pub(super) fn rollback(view: &View<'_>) -> Option<Revision> {
    let former = view.state.earlier_specs.back()?;
    let has_all = view
        .spec
        .nodes
        .iter()
        .all(|node| former.spec.node(node.id).is_some());
    (has_all && former.spec.nodes.len() == view.spec.nodes.len()).then_some(former.revision)
}

/// Returns the upstreams that a specification gives to a route; `None` if it lacks the route.
fn upstreams_of<'a>(spec: &'a ClusterSpec, route: &RouteId) -> Option<Vec<&'a UpstreamSpec>> {
    let names = match route {
        RouteId::Http(name) => &spec.routes.iter().find(|it| it.name == *name)?.upstreams,
        RouteId::Tcp(name) => {
            &spec
                .tcp_routes
                .iter()
                .find(|it| it.name == *name)?
                .upstreams
        }
        RouteId::Program => return None,
    };

    if names.is_empty() {
        return Some(spec.http_upstreams().collect());
    }
    Some(
        names
            .iter()
            .filter_map(|name| spec.upstream(name))
            .collect(),
    )
}

/// Returns the start of the worst symptom; `None` if that may have been before this leader's
/// election.
fn start(view: &View<'_>, symptoms: &[Symptom]) -> Option<WallTime> {
    let down = symptoms.iter().find_map(|it| {
        if let Symptom::Down(ip, _) = it {
            Some(ip)
        } else {
            None
        }
    });
    let down_routes = symptoms.iter().filter_map(|it| it.alarm()?.route());
    let of_routes =
        down_routes.filter_map(|route| view.leader_term.running_outages.route_down_since(&route));
    let verdicts = symptoms.iter().filter_map(|it| match it {
        Symptom::Unhealthy(site) => Some(view.health(site).changed),
        _ => None,
    });

    let of_alarm = || {
        let alarm = symptoms
            .iter()
            .filter_map(Symptom::alarm)
            .min_by_key(|alarm| !alarm.is_critical())?;
        let since = view
            .leader_term
            .alarms
            .condition_since
            .get(alarm)
            .copied()
            .unwrap_or(view.now);
        (since > view.settled_at() + alarms::delay(view) / 4).then(|| view.wall_at(since))
    };
    down.and_then(|ip| view.leader_term.running_outages.down_since(ip, view.wall()))
        .or_else(|| of_routes.max())
        .or_else(|| verdicts.max())
        .or_else(of_alarm)
}

/// Whether the specifications differ in a part on which a cause depends.
fn concerns(
    view: &View<'_>,
    cause: &Cause,
    symptoms: &[Symptom],
    old: &ClusterSpec,
    new: &ClusterSpec,
) -> bool {
    // The comparison ignores `interval` and `slow_start`, which make no upstream fail.
    let health_changed = || {
        old.health
            != HealthSpec {
                interval: old.health.interval,
                slow_start: old.health.slow_start,
                ..new.health.clone()
            }
    };

    let probes_changed =
        || old.upstreams != new.upstreams || health_changed() || old.redis != new.redis;
    let certificates_changed = || old.certificates != new.certificates || old.acme != new.acme;
    let addresses_changed = || old.floating_ips != new.floating_ips;

    let routes_changed = || old.routes != new.routes || old.tcp_routes != new.tcp_routes;
    let troubled = routes::met_by_clients(view);
    let troubled_route_changed = || {
        troubled
            .keys()
            .any(|route| upstreams_of(old, route) != upstreams_of(new, route))
    };

    match cause {
        Cause::Missing { nodes, .. } => nodes.iter().any(|node| {
            old.node(*node)
                .zip(new.node(*node))
                .is_some_and(|(old, new)| old.peer != new.peer)
        }),
        Cause::Provider { .. } => addresses_changed() || old.nodes != new.nodes,
        // By default, automatic HTTPS (`acme`) orders certificates for the routes' host names.
        Cause::NoCertificate { .. } => {
            certificates_changed() || addresses_changed() || routes_changed()
        }
        // The page that the health probes request may need Redis.
        Cause::Upstreams { names, .. } => {
            // `stands_for` matches an upstream's own name, and the names of a dynamic upstream's
            // replicas.
            let is_changed = |name: &twinsite_model::UpstreamName| {
                new.upstreams
                    .iter()
                    .any(|it| it.stands_for(name.as_str()) && old.upstream(&it.name) != Some(it))
            };
            health_changed()
                || old.redis != new.redis
                || troubled_route_changed()
                || (troubled.is_empty() && names.iter().any(is_changed))
        }
        Cause::NodeFault { .. } => match symptoms.iter().find_map(|it| it.evidence(view)) {
            Some(Evidence::Upstreams | Evidence::Route | Evidence::Site) => {
                probes_changed() || routes_changed()
            }
            Some(Evidence::Files) => routes_changed(),
            Some(Evidence::Path(_)) => addresses_changed(),
            _ => addresses_changed() || certificates_changed() || old.proxy != new.proxy,
        },
        Cause::Alarm(alarm) => match alarm {
            // The assigned nodes have failed for an unknown reason, so any part is suspect.
            Alarm::NotServed {
                obstacle: Obstacle::OwnersFailed { .. },
                ..
            } => true,
            Alarm::RouteDown { .. } | Alarm::TcpRouteDown { .. } => {
                health_changed() || troubled_route_changed()
            }
            Alarm::NodeDegraded {
                kind: FaultKind::Files,
                ..
            } => {
                let roots = |spec: &ClusterSpec| -> BTreeSet<_> {
                    spec.routes
                        .iter()
                        .filter_map(|route| Some(route.files.as_ref()?.root.clone()))
                        .collect()
                };
                !roots(new).is_subset(&roots(old))
            }
            Alarm::RequestsFail { .. } => {
                probes_changed()
                    || routes_changed()
                    || certificates_changed()
                    || old.proxy != new.proxy
            }
            Alarm::RedisMissing | Alarm::RedisAlone { .. } | Alarm::RedisImpaired { .. } => {
                old.redis != new.redis
            }
            // A site's entry sets the address that its meeting servers announce for audio and
            // video.
            Alarm::MediaLost { .. }
            | Alarm::Drift {
                what: Drift::AnnouncedDiffers { .. },
                ..
            } => old.media != new.media || old.sites != new.sites,
            Alarm::CertificateNotRenewed { .. } => certificates_changed(),
            Alarm::EntranceClosed { .. } | Alarm::MoveFailed { .. } => false,
            _ => alarm.ip().is_some() && addresses_changed(),
        },
        // An operator sets a pause or withdraws a certificate. `Vacant` only says that no running
        // node has an address.
        Cause::NoFailover(_)
        | Cause::Withdrawn(_)
        | Cause::Stopped { .. }
        | Cause::ClosedPort { .. }
        | Cause::OldFormat(_)
        | Cause::Paused
        | Cause::Cached { .. }
        | Cause::Unstarted(_)
        | Cause::LongLease { .. }
        | Cause::Vacant(_) => false,
    }
}
