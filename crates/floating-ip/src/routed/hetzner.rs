//! Hetzner failover addresses of dedicated servers, through the Robot API
//! (`https://robot.hetzner.com/doc/webservice/en.html`, section "Failover").
//!
//! A move call returns only when the address is routed, which takes up to a minute. Meanwhile the address is
//! locked, and the API does not expose the lock. A call that was sent, or hit the lock, therefore counts as
//! busy for that long. The rate limit is about a hundred reads an hour for all hosts together. Polling is
//! slow, and speeds up only briefly while a change is expected.

use super::https::{HttpResponse, HttpsClient, HttpsError, ProviderEndpoint, secret_header, segment};
use super::pending_call::PendingCall;
use super::secret::SecretFile;
use super::servers::{RouteTargets, is_same, unnamed};
use super::{RoutedApi, RoutedError, Routing};
use crate::clock::boot_now;
use crate::provider::ProviderFuture;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{Method, Request, StatusCode, header};
use serde::Deserialize;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use twinsite_connector::TlsSetupError;
use twinsite_model::{BootTime, ProviderCall};

/// Time allowed for a move; the documentation states 40 to 60 seconds.
const ROUTED_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout of one read.
const READ_TIMEOUT: Duration = Duration::from_secs(8);
/// Polling interval while no change is expected.
const SELDOM: Duration = Duration::from_mins(5);
/// Polling interval while a change is expected, within the hourly budget.
const OFTEN: Duration = Duration::from_secs(10);
/// Number of reads per hour up to which the short interval is used.
const OFTEN_MAX: usize = 16;
const HOUR: Duration = Duration::from_hours(1);

/// Endpoint and credentials of the Robot API.
#[derive(Debug, Clone)]
pub struct HetznerConfig {
    /// The API: `https://robot-ws.your-server.de`.
    pub endpoint: ProviderEndpoint,
    /// A PEM file with the trusted CA certificates; `None` for the system's.
    pub authorities: Option<PathBuf>,
    /// The web service user, which is not secret.
    pub user: String,
    /// The user's password.
    pub password: SecretFile,
}

/// Robot API client, shared by all addresses of one customer.
#[derive(Clone)]
pub struct HetznerRobot(Arc<Client>);

struct Client {
    https: HttpsClient,
    user: String,
    password: SecretFile,
}

impl HetznerRobot {
    /// Creates the client without making a call.
    ///
    /// # Errors
    ///
    /// See [`TlsSetupError`].
    pub fn new(config: HetznerConfig) -> Result<Self, TlsSetupError> {
        let https = HttpsClient::new(config.endpoint, config.authorities.as_deref())?;
        Ok(Self(Arc::new(Client { https, user: config.user, password: config.password })))
    }

    /// Returns the API for one address.
    pub fn route(&self, to: RouteTargets) -> Arc<dyn RoutedApi> {
        let moved = to.prefix();
        let address = moved.split('/').next().unwrap_or_default();
        let path = format!("/failover/{}", segment(address));
        let client = Arc::clone(&self.0);
        Arc::new(Route { client, to, path, settling: PendingCall::default(), read_times: Mutex::default() })
    }
}

#[derive(Deserialize)]
struct FailoverResponse {
    failover: Failover,
}

#[derive(Deserialize)]
struct Failover {
    active_server_ip: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    error: Error,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Error {
    code: String,
    message: String,
}

/// Why a call failed.
enum CallError {
    NoAnswer(HttpsError),
    Said { status: StatusCode, error: Error },
    NotUnderstood(String),
}

impl CallError {
    fn code(&self) -> &str {
        if let Self::Said { error, .. } = self { &error.code } else { "" }
    }
}

impl From<CallError> for RoutedError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::NoAnswer(why @ HttpsError::NotSent(_)) => Self::Refused(why.to_string()),
            CallError::NoAnswer(why @ HttpsError::Lost(_)) => Self::Unanswered(why.to_string()),
            CallError::NotUnderstood(why) => {
                Self::Unanswered(format!("invalid response from Hetzner: {why}"))
            }
            CallError::Said { status, error } => {
                let remedy = match (status, &*error.code) {
                    (StatusCode::UNAUTHORIZED, _) => {
                        "; check that the user and password are those of the web service"
                    }
                    (_, "RATE_LIMIT_EXCEEDED") => "; the hosts of this user together exceed the rate limit",
                    (_, "FAILOVER_NEW_SERVER_NOT_FOUND") => {
                        "; set `server` of the node to the server's main address"
                    }
                    (StatusCode::NOT_FOUND, _) => "; check that it is a failover address of this customer",
                    _ => "",
                };
                let (status, code) = (status.as_u16(), if error.code.is_empty() { "" } else { ", " });
                let message =
                    format!("Hetzner answers {status}{code}{}, {}{remedy}", error.code, error.message);
                if (400..500).contains(&status) { Self::Refused(message) } else { Self::Unanswered(message) }
            }
        }
    }
}

struct Route {
    client: Arc<Client>,
    to: RouteTargets,
    /// `/failover/203.0.113.7`.
    path: String,
    settling: PendingCall<()>,
    /// Times of the reads within the last hour.
    read_times: Mutex<VecDeque<Instant>>,
}

impl Route {
    async fn call(
        &self,
        method: Method,
        form: String,
        timeout: Duration,
        until: Option<BootTime>,
    ) -> Result<Failover, CallError> {
        let password =
            self.client.password.read().await.map_err(|why| CallError::NoAnswer(HttpsError::NotSent(why)))?;
        let login = BASE64_STANDARD.encode(format!("{}:{password}", self.client.user));
        let login = secret_header(&format!("Basic {login}")).map_err(CallError::NoAnswer)?;
        let mut request = Request::builder().method(method).header(header::AUTHORIZATION, login);
        if !form.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let answer = self.client.https.send(request, &self.path, form, timeout, until).await;
        let HttpResponse { status, body, .. } = answer.map_err(CallError::NoAnswer)?;
        if !status.is_success() {
            let ErrorBody { error } = serde_json::from_slice(&body).unwrap_or_default();
            return Err(CallError::Said { status, error });
        }
        let response: FailoverResponse =
            serde_json::from_slice(&body).map_err(|error| CallError::NotUnderstood(error.to_string()))?;
        Ok(response.failover)
    }

    async fn read_routing(&self) -> Result<Routing, RoutedError> {
        self.record_read();
        let seen = self.call(Method::GET, String::new(), READ_TIMEOUT, None).await?;
        let to = seen.active_server_ip.and_then(|server| self.to.node_on(&server));
        let busy = self.settling.call().is_some_and(|call| to != Some(call.to));
        if !busy {
            self.settling.clear();
        }
        Ok(Routing { to, busy })
    }

    fn record_read(&self) {
        let mut read_times = self.read_times.lock().unwrap_or_else(PoisonError::into_inner);
        read_times.retain(|at| at.elapsed() < HOUR);
        read_times.push_back(Instant::now());
    }

    async fn request_move(&self, call: &ProviderCall, until: BootTime) -> Result<(), RoutedError> {
        let target = self.to.server_of(call.to);
        let target = &target.ok_or_else(|| RoutedError::Refused(unnamed(call.to)))?.server;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("active_server_ip", target.as_str())
            .finish();
        // Record the call before sending, because the caller gives up long before the response arrives.
        self.settling.begin(call.to, (), ROUTED_TIMEOUT);
        tracing::info!(ip = %self.to.ip, errand = %call.id, server = %target, "calling Hetzner to move a floating IP");
        let called = self.call(Method::POST, form, until.since(boot_now()), Some(until)).await;
        match called {
            Ok(routed)
                if routed
                    .active_server_ip
                    .as_ref()
                    .is_some_and(|server| is_same(server, target.as_str())) =>
            {
                self.settling.clear();
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(error) if error.code() == "FAILOVER_ALREADY_ROUTED" => {
                self.settling.clear();
                Ok(())
            }
            // Another call is in progress, perhaps an earlier one from this node.
            Err(error) if error.code() == "FAILOVER_LOCKED" => Err(error.into()),
            Err(error) => {
                let error = RoutedError::from(error);
                if matches!(error, RoutedError::Refused(_)) {
                    self.settling.clear();
                }
                Err(error)
            }
        }
    }
}

impl RoutedApi for Route {
    fn routing(&self) -> ProviderFuture<'_, Result<Routing, RoutedError>> {
        Box::pin(self.read_routing())
    }

    fn route<'a>(
        &'a self,
        call: &'a ProviderCall,
        until: BootTime,
    ) -> ProviderFuture<'a, Result<(), RoutedError>> {
        Box::pin(self.request_move(call, until))
    }

    fn poll_interval(&self, awaited: bool) -> Duration {
        let read_times = self.read_times.lock().unwrap_or_else(PoisonError::into_inner);
        let lately = read_times.iter().filter(|at| at.elapsed() < HOUR).count();
        if awaited && lately < OFTEN_MAX { OFTEN } else { SELDOM }
    }

    fn preflight_check(&self) -> ProviderFuture<'_, Vec<String>> {
        let no_address =
            self.to.servers.iter().filter(|server| server.server.as_str().parse::<IpAddr>().is_err());
        let findings = no_address.map(|server| {
            format!(
                "Hetzner identifies servers by their main address, but `server` of node {} is `{}`: use the address",
                server.name, server.server
            )
        });
        Box::pin(std::future::ready(findings.collect()))
    }
}

#[cfg(test)]
mod tests;
