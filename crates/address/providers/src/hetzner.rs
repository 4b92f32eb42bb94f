//! Hetzner failover addresses of dedicated servers, through the Robot API
//! (`https://robot.hetzner.com/doc/webservice/en.html`, section "Failover").
//!
//! Robot responds to a move when the address is routed, which takes up to a minute. The request
//! therefore stays open in the background, and its response replaces a read. Meanwhile the address
//! is locked, and the API does not show the lock. So a move without a response, or one that hit the
//! lock, counts as busy for a fixed time. The cluster orders no move of a busy address.
//!
//! A deferred call counts as not made, which saves the read that follows any other call.

mod client;
mod login;
#[cfg(test)]
mod tests;

pub use client::HetznerConfig;

use super::budget::{Priority, RequestBudgets};
use super::https::segment;
use super::servers::{RouteTargets, is_same, unnamed};
use super::{RoutedApi, RoutedError, Routing};
use client::{CallError, Client, RobotServer};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_connector::TlsSetupError;
use twinsite_floating_ip::ProviderFuture;
use twinsite_model::{BootTime, NodeId, ProviderCall, ProviderCallId, WallTime};

/// Time for which a move with an unknown outcome counts as busy; the documentation states 40 to 60
/// seconds.
const UNCERTAIN_FOR: Duration = Duration::from_secs(90);
/// Time after which a sent move without a response counts as accepted. Rejections arrive sooner.
const ACCEPTED_AFTER: Duration = Duration::from_secs(1);
/// Time for which the response to a move replaces a read.
const RESPONSE_LIFETIME: Duration = Duration::from_secs(5);
/// Time for which a rejected target is not requested again. A corrected specification ends it.
const REJECTED_FOR: Duration = Duration::from_mins(20);
/// Polling interval while no change is expected.
const IDLE_INTERVAL: Duration = Duration::from_mins(5);
/// Polling interval during a move of unknown outcome.
const UNCERTAIN_INTERVAL: Duration = Duration::from_secs(10);
/// Polling interval while this node's own request is open. Such a poll sends no request.
const OPEN_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between preflight checks.
const CHECK_INTERVAL: Duration = Duration::from_mins(10);

/// Robot API client, shared by all addresses of one customer.
#[derive(Clone)]
pub struct HetznerRobot(Arc<Account>);

struct Account {
    client: Client,
    /// The customer's servers, as last listed.
    servers: Mutex<Vec<RobotServer>>,
    /// This node's last move of each address, by path. It outlives a change of the specification.
    moves: Mutex<BTreeMap<String, MoveState>>,
}

/// Progress of this node's last move. A state with an `until` expires at that time.
#[derive(Debug, Clone)]
enum MoveState {
    /// The request is open.
    Open,
    /// Robot has confirmed the route to this server.
    Routed { server: String, until: Instant },
    /// A move to this server may be in progress.
    Uncertain { server: String, until: Instant },
}

impl HetznerRobot {
    /// Creates the client without making a call.
    ///
    /// # Errors
    ///
    /// See [`TlsSetupError`].
    pub fn new(config: HetznerConfig, budgets: &RequestBudgets) -> Result<Self, TlsSetupError> {
        let client = Client::new(config, budgets)?;
        Ok(Self(Arc::new(Account {
            client,
            servers: Mutex::default(),
            moves: Mutex::default(),
        })))
    }

    /// Returns the API for one address.
    pub fn route(&self, to: RouteTargets) -> Arc<dyn RoutedApi> {
        let moved = to.prefix();
        let path = format!(
            "/failover/{}",
            segment(moved.split('/').next().unwrap_or_default())
        );
        Arc::new(Route {
            account: Arc::clone(&self.0),
            to: Arc::new(to),
            path,
            rejected: Arc::default(),
        })
    }
}

#[derive(Clone)]
struct Route {
    account: Arc<Account>,
    to: Arc<RouteTargets>,
    /// `/failover/203.0.113.7`.
    path: String,
    /// Targets that Robot has rejected, each with the error and the time of the next attempt.
    rejected: Arc<Mutex<BTreeMap<String, (String, Instant)>>>,
}

impl Route {
    fn move_state(&self) -> Option<MoveState> {
        self.account
            .moves
            .lock()
            .get(&self.path)
            .cloned()
            .filter(|state| match state {
                MoveState::Open => true,
                MoveState::Routed { until, .. } | MoveState::Uncertain { until, .. } => {
                    Instant::now() < *until
                }
            })
    }

    fn set_move_state(&self, state: Option<MoveState>) {
        let mut moves = self.account.moves.lock();
        match state {
            Some(state) => moves.insert(self.path.clone(), state),
            None => moves.remove(&self.path),
        };
    }

    /// Returns a server's identifier for this address: its main IPv4 address, or its IPv6 subnet.
    fn identifier(&self, server: &str) -> Option<String> {
        let is_ipv6 = self.to.address.is_ipv6();
        if server
            .parse::<IpAddr>()
            .ok()
            .is_none_or(|server| server.is_ipv6() == is_ipv6)
        {
            return Some(server.to_owned());
        }

        let listed = self.listed(server)?;
        if is_ipv6 {
            listed.server_ipv6_net
        } else {
            listed.server_ip
        }
    }

    fn listed(&self, server: &str) -> Option<RobotServer> {
        let is_it = |listed: &&RobotServer| {
            [&listed.server_ip, &listed.server_ipv6_net]
                .into_iter()
                .flatten()
                .any(|name| is_same(name, server))
        };
        self.account.servers.lock().iter().find(is_it).cloned()
    }

    /// Lists the servers if an identifier needs the list and it is still unknown.
    async fn ensure_identifiers(&self, priority: Priority) -> Result<(), CallError> {
        let is_missing = self
            .to
            .servers
            .iter()
            .any(|on| self.identifier(on.server.as_str()).is_none());
        if is_missing && self.account.servers.lock().is_empty() {
            self.list_servers(priority).await?;
        }
        Ok(())
    }

    async fn list_servers(&self, priority: Priority) -> Result<(), CallError> {
        let servers = self.account.client.servers(priority).await?;
        *self.account.servers.lock() = servers;
        Ok(())
    }

    fn node_on(&self, server: &str) -> Option<NodeId> {
        let is_it = |name: &str| {
            self.identifier(name)
                .is_some_and(|known| is_same(&known, server))
        };
        self.to
            .servers
            .iter()
            .find(|on| is_it(on.server.as_str()))
            .map(|on| on.node)
    }

    async fn read_routing(&self, priority: Priority) -> Result<Routing, RoutedError> {
        self.ensure_identifiers(priority).await?;
        let before = self.move_state();
        let active = self
            .account
            .client
            .active_server(&self.path, priority)
            .await?;

        let busy = match before {
            Some(MoveState::Open) => true,
            Some(MoveState::Uncertain { server, .. }) => {
                let has_arrived = active
                    .as_ref()
                    .is_some_and(|active| is_same(active, &server));
                if has_arrived {
                    self.set_move_state(None);
                }
                !has_arrived
            }
            Some(MoveState::Routed { .. }) | None => false,
        };

        Ok(Routing {
            to: active.and_then(|server| self.node_on(&server)),
            busy,
        })
    }

    async fn follow(&self) -> Result<Option<Routing>, RoutedError> {
        match self.move_state() {
            Some(MoveState::Open) => Ok(None),
            Some(MoveState::Routed { server, .. }) => {
                self.set_move_state(None);
                Ok(Some(Routing {
                    to: self.node_on(&server),
                    busy: false,
                }))
            }
            Some(MoveState::Uncertain { .. }) | None => self
                .read_routing(self.to.priority(Priority::Awaited))
                .await
                .map(Some),
        }
    }

    /// Asks Robot to route the address to the node `call.to`. Succeeds once Robot confirms that, or
    /// has the request and does not reject it promptly.
    ///
    /// No data is sent after `until`, because a late request could undo a newer move.
    async fn request_move(&self, call: &ProviderCall, until: BootTime) -> Result<(), RoutedError> {
        let target = self
            .to
            .server_of(call.to)
            .ok_or_else(|| RoutedError::Refused(unnamed(call.to)))?;

        // A failure to list the servers is `Deferred`, because the move itself has not been sent.
        let listed = self
            .ensure_identifiers(self.to.priority(Priority::Move))
            .await;
        listed.map_err(|error| RoutedError::Deferred(RoutedError::from(error).to_string()))?;
        let server = self.identifier(target.server.as_str());
        let server =
            server.ok_or_else(|| RoutedError::Deferred(self.unknown_server(target.node)))?;

        // Robot has recently rejected this target. Another attempt would only use up the rate
        // limit.
        if let Some((why, _)) = self
            .rejected
            .lock()
            .get(&server)
            .filter(|(_, until)| Instant::now() < *until)
        {
            return Err(RoutedError::Deferred(why.clone()));
        }

        // Robot locks the address during a move, and would reject a second one.
        if matches!(self.move_state(), Some(MoveState::Open)) {
            return Err(RoutedError::Deferred(
                "Hetzner has not answered the previous move yet".to_owned(),
            ));
        }

        // `send_move` replaces this state when the request ends.
        self.set_move_state(Some(MoveState::Open));
        tracing::info!(
            ip = %self.to.ip,
            errand = %call.id,
            %server,
            "calling Hetzner to move a floating IP"
        );

        // The request has its own task, because Robot's response may come long after `until`.
        let is_sent = Arc::new(AtomicBool::new(false));
        let mut request = tokio::spawn(self.clone().send_move(server, until, Arc::clone(&is_sent)));
        loop {
            tokio::select! {
                ended = &mut request => return match ended {
                    Ok(result) => result,
                    Err(error) => Err(RoutedError::Unanswered(error.to_string())),
                },
                () = sleep(ACCEPTED_AFTER) => {
                    // Rejections arrive quickly, so a sent request without a response counts as
                    // accepted. An unsent one is awaited further.
                    if is_sent.load(Ordering::Acquire) {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Sends a move and waits for its response, even if the caller has stopped waiting. Records the
    /// outcome for later reads of the routing.
    ///
    /// No data is sent after `until`. `is_sent` tells the caller that the request has left.
    async fn send_move(
        self,
        server: String,
        until: BootTime,
        is_sent: Arc<AtomicBool>,
    ) -> Result<(), RoutedError> {
        let response = self
            .account
            .client
            .move_to(
                &self.path,
                &server,
                self.to.priority(Priority::Move),
                until,
                is_sent,
            )
            .await;
        let now = Instant::now();
        let routed = MoveState::Routed {
            server: server.clone(),
            until: now + RESPONSE_LIFETIME,
        };

        let uncertain = MoveState::Uncertain {
            server: server.clone(),
            until: now + UNCERTAIN_FOR,
        };

        let (state, result) = match response {
            // Robot names the target as the address's server, so the move is complete.
            Ok(Some(active)) if is_same(&active, &server) => (Some(routed), Ok(())),
            // Robot has accepted the move, but names another server or none. Later reads must show
            // whether the address arrives.
            Ok(_) => (Some(uncertain), Ok(())),
            // The address is at the target already, which is all that the caller wants.
            Err(error) if error.code() == "FAILOVER_ALREADY_ROUTED" => (Some(routed), Ok(())),
            // Robot refuses this move, because an earlier one is in progress. Reads do not show
            // that lock, so `uncertain` makes them report the address as busy.
            Err(error) if error.code() == "FAILOVER_LOCKED" => (Some(uncertain), Err(error.into())),
            Err(error) => {
                let is_bad_target = matches!(
                    error.code(),
                    "FAILOVER_NEW_SERVER_NOT_FOUND" | "INVALID_INPUT"
                );
                let error = RoutedError::from(error);
                // A retry would fail too, and use up the request budget. So calls for this target
                // are deferred for a while.
                if is_bad_target {
                    self.rejected
                        .lock()
                        .insert(server, (error.to_string(), now + REJECTED_FOR));
                }

                // Only a request without a definite answer is retryable, and Robot may have
                // executed it. After any other error no move runs, so the state is cleared.
                let may_have_moved = error.retryable();
                (may_have_moved.then_some(uncertain), Err(error))
            }
        };
        self.set_move_state(state);
        result.inspect_err(|error| tracing::warn!(ip = %self.to.ip, %error, "Hetzner move failed"))
    }

    fn unknown_server(&self, node: NodeId) -> String {
        let kind = if self.to.address.is_ipv6() {
            "an IPv6 subnet"
        } else {
            "an IPv4 address"
        };
        self.to.server_of(node).map_or_else(
            || unnamed(node),
            |on| {
                format!(
                    "Hetzner lists no server `{}` with {kind}: set `provider_server` of node {} \
                     to its server's main address",
                    on.server, on.name
                )
            },
        )
    }

    async fn findings(&self) -> Option<Vec<String>> {
        let is_listed = match self.list_servers(Priority::Routine).await {
            Ok(()) => true,
            // A user may have the right to move addresses without the right to list servers.
            Err(CallError::Status { status, .. }) if matches!(status.as_u16(), 403 | 404) => false,
            Err(error) => match RoutedError::from(error) {
                RoutedError::Deferred(_) => return None,
                error => return Some(vec![error.to_string()]),
            },
        };

        let is_wrong = |name: &str| {
            name.parse::<IpAddr>().is_err()
                || self.identifier(name).is_none()
                || (is_listed && self.listed(name).is_none())
        };
        let wrong = self
            .to
            .servers
            .iter()
            .filter(|on| on.is_candidate && is_wrong(on.server.as_str()));
        Some(wrong.map(|on| self.unknown_server(on.node)).collect())
    }
}

impl RoutedApi for Route {
    fn routing(&self) -> ProviderFuture<'_, Result<Routing, RoutedError>> {
        Box::pin(self.read_routing(self.to.priority(Priority::Routine)))
    }

    fn follow_move(
        &self,
        _after: ProviderCallId,
    ) -> ProviderFuture<'_, Result<Option<Routing>, RoutedError>> {
        Box::pin(self.follow())
    }

    fn route<'a>(
        &'a self,
        call: &'a ProviderCall,
        until: BootTime,
    ) -> ProviderFuture<'a, Result<(), RoutedError>> {
        Box::pin(self.request_move(call, until))
    }

    fn poll_interval(&self, awaited: bool) -> Duration {
        match self.move_state() {
            _ if !awaited => IDLE_INTERVAL,
            Some(MoveState::Open | MoveState::Routed { .. }) => OPEN_INTERVAL,
            Some(MoveState::Uncertain { .. }) | None => UNCERTAIN_INTERVAL,
        }
    }

    fn check_interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        self.account.client.password.modified()
    }

    fn preflight_check(&self) -> ProviderFuture<'_, Option<Vec<String>>> {
        Box::pin(self.findings())
    }
}
