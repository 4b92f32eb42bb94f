//! Authentication for the OVH API: consumer keys that sign each call, and service accounts with
//! tokens (RFC 6749 section 4.4).

use super::refusal::Refusal;
use super::signature::signature;
use crate::call::{ApiRequest, ApiResponse, CallContext};
use crate::clock::ScaledInstant;
use crate::config::{ConsumerKey, ServiceAccount};
use crate::secret::{SimulatorSecret, random_name};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{Method, StatusCode};
use serde_json::json;
use std::time::{SystemTime, UNIX_EPOCH};
use twinsite_provider_faults::faults::ApiFault;
use twinsite_provider_faults::permission::grants;

/// Maximum number of consumer keys.
const KEYS_MAX: usize = 2_000;
/// Maximum number of tokens. Beyond it, the oldest is evicted.
const TOKENS_MAX: usize = 2_000;

/// The runtime state of a consumer key.
pub(super) struct Key {
    pub(super) number: usize,
    pub(super) config: ConsumerKey,
    pub(super) made: ScaledInstant,
    /// Validation token of a key that was requested over the API and is not yet approved by a
    /// person.
    pub(super) awaits: Option<String>,
    pub(super) expires: Option<ScaledInstant>,
}

struct AccessToken {
    secret: String,
    account: String,
    ends: ScaledInstant,
}

/// All valid credentials.
pub(crate) struct OvhAuthenticator {
    pub(super) keys: Vec<Key>,
    accounts: Vec<ServiceAccount>,
    tokens: Vec<AccessToken>,
    numbers: usize,
}

/// The permissions that a call requires: IAM actions for accounts, and the path below the API base
/// for consumer keys.
pub(super) struct RequiredPermissions<'a> {
    pub(super) path: &'a str,
    pub(super) actions: &'a [&'static str],
}

impl OvhAuthenticator {
    pub(crate) fn new(keys: &[ConsumerKey], accounts: &[ServiceAccount]) -> Self {
        let mut access = Self {
            keys: Vec::new(),
            accounts: accounts.to_vec(),
            tokens: Vec::new(),
            numbers: 0,
        };
        for key in keys {
            access.add(key.clone(), None, ScaledInstant::default());
        }
        access
    }

    /// Adds a consumer key. Returns `false` if the limit is reached.
    pub(super) fn add(
        &mut self,
        config: ConsumerKey,
        awaits: Option<String>,
        now: ScaledInstant,
    ) -> bool {
        if self.keys.len() >= KEYS_MAX {
            return false;
        }

        self.numbers += 1;
        let expires = config.expires_after.map(|lasts| now.after(lasts.0));
        self.keys.push(Key {
            number: self.numbers,
            config,
            made: now,
            awaits,
            expires,
        });
        true
    }

    /// Returns the secret of a known application.
    pub(super) fn application(&self, key: &str) -> Option<&SimulatorSecret> {
        self.keys
            .iter()
            .find(|known| known.config.application_key == key)
            .map(|known| &known.config.application_secret)
    }

    /// The consumer key that a call names.
    pub(super) fn named(&self, call: &ApiRequest) -> Option<&Key> {
        let consumer = call.header("x-ovh-consumer")?;
        self.keys
            .iter()
            .find(|key| key.config.consumer_key.reveal() == consumer)
    }

    /// Authenticates and authorises a call. Returns the consumer key if the call used one.
    pub(super) fn check(
        &self,
        call: &ApiRequest,
        need: &RequiredPermissions<'_>,
        call_context: &CallContext<'_>,
    ) -> Result<Option<&Key>, Refusal> {
        match call
            .header("authorization")
            .and_then(|value| value.strip_prefix("Bearer "))
        {
            Some(token) => self.check_token(token, need, call_context).map(|()| None),
            None => self.check_signed(call, need, call_context).map(Some),
        }
    }

    fn check_token(
        &self,
        token: &str,
        need: &RequiredPermissions<'_>,
        call_context: &CallContext<'_>,
    ) -> Result<(), Refusal> {
        let token = self
            .tokens
            .iter()
            .find(|known| known.secret == token)
            .ok_or(Refusal::InvalidCredential)?;
        let account = self
            .accounts
            .iter()
            .find(|account| account.client_id == token.account);
        let account = account.ok_or(Refusal::InvalidCredential)?;
        if call_context.now >= token.ends || is_expired(&account.client_id, call_context) {
            return Err(Refusal::InvalidCredential);
        }

        let may = |action: &str| {
            account
                .actions
                .iter()
                .any(|pattern| grants(pattern, action))
        };
        let lacking: Vec<_> = need
            .actions
            .iter()
            .copied()
            .filter(|action| !may(action) || is_revoked(action, call_context))
            .collect();

        if lacking.is_empty() {
            Ok(())
        } else {
            Err(Refusal::NotGrantedByIam(lacking))
        }
    }

    fn check_signed(
        &self,
        call: &ApiRequest,
        need: &RequiredPermissions<'_>,
        call_context: &CallContext<'_>,
    ) -> Result<&Key, Refusal> {
        let application = call.header("x-ovh-application").ok_or(Refusal::Anonymous)?;
        self.application(application).ok_or(Refusal::InvalidKey)?;
        let consumer = call.header("x-ovh-consumer").ok_or(Refusal::Anonymous)?;
        let is_key = |key: &&Key| {
            key.config.application_key == application
                && key.config.consumer_key.reveal() == consumer
        };

        let key = self
            .keys
            .iter()
            .find(is_key)
            .ok_or(Refusal::NotCredential)?;
        let has_ended = key
            .expires
            .is_some_and(|expires| call_context.now >= expires);
        if key.awaits.is_some() || has_ended || is_expired(application, call_context) {
            return Err(Refusal::InvalidCredential);
        }

        check_signature(key, call, call_context)?;
        if !key.config.allowed_ips.is_empty()
            && !key
                .config
                .allowed_ips
                .iter()
                .any(|cidr| cidr.contains(call.from))
        {
            return Err(Refusal::Forbidden);
        }

        let request = format!("{} {}", call.method, need.path);
        let is_granted = key.config.rules.iter().any(|rule| grants(rule, &request));
        let is_granted = is_granted
            && !need
                .actions
                .iter()
                .any(|action| is_revoked(action, call_context));
        if is_granted {
            Ok(key)
        } else {
            Err(Refusal::NotGranted)
        }
    }

    /// `POST /auth/oauth2/token`.
    pub(super) fn token(
        &mut self,
        call: &ApiRequest,
        call_context: &CallContext<'_>,
    ) -> ApiResponse {
        let refuse = |status, error: &str, why: &str| {
            let body = json!({ "error": error, "error_description": why });
            ApiResponse {
                error: Some(error.to_owned()),
                ..ApiResponse::json(status, &body)
            }
        };
        let bad = |error, why| refuse(StatusCode::BAD_REQUEST, error, why);
        if call.method != Method::POST {
            return refuse(
                StatusCode::METHOD_NOT_ALLOWED,
                "invalid_request",
                "the method must be POST",
            );
        }

        if call.media_type() != "application/x-www-form-urlencoded" {
            return bad(
                "invalid_request",
                "the body must be application/x-www-form-urlencoded",
            );
        }

        let form: Vec<(String, String)> = form_urlencoded::parse(&call.body).into_owned().collect();
        let field = |name: &str| {
            form.iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.as_str())
        };

        match field("grant_type") {
            None => return bad("invalid_request", "grant_type is missing"),
            Some("client_credentials") => {}
            Some(_) => {
                return bad(
                    "unsupported_grant_type",
                    "only client_credentials is supported",
                );
            }
        }

        if field("scope").is_some_and(|scope| scope != "all") {
            return bad("invalid_scope", "the scope must be all");
        }

        let in_header = basic(call);
        let in_header = in_header
            .as_ref()
            .map(|(id, secret)| (id.as_str(), secret.as_str()));
        let given = in_header.or_else(|| field("client_id").zip(field("client_secret")));
        let known = given.and_then(|(id, secret)| {
            let mut accounts = self.accounts.iter();
            accounts
                .find(|account| account.client_id == id && account.client_secret.reveal() == secret)
        });
        let Some(account) = known.filter(|account| !is_expired(&account.client_id, call_context))
        else {
            return refuse(
                StatusCode::UNAUTHORIZED,
                "invalid_client",
                "client authentication failed",
            );
        };

        let Ok(secret) = random_name() else {
            return refuse(
                StatusCode::INTERNAL_SERVER_ERROR,
                "server_error",
                "no randomness",
            );
        };

        let lasts = call_context.config.ovh.token_lasts.0;
        let token = AccessToken {
            secret,
            account: account.client_id.clone(),
            ends: call_context.now.after(lasts),
        };
        let answer = json!({
            "access_token": token.secret,
            "token_type": "Bearer",
            "expires_in": call_context.clock.real_duration(lasts).as_secs(),
            "scope": "all",
        });

        if self.tokens.len() >= TOKENS_MAX {
            self.tokens.remove(0);
        }
        self.tokens.push(token);
        ApiResponse::json(StatusCode::OK, &answer)
    }
}

/// A name and a password, as `Authorization: Basic` gives them (RFC 7617).
pub(crate) fn basic(call: &ApiRequest) -> Option<(String, String)> {
    let encoded = call.header("authorization")?.strip_prefix("Basic ")?;
    let decoded = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (name, password) = decoded.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

fn check_signature(
    key: &Key,
    call: &ApiRequest,
    call_context: &CallContext<'_>,
) -> Result<(), Refusal> {
    let timestamp = call
        .header("x-ovh-timestamp")
        .and_then(|value| value.parse::<i64>().ok());
    let timestamp = timestamp.ok_or(Refusal::QueryTimeOut)?;
    let tolerance = call_context.config.ovh.clock_tolerance.0.as_secs();
    if timestamp.abs_diff(time(call_context)) > tolerance {
        return Err(Refusal::QueryTimeOut);
    }

    let secret = &key.config.application_secret;
    let consumer = &key.config.consumer_key;
    let expected = signature(
        secret,
        consumer,
        call.method.as_str(),
        &call.url,
        &call.body,
        timestamp,
    );
    if call.header("x-ovh-signature") == Some(expected.as_str()) {
        Ok(())
    } else {
        Err(Refusal::InvalidSignature)
    }
}

/// The provider's time of day, in seconds since 1970.
pub(super) fn time(call_context: &CallContext<'_>) -> i64 {
    let true_time = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();

    let seconds = |duration: Option<twinsite_model::spec::HumanDuration>| {
        i64::try_from(duration.map_or(0, |duration| duration.0.as_secs())).unwrap_or(i64::MAX)
    };
    let wrong = call_context
        .schedule
        .now(call_context.now)
        .find_map(|fault| match fault {
            ApiFault::Clock { ahead, behind } => {
                Some(seconds(*ahead).saturating_sub(seconds(*behind)))
            }
            _ => None,
        });
    i64::try_from(true_time)
        .unwrap_or(i64::MAX)
        .saturating_add(wrong.unwrap_or(0))
}

fn is_expired(name: &str, call_context: &CallContext<'_>) -> bool {
    call_context
        .schedule
        .now(call_context.now)
        .any(|fault| match fault {
            ApiFault::ExpiredKey { key } => key.as_ref().is_none_or(|key| key == name),
            _ => false,
        })
}

fn is_revoked(needed: &str, call_context: &CallContext<'_>) -> bool {
    let mut faults = call_context.schedule.now(call_context.now);
    faults.any(|fault| matches!(fault, ApiFault::RevokedPermission { action } if action == needed))
}
