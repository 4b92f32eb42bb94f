#![doc = include_str!("../OVERVIEW.md")]

mod call;
mod certificate;
mod clock;
mod config;
pub mod control;
mod engine;
mod folder;
mod introduction;
mod limit;
mod ovh;
mod robot;
mod routing;
mod schedule;
mod secret;
mod server;
mod shared;
mod simulator;
mod view;
mod world;

pub use certificate::SimulatorCertificateError;
pub use config::{
    Address, BusyPolicy, Config, ConsumerKey, EXAMPLE, OvhAccessConfig, PORT, RobotConfig,
    RobotResponseMode, ServiceAccount, SimulatedServer, SimulatorCertificateFiles,
    SimulatorConfigError, TaskBehaviour,
};
pub use folder::FolderError;
pub use schedule::ApiFaultView;
pub use secret::SimulatorSecret;
pub use simulator::{Simulator, SimulatorStartError};
pub use twinsite_provider_faults::block::{AddressBlock, AddressBlockError};
pub use twinsite_provider_faults::delay::{Delay, DelayError};
pub use twinsite_provider_faults::faults::{
    ApiFault, CallFilter, FaultPercent, STATUSES, ScheduledApiFault, TaskFailureMode,
    UnreachableMode,
};
pub use twinsite_provider_faults::provider::SimulatedProvider;
pub use twinsite_provider_faults::time_scale::{TimeScale, TimeScaleError};
pub use view::{AddressView, TaskView, View};
pub use world::{Status, TaskId};

pub use twinsite_model::spec::ServerName;
