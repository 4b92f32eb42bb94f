//! Tests a candidate's link in the network of each floating IP, and the route of its replies.

use crate::tasks::shared::NodeShared;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use twinsite_floating_ip::{NetworkReading, SegmentProbe};
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{InterfaceName, NodeId, State};
use twinsite_node_config::config::NodeConfig;

/// An interface, and whether its addresses are IPv4. One probe serves all these addresses.
type Segment = (InterfaceName, bool);

/// The running probes, each with the address that it asks for.
#[derive(Default)]
pub(super) struct SegmentProbes(BTreeMap<Segment, (IpAddr, SegmentProbe)>);

impl SegmentProbes {
    /// Returns for each address whether this host exchanges frames in its network. Only an address
    /// that another node owns has a result.
    pub(super) fn poll(
        &mut self,
        state: &State,
        config: &NodeConfig,
        me: NodeId,
        ips: &[&FloatingIpSpec],
    ) -> Vec<Option<bool>> {
        let mut former = std::mem::take(&mut self.0);
        let poll = |ip: &&FloatingIpSpec| {
            let is_owned_elsewhere = state.owner(&ip.name)?.node != me;
            if ip.reach().is_routed() || ip.is_spare() || !is_owned_elsewhere {
                return None;
            }

            let address = ip.address?;
            let interface = config.interface(ip)?;
            let segment = (interface.clone(), address.is_ipv4());
            let running = former.remove(&segment);
            let (_, probe) = self.0.entry(segment).or_insert_with(|| {
                let running = running.filter(|(asked, _)| *asked == address);
                running.unwrap_or_else(|| {
                    (
                        address,
                        SegmentProbe::new(address, ip.gateway.is_some(), interface),
                    )
                })
            });
            probe.poll()
        };
        ips.iter().map(poll).collect()
    }
}

/// Returns the voters to which replies from `address` take another route than those to clients.
pub(super) fn detours(
    shared: &NodeShared,
    state: &State,
    reading: &mut NetworkReading,
    address: IpAddr,
) -> BTreeSet<NodeId> {
    // A probe through the router leaves by the voter's default route, if it has one.
    let source_of = |voter: &NodeSpec| {
        let public = shared.node.peers.public_addresses().of(voter.id);
        let mut known = public.into_iter().chain([voter.peer.ip()]);
        known.find(|source| source.is_ipv4() == address.is_ipv4())
    };

    let nodes = state.spec.iter().flat_map(|spec| &spec.nodes);
    let voters = nodes.filter(|node| node.kind.votes() && node.id != shared.node.me);
    let detoured = voters.filter(|voter| {
        let is_direct = source_of(voter).map(|source| reading.takes_client_route(address, source));
        matches!(is_direct, Some(Ok(false)))
    });
    detoured.map(|voter| voter.id).collect()
}
