//! The request headers that are sent to an upstream.
//!
//! They are generated while being written and the originals stay unchanged, because a request may
//! be retried on another upstream.

use super::headers::{
    self, FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP,
    named_in_connection,
};
use crate::route::client_address::Origin;
use crate::route::edits::{Edits, Values};
use crate::route::match_input::scheme_name;
use crate::tunnel::upgrade::UpgradeKind;
use http::Version;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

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
    /// The client's address as a header value. Behind trusted proxies, the client has already been
    /// identified, so `X-Forwarded-For` gets only this address.
    pub(crate) address: HeaderValue,
    /// Replacement for `Host`, which HTTP/2 omits and an absolute request target overrides.
    pub(crate) host: Option<HeaderValue>,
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
        self.each(|name, value| {
            map.append(name, value.clone());
        });
        map
    }

    /// Calls `emit` for each header in order.
    pub(crate) fn each(&self, mut emit: impl FnMut(&HeaderName, &HeaderValue)) {
        match self {
            Self::Original(headers, forwarded) => forwarded.each(headers, &mut emit),
            Self::Edited(headers) => {
                let framing = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING];
                headers
                    .iter()
                    .filter(|(name, _)| !framing.contains(name))
                    .for_each(|(name, value)| emit(name, value));
            }
        }
    }
}

impl ForwardedInfo {
    /// Emits `Host`, then the client's end-to-end headers, then the headers of this hop.
    fn each(&self, headers: &HeaderMap, emit: &mut impl FnMut(&HeaderName, &HeaderValue)) {
        let hop_by_hop = named_in_connection(headers);
        let host = self.host.as_ref().or_else(|| headers.get(header::HOST));
        if let Some(host) = host {
            emit(&header::HOST, host);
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
                HeaderSource::EndToEnd | HeaderSource::Cookie => emit(name, value),
                HeaderSource::Te => {
                    takes_trailers |= headers::lists(headers, &header::TE, "trailers");
                }
                HeaderSource::ForwardedHost => forwarded_host = Some(value),
                HeaderSource::ForwardedPort => forwarded_port = Some(value),
                // `Host` was emitted above. The others are dropped, or get this node's values.
                HeaderSource::Host | HeaderSource::Ours => {}
            }
        }

        if cookies > 0 {
            emit(&header::COOKIE, &joined_cookies(headers));
        }

        if takes_trailers {
            emit(&header::TE, &HeaderValue::from_static("trailers"));
            // A sender of `TE` must list it in `Connection` (RFC 9110 section 10.1.4). An upgrade
            // does so in its own `Connection` line below. For an HTTP/2 upstream, `Connection` is
            // removed later.
            if self.upgrade.is_none() {
                emit(&header::CONNECTION, &HeaderValue::from_static("TE"));
            }
        }

        if let Some(kind) = self.upgrade {
            emit(
                &header::CONNECTION,
                &HeaderValue::from_static(if takes_trailers {
                    "upgrade, TE"
                } else {
                    "upgrade"
                }),
            );

            // `Opaque` is any other protocol than WebSocket that the route allows, so only the
            // client's header has its name.
            if kind == UpgradeKind::Opaque
                && let Some(protocol) = headers.get(header::UPGRADE)
            {
                emit(&header::UPGRADE, protocol);
            } else {
                emit(&header::UPGRADE, &HeaderValue::from_static("websocket"));
            }
        }

        emit(&FORWARDED_FOR, &self.address);
        emit(&REAL_IP, &self.address);
        emit(
            &FORWARDED_PROTO,
            &HeaderValue::from_static(scheme_name(self.origin.scheme)),
        );

        // Any client can forge the forwarded host and port. So they are passed on only from one of
        // the `trusted_proxies`, and only if they are single and valid.
        let is_trusted = |value: &HeaderValue, name: HeaderName| {
            self.origin.is_trusted
                && !value.is_empty()
                && headers.get_all(name).iter().nth(1).is_none()
        };
        let forwarded_host = forwarded_host.filter(|value| is_trusted(value, FORWARDED_HOST));
        if let Some(host) = forwarded_host.or(host) {
            emit(&FORWARDED_HOST, host);
        }

        let is_port =
            |value: &HeaderValue| value.to_str().is_ok_and(|port| port.parse::<u16>().is_ok());
        let forwarded_port =
            forwarded_port.filter(|value| is_trusted(value, FORWARDED_PORT) && is_port(value));
        match forwarded_port {
            Some(port) => emit(&FORWARDED_PORT, port),
            None => emit(&FORWARDED_PORT, &self.port()),
        }

        let via = if self.version == Version::HTTP_2 {
            "2.0 twinsite"
        } else {
            "1.1 twinsite"
        };
        emit(&header::VIA, &HeaderValue::from_static(via));
    }

    /// Returns the local port of the client's connection as a header value.
    fn port(&self) -> HeaderValue {
        match self.origin.port {
            80 => HeaderValue::from_static("80"),
            443 => HeaderValue::from_static("443"),
            other => HeaderValue::from(other),
        }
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
            address: headers::address(client),
            host: None,
            version,
            upgrade: None,
        }
    }

    fn passed(pairs: &[(&'static str, &'static str)], forwarded: ForwardedInfo) -> HeaderMap {
        UpstreamHeaders::new(headers::tests::headers(pairs), forwarded, None).to_map()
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
