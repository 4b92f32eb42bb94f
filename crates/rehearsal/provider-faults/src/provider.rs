//! The providers that can be simulated.

use serde::{Deserialize, Serialize};

/// The provider whose API is simulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SimulatedProvider {
    /// The OVH API, version 1.
    Ovh,
    HetznerRobot,
}

impl SimulatedProvider {
    /// Returns the name used on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ovh => "ovh",
            Self::HetznerRobot => "hetzner-robot",
        }
    }

    /// Returns the display name.
    pub const fn title(self) -> &'static str {
        match self {
            Self::Ovh => "OVH",
            Self::HetznerRobot => "Hetzner's Robot",
        }
    }
}
