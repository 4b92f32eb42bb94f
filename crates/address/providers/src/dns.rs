//! Clients of DNS services. They point the records of a name to its owner, and publish the TXT
//! records of ACME's DNS challenge.
//!
//! | module | content |
//! |---|---|
//! | `records` | the edits that point a name to a host, as pure logic |
//! | `route` | a name as a route: changes through the service, and reads from the name servers |
//! | `published` | the records as the zone's name servers show them |
//! | `warnings` | settings of a zone that weaken a failover |
//! | `token_api` | calls to a JSON API with a bearer token |
//! | `cloudflare`, `hetzner_cloud`, `rfc2136` | the services; `ovh` and `exec` have theirs |

mod cloudflare;
mod hetzner_cloud;
pub(crate) mod published;
pub mod records;
mod rfc2136;
mod route;
mod targets;
#[cfg(test)]
pub(crate) mod tests;
mod token_api;
mod warnings;

pub use rfc2136::{Rfc2136Config, TsigKey};
pub use targets::{NameHost, NameTargets};
pub use token_api::TokenConfig;

use crate::budget::{Priority, RequestBudgets};
use crate::{RoutedApi, RoutedError};
use published::NameServers;
use records::{Edit, Record, RecordSet, RecordType};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_connector::TlsSetupError;
use twinsite_floating_ip::{ProviderFuture, boot_now};
use twinsite_model::{BootTime, WallTime};

/// Time allowed for one change of a TXT record.
const TXT_CHANGE_TIMEOUT: Duration = Duration::from_mins(1);
/// Longest wait of a TXT record for the request budget.
const BUDGET_TIMEOUT: Duration = Duration::from_mins(16);
const BUDGET_INTERVAL: Duration = Duration::from_secs(1);

/// The future of a request to a DNS service.
pub(crate) type Reply<'a, T> = ProviderFuture<'a, Result<T, RoutedError>>;

/// The limits of the requests that make one change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangeLimits {
    pub(crate) priority: Priority,
    /// No data is sent after this time. See [`RoutedApi::route`].
    pub(crate) until: BootTime,
}

/// The API of one DNS service. Names are in lower case, and have no final dot.
pub(crate) trait DnsService: Send + Sync + 'static {
    /// Returns the records of a name and type as the service stores them. The set may be empty.
    fn read<'a>(
        &'a self,
        name: &'a str,
        kind: RecordType,
        priority: Priority,
    ) -> Reply<'a, RecordSet>;

    /// Makes the edits in their order, or all at once. It stops at the first failure.
    fn edit<'a>(
        &'a self,
        set: &'a RecordSet,
        edits: &'a [Edit],
        limits: ChangeLimits,
    ) -> Reply<'a, ()>;

    /// Sends the stored records to the name servers, if the service needs a call for that.
    fn publish<'a>(&'a self, _names: &'a [String], _limits: ChangeLimits) -> Reply<'a, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the problems that would keep the credentials from changing a set. It changes nothing.
    fn check_rights<'a>(&'a self, set: &'a RecordSet) -> Reply<'a, Vec<String>>;

    /// Returns the time of the last change of a secret file.
    fn credentials_modified(&self) -> Option<WallTime>;

    /// Returns the host that takes the changes, if the operator runs it.
    fn own_server(&self) -> Option<&str> {
        None
    }

    /// See [`DnsClient::set_txt`].
    fn set_txt<'a>(
        &'a self,
        records: &'a [(&'a str, &'a str)],
        is_present: bool,
    ) -> ProviderFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let mut result = Ok(());
            for (name, value) in records {
                let changed = set_txt_value(self, name, value, is_present).await;
                result = result.and(changed.map_err(|error| {
                    let why = error.into_cause();
                    format!("the TXT record `{name}` cannot be changed: {why}")
                }));
                if is_present && result.is_err() {
                    break;
                }
            }
            result
        })
    }
}

/// Adds or removes one value, as soon as the request budget has room.
async fn set_txt_value(
    service: &(impl DnsService + ?Sized),
    name: &str,
    value: &str,
    is_present: bool,
) -> Result<(), RoutedError> {
    let attempt = async || {
        let priority = Priority::Background;
        let set = service.read(name, RecordType::Txt, priority).await?;
        let has_value = |record: &&Record| record.value == value;
        let edit = match set.records.iter().find(has_value) {
            None if is_present => Edit::Add(value.to_owned()),
            Some(record) if !is_present => Edit::Remove(record.clone()),
            _ => return Ok(()),
        };

        let until = boot_now() + TXT_CHANGE_TIMEOUT;
        let limits = ChangeLimits { priority, until };
        service.edit(&set, &[edit], limits).await
    };

    let deadline = Instant::now() + BUDGET_TIMEOUT;
    loop {
        match attempt().await {
            Err(RoutedError::Deferred(_)) if Instant::now() < deadline => {
                sleep(BUDGET_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// The client of one DNS service, shared by all names. Creating it makes no call.
#[derive(Clone)]
pub struct DnsClient(pub(crate) Arc<dyn DnsService>);

impl DnsClient {
    /// # Errors
    ///
    /// See [`TlsSetupError`].
    pub fn cloudflare(
        config: TokenConfig,
        budgets: &RequestBudgets,
    ) -> Result<Self, TlsSetupError> {
        Ok(Self(Arc::new(cloudflare::Cloudflare::new(
            config, budgets,
        )?)))
    }

    /// # Errors
    ///
    /// See [`TlsSetupError`].
    pub fn hetzner_cloud(
        config: TokenConfig,
        budgets: &RequestBudgets,
    ) -> Result<Self, TlsSetupError> {
        Ok(Self(Arc::new(hetzner_cloud::HetznerCloud::new(
            config, budgets,
        )?)))
    }

    pub fn rfc2136(config: Rfc2136Config) -> Self {
        Self(Arc::new(rfc2136::PrimaryServer::new(config)))
    }

    /// Returns the API for one name.
    pub fn route(&self, to: NameTargets) -> Arc<dyn RoutedApi> {
        let service = Arc::clone(&self.0);
        Arc::new(route::NameRoute::new(
            service,
            to,
            NameServers::of_this_host(),
        ))
    }

    /// Adds or removes values of TXT records, given as name and value. Other values stay. A removal
    /// continues after an error. The rate limit may stretch this over minutes.
    pub async fn set_txt(&self, records: &[(&str, &str)], is_present: bool) -> Result<(), String> {
        self.0.set_txt(records, is_present).await
    }
}
