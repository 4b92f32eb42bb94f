//! Single calls to a JSON API with a bearer token. Cloudflare and Hetzner's cloud have such APIs.

use super::ChangeLimits;
use crate::budget::{Budget, Priority};
use crate::https::{HttpsClient, HttpsError, ProviderEndpoint, SendOptions, secret_header};
use crate::{RoutedError, SecretFile};
use http::{Method, Request, StatusCode, header};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;
use twinsite_connector::TlsSetupError;
use twinsite_floating_ip::boot_now;
use twinsite_model::{BootTime, WallTime};

/// Timeout of a read. It leaves half of a default provider call for the change.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Upper limit for `Retry-After`.
const RATE_LIMIT_PAUSE_MAX: Duration = Duration::from_mins(5);
/// Length of a service's error message that is kept, in characters.
const MESSAGE_LENGTH_MAX: usize = 200;

/// Endpoint and token of an API.
#[derive(Debug, Clone)]
pub struct TokenConfig {
    pub endpoint: ProviderEndpoint,
    /// A PEM file with the trusted CA certificates; `None` for the system's.
    pub authorities: Option<PathBuf>,
    pub token: SecretFile,
}

/// The properties in which the services differ.
pub(super) struct Dialect {
    pub(super) name: &'static str,
    /// JSON pointer to the object with `code` and `message` in an error response.
    pub(super) error_pointer: &'static str,
    /// The remedy if the token is rejected.
    pub(super) token_remedy: &'static str,
    /// Pause after a rate limit response without `Retry-After`.
    pub(super) rate_limit_pause: Duration,
}

/// Why a call failed.
#[derive(Debug)]
pub(super) struct CallError {
    /// The status, if the service has responded.
    status: Option<StatusCode>,
    error: RoutedError,
}

impl CallError {
    pub(super) fn is_not_found(&self) -> bool {
        self.status == Some(StatusCode::NOT_FOUND)
    }

    /// Whether the service has rejected the request for another reason than its rate limit.
    pub(super) fn is_rejection(&self) -> bool {
        self.status.is_some() && matches!(self.error, RoutedError::Refused(_))
    }
}

impl From<HttpsError> for CallError {
    fn from(error: HttpsError) -> Self {
        Self {
            status: None,
            error: error.into(),
        }
    }
}

impl From<CallError> for RoutedError {
    fn from(error: CallError) -> Self {
        error.error
    }
}

pub(super) struct TokenApi {
    https: HttpsClient,
    token: SecretFile,
    budget: Budget,
    dialect: Dialect,
}

impl TokenApi {
    pub(super) fn new(
        config: TokenConfig,
        budget: Budget,
        dialect: Dialect,
    ) -> Result<Self, TlsSetupError> {
        Ok(Self {
            https: HttpsClient::new(config.endpoint, config.authorities.as_deref())?,
            token: config.token,
            budget,
            dialect,
        })
    }

    pub(super) fn credentials_modified(&self) -> Option<WallTime> {
        self.token.modified()
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        priority: Priority,
    ) -> Result<T, CallError> {
        self.call(Method::GET, path, None, priority, None).await
    }

    /// Sends a change once, and never after its deadline.
    pub(super) async fn change<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        limits: ChangeLimits,
    ) -> Result<T, CallError> {
        let ChangeLimits { priority, until } = limits;
        self.call(method, path, body, priority, Some(until)).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        priority: Priority,
        until: Option<BootTime>,
    ) -> Result<T, CallError> {
        let token = self.token.read().await.map_err(HttpsError::NotSent)?;
        let authorization = secret_header(&format!("Bearer {token}"))?;
        let mut request = Request::builder()
            .method(method)
            .header(header::AUTHORIZATION, authorization);
        if body.is_some() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }

        let timeout = until.map_or(READ_TIMEOUT, |until| until.since(boot_now()));
        let options = SendOptions {
            until,
            ..SendOptions::within(timeout).counted(&self.budget, priority)
        };
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let response = self.https.send(request, path, body, options).await?;

        let status = response.status;
        let error = if status.is_success() {
            match serde_json::from_slice(&response.body) {
                Ok(value) => return Ok(value),
                Err(error) => {
                    let service = self.dialect.name;
                    RoutedError::Unanswered(format!("invalid response from {service}: {error}"))
                }
            }
        } else if status == StatusCode::TOO_MANY_REQUESTS {
            self.pause(&response.headers);
            RoutedError::Deferred(self.describe(status, &response.body))
        } else if status.is_client_error() {
            RoutedError::Refused(self.describe(status, &response.body))
        } else {
            RoutedError::Unanswered(self.describe(status, &response.body))
        };

        Err(CallError {
            status: Some(status),
            error,
        })
    }

    /// Stops the requests of all nodes, after the service has reported its rate limit.
    fn pause(&self, headers: &http::HeaderMap) {
        let seconds = headers.get(header::RETRY_AFTER);
        let seconds = seconds.and_then(|value| value.to_str().ok()?.parse().ok());
        let pause = seconds.map_or(self.dialect.rate_limit_pause, Duration::from_secs);
        self.budget.pause(pause.min(RATE_LIMIT_PAUSE_MAX));
    }

    /// Describes an error response in one line.
    fn describe(&self, status: StatusCode, body: &[u8]) -> String {
        let mut line = format!("{} answers {}", self.dialect.name, status.as_u16());

        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let error = body.pointer(self.dialect.error_pointer);
        for part in error.iter().flat_map(|it| [&it["code"], &it["message"]]) {
            let text = match part {
                Value::String(text) => text.clone(),
                Value::Number(number) => number.to_string(),
                _ => continue,
            };
            line.push_str(", ");
            line.extend(
                text.chars()
                    .filter(|c| !c.is_control())
                    .take(MESSAGE_LENGTH_MAX),
            );
        }

        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            line = format!("{line}; {}", self.dialect.token_remedy);
        }
        line
    }
}
