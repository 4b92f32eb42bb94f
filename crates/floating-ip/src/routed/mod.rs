//! Addresses that a hosting provider routes.
//!
//! Such a provider (OVH, Hetzner) routes an address to one server at a time. A call to change the route
//! starts a task of about a minute. The provider does not know tokens: the last call wins. The cluster
//! therefore journals which node calls, and when (see `twinsite_model::errand`). This module has the client
//! for each provider ([`RoutedApi`]), and the host's side of a routed address ([`Everywhere`]).

mod everywhere;
mod exec;
mod hetzner;
mod https;
mod ovh;
mod secret;
mod servers;
mod settling;
#[cfg(test)]
mod strict_server;

pub use everywhere::{Admission, Everywhere, Serving, examine_routed};
pub use exec::{Exec, ExecConfig};
pub use hetzner::{HetznerConfig, HetznerRobot};
pub use https::{Endpoint, EndpointError};
pub use ovh::{Ovh, OvhConfig, OvhLogin};
pub use secret::Secret;
pub use servers::{Destination, Server};
pub use twinsite_connector::TlsSetupError;

use crate::provider::Work;
use std::time::Duration;
use twinsite_model::{BootTime, Errand, NodeId};

/// The routing state of an address, as the provider reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routing {
    /// Node that the provider routes the address to; `None` if the target is not in the cluster.
    pub to: Option<NodeId>,
    /// Whether a task for this address is unfinished, regardless of its origin.
    pub busy: bool,
}

/// Why a provider call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RoutedError {
    /// The provider rejected the call or never received it. The routing is unchanged.
    #[error("the provider refused: {0}")]
    Refused(String),
    /// No valid response arrived. The call may still have taken effect.
    #[error("the provider did not answer: {0}")]
    Unanswered(String),
}

impl RoutedError {
    /// Whether a plain retry may succeed.
    pub const fn retryable(&self) -> bool {
        matches!(self, Self::Unanswered(_))
    }
}

/// A provider's API for one address.
pub trait RoutedApi: Send + Sync + 'static {
    /// Returns where the address is routed, and whether a change is in progress.
    fn routing(&self) -> Work<'_, Result<Routing, RoutedError>>;

    /// Makes a provider call that routes the address to `errand.to`. Completes when the provider has accepted
    /// the task, before it is carried out. A cancelled call may still take effect.
    ///
    /// No data is sent after `until`, which is checked on the boot clock before each write. A process that
    /// stalled while connecting must not make the call when it resumes.
    fn route<'a>(&'a self, errand: &'a Errand, until: BootTime) -> Work<'a, Result<(), RoutedError>>;

    /// Shortest polling interval that the provider tolerates, depending on whether a change is expected.
    fn pause(&self, _awaited: bool) -> Duration {
        Duration::ZERO
    }

    /// Returns the problems that would keep this host from moving the address now, one line each with the
    /// remedy. Read-only.
    fn examine(&self) -> Work<'_, Vec<String>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}
