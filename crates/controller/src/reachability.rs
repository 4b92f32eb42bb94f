//! Reachability of an address at its owner for outside clients, as the other nodes observe it. Their observations can start a
//! move, but never replace a fence.

use crate::report::{FloatingIpView, OutsideView};
use crate::view::View;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{Fault, Faults, Format, Outcome, Owner, Reason, Timing};

/// Time for which a routed address must be silent before it moves, without a client at its owner.
const ROUTED_SILENCE: Duration = Duration::from_mins(1);
/// Longest time for which a client that the owner accepted shows that strangers arrive.
const CLIENT_COUNTS: Duration = Duration::from_secs(1);
/// Time between two moves of a routed address that is not reached. Each takes calls at its provider.
const ROUTED_PAUSE: Duration = Duration::from_hours(1);

/// Time for which an address must be silent before it moves.
pub(crate) fn silence_limit(timing: &Timing, ip: &FloatingIpSpec) -> Duration {
    if ip.provider.is_routed() { ROUTED_SILENCE } else { timing.detection_time() }
}

/// Whether a node can look at an address from outside. Nodes that may own a routed address carry it themselves.
pub(crate) fn can_look(view: &View<'_>, ip: &FloatingIpSpec, node: &NodeSpec) -> bool {
    !ip.provider.is_routed() || view.spec.candidates(ip).all(|candidate| candidate.id != node.id)
}

/// Reason why clients are not served at the owner, by its own report or by those of the other nodes.
pub(crate) fn unreached(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<String> {
    if view.state.format < Format::AVAILABILITY || Faults::here().has(Fault::SilenceMovesNothing) {
        return None;
    }
    let served = view.heard(owner.node)?.floating_ips.get(&ip.name)?;
    if served.held != Some(owner.token) {
        return None;
    }
    let name = view.name(owner.node);
    if let Some(why) = &served.unable
        && !Faults::here().has(Fault::UnableOwnerStays)
    {
        return Some(format!("{name} holds the address and cannot serve it: {why}"));
    }
    let silent = silent_observers(view, ip, owner, served)?.join("; ");
    Some(format!("{name} serves the address, and no other node reaches it there: {silent}"))
}

/// Observers without an answer, if they are as many as a majority of the voters and no observer at another site has one. For a routed
/// address one observer is enough.
///
/// An observer counts while it hears the owner, and only for an address that was reached before: in some networks the nodes do not
/// reach the public side.
fn silent_observers(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    served: &FloatingIpView,
) -> Option<Vec<String>> {
    let is_routed = ip.provider.is_routed();
    let moves = view.state.history.iter().filter(|operation| operation.ip == ip.name);
    let ended = moves.filter_map(|operation| Some((operation.reason, operation.ended?)));
    let was_reached = ended.clone().any(|(_, (_, outcome))| outcome == Outcome::Verified);
    let moved_lately = ended
        .clone()
        .any(|(reason, (at, _))| reason == Reason::Unreachable && view.wall().since(at) < ROUTED_PAUSE);
    if !was_reached || (is_routed && moved_lately) {
        return None;
    }
    let owner_site = view.site_of(owner.node);
    let mut silent = Vec::new();
    for node in view.spec.nodes.iter().filter(|node| node.id != owner.node && can_look(view, ip, node)) {
        let Some(report) = view.heard(node.id) else { continue };
        match report.floating_ips.get(&ip.name).and_then(|seen| seen.outside.as_ref()) {
            Some(OutsideView::Answered { .. }) if Some(&node.site) != owner_site => return None,
            Some(OutsideView::Silent { port, detail })
                if report.peers_heard.contains(&owner.node) && !has_clients(view, served, *port) =>
            {
                silent.push(format!("{}: {detail}", node.name));
            }
            Some(_) | None => {}
        }
    }
    let voters = view.spec.nodes.iter().filter(|node| node.kind.votes()).count();
    let needed = if is_routed { 1 } else { voters / 2 + 1 };
    (silent.len() >= needed).then_some(silent)
}

/// Whether clients still arrive at this port of the owner, or at any port if none is given.
fn has_clients(view: &View<'_>, served: &FloatingIpView, port: Option<u16>) -> bool {
    // Every client restarts the measurement of the silence, so a short window is enough.
    let window = view.timing.lease.min(CLIENT_COUNTS);
    served.last_clients.iter().any(|(at, age)| port.is_none_or(|port| port == *at) && *age < window)
}
