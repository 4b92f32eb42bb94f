//! OVH: additional IPs, by the API v1 (`https://eu.api.ovh.com/console`, section `/ip`).
//!
//! | module | what it knows |
//! |---|---|
//! | `client` | one call: signed or with a token, repeated where that is safe, its errors in words |
//! | `signature` | how a call is signed, and what time it is there |
//! | `words` | what the API says |
//! | `credential` | what a customer key may do, and until when |
//!
//! An address is moved by a task that takes about a minute. It may not be shown yet when the call has been answered, and a
//! call that was not answered may have begun one: either counts as busy until the task is seen to have ended, or its time
//! is over.

mod client;
mod credential;
mod signature;
#[cfg(test)]
mod tests;
mod words;

pub use client::{OvhConfig, OvhLogin};

use super::https::segment;
use super::servers::{Destination, is_same, unnamed};
use super::settling::Settling;
use super::{RoutedApi, RoutedError, Routing};
use crate::provider::Work;
use client::{CallError, Client};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use twinsite_connector::TlsSetupError;
use twinsite_model::{BootTime, Errand};
use words::{IpView, Movable, Task};

/// How long a task may take to be shown after the call that began it was answered. Users saw more than three seconds.
const SHOWN_WITHIN: Duration = Duration::from_secs(15);
/// How long a call that was not answered may take to come to something.
const TAKEN_WITHIN: Duration = Duration::from_secs(15);
/// Of the tasks that an address ever had so many are looked at, the newest ones.
const TASKS_MAX: usize = 16;
/// The function of a task that moves an address.
const MOVES: &str = "genericMoveFloatingIp";

/// The way to OVH for all addresses of one customer.
#[derive(Clone)]
pub struct Ovh(Arc<Client>);

impl Ovh {
    /// Calls nobody yet.
    ///
    /// # Errors
    ///
    /// See [`TlsSetupError`].
    pub fn new(config: OvhConfig) -> Result<Self, TlsSetupError> {
        Ok(Self(Arc::new(Client::new(config)?)))
    }

    /// The way for one address.
    pub fn route(&self, to: Destination) -> Arc<dyn RoutedApi> {
        let path = format!("/ip/{}", segment(&to.moved()));
        let client = Arc::clone(&self.0);
        Arc::new(Route { client, to, path, settling: Settling::default(), ended: Mutex::default() })
    }
}

/// The way for one address.
struct Route {
    client: Arc<Client>,
    to: Destination,
    /// `/ip/198.51.100.7%2F32`.
    path: String,
    /// The last call from here, with the number of its task if it was answered.
    settling: Settling<Option<u64>>,
    /// Tasks that were seen to have ended: none begins again.
    ended: Mutex<BTreeSet<u64>>,
}

impl Route {
    async fn look(&self) -> Result<Routing, CallError> {
        // Tasks first: one that ends meanwhile has done its work when the address is asked for.
        let busy = self.is_busy().await?;
        let view: IpView = self.client.read(&self.path).await?;
        let to = view.routed_to().and_then(|server| self.to.node_on(server));
        if to.is_some() && to == self.settling.call().map(|call| call.to) {
            self.settling.over();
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
            // What was answered is over with its task, and not before that was shown.
            Some(call) if call.told.is_some_and(|task| tasks.contains(&task)) => {
                if !busy {
                    self.settling.over();
                }
                Ok(busy)
            }
            settling => Ok(busy || settling.is_some()),
        }
    }

    async fn has_ended(&self, task: u64) -> Result<bool, CallError> {
        let ended = match self.client.read::<Task>(&format!("{}/task/{task}", self.path)).await {
            Ok(seen) => {
                if let Some(trouble) = seen.trouble() {
                    tracing::warn!(ip = %self.to.ip, task, "OVH ended a move without having done it: {trouble}");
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

    async fn call(&self, errand: &Errand, until: BootTime) -> Result<(), RoutedError> {
        let target = self.to.server_of(errand.to);
        let target = target.ok_or_else(|| RoutedError::Refused(unnamed(errand.to)))?;
        let body = serde_json::json!({ "to": target.server }).to_string();
        // Before it is sent: this may be given up at any moment.
        self.settling.begin(errand.to, None, TAKEN_WITHIN);
        match self.client.change::<Task>(&format!("{}/move", self.path), body, until).await {
            Ok((task, query)) => {
                self.settling.begin(errand.to, Some(task.id()), SHOWN_WITHIN);
                tracing::info!(
                    ip = %self.to.ip, errand = %errand.id, server = %target.server, task = task.id(), %query,
                    "OVH is moving a floating IP"
                );
                Ok(())
            }
            Err(error) => {
                let error = RoutedError::from(error);
                if matches!(error, RoutedError::Refused(_)) {
                    self.settling.over();
                }
                Err(error)
            }
        }
    }

    async fn findings(&self) -> Vec<String> {
        let address = self.to.moved();
        let view: IpView = match self.client.read(&self.path).await {
            Ok(view) => view,
            Err(error) => return vec![format!("{address}: {error}")],
        };
        let mut findings = self.client.examine_credential(&format!("{}/move", self.path)).await;
        match self.client.read::<Movable>(&format!("{}/move", self.path)).await {
            Ok(movable) => {
                let here = view.routed_to();
                let candidates = self.to.servers.iter().filter(|server| server.is_candidate);
                let barred = candidates.filter(|server| {
                    let name = server.server.as_str();
                    !here.is_some_and(|here| is_same(here, name)) && !movable.allows(name)
                });
                findings.extend(barred.map(|server| {
                    format!(
                        "OVH does not let {address} move to {} ({}): see that the server is this customer's, in a region \
                         that the address may move to, and has no virtual MAC for it",
                        server.server, server.name
                    )
                }));
            }
            Err(error) => findings.push(format!("whether {address} may move cannot be asked: {error}")),
        }
        findings
    }
}

impl RoutedApi for Route {
    fn routing(&self) -> Work<'_, Result<Routing, RoutedError>> {
        Box::pin(async move { self.look().await.map_err(RoutedError::from) })
    }

    fn route<'a>(&'a self, errand: &'a Errand, until: BootTime) -> Work<'a, Result<(), RoutedError>> {
        Box::pin(self.call(errand, until))
    }

    fn examine(&self) -> Work<'_, Vec<String>> {
        Box::pin(self.findings())
    }
}
