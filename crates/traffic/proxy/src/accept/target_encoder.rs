//! Percent-encodes the characters of an HTTP/1.1 request target that scripts send raw and hyper
//! rejects.
//!
//! Only targets may change, so the encoder follows the framing of the requests (RFC 9112 section
//! 6). It has to agree with hyper only on valid requests, because hyper closes the connection after
//! any other. In doubt it stops encoding.

/// The part of a request that comes next.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Position {
    /// The method, or empty lines before it.
    #[default]
    Method,
    Path,
    Query,
    Version,
    Header,
    /// The rest of a body of known length, in bytes.
    Body(u64),
    ChunkSize,
    /// The rest of a chunk, with its CRLF.
    Chunk(u64),
    Trailer,
    /// Bytes that may belong to another protocol. All further bytes pass unchanged.
    Opaque,
}

/// The encoder of one connection.
#[derive(Debug, Default)]
pub(crate) struct TargetEncoder {
    position: Position,
    /// The start of a line that continues in the next read. hyper's size limits bound it.
    partial: Vec<u8>,
    /// The current request's `Content-Length`; zero without that header.
    length: u64,
    is_chunked: bool,
    /// Whether a request has asked for an upgrade other than `h2c`. Encoding ends after that
    /// request. The proxy never upgrades to `h2c`, so HTTP/1.1 continues in that case.
    may_upgrade: bool,
}

impl TargetEncoder {
    /// Consumes the next bytes from the client. Returns a replacement for all of `bytes`, or `None`
    /// if they pass unchanged.
    ///
    /// The caller must pass each byte of the connection once and in order, in pieces of any size.
    pub(crate) fn encode(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut encoded = Vec::new();

        // The input before this offset is in `encoded`. It stays zero if no byte needs encoding.
        let mut copied = 0;

        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            match self.position {
                Position::Opaque => break,
                Position::Method | Position::Path | Position::Query => {
                    let is_special =
                        |byte: &u8| matches!(byte, b' ' | b'?' | b'"' | b'#' | b'<' | b'>' | b'`');
                    let Some(offset) = rest.iter().position(is_special) else {
                        break;
                    };

                    at += offset + 1;

                    if self.needs_encoding(rest[offset]) {
                        encoded.extend_from_slice(&bytes[copied..at - 1]);
                        encoded.extend_from_slice(
                            percent_encoding::percent_encode_byte(rest[offset]).as_bytes(),
                        );
                        copied = at;
                    } else {
                        self.position = self.after_delimiter(rest[offset]);
                    }
                }
                // Body bytes are only counted, to find the start of the next request.
                Position::Body(left) | Position::Chunk(left) => {
                    let count =
                        usize::try_from(left).map_or(rest.len(), |left| left.min(rest.len()));
                    at += count;
                    self.position = match (self.position, left - count as u64) {
                        (Position::Body(_), 0) => self.next_request(),
                        (Position::Body(_), left) => Position::Body(left),
                        (_, 0) => Position::ChunkSize,
                        (_, left) => Position::Chunk(left),
                    };
                }
                // These lines stay unchanged too, but they determine the length of the body.
                Position::Version | Position::Header | Position::ChunkSize | Position::Trailer => {
                    at += self.take_line(rest);
                }
            }
        }
        (copied > 0).then(|| [&encoded, &bytes[copied..]].concat())
    }

    /// Whether a part of a body is still to come.
    pub(crate) const fn is_within_body(&self) -> bool {
        matches!(
            self.position,
            Position::Body(1..) | Position::ChunkSize | Position::Chunk(_)
        )
    }

    /// Whether a byte must be encoded in the current part of the request line. hyper rejects
    /// different bytes in path and query, and would cut a query off at `#`.
    fn needs_encoding(&self, byte: u8) -> bool {
        matches!(
            (self.position, byte),
            (Position::Path, b'<' | b'>' | b'`') | (Position::Query, b'"' | b'#' | b'<' | b'>')
        )
    }

    /// Returns the position after a byte of the request line. A space ends a part, and `?` ends the
    /// path.
    fn after_delimiter(&self, byte: u8) -> Position {
        match (self.position, byte) {
            (Position::Method, b' ') => Position::Path,
            (Position::Path, b'?') => Position::Query,
            (_, b' ') => Position::Version,
            (position, _) => position,
        }
    }

    /// Consumes bytes up to the end of a line, and returns their number.
    fn take_line(&mut self, bytes: &[u8]) -> usize {
        let count = memchr::memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1);
        let line = &bytes[..count];
        if !line.ends_with(b"\n") {
            self.partial.extend_from_slice(line);
        } else if self.partial.is_empty() {
            self.position = self.after_line(line).unwrap_or(Position::Opaque);
        } else {
            let mut whole = std::mem::take(&mut self.partial);
            whole.extend_from_slice(line);
            self.position = self.after_line(&whole).unwrap_or(Position::Opaque);
        }
        count
    }

    /// Returns the position after a whole line; `None` if the line is doubtful.
    fn after_line(&mut self, line: &[u8]) -> Option<Position> {
        Some(match (self.position, line) {
            (Position::Version, _) => Position::Header,
            (Position::Header, b"\r\n" | b"\n") if self.is_chunked => Position::ChunkSize,
            (Position::Header, b"\r\n" | b"\n") => Position::Body(self.length),
            (Position::Header, _) => {
                if let Some(length) = value_of(line, b"content-length:") {
                    self.length = std::str::from_utf8(length).ok()?.parse().ok()?;
                } else if let Some(protocol) = value_of(line, b"upgrade:") {
                    self.may_upgrade |= protocol != b"h2c";
                } else {
                    self.is_chunked |= value_of(line, b"transfer-encoding:").is_some();
                }
                Position::Header
            }
            _ if !line.ends_with(b"\r\n") => return None,
            (Position::Trailer, b"\r\n") => self.next_request(),
            (Position::Trailer, _) => Position::Trailer,
            _ => match httparse::parse_chunk_size(line).ok()? {
                httparse::Status::Complete((_, 0)) => Position::Trailer,
                httparse::Status::Complete((_, size)) => Position::Chunk(size.checked_add(2)?),
                httparse::Status::Partial => return None,
            },
        })
    }

    fn next_request(&mut self) -> Position {
        self.length = 0;
        self.is_chunked = false;
        if self.may_upgrade {
            Position::Opaque
        } else {
            Position::Method
        }
    }
}

/// Returns the value of a header line that begins with this name and colon, in lower case.
#[inline]
fn value_of<'a>(line: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let (start, value) = line.split_at_checked(name.len())?;

    // The colon's place rules most other names out, without a comparison.
    let is_same = start.ends_with(b":") && start.eq_ignore_ascii_case(name);
    is_same.then(|| value.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, Empty};
    use hyper::body::Incoming;
    use std::cell::RefCell;

    const REQUESTS: [&str; 3] = [
        "POST /a HTTP/1.1\r\n\
         Content-Length: 17\r\n\
         X: <a> \"b\"\r\n\
         \r\n\
         GET /<> HTTP/1.1\n\
         GET /b HTTP/1.1\n\
         A: b <\n\n",
        "PUT /a HTTP/1.1\r\n\
         Transfer-Encoding: chunked\r\n\
         \r\n\
         8;a=b\r\n\
         \r\n\
         \r\n\
         A /<\r\n\
         0\r\n\
         X: <\r\n\
         \r\n\
         GET /b HTTP/1.1\r\n\
         X: <\r\n\
         \r\n",
        "\r\n\
         GET /a HTTP/1.1\r\n\
         Upgrade: h2c\r\n\
         \r\n\
         PUT /b HTTP/1.1\r\n\
         content-length:4\r\n\
         \r\n <> ",
    ];

    fn encoded(bytes: &[u8], piece: usize) -> Vec<u8> {
        let mut encoder = TargetEncoder::default();
        bytes
            .chunks(piece)
            .flat_map(|piece| encoder.encode(piece).unwrap_or_else(|| piece.to_vec()))
            .collect()
    }

    /// Returns the headers and bodies of the complete requests that hyper finds.
    fn parsed(bytes: &[u8]) -> Vec<(http::HeaderMap, bytes::Bytes)> {
        let requests = RefCell::new(Vec::new());
        let service = hyper::service::service_fn(|request: http::Request<Incoming>| async {
            let (head, body) = request.into_parts();
            let body = body.collect().await?.to_bytes();
            requests.borrow_mut().push((head.headers, body));
            Ok::<_, hyper::Error>(http::Response::new(Empty::<bytes::Bytes>::new()))
        });

        let io = hyper_util::rt::TokioIo::new(tokio::io::join(bytes, tokio::io::sink()));
        let connection = hyper::server::conn::http1::Builder::new()
            .half_close(true)
            .serve_connection(io, service);
        drop(
            tokio::runtime::Builder::new_current_thread()
                .build()
                .unwrap()
                .block_on(connection),
        );
        requests.take()
    }

    #[test]
    fn only_targets_are_encoded() {
        for before in REQUESTS {
            assert_eq!(parsed(before.as_bytes()).len(), 2, "{before}");
            let sent = format!("{before}GET /<\"`?\"<`#> HTTP/1.1\r\nUpgrade: tcp\r\n\r\nGET /< ");
            let wanted = format!(
                "{before}GET /%3C\"%60?%22%3C`%23%3E HTTP/1.1\r\nUpgrade: tcp\r\n\r\nGET /< "
            );
            for piece in 1..=sent.len() {
                assert_eq!(
                    String::from_utf8(encoded(sent.as_bytes(), piece)).unwrap(),
                    wanted
                );
            }
        }
    }

    proptest::proptest! {
        // Each case runs a server twice.
        #![proptest_config(proptest::test_runner::Config::default())]

        /// Every request that hyper accepts keeps its headers and its body.
        #[test]
        fn fuzz_targets(
            sent in twinsite_fuzz::mutated(REQUESTS.map(Vec::from).into()),
            piece in 1_usize..200,
        ) {
            let before = parsed(&sent);
            let after = parsed(&encoded(&sent, piece));
            proptest::prop_assert!(
                after.starts_with(&before),
                "{:?} became {:?}",
                before,
                after
            );
        }
    }
}
