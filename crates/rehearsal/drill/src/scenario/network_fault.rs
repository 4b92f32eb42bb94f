//! The partial faults of a host's network.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use strum::IntoStaticStr;

/// A fault at one place of a host's network. All other paths of the host keep working.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    IntoStaticStr,
    strum::Display,
)]
#[strum(serialize_all = "kebab-case", const_into_str)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkFault {
    /// The public interface has no carrier.
    NoCarrier,
    /// The public interface keeps its carrier, but its switch drops all frames.
    DeadUplink,
    /// The host has no default route.
    NoDefaultRoute,
    /// The router drops the host's packets, but answers its ARP requests and neighbour
    /// solicitations.
    GatewayDrops,
    /// The public path silently drops large packets.
    PublicBlackHole,
    /// The connections between nodes silently drop large packets.
    PeerBlackHole,
    /// The public path loses 1 % of the packets in each direction.
    LightLoss,
    /// The public path loses 40 % of the packets in each direction.
    HeavyLoss,
    /// The host's packets to upstreams on other hosts are dropped.
    NoUpstreams,
    /// The host's DNS queries get no response.
    SilentResolver,
}

impl NetworkFault {
    pub const ALL: [Self; 10] = [
        Self::NoCarrier,
        Self::DeadUplink,
        Self::NoDefaultRoute,
        Self::GatewayDrops,
        Self::PublicBlackHole,
        Self::PeerBlackHole,
        Self::LightLoss,
        Self::HeavyLoss,
        Self::NoUpstreams,
        Self::SilentResolver,
    ];

    /// Returns the name in scenarios and on the command line.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }

    /// Whether a host with this fault cannot serve clients.
    pub const fn stops_service(self) -> bool {
        !matches!(
            self,
            Self::PeerBlackHole | Self::LightLoss | Self::SilentResolver
        )
    }

    /// Whether a host with this fault reaches no address beyond the router.
    pub const fn cuts_uplink(self) -> bool {
        matches!(
            self,
            Self::NoCarrier | Self::NoDefaultRoute | Self::DeadUplink | Self::GatewayDrops
        )
    }

    /// Whether only an observer beyond the router can detect the fault.
    pub const fn needs_routed_observer(self) -> bool {
        matches!(self, Self::GatewayDrops)
    }
}

impl FromStr for NetworkFault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|fault| fault.as_str() == text);
        found.ok_or_else(|| format!("write one of: {}", Self::ALL.map(Self::as_str).join(", ")))
    }
}

/// A percentage from 0 to 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct LossPercent(u8);

impl TryFrom<u8> for LossPercent {
    type Error = PercentRangeError;

    fn try_from(percent: u8) -> Result<Self, PercentRangeError> {
        if percent <= 100 {
            Ok(Self(percent))
        } else {
            Err(PercentRangeError(percent))
        }
    }
}

impl fmt::Display for LossPercent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} %", self.0)
    }
}

impl LossPercent {
    pub const ZERO: Self = Self(0);

    /// Returns true with this probability.
    pub fn hits(self) -> bool {
        self.0 > 0 && fastrand::u8(..100) < self.0
    }
}

/// A percentage is above 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} is more than 100 percent")]
pub struct PercentRangeError(u8);

impl From<LossPercent> for u8 {
    fn from(percent: LossPercent) -> Self {
        percent.0
    }
}
