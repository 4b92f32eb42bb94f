//! Lesser faults of a node. They raise an alarm and order the candidates. Only missing files and a
//! failing program lower a grade.

use std::collections::BTreeMap;
use strum::IntoStaticStr;

/// A node's lesser faults, each with one line that has the cause and the remedy. The line stays the
/// same while the fault lasts.
pub type NodeFaults = BTreeMap<FaultKind, String>;

/// The subject of a lesser fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum FaultKind {
    /// A write to the data directory blocks or fails, or its disk is full.
    Disk,
    /// The wall clock differs from that of a majority.
    Clock,
    /// The process cannot open a file or accept a connection.
    Descriptors,
    /// The host has no free port for a connection to an upstream.
    Ports,
    /// The root directory of a route's files is missing or unreadable.
    Files,
    /// The link to another node is faulty.
    PeerLink,
    /// A high share of the clients' requests fails.
    Requests,
    /// The node rejects clients at its limit of connections or of new rooms.
    Overload,
    /// The probe target of a floating IP does not respond.
    ProbeTarget,
    /// Another node belongs to a second founding, or has lost its disk.
    History,
    /// Probes of a floating IP fail, but clients are not known to. The leader finds this fault.
    Probes,
    /// The packets of kept connections did not pass this host.
    Relay,
    /// A command of the node's `[program]` fails.
    Program,
    /// The disk of the data directory is nearly full.
    DiskSpace,
    /// A voter responds too late or too rarely to another voter. The leader finds this fault.
    Distance,
    /// The node has a second entrance, and loses many packets on its way to the first entrance.
    EntranceLink,
    /// The host's firewall rules do not match the specification.
    Firewall,
    /// The node cannot listen at one of its own addresses.
    Listener,
    /// The node lost a lease in the last day, or nearly did, by a delay that a slower profile
    /// tolerates.
    Timing,
    /// The host's endpoint cannot use an external Redis. The leader finds this fault.
    RedisEndpoint,
    /// A part of a client's path fails its test. The leader finds this fault.
    Part,
}

impl FaultKind {
    pub const ALL: [Self; 21] = [
        Self::Disk,
        Self::Clock,
        Self::Descriptors,
        Self::Ports,
        Self::Files,
        Self::PeerLink,
        Self::Requests,
        Self::Overload,
        Self::ProbeTarget,
        Self::History,
        Self::Probes,
        Self::Relay,
        Self::Program,
        Self::DiskSpace,
        Self::Distance,
        Self::EntranceLink,
        Self::Firewall,
        Self::Listener,
        Self::Timing,
        Self::RedisEndpoint,
        Self::Part,
    ];

    /// Returns the name in messages between nodes, and in logs.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}
