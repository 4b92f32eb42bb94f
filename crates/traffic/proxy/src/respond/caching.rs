//! Keeps errors out of caches. A route's headers are written for its content, and a browser would
//! keep an error for just as long.

use http::header::{CACHE_CONTROL, EXPIRES};
use http::{HeaderMap, HeaderName, HeaderValue};

/// The headers that give a response a lifetime in some cache.
static LIFETIME_HEADERS: [HeaderName; 7] = [
    CACHE_CONTROL,
    EXPIRES,
    HeaderName::from_static("cdn-cache-control"),
    HeaderName::from_static("cloudflare-cdn-cache-control"),
    HeaderName::from_static("edge-control"),
    HeaderName::from_static("surrogate-control"),
    HeaderName::from_static("x-accel-expires"),
];

/// Returns all that a response says about its lifetime.
pub(super) fn lifetime(headers: &HeaderMap) -> Vec<(&'static HeaderName, HeaderValue)> {
    let lines = |name| {
        let values = headers.get_all(name).iter();
        values.map(move |value| (name, value.clone()))
    };
    LIFETIME_HEADERS.iter().flat_map(lines).collect()
}

pub(super) fn forbid(headers: &mut HeaderMap) {
    for name in &LIFETIME_HEADERS {
        headers.remove(name);
    }
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
}
