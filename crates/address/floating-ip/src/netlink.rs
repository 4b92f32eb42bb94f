//! Floating IPs on an interface of this host, in a network that several hosts share.
//!
//! Any host could add the address to its interface. So each host's kernel blocks the address when
//! the lease expires, regardless of the state of the process. Four layers enforce this:
//!
//! 1. An element in a packet filter set, with a sub-second timeout. It is refreshed many times a
//!    second during the lease (milliseconds).
//! 2. A wall-clock deadline in the next rule, extended before it would end a window. It covers a
//!    stall between checking the lease and writing the element (milliseconds).
//! 3. The lifetime of the address (one or two seconds, or longer on an idle processor). It covers a
//!    flush of the packet filter, if at least 2.1 s of the lease remain.
//! 4. A copy of the element, in a table that only this process can change. It covers a flush of the
//!    packet filter while the process is frozen or dead (milliseconds).
//!
//! A blocked ("dark") address is not on the interface. The rules drop packets from and to it, ARP
//! with it as the sender, advertisements, and duplicate address detection.
//!
//! Assumption: the monotonic clocks of all hosts run at the same rate, within the drift bound. A
//! hypervisor that pauses a guest stops that clock too. So a sign of a pause or of a successor
//! blocks the address until the next renewal.

mod address;
mod connection_tracking;
mod fence;
mod forwarding;
mod forwarding_rules;
pub(crate) mod handshakes;
mod ice_checks;
pub(crate) mod inspect;
mod interface_address;
mod kernel;
mod neighbours;
mod relay;
mod reply_routes;
mod shared_reading;

pub use fence::firewall::{installed_rules, remove_rules};
pub use fence::layers::Layer;
pub use fence::layers::UNBLOCK_WINDOW_MAX;
pub use fence::second_gate::{is_fence_removable, second_gate_socket};
pub use forwarding::{ForwardedAddress, ForwardingError, forward_media, packets_are_not_forwarded};
pub use ice_checks::{IceCheck, IceCheckReader};
pub(crate) use inspect::client_path::DISTANT_CLIENTS;
pub use inspect::client_path::{ClientPath, NetworkReading, client_path, is_beyond_router};
pub use inspect::listeners::{HostListener, HostListeners, Program};
pub use inspect::open_connections::{
    OpenConnection, abort_connections, abort_listeners, established_peers, last_ack_age,
    open_connections, sending_connections, stalled_handshakes,
};
pub use inspect::preflight::{
    ExpectedHolder, HostFinding, is_assigned_by_host, obstacle, preflight_check,
};
pub use inspect::rule_comments::RuleComments;
pub use neighbours::segment::SegmentProbe;
pub use neighbours::tickle::tickle_clients;
pub use relay::{HandshakeHold, RelayDevice, probe_client, relay_obstacle};
pub use reply_routes::{ReplyRoute, route_replies};

use crate::clock::{Lease, boot_now};
use crate::connection::ConnectionTuple;
use crate::hardware_addresses::HardwareAddresses;
use crate::listen::{ActiveListener, InactiveListener};
use crate::ports::{self, PortListeners};
use crate::provider::{
    AddressProvider, AddressProviderError, ConnectionAcceptor, Fencing, Observation, ProviderFuture,
};
use address::AddressHandle;
use fence::firewall::Firewall;
use fence::firewall_refresher::{EarlierConnections, FirewallRefresher, InterfaceBinding};
use fence::layers::Layers;
use fence::rule_set::RuleSet;
use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::runtime::Handle;
use twinsite_model::{BootTime, FloatingIpName, InterfaceName, Token};

/// Handshakes get this fraction of the remaining lease. The handover of all connections needs the
/// rest.
const HANDSHAKE_LEASE_DIVISOR: u32 = 8;

/// One floating IP on an interface, with its ports.
pub struct Netlink {
    place: InterfaceBinding,
    layers: Layers,
    accepted: Arc<dyn Fn(Lease) -> Arc<dyn ConnectionAcceptor> + Send + Sync>,
    /// The runtime for blocking work. It also accepts connections if their handler names none.
    runtime: Handle,
    earlier: EarlierConnections,
    nodes: HardwareAddresses,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Socket addresses to serve.
    addresses: Vec<SocketAddr>,
    /// `None` until the takeover succeeds. Every grant retries it.
    refresher: Option<Arc<FirewallRefresher>>,
    /// Why the takeover failed.
    takeover_error: Option<String>,
    lease: Option<Lease>,
    listening: PortListeners,
    /// Former listeners, kept until the address is blocked or held again.
    inactive_listeners: Vec<InactiveListener>,
}

impl Netlink {
    /// Creates an address that is not held yet. The host is not changed before the first hold,
    /// because another holder in this process may still be releasing it. The first hold blocks and
    /// removes any leftovers of an earlier incarnation.
    ///
    /// `accepted` creates the connection handler for a lease. `earlier` returns the connections
    /// that were open under tokens older than the given one. Their clients get tickle ACKs once the
    /// address is unblocked (`tickle.rs`).
    ///
    /// Needs `CAP_NET_ADMIN` for the rules and the address, `CAP_NET_RAW` for announcements, and
    /// `CAP_NET_BIND_SERVICE` for ports below 1024.
    pub fn new(
        name: &FloatingIpName,
        ip: IpAddr,
        interface: &InterfaceName,
        ports: &[u16],
        accepted: impl Fn(Lease) -> Arc<dyn ConnectionAcceptor> + Send + Sync + 'static,
        earlier: impl Fn(Token) -> Vec<ConnectionTuple> + Send + Sync + 'static,
    ) -> Self {
        Self {
            place: binding(name, ip, interface),
            layers: Layers::ALL,
            accepted: Arc::new(accepted),
            runtime: Handle::current(),
            earlier: Arc::new(earlier),
            nodes: HardwareAddresses::default(),
            state: Mutex::new(State {
                addresses: ports::at(ip, ports),
                ..State::default()
            }),
        }
    }

    /// Makes a claim by one of these hosts block the address until [`AddressProvider::confirm`].
    #[must_use]
    pub fn yielding_to(mut self, nodes: HardwareAddresses) -> Self {
        self.nodes = nodes;
        self
    }

    /// Enables only some layers, for the tests that prove each one necessary and sufficient.
    /// clippy.toml forbids any other use.
    #[doc(hidden)]
    #[must_use]
    pub fn with_layers_only(mut self, layers: &[Layer]) -> Self {
        self.layers = Layers::only(layers);
        self
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the firewall refresher, and starts it if needed.
    async fn refresher(&self) -> Result<Arc<FirewallRefresher>, AddressProviderError> {
        if let Some(refresher) = self.started().filter(|refresher| !refresher.has_ended()) {
            return Ok(refresher);
        }

        let earlier = Arc::clone(&self.earlier);
        let (place, nodes) = (self.place.clone(), self.nodes.clone());
        let started = FirewallRefresher::start(place, self.layers, earlier, nodes).await;
        let started = started.map_err(|error| self.refused(&error));

        let mut state = self.state();
        state.takeover_error = started.as_ref().err().map(ToString::to_string);

        let refresher = Arc::new(started?);
        state.refresher = Some(Arc::clone(&refresher));
        Ok(refresher)
    }

    fn started(&self) -> Option<Arc<FirewallRefresher>> {
        self.state().refresher.clone()
    }

    fn refused(&self, error: &io::Error) -> AddressProviderError {
        refused(&self.place, error)
    }

    /// Extends the lease if the token matches. Returns whether the address is already being served.
    fn extend(&self, token: Token, until: BootTime) -> bool {
        let state = self.state();
        // An expired lease is not revived: its resources are gone, so the address is set up again.
        let running = |lease: &&Lease| lease.token() == token && lease.holds();
        let Some(lease) = state.lease.as_ref().filter(running) else {
            return false;
        };
        lease.extend(until);
        !state.listening.is_empty()
    }

    async fn attach(&self, token: Token, until: BootTime) -> Result<(), AddressProviderError> {
        let refresher = self.refresher().await?;
        if self.extend(token, until) {
            self.follow_ports().await?;
            return match refresher.error() {
                Some(why) => Err(self.refused(&io::Error::other(why))),
                None => Ok(()),
            };
        }

        // Listeners of another lease would keep serving under that lease.
        self.stop_listening().await;
        self.state().inactive_listeners.clear();
        // Store the lease first, so that `end` can end it during the setup.
        let lease = Lease::new(token, until);
        self.state().lease = Some(lease.clone());
        let result = self.activate(&refresher, lease).await;
        if result.is_err() {
            // The next grant starts over.
            refresher.block_in_background();
            self.stop_listening().await;
            if let Some(lease) = self.state().lease.take() {
                lease.end();
            }
        }

        result
    }

    /// Opens missing ports and closes unwanted ones, while the others keep serving.
    async fn follow_ports(&self) -> Result<(), AddressProviderError> {
        let unwanted = {
            let mut state = self.state();
            if state.listening.are_at(&state.addresses) {
                state.listening.note(None);
                return Ok(());
            }

            let State {
                addresses,
                lease: Some(lease),
                listening,
                ..
            } = &mut *state
            else {
                return Ok(());
            };
            listening.open(addresses, &(self.accepted)(lease.clone()), &self.runtime)?;
            listening.take_others(addresses)
        };

        for listening in unwanted {
            listening.stop().await;
        }
        Ok(())
    }

    async fn activate(
        &self,
        refresher: &FirewallRefresher,
        lease: Lease,
    ) -> Result<(), AddressProviderError> {
        refresher
            .prepare(lease.clone())
            .await
            .map_err(|error| self.refused(&error))?;

        // Listen before unblocking, so that the first client is not refused.
        let acceptor = (self.accepted)(lease.clone());
        {
            let mut state = self.state();
            let State {
                addresses,
                listening,
                ..
            } = &mut *state;
            listening.open(addresses, &acceptor, &self.runtime)?;
        }

        refresher
            .unblock(lease)
            .await
            .map_err(|error| self.refused(&error))
    }

    async fn stop_listening(&self) {
        let listening = self.state().listening.take_all();
        listening
            .iter()
            .for_each(ActiveListener::ignore_new_clients);

        // A client with a SYN-ACK believes that it is connected, and the next owner would reset it.
        let until = self
            .state()
            .lease
            .as_ref()
            .filter(|lease| lease.holds())
            .map(Lease::until);
        if !listening.is_empty()
            && let Some(until) = until
        {
            let limit = until.since(boot_now()) / HANDSHAKE_LEASE_DIVISOR;
            let all_ports = SocketAddr::new(self.place.address, 0);
            handshakes::finish_handshakes(all_ports, limit, &self.runtime).await;
        }

        for listening in listening {
            let inactive_listeners = listening.deactivate().await;
            self.state().inactive_listeners.push(inactive_listeners);
        }
    }

    fn has_lease_ended(&self) -> bool {
        self.state()
            .lease
            .as_ref()
            .is_none_or(|lease| !lease.holds())
    }
}

impl AddressProvider for Netlink {
    fn fencing(&self) -> Fencing {
        Fencing::KernelDeadline
    }

    fn hold(
        &self,
        token: Token,
        until: BootTime,
    ) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(self.attach(token, until))
    }

    fn confirm(&self, token: Token, sent_at: BootTime) {
        let state = self.state();
        if let Some(lease) = state.lease.as_ref().filter(|lease| lease.token() == token) {
            lease.confirm(sent_at);
        }
    }

    fn set_ports(&self, ports: &[u16]) {
        self.state().addresses = ports::at(self.place.address, ports);
    }

    fn end(&self, token: Token) {
        let state = self.state();
        if let Some(lease) = state.lease.as_ref().filter(|lease| lease.token() == token) {
            lease.end();
            if let Some(refresher) = &state.refresher {
                refresher.block_in_background();
            }
        }
    }

    /// Ends the lease, blocks the address, and takes it off the interface.
    fn fence(&self, _: Token) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(async move {
            let Some(refresher) = self.started() else {
                return Ok(());
            };
            refresher
                .block()
                .await
                .map_err(|error| self.refused(&error))
        })
    }

    fn until(&self, token: Token) -> Option<BootTime> {
        let state = self.state();
        let lease = state
            .lease
            .as_ref()
            .filter(|lease| lease.token() == token && lease.holds());
        lease.map(Lease::until)
    }

    fn announce_again(&self) {
        if let Some(refresher) = self.started() {
            refresher.announce_again();
        }
    }

    fn close(&self) -> ProviderFuture<'_, ()> {
        Box::pin(async move {
            if let Some(refresher) = self.started()
                && self.has_lease_ended()
            {
                // Connections that close now must not send packets, because another host may
                // already answer.
                if let Err(error) = refresher.block().await {
                    tracing::error!(
                        ip = %self.place.address,
                        %error,
                        "blocking a floating IP failed; waiting for its window to expire"
                    );
                    // The kernel blocks the address after this time.
                    tokio::time::sleep(UNBLOCK_WINDOW_MAX).await;
                }
            }
            self.stop_listening().await;
        })
    }

    fn release(&self) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(async move {
            self.close().await;
            if let Some(lease) = self.state().lease.take() {
                lease.end();
            }

            let removed = match self.started() {
                Some(refresher) if refresher.has_ended() => {
                    fence::firewall_refresher::clear(&self.place)
                }
                Some(refresher) => refresher.remove().await,
                None => Ok(()), // the address was never held
            };
            removed.map_err(|error| self.refused(&error))?;
            self.state().inactive_listeners.clear();
            Ok(())
        })
    }

    fn observe(&self) -> Observation {
        let state = self.state();
        let is_unblocked = state
            .refresher
            .as_ref()
            .is_some_and(|refresher| refresher.is_unblocked());
        let answers = state.listening.are_listening() && is_unblocked;
        let error = state
            .refresher
            .as_ref()
            .and_then(|refresher| refresher.error())
            .or_else(|| state.takeover_error.clone());

        let is_held = |lease: &&Lease| answers && error.is_none() && lease.holds();
        let attached = state.lease.as_ref().filter(is_held).map(Lease::token);
        let foreign_host = state
            .refresher
            .as_ref()
            .and_then(|refresher| refresher.conflicting_host());
        let error = error.or_else(|| state.listening.error());
        Observation {
            attached,
            error,
            foreign_host,
        }
    }
}

impl Drop for Netlink {
    fn drop(&mut self) {
        // The threads that refresh the firewall and the address stop when the lease ends.
        if let Some(lease) = self.state().lease.take() {
            lease.end();
        }
    }
}

/// Prepares this host to hold the address: installs the blocking rules and removes leftovers of an
/// earlier incarnation. The error names the missing interface, capability or nftables support.
///
/// Leaves the rules to [`install_rules`] if the address may have to share its tables.
pub fn take_over(
    name: &FloatingIpName,
    ip: IpAddr,
    interface: &InterfaceName,
) -> Result<(), AddressProviderError> {
    let place = binding(name, ip, interface);
    let prepare = || {
        // Check this first, because without announcements clients would stay with the earlier
        // owner.
        neighbours::announce::check_permission(ip)?;
        if RuleSet::of_this_namespace()?
            .lock()
            .has_room_for_own_tables()
        {
            return fence::firewall_refresher::take_over(&place).map(drop);
        }
        AddressHandle::open(ip, &place.interface)?.interface()?;
        fence::firewall_refresher::clear(&place)
    };
    prepare().map_err(|error| refused(&place, &error))?;

    // A crash can leave thousands, which would delay the next hold. That hold repeats this, and
    // reports a failure.
    drop(fence::stale_sockets::destroy_connections(ip));
    Ok(())
}

/// Installs the blocking rules ahead of the first hold, which then takes less time. Skips a name
/// under which this process has installed rules, and an address that the host has.
pub fn install_rules(
    name: &FloatingIpName,
    ip: IpAddr,
    interface: &InterfaceName,
) -> Result<(), AddressProviderError> {
    let place = binding(name, ip, interface);
    let install = || {
        if is_local(ip)? {
            Ok(())
        } else {
            Firewall::install_once(&place.name, ip, &place.interface)
        }
    };
    install().map_err(|error| refused(&place, &error))
}

/// Cleans up after an exited process: blocks the address, removes it, and verifies the removal.
pub fn clear(
    name: &FloatingIpName,
    ip: IpAddr,
    interface: &InterfaceName,
) -> Result<(), AddressProviderError> {
    let place = binding(name, ip, interface);
    fence::firewall_refresher::clear(&place).map_err(|error| refused(&place, &error))
}

/// Adds an address to an interface permanently, unless this host already has it.
pub(crate) fn ensure_assigned(
    ip: IpAddr,
    interface: &InterfaceName,
) -> Result<(), AddressProviderError> {
    if_missing(ip, interface, |address| {
        address
            .interface()
            .and_then(|on| address.put(on.index, None))
    })
}

/// Removes a routed address that this program may have added to an interface. Other assignments of
/// it stay.
pub fn remove_routed(ip: IpAddr, interface: &InterfaceName) -> io::Result<()> {
    AddressHandle::open(ip, interface.as_str())?.remove()
}

/// Checks that this host has the address, or that the interface for it exists. Read-only.
pub(crate) fn check_assignable(
    ip: IpAddr,
    interface: &InterfaceName,
) -> Result<(), AddressProviderError> {
    if_missing(ip, interface, |address| address.interface().map(drop))
}

fn if_missing(
    ip: IpAddr,
    interface: &InterfaceName,
    then: impl FnOnce(&mut AddressHandle) -> io::Result<()>,
) -> Result<(), AddressProviderError> {
    let ensure = || {
        let mut address = AddressHandle::open(ip, interface.as_str())?;
        if address.is_assigned()? {
            Ok(())
        } else {
            then(&mut address)
        }
    };

    ensure().map_err(|error: io::Error| {
        let why = match error.raw_os_error().map(Errno::from_raw_os_error) {
            Some(Errno::PERM | Errno::ACCESS) => {
                "not allowed: give this program CAP_NET_ADMIN, or add the address to the host's \
                 network configuration"
                    .to_owned()
            }
            Some(Errno::NODEV) => {
                format!("this host has no interface `{interface}`; `ip link` lists what it has")
            }
            _ => error.to_string(),
        };

        AddressProviderError::Interface {
            ip,
            interface: interface.to_string(),
            why,
        }
    })
}

/// Checks that an interface of this host has the address. The error gives the remedy.
pub(crate) fn check_assigned(ip: IpAddr) -> Result<(), AddressProviderError> {
    // The kernel lists one address of the loopback range, and has them all.
    match AddressHandle::open(ip, "lo")
        .and_then(|mut address| Ok(ip.is_loopback() || address.is_assigned()?))
    {
        Ok(true) => Ok(()),
        Ok(false) => Err(AddressProviderError::Absent(ip)),
        Err(error) => Err(AddressProviderError::Refused {
            address: SocketAddr::new(ip, 0),
            why: error.to_string(),
        }),
    }
}

/// Whether the address is local to this host, so that a program can listen on it.
pub fn is_local(ip: IpAddr) -> io::Result<bool> {
    AddressHandle::open(ip, "lo")?.is_delivered_here()
}

fn binding(name: &FloatingIpName, address: IpAddr, interface: &InterfaceName) -> InterfaceBinding {
    InterfaceBinding {
        name: name.to_string(),
        address,
        interface: interface.to_string(),
    }
}

fn refused(place: &InterfaceBinding, error: &io::Error) -> AddressProviderError {
    let InterfaceBinding {
        address, interface, ..
    } = place;
    let why = match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::PERM | Errno::ACCESS) => {
            "not allowed: give this program CAP_NET_ADMIN and CAP_NET_RAW".to_owned()
        }
        Some(Errno::NODEV) => {
            format!("this host has no interface `{interface}`; `ip link` lists what it has")
        }
        Some(Errno::OPNOTSUPP | Errno::AFNOSUPPORT | Errno::PROTONOSUPPORT) => {
            format!(
                "this kernel has no nftables ({error}), which is needed to block the address: \
                 load the module `nf_tables` (CONFIG_NF_TABLES, CONFIG_NF_TABLES_INET); the \
                 program `nft` is not needed"
            )
        }
        _ => error.to_string(),
    };

    AddressProviderError::Interface {
        ip: *address,
        interface: interface.clone(),
        why,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_errors_include_a_remedy() {
        let place = InterfaceBinding {
            name: "public".to_owned(),
            address: "192.0.2.7".parse().unwrap(),
            interface: "eth0".to_owned(),
        };
        let describe = |errno: Errno| refused(&place, &errno.into()).to_string();

        // Without `nfnetlink` the socket cannot be opened, and without `nf_tables` the batch is
        // rejected.
        for errno in [Errno::PROTONOSUPPORT, Errno::OPNOTSUPP, Errno::AFNOSUPPORT] {
            let message = describe(errno);
            assert!(
                message.starts_with("192.0.2.7 on `eth0`: this kernel has no nftables ("),
                "{message}"
            );
            assert!(message.contains("load the module `nf_tables`"), "{message}");
        }

        assert!(
            describe(Errno::PERM).contains("CAP_NET_ADMIN and CAP_NET_RAW"),
            "{}",
            describe(Errno::PERM)
        );
        assert!(
            describe(Errno::NODEV).contains("no interface `eth0`"),
            "{}",
            describe(Errno::NODEV)
        );
    }
}
