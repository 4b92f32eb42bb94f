//! The part of a report that is about the network path between clients and a candidate.

use std::collections::BTreeMap;
use std::time::Duration;
use strum::IntoStaticStr;
use twinsite_model::NodeId;

/// A candidate's own view of its path to clients.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum PathView {
    /// The node has not measured it.
    #[default]
    Unknown,
    /// The node found no fault.
    Good,
    /// The node found a fault.
    Broken {
        /// The kind of fault.
        fault: PathFault,
        /// The cause and the remedy, in one line.
        why: String,
    },
}

/// A fault on a host's path to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum PathFault {
    /// The address's interface has no carrier. For a routed address, that is the interface of the
    /// route.
    NoCarrier,
    /// The host had a route to clients beyond its segment, and has lost it.
    LostRoute,
    /// The host has had no working route beyond its segment since the node started. That is normal
    /// on a closed network.
    NoRoute,
    /// The gateway has stopped responding.
    GatewaySilent,
    /// The probe target does not respond.
    TargetSilent,
}

impl PathFault {
    pub const ALL: [Self; 5] = [
        Self::NoCarrier,
        Self::LostRoute,
        Self::NoRoute,
        Self::GatewaySilent,
        Self::TargetSilent,
    ];

    /// Whether it is a fault in any network. A closed network has no route, and a probe target can
    /// die.
    pub const fn is_certain(self) -> bool {
        !matches!(self, Self::NoRoute | Self::TargetSilent)
    }

    /// Returns the name in messages between nodes.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

/// A node's view of a floating IP as an outside observer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObserverView {
    /// Whether the node reaches the address through a router; `None` if that is unknown.
    pub beyond_router: Option<bool>,
    /// Whether the node has reached the address since it started.
    pub has_reached: bool,
    /// Result of the large probes of the address.
    pub quality: PathQuality,
    /// Result of the probes of the other candidates' own public addresses.
    pub candidates: BTreeMap<NodeId, PathQuality>,
    /// The same for the ports of the floating IP that `candidates` does not cover.
    pub candidate_ports: BTreeMap<(NodeId, u16), PathQuality>,
    /// Result of the probes of the address's ports at the other candidates' private addresses.
    pub private_ports: BTreeMap<(NodeId, u16), PathQuality>,
    /// Result of the last small probe of each port of the address.
    pub ports: BTreeMap<u16, PathQuality>,
    /// Time for which a port has been silent.
    pub silent_for: Option<Duration>,
}

/// Result of the recent probes of one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum PathQuality {
    /// Too few probes have failed to judge the path.
    #[default]
    Unknown,
    /// The last probe succeeded, as did most others.
    Good,
    /// Many probes fail, although connections can be opened.
    Lossy,
    /// No connection can be opened any more.
    Silent,
    /// No connection could be opened since the node started.
    Unreached,
    /// Probes fail again and again, but too few for a loss.
    Unsteady,
    /// A loss in which every connection opens, and no large probe completes.
    BlackHole,
}

impl PathQuality {
    /// All values.
    pub const ALL: [Self; 7] = [
        Self::Unknown,
        Self::Good,
        Self::Lossy,
        Self::Silent,
        Self::Unreached,
        Self::Unsteady,
        Self::BlackHole,
    ];

    /// Whether the path worked before, and now fails in whole or in part.
    pub const fn is_bad(self) -> bool {
        self.is_lossy() || matches!(self, Self::Silent)
    }

    /// Whether many large probes fail, although connections can be opened.
    pub const fn is_lossy(self) -> bool {
        matches!(self, Self::Lossy | Self::BlackHole)
    }

    /// Returns the name in messages between nodes.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}
