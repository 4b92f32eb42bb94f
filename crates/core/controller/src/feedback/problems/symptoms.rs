//! Everything that is wrong now, in the order in which one fact can explain another.

use crate::evidence::grade::{self, Evidence};
use crate::evidence::links;
use crate::evidence::long_leases;
use crate::evidence::service::{self, Failure, Service};
use crate::evidence::view::View;
use crate::feedback::notice::{Alarm, Drift, Obstacle};
use crate::feedback::{alarms, certificates};
use crate::moves::placement;
use crate::report::CertificateFault;
use crate::report::FaultKind;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{FloatingIpName, NodeId, SiteName, UpstreamName, Verdict};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Symptom {
    /// An operator has paused automatic moves.
    Paused,
    /// These nodes are silent: the leader gets no reports from them.
    Missing(Vec<NodeId>),
    /// This voter runs, but its peer port admits no call from some others.
    Closed(NodeId),
    /// A successor waits for the long lease of this address.
    LongLease(FloatingIpName),
    /// This node has stopped, for the given reason.
    Stopped(NodeId, String),
    NoCertificate,
    /// This site has unhealthy upstreams.
    Unhealthy(SiteName),
    /// This floating IP is not served, for the given reason.
    Down(FloatingIpName, Failure),
    Alarm(Alarm),
}

/// Returns the present symptoms, with possible causes before their effects. The caller relies on
/// that order to group the symptoms by cause.
pub(super) fn all(view: &View<'_>, me: NodeId) -> Vec<Symptom> {
    let mut conditions = view.leader_term.alarms.raised.clone();
    let mut found = Vec::new();

    // Once every node has reported or had the time, the present conditions replace the raised
    // alarms, which lag behind them. Before that, a new leader would take missing reports for
    // failures.
    if view.awaits_first_reports(&view.spec.nodes).is_none() {
        conditions = alarms::conditions(view, me);
        conditions.extend(
            certificates::alarm(view)
                .into_iter()
                .chain(certificates::order_alarms(view)),
        );
        let nodes = view.spec.nodes.iter().map(|node| node.id);
        let fatal_fault = |node| view.leader_term.reports.fatal_fault(node);
        let is_closed = |node: &NodeId| !links::closed_to(view, *node).is_empty();
        let voters = view.voters().map(|voter| voter.id);
        found.extend(voters.filter(is_closed).map(Symptom::Closed));

        let missing: Vec<_> = nodes
            .clone()
            .filter(|node| *node != me && view.contact(*node).is_silent())
            .filter(|node| fatal_fault(*node).is_none() && !is_closed(node))
            .collect();
        if !missing.is_empty() {
            found.push(Symptom::Missing(missing));
        }
        for node in nodes {
            found.extend(fatal_fault(node).map(|why| Symptom::Stopped(node, why.to_owned())));
        }
    }

    found.extend(conditions.into_iter().map(Symptom::Alarm));
    if view.state.pause.is_some() {
        found.push(Symptom::Paused);
    }
    let leased = view.state.long_leases.keys();
    let awaited = leased.filter(|ip| long_leases::of_silent_holder(view, ip).is_some());
    found.extend(awaited.cloned().map(Symptom::LongLease));
    if certificates::are_missing(view) {
        found.push(Symptom::NoCertificate);
    }

    // `view.health` does not count the upstreams of TCP routes, so `of_tcp` lists the sites at
    // which one has failed. A possible database replica is omitted, because only the primary passes
    // the probe.
    let has_failed = |name: &&UpstreamName| {
        view.state.verdict(name) == Verdict::Unhealthy && !view.state.has_other_role(name)
    };
    let of_tcp: Vec<_> = view
        .index
        .tcp_upstreams
        .iter()
        .filter(has_failed)
        .filter_map(|name| view.index.upstream_site(name))
        .collect();

    let sites = view
        .spec
        .sites
        .iter()
        .filter(|site| view.health(&site.name).unhealthy > 0 || of_tcp.contains(&&site.name));
    found.extend(sites.map(|site| Symptom::Unhealthy(site.name.clone())));

    for ip in view.spec.service_ips() {
        if let Some(failure) = failure(view, ip) {
            found.push(Symptom::Down(ip.name.clone(), failure));
        }
    }

    found.sort_by_key(Symptom::rank);
    found
}

/// Returns why an address is down. The short gap of a move from a working owner does not count.
fn failure(view: &View<'_>, ip: &FloatingIpSpec) -> Option<Failure> {
    let Service::Down(failure) = service::of(view, ip) else {
        return None;
    };
    let has_lasted = view
        .leader_term
        .running_outages
        .down_since(&ip.name, view.wall())
        .is_some();
    (has_lasted || !matches!(failure, Failure::Vacant(Some(_)))).then_some(failure)
}

/// Whether only the pause keeps an address from a running node.
pub(super) fn waits_for_resume(view: &View<'_>, ip: &FloatingIpName) -> bool {
    let Some(ip) = view.ip(ip).filter(|ip| view.operation(&ip.name).is_none()) else {
        return false;
    };
    let placement::PlacementDecision::Blocked(blocked) = placement::decide(view, ip) else {
        return false;
    };
    blocked
        .rules
        .iter()
        .any(|result| result.rule == twinsite_model::SafetyRule::NotPaused && !result.holds())
}

impl Symptom {
    fn rank(&self) -> u8 {
        match self {
            Self::Paused
            | Self::LongLease(_)
            | Self::Alarm(Alarm::NotServed {
                obstacle: Obstacle::Policy,
                ..
            }) => 0,
            Self::Alarm(Alarm::ProviderUnable { .. }) => 1,
            Self::Missing(_) | Self::Closed(_) | Self::Stopped(..) => 2,
            Self::Alarm(Alarm::RedisMissing | Alarm::AddressConflict { .. })
            | Self::NoCertificate => 3,
            Self::Unhealthy(_)
            | Self::Alarm(Alarm::NodeDegraded {
                kind: FaultKind::Disk,
                ..
            }) => 4,
            _ if self.node_fault().is_some() => 5,
            Self::Alarm(Alarm::NotServed { .. } | Alarm::FailoverPending { .. }) => 6,
            Self::Alarm(_) => 7,
            Self::Down(..) => 8,
        }
    }

    pub(super) const fn alarm(&self) -> Option<&Alarm> {
        if let Self::Alarm(alarm) = self {
            Some(alarm)
        } else {
            None
        }
    }

    /// Returns the node that cannot serve clients, with the reason.
    pub(super) fn node_fault(&self) -> Option<(NodeId, &str)> {
        match self {
            Self::Down(_, Failure::Broken { node, why })
            | Self::Alarm(
                Alarm::NodeUnable { node, why, .. }
                | Alarm::NotServed {
                    obstacle: Obstacle::OwnerBroken { node, why },
                    ..
                },
            ) => Some((*node, why)),
            _ => None,
        }
    }

    /// Returns the node, if the symptom is a fault of a single host.
    pub(super) const fn node(&self) -> Option<NodeId> {
        match self {
            Self::Alarm(
                Alarm::NodeDegraded { node, .. }
                | Alarm::NodeUnable { node, .. }
                | Alarm::RedisImpaired { node, .. },
            ) => Some(*node),
            _ => None,
        }
    }

    /// Returns the address that the symptom is about.
    pub(super) fn ip(&self) -> Option<&FloatingIpName> {
        self.unserved().or_else(|| self.alarm()?.ip())
    }

    /// Returns the fault of a node's certificates, if that keeps the node from serving.
    pub(super) fn certificate_fault(&self, view: &View<'_>) -> Option<CertificateFault> {
        let (node, _) = self.node_fault()?;
        let has_tls = !view.ip(self.ip()?)?.tls_ports.is_empty();
        let fault = view.contact(node).heard()?.certificate_fault;
        fault.filter(|_| has_tls && self.evidence(view) == Some(Evidence::Unable))
    }

    /// Returns the source of a node's fault.
    pub(super) fn evidence(&self, view: &View<'_>) -> Option<Evidence> {
        let (node, why) = self.node_fault()?;
        let ip = view.ip(self.ip()?)?;
        grade::flaws(view, ip, node)
            .into_iter()
            .find(|it| why.ends_with(&it.why))
            .map(|it| it.evidence)
    }

    /// Returns the address that is not served.
    pub(super) const fn unserved(&self) -> Option<&FloatingIpName> {
        match self {
            Self::Down(ip, _) | Self::Alarm(Alarm::NotServed { ip, .. }) => Some(ip),
            _ => None,
        }
    }

    /// Returns the address at which clients do not reach its owner.
    pub(super) const fn unreached(&self) -> Option<&FloatingIpName> {
        match self {
            Self::Alarm(Alarm::Drift {
                what: Drift::AnnouncedDiffers { .. },
                ..
            }) => None,
            Self::Alarm(
                Alarm::Drift { ip, .. }
                | Alarm::NotVerified { ip, .. }
                | Alarm::FailoverPending { ip },
            ) => Some(ip),
            _ => self.unserved(),
        }
    }
}
