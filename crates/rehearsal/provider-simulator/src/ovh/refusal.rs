//! Error responses of the OVH API. Statuses, classes, codes and the messages about credentials and
//! signatures follow reports from OVH's clients. The other messages are invented, and clients
//! should not parse them.

use crate::call::ApiResponse;
use http::StatusCode;
use serde_json::{Value, json};
use std::time::Duration;

/// Why a call is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Unknown path.
    NoUrl,
    /// The path exists, but not for this method.
    Method,
    /// No credentials.
    Anonymous,
    /// An application that does not exist.
    InvalidKey,
    /// A consumer key that does not exist.
    NotCredential,
    /// The consumer key or token is not yet valid, or has expired.
    InvalidCredential,
    /// The source address is not allowed.
    Forbidden,
    /// No rule of the consumer key allows this call.
    NotGranted,
    /// The account lacks these actions.
    NotGrantedByIam(Vec<&'static str>),
    /// The signature does not match the request.
    InvalidSignature,
    /// The signature's timestamp is outside the tolerance.
    QueryTimeOut,
    /// The body is not a JSON object, or has another content type.
    NotJson,
    UnknownParameter(String),
    /// A required parameter is missing.
    MissingParameter(&'static str),
    /// An invalid parameter: its name and the expected type.
    InvalidParameter(&'static str, &'static str),
    /// An address, a server or a destination that the account does not have.
    NoService,
    /// A task that the address does not have.
    NoTask,
    /// The address cannot be moved to that destination.
    IllegalDestination,
    /// Another move is not finished.
    Busy,
    /// Rate limit exceeded, with the time to wait.
    TooMany(Duration),
    /// A status injected by a fault.
    Simulated(u16),
}

impl Refusal {
    pub(crate) fn answer(&self) -> ApiResponse {
        let forbidden = "Client::Forbidden";
        let bad = "Client::BadRequest";

        let (status, class, code, message): (u16, _, _, String) = match self {
            Self::NoUrl => (
                404,
                "Client::NotFound",
                "",
                "Got an invalid (or empty) URL".into(),
            ),
            Self::Method => (
                405,
                "Client::MethodNotAllowed",
                "",
                "Method not allowed".into(),
            ),
            Self::Anonymous => (
                401,
                "Client::Unauthorized",
                "",
                "You must login first".into(),
            ),
            Self::InvalidKey => (
                403,
                forbidden,
                "INVALID_KEY",
                "This application key is invalid".into(),
            ),
            Self::NotCredential => (
                403,
                forbidden,
                "NOT_CREDENTIAL",
                "This credential does not exist".into(),
            ),
            Self::InvalidCredential => (
                403,
                forbidden,
                "INVALID_CREDENTIAL",
                "This credential is not valid".into(),
            ),
            Self::Forbidden => (
                403,
                forbidden,
                "FORBIDDEN",
                "This call is forbidden from your address".into(),
            ),
            Self::NotGranted => (
                403,
                forbidden,
                "NOT_GRANTED_CALL",
                "This call has not been granted".into(),
            ),
            Self::NotGrantedByIam(_) => (
                403,
                forbidden,
                "",
                "User not granted for this request".into(),
            ),
            Self::InvalidSignature => (400, bad, "INVALID_SIGNATURE", "Invalid signature".into()),
            Self::QueryTimeOut => (400, bad, "QUERY_TIME_OUT", "Query out of time".into()),
            Self::NotJson => (400, bad, "", "Invalid JSON received".into()),
            Self::UnknownParameter(name) => (400, bad, "", format!("[{name}] Unknown parameter")),
            Self::MissingParameter(name) => (400, bad, "", format!("[{name}] Missing parameter")),
            Self::InvalidParameter(name, kind) => (
                400,
                bad,
                "",
                format!("[{name}] Given data is not valid for type {kind}"),
            ),
            Self::NoService => (
                404,
                "Client::NotFound",
                "",
                "This service does not exist".into(),
            ),
            Self::NoTask => (
                404,
                "Client::NotFound",
                "",
                "The requested object (taskId) does not exist".into(),
            ),
            Self::IllegalDestination => (
                400,
                bad,
                "",
                "This IP cannot be moved to this service".into(),
            ),
            Self::Busy => (
                409,
                "Client::Conflict",
                "",
                "A move of this IP is already in progress".into(),
            ),
            Self::TooMany(_) => (
                429,
                "Client::TooManyRequests",
                "",
                "Too many requests".into(),
            ),
            Self::Simulated(403) => (403, forbidden, "FORBIDDEN", "Simulated fault".into()),
            Self::Simulated(409) => (409, "Client::Conflict", "", "Simulated fault".into()),
            Self::Simulated(429) => (429, "Client::TooManyRequests", "", "Simulated fault".into()),
            Self::Simulated(460) => (460, "Client::Expired", "", "This service is expired".into()),
            Self::Simulated(status) => (
                *status,
                "Server::InternalServerError",
                "",
                "Simulated fault".into(),
            ),
        };

        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let http_code = format!(
            "{} {}",
            status.as_u16(),
            status.canonical_reason().unwrap_or("Expired")
        );
        let mut body = json!({ "class": class, "httpCode": http_code, "message": message });
        if !code.is_empty() {
            body["errorCode"] = Value::from(code);
        }

        if let Self::NotGrantedByIam(actions) = self {
            body["details"] = json!({
                "unauthorizedActionsByAuthentication": "",
                "unauthorizedActionsByIAM": actions.join(", "),
            });
        }

        let retry_after = match self {
            Self::TooMany(wait) => Some(wait.as_secs() + 1),
            _ => None,
        };
        let error = Some(if code.is_empty() { class } else { code }.to_owned());
        ApiResponse {
            error,
            retry_after,
            ..ApiResponse::json(status, &body)
        }
    }
}
