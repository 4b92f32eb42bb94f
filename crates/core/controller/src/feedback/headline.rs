//! The most important fact about the cluster. Every display shows this one, so that they cannot
//! disagree.
//!
//! An *operation* is a move of a floating IP to a new owner. Other nodes *probe* the address by
//! connecting to it from outside. The address's *impact* is the worst effect on clients, judged
//! from those probes and the owner's own checks. An alarm is *raised* once its condition has
//! persisted. A *drift* is a difference between the agreed state and an observation.
//!
//! Two addresses that lead to the same service are its *entrances*. The second *joins* the first,
//! and refuses connections while it is *closed*.

use super::explanation::Forecast;
use super::notice::{Alarm, Drift};
use super::problems::{self, Cause, Problem};
use super::{certificates, explain};
use crate::evidence::grade::{self, Impact};
use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use twinsite_model::{FloatingIpName, NodeId};

/// The leader's summary of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The most important fact.
    pub headline: Headline,
    /// Everything that is wrong, the most important first.
    pub problems: Vec<Problem>,
    /// The candidates that are impaired or dead, with the address and the cause.
    pub unable: Vec<(FloatingIpName, NodeId, String)>,
    /// Whether the TLS ports have no certificate.
    pub lacks_certificate: bool,
    /// The open and served addresses that have another entrance beside them.
    pub served_entrances: Vec<FloatingIpName>,
}

/// The most important fact about the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Headline {
    /// Clients do not get the service at this address.
    NotServed(FloatingIpName),
    Moving(FloatingIpName, NodeId),
    /// Every TLS handshake fails.
    NoCertificate,
    /// Users notice this alarm.
    Alarm(Alarm),
    /// Many probes of this address fail.
    Lossy(FloatingIpName),
    /// No fresh evidence from outside confirms the service.
    Unconfirmed,
    /// The loss of an owner's host would not be survived.
    NoFailover,
    /// Clients are served, with this many problems.
    Problems(usize),
    /// Clients are served, and a failover is possible.
    Ready,
    /// The cluster has no floating IP, and no problem.
    Healthy,
}

/// The severity of a headline, the mildest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// No condition needs an operator.
    Good,
    /// The state is not known.
    Unknown,
    /// An operator should act soon.
    Warning,
    /// Users are affected.
    Critical,
}

impl Headline {
    pub const fn severity(&self) -> Severity {
        match self {
            Self::NotServed(_) | Self::NoCertificate | Self::Alarm(_) | Self::Lossy(_) => {
                Severity::Critical
            }
            Self::Moving(..) | Self::NoFailover | Self::Problems(_) => Severity::Warning,
            Self::Unconfirmed => Severity::Unknown,
            Self::Ready | Self::Healthy => Severity::Good,
        }
    }
}

pub(crate) fn summary(view: &View<'_>, me: NodeId) -> Summary {
    let unable = view.spec.floating_ips.iter().flat_map(|ip| {
        view.spec.candidates(ip).filter_map(move |node| {
            Some((
                ip.name.clone(),
                node.id,
                grade::fault(view, ip, node.id)?.why,
            ))
        })
    });

    let problems = problems::all(view, me);
    Summary {
        headline: headline(view, me, &problems),
        problems,
        unable: unable.collect(),
        lacks_certificate: certificates::are_missing(view),
        served_entrances: served_entrances(view),
    }
}

fn served_entrances(view: &View<'_>) -> Vec<FloatingIpName> {
    let seconds = view
        .spec
        .floating_ips
        .iter()
        .filter(|ip| ip.joins.is_some());
    let entrances = seconds
        .flat_map(|ip| [Some(ip), view.spec.first_entrance(ip)])
        .flatten();
    let open = entrances.filter(|ip| view.state.closure(&ip.name).is_none());
    open.filter(|ip| matches!(service::of(view, ip), Service::Served(_)))
        .map(|ip| ip.name.clone())
        .collect()
}

/// Returns the most severe fact. The order is: outages, running moves, packet loss, critical
/// alarms, missing evidence, an impossible failover, and other problems.
fn headline(view: &View<'_>, me: NodeId, problems: &[Problem]) -> Headline {
    let ips = &view.spec.floating_ips;

    // `down` also finds outages that the impact may miss, such as that of a lost owner. A missing
    // certificate is left out, because it has a headline of its own. `direct` finds that cause even
    // if the problem attributes it to a change of the specification.
    let down = problems.iter().find(|it| {
        !matches!(it.cause.direct(), Cause::NoCertificate { .. }) && !it.unserved.is_empty()
    });

    // Probes are expected to fail during a move, so a moving address counts as an outage only
    // through `down`. The worst impact sorts first.
    let settled = ips.iter().filter(|ip| view.operation(&ip.name).is_none());
    let worst = settled
        .map(|ip| (grade::impact(view, ip), &ip.name))
        .min_by_key(|(impact, _)| *impact);
    match (worst, ips.iter().find_map(|ip| view.operation(&ip.name))) {
        (Some((Impact::NotServed, ip)), _) => return Headline::NotServed(ip.clone()),
        _ if certificates::are_missing(view) => return Headline::NoCertificate,
        // The probes get no response at one port. The headline does not wait for the raised alarm.
        (Some((Impact::PortSilent(port), ip)), _) => {
            return Headline::Alarm(Alarm::Drift {
                ip: ip.clone(),
                what: Drift::PortSilent { port },
            });
        }
        // A black hole drops all large packets. It shares the headline of packet loss, but ranks as
        // an outage.
        (Some((Impact::BlackHole, ip)), _) => return Headline::Lossy(ip.clone()),
        _ if let Some(ip) = down.and_then(|it| it.unserved.first()) => {
            return Headline::NotServed(ip.clone());
        }
        (_, Some(operation)) => return Headline::Moving(operation.ip.clone(), operation.target),
        (Some((Impact::Lossy, ip)), _) => return Headline::Lossy(ip.clone()),
        _ => {}
    }

    if let Some(alarm) = view
        .leader_term
        .alarms
        .raised
        .iter()
        .find(|alarm| alarm.is_critical())
    {
        return Headline::Alarm(alarm.clone());
    }
    // A new leader confirms nothing until every node has had time to report (`View::settled`).
    if !view.settled() || matches!(worst, Some((Impact::Unconfirmed, _))) {
        return Headline::Unconfirmed;
    }

    // A second entrance is only a further address of the same service, and need not be able to fail
    // over.
    let can_fail_over = |ip| matches!(explain::forecast(view, me, ip), Forecast::Possible { .. });
    if !view.spec.first_entrances().all(can_fail_over) {
        return Headline::NoFailover;
    }

    // `Ready` promises a failover, which a cluster without floating IPs cannot do.
    match problems.len() {
        0 if ips.is_empty() => Headline::Healthy,
        0 => Headline::Ready,
        count => Headline::Problems(count),
    }
}
