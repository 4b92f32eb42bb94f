//! Measures the loss between a second entrance and the active site. Every request of that
//! entrance crosses this link.

use crate::observe::isolation::{closable_entrances, first_entrance};
use crate::observe::sender::ProbeTarget;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use twinsite_controller::PathQuality;
use twinsite_model::{ClusterSpec, NodeId, NodeName, State};

/// The peer ports of the nodes that own the first entrances beside this node's second entrances.
#[derive(Default)]
pub(super) struct EntranceLinks(BTreeMap<ProbeTarget, NodeName>);

impl EntranceLinks {
    /// `is_remote` tells whether packets to an address leave this machine.
    pub(super) fn choose(
        state: &State,
        spec: &ClusterSpec,
        me: NodeId,
        is_remote: impl Fn(SocketAddr) -> bool,
    ) -> Self {
        let links = closable_entrances(spec, me)
            .filter(|second| state.owner(&second.name).is_some_and(|it| it.node == me))
            .filter_map(|second| first_entrance(state, second))
            .filter(|(_, owner)| owner.id != me && is_remote(owner.peer))
            .map(|(_, owner)| (ProbeTarget::HostPort(owner.peer), owner.name.clone()));
        Self(links.collect())
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = ProbeTarget> {
        self.0.keys().copied()
    }

    /// Returns the line for a lossy link. A silent link is no fault of this node, because the other
    /// host may be dead.
    pub(super) fn fault(&self, quality: impl Fn(ProbeTarget) -> PathQuality) -> Option<String> {
        let (_, owner) = self.0.iter().find(|(link, _)| quality(**link).is_lossy())?;
        Some(format!(
            "many packets are lost on the way to {owner}: check the link between the sites"
        ))
    }
}
