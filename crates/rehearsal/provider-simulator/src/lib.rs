//! Simulator of the address-routing APIs of OVH and Hetzner's Robot. See `OVERVIEW.md`.

mod block;
mod call;
mod certificate;
mod clock;
mod config;
pub mod control;
mod delay;
mod engine;
mod faults;
mod folder;
mod introduction;
mod limit;
mod ovh;
mod permission;
mod robot;
mod routing;
mod schedule;
mod secret;
mod server;
mod shared;
mod simulator;
mod view;
mod world;

pub use block::{AddressBlock, AddressBlockError};
pub use certificate::SimulatorCertificateError;
pub use clock::{TimeScale, TimeScaleError};
pub use config::{
    Address, BusyPolicy, Config, ConsumerKey, EXAMPLE, OvhAccessConfig, PORT, RobotConfig, RobotResponseMode,
    ServiceAccount, SimulatedServer, SimulatorCertificateFiles, SimulatorConfigError, TaskBehaviour,
};
pub use delay::{Delay, DelayError};
pub use faults::{
    ApiFault, CallFilter, FaultPercent, STATUSES, ScheduledApiFault, TaskFailureMode, UnreachableMode,
};
pub use folder::FolderError;
pub use schedule::ApiFaultView;
pub use secret::SimulatorSecret;
pub use simulator::{Simulator, SimulatorStartError};
pub use view::{AddressView, TaskView, View};
pub use world::{Status, TaskId};

use serde::{Deserialize, Serialize};
pub use twinsite_model::spec::ServerName;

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
