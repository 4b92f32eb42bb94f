//! The request headers that are sent to an upstream.
//!
//! They are generated while being written and the originals stay unchanged, because a request may
//! be retried on another upstream.

use super::address_text::AddressText;
use super::headers::{
    self, ConnectionOptions, FORWARDED_HOST, FORWARDED_PORT, named_in_connection,
};
use crate::route::client_address::Origin;
use crate::route::edits::{Edits, Values};
use crate::route::match_input::scheme_name;
use crate::tunnel::upgrade::UpgradeKind;
use http::Version;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

/// Takes headers in their order.
pub(crate) trait HeaderSink {
    fn put(&mut self, name: &HeaderName, value: &HeaderValue);

    /// Takes a header that is known to be valid.
    fn put_own(&mut self, name: &'static str, value: &[u8]);
}

impl HeaderSink for HeaderMap {
    fn put(&mut self, name: &HeaderName, value: &HeaderValue) {
        self.append(name, value.clone());
    }

    fn put_own(&mut self, name: &'static str, value: &[u8]) {
        if let Ok(value) = HeaderValue::from_bytes(value) {
            self.append(HeaderName::from_static(name), value);
        }
    }
}

/// Writes HTTP/1.1 header lines. Valid headers have no line break, so they are not escaped.
impl HeaderSink for Vec<u8> {
    fn put(&mut self, name: &HeaderName, value: &HeaderValue) {
        write_line(self, name.as_str(), value.as_bytes());
    }

    #[inline]
    fn put_own(&mut self, name: &'static str, value: &[u8]) {
        write_line(self, name, value);
    }
}

#[allow(
    clippy::inline_always,
    reason = "a constant name then needs no call to copy it"
)]
#[inline(always)]
fn write_line(head: &mut Vec<u8>, name: &str, value: &[u8]) {
    head.extend_from_slice(name.as_bytes());
    head.extend_from_slice(b": ");
    head.extend_from_slice(value);
    head.extend_from_slice(b"\r\n");
}

/// The headers for an upstream request. The body length is excluded, because the sender of the body
/// sets it.
pub(crate) enum UpstreamHeaders {
    /// The original headers, and the forwarding information to add.
    Original(HeaderMap, ForwardedInfo),
    /// The final headers, computed in advance because the route edits them.
    Edited(HeaderMap),
}

/// The values for the forwarding headers. A client's own forwarding headers are ignored. A trusted
/// proxy may supply the scheme, host and port that the client used.
pub(crate) struct ForwardedInfo {
    /// The client's scheme, the local port, and whether a trusted proxy sent the request.
    pub(crate) origin: Origin,
    /// The client's address. Behind trusted proxies, the client has already been
    /// identified, so `X-Forwarded-For` gets only this address.
    pub(crate) address: AddressText,
    /// Replacement for `Host`, which HTTP/2 omits and an absolute request target overrides.
    pub(crate) host: Option<HeaderValue>,
    pub(crate) connection: ConnectionOptions,
    /// The client's HTTP version.
    pub(crate) version: Version,
    /// The upgrade to request, if any.
    pub(crate) upgrade: Option<UpgradeKind>,
}

/// Classifies a request header by its source.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HeaderSource {
    /// An end-to-end header from the client, forwarded unchanged.
    EndToEnd,
    Ours,
    Host,
    ForwardedHost,
    ForwardedPort,
    Te,
    Cookie,
}

fn source_of(name: &HeaderName) -> HeaderSource {
    match name.as_str() {
        "host" => HeaderSource::Host,
        "te" => HeaderSource::Te,
        "cookie" => HeaderSource::Cookie,
        "x-forwarded-host" => HeaderSource::ForwardedHost,
        "x-forwarded-port" => HeaderSource::ForwardedPort,
        "content-length" | "expect" | "forwarded" | "x-forwarded-for" | "x-forwarded-proto"
        | "x-real-ip" | "x-twinsite-trace" => HeaderSource::Ours,
        name if headers::is_hop_by_hop(name) || imitates_forwarding_header(name) => {
            HeaderSource::Ours
        }
        _ => HeaderSource::EndToEnd,
    }
}

/// Whether a name is that of a forwarding header with underscores for dashes. CGI and WSGI servers
/// merge the two.
fn imitates_forwarding_header(name: &str) -> bool {
    let begins_with = |prefix: &str| {
        let dashed = name
            .bytes()
            .map(|byte| if byte == b'_' { b'-' } else { byte });
        dashed.take(prefix.len()).eq(prefix.bytes())
    };
    name.starts_with('x')
        && name.contains('_')
        && (begins_with("x-forwarded-")
            || (name.len() == "x-real-ip".len() && begins_with("x-real-ip")))
}

impl UpstreamHeaders {
    /// Builds the headers and applies the route's edits.
    pub(crate) fn new(
        headers: HeaderMap,
        forwarded: ForwardedInfo,
        edits: Option<(&Edits, Values)>,
    ) -> Self {
        let original = Self::Original(headers, forwarded);
        let Some((edits, values)) = edits else {
            return original;
        };
        let mut edited = original.to_map();
        edits.apply(values, &mut edited);
        Self::Edited(edited)
    }

    /// Collects the headers into a map.
    pub(crate) fn to_map(&self) -> HeaderMap {
        let mut map = HeaderMap::new();
        self.write_to(&mut map);
        map
    }

    /// Whether a line of `Accept` begins with this media type.
    pub(crate) fn accepts(&self, media_type: &str) -> bool {
        let (Self::Original(headers, _) | Self::Edited(headers)) = self;
        let mut lines = headers.get_all(header::ACCEPT).iter();
        lines.any(|line| line.as_bytes().starts_with(media_type.as_bytes()))
    }

    /// Whether the request is a gRPC call, which HTTP/1.1 cannot carry.
    pub(crate) fn need_http2(&self) -> bool {
        let (Self::Original(headers, _) | Self::Edited(headers)) = self;
        super::streams::needs_http2(headers)
    }

    pub(crate) fn write_to(&self, sink: &mut impl HeaderSink) {
        match self {
            Self::Original(headers, forwarded) => forwarded.write_to(headers, sink),
            Self::Edited(headers) => {
                let framing = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING];
                headers
                    .iter()
                    .filter(|(name, _)| !framing.contains(name))
                    .for_each(|(name, value)| sink.put(name, value));
            }
        }
    }
}

impl ForwardedInfo {
    /// Writes `Host`, then the client's end-to-end headers, then the headers of this hop.
    fn write_to(&self, headers: &HeaderMap, sink: &mut impl HeaderSink) {
        let hop_by_hop = if self.connection.names_headers {
            named_in_connection(headers)
        } else {
            Vec::new()
        };
        // `Host` is usually the first header, so this search is short.
        let sent_host = || headers.iter().find(|(name, _)| **name == header::HOST);
        let host = self.host.as_ref().or_else(|| Some(sent_host()?.1));
        if let Some(host) = host {
            sink.put(&header::HOST, host);
        }

        let mut forwarded_host = None;
        let mut forwarded_port = None;
        let mut takes_trailers = false;
        let mut cookies = 0;
        for (name, value) in headers {
            // The headers that `Connection` lists end at this hop. A correct client lists `TE`
            // there, but its wish for trailers is passed on below.
            if !hop_by_hop.is_empty() && hop_by_hop.contains(name) && name != header::TE {
                continue;
            }

            match source_of(name) {
                // HTTP/2 may split the cookies over several lines, which are joined after the loop.
                HeaderSource::Cookie if self.version == Version::HTTP_2 => cookies += 1,
                HeaderSource::EndToEnd | HeaderSource::Cookie => sink.put(name, value),
                HeaderSource::Te => {
                    takes_trailers |= headers::lists(headers, &header::TE, "trailers");
                }
                HeaderSource::ForwardedHost => forwarded_host = Some(value),
                HeaderSource::ForwardedPort => forwarded_port = Some(value),
                // `Host` was written above. The others are dropped, or get this node's values.
                HeaderSource::Host | HeaderSource::Ours => {}
            }
        }

        if cookies > 0 {
            sink.put(&header::COOKIE, &joined_cookies(headers));
        }

        if takes_trailers {
            sink.put_own("te", b"trailers");
            // A sender of `TE` must list it in `Connection` (RFC 9110 section 10.1.4). An upgrade
            // does so in its own `Connection` line below. For an HTTP/2 upstream, `Connection` is
            // removed later.
            if self.upgrade.is_none() {
                sink.put_own("connection", b"TE");
            }
        }

        if let Some(kind) = self.upgrade {
            let options = if takes_trailers {
                "upgrade, TE"
            } else {
                "upgrade"
            };
            sink.put_own("connection", options.as_bytes());

            // `Opaque` is any other protocol than WebSocket that the route allows, so only the
            // client's header has its name.
            if kind == UpgradeKind::Opaque
                && let Some(protocol) = headers.get(header::UPGRADE)
            {
                sink.put(&header::UPGRADE, protocol);
            } else {
                sink.put_own("upgrade", b"websocket");
            }
        }

        sink.put_own("x-forwarded-for", self.address.as_bytes());
        sink.put_own("x-real-ip", self.address.as_bytes());
        let scheme = scheme_name(self.origin.scheme);
        sink.put_own("x-forwarded-proto", scheme.as_bytes());

        // Any client can forge the forwarded host and port. So they are passed on only from one of
        // the `trusted_proxies`, and only if they are single and valid.
        let is_trusted = |value: &HeaderValue, name: &HeaderName| {
            self.origin.is_trusted
                && !value.is_empty()
                && headers.get_all(name).iter().nth(1).is_none()
        };
        let forwarded_host = forwarded_host.filter(|value| is_trusted(value, &FORWARDED_HOST));
        if let Some(host) = forwarded_host.or(host) {
            sink.put_own("x-forwarded-host", host.as_bytes());
        }

        let is_port =
            |value: &HeaderValue| value.to_str().is_ok_and(|port| port.parse::<u16>().is_ok());
        let forwarded_port =
            forwarded_port.filter(|value| is_trusted(value, &FORWARDED_PORT) && is_port(value));
        match forwarded_port {
            Some(port) => sink.put(&FORWARDED_PORT, port),
            None => {
                let mut digits = itoa::Buffer::new();
                sink.put_own(
                    "x-forwarded-port",
                    digits.format(self.origin.port).as_bytes(),
                );
            }
        }

        let via = if self.version == Version::HTTP_2 {
            b"2.0 twinsite"
        } else {
            b"1.1 twinsite"
        };
        sink.put_own("via", via);
    }
}

/// Joins cookie lines. HTTP/2 may send each cookie separately, but HTTP/1.1 allows only one line
/// (RFC 9113 section 8.2.3).
fn joined_cookies(headers: &HeaderMap) -> HeaderValue {
    let crumbs: Vec<_> = headers
        .get_all(header::COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    // Valid values joined by a valid separator are always valid.
    HeaderValue::from_bytes(&crumbs.join(&b"; "[..])).unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::header_summary::HeaderSummary;
    use twinsite_model::spec::Scheme;

    fn forwarded_info(is_trusted: bool, version: Version) -> ForwardedInfo {
        let scheme = if is_trusted {
            Scheme::Https
        } else {
            Scheme::Http
        };
        let client = "192.0.2.7".parse().unwrap();
        let origin = Origin {
            client,
            port: 8080,
            is_trusted,
            scheme,
        };

        ForwardedInfo {
            origin,
            address: AddressText::of(client),
            connection: ConnectionOptions::default(),
            host: None,
            version,
            upgrade: None,
        }
    }

    fn passed(pairs: &[(&'static str, &'static str)], forwarded: ForwardedInfo) -> HeaderMap {
        let sent = headers::tests::headers(pairs);
        let forwarded = ForwardedInfo {
            connection: HeaderSummary::of(&sent).connection,
            ..forwarded
        };
        UpstreamHeaders::new(sent, forwarded, None).to_map()
    }

    fn all<'a>(map: &'a HeaderMap, name: &str) -> Vec<&'a str> {
        map.get_all(name)
            .iter()
            .map(|value| value.to_str().unwrap())
            .collect()
    }

    #[test]
    fn a_client_cannot_forge_forwarding_headers() {
        let map = passed(
            &[
                ("x-forwarded-for", "10.0.0.1"),
                ("x-real-ip", "10.0.0.1"),
                ("forwarded", "for=10.0.0.1"),
                ("x-forwarded-proto", "https"),
                ("x-forwarded-host", "evil.example"),
                ("host", "meet.example.org"),
                ("accept", "*/*"),
                ("via", "1.0 somebody"),
            ],
            forwarded_info(false, Version::HTTP_11),
        );

        let expected = [
            ("host", vec!["meet.example.org"]),
            ("accept", vec!["*/*"]),
            ("x-forwarded-for", vec!["192.0.2.7"]),
            ("x-real-ip", vec!["192.0.2.7"]),
            ("x-forwarded-proto", vec!["http"]),
            ("x-forwarded-host", vec!["meet.example.org"]),
            ("x-forwarded-port", vec!["8080"]),
            ("via", vec!["1.0 somebody", "1.1 twinsite"]),
        ];
        assert_eq!(map.keys_len(), expected.len(), "{map:?}");

        for (name, values) in expected {
            assert_eq!(all(&map, name), values, "{name}");
        }
    }

    #[test]
    fn hop_by_hop_headers_are_not_forwarded() {
        let map = passed(
            &[
                ("host", "meet.example.org"),
                (
                    "connection",
                    "keep-alive, X-Secret, content-length, host, TE",
                ),
                ("x-secret", "1"),
                ("keep-alive", "timeout=5"),
                ("te", "trailers, deflate"),
                ("transfer-encoding", "chunked"),
                ("content-length", "5"),
                ("expect", "100-continue"),
            ],
            forwarded_info(false, Version::HTTP_11),
        );
        assert_eq!(
            (all(&map, "host"), all(&map, "te")),
            (vec!["meet.example.org"], vec!["trailers"])
        );
        assert_eq!(all(&map, "connection"), ["TE"]);

        for gone in [
            "x-secret",
            "keep-alive",
            "transfer-encoding",
            "content-length",
            "expect",
        ] {
            assert!(!map.contains_key(gone), "{gone}");
        }
    }

    #[test]
    fn a_trusted_proxy_sets_scheme_host_and_port() {
        let forwarded_headers = [
            ("x-forwarded-host", "a.example"),
            ("x-forwarded-port", "443"),
        ];
        let host = ("host", "meet.example.org");
        let map = passed(
            &[host, forwarded_headers[0], forwarded_headers[1]],
            forwarded_info(true, Version::HTTP_11),
        );
        assert_eq!(
            all(&map, "x-forwarded-for"),
            ["192.0.2.7"],
            "the client was identified before"
        );
        assert_eq!(all(&map, "x-forwarded-proto"), ["https"]);

        for (name, value) in forwarded_headers {
            assert_eq!(all(&map, name), [value]);
        }

        for nonsense in [&["99999"][..], &[""], &["80", "81"]] {
            let ports = nonsense.iter().map(|port| ("x-forwarded-port", *port));
            let map = passed(
                &[host].into_iter().chain(ports).collect::<Vec<_>>(),
                forwarded_info(true, Version::HTTP_11),
            );
            assert_eq!(all(&map, "x-forwarded-port"), ["8080"], "{nonsense:?}");
        }
    }

    #[test]
    fn cookies_of_http_2_become_one_line() {
        let cookies = [
            ("cookie", "a=1"),
            ("cookie", "b=2; c=3"),
            ("host", "meet.example.org"),
        ];
        let map = passed(&cookies, forwarded_info(false, Version::HTTP_2));
        assert_eq!(
            (all(&map, "cookie"), all(&map, "via")),
            (vec!["a=1; b=2; c=3"], vec!["2.0 twinsite"])
        );

        assert_eq!(
            all(
                &passed(&cookies, forwarded_info(false, Version::HTTP_11)),
                "cookie"
            ),
            ["a=1", "b=2; c=3"]
        );
    }

    #[test]
    fn a_websocket_request_gets_upgrade_headers() {
        let forwarded = ForwardedInfo {
            upgrade: Some(UpgradeKind::WebSocket),
            ..forwarded_info(false, Version::HTTP_11)
        };
        let map = passed(
            &[
                ("host", "x"),
                ("connection", "keep-alive, Upgrade"),
                ("upgrade", "WebSocket"),
            ],
            forwarded,
        );
        assert_eq!(
            (all(&map, "connection"), all(&map, "upgrade")),
            (vec!["upgrade"], vec!["websocket"])
        );
    }
}
