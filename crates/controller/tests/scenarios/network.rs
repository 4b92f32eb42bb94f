//! The network between clients and the candidates, as the nodes of the in-memory cluster report it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_controller::{NodeReport, OutsideView, PathFault, PathQuality, PathView};
use twinsite_model::{NodeId, State};

/// Partial failures. The default is a network that no node measures, as in an earlier version.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// The node that probes through a router; `None` if no node measures the network.
    pub(crate) far_observer: Option<NodeId>,
    /// Nodes of an earlier version.
    pub(crate) older: BTreeSet<NodeId>,
    /// The faults that hosts find themselves.
    pub(crate) faults: BTreeMap<NodeId, PathFault>,
    /// Hosts whose packets the router drops.
    pub(crate) dropped: BTreeSet<NodeId>,
    /// Hosts whose link loses many packets.
    pub(crate) lossy: BTreeSet<NodeId>,
    /// Nodes that reach no upstream.
    pub(crate) without_upstreams: BTreeSet<NodeId>,
    /// Nodes that clients have filled.
    pub(crate) full: BTreeSet<NodeId>,
    /// Nodes that carry much traffic.
    pub(crate) busy: BTreeSet<NodeId>,
    /// Whether clients from beyond the router keep arriving at the owner.
    pub(crate) has_routed_clients: bool,
}

impl Network {
    /// Adds a node's observations to its report.
    pub(crate) fn observe(&self, state: &State, report: &mut NodeReport) {
        let (me, spec) = (report.node, state.spec.as_ref().unwrap());
        for vote in report.upstreams.iter_mut().flatten() {
            vote.healthy &= !self.without_upstreams.contains(&me);
        }
        if self.far_observer.is_none() || self.older.contains(&me) {
            return;
        }
        (report.load.is_full, report.load.is_busy) = (self.full.contains(&me), self.busy.contains(&me));
        let is_far = self.far_observer == Some(me);
        let quality = |host: NodeId| match () {
            () if is_far && self.dropped.contains(&host) => PathQuality::Silent,
            () if self.lossy.contains(&host) => PathQuality::Lossy,
            () => PathQuality::Good,
        };
        for ip in &spec.floating_ips {
            let seen = report.floating_ips.entry(ip.name.clone()).or_default();
            let broken =
                |fault: &PathFault| PathView::Broken { fault: *fault, why: fault.as_str().to_owned() };
            seen.path = self.faults.get(&me).map_or(PathView::Good, broken);
            (seen.observer.beyond_router, seen.observer.has_reached) = (Some(is_far), true);
            let others = spec.candidates(ip).map(|node| node.id).filter(|node| *node != me);
            seen.observer.candidates = others.map(|node| (node, quality(node))).collect();
            let Some(owner) = state.owner(&ip.name) else { continue };
            if owner.node == me {
                seen.outside = Some(OutsideView::Answered { node: me, token: owner.token });
                seen.last_routed_clients.extend(self.has_routed_clients.then_some((443, Duration::ZERO)));
                continue;
            }
            seen.observer.quality = quality(owner.node);
            if seen.observer.quality == PathQuality::Silent {
                seen.outside =
                    Some(OutsideView::Silent { port: Some(443), detail: "no response".to_owned() });
            }
        }
    }
}
