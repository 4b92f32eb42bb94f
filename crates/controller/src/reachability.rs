//! Reachability of an address at its owner for outside clients, as the other nodes observe it. Their observations can start a
//! move, but never replace a fence.

use crate::report::{FloatingIpView, OutsideView};
use crate::view::View;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{DisabledRule, DisabledRules, Format, Outcome, Owner, Reason, Timing};

/// Time for which a routed address must be unreachable, with no client at its owner, before it moves.
const ROUTED_SILENCE: Duration = Duration::from_mins(1);
/// Maximum age at which an accepted client proves that the owner is reachable from outside.
const CLIENT_COUNTS: Duration = Duration::from_secs(1);
/// Minimum time between moves of an unreachable routed address, because each move needs provider calls.
const ROUTED_PAUSE: Duration = Duration::from_hours(1);

/// Returns the time for which an address must be unreachable before it moves.
pub(crate) fn silence_limit(timing: &Timing, ip: &FloatingIpSpec) -> Duration {
    if ip.provider.is_routed() { ROUTED_SILENCE } else { timing.detection_time() }
}

/// Whether a node can probe an address from outside. Candidates for a routed address cannot, because they
/// have it bound locally.
pub(crate) fn can_probe(view: &View<'_>, ip: &FloatingIpSpec, node: &NodeSpec) -> bool {
    !ip.provider.is_routed() || view.spec.candidates(ip).all(|candidate| candidate.id != node.id)
}

/// Returns the reason why clients are not served at the owner, according to its own report or those of other nodes.
pub(crate) fn unreached(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<String> {
    if view.state.format < Format::AVAILABILITY
        || DisabledRules::for_thread().has(DisabledRule::SilenceMovesNothing)
    {
        return None;
    }
    let served = view.fresh_report(owner.node)?.floating_ips.get(&ip.name)?;
    if served.held != Some(owner.token) {
        return None;
    }
    let name = view.name(owner.node);
    if let Some(why) = &served.unable
        && !DisabledRules::for_thread().has(DisabledRule::UnableOwnerStays)
    {
        return Some(format!("{name} holds the address and cannot serve it: {why}"));
    }
    let silent = silent_observers(view, ip, owner, served)?.join("; ");
    Some(format!("{name} serves the address, and no other node reaches it there: {silent}"))
}

/// Returns the observers whose probes fail, if they amount to a majority of the voters and no probe from
/// another site succeeds. For a routed address one observer is enough.
///
/// An observer counts only while it reaches the owner as a peer. The address must also have been reached
/// before, because in some networks the nodes cannot reach the public side.
fn silent_observers(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    served: &FloatingIpView,
) -> Option<Vec<String>> {
    let is_routed = ip.provider.is_routed();
    let owner_site = view.site_of(owner.node);
    let mut silent = Vec::new();
    for node in view.spec.nodes.iter().filter(|node| node.id != owner.node && can_probe(view, ip, node)) {
        let Some(report) = view.fresh_report(node.id) else { continue };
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
    (silent.len() >= needed && silence_counts(view, ip)).then_some(silent)
}

/// Whether the address was reached before. A routed one must also not have moved for its silence lately.
fn silence_counts(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    let moves = view.state.history.iter().filter(|operation| operation.ip == ip.name);
    let mut ended = moves.filter_map(|operation| Some((operation.reason, operation.ended?)));
    let was_reached = ended.clone().any(|(_, (_, outcome))| outcome == Outcome::Verified);
    let moved_lately =
        ended.any(|(reason, (at, _))| reason == Reason::Unreachable && view.wall().since(at) < ROUTED_PAUSE);
    was_reached && !(ip.provider.is_routed() && moved_lately)
}

/// Whether clients still arrive at this port of the owner, or at any port if none is given.
fn has_clients(view: &View<'_>, served: &FloatingIpView, port: Option<u16>) -> bool {
    // Every client restarts the failure timer, so a short window is enough.
    let window = view.timing.lease.min(CLIENT_COUNTS);
    served.last_clients.iter().any(|(at, age)| port.is_none_or(|port| port == *at) && *age < window)
}
