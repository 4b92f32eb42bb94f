//! Lists the untested parts of a failover. Such a part is no fault, so it changes no grade.

use crate::evidence::grade::{self, Outside};
use crate::evidence::view::View;
use twinsite_model::NodeId;
use twinsite_model::spec::Reach;
use twinsite_model::spec::{FloatingIpSpec, ProviderKind};

/// Returns one line for each untested part of the ways to the standbys of an address.
pub(super) fn lines(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<String> {
    // A loopback address has no way through a network.
    let owner = view.owner(&ip.name);
    let Some(owner) = owner.filter(|_| ip.provider != ProviderKind::Loopback) else {
        return Vec::new();
    };

    // A standby with a fault or a rehearsal has a line that says more.
    let standbys = grade::others(view, ip, owner.node);
    let standbys = standbys.filter(|node| grade::fault(view, ip, *node).is_none());
    let spare = view.spec.spare_for(ip);
    let is_rehearsed = |node: &NodeId| {
        spare.is_some_and(|spare| view.state.move_result(&spare.name, *node).is_some())
    };
    standbys
        .filter(|node| !is_rehearsed(node))
        .flat_map(|node| [ports(view, ip, node), route(view, ip, node)])
        .flatten()
        .collect()
}

fn ports(view: &View<'_>, ip: &FloatingIpSpec, standby: NodeId) -> Option<String> {
    let ports = Outside::of(view, ip).untested_ports(standby);
    let ports: Vec<_> = ports.iter().map(|port| format!("port {port}")).collect();
    (!ports.is_empty()).then(|| {
        format!(
            "the firewall of {}: no probe reaches {} at its own address",
            view.name(standby),
            ports.join(" or ")
        )
    })
}

fn route(view: &View<'_>, ip: &FloatingIpSpec, standby: NodeId) -> Option<String> {
    let subject = match ip.reach() {
        Reach::Name => "the change of the records",
        Reach::Routed => "the provider's route",
        Reach::Leased | Reach::Fixed => return None,
    };
    let is_untested = view.state.move_result(&ip.name, standby).is_none();
    is_untested.then(|| {
        format!(
            "{subject} to {}: no verified move to it is on record",
            view.name(standby)
        )
    })
}
