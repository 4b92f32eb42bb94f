//! The three legs of a client's way through a candidate: in to the host, through the process, and out to an upstream.
//!
//! Every candidate is measured all the time. Readiness, moves, alarms and the headline all read this record.

use crate::reachability;
use crate::report::{FaultKind, FloatingIpView, NodeReport, PathFault, PathView};
use crate::view::View;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{DisabledRule, DisabledRules, NodeId};

/// A part of a client's way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leg {
    /// Clients reach the host, and its replies reach them.
    In,
    /// The process has its ports and certificates.
    Through,
    /// The node reaches a working upstream.
    Out,
}

/// The evidence that a leg is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    /// The host's own checks of its path to clients.
    Path(PathFault),
    /// The node's own checks of ports, certificates and interface.
    Unable,
    /// The node's own probes of the upstreams.
    Upstreams,
    /// Probes by other nodes.
    Probes(Symptom, Observers),
}

/// The way in which probes fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Symptom {
    /// No probe gets a response.
    Silence,
    /// Many large probes fail, so some clients are still served.
    Loss,
}

/// The nodes whose probes fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Observers {
    /// As many as a majority of the voters. For a routed address, one.
    Majority,
    /// Those that are farthest away, while they reach another candidate.
    Farthest,
}

impl Evidence {
    const fn leg(self) -> Leg {
        match self {
            Self::Path(_) | Self::Probes(..) => Leg::In,
            Self::Unable => Leg::Through,
            Self::Upstreams => Leg::Out,
        }
    }

    /// Whether the node still serves a part of the clients.
    pub(crate) const fn is_partial(self) -> bool {
        matches!(self, Self::Probes(Symptom::Loss, _))
    }
}

/// A broken leg of one candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BrokenLeg {
    pub(crate) evidence: Evidence,
    /// The cause, in one line.
    pub(crate) why: String,
}

/// Returns the broken legs of a node. The others are good or unknown.
pub(crate) fn broken(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Vec<BrokenLeg> {
    let Some(report) =
        view.fresh_report(node).filter(|_| view.node(node).is_some_and(|it| it.kind.may_own()))
    else {
        return Vec::new();
    };
    let seen = report.floating_ips.get(&ip.name);
    let unable = seen.and_then(|seen| seen.unable.clone());
    let unable = unable.map(|why| BrokenLeg { evidence: Evidence::Unable, why });
    let upstreams = (reaches_upstream(view, node) == Some(false)).then(|| BrokenLeg {
        evidence: Evidence::Upstreams,
        why: "its own probes find no working upstream; `twinsite upstream list` has their errors".to_owned(),
    });
    let own =
        unable.into_iter().chain(seen.and_then(|seen| broken_path(view, ip, node, seen))).chain(upstreams);
    let rules = DisabledRules::for_thread();
    let is_ignored = |leg: &BrokenLeg| match leg.evidence {
        Evidence::Path(_) => rules.has(DisabledRule::OwnPathIgnored),
        Evidence::Upstreams => rules.has(DisabledRule::OwnProbesIgnored),
        Evidence::Probes(Symptom::Loss, _) => rules.has(DisabledRule::LossIgnored),
        Evidence::Probes(_, Observers::Farthest) => rules.has(DisabledRule::FarObserversIgnored),
        Evidence::Probes(..) | Evidence::Unable => false,
    };
    own.chain(reachability::broken(view, ip, node)).filter(|leg| !is_ignored(leg)).collect()
}

/// Returns a broken leg that makes a node worse than another candidate. A fault of the network or the upstreams that all
/// candidates share is no reason to avoid one of them.
pub(crate) fn drawback(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Option<BrokenLeg> {
    let differs = |leg: Leg| {
        let is_whole = |other| broken(view, ip, other).iter().all(|found| found.evidence.leg() != leg);
        others(view, ip, node).any(is_whole)
    };
    let mut legs = broken(view, ip, node).into_iter();
    legs.find(|found| found.evidence == Evidence::Unable || differs(found.evidence.leg()))
}

/// Whether a candidate may replace an owner that has this evidence against it.
pub(crate) fn is_better(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: NodeId,
    candidate: NodeId,
    evidence: Evidence,
) -> bool {
    if DisabledRules::for_thread().has(DisabledRule::MovesWithoutDifference) {
        return true;
    }
    broken(view, ip, candidate).is_empty()
        && match evidence {
            // This owner serves no client, so an unknown leg is better.
            Evidence::Path(PathFault::NoCarrier) | Evidence::Unable => true,
            Evidence::Path(_) => has_good_path(view, ip, candidate),
            Evidence::Upstreams => reaches_upstream(view, candidate) == Some(true),
            Evidence::Probes(symptom, observers) => {
                reachability::is_better(view, ip, (owner, candidate), symptom, observers)
            }
        }
}

/// Returns the other candidates that report.
pub(crate) fn others<'v>(
    view: &'v View<'_>,
    ip: &'v FloatingIpSpec,
    node: NodeId,
) -> impl Iterator<Item = NodeId> + 'v {
    let all = view.spec.candidates(ip).map(|candidate| candidate.id);
    all.filter(move |other| *other != node && view.fresh_report(*other).is_some())
}

/// Whether one of a node's own votes is good; `None` if it has no votes.
fn reaches_upstream(view: &View<'_>, node: NodeId) -> Option<bool> {
    view.leader_term.opinions.has_good_vote(node)
}

fn has_good_path(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> bool {
    view.observed(node, &ip.name).is_some_and(|seen| seen.path == PathView::Good)
}

fn broken_path(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    node: NodeId,
    seen: &FloatingIpView,
) -> Option<BrokenLeg> {
    let PathView::Broken { fault, why } = &seen.path else { return None };
    if *fault == PathFault::TargetSilent && view.fresh_report(node).is_some_and(is_exhausted) {
        return None;
    }
    if !fault.is_certain() {
        let differs = others(view, ip, node).any(|other| has_good_path(view, ip, other));
        if !differs || reachability::is_reached_through_router(view, ip, node) {
            return None;
        }
    }
    Some(BrokenLeg { evidence: Evidence::Path(*fault), why: why.clone() })
}

/// Whether clients may have used up something that the node's own probes need.
fn is_exhausted(report: &NodeReport) -> bool {
    let lacks = |kind| report.faults.contains_key(&kind);
    report.load.is_full || report.load.is_busy || lacks(FaultKind::Ports) || lacks(FaultKind::Descriptors)
}
