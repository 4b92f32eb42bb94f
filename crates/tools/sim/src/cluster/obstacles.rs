//! Faults that keep an otherwise healthy host from serving external clients. Those clients use a separate
//! network from the nodes.

use twinsite_floating_ip::AddressProviderError;

/// A host fault that affects only external clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// The clients' network does not reach the host's site.
    Unreached,
    /// The host's firewall drops packets to a service port.
    PortDropped,
    /// The certificate of a TLS port has expired.
    CertificateEnded,
    /// Another program listens at a service port.
    PortInUse,
    /// The host does not have the interface that the specification names.
    NoInterface,
}

impl Obstacle {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Unreached => "hosts that strangers did not reach",
            Self::PortDropped => "service ports that a firewall dropped",
            Self::CertificateEnded => "certificates that ended",
            Self::PortInUse => "service ports in use by others",
            Self::NoInterface => "interfaces that were missing",
        }
    }

    /// Whether external clients get no response from a host that holds the address.
    pub(super) const fn silences(self) -> bool {
        matches!(self, Self::Unreached | Self::PortDropped | Self::CertificateEnded)
    }

    /// Whether TCP connections to a service port fail. With an expired certificate they succeed.
    pub(super) const fn refuses_connections(self) -> bool {
        matches!(self, Self::Unreached | Self::PortDropped)
    }

    /// Returns the error that keeps the host from acquiring an address.
    pub(super) fn holding_error(self) -> Option<AddressProviderError> {
        let address = ([203, 0, 113, 10], 443).into();
        match self {
            Self::PortInUse => Some(AddressProviderError::Held(address)),
            Self::NoInterface => Some(AddressProviderError::Interface {
                ip: address.ip(),
                interface: "enp3s0".to_owned(),
                why: "this host has no such interface".to_owned(),
            }),
            Self::Unreached | Self::PortDropped | Self::CertificateEnded => None,
        }
    }

    /// Returns the problem that the node's own checks detect. While the node holds the address, it owns the
    /// ports and the interface.
    pub(super) fn found(self, holds: bool) -> Option<String> {
        let is_found = match self {
            Self::CertificateEnded => true,
            Self::PortInUse | Self::NoInterface => !holds,
            Self::Unreached | Self::PortDropped => false,
        };
        is_found.then(|| format!("{self:?}"))
    }
}
