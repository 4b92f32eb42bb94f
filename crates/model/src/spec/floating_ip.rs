//! Floating IPs, as the specification names them.

use super::cidr::Cidr;
use super::duration::HumanDuration;
use crate::ids::{FloatingIpName, InterfaceName, SiteName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// How a floating IP is moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProviderKind {
    /// An address of one machine's loopback range: for the demo and for tests.
    Loopback,
    /// An address on an interface of its holder, in a network that all hosts share: a local network, or one that is
    /// stretched over the sites (a vRack).
    Netlink,
    /// An address that OVH routes to one server at a time, by its API.
    Ovh,
    /// A failover address of Hetzner's dedicated servers, by the API of its Robot.
    HetznerRobot,
    /// An address that somebody else routes to one server at a time: a program of the operators' knows how.
    Exec,
}

impl ProviderKind {
    /// Whether a provider routes the address to one node, and a call there moves it.
    pub const fn is_routed(self) -> bool {
        match self {
            Self::Loopback | Self::Netlink => false,
            Self::Ovh | Self::HetznerRobot | Self::Exec => true,
        }
    }

    /// The word for people, logs and files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Loopback => "loopback",
            Self::Netlink => "netlink",
            Self::Ovh => "ovh",
            Self::HetznerRobot => "hetzner-robot",
            Self::Exec => "exec",
        }
    }
}

/// What a floating IP's holder does when it cannot tell whether a quorum exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OnQuorumUnknown {
    /// Keep serving what still arrives, change nothing.
    ServeFrozen,
    /// Finish what runs, accept nothing new.
    Drain,
    /// Stop at the end of the lease.
    Stop,
}

/// When an address goes back to the preferred site by itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Failback {
    /// Never, and `switchover` to the preferred site is the only way.
    Never,
    /// When a person says so.
    #[default]
    Manual,
    /// After the preferred site has been fully healthy for so long.
    After(HumanDuration),
}

/// A public address that at most one node answers for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingIpSpec {
    /// Its name.
    pub name: FloatingIpName,
    /// The address.
    pub address: IpAddr,
    /// The TCP ports on which the owner proxies HTTP.
    pub ports: Vec<u16>,
    /// Those of them on which it speaks TLS.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tls_ports: Vec<u16>,
    /// How it is moved.
    pub provider: ProviderKind,
    /// For a routed address: the block that it is part of, which the provider moves as a whole. None: it is moved alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub block: Option<Cidr>,
    /// For `netlink`: the interface on which its holder has it. For a routed address: the interface, usually `lo`, on which
    /// every node that may own it puts it, if the hosts' own network configuration does not. Where a host calls it
    /// otherwise, its `node.toml` says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<InterfaceName>,
    /// The sites that may own it, the preferred one first. Empty: all sites that are no witness, in their order.
    #[serde(default)]
    pub sites: Vec<SiteName>,
    /// When it goes back by itself.
    #[serde(default)]
    pub failback: Failback,
    /// What its holder does while it is unknown whether a quorum exists. For addresses that the network cannot keep
    /// apart (loopback, netlink) it is always `stop`: the lease ends without a quorum, and with it the right to act. Nothing
    /// else can be written for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_quorum_unknown: Option<OnQuorumUnknown>,
}

impl FloatingIpSpec {
    /// The port at which the cluster itself looks whether the address answers: the first that speaks no TLS, so that a bad
    /// certificate is not taken for a lost address.
    pub fn probe_port(&self) -> Option<u16> {
        self.ports.iter().copied().find(|port| !self.tls_ports.contains(port))
    }

    /// What the holder does while it is unknown whether a quorum exists.
    pub fn on_quorum_unknown(&self) -> OnQuorumUnknown {
        self.on_quorum_unknown.unwrap_or(match self.provider {
            ProviderKind::Loopback | ProviderKind::Netlink => OnQuorumUnknown::Stop,
            ProviderKind::Ovh | ProviderKind::HetznerRobot | ProviderKind::Exec => {
                OnQuorumUnknown::ServeFrozen
            }
        })
    }

    /// Whether it says what [`Format::TWO_SITES`](crate::format::Format::TWO_SITES) brought.
    pub(super) fn is_of_format_7(&self) -> bool {
        self.block.is_some() || matches!(self.provider, ProviderKind::HetznerRobot | ProviderKind::Exec)
    }
}
