//! Dependencies for holding a floating IP: the provider that listens, the proxy that serves, and the guardian that watches.

use super::connections;
use super::guard::Guard;
use super::shared::Shared;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;
use twinsite_agents::{Connections, DataPlane, Guarded, Tools};
use twinsite_controller::StopReason;
use twinsite_floating_ip::guardian::{GuardianError, Holding};
use twinsite_floating_ip::routed::{Admission, Everywhere, Serving};
use twinsite_floating_ip::{Accepted, Lease, Loopback, Netlink, Provider, ProviderError, Work, take_over};
use twinsite_host::config::Loaded;
use twinsite_model::spec::{FloatingIpSpec, OnQuorumUnknown};
use twinsite_model::{BootTime, FloatingIpName, InterfaceName, Token};
use twinsite_proxy::{Authority, Closing, Proxy};
use twinsite_sessions::Quorum;

/// Returns the dependencies for an address that the owner adds itself.
pub(super) fn tools(
    spec: &FloatingIpSpec,
    interface: Option<InterfaceName>,
    proxy: &Proxy,
    guard: &Guard,
    connections: &Connections,
) -> Tools {
    let (ip, taker) = (spec.name.clone(), proxy.clone());
    let accepted = move |lease| {
        let authority: Arc<dyn Authority> = Arc::new(Floating { ip: ip.clone(), lease });
        Arc::new(Taker { proxy: taker.clone(), authority }) as Arc<dyn Accepted>
    };
    let provider: Arc<dyn Provider> = match &interface {
        Some(interface) => {
            let earlier = connections::earlier(spec.name.clone(), connections.clone());
            Arc::new(Netlink::new(&spec.name, spec.address, interface, &spec.ports, accepted, earlier))
        }
        None => Arc::new(Loopback::new(spec.address, &spec.ports, accepted)),
    };
    Tools { provider, data_plane: Arc::new(Served(proxy.clone())), guard: Arc::new(guard.clone()), interface }
}

/// Returns the dependencies for an address that a provider routes. The node serves all traffic that arrives.
pub(super) fn routed(
    spec: &FloatingIpSpec,
    interface: Option<InterfaceName>,
    proxy: &Proxy,
    guard: &Guard,
    shared: &Shared,
) -> Tools {
    let (ip, taker) = (spec.name.clone(), proxy.clone());
    let accepted = move |serving| {
        Arc::new(Taker { proxy: taker, authority: Arc::new(Arriving { ip, serving }) }) as Arc<dyn Accepted>
    };
    let (name, raft) = (spec.name.clone(), shared.raft.clone());
    let (view, closing) = (shared.quorum.view(), shared.closing.clone());
    let admission = move || {
        if closing.is_cancelled() {
            return Admission::NothingNew;
        }
        let state = raft.state();
        let policy = state.spec.as_ref().and_then(|spec| Some(spec.floating_ip(&name)?.on_quorum_unknown()));
        admission(view.borrow().quorum, policy)
    };
    let provider = Everywhere::start(&spec.name, spec.address, &spec.ports, interface, accepted, admission);
    Tools {
        provider: Arc::new(provider),
        data_plane: Arc::new(ServedOn),
        guard: Arc::new(guard.clone()),
        interface: None,
    }
}

/// Decides which connections a node serves at a routed address. See the rule "Quorum is three-valued" in
/// `docs/how-it-works.md`.
fn admission(quorum: Quorum, policy: Option<OnQuorumUnknown>) -> Admission {
    match (quorum, policy) {
        (Quorum::Known, Some(_)) | (Quorum::Unknown, Some(OnQuorumUnknown::ServeFrozen)) => Admission::Open,
        (Quorum::Unknown, Some(OnQuorumUnknown::Stop)) => Admission::Closed,
        (Quorum::Unknown, Some(OnQuorumUnknown::Drain)) | (_, None) => Admission::NothingNew,
    }
}

/// Prepares this host for the addresses that it may hold, before the node votes. Leftovers of an earlier
/// incarnation stop responding, and missing prerequisites show up now rather than during a failover.
pub(super) fn make_ready(loaded: &Loaded) -> Result<(), ProviderError> {
    for ip in loaded.spec.floating_ips.iter().filter(|ip| may_hold(loaded, ip)) {
        if let Some(interface) = loaded.node.interface(ip) {
            take_over(&ip.name, ip.address, &interface)?;
        }
    }
    Ok(())
}

/// Whether the specification lets this node hold the address.
pub fn may_hold(loaded: &Loaded, ip: &FloatingIpSpec) -> bool {
    loaded.me.kind.may_own() && loaded.spec.owner_sites(ip).contains(&&loaded.me.site)
}

impl Guarded for Guard {
    fn holding(&self, holding: Holding, until: BootTime, slack: Duration) -> Result<(), GuardianError> {
        Self::holding(self, holding, until, slack)
    }

    fn released(&self, ip: &FloatingIpName, token: Token) -> Result<(), GuardianError> {
        Self::released(self, ip, token)
    }
}

/// The proxy as the data plane of a leased address.
struct Served(Proxy);

impl DataPlane for Served {
    fn close<'a>(&'a self, ip: &'a FloatingIpName, why: StopReason, within: Duration) -> Work<'a, ()> {
        let closing = match why {
            StopReason::Planned => Closing::Planned,
            StopReason::Involuntary => Closing::Involuntary,
        };
        Box::pin(self.0.close_floating(ip, closing, within))
    }
}

/// Data plane of a routed address. Connections outlive the lease, and end when their packets stop arriving.
struct ServedOn;

impl DataPlane for ServedOn {
    fn close<'a>(&'a self, _: &'a FloatingIpName, _: StopReason, _: Duration) -> Work<'a, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Hands accepted connections to the proxy.
struct Taker {
    proxy: Proxy,
    authority: Arc<dyn Authority>,
}

impl Accepted for Taker {
    fn accept(&self, stream: TcpStream) {
        self.proxy.accept_floating(stream, Arc::clone(&self.authority));
    }
}

/// The proxy's lease check for a leased address.
struct Floating {
    ip: FloatingIpName,
    lease: Lease,
}

impl Authority for Floating {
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
struct Arriving {
    ip: FloatingIpName,
    serving: Serving,
}

impl Authority for Arriving {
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
    fn without_a_quorum_each_policy_does_what_it_says() {
        use OnQuorumUnknown::{Drain, ServeFrozen, Stop};
        for policy in [ServeFrozen, Drain, Stop] {
            assert_eq!(admission(Quorum::Known, Some(policy)), Admission::Open);
        }
        assert_eq!(admission(Quorum::Unknown, Some(ServeFrozen)), Admission::Open);
        assert_eq!(admission(Quorum::Unknown, Some(Drain)), Admission::NothingNew);
        assert_eq!(admission(Quorum::Unknown, Some(Stop)), Admission::Closed);
        assert_eq!(
            admission(Quorum::Known, None),
            Admission::NothingNew,
            "it is not in the specification any more"
        );
    }
}
