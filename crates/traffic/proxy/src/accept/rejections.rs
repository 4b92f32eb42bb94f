//! Records requests that a parser rejects, and that therefore reach no route.

use crate::observe::access_log::Record;
use crate::observe::guards::Guard;
use crate::route::client_address::Origin;
use crate::runtime::context::{Context, Core};
use http::{HeaderMap, StatusCode, Version};

const STATUSES: [StatusCode; 3] = [
    StatusCode::BAD_REQUEST,
    StatusCode::URI_TOO_LONG,
    StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
];

fn counter(status: StatusCode) -> metrics::Counter {
    let status = status.as_str().to_owned();
    metrics::counter!("twinsite_proxy_requests_malformed_total", "status" => status)
}

/// Starts the counters at zero, because Prometheus sees no increase in a series that has just
/// appeared.
pub(crate) fn register() {
    for status in STATUSES {
        counter(status).increment(0);
    }
}

/// Records the error that ended an HTTP/1.1 connection, if it is a rejected request.
pub(crate) fn record_http1(core: &Core, context: &Context, error: &hyper::Error) {
    if !error.is_parse() {
        return;
    }
    let reason = error.to_string();
    // Only the message separates hyper's two size errors.
    let status = match (error.is_parse_too_large(), reason.contains("URI")) {
        (false, _) => StatusCode::BAD_REQUEST,
        (true, true) => StatusCode::URI_TOO_LONG,
        (true, false) => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
    };
    record(core, context, Version::HTTP_11, status, reason);
}

/// Records an HTTP/2 request that ended with a protocol error. It counts as status 400.
pub(crate) fn record_http2(core: &Core, context: &Context) {
    let reason = "malformed or oversized HTTP/2 request".to_owned();
    record(
        core,
        context,
        Version::HTTP_2,
        StatusCode::BAD_REQUEST,
        reason,
    );
}

fn record(core: &Core, context: &Context, version: Version, status: StatusCode, reason: String) {
    let guard = match status {
        StatusCode::BAD_REQUEST => Guard::Malformed,
        _ => Guard::HeadTooLarge,
    };
    guard.record(Some(context.client.ip()));

    counter(status).increment(1);
    core.count(status);
    if let Some(log) = &core.access_log {
        let origin = Origin::of(
            context.client.ip(),
            context.port,
            context.scheme,
            &HeaderMap::new(),
            &[],
        );
        let mut record = Record::unparsed(origin, version);
        record.status = status.as_u16();
        record.error = Some(reason);
        log.write(&record);
    }
}
