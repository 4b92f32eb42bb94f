//! Clients of the providers for which this host has credentials.

use super::providers::Destination;
use std::sync::Arc;
use twinsite_model::spec::{DnsProviderKind, ProviderKind};
use twinsite_node_config::config::ProvidersConfig;
use twinsite_providers::{
    DnsClient, ExecClient, HetznerRobot, OvhClient, RequestBudgets, RoutedApi, TlsSetupError,
};

/// API clients of the providers for which this host has credentials.
#[derive(Clone, Default)]
pub struct ProviderClients {
    pub(crate) ovh: Option<OvhClient>,
    pub(crate) hetzner_robot: Option<HetznerRobot>,
    pub(crate) exec: Option<ExecClient>,
    /// The clients of DNS services.
    pub(crate) dns: Vec<(DnsProviderKind, DnsClient)>,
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
        let ovh = ovh
            .map(|ovh| OvhClient::new(ovh, &budgets))
            .transpose()
            .map_err(map_tls_error("ovh"))?;

        let mut dns = Vec::new();
        if let Some(ovh) = &ovh {
            dns.push((DnsProviderKind::Ovh, ovh.dns()));
        }
        if let Some(program) = config.dns() {
            dns.push((DnsProviderKind::Exec, ExecClient::new(program).dns()));
        }
        if let Some(account) = config.cloudflare() {
            let client =
                DnsClient::cloudflare(account, &budgets).map_err(map_tls_error("cloudflare"))?;
            dns.push((DnsProviderKind::Cloudflare, client));
        }
        if let Some(account) = config.hetzner_cloud() {
            let client = DnsClient::hetzner_cloud(account, &budgets)
                .map_err(map_tls_error("hetzner-cloud"))?;
            dns.push((DnsProviderKind::HetznerCloud, client));
        }
        if let Some(server) = config.rfc2136().map_err(|why| problem("rfc2136", why))? {
            dns.push((DnsProviderKind::Rfc2136, DnsClient::rfc2136(server)));
        }

        Ok(Self {
            ovh,
            hetzner_robot: config
                .hetzner_robot()
                .map(|robot| HetznerRobot::new(robot, &budgets))
                .transpose()
                .map_err(map_tls_error("hetzner-robot"))?,
            exec: config.exec().map(ExecClient::new),
            dns,
            budgets,
        })
    }

    /// Returns the client of a DNS service; `None` without credentials.
    pub fn dns(&self, service: DnsProviderKind) -> Option<&DnsClient> {
        let (_, client) = self.dns.iter().find(|(kind, _)| *kind == service)?;
        Some(client)
    }

    /// Returns the routing API for a floating IP; `None` without credentials, or if no provider
    /// routes it.
    pub fn routing_api(
        &self,
        provider: ProviderKind,
        to: Destination,
    ) -> Option<Arc<dyn RoutedApi>> {
        match (to, provider) {
            (Destination::Name(to), _) => Some(self.dns(provider.dns_service()?)?.route(to)),
            (Destination::Address(to), ProviderKind::Ovh) => Some(self.ovh.as_ref()?.route(to)),
            (Destination::Address(to), ProviderKind::HetznerRobot) => {
                Some(self.hetzner_robot.as_ref()?.route(to))
            }
            (Destination::Address(to), ProviderKind::Exec) => Some(self.exec.as_ref()?.route(to)),
            (Destination::Address(_), _) => None,
        }
    }
}
