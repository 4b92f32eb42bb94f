//! Responses that the node generates itself.

use crate::exchange::http1::ProtocolViolation;
use crate::observe::guards::Guard;
use crate::options::ProxyOptions;
use crate::route::match_input::MatchInput;
use crate::route::table::DirectResponse;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use std::time::Duration;
use twinsite_model::{FloatingIpName, Token};

/// The page at which a node reports its identity and its token.
pub(crate) const IDENTITY_PATH: &str = "/.well-known/twinsite";

/// Reasons for which a request is not forwarded or gets no upstream response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("the request does not name one host")]
    NoHost,
    #[error("no answer can be built from the values in this request")]
    Unanswerable,
    #[error("this method is not proxied")]
    Method,
    #[error("no route for this host and path")]
    NoRoute,
    #[error("this host needs a connection of its own")]
    Misdirected,
    #[error("the request head is too large")]
    HeadTooLarge,
    #[error("the target or a header is too long for the conditions or rewrites of the routes")]
    TooCostly,
    #[error("too many passwords wait for their check; try again soon")]
    TooManyPasswords,
    #[error("the upstream is at its limit of connections; try again soon")]
    UpstreamFull,
    #[error("this server is at its limit of connections; try again soon")]
    NodeFull,
    #[error("the request body is too large")]
    TooLarge,
    #[error("the rest of the body did not come")]
    Unfinished,
    /// The client has closed its connection or its stream during an upload.
    #[error("the rest of the body did not come")]
    Abandoned,
    #[error("no upstream is available")]
    NoUpstream,
    #[error("this room's server does not respond; try again in a moment")]
    RoomUnavailable,
    #[error("no new rooms at the moment; try again soon")]
    RoomRefused,
    #[error("too many new rooms at the moment; try again soon")]
    TooManyNewRooms,
    #[error("no upstream could be reached")]
    Unreachable,
    #[error("the upstream did not answer in time")]
    Late,
    #[error("the upstream's response was rejected: {0}")]
    BadAnswer(ProtocolViolation),
    #[error("the request target does not begin with a slash")]
    MalformedTarget,
    #[error("the path has a `.` or `..` segment; resolve it before you send the request")]
    DotSegment,
    #[error("the chunked request body is malformed")]
    MalformedBody,
    #[error("the only supported transfer coding is chunked; use Content-Encoding for compression")]
    UnknownCoding,
}

impl RequestError {
    pub(crate) const fn status(&self) -> StatusCode {
        match self {
            Self::NoHost
            | Self::Unanswerable
            | Self::DotSegment
            | Self::MalformedTarget
            | Self::MalformedBody => StatusCode::BAD_REQUEST,
            Self::UnknownCoding => StatusCode::NOT_IMPLEMENTED,
            Self::Method => StatusCode::METHOD_NOT_ALLOWED,
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::HeadTooLarge => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::TooCostly => StatusCode::URI_TOO_LONG,
            Self::TooManyPasswords => StatusCode::TOO_MANY_REQUESTS,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Unfinished | Self::Abandoned => StatusCode::REQUEST_TIMEOUT,
            // Not 429, because the limit is the node's and other clients may have used it up.
            Self::NoUpstream
            | Self::NodeFull
            | Self::UpstreamFull
            | Self::RoomUnavailable
            | Self::RoomRefused
            | Self::TooManyNewRooms => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unreachable | Self::BadAnswer(_) => StatusCode::BAD_GATEWAY,
            Self::Late => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    /// Counts the error, if a limit or a timeout of the proxy has caused it.
    pub(crate) fn record(&self, client: std::net::IpAddr) {
        if let Some(guard) = self.guard() {
            guard.record(Some(client));
        }
    }

    const fn guard(&self) -> Option<Guard> {
        let guard = match self {
            Self::NodeFull => Guard::NodeFull,
            Self::HeadTooLarge => Guard::HeadTooLarge,
            Self::TooCostly => Guard::TooCostly,
            Self::DotSegment => Guard::DotSegment,
            Self::TooManyPasswords => Guard::PasswordQueue,
            Self::TooManyNewRooms => Guard::NewRooms,
            Self::TooLarge => Guard::BodyTooLarge,
            Self::Unfinished => Guard::SlowUpload,
            Self::UpstreamFull => Guard::UpstreamFull,
            Self::Late => Guard::ResponseTimeout,
            Self::BadAnswer(_) => Guard::BadResponse,
            Self::NoHost
            | Self::Unanswerable
            | Self::Method
            | Self::MalformedTarget
            | Self::MalformedBody
            | Self::UnknownCoding => Guard::Malformed,
            Self::NoRoute
            | Self::Misdirected
            | Self::NoUpstream
            | Self::RoomUnavailable
            | Self::RoomRefused
            | Self::Abandoned
            | Self::Unreachable => return None,
        };
        Some(guard)
    }

    /// Returns the `Retry-After` delay, if a retry can succeed.
    const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::NoUpstream
            | Self::RoomUnavailable
            | Self::RoomRefused
            | Self::TooManyNewRooms
            | Self::UpstreamFull
            | Self::NodeFull
            | Self::TooManyPasswords
            | Self::Unreachable => Some(Duration::from_secs(1)),
            _ => None,
        }
    }

    /// Whether the connection must close, because the framing of its next bytes is unreliable.
    const fn closes(&self) -> bool {
        matches!(
            self,
            Self::NoHost
                | Self::NodeFull
                | Self::Method
                | Self::HeadTooLarge
                | Self::TooLarge
                | Self::Unfinished
                | Self::Abandoned
                | Self::MalformedTarget
                | Self::MalformedBody
                | Self::UnknownCoding
        )
    }

    pub(crate) fn answer(&self) -> Response<Bytes> {
        let mut response = Response::new(Bytes::from(format!("{self}\n")));
        *response.status_mut() = self.status();
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );

        if self.closes() {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if let Some(after) = self.retry_after() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(after.as_secs()));
        }
        response
    }
}

/// Builds a route's direct response. Returns `None` if values from the request make the response
/// invalid.
pub(crate) fn from_route(
    answer: &DirectResponse,
    input: &MatchInput<'_>,
) -> Option<Response<Bytes>> {
    let (status, body) = match answer {
        DirectResponse::Redirect(redirect) => (redirect.status, String::new()),
        DirectResponse::Respond(respond) => (respond.status, input.text(&respond.body)),
    };
    let has_text = !body.is_empty();
    let mut response = Response::new(Bytes::from(body));
    *response.status_mut() = StatusCode::from_u16(status).ok()?;

    let headers = response.headers_mut();
    if let DirectResponse::Redirect(redirect) = answer {
        headers.insert(
            header::LOCATION,
            super::redirect::location(&redirect.to, input)?,
        );
    }

    if has_text {
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );
        // The body may reflect request data, so browsers must not sniff another content type.
        headers.insert(
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        );
    }

    Some(response)
}

/// The header that the identity page echoes, so that a probe can fill whole packets in both
/// directions.
const PADDING_HEADER: &str = "x-twinsite-padding";

pub(crate) fn identity_page(
    options: &ProxyOptions,
    held: Option<(&FloatingIpName, Token)>,
    request: &http::HeaderMap,
) -> Response<Bytes> {
    // All values consist of letters, digits, dots and dashes, so they need no escaping.
    let held = match held {
        Some((ip, token)) => format!("\"{token}\",\"floating_ip\":\"{ip}\""),
        None => "null,\"floating_ip\":null".to_owned(),
    };
    let text = format!(
        "{{\"cluster\":\"{}\",\"node\":\"{}\",\"node_id\":{},\
         \"incarnation\":\"{}\",\"token\":{held}}}\n",
        options.cluster, options.name, options.node, options.incarnation
    );

    let mut response = Response::new(Bytes::from(text));
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(padding) = request.get(PADDING_HEADER) {
        headers.insert(PADDING_HEADER, padding.clone());
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accept::client_body::BodyError;

    #[test]
    fn a_client_that_leaves_during_an_upload_meets_no_guard() {
        let guard_of = |error: BodyError| RequestError::from(&error).guard();
        assert_eq!(guard_of(BodyError::Broken("reset".into())), None);
        assert_eq!(guard_of(BodyError::Slow), Some(Guard::SlowUpload));
    }
}
