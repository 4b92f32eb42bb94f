//! The checks of a request head that the parsers leave to the proxy.

use super::host::Host;
use crate::exchange::headers;
use crate::respond::direct_response::RequestError;
use http::{HeaderMap, Method, Request, Uri, Version, header};

/// Checks a request before it is routed, and returns its host. An empty path becomes `/`.
pub(crate) fn check<B>(
    request: &mut Request<B>,
    head_bytes_max: u32,
) -> Result<Host, RequestError> {
    if headers::size(request.headers()) > head_bytes_max as usize {
        return Err(RequestError::HeadTooLarge);
    }

    let host = Host::of(request).ok_or(RequestError::NoHost)?;
    if request.method() == Method::CONNECT {
        return Err(RequestError::Method);
    }

    check_coding(request.headers())?;

    if let Some(query) = request.uri().path_and_query()
        && query.as_str().starts_with('?')
    {
        // Only an absolute target may omit its path (RFC 9112 section 3.2.1, RFC 9113 section
        // 8.3.1).
        if request.version() == Version::HTTP_2 || request.uri().authority().is_none() {
            return Err(RequestError::MalformedTarget);
        }
        let target = Uri::try_from(format!("/{}", query.as_str()));
        *request.uri_mut() = target.map_err(|_| RequestError::MalformedTarget)?;
    }

    Ok(host)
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
