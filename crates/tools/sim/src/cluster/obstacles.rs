//! What keeps a host that is otherwise well from serving strangers. They come over a network of their own, not over that between the
//! nodes.

use twinsite_floating_ip::ProviderError;

/// A fault of a host that concerns strangers only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// The strangers' network does not reach the site of the host.
    Unreached,
    /// The host's firewall drops what comes to a service port.
    PortDropped,
    /// The certificate for a TLS port has ended.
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

    /// Whether strangers get no answer from a host that holds the address.
    pub(super) const fn silences(self) -> bool {
        matches!(self, Self::Unreached | Self::PortDropped | Self::CertificateEnded)
    }

    /// Whether no connection to a service port comes about. With an ended certificate one does.
    pub(super) const fn refuses_connections(self) -> bool {
        matches!(self, Self::Unreached | Self::PortDropped)
    }

    /// Why the host cannot begin to hold an address.
    pub(super) fn holding_error(self) -> Option<ProviderError> {
        let address = ([203, 0, 113, 10], 443).into();
        match self {
            Self::PortInUse => Some(ProviderError::Held(address)),
            Self::NoInterface => Some(ProviderError::Interface {
                ip: address.ip(),
                interface: "enp3s0".to_owned(),
                why: "this host has no such interface".to_owned(),
            }),
            Self::Unreached | Self::PortDropped | Self::CertificateEnded => None,
        }
    }

    /// What the node finds by looking. While it holds the address, ports and interface are its own.
    pub(super) fn found(self, holds: bool) -> Option<String> {
        let is_found = match self {
            Self::CertificateEnded => true,
            Self::PortInUse | Self::NoInterface => !holds,
            Self::Unreached | Self::PortDropped => false,
        };
        is_found.then(|| format!("{self:?}"))
    }
}
