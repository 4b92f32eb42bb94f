//! The two questions that tell floating IPs apart: how clients reach one, and what it is for.
//!
//! Every answer here names each kind, so a new kind does not compile until all are decided.

use super::{FloatingIpSpec, ProviderKind};
use crate::ids::FloatingIpName;

/// How the clients of a floating IP find its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The owner alone has the address, under a lease, in a network that all hosts share.
    Leased,
    /// Every candidate has the address, and a provider routes its packets to one.
    Routed,
    /// DNS records point to the own addresses of the owner's host.
    Name,
    /// It is the own address of one host, and never moves.
    Fixed,
}

impl Reach {
    /// Whether an outside party decides at which host the clients arrive. Each candidate then
    /// serves without a lease.
    pub const fn is_routed(self) -> bool {
        match self {
            Self::Routed | Self::Name | Self::Fixed => true,
            Self::Leased => false,
        }
    }

    /// Whether every candidate has the same address bound, and a router picks the receiver.
    pub const fn is_routed_address(self) -> bool {
        match self {
            Self::Routed | Self::Fixed => true,
            Self::Leased | Self::Name => false,
        }
    }

    /// Whether a move needs a call to a provider.
    pub const fn needs_calls(self) -> bool {
        match self {
            Self::Routed | Self::Name => true,
            Self::Leased | Self::Fixed => false,
        }
    }

    /// Whether connections outlast a move or a reload only through the relay. Those of a name stay
    /// at the address of their host.
    pub const fn needs_relay(self) -> bool {
        match self {
            Self::Leased | Self::Routed | Self::Fixed => true,
            Self::Name => false,
        }
    }

    /// Whether clients follow a move only when their caches expire. A move then costs more than a
    /// short wait for the owner.
    pub const fn is_cached(self) -> bool {
        match self {
            Self::Name => true,
            Self::Leased | Self::Routed | Self::Fixed => false,
        }
    }
}

/// What a floating IP is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressRole<'a> {
    Service,
    /// A second entrance to the service at this floating IP.
    Entrance(&'a FloatingIpName),
    /// It has no clients, and rehearses the failover of this floating IP.
    Spare(&'a FloatingIpName),
}

impl AddressRole<'_> {
    pub const fn has_clients(self) -> bool {
        match self {
            Self::Service | Self::Entrance(_) => true,
            Self::Spare(_) => false,
        }
    }
}

impl ProviderKind {
    /// Returns how an address at this provider is reached.
    pub const fn reach(self) -> Reach {
        match self {
            Self::Loopback | Self::Netlink => Reach::Leased,
            Self::Ovh | Self::HetznerRobot | Self::Exec => Reach::Routed,
            Self::Cloudflare | Self::HetznerCloud | Self::Rfc2136 => Reach::Name,
            Self::Fixed => Reach::Fixed,
        }
    }
}

impl FloatingIpSpec {
    /// For a valid specification, this and [`Self::role`] have all that its optional keys say about
    /// its kind.
    pub const fn reach(&self) -> Reach {
        match self.provider.reach() {
            // OVH and a program can also change records.
            Reach::Routed if self.is_name() => Reach::Name,
            reach => reach,
        }
    }

    pub const fn role(&self) -> AddressRole<'_> {
        match (&self.spare_of, &self.joins) {
            (Some(rehearsed), _) => AddressRole::Spare(rehearsed),
            (None, Some(first)) => AddressRole::Entrance(first),
            (None, None) => AddressRole::Service,
        }
    }

    pub const fn is_spare(&self) -> bool {
        matches!(self.role(), AddressRole::Spare(_))
    }

    pub const fn is_second_entrance(&self) -> bool {
        matches!(self.role(), AddressRole::Entrance(_))
    }

    /// Whether it is a host's own address, which never moves.
    pub const fn is_fixed(&self) -> bool {
        matches!(self.reach(), Reach::Fixed)
    }
}
