//! The probes and clients that have reached a candidate. They prove parts of the clients' path.

use super::{CONFIRMING_TRAFFIC_AGE_MAX, Outside, RELEVANT_TRAFFIC_AGE_MAX};
use crate::evidence::grade::observer::{Observer, Probe};
use crate::evidence::grade::private_ports;
use crate::report::PathQuality;
use std::time::Duration;
use twinsite_model::NodeId;

impl Outside<'_> {
    /// Whether an observer reaches a port of the floating IP.
    pub(crate) fn reaches_port(&self, port: u16) -> bool {
        self.reached_from(Probe::Port(port)).is_some()
    }

    /// Whether a probe reaches a port at any of a standby's own addresses.
    pub(crate) fn reaches_port_of(&self, standby: NodeId, port: u16) -> bool {
        let reaches =
            |it: &Observer<'_>| it.at_host(standby, Probe::Port(port)) == PathQuality::Good;
        self.observers.iter().any(reaches)
            || private_ports::is_reached(&self.view, self.ip, standby, port)
    }

    /// Returns the observers beyond the router that reach a candidate. They reach the owner at the
    /// floating IP, and a standby at its own address.
    pub(crate) fn far_probers_of(&self, node: NodeId) -> Vec<NodeId> {
        let is_holder = self.holder.is_some_and(|(holder, _)| holder == node);
        let reaches = |observer: &Observer<'_>, probe| {
            let quality = if is_holder {
                observer.at_address(probe)
            } else {
                observer.at_host(node, probe)
            };
            quality == PathQuality::Good
        };

        let far = self.observers.iter().filter(|it| it.is_far());
        far.filter(|it| self.port_probes().any(|probe| reaches(it, probe)))
            .map(|it| it.node.id)
            .collect()
    }

    /// Returns the time since the owner accepted a client at a port, if that was recent.
    pub(crate) fn last_client_age(&self, port: u16) -> Option<Duration> {
        let (owner, seen) = self.holder?;
        let (reported_at, _) = self.view.leader_term.reports.latest(owner)?;
        let age = *seen.last_clients.get(&port)? + self.view.now.since(reported_at);
        (age < RELEVANT_TRAFFIC_AGE_MAX).then_some(age)
    }

    /// Returns the time since the last sign of a client beyond the router, if that was recent.
    pub(crate) fn routed_traffic_age(&self) -> Option<Duration> {
        let (connected_at, acknowledged_at) = self.traffic_at(Probe::Large);
        let age = self.view.now.since(connected_at.max(acknowledged_at)?);
        (age < RELEVANT_TRAFFIC_AGE_MAX).then_some(age)
    }

    /// Whether clients beyond the router alone confirm the service.
    pub(crate) fn has_confirming_traffic(&self) -> bool {
        self.has_traffic(Probe::Large, CONFIRMING_TRAFFIC_AGE_MAX)
    }
}
