//! Cookies of a series of probes. Without them, every request creates a session in the service's
//! store.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::collections::BTreeMap;

/// Maximum number of cookies.
const COOKIES_MAX: usize = 16;

/// Values by name.
#[derive(Debug, Default)]
pub(crate) struct CookieJar(BTreeMap<String, String>);

impl CookieJar {
    /// Request headers that continue the session. A service sets a `Secure` cookie only for
    /// requests that came by HTTPS.
    pub(crate) fn headers(&self) -> Vec<(HeaderName, HeaderValue)> {
        let proto = (
            HeaderName::from_static("x-forwarded-proto"),
            HeaderValue::from_static("https"),
        );
        let pairs: Vec<_> = self
            .0
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let cookie = HeaderValue::from_str(&pairs.join("; "))
            .ok()
            .filter(|cookie| !cookie.is_empty());
        std::iter::once(proto)
            .chain(cookie.map(|cookie| (header::COOKIE, cookie)))
            .collect()
    }

    /// Stores the cookies of a response.
    pub(crate) fn store(&mut self, headers: &HeaderMap) {
        let lines = headers.get_all(header::SET_COOKIE).iter();
        for (name, value) in lines.filter_map(|line| {
            line.to_str()
                .ok()?
                .split(';')
                .next()?
                .trim()
                .split_once('=')
        }) {
            if self.0.len() < COOKIES_MAX || self.0.contains_key(name) {
                self.0.insert(name.to_owned(), value.to_owned());
            }
        }
    }
}
