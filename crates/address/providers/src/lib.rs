#![doc = include_str!("../OVERVIEW.md")]

mod budget;
mod dns;
mod exec;
mod hetzner;
mod https;
mod ovh;
mod pending_call;
mod secret;
mod servers;
#[cfg(test)]
mod strict_server;

pub use budget::RequestBudgets;
pub use dns::{DnsClient, NameHost, NameTargets, Rfc2136Config, TokenConfig, TsigKey, records};
pub use exec::{ExecClient, ExecConfig};
pub use hetzner::{HetznerConfig, HetznerRobot};
pub use https::{ProviderEndpoint, ProviderEndpointError};
pub use ovh::{OvhClient, OvhClientConfig, OvhLogin};
pub use secret::SecretFile;
pub use servers::{NodeServer, RouteTargets};
pub use twinsite_connector::TlsSetupError;

use std::time::Duration;
use twinsite_floating_ip::ProviderFuture;
use twinsite_model::{BootTime, NodeId, ProviderCall, ProviderCallId, WallTime};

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
    #[error("the provider did not respond: {0}")]
    Unanswered(String),
    /// The request was held back, to keep within the provider's limits. The routing is unchanged.
    #[error("not sent: {0}")]
    Deferred(String),
}

impl RoutedError {
    /// Whether a plain retry may succeed.
    pub const fn retryable(&self) -> bool {
        matches!(self, Self::Unanswered(_))
    }

    /// Returns the cause, without the kind of failure.
    fn into_cause(self) -> String {
        let (Self::Refused(why) | Self::Unanswered(why) | Self::Deferred(why)) = self;
        why
    }
}

/// A provider's API for one address.
pub trait RoutedApi: Send + Sync + 'static {
    /// Returns where the address is routed, and whether a change is in progress.
    fn routing(&self) -> ProviderFuture<'_, Result<Routing, RoutedError>>;

    /// Like [`Self::routing`], while a move waits for the result. It may use the reserve of the
    /// rate limit. `after` is the last ended call. Returns `None` if the move is still in progress
    /// and the route was not read.
    fn follow_move(
        &self,
        _after: ProviderCallId,
    ) -> ProviderFuture<'_, Result<Option<Routing>, RoutedError>> {
        Box::pin(async { self.routing().await.map(Some) })
    }

    /// Makes a provider call that routes the address to `call.to`. Completes when the provider has
    /// accepted the task, before it is carried out. A cancelled call may still take effect.
    ///
    /// No data is sent after `until`, which is checked on the boot clock before each write. A
    /// process that stalled while connecting must not make the call when it resumes.
    fn route<'a>(
        &'a self,
        call: &'a ProviderCall,
        until: BootTime,
    ) -> ProviderFuture<'a, Result<(), RoutedError>>;

    /// For a name: returns the longest TTL that the last read has shown.
    fn ttl(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the provider's reason if the last read has shown that its newest task failed.
    fn task_failure(&self) -> Option<String> {
        None
    }

    /// Shortest polling interval that the provider tolerates, depending on whether a change is
    /// expected.
    fn poll_interval(&self, _awaited: bool) -> Duration {
        Duration::ZERO
    }

    /// Interval between preflight checks that pass.
    fn check_interval(&self) -> Duration {
        Duration::from_mins(1)
    }

    /// Returns the time of the last change of a secret file.
    fn credentials_modified(&self) -> Option<WallTime> {
        None
    }

    /// Returns the problems that would keep this host from moving the address now, one line each
    /// with the remedy. It makes no change. Returns `None` if the rate limit allows no check now.
    fn preflight_check(&self) -> ProviderFuture<'_, Option<Vec<String>>> {
        Box::pin(std::future::ready(Some(Vec::new())))
    }

    /// Returns the settings at the provider that allow a move, but weaken it. It makes no change.
    fn warnings(&self) -> ProviderFuture<'_, Result<Vec<String>, RoutedError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
}
