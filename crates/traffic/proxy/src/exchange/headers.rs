//! Header handling for forwarded messages (RFC 9110 section 7.6).

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use std::net::IpAddr;

pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(crate) const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// Requests the two headers below.
pub(crate) const TRACE: HeaderName = HeaderName::from_static("x-twinsite-trace");
/// The node that responded.
pub(crate) const NODE: HeaderName = HeaderName::from_static("x-twinsite-node");
/// The token of its lease.
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("x-twinsite-token");

/// Whether the request asks for a WebSocket upgrade.
pub(crate) fn wants_websocket(headers: &HeaderMap) -> bool {
    let upgrades = headers
        .get(header::UPGRADE)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"));
    upgrades && lists(headers, &header::CONNECTION, "upgrade")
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
    // A colon, a space, and the end of the line.
    headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 4)
        .sum()
}

pub(crate) fn address(address: IpAddr) -> HeaderValue {
    let text = match address {
        // This avoids the formatting machinery of `to_string` for each connection.
        IpAddr::V4(address) => {
            let mut text = String::with_capacity("255.255.255.255.".len());
            for octet in address.octets() {
                text.push_str(itoa::Buffer::new().format(octet));
                text.push('.');
            }
            text.pop();
            text
        }
        IpAddr::V6(address) => address.to_string(),
    };

    // An address is always a valid header value.
    HeaderValue::from_str(&text).unwrap_or(HeaderValue::from_static("unknown"))
}

/// Completes the headers of a response that switches to the first protocol in `Upgrade`.
pub(crate) fn confirm_upgrade(headers: &mut HeaderMap) {
    if let Some(protocol) = headers.get(header::UPGRADE).cloned() {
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
    fn an_upgrade_needs_both_headers() {
        assert!(wants_websocket(&headers(&[
            ("upgrade", "WebSocket"),
            ("connection", "keep-alive, Upgrade")
        ])));
        assert!(!wants_websocket(&headers(&[("upgrade", "websocket")])));
        assert!(!wants_websocket(&headers(&[
            ("upgrade", "h2c"),
            ("connection", "upgrade")
        ])));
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

    #[test]
    fn an_address_is_written_as_usual() {
        for text in ["0.0.0.0", "10.99.100.255", "192.0.2.1", "2001:db8::1"] {
            assert_eq!(address(text.parse().unwrap()), text);
        }
    }
}
