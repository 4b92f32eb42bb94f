//! One call at OVH's API.

use super::credential::{Credential, findings};
use super::signature::{TheirTime, sign};
use super::words::{AccessToken, Complaint};
use crate::clock::boot_now;
use crate::routed::https::{Answer, Endpoint, Https, NoAnswer, secret_header};
use crate::routed::{RoutedError, Secret};
use http::{Method, Request, StatusCode, header};
use serde::de::DeserializeOwned;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_connector::TlsSetupError;
use twinsite_model::BootTime;

/// How long one question may take, with everything that is repeated.
const READ_WITHIN: Duration = Duration::from_secs(8);
/// How long one attempt of it may take.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(4);
/// The pause before the second attempt; twice as long before each one after it.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// How long nothing is asked after the answer that too much was, if it does not say.
const RATE_LIMITED_FOR: Duration = Duration::from_secs(10);
/// The longest that it may say.
const RATE_LIMITED_MAX: Duration = Duration::from_mins(5);
/// A token is not used any more so long before its end.
const TOKEN_SPARE: Duration = Duration::from_mins(1);

/// Where and as whom OVH is called.
#[derive(Debug, Clone)]
pub struct OvhConfig {
    /// The API: `https://eu.api.ovh.com/1.0` for customers in Europe.
    pub endpoint: Endpoint,
    /// A PEM file with the authorities to trust; none: those of this host.
    pub authorities: Option<PathBuf>,
    /// As whom.
    pub login: OvhLogin,
}

/// As whom OVH is called.
#[derive(Debug, Clone)]
pub enum OvhLogin {
    /// An application that a customer has given a key to.
    Application {
        /// The application's key, which is no secret.
        key: String,
        /// The application's secret.
        secret: Secret,
        /// The customer's key.
        consumer: Secret,
    },
    /// A service account, by `OAuth2`.
    ServiceAccount {
        /// Its client id, which is no secret.
        id: String,
        /// Its secret.
        secret: Secret,
        /// Where tokens are given: `https://www.ovh.com/auth/oauth2/token`.
        tokens: Endpoint,
    },
}

/// Why a call came to nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CallError {
    NoAnswer(NoAnswer),
    /// It said something else than it was asked for.
    Said {
        status: StatusCode,
        complaint: Complaint,
        /// What OVH's support asks for.
        query: String,
    },
    /// It said yes, and what else is not understood.
    NotUnderstood {
        why: String,
        query: String,
    },
}

impl CallError {
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Said { status: StatusCode::NOT_FOUND, .. })
    }

    fn code(&self) -> &str {
        if let Self::Said { complaint, .. } = self { complaint.code() } else { "" }
    }

    /// Whether another attempt may end otherwise without anything else being changed.
    fn may_pass(&self) -> bool {
        match self {
            Self::NoAnswer(_) | Self::NotUnderstood { .. } => true,
            Self::Said { status, .. } => status.is_server_error(),
        }
    }

    fn is_rate_limit(&self) -> bool {
        matches!(self, Self::Said { status: StatusCode::TOO_MANY_REQUESTS, .. })
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoAnswer(why) => why.fmt(f),
            Self::Said { status, complaint, query } => {
                write!(f, "OVH answers {}", status.as_u16())?;
                for part in [Some(complaint.code()), complaint.message.as_deref()].into_iter().flatten() {
                    if !part.is_empty() {
                        write!(f, ", {}", part.trim())?;
                    }
                }
                write!(f, " (query {query})")?;
                complaint.remedy().map_or(Ok(()), |remedy| write!(f, "; {remedy}"))
            }
            Self::NotUnderstood { why, query } => {
                write!(f, "OVH's answer makes no sense: {why} (query {query})")
            }
        }
    }
}

impl From<NoAnswer> for CallError {
    fn from(why: NoAnswer) -> Self {
        Self::NoAnswer(why)
    }
}

/// What a call that was to change something has done.
impl From<CallError> for RoutedError {
    fn from(error: CallError) -> Self {
        let is_no = match &error {
            CallError::NoAnswer(NoAnswer::NotSent(_)) => true,
            CallError::Said { status, .. } => status.is_client_error(),
            CallError::NoAnswer(NoAnswer::Lost(_)) | CallError::NotUnderstood { .. } => false,
        };
        if is_no { Self::Refused(error.to_string()) } else { Self::Unanswered(error.to_string()) }
    }
}

/// A token, until it is given up.
#[derive(Clone)]
struct Bearer {
    token: String,
    until: Instant,
}

pub(super) struct Client {
    https: Https,
    login: OvhLogin,
    /// What time it is there, once it was asked for.
    time: Mutex<Option<TheirTime>>,
    bearer: Mutex<Option<Bearer>>,
    /// Until when nothing is asked.
    limited_until: Mutex<Option<Instant>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Client {
    pub(super) fn new(config: OvhConfig) -> Result<Self, TlsSetupError> {
        Ok(Self {
            https: Https::new(config.endpoint, config.authorities.as_deref())?,
            login: config.login,
            time: Mutex::default(),
            bearer: Mutex::default(),
            limited_until: Mutex::default(),
        })
    }

    /// Asks, and asks again where that may help.
    pub(super) async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        let deadline = Instant::now() + READ_WITHIN;
        let (mut pause, mut renewed) = (FIRST_PAUSE, false);
        self.wait_for_limit(deadline).await?;
        loop {
            let rest = deadline.saturating_duration_since(Instant::now());
            let called = self.call(&Method::GET, path, String::new(), rest.min(ATTEMPT_WITHIN), None).await;
            let error = match called.and_then(|(answer, query)| understood(&answer, query)) {
                Ok((value, _)) => return Ok(value),
                Err(error) => error,
            };
            let is_new = self.renew_after(&error) && !std::mem::replace(&mut renewed, true);
            if !is_new && !error.may_pass() || Instant::now() + pause >= deadline {
                return Err(error);
            }
            if !is_new {
                sleep(pause + Duration::from_millis(fastrand::u64(..50))).await;
                pause *= 2;
            }
        }
    }

    /// Changes something: one call, never repeated, and nothing of it is sent after `until`. With what OVH's support asks for.
    pub(super) async fn change<T: DeserializeOwned>(
        &self,
        path: &str,
        body: String,
        until: BootTime,
    ) -> Result<(T, String), CallError> {
        let within = until.since(boot_now());
        let called = self.call(&Method::POST, path, body, within, Some(until)).await;
        let called = called.and_then(|(answer, query)| understood(&answer, query));
        if let Err(error) = &called {
            tracing::warn!(path, %error, "a call at OVH that was to change something");
            self.renew_after(error);
        }
        called
    }

    /// What a customer's key may not do, or not for long.
    pub(super) async fn examine_credential(&self, moves: &str) -> Vec<String> {
        if matches!(self.login, OvhLogin::ServiceAccount { .. }) {
            return Vec::new(); // it has no end, and what it may do shows when it does it
        }
        match self.read::<Credential>("/auth/currentCredential").await {
            Ok(credential) => {
                let now = locked(&self.time).map_or(0, TheirTime::now);
                findings(&credential, moves, now)
            }
            // Not every key may ask about itself; what it may do otherwise is seen otherwise.
            Err(error) => {
                tracing::debug!(%error, "OVH does not tell what the consumer key may do");
                Vec::new()
            }
        }
    }

    async fn wait_for_limit(&self, deadline: Instant) -> Result<(), CallError> {
        let Some(until) = *locked(&self.limited_until) else { return Ok(()) };
        if until >= deadline {
            let why = "OVH has asked for a pause: too many calls".to_owned();
            return Err(NoAnswer::NotSent(why).into());
        }
        tokio::time::sleep_until(until).await;
        Ok(())
    }

    /// Forgets what the error says is not good any more; whether there was anything.
    fn renew_after(&self, error: &CallError) -> bool {
        match error.code() {
            // The first says it; a signature is wrong for its time, too, if that is far off.
            "QUERY_TIME_OUT" | "INVALID_SIGNATURE" => locked(&self.time).take().is_some(),
            _ if matches!(error, CallError::Said { status, .. } if *status == StatusCode::UNAUTHORIZED) => {
                locked(&self.bearer).take().is_some()
            }
            _ => false,
        }
    }

    async fn call(
        &self,
        method: &Method,
        path: &str,
        body: String,
        within: Duration,
        until: Option<BootTime>,
    ) -> Result<(Answer, String), CallError> {
        let deadline = Instant::now() + within;
        let rest = || deadline.saturating_duration_since(Instant::now());
        let mut request = Request::builder().method(method);
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        match &self.login {
            OvhLogin::Application { key, secret, consumer } => {
                let read = |secret: Result<String, String>| secret.map_err(NoAnswer::NotSent);
                let (secret, consumer) = (read(secret.read().await)?, read(consumer.read().await)?);
                let timestamp = self.their_time(rest()).await?.now();
                let url = format!("{}{path}", self.https.endpoint());
                let signature = sign(&secret, &consumer, method.as_str(), &url, &body, timestamp);
                request = request
                    .header("X-Ovh-Application", key)
                    .header("X-Ovh-Consumer", secret_header(&consumer)?)
                    .header("X-Ovh-Timestamp", timestamp)
                    .header("X-Ovh-Signature", secret_header(&signature)?);
            }
            OvhLogin::ServiceAccount { id, secret, tokens } => {
                let token = self.token(id, secret, tokens, rest()).await?;
                request = request.header(header::AUTHORIZATION, secret_header(&format!("Bearer {token}"))?);
            }
        }
        let answer = self.https.ask(request, path, body, rest(), until).await?;
        let query = query(&answer);
        let error = refusal(&answer, &query);
        if error.as_ref().is_some_and(CallError::is_rate_limit) {
            let said =
                answer.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            let pause = said.map_or(RATE_LIMITED_FOR, Duration::from_secs).min(RATE_LIMITED_MAX);
            *locked(&self.limited_until) = Some(Instant::now() + pause);
        }
        error.map_or(Ok((answer, query)), Err)
    }

    async fn their_time(&self, within: Duration) -> Result<TheirTime, CallError> {
        if let Some(time) = *locked(&self.time) {
            return Ok(time);
        }
        let request = Request::builder().method(Method::GET);
        // Whatever becomes of it, nothing was changed.
        let answer = self.https.ask(request, "/auth/time", "", within, None).await.map_err(not_sent)?;
        let query = query(&answer);
        if let Some(error) = refusal(&answer, &query) {
            return Err(NoAnswer::NotSent(format!("what time it is there was not told: {error}")).into());
        }
        let (seconds, _) =
            understood(&answer, query).map_err(|error| NoAnswer::NotSent(error.to_string()))?;
        let time = TheirTime::told(seconds);
        *locked(&self.time) = Some(time);
        Ok(time)
    }

    async fn token(
        &self,
        id: &str,
        secret: &Secret,
        tokens: &Endpoint,
        within: Duration,
    ) -> Result<String, CallError> {
        let known = locked(&self.bearer).clone().filter(|bearer| Instant::now() < bearer.until);
        if let Some(bearer) = known {
            return Ok(bearer.token);
        }
        let secret = secret.read().await.map_err(NoAnswer::NotSent)?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .append_pair("client_id", id)
            .append_pair("client_secret", &secret)
            .append_pair("scope", "all")
            .finish();
        let request = Request::builder()
            .method(Method::POST)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let answer =
            self.https.at(tokens.clone()).ask(request, "", form, within, None).await.map_err(not_sent)?;
        if !answer.status.is_success() {
            let why = format!(
                "{} gives no token (it answers {}): see that id and secret are those of the service account",
                tokens,
                answer.status.as_u16()
            );
            return Err(NoAnswer::NotSent(why).into());
        }
        let given: AccessToken = serde_json::from_slice(&answer.body)
            .map_err(|_| NoAnswer::NotSent(format!("{tokens} gives something that is no token")))?;
        let life = Duration::from_secs(given.expires_in).saturating_sub(TOKEN_SPARE);
        let bearer = Bearer { token: given.access_token.clone(), until: Instant::now() + life };
        *locked(&self.bearer) = Some(bearer);
        Ok(given.access_token)
    }
}

/// Of what had to be asked before a call: the call itself was not sent.
fn not_sent(error: NoAnswer) -> NoAnswer {
    match error {
        NoAnswer::NotSent(why) | NoAnswer::Lost(why) => NoAnswer::NotSent(why),
    }
}

fn query(answer: &Answer) -> String {
    let id = answer.headers.get("x-ovh-queryid").and_then(|id| id.to_str().ok());
    id.unwrap_or("without a number").chars().take(80).collect()
}

fn refusal(answer: &Answer, query: &str) -> Option<CallError> {
    (!answer.status.is_success()).then(|| CallError::Said {
        status: answer.status,
        complaint: serde_json::from_slice(&answer.body).unwrap_or_default(),
        query: query.to_owned(),
    })
}

fn understood<T: DeserializeOwned>(answer: &Answer, query: String) -> Result<(T, String), CallError> {
    match serde_json::from_slice(&answer.body) {
        Ok(value) => Ok((value, query)),
        Err(error) => Err(CallError::NotUnderstood { why: error.to_string(), query }),
    }
}
