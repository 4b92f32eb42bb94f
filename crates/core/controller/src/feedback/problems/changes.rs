//! Finds the problems that a recent change of the specification can have caused.
//!
//! A *symptom* is one fact that is wrong now, and a *cause* explains a group of symptoms. An
//! *upstream* is a server behind the proxy. A change on *trial* is undone automatically if a
//! critical problem is blamed on it. A trial's `until` is its planned end.
//!
//! `earlier_specs` holds the replaced specifications, the oldest first. The `until` of each is the
//! time of the change that replaced it, and `replaced_by` is the author of that change.

use super::Cause;
use super::symptoms::Symptom;
use crate::evidence::grade::Evidence;
use crate::evidence::view::View;
use crate::feedback::alarms;
use crate::feedback::notice::{Alarm, Drift, Obstacle};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::HealthSpec;
use twinsite_model::state::trial::TRIAL_AUTHOR;
use twinsite_model::{ClusterSpec, WallTime};

/// Time by which the last evidence of service may precede the change that ended it.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(2);

/// A cause, with the symptoms that it explains.
type Group = (Cause, Vec<Symptom>);

/// Merges the causes that began shortly after a change, and concern a part that it changed.
pub(super) fn blame(view: &View<'_>, groups: Vec<Group>) -> Vec<Group> {
    let mut blamed = BTreeMap::<_, Vec<_>>::new();
    let mut others = Vec::new();
    for group in groups {
        match culprit(view, &group) {
            Some(change) => blamed.entry(change).or_default().push(group),
            None => others.push(group),
        }
    }

    others.extend(blamed.into_iter().map(|(later_changes, groups)| {
        let (effects, symptoms): (Vec<_>, Vec<_>) = groups.into_iter().unzip();
        (
            Cause::Change {
                effects,
                later_changes,
            },
            symptoms.concat(),
        )
    }));
    others
}

/// Finds the newest change that explains a cause and is still in force. Returns the number of
/// changes after it.
fn culprit(view: &View<'_>, (cause, symptoms): &Group) -> Option<usize> {
    // This is the last applied specification. Its changes to a floating IP may not be in force yet,
    // because they wait until no node can still hold the address.
    let current = view.state.wanted_spec()?;
    let start = start(view, symptoms);

    // Each iteration examines the change from `former.spec` to `new`.
    let mut new = current;
    for (later_changes, former) in view.state.earlier_specs.iter().rev().enumerate() {
        // Only the newest change can be on trial.
        let trial = if later_changes == 0 {
            view.state.running_trial()
        } else {
            None
        };

        // `suspect_time` is the time after a change in which a new failure is blamed on the change.
        // The probes find a broken upstream within `probing_time`, so a later failure of an
        // upstream has another cause.
        let suspect_time = || match cause {
            Cause::Upstreams(_) => {
                alarms::suspect_time(view, later_changes).min(alarms::probing_time(view))
            }
            _ => alarms::suspect_time(view, later_changes),
        };

        // The symptom must have begun after the change: shortly after it, or at any time of its
        // trial. An unknown start counts only against a trial.
        let has_followed = start.map_or(trial.is_some(), |start| {
            start.plus(EVIDENCE_AGE_MAX) >= former.until
                && (trial.is_some() || start.since(former.until) < suspect_time())
        });

        // A failure from before the change may hide one that the change causes. So a trial that
        // reaches its end is blamed for the older failure too, and does not pass.
        let is_suspect = has_followed || trial.is_some_and(|trial| view.wall() >= trial.until);

        // The undoing of a trial is never blamed, because its rollback would restore the failed
        // specification.
        let is_undo_of_trial = former.replaced_by == TRIAL_AUTHOR;
        let differs = |new: &ClusterSpec| concerns(view, cause, symptoms, &former.spec, new);

        // The change must have touched a relevant part, and no later change may have restored that
        // part.
        if is_suspect && !is_undo_of_trial && differs(new) && differs(current) {
            return Some(later_changes);
        }

        new = &former.spec;
    }

    None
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
    down.and_then(|ip| view.leader_term.duties.outages.down_since(ip, view.wall()))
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
    match cause {
        // These nodes do not report. `peer` is the address at which the other nodes reach a node.
        Cause::Missing { nodes, .. } => nodes.iter().any(|node| {
            old.node(*node)
                .zip(new.node(*node))
                .is_some_and(|(old, new)| old.peer != new.peer)
        }),
        // Nodes cannot move an address through the hosting provider's API. A node's entry names its
        // server at that provider.
        Cause::Provider { .. } => addresses_changed() || old.nodes != new.nodes,
        // By default, automatic HTTPS (`acme`) orders certificates for the routes' host names.
        Cause::NoCertificate { .. } => {
            certificates_changed() || addresses_changed() || routes_changed()
        }
        // The page that the health probes request may need Redis. The removal of an upstream counts
        // if it may have taken the last healthy one.
        Cause::Upstreams(names) => {
            // `stands_for` matches an upstream's own name, and the names of a dynamic upstream's
            // replicas.
            let is_changed = |name: &twinsite_model::UpstreamName| {
                new.upstreams
                    .iter()
                    .any(|it| it.stands_for(name.as_str()) && old.upstream(&it.name) != Some(it))
            };
            health_changed()
                || old.redis != new.redis
                || names.iter().any(is_changed)
                || (old.upstreams.len() > new.upstreams.len() && !super::has_healthy_upstream(view))
        }
        // Nodes cannot serve clients. The evidence is the kind of check that has found the fault.
        Cause::NodeFault { .. } => match symptoms.iter().find_map(|it| it.evidence(view)) {
            // Upstreams fail the node's own probes, or the cluster finds those of its site
            // unhealthy.
            Some(Evidence::Upstreams | Evidence::Site) => probes_changed(),
            // The node has found a fault in the files that its routes serve.
            Some(Evidence::Files) => routes_changed(),
            // The host has found a fault in its network path to the clients.
            Some(Evidence::Path(_)) => addresses_changed(),
            // This includes failed probes by other nodes, and the node's checks of its ports and
            // certificates.
            _ => addresses_changed() || certificates_changed() || old.proxy != new.proxy,
        },
        Cause::Alarm(alarm) => match alarm {
            // The assigned nodes have failed for an unknown reason, so any part is suspect.
            Alarm::NotServed {
                obstacle: Obstacle::OwnersFailed { .. },
                ..
            } => true,
            Alarm::TcpRouteDown { route } => {
                let upstreams_in = |spec: &ClusterSpec| {
                    let routes = spec.tcp_routes.iter().filter(|known| known.name == *route);
                    routes
                        .flat_map(|route| &route.upstreams)
                        .map(|name| spec.upstream(name).cloned())
                        .collect::<Vec<_>>()
                };
                health_changed() || upstreams_in(old) != upstreams_in(new)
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
            // An operator or a cut between the sites has closed the service's second address.
            Alarm::EntranceClosed { .. } => false,
            _ => alarm.ip().is_some() && addresses_changed(),
        },
        // Only `blame` forms a `Change`, and an operator sets a pause. `Vacant` only says that no
        // running node has an address.
        Cause::Change { .. } | Cause::Paused | Cause::Vacant(_) => false,
    }
}
