//! OVH additional IPs, through API v1 (`https://eu.api.ovh.com/console`, section `/ip`).
//!
//! | module | content |
//! |---|---|
//! | `client` | one call: authentication, safe retries, error messages |
//! | `signature` | request signing, and OVH's clock |
//! | `api_types` | the API's response types |
//! | `credential` | permissions and expiry of a consumer key |
//! | `dns` | TXT records for the ACME challenge `dns-01` |
//!
//! A task moves the address in about a minute. The task may not be listed yet when the call returns, and an
//! unanswered call may have started one. Both cases count as busy until the task is seen to finish, or a
//! timeout passes.

mod api_types;
mod client;
mod credential;
mod dns;
mod signature;
#[cfg(test)]
mod tests;

pub use client::{OvhClientConfig, OvhLogin};

use super::https::segment;
use super::pending_call::PendingCall;
use super::servers::{RouteTargets, is_same, unnamed};
use super::{RoutedApi, RoutedError, Routing};
use crate::provider::ProviderFuture;
use api_types::{IpView, MoveDestinations, Task};
use client::{CallError, Client};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use twinsite_connector::TlsSetupError;
use twinsite_model::{BootTime, ProviderCall};

/// Time allowed for a task to be listed after its call returned. Users have seen more than three seconds.
const SHOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// Time in which an unanswered call may still take effect.
const TAKEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of an address's most recent tasks that are checked.
const TASKS_MAX: usize = 16;
/// The function of a task that moves an address.
const MOVES: &str = "genericMoveFloatingIp";

/// OVH API client, shared by all addresses of one customer.
#[derive(Clone)]
pub struct OvhClient(Arc<Client>);

impl OvhClient {
    /// Creates the client without making a call.
    ///
    /// # Errors
    ///
    /// See [`TlsSetupError`].
    pub fn new(config: OvhClientConfig) -> Result<Self, TlsSetupError> {
        Ok(Self(Arc::new(Client::new(config)?)))
    }

    /// Returns the API for one address.
    pub fn route(&self, to: RouteTargets) -> Arc<dyn RoutedApi> {
        let path = format!("/ip/{}", segment(&to.prefix()));
        let client = Arc::clone(&self.0);
        Arc::new(Route { client, to, path, settling: PendingCall::default(), ended: Mutex::default() })
    }
}

/// The API for one address.
struct Route {
    client: Arc<Client>,
    to: RouteTargets,
    /// `/ip/198.51.100.7%2F32`.
    path: String,
    /// This node's last call, with its task ID if it was answered.
    settling: PendingCall<Option<u64>>,
    /// Tasks known to have finished. A task never restarts.
    ended: Mutex<BTreeSet<u64>>,
}

impl Route {
    async fn read_routing(&self) -> Result<Routing, CallError> {
        // Read the tasks first, so that the routing reflects any task that finishes in between.
        let busy = self.is_busy().await?;
        let view: IpView = self.client.read(&self.path).await?;
        let to = view.routed_to().and_then(|server| self.to.node_on(server));
        if to.is_some() && to == self.settling.call().map(|call| call.to) {
            self.settling.clear();
        }
        Ok(Routing { to, busy })
    }

    async fn is_busy(&self) -> Result<bool, CallError> {
        let mut tasks: Vec<u64> = self.client.read(&format!("{}/task?function={MOVES}", self.path)).await?;
        tasks.sort_unstable();
        tasks.drain(..tasks.len().saturating_sub(TASKS_MAX));
        self.ended().retain(|task| tasks.contains(task));
        let mut busy = false;
        for task in &tasks {
            if !self.ended().contains(task) {
                busy |= !self.has_ended(*task).await?;
            }
        }
        match self.settling.call() {
            // An answered call is settled when its task has been listed and has finished.
            Some(call) if call.response.is_some_and(|task| tasks.contains(&task)) => {
                if !busy {
                    self.settling.clear();
                }
                Ok(busy)
            }
            settling => Ok(busy || settling.is_some()),
        }
    }

    async fn has_ended(&self, task: u64) -> Result<bool, CallError> {
        let ended = match self.client.read::<Task>(&format!("{}/task/{task}", self.path)).await {
            Ok(seen) => {
                if let Some(trouble) = seen.failure() {
                    tracing::warn!(ip = %self.to.ip, task, "OVH move task failed: {trouble}");
                }
                seen.has_ended()
            }
            Err(error) if error.is_not_found() => true,
            Err(error) => return Err(error),
        };
        if ended {
            self.ended().insert(task);
        }
        Ok(ended)
    }

    fn ended(&self) -> std::sync::MutexGuard<'_, BTreeSet<u64>> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn call(&self, call: &ProviderCall, until: BootTime) -> Result<(), RoutedError> {
        let target = self.to.server_of(call.to);
        let target = target.ok_or_else(|| RoutedError::Refused(unnamed(call.to)))?;
        let body = serde_json::json!({ "to": target.server }).to_string();
        // Record the call before sending, because it may be cancelled at any moment.
        self.settling.begin(call.to, None, TAKEN_TIMEOUT);
        match self.client.change::<Task>(&format!("{}/move", self.path), body, until).await {
            Ok((task, query)) => {
                self.settling.begin(call.to, Some(task.id()), SHOWN_TIMEOUT);
                tracing::info!(
                    ip = %self.to.ip, errand = %call.id, server = %target.server, task = task.id(), %query,
                    "OVH is moving a floating IP"
                );
                Ok(())
            }
            Err(error) => {
                let error = RoutedError::from(error);
                if matches!(error, RoutedError::Refused(_)) {
                    self.settling.clear();
                }
                Err(error)
            }
        }
    }

    async fn findings(&self) -> Vec<String> {
        let address = self.to.prefix();
        let view: IpView = match self.client.read(&self.path).await {
            Ok(view) => view,
            Err(error) => return vec![format!("{address}: {error}")],
        };
        let mut findings = self.client.check_credential(&format!("{}/move", self.path)).await;
        match self.client.read::<MoveDestinations>(&format!("{}/move", self.path)).await {
            Ok(movable) => {
                let here = view.routed_to();
                let candidates = self.to.servers.iter().filter(|server| server.is_candidate);
                let barred = candidates.filter(|server| {
                    let name = server.server.as_str();
                    !here.is_some_and(|here| is_same(here, name)) && !movable.allows(name)
                });
                findings.extend(barred.map(|server| {
                    format!(
                        "OVH does not allow {address} to move to {} ({}): check that the server belongs to this customer, is in a region that the address may move to, and has no virtual MAC for it",
                        server.server, server.name
                    )
                }));
            }
            Err(error) => findings.push(format!("cannot query where {address} may move: {error}")),
        }
        findings
    }
}

impl RoutedApi for Route {
    fn routing(&self) -> ProviderFuture<'_, Result<Routing, RoutedError>> {
        Box::pin(async move { self.read_routing().await.map_err(RoutedError::from) })
    }

    fn route<'a>(
        &'a self,
        call: &'a ProviderCall,
        until: BootTime,
    ) -> ProviderFuture<'a, Result<(), RoutedError>> {
        Box::pin(self.call(call, until))
    }

    fn preflight_check(&self) -> ProviderFuture<'_, Vec<String>> {
        Box::pin(self.findings())
    }
}
