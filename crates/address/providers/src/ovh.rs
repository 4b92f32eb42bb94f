//! OVH additional IPs, through API v1 (`https://eu.api.ovh.com/console`, section `/ip`).
//!
//! | module | content |
//! |---|---|
//! | `client` | one call: authentication, safe retries, error messages |
//! | `signature` | request signing, and OVH's clock |
//! | `api_types` | the API's response types |
//! | `credential` | permissions and expiry of a consumer key |
//! | `dns` | TXT records for the ACME challenge `dns-01` |
//! | `records` | address records, for failover by DNS |
//!
//! A task moves the address in about a minute. The task may not be listed yet when the call
//! returns, and an unanswered call may have started one. Both cases count as busy until the task is
//! seen to finish, or a timeout passes. The cluster orders no move of a busy address, so an
//! unfinished task blocks further moves.

mod api_types;
mod client;
mod credential;
mod dns;
mod records;
mod signature;
#[cfg(test)]
mod tests;

pub use client::{OvhClientConfig, OvhLogin};

use super::budget::{Priority, RequestBudgets};
use super::https::segment;
use super::pending_call::PendingCall;
use super::servers::{RouteTargets, is_same, unnamed};
use super::{RoutedApi, RoutedError, Routing};
use api_types::{IpView, MoveDestinations, Task};
use client::{CallError, Client};
use credential::NeededRight;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use twinsite_connector::TlsSetupError;
use twinsite_floating_ip::ProviderFuture;
use twinsite_model::{BootTime, NodeId, ProviderCall, ProviderCallId, WallTime};

/// Time allowed for a task to be listed after its call returned. Users have seen more than three
/// seconds.
const SHOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// Time in which an unanswered call may still take effect.
const TAKEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Age at which an unfinished task no longer blocks another call. OVH's own command line waits as
/// long.
const TASK_TIMEOUT: Duration = Duration::from_mins(10);
/// Polling interval while no change is expected. A poll takes two requests.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// Polling interval during a task. A poll takes one request.
const TASK_INTERVAL: Duration = Duration::from_secs(2);
/// The same for a spare, whose requests have a quarter of the rate limit.
const SPARE_TASK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between preflight checks. A check takes three requests.
const CHECK_INTERVAL: Duration = Duration::from_mins(10);
/// The function of a task that moves an address.
const MOVE_FUNCTION: &str = "genericMoveFloatingIp";

/// OVH API client, shared by all addresses of one customer.
#[derive(Clone)]
pub struct OvhClient {
    client: Arc<Client>,
    /// The TXT records that this process has created and not yet removed, by name and value.
    created: Arc<Mutex<BTreeMap<(String, String), dns::CreatedRecord>>>,
}

impl OvhClient {
    /// Creates the client without making a call.
    ///
    /// # Errors
    ///
    /// See [`TlsSetupError`].
    pub fn new(config: OvhClientConfig, budgets: &RequestBudgets) -> Result<Self, TlsSetupError> {
        Ok(Self {
            client: Arc::new(Client::new(config, budgets)?),
            created: Arc::default(),
        })
    }

    /// Returns the API for one address.
    pub fn route(&self, to: RouteTargets) -> Arc<dyn RoutedApi> {
        let path = format!("/ip/{}", segment(&to.prefix()));
        let client = Arc::clone(&self.client);
        Arc::new(Route {
            client,
            to,
            path,
            pending_call: PendingCall::default(),
            running: Mutex::default(),
            non_blocking_task: Mutex::default(),
            task_failure: Mutex::default(),
        })
    }
}

/// The API for one address.
struct Route {
    client: Arc<Client>,
    to: RouteTargets,
    /// `/ip/198.51.100.7%2F32`.
    path: String,
    /// This node's last call. Its `response` is the task ID, if OVH has answered.
    pending_call: PendingCall<Option<u64>>,
    /// The unfinished task, and the last provider call at the time. A later call makes the entry
    /// obsolete.
    running: Mutex<Option<(ProviderCallId, u64)>>,
    /// The newest task that is known to block moves no longer. A task never restarts.
    non_blocking_task: Mutex<Option<u64>>,
    /// Why the task that was read last has failed, if it has.
    task_failure: Mutex<Option<String>>,
}

impl Route {
    /// Returns the routing, and the unfinished task. Tasks run in order, so only the newest one is
    /// read.
    async fn read_routing(&self, priority: Priority) -> Result<(Routing, Option<u64>), CallError> {
        // Read the tasks first, so that the routing reflects any task that finishes in between.
        let tasks: Vec<u64> = self
            .client
            .read(
                &format!("{}/task?function={MOVE_FUNCTION}", self.path),
                priority,
            )
            .await?;
        let newest = tasks.iter().max().copied();
        let running = match newest {
            Some(task) if !self.has_stopped_blocking(task, priority).await? => Some(task),
            Some(_) | None => None,
        };

        // Once the list has reached the task of this node's call, `running` stands for that call.
        let own_task = self.pending_call.call().and_then(|call| call.response);
        if own_task.is_some() && own_task <= newest {
            self.pending_call.clear();
        }

        let busy = running.is_some() || self.pending_call.call().is_some();
        Ok((
            Routing {
                to: self.routed_to(priority).await?,
                busy,
            },
            running,
        ))
    }

    async fn routed_to(&self, priority: Priority) -> Result<Option<NodeId>, CallError> {
        let view: IpView = self.client.read(&self.path, priority).await?;
        let to = view.routed_to().and_then(|server| self.to.node_on(server));
        if to.is_some() && to == self.pending_call.call().map(|call| call.to) {
            self.pending_call.clear();
        }
        Ok(to)
    }

    /// Reads only the known task until it ends, and then the route.
    async fn follow(&self, after: ProviderCallId) -> Result<Option<Routing>, CallError> {
        let known = self.running.lock().filter(|(call, _)| *call == after);
        let Some((_, task)) = known else {
            let (routing, running) = self
                .read_routing(self.to.priority(Priority::Awaited))
                .await?;
            *self.running.lock() = running.map(|task| (after, task));
            return Ok(Some(routing));
        };
        if !self
            .has_stopped_blocking(task, self.to.priority(Priority::Awaited))
            .await?
        {
            return Ok(None);
        }

        let to = self.routed_to(self.to.priority(Priority::Awaited)).await?;
        self.pending_call.clear();
        *self.running.lock() = None;
        Ok(Some(Routing { to, busy: false }))
    }

    /// Whether a move task no longer blocks another move: it has finished, failed, vanished, or
    /// hung for too long. A positive result is cached, which saves a request in later polls.
    async fn has_stopped_blocking(&self, task: u64, priority: Priority) -> Result<bool, CallError> {
        if *self.non_blocking_task.lock() == Some(task) {
            return Ok(true);
        }

        let mut failure = None;
        let has_stopped_blocking = match self
            .client
            .read::<Task>(&format!("{}/task/{task}", self.path), priority)
            .await
        {
            Ok(seen) if !seen.has_ended() && seen.age(self.client.now()) >= TASK_TIMEOUT => {
                failure = Some("it hangs for ten minutes".to_owned());
                true
            }
            Ok(seen) => {
                failure = seen.failure();
                seen.has_ended()
            }
            // A task that OVH does not know blocks nothing, unless this node has just started it.
            // OVH may not show a new task for some seconds.
            Err(error) if error.is_not_found() => self
                .pending_call
                .call()
                .is_none_or(|call| call.response != Some(task)),
            Err(error) => return Err(error),
        };

        if let Some(failure) = &failure {
            tracing::warn!(ip = %self.to.ip, task, "OVH move task failed: {failure}");
        }
        // The task's number would make each attempt a new reason.
        *self.task_failure.lock() = failure.map(|why| format!("OVH's move task failed: {why}"));

        if has_stopped_blocking {
            *self.non_blocking_task.lock() = Some(task);
        }
        Ok(has_stopped_blocking)
    }

    /// Asks OVH to move the address to the node `call.to`, and remembers the resulting task. `Ok`
    /// means only that OVH has created the task.
    ///
    /// No data is sent after `until`, the call's deadline.
    async fn call(&self, call: &ProviderCall, until: BootTime) -> Result<(), RoutedError> {
        let target = self.to.server_of(call.to);
        let target = target.ok_or_else(|| RoutedError::Refused(unnamed(call.to)))?;
        let body = serde_json::json!({ "to": target.server }).to_string();

        // Record the call before sending, because it may be cancelled at any moment.
        self.pending_call.begin(call.to, None, TAKEN_TIMEOUT);

        match self
            .client
            .change::<Task>(
                &format!("{}/move", self.path),
                body,
                self.to.priority(Priority::Move),
                until,
            )
            .await
        {
            Ok((task, query)) => {
                // This replaces the record above, and keeps the address busy while OVH does not
                // list the task yet. With `running` set, `follow` polls only that task.
                self.pending_call
                    .begin(call.to, Some(task.id()), SHOWN_TIMEOUT);
                *self.running.lock() = Some((call.id, task.id()));
                tracing::info!(
                    ip = %self.to.ip,
                    errand = %call.id,
                    server = %target.server,
                    task = task.id(),
                    %query,
                    "OVH is moving a floating IP"
                );
                Ok(())
            }
            Err(error) => {
                let error = RoutedError::from(error);

                // Only a call without a definite answer is retryable. OVH may have executed such a
                // call, so the address stays busy.
                let may_have_started_task = error.retryable();
                if !may_have_started_task {
                    self.pending_call.clear();
                }
                Err(error)
            }
        }
    }

    /// Runs the preflight check, which tells the operator in advance what would prevent a move.
    /// Reports an unreadable address, problems with the API key's permissions or expiry, and
    /// candidates that OVH does not offer as destinations.
    ///
    /// Returns `None` if the request budget defers the check. Later requests have a higher priority
    /// than the first, because an abandoned check wastes the budget.
    async fn findings(&self) -> Option<Vec<String>> {
        let address = self.to.prefix();
        let view: IpView = match self.client.check(&self.path, Priority::Routine).await {
            Ok(view) => view,
            Err(error) if error.is_deferred() => return None,
            Err(error) => return Some(vec![format!("{address}: {error}")]),
        };
        let mut findings = self
            .client
            .check_credential(&[NeededRight {
                method: "POST",
                path: &format!("{}/move", self.path),
                rule: "/ip/*/move",
            }])
            .await?;

        match self
            .client
            .check::<MoveDestinations>(&format!("{}/move", self.path), Priority::Awaited)
            .await
        {
            Ok(destinations) => {
                // The server that has the address now need not be among the destinations.
                let current_server = view.routed_to();
                let candidates = self.to.servers.iter().filter(|server| server.is_candidate);
                let barred = candidates.filter(|server| {
                    let name = server.server.as_str();
                    !current_server.is_some_and(|current_server| is_same(current_server, name))
                        && !destinations.allows(name)
                });
                findings.extend(barred.map(|server| {
                    format!(
                        "OVH does not allow {address} to move to {} ({}): check that the server \
                         belongs to this customer, is in a region that the address may move to, \
                         and has no virtual MAC for it",
                        server.server, server.name
                    )
                }));
            }
            Err(error) if error.is_deferred() => return None,
            Err(error) => findings.push(format!("cannot query where {address} may move: {error}")),
        }
        Some(findings)
    }
}

impl RoutedApi for Route {
    fn routing(&self) -> ProviderFuture<'_, Result<Routing, RoutedError>> {
        Box::pin(async {
            Ok(self
                .read_routing(self.to.priority(Priority::Routine))
                .await?
                .0)
        })
    }

    fn follow_move(
        &self,
        after: ProviderCallId,
    ) -> ProviderFuture<'_, Result<Option<Routing>, RoutedError>> {
        Box::pin(async move { Ok(self.follow(after).await?) })
    }

    fn route<'a>(
        &'a self,
        call: &'a ProviderCall,
        until: BootTime,
    ) -> ProviderFuture<'a, Result<(), RoutedError>> {
        Box::pin(self.call(call, until))
    }

    fn task_failure(&self) -> Option<String> {
        self.task_failure.lock().clone()
    }

    fn poll_interval(&self, awaited: bool) -> Duration {
        if !awaited {
            IDLE_INTERVAL
        } else if self.to.is_spare {
            SPARE_TASK_INTERVAL
        } else {
            TASK_INTERVAL
        }
    }

    fn check_interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        self.client.credentials_modified()
    }

    fn preflight_check(&self) -> ProviderFuture<'_, Option<Vec<String>>> {
        Box::pin(self.findings())
    }
}
