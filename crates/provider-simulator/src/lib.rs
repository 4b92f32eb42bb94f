//! Simulator of the address-routing APIs of OVH and Hetzner's Robot. See `OVERVIEW.md`.

mod block;
mod call;
mod certificate;
mod clock;
mod config;
pub mod control;
mod delay;
mod engine;
mod folder;
mod introduction;
mod limit;
mod ovh;
mod permission;
mod road;
mod robot;
mod schedule;
mod secret;
mod server;
mod shared;
mod simulator;
mod trouble;
mod view;
mod world;

pub use block::{Block, BlockError};
pub use certificate::CertificateError;
pub use clock::{TimeScale, TimeScaleError};
pub use config::{
    Address, CertificateFiles, Config, ConfigError, ConsumerKey, EXAMPLE, OvhConfig, PORT, RobotAnswers,
    RobotConfig, Server, ServiceAccount, TaskHabits, WhenBusy,
};
pub use delay::{Delay, DelayError};
pub use folder::FolderError;
pub use schedule::TroubleView;
pub use secret::Secret;
pub use simulator::{Simulator, StartError};
pub use trouble::{Calls, Ending, Percent, STATUSES, Scheduled, Trouble, Unreached};
pub use view::{AddressView, TaskView, View};
pub use world::{Status, TaskId};

use serde::{Deserialize, Serialize};
pub use twinsite_model::spec::ServerName;

/// The provider whose API is simulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Provider {
    /// The OVH API, version 1.
    Ovh,
    /// Hetzner's Robot.
    HetznerRobot,
}

impl Provider {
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
