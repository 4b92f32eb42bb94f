//! Faults that keep an otherwise healthy host from serving external clients. Those clients use a
//! separate network from the nodes.

use twinsite_floating_ip::AddressProviderError;

/// A host fault that affects only external clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Obstacle {
    /// The clients' network does not reach the host's site.
    Unreached,
    /// The host's firewall drops packets to all service ports.
    PortDropped,
    /// It drops those to the first port, which has the identity page.
    FirstPortDropped,
    /// It drops those to the last port.
    LastPortDropped,
    /// The certificate of a TLS port has expired.
    CertificateEnded,
    /// Another program listens at a service port.
    PortInUse,
    /// The host does not have the interface that the specification names.
    NoInterface,
    /// The kernel rejects the address, although the node's own checks find no problem.
    AddressRejected,
    /// The public interface has no carrier.
    NoCarrier,
    /// The host has lost its default route.
    NoRoute,
    /// The router drops the host's packets, and still answers its ARP requests.
    GatewayDrops,
    /// The host's public link drops large packets.
    BlackHole,
    /// The host reaches no upstream.
    NoUpstreams,
    /// One client holds all connections that the node allows.
    Full,
    /// Clients use up the host's link, so that many large probes are lost.
    Busy,
    /// The host's firewall rejects the nodes beyond the router, and no client.
    BansWitness,
    /// The host's firewall admits only the floating IPs.
    HidesOwnAddress,
    /// The host cannot measure its path, as with a router that ignores a standby.
    Unmeasured,
    /// The host's own probes lose many packets.
    LossyProbes,
    /// The probe target does not respond.
    TargetDead,
    /// The node reports a lesser fault, for which a leader steps down.
    WrongClock,
}

/// The place from which a connection comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Distance {
    /// The host's own site, on the same segment.
    Site,
    /// The other site, on the same segment.
    Segment,
    /// Beyond the router.
    Routed,
}

impl Obstacle {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Unreached => "hosts that clients did not reach",
            Self::PortDropped => "service ports that a firewall dropped",
            Self::FirstPortDropped | Self::LastPortDropped => {
                "single ports that a firewall dropped"
            }
            Self::Busy => "links that clients used up",
            Self::CertificateEnded => "certificates that ended",
            Self::PortInUse => "service ports in use by others",
            Self::NoInterface => "interfaces that were missing",
            Self::AddressRejected => "addresses that a kernel rejected",
            Self::NoCarrier => "lost carriers",
            Self::NoRoute => "lost default routes",
            Self::GatewayDrops => "hosts that the router dropped",
            Self::BlackHole => "black holes for large packets",
            Self::NoUpstreams => "hosts that reached no upstream",
            Self::Full => "nodes that a client filled",
            Self::BansWitness => "bans of the witness",
            Self::HidesOwnAddress => "tightened firewalls",
            Self::Unmeasured => "paths that were not measured",
            Self::LossyProbes => "lossy observers",
            Self::TargetDead => "dead probe targets",
            Self::WrongClock => "reports of a wrong clock",
        }
    }

    /// Whether a port of a host that holds the address responds to no external client.
    pub(crate) const fn silences(self) -> bool {
        !self.is_harmless()
            && !self.is_load()
            && !matches!(
                self,
                Self::PortInUse | Self::NoInterface | Self::AddressRejected | Self::BlackHole
            )
    }

    /// Whether clients cause it. They would follow the address.
    pub(crate) const fn is_load(self) -> bool {
        matches!(self, Self::Full | Self::Busy)
    }

    /// Whether the host's own checks miss it, so that only other nodes' probes show it.
    pub(crate) const fn needs_observers(self) -> bool {
        matches!(
            self,
            Self::Unreached
                | Self::PortDropped
                | Self::FirstPortDropped
                | Self::LastPortDropped
                | Self::GatewayDrops
                | Self::BlackHole
        )
    }

    /// Whether only the measurements are affected.
    pub(crate) const fn is_harmless(self) -> bool {
        matches!(
            self,
            Self::BansWitness
                | Self::HidesOwnAddress
                | Self::Unmeasured
                | Self::LossyProbes
                | Self::TargetDead
                | Self::WrongClock
        )
    }

    /// Whether packets between the host and this place are lost.
    pub(crate) fn cuts_off(self, from: Distance) -> bool {
        match self {
            Self::NoCarrier => true,
            Self::Unreached => from != Distance::Site,
            Self::NoRoute | Self::GatewayDrops => from == Distance::Routed,
            _ => false,
        }
    }

    /// Whether TCP connections to a service port fail. With an expired certificate they succeed.
    pub(crate) fn refuses_connections(self, from: Distance, port: u16, ports: &[u16]) -> bool {
        match self {
            Self::PortDropped | Self::Full => true,
            Self::FirstPortDropped => ports.first() == Some(&port),
            Self::LastPortDropped => ports.last() == Some(&port),
            _ => self.cuts_off(from),
        }
    }

    /// Returns the error that keeps the host from acquiring an address.
    pub(crate) fn holding_error(self) -> Option<AddressProviderError> {
        let address = ([203, 0, 113, 10], 443).into();
        match self {
            Self::PortInUse => Some(AddressProviderError::Held(address)),
            Self::AddressRejected => Some(AddressProviderError::Refused {
                address,
                why: "no memory".to_owned(),
            }),
            Self::NoInterface => Some(AddressProviderError::Interface {
                ip: address.ip(),
                interface: "enp3s0".to_owned(),
                why: "this host has no such interface".to_owned(),
            }),
            _ => None,
        }
    }

    /// Returns the problem that the node's own checks detect. While the node holds the address, it
    /// owns the ports and the interface.
    pub(crate) fn found(self, holds: bool) -> Option<String> {
        let is_found = match self {
            Self::CertificateEnded => true,
            Self::PortInUse | Self::NoInterface => !holds,
            _ => false,
        };
        is_found.then(|| format!("{self:?}"))
    }
}
