//! A grade, with its evidence and its impact on clients.

use crate::report::PathFault;
use strum::IntoStaticStr;
use twinsite_model::DisabledRule;

/// How well a candidate serves an address, or would. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Grade {
    /// It can serve no client.
    Dead,
    /// Some clients or ports fail, or only indirect evidence speaks against it.
    Impaired,
    /// The evidence is missing or inconclusive.
    Unknown,
    /// The owner serves, or a standby passes every check.
    Good,
}

impl Grade {
    pub(crate) const fn is_impaired_or_dead(self) -> bool {
        matches!(self, Self::Impaired | Self::Dead)
    }

    /// Returns the name in the API.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

/// The source of a flaw.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    /// The host's own checks of its path to clients.
    Path(PathFault),
    /// Probes by other nodes get no response.
    Silence,
    /// The same, but the fault may lie with the observers, or with a network that all hosts share.
    UnlocatedSilence,
    /// Many large probes by other nodes fail.
    Loss,
    /// The node's own checks of ports, certificates and interface.
    Unable,
    /// The node's own check of the files of its routes.
    Files,
    /// The commands of the node's `[program]`.
    Program,
    /// The node's own probes fail for every route.
    Upstreams,
    /// The node's own probes fail for a route that another candidate can serve.
    Route,
    /// The verdicts on the upstreams of its site.
    Site,
    /// A standby fails the test of a part that the owner passes.
    Takeover,
    /// The test of a part fails, but that neither causes a move nor hinders one.
    Warning,
}

impl Evidence {
    pub(crate) const fn is_from_observers(self) -> bool {
        matches!(self, Self::Silence | Self::UnlocatedSilence | Self::Loss)
    }

    /// Whether both concern the same part of a client's way.
    pub(super) fn is_like(self, other: Self) -> bool {
        let is_inbound = |it: Self| it.is_from_observers() || matches!(it, Self::Path(_));
        let is_outbound = |it: Self| matches!(it, Self::Upstreams | Self::Route);
        self == other
            || (is_outbound(self) && is_outbound(other))
            || (is_inbound(self) && is_inbound(other))
    }

    /// Whether a seeded bug ignores this evidence.
    pub(super) fn is_disabled(self) -> bool {
        let rule = match self {
            Self::Path(_) => DisabledRule::OwnPathIgnored,
            Self::Silence | Self::UnlocatedSilence => DisabledRule::SilenceMovesNothing,
            Self::Loss => DisabledRule::LossIgnored,
            Self::Unable => DisabledRule::UnableOwnerStays,
            Self::Upstreams | Self::Route => DisabledRule::OwnProbesIgnored,
            Self::Files | Self::Program | Self::Site | Self::Takeover | Self::Warning => {
                return false;
            }
        };
        rule.is_seeded()
    }
}

/// The effect on the clients of an owner. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Impact {
    NotServed,
    PortSilent(u16),
    /// Connections open, but no large packet passes. No client gets a page or a TLS handshake.
    BlackHole,
    Lossy,
    Unconfirmed,
    /// The address works, but one of its routes serves no client.
    RouteDown,
    Served,
}

impl Impact {
    /// Whether the address, or one of its ports, serves no client.
    pub(crate) const fn is_outage(self) -> bool {
        matches!(
            self,
            Self::NotServed | Self::PortSilent(_) | Self::BlackHole
        )
    }

    /// Whether clients are known to fail, by an outage or by packet loss.
    pub(crate) const fn affects_clients(self) -> bool {
        self.is_outage() || matches!(self, Self::Lossy)
    }
}

/// A reason why a candidate is not good.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Flaw {
    pub(crate) grade: Grade,
    pub(crate) evidence: Evidence,
    pub(crate) impact: Impact,
    /// The cause, in one line.
    pub(crate) why: String,
}

impl Flaw {
    pub(super) fn new(
        grade: Grade,
        evidence: Evidence,
        impact: Impact,
        why: impl Into<String>,
    ) -> Self {
        Self {
            grade,
            evidence,
            impact,
            why: why.into(),
        }
    }

    pub(super) fn unknown(why: &str) -> Self {
        Self::new(
            Grade::Unknown,
            Evidence::UnlocatedSilence,
            Impact::Unconfirmed,
            why,
        )
    }

    /// Whether the node itself is at fault. The health of a site has its own safety rule and alarm.
    pub(crate) fn is_node_fault(&self) -> bool {
        self.grade.is_impaired_or_dead()
            && !matches!(self.evidence, Evidence::Site | Evidence::Warning)
            && self.impact != Impact::Unconfirmed
    }
}
