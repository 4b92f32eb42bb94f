//! Request and response types that all simulated APIs share.

use crate::clock::{Clock, ScaledInstant};
use crate::config::Config;
use crate::limit::RateLimiter;
use crate::schedule::Schedule;
use crate::world::{ProviderState, TaskId};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use percent_encoding::percent_decode_str;
use std::net::IpAddr;

/// A fully received request.
#[derive(Debug)]
pub(crate) struct ApiRequest {
    pub(crate) method: Method,
    /// The full URL as the client sent it. Signatures cover this URL.
    pub(crate) url: String,
    /// The path, not decoded.
    pub(crate) path: String,
    pub(crate) query: Vec<(String, String)>,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) from: IpAddr,
}

impl ApiRequest {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The media type of the body, without its parameters.
    pub(crate) fn media_type(&self) -> &str {
        let value = self.header("content-type").unwrap_or_default();
        value.split(';').next().unwrap_or_default().trim()
    }

    /// Whether the request may change state.
    pub(crate) fn is_write(&self) -> bool {
        self.method != Method::GET
    }
}

/// Splits a path and decodes each segment separately, so that `%2F` does not act as a separator.
pub(crate) fn path_segments(path: &str) -> Vec<String> {
    path.split('/')
        .map(|piece| percent_decode_str(piece).decode_utf8_lossy().into_owned())
        .collect()
}

/// The response to a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApiResponse {
    pub(crate) status: StatusCode,
    pub(crate) media_type: &'static str,
    pub(crate) body: String,
    /// The API's name for the error, for the log.
    pub(crate) error: Option<String>,
    /// Value of `Retry-After`, in seconds.
    pub(crate) retry_after: Option<u64>,
}

impl ApiResponse {
    pub(crate) fn json(status: StatusCode, body: &serde_json::Value) -> Self {
        let body = body.to_string();
        Self {
            status,
            media_type: "application/json; charset=utf-8",
            body,
            error: None,
            retry_after: None,
        }
    }

    pub(crate) fn html(status: StatusCode, text: &str) -> Self {
        let body = format!("<html><body><h1>{text}</h1></body></html>\n");
        Self {
            status,
            media_type: "text/html; charset=utf-8",
            body,
            error: None,
            retry_after: None,
        }
    }
}

/// When a call is answered.
#[derive(Debug)]
pub(crate) enum Reply {
    /// Immediately.
    Now(ApiResponse),
    /// When this task has ended.
    After(TaskId),
}

/// The configuration and state that a request handler works with.
pub(crate) struct CallContext<'a> {
    pub(crate) config: &'a Config,
    pub(crate) clock: &'a Clock,
    pub(crate) now: ScaledInstant,
    pub(crate) world: &'a mut ProviderState,
    pub(crate) schedule: &'a Schedule,
    pub(crate) limits: &'a mut RateLimiter,
}
