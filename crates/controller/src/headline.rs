//! The most important fact about the cluster. Every display shows this one, so that they cannot disagree.

use crate::explanation::Forecast;
use crate::legs::{self, Symptom};
use crate::notice::Alarm;
use crate::reachability::{self, OutsideResult};
use crate::view::View;
use crate::{alarms, explain};
use std::collections::BTreeSet;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{FloatingIpName, NodeId};

/// The leader's summary of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The most important fact.
    pub headline: Headline,
    /// The candidates that have a broken leg, with the address and the cause.
    pub unable: Vec<(FloatingIpName, NodeId, String)>,
}

/// The most important fact about the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Headline {
    /// Clients do not get the service at this address.
    NotServed(FloatingIpName),
    /// This address is moving to this node.
    Moving(FloatingIpName, NodeId),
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
    /// Nothing needs an operator.
    Good,
    /// The state is not known.
    Unknown,
    /// An operator should act soon.
    Warning,
    /// Users are affected.
    Critical,
}

impl Headline {
    /// Returns the severity.
    pub const fn severity(&self) -> Severity {
        match self {
            Self::NotServed(_) | Self::Alarm(_) | Self::Lossy(_) => Severity::Critical,
            Self::Moving(..) | Self::NoFailover | Self::Problems(_) => Severity::Warning,
            Self::Unconfirmed => Severity::Unknown,
            Self::Ready | Self::Healthy => Severity::Good,
        }
    }
}

pub(crate) fn summary(view: &View<'_>, me: NodeId) -> Summary {
    let unable = view.spec.floating_ips.iter().flat_map(|ip| {
        view.spec.candidates(ip).filter_map(move |node| {
            let leg = legs::broken(view, ip, node.id).into_iter().next()?;
            Some((ip.name.clone(), node.id, leg.why))
        })
    });
    Summary { headline: headline(view, me), unable: unable.collect() }
}

fn headline(view: &View<'_>, me: NodeId) -> Headline {
    let ips = &view.spec.floating_ips;
    let settled = ips.iter().filter(|ip| view.operation(&ip.name).is_none());
    let results: Vec<_> = settled.map(|ip| (&ip.name, service(view, ip))).collect();
    let find = |wanted| results.iter().find(|(_, result)| *result == wanted).map(|(ip, _)| (*ip).clone());
    if let Some(ip) = find(OutsideResult::Fails(Symptom::Silence)) {
        return Headline::NotServed(ip);
    }
    if let Some(operation) = ips.iter().find_map(|ip| view.operation(&ip.name)) {
        return Headline::Moving(operation.ip.clone(), operation.target);
    }
    if let Some(ip) = find(OutsideResult::Fails(Symptom::Loss)) {
        return Headline::Lossy(ip);
    }
    if let Some(alarm) = view.leader_term.alarms.iter().find(|alarm| alarm.is_critical()) {
        return Headline::Alarm(alarm.clone());
    }
    if !view.settled() || find(OutsideResult::Unknown).is_some() {
        return Headline::Unconfirmed;
    }
    if ips.iter().any(|ip| !matches!(explain::forecast(view, me, ip), Forecast::Possible { .. })) {
        return Headline::NoFailover;
    }
    match problems(view, me) {
        0 if ips.is_empty() => Headline::Healthy,
        0 => Headline::Ready,
        count => Headline::Problems(count),
    }
}

/// Whether clients are served at an address, by the owner's legs and the view from outside.
fn service(view: &View<'_>, ip: &FloatingIpSpec) -> OutsideResult {
    let Some(owner) = view.owner(&ip.name) else { return OutsideResult::Fails(Symptom::Silence) };
    if legs::broken(view, ip, owner.node).iter().any(|leg| !leg.evidence.is_partial()) {
        return OutsideResult::Fails(Symptom::Silence);
    }
    reachability::outside_result(view, ip)
}

/// Counts the alarms, the conditions that will become alarms, and the problems that raise none.
fn problems(view: &View<'_>, me: NodeId) -> usize {
    let alarms: BTreeSet<_> = alarms::conditions(view, me).union(&view.leader_term.alarms).cloned().collect();
    let others = [
        view.state.pause.is_some(),
        view.spec.sites.iter().any(|site| view.health(&site.name).unhealthy > 0),
        view.spec.nodes.iter().any(|node| !node.kind.votes() && view.fresh_report(node.id).is_none()),
    ];
    alarms.len() + others.into_iter().filter(|holds| *holds).count()
}
