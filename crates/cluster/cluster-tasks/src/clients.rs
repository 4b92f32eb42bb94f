//! Decides what happens to the clients' connections when an address leaves, or when the node stops.

mod drain;
pub(crate) mod reload;
pub(crate) mod shutdown;

use crate::address::floating_ip_driver::DataPlane;
use crate::relay::Relay;
use crate::runtime::NodeRuntime;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::LeaseStopReason;
use twinsite_floating_ip::{OpenConnection, ProviderFuture};
use twinsite_model::FloatingIpName;
use twinsite_model::spec::FloatingIpSpec;

/// The proxy and the kernel's sockets, as a move or a stop uses them.
pub trait ClientConnections: Send + Sync {
    /// Returns the floating IPs that have received connections and are still held.
    fn served(&self) -> Vec<FloatingIpName>;
    /// Sets whether the responses at a floating IP ask clients to reconnect.
    fn set_draining(&self, ip: &FloatingIpName, is_draining: bool);
    /// Makes the responses at this node's own addresses ask clients to reconnect.
    fn drain_own_addresses(&self);
    /// Completes when an address has no running request. With `keeps`, those that a handover takes
    /// do not count.
    fn requests_ended<'a>(&'a self, ip: &'a FloatingIpName, keeps: bool) -> BoxFuture<'a, ()>;
    /// Returns the connections of an address whose clients lack data.
    fn sending<'a>(&'a self, ip: &'a FloatingIpSpec) -> BoxFuture<'a, Vec<OpenConnection>>;
    /// Lets the connections of a name outlive this process's node. They need no handover, because
    /// their address stays at this host.
    fn keep_in_place(&self, ip: &FloatingIpName);
    /// Closes the connections of an address that are not kept. Completes when no socket is left.
    fn close<'a>(
        &'a self,
        ip: &'a FloatingIpName,
        why: LeaseStopReason,
        timeout: Duration,
    ) -> BoxFuture<'a, ()>;
    /// Returns the number of connections of an address that are not kept.
    fn open_connections(&self, ip: &FloatingIpName) -> u32;
    /// Whether a kept connection has a running request.
    fn has_kept_requests(&self) -> bool;
    /// Closes all kept connections, and waits until their clients have been told.
    fn close_kept(&self) -> BoxFuture<'_, ()>;
    /// Makes the routed addresses stop accepting, within
    /// [`ADMISSION_DELAY`](twinsite_floating_ip::ADMISSION_DELAY). With `has_successor`, new
    /// clients wait instead of being refused.
    fn stop_accepting_routed(&self, has_successor: bool);
    /// Stops accepting at this node's own addresses. Their connections are kept, or else closed
    /// within `grace`.
    fn end(&self, keeps: bool, grace: Duration) -> BoxFuture<'_, ()>;
}

/// The connections of a serving node, and the relay that can keep them. Clones share them.
#[derive(Clone)]
pub struct ClientTraffic {
    pub connections: Arc<dyn ClientConnections>,
    /// The relay, or the reason why this host keeps no connections.
    pub relay: Result<Relay, Arc<str>>,
}

impl ClientTraffic {
    /// Returns the data plane for the driver of an address.
    pub fn data_plane<M: NodeRuntime>(&self, ip: &FloatingIpSpec) -> Arc<dyn DataPlane> {
        if ip.reach().is_routed() {
            Arc::new(RoutedDataPlane)
        } else {
            Arc::new(LeasedDataPlane::<M>(self.clone(), PhantomData))
        }
    }

    /// Ends the handover of an address that leaves now, if it has one.
    fn finish_handover<M: NodeRuntime>(
        &self,
        ip: &FloatingIpName,
        timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        match &self.relay {
            Ok(relay) => relay.finish_handover::<M>(ip, timeout).map(drop).boxed(),
            Err(_) => std::future::ready(()).boxed(),
        }
    }

    /// Keeps or closes the connections of an address that a provider now routes elsewhere. The
    /// close may still reach the clients, which then reconnect immediately.
    pub(crate) fn route_left<M: NodeRuntime>(
        &self,
        ip: &FloatingIpName,
        timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        let handover = self.finish_handover::<M>(ip, timeout);
        let connections = Arc::clone(&self.connections);
        let ip = ip.clone();
        async move {
            handover.await;
            connections
                .close(&ip, LeaseStopReason::Planned, timeout)
                .await;
        }
        .boxed()
    }
}

/// The connections of a leased address end with its lease, unless a handover keeps them.
struct LeasedDataPlane<M>(ClientTraffic, PhantomData<fn() -> M>);

impl<M: NodeRuntime> DataPlane for LeasedDataPlane<M> {
    fn close<'a>(
        &'a self,
        ip: &'a FloatingIpName,
        why: LeaseStopReason,
        timeout: Duration,
    ) -> ProviderFuture<'a, ()> {
        Box::pin(async move {
            let deadline = M::boot_now() + timeout;
            if why == LeaseStopReason::Planned {
                self.0.finish_handover::<M>(ip, timeout / 2).await;
            }
            self.0
                .connections
                .close(ip, why, deadline.since(M::boot_now()))
                .await;
        })
    }

    fn open_connections(&self, ip: &FloatingIpName) -> u32 {
        self.0.connections.open_connections(ip)
    }
}

/// The connections of a routed address outlive its lease, and end when the route leaves.
struct RoutedDataPlane;

impl DataPlane for RoutedDataPlane {
    fn close<'a>(
        &'a self,
        _: &'a FloatingIpName,
        _: LeaseStopReason,
        _: Duration,
    ) -> ProviderFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    fn open_connections(&self, _: &FloatingIpName) -> u32 {
        0
    }
}
