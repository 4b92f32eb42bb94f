//! Judges a standby's firewall by the probes of the service's ports at its private address.
//!
//! These probes do not take the clients' way. So they can speak against a standby, but never for a
//! move.

use super::flaw::{Evidence, Flaw, Grade, Impact};
use crate::evidence::view::View;
use crate::report::{NodeReport, PathQuality};
use twinsite_model::NodeId;
use twinsite_model::spec::FloatingIpSpec;

/// Returns the flaw of a standby that blocks a port which another candidate admits.
pub(super) fn flaw(view: &View<'_>, ip: &FloatingIpSpec, standby: NodeId) -> Option<Flaw> {
    ip.ports.iter().find_map(|&port| {
        let prober = view
            .heard_reports()
            .find(|report| is_blocked_only_at(report, ip, standby, port))?;
        if is_reached(view, ip, standby, port) {
            return None;
        }

        let why = format!(
            "probes of its private address fail at port {port} from {}; check its firewall",
            view.name(prober.node)
        );
        Some(Flaw::new(
            Grade::Impaired,
            Evidence::Silence,
            Impact::NotServed,
            why,
        ))
    })
}

/// Whether any node reaches a port at the private address of `node`.
pub(super) fn is_reached(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId, port: u16) -> bool {
    view.heard_reports()
        .flat_map(|report| results(report, ip, port))
        .any(|result| result == (node, PathQuality::Good))
}

/// A port that fails at every host may be closed on purpose in the private network.
fn is_blocked_only_at(prober: &NodeReport, ip: &FloatingIpSpec, node: NodeId, port: u16) -> bool {
    let fails = results(prober, ip, port).any(|(host, quality)| {
        host == node && matches!(quality, PathQuality::Silent | PathQuality::Unreached)
    });
    let works_elsewhere =
        results(prober, ip, port).any(|(_, quality)| quality == PathQuality::Good);
    fails && works_elsewhere && prober.peers_heard.contains(&node)
}

/// Returns a node's result for one port at each candidate.
fn results<'a>(
    prober: &'a NodeReport,
    ip: &FloatingIpSpec,
    port: u16,
) -> impl Iterator<Item = (NodeId, PathQuality)> + use<'a> {
    let seen = prober.floating_ips.get(&ip.name).into_iter();
    seen.flat_map(|seen| &seen.observer.private_ports)
        .filter(move |((_, probed), _)| *probed == port)
        .map(|((host, _), quality)| (*host, *quality))
}
