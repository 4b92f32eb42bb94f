//! The checks of a request head that the parsers leave to the proxy.

use super::header_summary::HeaderSummary;
use super::host::Host;
use crate::exchange::headers;
use crate::respond::direct_response::RequestError;
use http::{HeaderMap, Method, Request, Uri, Version, header};

/// Checks a request before it is routed, and returns its host.
pub(crate) fn check<B>(
    request: &Request<B>,
    summary: HeaderSummary,
    head_bytes_max: u32,
) -> Result<Host<'_>, RequestError> {
    if summary.bytes > head_bytes_max as usize {
        return Err(RequestError::HeadTooLarge);
    }

    let host = Host::of(request).ok_or(RequestError::NoHost)?;
    if request.method() == Method::CONNECT {
        return Err(RequestError::Method);
    }
    if summary.has_transfer_encoding {
        check_coding(request.headers())?;
    }
    if lacks_path(request.uri()) {
        return Err(RequestError::MalformedTarget);
    }

    Ok(host)
}

/// Turns the empty path of an absolute target into `/`. No other target may omit its path (RFC 9112
/// section 3.2.1, RFC 9113 section 8.3.1).
#[inline]
pub(crate) fn complete_path<B>(request: &mut Request<B>) {
    let uri = request.uri();
    if !lacks_path(uri) || uri.authority().is_none() || request.version() == Version::HTTP_2 {
        return;
    }

    let mut parts = uri.clone().into_parts();
    let query = uri.query().unwrap_or_default();
    parts.path_and_query = format!("/?{query}").parse().ok();
    if let Ok(completed) = Uri::from_parts(parts) {
        *request.uri_mut() = completed;
    }
}

fn lacks_path(uri: &Uri) -> bool {
    uri.path_and_query()
        .is_some_and(|target| target.as_str().starts_with('?'))
}

/// Accepts no transfer coding but a single `chunked` (RFC 9112 section 6.1). hyper looks only at
/// the last one.
fn check_coding(headers: &HeaderMap) -> Result<(), RequestError> {
    let lines = headers.get_all(header::TRANSFER_ENCODING);
    let mut rest = lines.iter();
    let Some(first) = rest.next() else {
        return Ok(());
    };
    if first.as_bytes().eq_ignore_ascii_case(b"chunked") && rest.next().is_none() {
        return Ok(());
    }

    let is_known = lines
        .iter()
        .flat_map(headers::elements)
        .all(|coding| coding.eq_ignore_ascii_case("chunked"));
    Err(if is_known {
        RequestError::MalformedBody
    } else {
        RequestError::UnknownCoding
    })
}
