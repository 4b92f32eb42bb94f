//! Single calls to the Robot API, Hetzner's interface for dedicated servers.

use super::login::{LoginHistory, LoginHold, PasswordVersion};
use crate::budget::{Budget, Priority, RequestBudgets};
use crate::https::{
    HttpResponse, HttpsClient, HttpsError, ProviderEndpoint, SendOptions, secret_header,
};
use crate::{RoutedError, SecretFile};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{Method, Request, StatusCode, header};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use twinsite_connector::TlsSetupError;
use twinsite_model::BootTime;

const READ_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout of a move. Robot responds when the address is routed, usually after 40 to 60 seconds.
const MOVE_TIMEOUT: Duration = Duration::from_mins(3);
/// Window of Robot's rate limits.
const HOUR: Duration = Duration::from_hours(1);
/// Longest pause of moves after a rejection. The window slides, and waiting for all of it would
/// prolong an outage.
const MOVE_PAUSE_MAX: Duration = Duration::from_mins(5);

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

#[derive(Deserialize)]
struct FailoverResponse {
    failover: Failover,
}

#[derive(Deserialize)]
struct Failover {
    active_server_ip: Option<String>,
}

#[derive(Deserialize)]
struct ServerResponse {
    server: RobotServer,
}

/// The two identifiers of a server.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct RobotServer {
    pub(super) server_ip: Option<String>,
    pub(super) server_ipv6_net: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    error: RobotError,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RobotError {
    code: String,
    message: String,
    /// Window of an exceeded rate limit, in seconds.
    interval: Option<u64>,
}

/// Why a call failed.
pub(super) enum CallError {
    /// No complete response arrived. The inner error tells whether the request was sent.
    NoAnswer(HttpsError),
    Status {
        status: StatusCode,
        error: RobotError,
    },
    /// Robot responded with success, but the body cannot be parsed.
    NotUnderstood(String),
}

impl CallError {
    pub(super) fn code(&self) -> &str {
        if let Self::Status { error, .. } = self {
            &error.code
        } else {
            ""
        }
    }
}

const LOGIN_REMEDY: &str = "write the password of the web service user to its file; \
    if it is correct, Hetzner has blocked this host for 10 minutes: then restart the node";

impl From<CallError> for RoutedError {
    /// Classifies a failed call by whether it may have changed the route, and adds the remedy.
    fn from(error: CallError) -> Self {
        match error {
            CallError::NoAnswer(why) => why.into(),
            CallError::NotUnderstood(why) => {
                Self::Unanswered(format!("invalid response from Hetzner: {why}"))
            }
            CallError::Status { status, error } => {
                let remedy = match (status, &*error.code) {
                    (StatusCode::UNAUTHORIZED, _) => LOGIN_REMEDY,
                    (_, "RATE_LIMIT_EXCEEDED") => {
                        "check which other programs use this web service user"
                    }
                    (_, "FAILOVER_NEW_SERVER_NOT_FOUND") => {
                        "set `provider_server` of the node to the server's main address"
                    }
                    (StatusCode::NOT_FOUND, _) => {
                        "check that it is a failover address of this customer"
                    }
                    _ => "",
                };

                let parts = [status.as_str(), &error.code, &error.message];
                let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
                let separator = if remedy.is_empty() { "" } else { "; " };
                let message = format!("Hetzner answers {}{separator}{remedy}", parts.join(", "));

                // Robot has rejected the request, or states that the move failed. Any other server
                // error leaves the outcome open.
                let is_unchanged = status.is_client_error() || error.code == "FAILOVER_FAILED";
                if is_unchanged {
                    Self::Refused(message)
                } else {
                    Self::Unanswered(message)
                }
            }
        }
    }
}

pub(super) struct Client {
    https: HttpsClient,
    user: String,
    pub(super) password: SecretFile,
    logins: Mutex<LoginHistory>,
    /// Robot limits each kind of request separately.
    reads: Budget,
    moves: Budget,
    server_lists: Budget,
}

impl Client {
    pub(super) fn new(
        config: HetznerConfig,
        budgets: &RequestBudgets,
    ) -> Result<Self, TlsSetupError> {
        let budget = |kind, requests| {
            budgets.budget(
                format!("hetzner-robot {} {kind}", config.user),
                requests,
                HOUR,
            )
        };

        Ok(Self {
            reads: budget("reads", 100),
            moves: budget("moves", 50),
            server_lists: budget("server lists", 200),
            https: HttpsClient::new(config.endpoint, config.authorities.as_deref())?,
            user: config.user,
            password: config.password,
            logins: Mutex::default(),
        })
    }

    /// Returns the server to which an address is routed.
    pub(super) async fn active_server(
        &self,
        path: &str,
        priority: Priority,
    ) -> Result<Option<String>, CallError> {
        let options = SendOptions::within(READ_TIMEOUT).counted(&self.reads, priority);
        let response: FailoverResponse =
            parse(&self.call(Method::GET, path, String::new(), options).await?)?;
        Ok(response.failover.active_server_ip)
    }

    /// Returns the customer's servers.
    pub(super) async fn servers(&self, priority: Priority) -> Result<Vec<RobotServer>, CallError> {
        let options = SendOptions::within(READ_TIMEOUT).counted(&self.server_lists, priority);
        let listed: Vec<ServerResponse> = parse(
            &self
                .call(Method::GET, "/server", String::new(), options)
                .await?,
        )?;
        Ok(listed.into_iter().map(|entry| entry.server).collect())
    }

    /// Moves an address, and returns its server afterwards. No data is sent after `until`.
    pub(super) async fn move_to(
        &self,
        path: &str,
        server: &str,
        priority: Priority,
        until: BootTime,
        is_sent: Arc<AtomicBool>,
    ) -> Result<Option<String>, CallError> {
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("active_server_ip", server)
            .finish();
        let options = SendOptions {
            until: Some(until),
            is_sent,
            ..SendOptions::within(MOVE_TIMEOUT)
        };

        let response = self
            .call(
                Method::POST,
                path,
                form,
                options.counted(&self.moves, priority),
            )
            .await?;
        Ok(parse::<FailoverResponse>(&response)?
            .failover
            .active_server_ip)
    }

    /// Sends one authenticated request, and records a failed login or a reached rate limit. A POST
    /// is a move, with `form` as its URL-encoded body. Any status other than 2xx is an error.
    async fn call(
        &self,
        method: Method,
        path: &str,
        form: String,
        options: SendOptions<'_>,
    ) -> Result<HttpResponse, CallError> {
        let not_sent = |why| CallError::NoAnswer(HttpsError::NotSent(why));
        // The file is read for each request, so that a new password needs no restart.
        let password = self.password.read().await.map_err(not_sent)?;

        // The login history identifies a password by its hash and its file's time. A rewritten file
        // therefore allows a new attempt, even with the same password.
        let digest = digest(&SHA256, password.as_bytes()).as_ref().to_vec();
        let version = PasswordVersion {
            digest,
            modified: self.password.modified(),
        };

        // Hetzner blocks a host after three failed logins, so `admit` holds back a rejected
        // password.
        let mut logins = self.logins.lock().await;
        let has_worked_before = logins
            .admit(&version, Instant::now())
            .map_err(|hold| not_sent(describe(hold)))?;

        // The first read with a new password keeps the lock, so that a wrong password is sent only
        // once. A move does not keep it, because its response may take minutes.
        let is_move = method == Method::POST;
        let first_login_lock = (!has_worked_before && !is_move).then_some(logins);

        let login = BASE64_STANDARD.encode(format!("{}:{password}", self.user));
        let login = secret_header(&format!("Basic {login}")).map_err(CallError::NoAnswer)?;
        let mut request = Request::builder()
            .method(method)
            .header(header::AUTHORIZATION, login);
        if is_move {
            request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }

        let budget = options.budget;
        let response = self
            .https
            .send(request, path, form, options)
            .await
            .map_err(CallError::NoAnswer)?;
        let status = response.status;

        // A server error says nothing about the password. Of the other statuses, only 401 counts as
        // a failed login.
        if !status.is_server_error() {
            let mut logins = match first_login_lock {
                Some(logins) => logins,
                None => self.logins.lock().await,
            };
            logins.record(version, status != StatusCode::UNAUTHORIZED, Instant::now());
        }
        if status.is_success() {
            return Ok(response);
        }

        let ErrorBody { error } = serde_json::from_slice(&response.body).unwrap_or_default();
        if error.code == "RATE_LIMIT_EXCEEDED"
            && let Some((budget, _)) = budget
        {
            // The budget defers requests of this kind for one window of the rate limit, but for at
            // most `pause_max`.
            let window = error.interval.map_or(HOUR, Duration::from_secs);
            let pause_max = if is_move { MOVE_PAUSE_MAX } else { HOUR };
            budget.pause(window.min(pause_max));
        }
        Err(CallError::Status { status, error })
    }
}

fn describe(hold: LoginHold) -> String {
    match hold {
        LoginHold::Rejected => format!("Hetzner has rejected this password; {LOGIN_REMEDY}"),
        LoginHold::Wait(rest) => {
            format!(
                "the new password is tried in {} s, because a third failed login would block \
                 this host",
                rest.as_secs()
            )
        }
    }
}

fn parse<T: DeserializeOwned>(response: &HttpResponse) -> Result<T, CallError> {
    serde_json::from_slice(&response.body)
        .map_err(|error| CallError::NotUnderstood(error.to_string()))
}
