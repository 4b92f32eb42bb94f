//! Dependencies for holding a floating IP: the provider that listens, the proxy that serves, and
//! the guardian that watches.

use super::connections;
use super::guardian_handle::GuardianHandle;
use super::host_network::read_record;
use super::relay::HostRelay;
use crate::tasks::shared::NodeShared;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{FloatingIpDeps, GuardianApi};
use twinsite_consensus::TokioRuntime;
use twinsite_floating_ip::{
    AddressProvider, AddressProviderError, Admission, ConnectionAcceptor, Entrance, Lease,
    Loopback, Netlink, RoutedAddress, ServePermit, install_rules, is_assigned_by_host, take_over,
};
use twinsite_guardian::{GuardianError, HeldAddress};
use twinsite_model::spec::{FloatingIpSpec, OnQuorumUnknown};
use twinsite_model::{BootTime, FloatingIpName, InterfaceName, Token};
use twinsite_node_config::config::HostConfig;
use twinsite_proxy::{LeaseCheck, Proxy};
use twinsite_rooms::Quorum;

/// Returns the dependencies for the driver of an address that the owner adds to `interface` itself.
pub(crate) fn leased_deps(
    spec: &FloatingIpSpec,
    address: IpAddr,
    interface: Option<InterfaceName>,
    host: &HostRelay,
    guardian: &GuardianHandle,
    shared: &NodeShared,
) -> FloatingIpDeps {
    let ip = spec.name.clone();
    let acceptor = host.proxy.clone();

    // Each lease gets its own acceptor, whose connections are served only while that lease holds.
    let new_acceptor = move |lease| {
        let lease_check: Arc<dyn LeaseCheck> = Arc::new(FloatingLeaseCheck {
            ip: ip.clone(),
            lease,
        });
        Arc::new(ProxyAcceptor {
            proxy: acceptor.clone(),
            lease_check,
        }) as Arc<dyn ConnectionAcceptor>
    };

    let provider: Arc<dyn AddressProvider> = match &interface {
        Some(interface) => {
            // `earlier` looks up the connections that were open at earlier owners, and are lost
            // now. The provider makes their clients reconnect when it takes the address.
            let earlier = connections::inherited_connections(&spec.name, address, shared);
            let ports = &spec.ports;
            let netlink =
                Netlink::new(&spec.name, address, interface, ports, new_acceptor, earlier);
            Arc::new(netlink.yielding_to(shared.node.peers.hardware_addresses().clone()))
        }
        // A loopback address needs no interface: listening on it is enough.
        None => Arc::new(Loopback::new(address, &spec.ports, new_acceptor)),
    };

    FloatingIpDeps {
        provider,
        data_plane: host.traffic().data_plane::<TokioRuntime>(spec),
        guard: Arc::new(guardian.clone()),
        interface,
    }
}

/// Returns the dependencies for an address that a hosting provider routes, or for a name, and starts its
/// listeners. The node serves arriving traffic as far as `admission` allows, whether or not it is
/// the owner.
///
/// If `interface` is given and the host lacks the address, the address is added there.
pub(crate) fn routed_deps(
    spec: &FloatingIpSpec,
    interface: Option<InterfaceName>,
    host: &HostRelay,
    guardian: &GuardianHandle,
    shared: &NodeShared,
) -> FloatingIpDeps {
    let ip = spec.name.clone();
    let acceptor = host.proxy.clone();
    // `serving` takes the place of a lease. This permit holds while the host serves at the address.
    let new_acceptor = move |serving| {
        Arc::new(ProxyAcceptor {
            proxy: acceptor,
            lease_check: Arc::new(RoutedLeaseCheck { ip, serving }),
        }) as Arc<dyn ConnectionAcceptor>
    };

    let name = spec.name.clone();
    let raft = shared.node.raft.clone();
    let view = shared.node.quorum.view();
    let closing = host.closing.clone();

    // No lease guards a routed address. While this node knows of no quorum, the address's setting
    // `on_quorum_unknown` decides. The listeners poll this closure.
    let admission = move || {
        // The node is stopping or reloading.
        if closing.is_cancelled() {
            return Admission::NothingNew;
        }
        let state = raft.state();
        let policy = state
            .spec
            .as_ref()
            .and_then(|spec| Some(spec.floating_ip(&name)?.on_quorum_unknown()));
        admission(view.borrow().quorum, policy)
    };

    let entrance = match spec.address {
        Some(address) => Entrance::Shared { address, interface },
        None => own_entrance(shared),
    };
    let provider = RoutedAddress::start(
        &spec.name,
        entrance,
        spec.listening_ports(),
        new_acceptor,
        admission,
    );

    FloatingIpDeps {
        provider: Arc::new(provider),
        data_plane: host.traffic().data_plane::<TokioRuntime>(spec),
        guard: Arc::new(guardian.clone()),
        // The guardian removes an address from the interface named here. A routed one must stay.
        interface: None,
    }
}

/// Returns the entrance of a name: this node's public addresses in the newest specification.
fn own_entrance(shared: &NodeShared) -> Entrance {
    let raft = shared.node.raft.clone();
    let me = shared.node.me;
    Entrance::Own(Box::new(move || {
        let state = raft.state();
        let node = state.spec.as_ref().and_then(|spec| spec.node(me));
        node.map(|node| node.public_addresses.clone())
            .unwrap_or_default()
    }))
}

/// Decides which connections a node serves at a routed address. See
/// `docs/explanation/safety.md#supporting-rules`.
fn admission(quorum: Quorum, policy: Option<OnQuorumUnknown>) -> Admission {
    match (quorum, policy) {
        (Quorum::Known, Some(_)) | (Quorum::Unknown, Some(OnQuorumUnknown::ServeFrozen)) => {
            Admission::Open
        }
        (Quorum::Unknown, Some(OnQuorumUnknown::Stop)) => Admission::Closed,
        (Quorum::Unknown, Some(OnQuorumUnknown::Drain)) | (_, None) => Admission::NothingNew,
    }
}

/// Prepares this host for the addresses that it may hold, before the node votes. Leftovers of an
/// earlier incarnation stop responding, and missing prerequisites show up now rather than during a
/// failover.
///
/// The file of the specification may be outdated. So an address that the node's record lacks is
/// left alone, because a provider or another program may use it by now.
pub(crate) fn prepare_host(loaded: &HostConfig) -> Result<(), AddressProviderError> {
    let record = read_record(&loaded.node.data);
    let is_managed = |ip: &FloatingIpSpec| {
        record.as_ref().is_none_or(|record| {
            record
                .iter()
                .any(|(_, address)| Some(*address) == ip.address)
        })
    };

    for ip in loaded
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| may_hold(loaded, ip) && is_managed(ip))
    {
        let Some((address, interface)) = ip.address.zip(loaded.node.interface(ip)) else {
            continue;
        };

        match take_over(&ip.name, address, &interface) {
            // An exit would not remove the address, but would cost the cluster a vote. The checks of
            // this host tell the leader that it must not get the address.
            Err(error) if is_assigned_by_host(address, &interface) => {
                tracing::error!(ip = %ip.name, %error, "this node cannot own a floating IP");
            }
            prepared => prepared?,
        }
    }
    Ok(())
}

/// Installs the rules for an address in the background, so that a takeover need not create them.
pub(crate) fn prepare_address(ip: &FloatingIpSpec, interface: InterfaceName) {
    let name = ip.name.clone();
    let Some(address) = ip.address else { return };

    tokio::task::spawn_blocking(move || {
        if let Err(error) = install_rules(&name, address, &interface) {
            tracing::debug!(
                ip = %name,
                %error,
                "installing the rules failed; the first hold retries"
            );
        }
    });
}

/// Whether the specification lets this node hold the address.
pub fn may_hold(loaded: &HostConfig, ip: &FloatingIpSpec) -> bool {
    loaded.spec.is_candidate(ip, loaded.me.id)
}

impl GuardianApi for GuardianHandle {
    fn holding(
        &self,
        holding: HeldAddress,
        until: BootTime,
        slack: Duration,
    ) -> Result<(), GuardianError> {
        Self::holding(self, holding, until, slack)
    }

    fn released(&self, ip: &FloatingIpName, token: Token) -> Result<(), GuardianError> {
        Self::released(self, ip, token)
    }
}

/// Hands accepted connections to the proxy.
struct ProxyAcceptor {
    proxy: Proxy,
    lease_check: Arc<dyn LeaseCheck>,
}

impl ConnectionAcceptor for ProxyAcceptor {
    fn accept(&self, stream: TcpStream, client: SocketAddr, server: SocketAddr) {
        self.proxy
            .accept_floating(stream, client, server, &self.lease_check);
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.proxy.runtime_for_listener()
    }

    fn configure(&self, listener: BorrowedFd<'_>) -> std::io::Result<()> {
        twinsite_proxy::configure_listener(listener)
    }
}

/// The proxy's lease check for a leased address.
struct FloatingLeaseCheck {
    ip: FloatingIpName,
    lease: Lease,
}

impl LeaseCheck for FloatingLeaseCheck {
    fn ip(&self) -> &FloatingIpName {
        &self.ip
    }

    fn token(&self) -> Token {
        self.lease.token()
    }

    fn holds(&self) -> bool {
        self.lease.holds()
    }
}

/// The proxy's lease check for a routed address.
struct RoutedLeaseCheck {
    ip: FloatingIpName,
    serving: ServePermit,
}

impl LeaseCheck for RoutedLeaseCheck {
    fn ip(&self) -> &FloatingIpName {
        &self.ip
    }

    fn token(&self) -> Token {
        self.serving.token()
    }

    fn holds(&self) -> bool {
        self.serving.holds()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_quorum_admission_follows_the_policy() {
        use OnQuorumUnknown::{Drain, ServeFrozen, Stop};

        for policy in [ServeFrozen, Drain, Stop] {
            assert_eq!(admission(Quorum::Known, Some(policy)), Admission::Open);
        }
        assert_eq!(
            admission(Quorum::Unknown, Some(ServeFrozen)),
            Admission::Open
        );

        assert_eq!(
            admission(Quorum::Unknown, Some(Drain)),
            Admission::NothingNew
        );
        assert_eq!(admission(Quorum::Unknown, Some(Stop)), Admission::Closed);
        assert_eq!(
            admission(Quorum::Known, None),
            Admission::NothingNew,
            "it is not in the specification any more"
        );
    }
}
