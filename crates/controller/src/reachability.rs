//! The leg "in" of a candidate, as the other nodes observe it. Their observations can start a move, but never replace a fence.

use crate::legs::{BrokenLeg, Evidence, Observers, Symptom};
use crate::report::{FloatingIpView, NodeReport, OutsideView, PathQuality};
use crate::view::View;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{DisabledRule, DisabledRules, NodeId, Outcome};

/// Maximum age at which a client vetoes a move. Every client restarts the failure timer, so a short time is enough.
const CLIENT_VETOES: Duration = Duration::from_secs(1);
/// Maximum age at which a client shows that the owner is reached from outside.
const CLIENT_CONFIRMS: Duration = Duration::from_secs(10);

/// A node that probes an address from outside, with its fresh results.
#[derive(Clone, Copy)]
pub(crate) struct Observer<'a> {
    node: &'a NodeSpec,
    report: &'a NodeReport,
    seen: &'a FloatingIpView,
}

impl Observer<'_> {
    /// Whether it reaches the address through a router. An observer on the segment proves only the segment.
    fn is_far(self) -> bool {
        self.seen.observer.beyond_router == Some(true)
    }

    fn is_answered(self) -> bool {
        matches!(self.seen.outside, Some(OutsideView::Answered { .. }))
    }

    fn is_silent(self) -> bool {
        matches!(self.seen.outside, Some(OutsideView::Silent { .. }))
    }

    /// Returns the result of its probes of a candidate's own public address.
    fn quality_of(self, candidate: NodeId) -> PathQuality {
        self.seen.observer.candidates.get(&candidate).copied().unwrap_or_default()
    }
}

/// Whether a node can probe an address from outside. Candidates for a routed address cannot, because they
/// have it bound locally.
pub(crate) fn can_probe(view: &View<'_>, ip: &FloatingIpSpec, node: &NodeSpec) -> bool {
    !ip.provider.is_routed() || view.spec.candidates(ip).all(|candidate| candidate.id != node.id)
}

/// Returns the nodes that observe a candidate.
fn observers<'a>(view: &View<'a>, ip: &FloatingIpSpec, of: NodeId) -> Vec<Observer<'a>> {
    let observer = |node: &'a NodeSpec| {
        let report = view.fresh_report(node.id)?;
        let seen = report.floating_ips.get(&ip.name).filter(|seen| seen.outside.is_some())?;
        can_probe(view, ip, node).then_some(Observer { node, report, seen })
    };
    view.spec.nodes.iter().filter(|node| node.id != of).filter_map(observer).collect()
}

/// Returns the observers beyond the router that have reached the address before. Without such, returns all.
fn farthest<'a>(all: &[Observer<'a>]) -> Vec<Observer<'a>> {
    let far: Vec<_> = all.iter().copied().filter(|it| it.is_far() && it.seen.observer.has_reached).collect();
    if far.is_empty() { all.to_vec() } else { far }
}

/// Returns a node's view of an address that it owns and holds.
fn holding<'a>(view: &View<'a>, ip: &FloatingIpSpec, node: NodeId) -> Option<&'a FloatingIpView> {
    let owner = view.owner(&ip.name).filter(|owner| owner.node == node)?;
    view.observed(node, &ip.name).filter(|seen| seen.held == Some(owner.token))
}

/// Returns the evidence that clients do not reach a candidate.
pub(crate) fn broken(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Vec<BrokenLeg> {
    // A client that fills the node would follow the address.
    let is_full = view.fresh_report(node).is_some_and(|report| report.load.is_full);
    if is_full && !DisabledRules::for_thread().has(DisabledRule::FullNodeCountsAsBroken) {
        return Vec::new();
    }
    let all = observers(view, ip, node);
    if view.owner(&ip.name).is_none_or(|owner| owner.node != node) {
        return unreached_standby(view, &all, node).into_iter().collect();
    }
    let kinds = [Symptom::Silence, Symptom::Loss]
        .into_iter()
        .flat_map(|symptom| [(symptom, Observers::Majority), (symptom, Observers::Farthest)]);
    let found = kinds.filter_map(|(symptom, kind)| {
        let failing = failing(view, ip, node, &all, symptom, kind)?;
        let is_reached_elsewhere = |observer: &Observer<'_>| {
            observer
                .seen
                .observer
                .candidates
                .iter()
                .any(|(other, it)| *other != node && *it == PathQuality::Good)
        };
        (kind == Observers::Majority || failing.iter().any(is_reached_elsewhere)).then(|| BrokenLeg {
            evidence: Evidence::Probes(symptom, kind),
            why: describe(&failing, symptom),
        })
    });
    found.collect()
}

/// Whether the observers that fail at the owner allow a move to this candidate.
pub(crate) fn is_better(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    (owner, candidate): (NodeId, NodeId),
    symptom: Symptom,
    kind: Observers,
) -> bool {
    let failing = failing(view, ip, owner, &observers(view, ip, owner), symptom, kind).unwrap_or_default();
    let mut qualities = failing.iter().map(|observer| observer.quality_of(candidate));
    match kind {
        Observers::Majority => !qualities.any(PathQuality::is_bad),
        Observers::Farthest => qualities.any(|quality| quality == PathQuality::Good),
    }
}

/// Returns the observers that find this symptom at the owner, if they are enough and no other observer contradicts them.
///
/// An observer counts only while it reaches the owner as a peer. The address must also have been reached
/// before, because in some networks the nodes cannot reach the public side.
fn failing<'a>(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: NodeId,
    all: &[Observer<'a>],
    symptom: Symptom,
    kind: Observers,
) -> Option<Vec<Observer<'a>>> {
    let served = holding(view, ip, owner)?;
    let is_routed = ip.provider.is_routed();
    let fails = |observer: &Observer<'_>| {
        let has_symptom = match (symptom, &observer.seen.outside) {
            (Symptom::Silence, Some(OutsideView::Silent { port, .. })) => {
                // A client on the segment proves nothing about the way through the router.
                let clients =
                    if observer.is_far() { &served.last_routed_clients } else { &served.last_clients };
                !has_client(clients, *port, view.timing.lease.min(CLIENT_VETOES))
            }
            (Symptom::Silence, _) => false,
            (Symptom::Loss, _) => observer.seen.observer.quality == PathQuality::Lossy,
        };
        has_symptom && observer.report.peers_heard.contains(&owner)
    };
    if !all.iter().any(fails) || (symptom == Symptom::Loss && is_busy(view, owner)) {
        return None;
    }
    let succeeds = |observer: &Observer<'_>| match symptom {
        Symptom::Silence => observer.is_answered(),
        Symptom::Loss => observer.seen.observer.quality == PathQuality::Good,
    };
    match kind {
        Observers::Majority => {
            let is_elsewhere = |observer: &&Observer<'_>| Some(&observer.node.site) != view.site_of(owner);
            let failing: Vec<_> = all.iter().copied().filter(fails).collect();
            let voters = view.spec.nodes.iter().filter(|node| node.kind.votes()).count();
            let needed = if is_routed && symptom == Symptom::Silence { 1 } else { voters / 2 + 1 };
            let is_contradicted = all.iter().filter(is_elsewhere).any(succeeds);
            (failing.len() >= needed && !is_contradicted && was_reached(view, ip)).then_some(failing)
        }
        Observers::Farthest => {
            let far = farthest(all);
            // A provider's routing, or the observer's own MTU, would not spare the candidates by chance alone. So the
            // owner's own address must fail too.
            let needs_own_address = is_routed || symptom == Symptom::Loss;
            let counts = |observer: &Observer<'_>| {
                observer.seen.observer.has_reached
                    && (!needs_own_address || observer.quality_of(owner).is_bad())
            };
            let failing: Vec<_> = far.iter().copied().filter(|it| fails(it) && counts(it)).collect();
            (!failing.is_empty() && !far.iter().any(succeeds)).then_some(failing)
        }
    }
}

/// Returns the evidence against a standby whose own public address fails from observers that reach another address well.
fn unreached_standby(view: &View<'_>, all: &[Observer<'_>], node: NodeId) -> Option<BrokenLeg> {
    let far = farthest(all);
    let fails = |observer: &Observer<'_>| {
        let results = &observer.seen.observer;
        let works = results.candidates.values().chain([&results.quality]).any(|it| *it == PathQuality::Good);
        let quality = observer.quality_of(node);
        works && (quality == PathQuality::Silent || (quality == PathQuality::Lossy && !is_busy(view, node)))
    };
    let failing: Vec<_> = far.iter().filter(|it| fails(it)).map(|it| it.node.name.as_str()).collect();
    let is_reached = far.iter().any(|observer| observer.quality_of(node) == PathQuality::Good);
    (!failing.is_empty() && !is_reached).then(|| BrokenLeg {
        evidence: Evidence::Probes(Symptom::Silence, Observers::Farthest),
        why: format!(
            "probes of its own public address fail from {}; check its uplink, gateway and firewall",
            failing.join(", ")
        ),
    })
}

fn describe(failing: &[Observer<'_>], symptom: Symptom) -> String {
    let line = |observer: &Observer<'_>| match (&observer.seen.outside, symptom) {
        (Some(OutsideView::Silent { detail, .. }), Symptom::Silence) => {
            format!("{}: {detail}", observer.node.name)
        }
        _ => observer.node.name.to_string(),
    };
    let lines = failing.iter().map(line).collect::<Vec<_>>();
    match symptom {
        Symptom::Silence => format!("probes from outside get no response: {}", lines.join("; ")),
        Symptom::Loss => format!("many large probes fail from {}", lines.join(", ")),
    }
}

/// Whether a node's own clients may be using up its bandwidth or its processor.
fn is_busy(view: &View<'_>, node: NodeId) -> bool {
    view.fresh_report(node).is_some_and(|report| report.load.is_busy)
}

/// Whether a move of the address was ever verified from outside.
fn was_reached(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    let mut moves = view.state.history.iter().filter(|operation| operation.ip == ip.name);
    moves.any(|operation| matches!(operation.ended, Some((_, Outcome::Verified))))
}

/// Whether a client has lately connected to this port, or to any port if none is given.
fn has_client(ages: &BTreeMap<u16, Duration>, port: Option<u16>, within: Duration) -> bool {
    ages.iter().any(|(at, age)| port.is_none_or(|port| port == *at) && *age < within)
}

/// Whether a node holds the address, and an observer or a client reaches it there through a router.
pub(crate) fn is_reached_through_router(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> bool {
    holding(view, ip, node).is_some_and(|served| {
        has_client(&served.last_routed_clients, None, CLIENT_CONFIRMS)
            || observers(view, ip, node).iter().any(|observer| observer.is_far() && observer.is_answered())
    })
}

/// The view of an address from outside, whichever host is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutsideResult {
    /// The farthest observers reach the owner, or else clients do.
    Reached,
    /// The farthest observers find this symptom.
    Fails(Symptom),
    /// There is no fresh evidence.
    Unknown,
}

/// Sums up the probes and the clients of the owner.
pub(crate) fn outside_result(view: &View<'_>, ip: &FloatingIpSpec) -> OutsideResult {
    let Some(owner) = view.owner(&ip.name) else { return OutsideResult::Unknown };
    let all = observers(view, ip, owner.node);
    let far = farthest(&all);
    let has_clients = |port| {
        holding(view, ip, owner.node)
            .is_some_and(|it| has_client(&it.last_routed_clients, port, CLIENT_CONFIRMS))
    };
    let is_only_blocked = |observer: &Observer<'_>| matches!(observer.seen.outside, Some(OutsideView::Silent { port, .. }) if has_clients(port));
    let has_quality = |quality| far.iter().any(|observer| observer.seen.observer.quality == quality);
    let sees_owner = |observer: &Observer<'_>| {
        observer.seen.outside.as_ref().and_then(OutsideView::token) == Some(owner.token)
    };
    // An observer beyond the router that has never reached the address raises no alarm, but leaves a doubt.
    let is_doubted = !all.iter().any(|it| it.is_far() && sees_owner(it))
        && all.iter().any(|it| it.is_far() && !is_only_blocked(it));
    if DisabledRules::for_thread().has(DisabledRule::GreenWithoutOutsideView) {
        OutsideResult::Reached
    } else if has_quality(PathQuality::Lossy) && !has_quality(PathQuality::Good) {
        OutsideResult::Fails(Symptom::Loss)
    } else if (all.iter().any(sees_owner) && !is_doubted) || (all.is_empty() && has_clients(None)) {
        OutsideResult::Reached
    } else if !far.is_empty() && far.iter().all(|observer| observer.is_silent()) {
        OutsideResult::Fails(Symptom::Silence)
    } else {
        OutsideResult::Unknown
    }
}
