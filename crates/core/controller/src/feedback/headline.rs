//! The most important fact about the cluster. Every display shows this one, so that they cannot
//! disagree.

use super::explanation::Forecast;
use super::notice::{Alarm, Drift};
use super::problems::{self, Cause, Problem};
use super::{certificates, explain, untested};
use crate::duties::format;
use crate::evidence::grade::{self, Impact};
use crate::evidence::routes;
use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use crate::moves::spare::{self, SpareDecision};
use crate::moves::{provider_calls, receivers};
use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{FloatingIpName, NodeId, Revision, RouteId, WallTime};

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
    /// For each address, the nodes at which its clients may still arrive.
    pub receivers: BTreeMap<FloatingIpName, BTreeSet<NodeId>>,
    /// For each address, the untested parts of its failover.
    pub untested: BTreeMap<FloatingIpName, Vec<String>>,
    /// What the rehearsals of an address wait for.
    pub rehearsal_obstacles: BTreeMap<FloatingIpName, String>,
    /// The time until which an upgrade can be undone, because the cluster keeps its format.
    pub format_held_until: Option<WallTime>,
}

/// The most important fact about the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Headline {
    /// A new cluster lacks only the start of some upstreams.
    AwaitsStart,
    /// Clients do not get the service at this address.
    NotServed(FloatingIpName),
    /// These routes serve no client, although their addresses work.
    RoutesDown(Vec<RouteId>),
    /// All probes of this route fail, and no client shows whether the route works.
    ProbesFail(RouteId),
    /// A new leader awaits the first reports of some nodes.
    NewLeader(NodeId),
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
    /// The cluster sees no fault, but only an operator can judge the trial of this revision.
    AwaitsConfirmation(Revision),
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
            Self::NotServed(_)
            | Self::RoutesDown(_)
            | Self::NoCertificate
            | Self::Alarm(_)
            | Self::Lossy(_) => Severity::Critical,
            Self::AwaitsStart
            | Self::Moving(..)
            | Self::ProbesFail(_)
            | Self::NoFailover
            | Self::Problems(_)
            | Self::AwaitsConfirmation(_) => Severity::Warning,
            Self::Unconfirmed | Self::NewLeader(_) => Severity::Unknown,
            Self::Ready | Self::Healthy => Severity::Good,
        }
    }
}

pub(crate) fn summary(view: &View<'_>, me: NodeId) -> Summary {
    let unable = view.spec.service_ips().flat_map(|ip| {
        view.spec.candidates(ip).filter_map(move |node| {
            Some((
                ip.name.clone(),
                node.id,
                grade::fault(view, ip, node.id)?.why,
            ))
        })
    });

    let mut problems = problems::all(view, me);
    let headline = headline(view, me, &problems);

    // A warning always has its reason below it.
    let has_reason = problems.iter().any(|it| {
        !it.conditions.is_empty() || matches!(it.cause, Cause::Paused | Cause::Stopped { .. })
    });
    if headline == Headline::NoFailover
        && !has_reason
        && let Some(why) = failover_obstacle(view, me)
    {
        problems.insert(0, problems::no_failover(view, why));
    }

    let ips = || view.spec.service_ips();
    Summary {
        headline,
        problems,
        unable: unable.collect(),
        lacks_certificate: certificates::are_missing(view),
        served_entrances: served_entrances(view),
        receivers: ips()
            .map(|ip| (ip.name.clone(), receivers::of(view, ip)))
            .collect(),
        untested: ips()
            .map(|ip| (ip.name.clone(), untested::lines(view, ip)))
            .collect(),
        rehearsal_obstacles: ips()
            .filter_map(|ip| Some((ip.name.clone(), rehearsal_obstacle(view, ip)?)))
            .collect(),
        format_held_until: format::held_until(view),
    }
}

fn rehearsal_obstacle(view: &View<'_>, ip: &FloatingIpSpec) -> Option<String> {
    let spare = view.spec.spare_for(ip)?;
    if view.operation(&spare.name).is_some() {
        return provider_calls::obstacle(view, spare);
    }

    match spare::decide(view, spare) {
        // The provider's error says more than the wait for its route.
        SpareDecision::Wait(why) => {
            let mut errors = provider_calls::unable(view, &spare.name);
            Some(errors.next().map_or(why, |(_, error)| error.to_owned()))
        }
        SpareDecision::Rest | SpareDecision::Propose(_) => None,
    }
}

/// Returns the first reason why an address could not fail over. A second entrance is only a further
/// address of the same service, and need not be able to.
fn failover_obstacle(view: &View<'_>, me: NodeId) -> Option<String> {
    view.spec
        .first_entrances()
        .find_map(|ip| match explain::failover_target(view, me, ip) {
            Err(Forecast::Impossible { why, .. }) => why.into_iter().next(),
            Ok(_) | Err(_) => None,
        })
}

fn served_entrances(view: &View<'_>) -> Vec<FloatingIpName> {
    let seconds = view
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| ip.is_second_entrance());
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
    let ips = || view.spec.service_ips();

    let is_moving = ips().any(|ip| view.operation(&ip.name).is_some());
    let awaits_reports = view.awaits_first_reports(&view.spec.nodes).is_some();
    if matches!(problems, [only] if only.awaits_start()) && !is_moving && !awaits_reports {
        return Headline::AwaitsStart;
    }

    // `down` also finds outages that the impact may miss, such as that of a lost owner. A missing
    // certificate is left out, because it has a headline of its own.
    let down = problems
        .iter()
        .find(|it| !matches!(it.cause, Cause::NoCertificate { .. }) && !it.unserved.is_empty());

    let down_routes: Vec<_> = problems
        .iter()
        .flat_map(|it| &it.down_routes)
        .cloned()
        .collect();

    // Probes are expected to fail during a move, so a moving address counts as an outage only
    // through `down`. The worst impact sorts first.
    let settled = ips().filter(|ip| view.operation(&ip.name).is_none());
    let worst = settled
        .map(|ip| (grade::impact(view, ip), &ip.name))
        .min_by_key(|(impact, _)| *impact);
    match (worst, ips().find_map(|ip| view.operation(&ip.name))) {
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
        _ if !down_routes.is_empty() => return Headline::RoutesDown(down_routes),
        (_, Some(operation)) => return Headline::Moving(operation.ip.clone(), operation.target),
        (Some((Impact::Lossy, ip)), _) => return Headline::Lossy(ip.clone()),
        _ => {}
    }

    // A raised alarm outlasts its condition by a moment, and the problems have the present ones.
    let mut conditions = problems.iter().flat_map(|it| &it.conditions);
    // A new leader has raised no alarm yet, so the conditions alone count.
    let is_raised = |alarm| !view.settled() || view.leader_term.alarms.raised.contains(alarm);
    if let Some(alarm) = conditions.find(|alarm| alarm.is_critical() && is_raised(*alarm)) {
        return Headline::Alarm(alarm.clone());
    }

    if awaits_reports {
        return Headline::NewLeader(me);
    }
    if let Some(route) = routes::unconfirmed(view) {
        return Headline::ProbesFail(route.clone());
    }
    if matches!(worst, Some((Impact::Unconfirmed, _))) {
        return Headline::Unconfirmed;
    }
    if failover_obstacle(view, me).is_some() {
        return Headline::NoFailover;
    }

    let trial = view.state.trial.as_ref();
    let unconfirmed = trial.filter(|it| it.needs_confirmation && it.outcome.is_none());

    // `Ready` promises a failover, which a cluster without floating IPs cannot do.
    match problems.len() {
        0 if let Some(trial) = unconfirmed => Headline::AwaitsConfirmation(trial.revision),
        0 if ips().next().is_none() => Headline::Healthy,
        0 => Headline::Ready,
        count => Headline::Problems(count),
    }
}
