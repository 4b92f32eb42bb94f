//! Parses the response head (RFC 9112 section 4).

use super::framing::{Framing, ProtocolViolation};
use crate::exchange::headers::{ConnectionOptions, elements, is_hop_by_hop, named_in};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue, UPGRADE};
use http::{Response, StatusCode, Version};
use httparse::{ParserConfig, Status};
use hyper::ext::ReasonPhrase;
use std::mem::MaybeUninit;
use std::time::Duration;

/// Number of headers that are parsed without an allocation.
const HEADERS_USUAL: usize = 100;
/// Maximum number of headers.
pub(super) const HEADERS_MAX: usize = 1_000;

/// A response head without its hop-by-hop headers.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) response: Response<()>,
    pub(super) framing: Framing,
    /// Whether another request may follow on the connection.
    pub(super) keeps_alive: bool,
    /// How long the connection is safe to reuse, if the upstream states it.
    pub(super) idle_max: Option<Duration>,
}

/// Parses a complete head and returns it with its length; `None` if it is incomplete.
///
/// `is_head_method` marks a HEAD request, whose response states a length but has no body.
pub(super) fn read(
    read: &Bytes,
    is_head_method: bool,
    bytes_max: usize,
) -> Result<Option<(usize, Head)>, ProtocolViolation> {
    match parse(
        read,
        is_head_method,
        bytes_max,
        &mut [const { MaybeUninit::uninit() }; HEADERS_USUAL],
    ) {
        Err(ProtocolViolation::TooManyHeaders) => parse(
            read,
            is_head_method,
            bytes_max,
            &mut vec![MaybeUninit::uninit(); HEADERS_MAX],
        ),
        parsed => parsed,
    }
}

/// Does the work of [`read`], with room for as many headers as `lines` has.
fn parse<'a>(
    read: &'a Bytes,
    is_head_method: bool,
    bytes_max: usize,
    lines: &mut [MaybeUninit<httparse::Header<'a>>],
) -> Result<Option<(usize, Head)>, ProtocolViolation> {
    let mut parsed = httparse::Response::new(&mut []);
    let parsing =
        ParserConfig::default().parse_response_with_uninit_headers(&mut parsed, read, lines);
    let length = match parsing {
        Ok(Status::Complete(length)) if length <= bytes_max => length,
        Ok(Status::Partial) if read.len() < bytes_max => return Ok(None),
        Ok(_) => return Err(ProtocolViolation::HeadTooLarge),
        Err(httparse::Error::TooManyHeaders) => return Err(ProtocolViolation::TooManyHeaders),
        Err(httparse::Error::HeaderName) => return Err(ProtocolViolation::HeaderName),
        Err(httparse::Error::HeaderValue) => return Err(ProtocolViolation::HeaderValue),
        Err(_) => return Err(ProtocolViolation::Head),
    };

    let status = parsed
        .code
        .and_then(|code| StatusCode::from_u16(code).ok())
        .ok_or(ProtocolViolation::Head)?;

    let version = if parsed.version == Some(1) {
        Version::HTTP_11
    } else {
        Version::HTTP_10
    };

    let mut framing_headers = FramingHeaders::default();
    let mut headers = HeaderMap::with_capacity(parsed.headers.len());
    for line in &*parsed.headers {
        let name =
            HeaderName::from_bytes(line.name.as_bytes()).map_err(|_| ProtocolViolation::Head)?;
        // The value shares the read buffer, which saves a copy.
        let value = HeaderValue::from_maybe_shared(read.slice_ref(line.value))
            .map_err(|_| ProtocolViolation::Head)?;

        let is_end_to_end = framing_headers.record(&name, &value);
        let names_new_protocol = status == StatusCode::SWITCHING_PROTOCOLS && name == UPGRADE;
        if is_end_to_end || names_new_protocol {
            headers.append(name, value);
        }
    }

    // The headers that `Connection` lists are hop-by-hop too, and may have come before it.
    // `named_in` omits `Upgrade` and `Content-Length`, so this loop leaves them.
    for name in &framing_headers.named {
        headers.remove(name);
    }

    let framing = framing_headers.framing(status, version, is_head_method)?;
    if framing_headers.is_chunked || framing_headers.is_unclear {
        // A length that is invalid or stands beside `Transfer-Encoding` must not be forwarded (RFC
        // 9112 section 6.3). `framing` has rejected such a response already, unless it has no body.
        headers.remove(CONTENT_LENGTH);
    }

    let keeps_alive = framing != Framing::Close && framing_headers.keeps_alive(version);
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = headers;

    // hyper writes the canonical reason itself, so only another one is stored.
    if let Some(reason) = parsed.reason
        && Some(reason) != status.canonical_reason()
        && let Ok(reason) = ReasonPhrase::try_from(reason.as_bytes())
    {
        response.extensions_mut().insert(reason);
    }

    Ok(Some((
        length,
        Head {
            response,
            framing,
            keeps_alive,
            idle_max: framing_headers.idle_max,
        },
    )))
}

/// The framing and connection information in a head.
#[derive(Debug, Default)]
struct FramingHeaders {
    length: Option<u64>,
    is_chunked: bool,
    /// Whether the length is ambiguous or uses an unknown form.
    is_unclear: bool,
    connection: ConnectionOptions,
    idle_max: Option<Duration>,
    /// Further hop-by-hop headers that `Connection` lists.
    named: Vec<HeaderName>,
}

impl FramingHeaders {
    /// Records framing and connection information from a header. Returns whether to forward the
    /// header.
    fn record(&mut self, name: &HeaderName, value: &HeaderValue) -> bool {
        match name.as_str() {
            "content-length" => {
                let length = content_length(value.as_bytes());
                self.is_unclear |=
                    length.is_none() || self.length.is_some_and(|former| Some(former) != length);
                // A repeated equal length is valid, and is forwarded once.
                return std::mem::replace(&mut self.length, length).is_none();
            }
            "transfer-encoding" => {
                self.is_unclear |=
                    self.is_chunked || !value.as_bytes().eq_ignore_ascii_case(b"chunked");
                self.is_chunked = true;
            }
            "connection" => {
                self.connection.add_line(value);
                if self.connection.names_headers {
                    self.named.extend(named_in(value));
                }
            }
            "keep-alive" => self.idle_max = idle_max(value),
            // hyper sends only the trailers that this header announces.
            "trailer" => return true,
            // These headers tell a client which proxy node has responded, and under which ownership
            // of the floating IP. An upstream must not set them.
            "x-twinsite-node" | "x-twinsite-token" => {}
            name => return !is_hop_by_hop(name),
        }
        false
    }

    /// Applies RFC 9112 section 6.3 strictly: a response that other parsers might frame differently
    /// is rejected.
    fn framing(
        &self,
        status: StatusCode,
        version: Version,
        is_head_method: bool,
    ) -> Result<Framing, ProtocolViolation> {
        let has_no_body = [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&status);
        if has_no_body || is_head_method || status.is_informational() {
            return Ok(Framing::Ended);
        }

        match (self.is_chunked, self.length) {
            _ if self.is_unclear => Err(ProtocolViolation::Length),
            (true, Some(_)) => Err(ProtocolViolation::Length),
            (true, None) if version == Version::HTTP_10 => Err(ProtocolViolation::Length),
            (true, None) => Ok(Framing::Size),
            (false, Some(length)) => Ok(Framing::Length(length)),
            (false, None) => Ok(Framing::Close),
        }
    }

    fn keeps_alive(&self, version: Version) -> bool {
        let ConnectionOptions {
            closes,
            keeps_alive,
            ..
        } = self.connection;
        !closes && !self.is_unclear && (version == Version::HTTP_11 || keeps_alive)
    }
}

/// Returns the `timeout` of a `Keep-Alive` header, less a margin for the travel times.
fn idle_max(value: &HeaderValue) -> Option<Duration> {
    let (_, seconds) = elements(value)
        .filter_map(|it| it.split_once('='))
        .find(|(name, _)| name.eq_ignore_ascii_case("timeout"))?;
    let timeout = Duration::from_secs(seconds.parse().ok()?);
    Some(
        timeout
            .saturating_sub(Duration::from_secs(1))
            .max(timeout / 2),
    )
}

/// Parses a length that consists only of digits.
fn content_length(value: &[u8]) -> Option<u64> {
    if value.is_empty() {
        return None;
    }

    value.iter().try_fold(0_u64, |length, byte| {
        let digit = char::from(*byte).to_digit(10)?;
        length.checked_mul(10)?.checked_add(digit.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 64 * 1024;

    fn head(text: &str) -> Result<Option<(usize, Head)>, ProtocolViolation> {
        read(&Bytes::copy_from_slice(text.as_bytes()), false, BYTES_MAX)
    }

    fn whole(text: &str) -> Head {
        let (length, head) = head(text).unwrap().unwrap();
        assert_eq!(length, text.len());
        head
    }

    #[test]
    fn an_upgrade_keeps_only_the_hop_by_hop_header_that_names_its_protocol() {
        let head = whole(
            "HTTP/1.1 101 Switching Protocols\r\n\
             Upgrade: websocket\r\n\
             Connection: Upgrade, X-Own\r\n\
             X-Own: 1\r\n\
             Keep-Alive: timeout=5\r\n\
             X-Twinsite-Token: 9.9\r\n\
             Sec-WebSocket-Accept: a\r\n\
             \r\n",
        );

        let headers = head.response.headers();
        let mut names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["sec-websocket-accept", "upgrade"]);
    }

    #[test]
    fn hop_by_hop_headers_are_not_forwarded() {
        let head = whole(
            "HTTP/1.1 200 Fine\r\n\
             Connection: Keep-Alive, X-Own\r\n\
             Keep-Alive: timeout=5\r\n\
             X-Own: 1\r\n\
             Content-Length: 2\r\n\
             Content-Length: 2\r\n\
             X-Twinsite-Token: 9.9\r\n\
             Set-Cookie: a=1\r\n\
             Set-Cookie: b=2\r\n\
             \r\n",
        );
        assert_eq!((head.framing, head.keeps_alive), (Framing::Length(2), true));

        let headers = head.response.headers();
        assert_eq!(
            headers.get_all("set-cookie").iter().collect::<Vec<_>>(),
            ["a=1", "b=2"]
        );
        assert_eq!(
            (headers.len(), &headers["content-length"]),
            (3, &HeaderValue::from_static("2"))
        );

        assert_eq!(
            head.response
                .extensions()
                .get::<ReasonPhrase>()
                .unwrap()
                .as_bytes(),
            b"Fine"
        );
    }

    #[test]
    fn ambiguous_framing_is_rejected() {
        let framing = |status: &str, header_lines: &str| {
            head(&format!("HTTP/1.1 {status} \r\n{header_lines}\r\n"))
                .map(|head| head.unwrap().1.framing)
        };
        assert_eq!(
            framing("200", "Transfer-Encoding: Chunked\r\n"),
            Ok(Framing::Size)
        );
        assert_eq!(framing("200", ""), Ok(Framing::Close));
        assert_eq!(framing("304", "Content-Length: 9\r\n"), Ok(Framing::Ended));
        assert_eq!(framing("204", ""), Ok(Framing::Ended));

        for unclear in [
            "Content-Length: 2\r\nContent-Length: 3\r\n",
            "Content-Length: 2\r\nTransfer-Encoding: chunked\r\n",
            "Content-Length: 2, 2\r\n",
            "Content-Length: +2\r\n",
            "Content-Length: 99999999999999999999\r\n",
            "Content-Length: \r\n",
            "Transfer-Encoding: gzip, chunked\r\n",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
        ] {
            assert_eq!(
                framing("200", unclear),
                Err(ProtocolViolation::Length),
                "{unclear}"
            );
            let empty = whole(&format!("HTTP/1.1 304 \r\n{unclear}\r\n"));
            assert_eq!(
                empty.response.headers().get(CONTENT_LENGTH),
                None,
                "{unclear}"
            );
        }
        let old = head("HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n");
        assert!(matches!(old, Err(ProtocolViolation::Length)));
    }

    #[test]
    fn keep_alive_follows_the_version_and_connection_header() {
        let kept = |version: &str, header_lines: &str| {
            whole(&format!(
                "HTTP/{version} 200 OK\r\nContent-Length: 0\r\n{header_lines}\r\n"
            ))
            .keeps_alive
        };
        assert!(
            kept("1.1", "") && !kept("1.1", "Connection: x, Close\r\nConnection: keep-alive\r\n")
        );
        assert!(!kept("1.0", "") && kept("1.0", "Connection: keep-alive\r\n"));
        assert!(
            !whole("HTTP/1.1 200 OK\r\n\r\n").keeps_alive,
            "it ends with its body"
        );
    }

    #[test]
    fn partial_heads_wait_and_invalid_heads_are_rejected() {
        let text = "HTTP/1.1 200 OK\r\nServer: x\r\n\r\n";
        for end in 1..text.len() {
            assert!(matches!(head(&text[..end]), Ok(None)), "{end}");
        }

        for wrong in ["HTTP/2 200 OK\r\n", "hello\r\n", "HTTP/1.1 099 OK\r\n\r\n"] {
            assert!(
                matches!(head(wrong), Err(ProtocolViolation::Head)),
                "{wrong}"
            );
        }

        let many = "A: 1\r\n".repeat(HEADERS_MAX + 1);
        let long = format!("A: {}\r\n", "x".repeat(BYTES_MAX));
        for (large, violation) in [
            (many, ProtocolViolation::TooManyHeaders),
            (long, ProtocolViolation::HeadTooLarge),
        ] {
            let text = format!("HTTP/1.1 200 OK\r\n{large}");
            assert_eq!(head(&text).err(), Some(violation));
        }
    }
}
