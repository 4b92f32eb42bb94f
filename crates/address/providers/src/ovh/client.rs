//! Single calls to OVH's API.
//!
//! An application signs each request with the time of OVH's clock and a consumer key. A service
//! account sends an access token. The client caches the clock and the access token, until OVH
//! rejects them.

use super::api_types::{AccessToken, ErrorBody};
use super::credential::{Credential, NeededRight, findings};
use super::signature::{ServerClockOffset, sign};
use crate::budget::{Budget, Priority, RequestBudgets, wall_now};
use crate::https::{
    HttpResponse, HttpsClient, HttpsError, ProviderEndpoint, SendOptions, secret_header,
};
use crate::{RoutedError, SecretFile};
use http::{Method, Request, StatusCode, header};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_connector::TlsSetupError;
use twinsite_floating_ip::boot_now;
use twinsite_model::{BootTime, WallTime};

/// Number of requests per minute that OVH's maintainers call safe for one consumer key. The real
/// limit is not published.
const REQUESTS_PER_MINUTE: u32 = 60;
/// Timeout of a read, including retries. One attempt may take half of it. A background change has
/// the whole time for each attempt.
const READ_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout of a preflight check, including retries. No move waits for the check, and OVH computes
/// some of its responses slowly.
const CHECK_TIMEOUT: Duration = Duration::from_secs(50);
/// Number of attempts of one read. Each counts against the rate limit.
const ATTEMPTS_MAX: u32 = 3;
/// Delay before the first retry. It doubles for each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// Pause after a rate limit response without `Retry-After`.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(20);
/// Upper limit for `Retry-After`.
const RATE_LIMIT_PAUSE_MAX: Duration = Duration::from_mins(15);
/// Longest wait of a background request for the budget. It outlasts the longest pause.
const BUDGET_TIMEOUT: Duration = Duration::from_mins(17);
/// Interval between two checks of the budget during that wait.
const BUDGET_INTERVAL: Duration = Duration::from_millis(250);
/// A token is discarded this long before it expires.
const TOKEN_EXPIRY_MARGIN: Duration = Duration::from_mins(1);

/// Endpoint and credentials of OVH's API.
#[derive(Debug, Clone)]
pub struct OvhClientConfig {
    /// The API: `https://eu.api.ovh.com/1.0` for customers in Europe.
    pub endpoint: ProviderEndpoint,
    /// A PEM file with the trusted CA certificates; `None` for the system's.
    pub authorities: Option<PathBuf>,
    /// The credentials.
    pub login: OvhLogin,
}

/// Credentials for OVH's API.
#[derive(Debug, Clone)]
pub enum OvhLogin {
    /// An application with a customer's consumer key.
    Application {
        /// The application key, which is not secret.
        key: String,
        /// The application's secret.
        secret: SecretFile,
        /// The consumer key.
        consumer: SecretFile,
    },
    /// A service account, using `OAuth2`.
    ServiceAccount {
        /// The client ID, which is not secret.
        id: String,
        /// The client secret.
        secret: SecretFile,
        /// The token endpoint: `https://www.ovh.com/auth/oauth2/token`.
        tokens: ProviderEndpoint,
    },
}

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CallError {
    NoAnswer(HttpsError),
    /// OVH responded with an error status.
    Status {
        status: StatusCode,
        error_body: ErrorBody,
        /// The query ID, which OVH's support asks for.
        query: String,
    },
    /// OVH responded with success, but the body cannot be parsed.
    NotUnderstood {
        why: String,
        query: String,
    },
}

impl CallError {
    pub(super) fn is_not_found(&self) -> bool {
        matches!(
            self,
            Self::Status {
                status: StatusCode::NOT_FOUND,
                ..
            }
        )
    }

    pub(super) const fn is_deferred(&self) -> bool {
        matches!(self, Self::NoAnswer(HttpsError::Deferred(_)))
    }

    pub(super) fn code(&self) -> &str {
        if let Self::Status { error_body, .. } = self {
            error_body.code()
        } else {
            ""
        }
    }

    /// Whether a plain retry may succeed.
    fn is_transient(&self) -> bool {
        match self {
            Self::NoAnswer(_) | Self::NotUnderstood { .. } => !self.is_deferred(),
            Self::Status { status, .. } => status.is_server_error(),
        }
    }

    fn is_rate_limit(&self) -> bool {
        matches!(
            self,
            Self::Status {
                status: StatusCode::TOO_MANY_REQUESTS,
                ..
            }
        )
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoAnswer(why) => why.fmt(f),
            Self::Status {
                status,
                error_body,
                query,
            } => {
                write!(f, "OVH answers {}", status.as_u16())?;
                for part in [Some(error_body.code()), error_body.message.as_deref()]
                    .into_iter()
                    .flatten()
                {
                    if !part.is_empty() {
                        write!(f, ", {}", part.trim())?;
                    }
                }

                write!(f, " (query {query})")?;
                error_body
                    .remedy()
                    .map_or(Ok(()), |remedy| write!(f, "; {remedy}"))
            }
            Self::NotUnderstood { why, query } => {
                write!(f, "invalid response from OVH: {why} (query {query})")
            }
        }
    }
}

impl From<HttpsError> for CallError {
    fn from(why: HttpsError) -> Self {
        Self::NoAnswer(why)
    }
}

/// Classifies a failed call by whether it may have taken effect.
impl From<CallError> for RoutedError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::NoAnswer(why) => why.into(),
            CallError::Status { status, .. } if status.is_client_error() => {
                Self::Refused(error.to_string())
            }
            CallError::Status { .. } | CallError::NotUnderstood { .. } => {
                Self::Unanswered(error.to_string())
            }
        }
    }
}

/// A bearer token, and the time at which it is discarded.
#[derive(Clone)]
struct Bearer {
    token: String,
    until: Instant,
}

pub(super) struct Client {
    https: HttpsClient,
    login: OvhLogin,
    /// OVH's clock, once fetched.
    time: Mutex<Option<ServerClockOffset>>,
    bearer: Mutex<Option<Bearer>>,
    budget: Budget,
}

impl Client {
    pub(super) fn new(
        config: OvhClientConfig,
        budgets: &RequestBudgets,
    ) -> Result<Self, TlsSetupError> {
        // A consumer key is secret, so all keys of one application share a budget.
        let (OvhLogin::Application { key: account, .. }
        | OvhLogin::ServiceAccount { id: account, .. }) = &config.login;
        Ok(Self {
            budget: budgets.budget(
                format!("ovh {account}"),
                REQUESTS_PER_MINUTE,
                Duration::from_mins(1),
            ),
            https: HttpsClient::new(config.endpoint, config.authorities.as_deref())?,
            login: config.login,
            time: Mutex::default(),
            bearer: Mutex::default(),
        })
    }

    /// Returns OVH's time of day, or this host's if OVH's is unknown, in seconds since 1970.
    pub(super) fn now(&self) -> u64 {
        self.time
            .lock()
            .map_or_else(|| wall_now().0 / 1_000, ServerClockOffset::now)
    }

    /// Returns the time of the last change of a secret file.
    pub(super) fn credentials_modified(&self) -> Option<WallTime> {
        match &self.login {
            OvhLogin::Application {
                secret, consumer, ..
            } => secret.modified().max(consumer.modified()),
            OvhLogin::ServiceAccount { secret, .. } => secret.modified(),
        }
    }

    /// Sends a GET request, and retries transient failures.
    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        path: &str,
        priority: Priority,
    ) -> Result<T, CallError> {
        let (response, query) = self.get(path, priority, READ_TIMEOUT).await?;
        parse_body(&response, query).map(|(value, _)| value)
    }

    /// Like [`Self::read`], for a preflight check.
    pub(super) async fn check<T: DeserializeOwned>(
        &self,
        path: &str,
        priority: Priority,
    ) -> Result<T, CallError> {
        let (response, query) = self.get(path, priority, CHECK_TIMEOUT).await?;
        parse_body(&response, query).map(|(value, _)| value)
    }

    /// Sends a GET request, and retries transient failures with growing pauses within `timeout`.
    /// One attempt may take half of `timeout`, which leaves time for a retry. A stale clock or
    /// token is retried once. Returns the response and the query ID, OVH's identifier of the
    /// request.
    async fn get(
        &self,
        path: &str,
        priority: Priority,
        timeout: Duration,
    ) -> Result<(HttpResponse, String), CallError> {
        let deadline = Instant::now() + timeout;
        let mut pause = FIRST_PAUSE;
        let mut has_retried_stale = false;
        let mut attempts = 0;

        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let error = match self
                .call(
                    &Method::GET,
                    path,
                    String::new(),
                    priority,
                    time_left.min(timeout / 2),
                    None,
                )
                .await
            {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            attempts += 1;

            // The next attempt fetches a dropped clock or token anew, so the first such retry needs
            // no pause.
            let was_stale = self.drop_stale_login(&error);
            let retries_now = was_stale && !has_retried_stale;
            has_retried_stale |= was_stale;

            let may_succeed = retries_now || error.is_transient();
            if !may_succeed || attempts == ATTEMPTS_MAX || Instant::now() + pause >= deadline {
                return Err(error);
            }

            if !retries_now {
                // Jitter spreads the retries of requests that failed together.
                sleep(pause + Duration::from_millis(fastrand::u64(..50))).await;
                pause *= 2;
            }
        }
    }

    /// Sends a POST request once, without retries and never after `until`. Returns the response and
    /// its query ID.
    pub(super) async fn change<T: DeserializeOwned>(
        &self,
        path: &str,
        body: String,
        priority: Priority,
        until: BootTime,
    ) -> Result<(T, String), CallError> {
        let (response, query) = self
            .send_once(&Method::POST, path, body, priority, until)
            .await?;
        parse_body(&response, query)
    }

    /// Like [`Self::change`], for any method. It does not parse the response.
    pub(super) async fn send_once(
        &self,
        method: &Method,
        path: &str,
        body: String,
        priority: Priority,
        until: BootTime,
    ) -> Result<(HttpResponse, String), CallError> {
        let timeout = until.since(boot_now());
        let called = self
            .call(method, path, body, priority, timeout, Some(until))
            .await;

        if let Err(error) = &called {
            tracing::warn!(path, %error, "OVH API call failed");
            self.drop_stale_login(error);
        }
        called
    }

    /// Sends a request when the budget has room for it, and parses the response. Only a read is
    /// retried after a failure that may have taken effect. After `BUDGET_TIMEOUT`, a last attempt
    /// is made, and a deferral is returned as an error.
    ///
    /// The requests for DNS records use this function, because they can wait for minutes. Their
    /// small share of the budget leaves room for moves.
    pub(super) async fn background<T: DeserializeOwned>(
        &self,
        method: &Method,
        path: &str,
        body: &str,
    ) -> Result<T, CallError> {
        let deadline = Instant::now() + BUDGET_TIMEOUT;
        let priority = Priority::Background;

        loop {
            // `admit` reserves nothing, so the request below may still be deferred.
            while self.budget.admit(priority).is_err() && Instant::now() < deadline {
                sleep(BUDGET_INTERVAL).await;
            }

            let called = if method == Method::GET {
                self.get(path, priority, READ_TIMEOUT).await
            } else {
                let called = self
                    .call(method, path, body.to_owned(), priority, READ_TIMEOUT, None)
                    .await;
                called.inspect_err(|error| {
                    self.drop_stale_login(error);
                })
            };

            match called {
                Ok((mut response, query)) => {
                    // Some calls return no body, which is not valid JSON.
                    if response.body.is_empty() {
                        response.body = "null".into();
                    }
                    return parse_body(&response, query).map(|(value, _)| value);
                }
                // OVH has not executed such a request, so even a change is safe to repeat.
                Err(error)
                    if (error.is_deferred() || error.is_rate_limit())
                        && Instant::now() < deadline =>
                {
                    sleep(BUDGET_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns findings about the consumer key's permissions and expiry; `None` if the budget
    /// allows no check.
    pub(super) async fn check_credential(&self, needed: &[NeededRight<'_>]) -> Option<Vec<String>> {
        if matches!(self.login, OvhLogin::ServiceAccount { .. }) {
            return Some(Vec::new()); // it never expires, and its permissions show only in use
        }

        match self
            .check::<Credential>("/auth/currentCredential", Priority::Awaited)
            .await
        {
            Ok(credential) => Some(findings(&credential, needed, self.now())),
            Err(error) if error.is_deferred() => None,
            // Not every key may read its own details. Other checks reveal its permissions.
            Err(error) => {
                tracing::debug!(%error, "reading the OVH consumer key's permissions failed");
                Some(Vec::new())
            }
        }
    }

    /// Drops the cached clock or token if the error invalidates it. Returns whether one was
    /// dropped.
    fn drop_stale_login(&self, error: &CallError) -> bool {
        let is_unauthorized = matches!(
            error,
            CallError::Status {
                status: StatusCode::UNAUTHORIZED,
                ..
            }
        );

        match error.code() {
            // A timestamp that is far off can also cause INVALID_SIGNATURE.
            "QUERY_TIME_OUT" | "INVALID_SIGNATURE" => self.time.lock().take().is_some(),
            _ if is_unauthorized => self.bearer.lock().take().is_some(),
            _ => false,
        }
    }

    /// Sends one authenticated request. Returns the response and its query ID. If OVH reports its
    /// rate limit, all requests of this budget pause. `timeout` includes fetching the clock or
    /// token. No data of the request itself is sent after `until`.
    ///
    /// A move needs `until`, because a late request could undo a newer move.
    async fn call(
        &self,
        method: &Method,
        path: &str,
        body: String,
        priority: Priority,
        timeout: Duration,
        until: Option<BootTime>,
    ) -> Result<(HttpResponse, String), CallError> {
        let deadline = Instant::now() + timeout;
        let time_left = || deadline.saturating_duration_since(Instant::now());
        let mut request = Request::builder().method(method);
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }

        match &self.login {
            OvhLogin::Application {
                key,
                secret,
                consumer,
            } => {
                let secret = secret.read().await.map_err(HttpsError::NotSent)?;
                let consumer = consumer.read().await.map_err(HttpsError::NotSent)?;
                let timestamp = self.server_clock(time_left()).await?.now();
                let url = format!("{}{path}", self.https.endpoint());
                let signature = sign(&secret, &consumer, method.as_str(), &url, &body, timestamp);
                request = request
                    .header("X-Ovh-Application", key)
                    .header("X-Ovh-Consumer", secret_header(&consumer)?)
                    .header("X-Ovh-Timestamp", timestamp)
                    .header("X-Ovh-Signature", secret_header(&signature)?);
            }
            OvhLogin::ServiceAccount { id, secret, tokens } => {
                let token = self.token(id, secret, tokens, time_left()).await?;
                request = request.header(
                    header::AUTHORIZATION,
                    secret_header(&format!("Bearer {token}"))?,
                );
            }
        }

        let options = SendOptions {
            until,
            ..SendOptions::within(time_left())
        }
        .counted(&self.budget, priority);
        let response = self.https.send(request, path, body, options).await?;
        let query = query(&response);
        let Some(error) = refusal(&response, &query) else {
            return Ok((response, query));
        };

        if error.is_rate_limit() {
            let retry_after = response
                .headers
                .get(header::RETRY_AFTER)
                .and_then(|value| value.to_str().ok()?.parse().ok());
            let pause = retry_after
                .map_or(RATE_LIMIT_PAUSE, Duration::from_secs)
                .min(RATE_LIMIT_PAUSE_MAX);
            self.budget.pause(pause);
        }

        Err(error)
    }

    async fn server_clock(&self, timeout: Duration) -> Result<ServerClockOffset, CallError> {
        if let Some(time) = *self.time.lock() {
            return Ok(time);
        }

        let request = Request::builder().method(Method::GET);
        // A failure here means that the actual call was not sent.
        let response = self
            .https
            .send(request, "/auth/time", "", SendOptions::within(timeout))
            .await
            .map_err(not_sent)?;
        let query = query(&response);
        if let Some(error) = refusal(&response, &query) {
            return Err(
                HttpsError::NotSent(format!("cannot read OVH's server time: {error}")).into(),
            );
        }

        let (seconds, _) =
            parse_body(&response, query).map_err(|error| HttpsError::NotSent(error.to_string()))?;
        let time = ServerClockOffset::new(seconds);
        *self.time.lock() = Some(time);
        Ok(time)
    }

    /// Returns the service account's bearer token, from the cache or from the endpoint `tokens`.
    /// The budget does not count this request. Every failure is `NotSent`, because the call that
    /// needs the token has not been sent.
    async fn token(
        &self,
        id: &str,
        secret: &SecretFile,
        tokens: &ProviderEndpoint,
        timeout: Duration,
    ) -> Result<String, CallError> {
        let cached = self
            .bearer
            .lock()
            .clone()
            .filter(|bearer| Instant::now() < bearer.until);
        if let Some(bearer) = cached {
            return Ok(bearer.token);
        }

        let secret = secret.read().await.map_err(HttpsError::NotSent)?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .append_pair("client_id", id)
            .append_pair("client_secret", &secret)
            .append_pair("scope", "all")
            .finish();

        let request = Request::builder()
            .method(Method::POST)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        // The path is empty, because `tokens` is the whole URL.
        let response = self
            .https
            .at(tokens.clone())
            .send(request, "", form, SendOptions::within(timeout))
            .await
            .map_err(not_sent)?;
        if !response.status.is_success() {
            let why = format!(
                "{} issued no token (it answers {}): check that the id and secret are those of \
                 the service account",
                tokens,
                response.status.as_u16()
            );
            return Err(HttpsError::NotSent(why).into());
        }

        let issued: AccessToken = serde_json::from_slice(&response.body).map_err(|_| {
            HttpsError::NotSent(format!("{tokens} returned an invalid token response"))
        })?;
        let lifetime = Duration::from_secs(issued.expires_in).saturating_sub(TOKEN_EXPIRY_MARGIN);
        let bearer = Bearer {
            token: issued.access_token.clone(),
            until: Instant::now() + lifetime,
        };
        *self.bearer.lock() = Some(bearer);
        Ok(issued.access_token)
    }
}

/// Converts the error of a preparatory request: the call itself was not sent.
fn not_sent(error: HttpsError) -> HttpsError {
    match error {
        HttpsError::Lost(why) => HttpsError::NotSent(why),
        HttpsError::NotSent(_) | HttpsError::Deferred(_) => error,
    }
}

fn query(response: &HttpResponse) -> String {
    let id = response
        .headers
        .get("x-ovh-queryid")
        .and_then(|id| id.to_str().ok());
    id.unwrap_or("id unknown").chars().take(80).collect()
}

/// Returns the error for any status other than 2xx, including a server error.
fn refusal(response: &HttpResponse, query: &str) -> Option<CallError> {
    (!response.status.is_success()).then(|| CallError::Status {
        status: response.status,
        error_body: serde_json::from_slice(&response.body).unwrap_or_default(),
        query: query.to_owned(),
    })
}

fn parse_body<T: DeserializeOwned>(
    response: &HttpResponse,
    query: String,
) -> Result<(T, String), CallError> {
    match serde_json::from_slice(&response.body) {
        Ok(value) => Ok((value, query)),
        Err(error) => Err(CallError::NotUnderstood {
            why: error.to_string(),
            query,
        }),
    }
}
