//! Tests the way between a client and a candidate: the link, the ports, the way back, and the move
//! that would bring the client there.

use super::{Candidate, Gap, Test};
use crate::evidence::grade::{self, Outside};
use crate::moves::{provider_calls, results};
use crate::report::{PathView, WayView};
use twinsite_model::spec::Reach;

fn way<'a>(candidate: &Candidate<'a>) -> Option<&'a WayView> {
    Some(&candidate.report.floating_ips.get(&candidate.ip.name)?.way)
}

/// The owner's link carries its probes and clients. A standby asks for the address without claiming
/// it.
pub(super) fn link(candidate: &Candidate<'_>) -> Test {
    let Candidate { view, ip, .. } = candidate;
    let is_reached = Outside::of(view, ip).is_reached();
    if candidate.is_owner() {
        return if is_reached {
            candidate.probed()
        } else {
            Test::pending("no probe or client reaches the address")
        };
    }

    // A silent owner must not count against the node that could replace it.
    let is_sound = |owner: Candidate<'_>| grade::fault(view, ip, owner.node()).is_none();
    let owner_must_answer =
        is_reached && view.operation(&ip.name).is_none() && candidate.owner().is_some_and(is_sound);

    match way(candidate).and_then(|way| way.exchanges_frames) {
        Some(true) => candidate.probed(),
        Some(false) if owner_must_answer => Test::Fails(format!(
            "it gets no answer in the network of {}; check its switch port, VLAN and `interface`",
            ip.name
        )),
        Some(false) => Test::pending("the owner may not be answering"),
        None => Test::Untestable(Gap::new(
            "the owner has not answered its ARP or neighbour probes",
            "let the hosts see each other in that network",
        )),
    }
}

pub(super) fn port(candidate: &Candidate<'_>, port: u16) -> Test {
    let Candidate { view, ip, .. } = candidate;
    let outside = Outside::of(view, ip);

    if candidate.is_owner() {
        if view.refuses_probes(&ip.name) {
            return Test::pending("the entrance is closed");
        }
        if outside.reaches_port(port) {
            return candidate.probed();
        }
        return match outside.last_client_age(port) {
            Some(age) => Test::Used(age),
            None => Test::Unanswered(Gap::new(
                "no probe or client reaches it",
                "let the other nodes connect to that port",
            )),
        };
    }

    if outside.reaches_port_of(candidate.node(), port) {
        return candidate.probed();
    }
    if let Some(passed) = by_spare(candidate) {
        return passed;
    }
    Test::Unanswered(Gap::new(
        "no probe reaches it at the host's own address",
        "let the other nodes pass its firewall at that port",
    ))
}

/// A probe proves the way back only if it passes the router, and its reply takes the clients' route.
pub(super) fn way_back(candidate: &Candidate<'_>) -> Test {
    let Candidate { view, ip, report } = candidate;
    let outside = Outside::of(view, ip);
    let is_owner = candidate.is_owner();

    let probers = outside.far_probers_of(candidate.node());
    let is_direct = |prober| way(candidate).is_some_and(|way| !way.detours.contains(prober));
    if probers.iter().any(is_direct) {
        return candidate.probed();
    }

    if is_owner {
        let traffic_age = outside.routed_traffic_age();
        let has_stalled = way(candidate).is_some_and(|way| way.has_stalled_handshakes);
        if has_stalled && !outside.has_confirming_traffic() {
            return Test::Fails(format!(
                "clients of {} finish no handshake; check the route of its replies (`ip rule`, \
                 `ip route`), for example for a VPN",
                ip.name
            ));
        }
        if let Some(age) = traffic_age {
            return Test::Used(age);
        }
    }

    if let Some(passed) = by_spare(candidate) {
        return passed;
    }

    // With a gateway, only the holder of the address probes the target.
    let probes_target = ip.probe_target.is_some() && ip.gateway.is_none();
    let seen = report.floating_ips.get(&ip.name);
    if probes_target && seen.is_some_and(|seen| seen.path == PathView::Good) {
        return candidate.probed();
    }

    match probers.first() {
        Some(prober) => Test::Unanswered(Gap::new(
            format!(
                "its replies to {} take another route than those to clients",
                view.name(*prober)
            ),
            "check `ip rule` and `ip route` there, or set the floating IP's `probe_target`",
        )),
        None if !is_owner && ip.gateway.is_some() => Test::Untestable(Gap::new(
            "only the holder of an address can use its `gateway`",
            "add a spare address",
        )),
        None => Test::Untestable(Gap::new(
            "no node probes it from beyond the router",
            "put the witness there, or set the floating IP's `probe_target`",
        )),
    }
}

/// Returns a proof while a spare address rests at the candidate, and passes all its probes there. The
/// spare may leave at any time.
fn by_spare(candidate: &Candidate<'_>) -> Option<Test> {
    let view = &candidate.view;
    let spare = view.spec.spare_for(candidate.ip)?;
    let is_here = view.owner(&spare.name)?.node == candidate.node();

    let passes = is_here && Outside::of(view, spare).verifier().is_some();
    passes.then(|| Test::Used(candidate.probe_age()))
}

/// Only a move tests a provider's route, or the change of a name's records.
pub(super) fn way_to_move(candidate: &Candidate<'_>) -> Test {
    let Candidate { view, ip, .. } = candidate;
    let node = candidate.node();
    if let Some(why) = results::known_failure(view, ip, node) {
        return Test::Fails(why);
    }

    match ip.reach() {
        // The node adds the address itself, and checks all the time that it could.
        Reach::Leased | Reach::Fixed => return candidate.probed(),
        Reach::Routed | Reach::Name => {}
    }

    // A rehearsal meets a revoked right sooner than the periodic check of the credentials does.
    let spare = view.spec.spare_for(ip);
    let mut refusals = [Some(*ip), spare]
        .into_iter()
        .flatten()
        .filter_map(|moved| {
            let is_refused = provider_calls::unable(view, &moved.name).next().is_some();
            provider_calls::unmovable(view, moved).filter(|_| is_refused)
        });
    if let Some(why) = refusals.next() {
        return Test::Fails(why);
    }

    // A spare's first place may be where its route led anyway, and such a move has no time.
    let rehearsal = spare.and_then(|spare| view.state.move_result(&spare.name, node));
    let rehearsal = rehearsal.filter(|result| result.took.is_some());
    let results = [rehearsal, view.state.move_result(&ip.name, node)];

    match results.iter().filter_map(|it| (*it)?.passed_at).max() {
        Some(at) => Test::Used(view.wall().since(at)),
        None if spare.is_some() => Test::pending("its rehearsal has not run yet"),
        None => Test::Untestable(Gap::new(
            "no verified move to it is on record",
            "add a spare address, or move the address there once",
        )),
    }
}
