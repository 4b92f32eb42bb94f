//! Header handling for forwarded messages (RFC 9110 section 7.6).

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

pub(crate) static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) static FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
/// Requests the two headers below.
pub(crate) const TRACE: &str = "x-twinsite-trace";
/// The node that responded.
pub(crate) const NODE: HeaderName = HeaderName::from_static("x-twinsite-node");
/// The token of its lease.
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("x-twinsite-token");

/// The options in the lines of a `Connection` header.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ConnectionOptions {
    pub(crate) closes: bool,
    pub(crate) keeps_alive: bool,
    pub(crate) upgrades: bool,
    /// Whether they may list further hop-by-hop headers, which [`named_in`] returns.
    pub(crate) names_headers: bool,
}

impl ConnectionOptions {
    pub(crate) fn add_line(&mut self, line: &HeaderValue) {
        for option in line.as_bytes().split(|byte| *byte == b',') {
            let is = |name: &[u8]| option.trim_ascii().eq_ignore_ascii_case(name);
            if is(b"close") {
                self.closes = true;
            } else if is(b"keep-alive") {
                self.keeps_alive = true;
            } else if is(b"upgrade") {
                self.upgrades = true;
            } else {
                self.names_headers = true;
            }
        }
    }
}

/// Whether any line of the header lists this element.
pub(crate) fn lists(headers: &HeaderMap, name: &HeaderName, wanted: &str) -> bool {
    headers
        .get_all(name)
        .iter()
        .flat_map(elements)
        .any(|element| element.eq_ignore_ascii_case(wanted))
}

/// Splits a list into its elements (RFC 9110 section 5.6.1).
pub(crate) fn elements(value: &HeaderValue) -> impl Iterator<Item = &str> {
    value
        .to_str()
        .unwrap_or_default()
        .split([','])
        .map(str::trim_ascii)
        .filter(|element| !element.is_empty())
}

pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap) {
    let mut names = named_in_connection(headers);
    names.extend(
        headers
            .keys()
            .filter(|name| is_hop_by_hop(name.as_str()))
            .cloned(),
    );

    let trailers = lists(headers, &header::TE, "trailers");
    for name in names {
        headers.remove(name);
    }
    if trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
}

/// Headers that are hop-by-hop even if `Connection` does not list them.
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Whether a header is always hop-by-hop.
pub(crate) fn is_hop_by_hop(name: &str) -> bool {
    HOP_BY_HOP.contains(&name)
}

/// Returns the further hop-by-hop headers that `Connection` lists. The list is usually empty.
pub(crate) fn named_in_connection(headers: &HeaderMap) -> Vec<HeaderName> {
    headers
        .get_all(header::CONNECTION)
        .iter()
        .flat_map(named_in)
        .collect()
}

/// Returns the further hop-by-hop headers that one `Connection` line lists.
pub(crate) fn named_in(connection: &HeaderValue) -> impl Iterator<Item = HeaderName> {
    // The sender must not be able to remove the message's framing or target.
    let known = ["close", "keep-alive", "upgrade", "host", "content-length"];
    let others = elements(connection).filter(move |element| {
        !known
            .iter()
            .any(|known| known.eq_ignore_ascii_case(element))
    });
    others.filter_map(|element| element.parse().ok())
}

/// Estimates the wire size of the headers. hyper limits only its buffer, which may fill twice.
pub(crate) fn size(headers: &HeaderMap) -> usize {
    headers
        .iter()
        .map(|(name, value)| line_size(name, value))
        .sum()
}

pub(crate) fn line_size(name: &HeaderName, value: &HeaderValue) -> usize {
    name.as_str().len() + ": ".len() + value.len() + "\r\n".len()
}

/// Completes the headers of a response that switches to the first protocol in `Upgrade`.
pub(crate) fn confirm_upgrade(headers: &mut HeaderMap) {
    let mut lines = headers.get_all(header::UPGRADE).iter();
    if let (Some(protocol), Some(_second)) = (lines.next(), lines.next()) {
        let protocol = protocol.clone();
        headers.insert(header::UPGRADE, protocol);
    }
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
}

/// Prepares the response headers of an HTTP/2 upstream for the client.
pub(crate) fn prepare_response(headers: &mut HeaderMap) {
    // hyper sends only the trailers that `Trailer` announces, so that header must stay.
    let trailers: Vec<_> = headers.get_all(header::TRAILER).iter().cloned().collect();
    strip_hop_by_hop(headers);
    for announced in trailers {
        headers.append(header::TRAILER, announced);
    }

    // Only this node may set the trace headers.
    for name in [NODE, TOKEN] {
        headers.remove(name);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(name, value);
        }
        map
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut map = headers(&[
            ("host", "meet.example.org"),
            ("connection", "keep-alive, X-Secret, content-length"),
            ("x-secret", "1"),
            ("content-length", "5"),
            ("keep-alive", "timeout=5"),
            ("te", "trailers, deflate"),
            ("accept", "*/*"),
        ]);
        strip_hop_by_hop(&mut map);

        let left = headers(&[
            ("host", "meet.example.org"),
            ("content-length", "5"),
            ("te", "trailers"),
            ("accept", "*/*"),
        ]);
        assert_eq!(map, left);
    }

    #[test]
    fn an_upgrade_names_one_protocol() {
        let mut map = headers(&[("upgrade", "websocket"), ("upgrade", "h2c")]);
        confirm_upgrade(&mut map);
        assert_eq!(
            map,
            headers(&[("upgrade", "websocket"), ("connection", "upgrade")])
        );
    }

    #[test]
    fn an_upstream_cannot_set_the_trace_headers() {
        let mut map = headers(&[("server", "a"), ("x-twinsite-token", "9.9")]);
        prepare_response(&mut map);
        assert_eq!(map, headers(&[("server", "a")]));
    }
}
