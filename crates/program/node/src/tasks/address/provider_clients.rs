//! Clients of the providers for which this host has credentials.

use std::sync::Arc;
use twinsite_model::spec::ProviderKind;
use twinsite_node_config::config::ProvidersConfig;
use twinsite_providers::{
    ExecClient, HetznerRobot, OvhClient, RequestBudgets, RouteTargets, RoutedApi, TlsSetupError,
};

/// API clients of the providers for which this host has credentials.
#[derive(Clone, Default)]
pub struct ProviderClients {
    pub(crate) ovh: Option<OvhClient>,
    pub(crate) hetzner_robot: Option<HetznerRobot>,
    pub(crate) exec: Option<ExecClient>,
    pub(crate) dns: Option<ExecClient>,
    pub(crate) budgets: RequestBudgets,
}

/// A provider's settings in `node.toml` are unusable.
#[derive(Debug, thiserror::Error)]
#[error("[provider.{provider}]: {problem}")]
pub struct ProviderSetupError {
    provider: &'static str,
    problem: String,
}

impl ProviderClients {
    /// Creates the clients without calling any provider.
    ///
    /// # Errors
    ///
    /// See [`ProviderSetupError`].
    pub fn new(config: &ProvidersConfig) -> Result<Self, ProviderSetupError> {
        let problem = |provider, problem| ProviderSetupError { provider, problem };
        let map_tls_error =
            |provider| move |error: TlsSetupError| problem(provider, error.to_string());
        let ovh = config.ovh().map_err(|why| problem("ovh", why))?;
        let budgets = RequestBudgets::default();
        Ok(Self {
            ovh: ovh
                .map(|ovh| OvhClient::new(ovh, &budgets))
                .transpose()
                .map_err(map_tls_error("ovh"))?,
            hetzner_robot: config
                .hetzner_robot()
                .map(|robot| HetznerRobot::new(robot, &budgets))
                .transpose()
                .map_err(map_tls_error("hetzner-robot"))?,
            exec: config.exec().map(ExecClient::new),
            dns: config.dns().map(ExecClient::new),
            budgets,
        })
    }

    /// Returns the routing API for an address; `None` without credentials, or if no provider routes
    /// the address.
    pub fn routing_api(
        &self,
        provider: ProviderKind,
        to: RouteTargets,
    ) -> Option<Arc<dyn RoutedApi>> {
        match provider {
            ProviderKind::Loopback | ProviderKind::Netlink | ProviderKind::Fixed => None,
            ProviderKind::Ovh => self.ovh.as_ref().map(|ovh| ovh.route(to)),
            ProviderKind::HetznerRobot => self.hetzner_robot.as_ref().map(|robot| robot.route(to)),
            ProviderKind::Exec => self.exec.as_ref().map(|exec| exec.route(to)),
        }
    }
}
