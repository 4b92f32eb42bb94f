//! Routes an address through a program that the operator supplies. `docs/guides/providers.md`
//! describes its requests and responses.
//!
//! Each request starts the program in a new process group. The whole group is killed on a timeout,
//! on too much output, or when the caller cancels.
//!
//! `until` is the deadline of a provider call, counted from the host's boot. The cluster may order
//! another move after that time, and a late request could undo that move.

mod group;
mod records;

use super::pending_call::PendingCall;
use super::servers::{RouteTargets, unnamed};
use super::{RoutedApi, RoutedError, Routing};
use group::{RunError, run};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use twinsite_floating_ip::ProviderFuture;
use twinsite_floating_ip::boot_now;
use twinsite_model::{BootTime, ProviderCall};

/// Version of the request and response format.
const VERSION: u32 = 1;
/// Time in which an accepted move may take effect. A repeated call might start it again.
const ROUTED_TIMEOUT: Duration = Duration::from_secs(90);

/// Configuration of the program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecConfig {
    pub program: PathBuf,
    /// Its command-line arguments.
    pub arguments: Vec<String>,
    /// Timeout for a response. A move is also limited by the deadline of its provider call.
    pub timeout: Duration,
}

/// Client for one program, shared by all addresses that it routes.
#[derive(Debug, Clone)]
pub struct ExecClient(Arc<ExecConfig>);

impl ExecClient {
    /// Creates the client without starting the program.
    pub fn new(config: ExecConfig) -> Self {
        Self(Arc::new(config))
    }

    /// Returns the API for one address.
    pub fn route(&self, to: RouteTargets) -> Arc<dyn RoutedApi> {
        Arc::new(Route {
            config: Arc::clone(&self.0),
            to,
            accepted: PendingCall::default(),
        })
    }

    /// Adds or removes values of TXT records, given as name and value. A removal continues after an
    /// error.
    pub async fn set_txt(&self, records: &[(&str, &str)], is_present: bool) -> Result<(), String> {
        let mut result = Ok(());
        for (name, value) in records {
            result = result.and(self.set_txt_value(name, value, is_present).await);
            if is_present && result.is_err() {
                break;
            }
        }
        result
    }

    /// Asks the program to add or remove one value of a TXT record. Exit code 0 means success.
    async fn set_txt_value(&self, name: &str, value: &str, is_present: bool) -> Result<(), String> {
        let action = if is_present { "add" } else { "remove" };
        let request = serde_json::json!({
            "version": VERSION,
            "action": action,
            "name": name,
            "value": value,
        });
        let ExecConfig {
            program,
            arguments,
            timeout,
        } = &*self.0;

        match run(
            program,
            arguments,
            format!("{request}\n").into_bytes(),
            *timeout,
            None,
        )
        .await
        {
            Ok(_) => Ok(()),
            Err(RunError::NotStarted(why) | RunError::Failed(why)) => Err(format!(
                "the TXT record `{name}` cannot be changed: {}: {why}",
                program.display()
            )),
        }
    }
}

/// The request to the program, sent as one line of JSON.
#[derive(Serialize)]
struct ExecRequest<'a> {
    version: u32,
    action: &'static str,
    floating_ip: &'a str,
    address: String,
    /// The prefix to move: the address alone, or its block.
    moved: String,
    servers: Vec<ServerEntry<'a>>,
    /// The target server, for `route`.
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<ServerEntry<'a>>,
    /// ID of the provider call, never reused, for `route`.
    #[serde(skip_serializing_if = "Option::is_none")]
    errand: Option<u64>,
    /// The owner's fencing token, for `route`. The token grows with each change of owner, so the
    /// program can recognise an outdated request.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    /// Time after which the program is killed. It must make no changes after that.
    within_ms: u64,
}

#[derive(Serialize)]
struct ServerEntry<'a> {
    node: &'a str,
    server: &'a str,
}

/// The response to any action.
#[derive(Deserialize)]
struct ExecResponse {
    version: u32,
    /// For `routing`.
    #[serde(default)]
    routed_to: Option<String>,
    #[serde(default)]
    busy: bool,
    /// For `route`: the reason for a rejection that left the routing unchanged.
    #[serde(default)]
    refused: Option<String>,
    /// For `route`: the move is done or in progress.
    #[serde(default)]
    accepted: bool,
    /// For `check`.
    #[serde(default)]
    findings: Vec<String>,
}

struct Route {
    config: Arc<ExecConfig>,
    to: RouteTargets,
    /// The last move that the program accepted, until the address arrives or `ROUTED_TIMEOUT` ends.
    /// No data from the response is kept.
    accepted: PendingCall<()>,
}

impl Route {
    fn request(&self, action: &'static str, timeout: Duration) -> ExecRequest<'_> {
        let servers = self.to.servers.iter();
        ExecRequest {
            version: VERSION,
            action,
            floating_ip: self.to.ip.as_str(),
            address: self.to.address.to_string(),
            moved: self.to.prefix(),
            servers: servers
                .map(|on| ServerEntry {
                    node: on.name.as_str(),
                    server: on.server.as_str(),
                })
                .collect(),
            to: None,
            errand: None,
            token: None,
            within_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Runs the program with one request, and parses its response. A failure before its start is
    /// `Refused`. A later one is `Unanswered`, because the program may have changed the route. The
    /// program is not started after `until`, and is killed after the request's `within_ms`.
    /// Only a move has an `until`.
    async fn call(
        &self,
        request: &ExecRequest<'_>,
        until: Option<BootTime>,
    ) -> Result<ExecResponse, RoutedError> {
        let program = self.config.program.display();
        let with_program = |why: &str| format!("{program}: {why}");
        let mut line = serde_json::to_vec(request)
            .map_err(|error| RoutedError::Refused(with_program(&error.to_string())))?;
        line.push(b'\n');

        let timeout = Duration::from_millis(request.within_ms);
        let output = match run(
            &self.config.program,
            &self.config.arguments,
            line,
            timeout,
            until,
        )
        .await
        {
            Ok(output) => output,
            Err(RunError::NotStarted(why)) => return Err(RoutedError::Refused(with_program(&why))),
            Err(RunError::Failed(why)) => return Err(RoutedError::Unanswered(with_program(&why))),
        };

        let response: ExecResponse = serde_json::from_slice(&output).map_err(|error| {
            RoutedError::Unanswered(with_program(&format!("invalid response: {error}")))
        })?;
        if response.version != VERSION {
            let why = format!(
                "the response has protocol version {}, but twinsite uses version {VERSION}",
                response.version
            );
            return Err(RoutedError::Unanswered(with_program(&why)));
        }

        Ok(response)
    }

    async fn read_routing(&self) -> Result<Routing, RoutedError> {
        let response = self
            .call(&self.request("routing", self.config.timeout), None)
            .await?;
        let to = response
            .routed_to
            .and_then(|server| self.to.node_on(&server));
        let is_moving = self.accepted.call().is_some_and(|call| to != Some(call.to));
        if !is_moving {
            self.accepted.clear();
        }

        Ok(Routing {
            to,
            busy: response.busy || is_moving,
        })
    }

    /// Asks the program to route the address to the node `call.to`, no later than `until`. `Ok`
    /// means that the move is done or in progress.
    async fn request_move(&self, call: &ProviderCall, until: BootTime) -> Result<(), RoutedError> {
        let target = self.to.server_of(call.to);
        let target = target.ok_or_else(|| RoutedError::Refused(unnamed(call.to)))?;
        let timeout = until.since(boot_now()).min(self.config.timeout);
        let request = ExecRequest {
            to: Some(ServerEntry {
                node: target.name.as_str(),
                server: target.server.as_str(),
            }),
            errand: Some(call.id.0),
            token: Some(call.token.to_string()),
            ..self.request("route", timeout)
        };

        tracing::info!(
            ip = %self.to.ip,
            errand = %call.id,
            server = %target.server,
            program = %self.config.program.display(),
            "calling the program to move a floating IP"
        );

        let response = self.call(&request, Some(until)).await?;
        match (response.refused, response.accepted) {
            (Some(why), _) => Err(RoutedError::Refused(format!(
                "{}: {why}",
                self.config.program.display()
            ))),
            (None, true) => {
                // `read_routing` now reports the routing as busy, until the address arrives or this
                // timeout ends.
                self.accepted.begin(call.to, (), ROUTED_TIMEOUT);
                Ok(())
            }
            // The program has run and states no outcome, so the route may have changed.
            (None, false) => {
                let why = "the response contains neither `accepted` nor `refused`";
                Err(RoutedError::Unanswered(format!(
                    "{}: {why}",
                    self.config.program.display()
                )))
            }
        }
    }

    async fn findings(&self) -> Vec<String> {
        match self
            .call(&self.request("check", self.config.timeout), None)
            .await
        {
            Ok(response) => response.findings.into_iter().take(8).collect(),
            Err(error) => vec![error.into_cause()],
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

    fn preflight_check(&self) -> ProviderFuture<'_, Option<Vec<String>>> {
        Box::pin(async { Some(self.findings().await) })
    }
}

#[cfg(test)]
mod hetzner_cloud_tests;
#[cfg(test)]
mod tests;
