//! Consumer keys that a client requests and a person approves in a browser.

use super::access::{OvhAuthenticator, RequiredPermissions};
use super::{Refusal, body, parameter, parameters};
use crate::call::{ApiRequest, ApiResponse, CallContext};
use crate::config::ConsumerKey;
use crate::secret::{SimulatorSecret, random_name};
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use twinsite_model::spec::{Cidr, HumanDuration};

/// Path of the approval page.
pub(super) const PAGE: &str = "/auth/sso/api";
/// Default lifetime of a key.
const LASTS: Duration = Duration::from_hours(24);
/// Maximum number of rules, and of allowed addresses, per key.
const EACH_MAX: usize = 100;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    method: String,
    path: String,
}

/// `POST /auth/credential`: needs the application key, and no signature.
pub(super) fn ask(
    access: &mut OvhAuthenticator,
    call: &ApiRequest,
    call_context: &CallContext<'_>,
) -> Result<Value, Refusal> {
    parameters(call, &[])?;
    let application = call.header("x-ovh-application").ok_or(Refusal::Anonymous)?;
    let secret = access
        .application(application)
        .ok_or(Refusal::InvalidKey)?
        .clone();

    let fields = body(call, &["accessRules", "redirection", "allowedIPs"])?;
    let rules = fields
        .get("accessRules")
        .ok_or(Refusal::MissingParameter("accessRules"))?;
    let rules: Vec<Rule> = Vec::deserialize(rules)
        .map_err(|_| Refusal::InvalidParameter("accessRules", "auth.AccessRule[]"))?;
    let is_rule = |rule: &Rule| {
        ["GET", "POST", "PUT", "DELETE"].contains(&rule.method.as_str())
            && rule.path.starts_with('/')
    };
    if rules.is_empty() || rules.len() > EACH_MAX || !rules.iter().all(is_rule) {
        return Err(Refusal::InvalidParameter(
            "accessRules",
            "auth.AccessRule[]",
        ));
    }

    let allowed: Vec<Cidr> = match fields.get("allowedIPs") {
        None | Some(Value::Null) => Vec::new(),
        Some(given) => {
            let several = Vec::deserialize(given).ok();
            let several =
                several.filter(|several: &Vec<Cidr>| (1..=EACH_MAX).contains(&several.len()));
            several.ok_or(Refusal::InvalidParameter("allowedIPs", "ipBlock[]"))?
        }
    };
    let (Ok(consumer_key), Ok(word)) = (SimulatorSecret::make(), random_name()) else {
        return Err(Refusal::Simulated(500));
    };

    let answer = json!({
        "consumerKey": consumer_key.reveal(),
        "state": "pendingValidation",
        "validationUrl": format!("{}{PAGE}?credentialToken={word}", origin(call)),
    });

    let key = ConsumerKey {
        application_key: application.to_owned(),
        application_secret: secret,
        consumer_key,
        rules: rules
            .iter()
            .map(|rule| format!("{} {}", rule.method, rule.path))
            .collect(),
        allowed_ips: allowed,
        expires_after: None,
    };

    if access.add(key, Some(word), call_context.now) {
        Ok(answer)
    } else {
        Err(Refusal::TooMany(Duration::ZERO))
    }
}

/// Serves the approval page. Opening it approves the key for a day, or without expiry if
/// `duration=unlimited` is given.
pub(super) fn accept(
    access: &mut OvhAuthenticator,
    call: &ApiRequest,
    call_context: &CallContext<'_>,
) -> ApiResponse {
    if call.method != Method::GET {
        return ApiResponse::html(
            StatusCode::METHOD_NOT_ALLOWED,
            "Open this page in a browser",
        );
    }

    let word = parameter(call, "credentialToken");
    let key = access
        .keys
        .iter_mut()
        .find(|key| key.awaits.is_some() && key.awaits.as_deref() == word);
    let Some(key) = key else {
        return ApiResponse::html(StatusCode::NOT_FOUND, "No key waits for this");
    };

    key.awaits = None;
    if parameter(call, "duration") == Some("unlimited") {
        return ApiResponse::html(StatusCode::OK, "The key is valid without end");
    }

    key.expires = Some(call_context.now.after(LASTS));
    key.config.expires_after = Some(HumanDuration(LASTS));
    ApiResponse::html(
        StatusCode::OK,
        "The key is valid for 24 hours; with &amp;duration=unlimited it had no end",
    )
}

/// `GET /auth/currentCredential`: describes the key that signed the call.
pub(super) fn current(
    access: &OvhAuthenticator,
    call: &ApiRequest,
    path: &str,
    call_context: &CallContext<'_>,
) -> Result<Value, Refusal> {
    parameters(call, &[])?;
    // Every key may query itself.
    let key = match access.check(
        call,
        &RequiredPermissions { path, actions: &[] },
        call_context,
    ) {
        Err(Refusal::NotGranted) => access.named(call),
        checked => checked?,
    };

    let key = key.ok_or(Refusal::Forbidden)?;
    let date = |moment| super::date(moment, call_context.clock);
    let rule = |rule: &String| {
        let (method, path) = rule.split_once(' ').unwrap_or_default();
        json!({ "method": method, "path": path })
    };

    Ok(json!({
        "credentialId": key.number,
        "applicationId": key.number,
        "status": "validated",
        "creation": date(key.made),
        "expiration": key.expires.map(date),
        "lastUse": date(call_context.now),
        "ovhSupport": false,
        "allowedIPs": (!key.config.allowed_ips.is_empty()).then_some(&key.config.allowed_ips),
        "rules": key.config.rules.iter().map(rule).collect::<Vec<_>>(),
    }))
}

fn origin(call: &ApiRequest) -> &str {
    call.url
        .strip_suffix(call.path.as_str())
        .unwrap_or_default()
}
