//! Determines a single host for a request, so that the route and the upstream always see the same
//! one.

use http::header::{self, HeaderValue};
use http::uri::Authority;
use http::{Request, Version};
use std::borrow::Cow;

/// A request's host.
pub(crate) struct Host<'a> {
    /// A valid authority without user info. It is empty if the request names no host.
    authority: Cow<'a, str>,
    /// Length of the name at the start of `authority`.
    name_length: usize,
    header: HostHeader,
}

/// What the upstream gets as `Host`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HostHeader {
    /// The client's header, which has the right value.
    Keep,
    /// This host, because the client's header is missing or may differ.
    Replace,
}

impl<'a> Host<'a> {
    fn new(authority: impl Into<Cow<'a, str>>, header: HostHeader) -> Self {
        let authority = authority.into();
        let text = authority.as_bytes();
        // The address of IPv6 stands in brackets, and has colons itself.
        let end = |wanted: u8| text.iter().position(|byte| *byte == wanted);
        let name_length = if text.starts_with(b"[") {
            end(b']').map(|at| at + 1)
        } else {
            end(b':')
        };
        Self {
            name_length: name_length.unwrap_or(text.len()),
            authority,
            header,
        }
    }

    /// Returns the host of a request without final dots, because `example.org.` names the same host
    /// as `example.org`.
    pub(crate) fn of<B>(request: &'a Request<B>) -> Option<Self> {
        let host = Self::as_sent(request)?;
        let name = host.name();
        if !name.ends_with('.') {
            return Some(host);
        }
        let plain = [
            name.trim_end_matches('.'),
            host.with_port().strip_prefix(name)?,
        ]
        .concat();
        is_authority(&plain).then(|| Self::new(plain, HostHeader::Replace))
    }

    /// Takes the host from `:authority` or an absolute target, or else from the single `Host`
    /// header (RFC 9112 section 3.2). Proxies may send an HTTP/2 request with only that header.
    ///
    /// Returns `None` if the host is invalid or ambiguous, or a required header is missing. The
    /// router then rejects the request.
    fn as_sent<B>(request: &'a Request<B>) -> Option<Self> {
        let mut headers = request.headers().get_all(header::HOST).iter();
        let host_header = headers.next();
        let second = headers.next();

        // With two `Host` headers, the route and the upstream could each take another one.
        if second.is_some() {
            return None;
        }
        if request.version() == Version::HTTP_2
            && let Some(authority) = request.uri().authority()
        {
            return Self::of_pseudo_header(authority, host_header);
        }

        // Without `:authority`, only HTTP/1.0 may omit the header.
        if host_header.is_none() && request.version() != Version::HTTP_10 {
            return None;
        }

        // An absolute target overrides the header.
        if let Some(authority) = request.uri().authority() {
            let authority = match authority.as_str().rsplit_once('@') {
                None => authority.as_str(),
                // The part after the user info must be a valid host. In `[user@2001:db8::1]` it is
                // not.
                Some((_user_info, host)) => is_authority(host).then_some(host)?,
            };
            return Some(Self::new(authority, HostHeader::Replace));
        }

        // An empty header is valid, and so is none in HTTP/1.0. The host name is then empty.
        let Some(host_header) = host_header.filter(|host_header| !host_header.is_empty()) else {
            let header = if host_header.is_some() {
                HostHeader::Keep
            } else {
                HostHeader::Replace
            };
            return Some(Self::new("", header));
        };

        let authority = host_header.to_str().ok()?;
        if let Some(name_length) = plain_name_length(authority) {
            return Some(Self {
                authority: authority.into(),
                name_length,
                header: HostHeader::Keep,
            });
        }
        is_authority(authority).then(|| Self::new(authority, HostHeader::Keep))
    }

    /// Takes the host from HTTP/2's `:authority`, which a `Host` header must not contradict (RFC
    /// 9113 section 8.3.1).
    fn of_pseudo_header(
        authority: &'a Authority,
        host_header: Option<&HeaderValue>,
    ) -> Option<Self> {
        let agree = host_header.is_none_or(|host_header| {
            host_header
                .as_bytes()
                .eq_ignore_ascii_case(authority.as_str().as_bytes())
        });
        (agree && !authority.as_str().contains('@'))
            .then(|| Self::new(authority.as_str(), HostHeader::Replace))
    }

    /// Returns the host name without the port.
    pub(crate) fn name(&self) -> &str {
        &self.with_port()[..self.name_length]
    }

    /// Returns the host with its port, if the request has one.
    pub(crate) fn with_port(&self) -> &str {
        &self.authority
    }

    /// Returns the value to set as `Host`, unless the header already has it.
    pub(crate) fn header_override(&self) -> Option<HeaderValue> {
        // An authority is always a valid header value.
        let to_value =
            || HeaderValue::from_str(self.with_port()).unwrap_or(HeaderValue::from_static(""));
        (self.header == HostHeader::Replace).then(to_value)
    }
}

/// Whether a text is a host with an optional port. User info is not allowed, because other parsers
/// might read it differently.
fn is_authority(text: &str) -> bool {
    !text.contains('@') && Authority::try_from(text).is_ok()
}

/// Returns the length of the name in a usual authority. Unlike the full parser, it makes no copy.
fn plain_name_length(text: &str) -> Option<usize> {
    let is_of_name = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
    let name_length = text.bytes().take_while(is_of_name).count();

    let has_plain_port = match &text.as_bytes()[name_length..] {
        [] => true,
        [b':', port @ ..] => port.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    (name_length > 0 && has_plain_port).then_some(name_length)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name to route by and the header for the upstream.
    fn host(version: Version, target: &str, lines: &[&'static str]) -> Option<(String, String)> {
        let mut request = Request::builder().version(version).uri(target);
        for line in lines {
            request = request.header(header::HOST, *line);
        }

        let sent = request.body(()).unwrap();
        let host = Host::of(&sent)?;
        let mut request = sent.clone();
        if let Some(unsaid) = host.header_override() {
            request.headers_mut().insert(header::HOST, unsaid);
        }

        let lines: Vec<_> = request.headers().get_all(header::HOST).iter().collect();
        assert_eq!(lines.len(), 1);
        Some((
            host.name().to_owned(),
            lines[0].to_str().unwrap().to_owned(),
        ))
    }

    #[test]
    fn the_route_and_the_upstream_see_the_same_host() {
        let both = |name: &str, header: &str| Some((name.to_owned(), header.to_owned()));
        let new = |target: &str, lines: &[&'static str]| host(Version::HTTP_11, target, lines);
        assert_eq!(
            new("/", &["meet.example.org:8080"]),
            both("meet.example.org", "meet.example.org:8080")
        );
        assert_eq!(
            new("/", &["[2001:db8::1]:80"]),
            both("[2001:db8::1]", "[2001:db8::1]:80")
        );

        assert_eq!(
            new("/", &["[2001:db8::1]"]),
            both("[2001:db8::1]", "[2001:db8::1]")
        );
        assert_eq!(new("http://a:81/x", &["b"]), both("a", "a:81"));
        assert_eq!(new("http://who:secret@a/x", &["b"]), both("a", "a"));
        assert_eq!(new("/", &[""]), both("", ""));
        assert_eq!(host(Version::HTTP_10, "/", &[]), both("", ""));
        assert_eq!(host(Version::HTTP_10, "http://a/", &[]), both("a", "a"));
    }

    #[test]
    fn a_request_needs_exactly_one_valid_host() {
        for lines in [
            &[][..],
            &["a", "b"],
            &["a", "a"],
            &["who@a"],
            &["a b"],
            &["a/b"],
            &["a, b"],
        ] {
            assert_eq!(host(Version::HTTP_11, "/", lines), None, "{lines:?}");
        }

        assert_eq!(host(Version::HTTP_11, "http://a/", &[]), None);
        assert_eq!(host(Version::HTTP_11, "http://a/", &["a", "a"]), None);
        assert_eq!(host(Version::HTTP_10, "/", &["a", "b"]), None);
        assert_eq!(
            host(
                Version::HTTP_11,
                "http://[who:secret@2001:db8::1]:80/",
                &["a"]
            ),
            None
        );
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        #[test]
        fn a_plain_authority_is_valid(text in "[a-z0-9.:@_-]{0,9}(:[0-9]{0,7})?") {
            if let Some(length) = plain_name_length(&text) {
                proptest::prop_assert!(is_authority(&text));
                proptest::prop_assert_eq!(length, Host::new(&*text, HostHeader::Keep).name_length);
            }
        }

        /// For any input, the route and the upstream see the same host, and it cannot be parsed as
        /// a different one.
        #[test]
        fn fuzz_host(
            bytes in twinsite_fuzz::mutated(
                [
                    "meet.example.org:8080",
                    "[2001:db8::1]:80",
                    "who:secret@a",
                    "http://a:81/x?y",
                    "",
                ]
                .map(Vec::from)
                .into(),
            ),
        ) {
            let line = HeaderValue::from_bytes(&bytes).ok();
            let target = http::Uri::try_from(&bytes[..]).unwrap_or_default();
            for (line, target) in [
                (line, http::Uri::from_static("/")),
                (Some(HeaderValue::from_static("b")), target),
            ] {
                let mut request = Request::new(());
                request
                    .headers_mut()
                    .extend(line.map(|line| (header::HOST, line)));
                *request.uri_mut() = target;
                let sent = request.clone();
                let Some(host) = Host::of(&sent) else {
                    continue;
                };
                if let Some(unsaid) = host.header_override() {
                    request.headers_mut().insert(header::HOST, unsaid);
                }
                *request.uri_mut() = http::Uri::from_static("/");
                let again = Host::of(&request).unwrap();
                proptest::prop_assert_eq!(
                    (again.name(), again.with_port()),
                    (host.name(), host.with_port())
                );
                proptest::prop_assert!(
                    !host.with_port().contains(['@', '/', ' ']),
                    "{}",
                    host.with_port()
                );
            }
        }
    }
}
