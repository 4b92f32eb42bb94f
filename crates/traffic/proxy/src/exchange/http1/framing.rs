//! Finds the end of a response body (RFC 9112 sections 6 and 7).

use bytes::{Buf, Bytes};
use http::header::{HeaderMap, HeaderName, HeaderValue};

/// Maximum length of a chunk size line, or of all trailers.
const LINE_MAX: usize = 8 * 1024;
/// Maximum number of trailers.
const TRAILERS_MAX: usize = 32;

/// The framing of a body and the decoder's position in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    /// This many bytes are left.
    Length(u64),
    /// A chunk's size is next.
    Size,
    /// This many bytes of a chunk are left.
    Chunk(u64),
    /// The CRLF after a chunk is next.
    ChunkEnd,
    /// The trailers are next.
    Trailers,
    /// The body ends when the connection closes.
    Close,
    /// The body has ended.
    Ended,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum BodyItem {
    Data(Bytes),
    Trailers(HeaderMap),
    /// More has to be read first.
    More,
    End,
}

/// A reason to reject an upstream's response: it breaks the protocol or exceeds a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolViolation {
    #[error("the response head is not valid HTTP/1.1")]
    Head,
    #[error("a header line is folded or has an invalid name")]
    HeaderName,
    #[error("a header value contains a control character")]
    HeaderValue,
    #[error("the response head is larger than proxy.head_bytes_max")]
    HeadTooLarge,
    #[error("the response has too many headers")]
    TooManyHeaders,
    #[error("too many interim responses came before it")]
    TooManyInterim,
    #[error("only nginx follows X-Accel-Redirect; let the upstream send the file itself")]
    AccelRedirect,
    #[error("it switches to a protocol that the client did not request")]
    Upgrade,
    #[error("it is not valid HTTP/2, or its head is larger than proxy.head_bytes_max")]
    Http2,
    #[error("the response length is ambiguous or invalid")]
    Length,
    #[error("a response chunk is malformed")]
    Chunk,
    #[error("the response was cut off before its end")]
    CutOff,
}

impl Framing {
    /// Decodes the next item from the buffer.
    ///
    /// It removes the decoded bytes from `read`, and advances `self`. The loop passes over framing
    /// that yields no item, such as a chunk's size line.
    ///
    /// After `More`, the caller appends new bytes to `read`, or calls `cut_off` if the connection
    /// has closed. Only that call ends a body in the state `Close`.
    pub(super) fn next(&mut self, read: &mut Bytes) -> Result<BodyItem, ProtocolViolation> {
        loop {
            match *self {
                Self::Ended => return Ok(BodyItem::End),
                Self::Length(0) => *self = Self::Ended,
                Self::Chunk(0) => *self = Self::ChunkEnd,
                // All other states need input.
                _ if read.is_empty() => return Ok(BodyItem::More),
                Self::Close => return Ok(BodyItem::Data(std::mem::take(read))),
                Self::Length(left) => {
                    let data = up_to(read, left);
                    *self = Self::Length(left - data.len() as u64);
                    return Ok(BodyItem::Data(data));
                }
                Self::Chunk(left) => {
                    let data = up_to(read, left);
                    *self = Self::Chunk(left - data.len() as u64);
                    return Ok(BodyItem::Data(data));
                }
                Self::ChunkEnd => match read.get(..2) {
                    Some(b"\r\n") => {
                        read.advance(2);
                        *self = Self::Size;
                    }
                    // Only the first half of the CRLF has arrived.
                    None if read[0] == b'\r' => return Ok(BodyItem::More),
                    _ => return Err(ProtocolViolation::Chunk),
                },
                Self::Size => match size(read)? {
                    // A chunk of size zero is the last one.
                    Some(0) => *self = Self::Trailers,
                    Some(size) => *self = Self::Chunk(size),
                    None => return Ok(BodyItem::More),
                },
                Self::Trailers => {
                    let Some(trailers) = trailers(read)? else {
                        return Ok(BodyItem::More);
                    };
                    *self = Self::Ended;
                    if !trailers.is_empty() {
                        return Ok(BodyItem::Trailers(trailers));
                    }
                }
            }
        }
    }

    /// Whether the buffer completes the body. Consumes a terminator that has already arrived, so
    /// that the end is reported with the last data.
    pub(super) fn is_over(&mut self, read: &mut Bytes) -> bool {
        if matches!(self, Self::Length(0)) {
            *self = Self::Ended;
        }

        let rest: &[u8] = match self {
            Self::Chunk(0) => b"\r\n0\r\n\r\n",
            _ => return *self == Self::Ended,
        };
        if read.starts_with(rest) {
            read.advance(rest.len());
            *self = Self::Ended;
        }
        *self == Self::Ended
    }

    /// Handles the end of the connection. Fails unless the body may end there.
    pub(super) fn cut_off(&mut self) -> Result<(), ProtocolViolation> {
        if !matches!(self, Self::Close | Self::Ended) {
            return Err(ProtocolViolation::CutOff);
        }
        *self = Self::Ended;
        Ok(())
    }

    /// Returns the number of remaining bytes, if known.
    pub(super) const fn left(self) -> Option<u64> {
        match self {
            Self::Length(left) => Some(left),
            Self::Ended => Some(0),
            _ => None,
        }
    }
}

fn up_to(read: &mut Bytes, most: u64) -> Bytes {
    let count = usize::try_from(most).map_or(read.len(), |most| most.min(read.len()));
    read.split_to(count)
}

/// Parses a chunk size once its line is complete.
fn size(read: &mut Bytes) -> Result<Option<u64>, ProtocolViolation> {
    if !read[0].is_ascii_hexdigit() {
        return Err(ProtocolViolation::Chunk);
    }

    match httparse::parse_chunk_size(read) {
        Ok(httparse::Status::Complete((length, size)))
            if length <= LINE_MAX && has_only_crlf(&read[..length]) =>
        {
            read.advance(length);
            Ok(Some(size))
        }
        Ok(httparse::Status::Partial) if read.len() < LINE_MAX => Ok(None),
        _ => Err(ProtocolViolation::Chunk),
    }
}

/// Whether every line ends with CRLF. Some parsers accept a bare line feed, and would see a
/// different chunk after it.
fn has_only_crlf(read: &[u8]) -> bool {
    let mut before = 0;
    read.iter()
        .all(|byte| std::mem::replace(&mut before, *byte) == b'\r' || *byte != b'\n')
}

/// Parses the trailers once they are complete.
fn trailers(read: &mut Bytes) -> Result<Option<HeaderMap>, ProtocolViolation> {
    let mut lines = [httparse::EMPTY_HEADER; TRAILERS_MAX];
    let parsed = httparse::parse_headers(read, &mut lines);
    let (length, lines) = match parsed {
        Ok(httparse::Status::Complete(complete)) if has_only_crlf(&read[..complete.0]) => complete,
        Ok(httparse::Status::Partial) if read.len() < LINE_MAX => return Ok(None),
        _ => return Err(ProtocolViolation::Chunk),
    };

    let mut map = HeaderMap::new();
    for line in lines {
        let name =
            HeaderName::from_bytes(line.name.as_bytes()).map_err(|_| ProtocolViolation::Chunk)?;
        map.append(
            name,
            HeaderValue::from_bytes(line.value).map_err(|_| ProtocolViolation::Chunk)?,
        );
    }
    read.advance(length);
    Ok(Some(map))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Decodes a body that arrives in pieces of this size. Returns its data, the number of trailers
    /// and the leftover bytes.
    fn body(
        mut framing: Framing,
        sent: &[u8],
        at_a_time: usize,
    ) -> Result<(Vec<u8>, usize, Vec<u8>), ProtocolViolation> {
        let mut data = Vec::new();
        let mut trailers = 0;
        let mut read = Bytes::new();

        let mut pieces = sent.chunks(at_a_time.max(1));
        loop {
            match framing.next(&mut read)? {
                BodyItem::Data(piece) => {
                    assert!(!piece.is_empty());
                    data.extend_from_slice(&piece);
                }
                BodyItem::Trailers(map) => trailers += map.len(),
                BodyItem::End => {
                    let rest: Vec<_> = read
                        .iter()
                        .copied()
                        .chain(pieces.flatten().copied())
                        .collect();
                    return Ok((data, trailers, rest));
                }
                BodyItem::More => match pieces.next() {
                    Some(piece) => read = [&read[..], piece].concat().into(),
                    None => framing.cut_off()?,
                },
            }
        }
    }

    #[test]
    fn the_body_end_is_found_for_any_read_size() {
        let chunked = b"4\r\n\
             Wiki\r\n\
             6;name=\"a;b\"\r\n\
             pedia \r\n\
             E\r\n\
             in \r\n\
             \r\n\
             chunks.\r\n\
             0\r\n\
             X-Sum: 1\r\n\
             \r\n\
             HTTP/1.1";

        for at_a_time in [1, 2, 3, 7, 1_000] {
            let whole = Ok((
                b"Wikipedia in \r\n\r\nchunks.".to_vec(),
                1,
                b"HTTP/1.1".to_vec(),
            ));
            assert_eq!(body(Framing::Size, chunked, at_a_time), whole);

            let counted = Ok((b"Wiki".to_vec(), 0, b"pedia".to_vec()));
            assert_eq!(body(Framing::Length(4), b"Wikipedia", at_a_time), counted);
            assert_eq!(
                body(Framing::Close, b"Wiki", at_a_time),
                Ok((b"Wiki".to_vec(), 0, Vec::new()))
            );
        }

        assert_eq!(
            body(Framing::Length(0), b"x", 1),
            Ok((Vec::new(), 0, b"x".to_vec()))
        );
    }

    #[test]
    fn truncated_or_malformed_bodies_are_rejected() {
        for (framing, sent, problem) in [
            (Framing::Length(5), &b"Wiki"[..], ProtocolViolation::CutOff),
            (Framing::Size, b"4\r\nWiki\r\n", ProtocolViolation::CutOff),
            (
                Framing::Size,
                b"4\r\nWiki\r\n0\r\n",
                ProtocolViolation::CutOff,
            ),
            (Framing::Size, b"\r\n\r\n", ProtocolViolation::Chunk),
            (
                Framing::Size,
                b"-4\r\nWiki\r\n0\r\n\r\n",
                ProtocolViolation::Chunk,
            ),
            (
                Framing::Size,
                b"0x4\r\nWiki\r\n0\r\n\r\n",
                ProtocolViolation::Chunk,
            ),
            (
                Framing::Size,
                b"4;a\nb\r\nWiki\r\n0\r\n\r\n",
                ProtocolViolation::Chunk,
            ),
            (
                Framing::Size,
                b"4\nWiki\r\n0\r\n\r\n",
                ProtocolViolation::Chunk,
            ),
            (
                Framing::Size,
                b"4\r\nWikipedia\r\n0\r\n\r\n",
                ProtocolViolation::Chunk,
            ),
            (
                Framing::Size,
                b"11111111111111111\r\n",
                ProtocolViolation::Chunk,
            ),
            (
                Framing::Size,
                b"0\r\nbad trailer\r\n\r\n",
                ProtocolViolation::Chunk,
            ),
        ] {
            for at_a_time in [1, 1_000] {
                assert_eq!(
                    body(framing, sent, at_a_time),
                    Err(problem),
                    "{:?}",
                    String::from_utf8_lossy(sent)
                );
            }
        }

        let endless = [&b"4;"[..], &[b'x'; 2 * LINE_MAX]].concat();
        assert_eq!(
            body(Framing::Size, &endless, 1_000),
            Err(ProtocolViolation::Chunk)
        );
    }

    #[test]
    fn a_buffered_terminator_is_reported_with_the_last_data() {
        let mut read = Bytes::from_static(b"4\r\nWiki\r\n0\r\n\r\n");
        let mut framing = Framing::Size;
        assert_eq!(
            framing.next(&mut read),
            Ok(BodyItem::Data(Bytes::from_static(b"Wiki")))
        );
        assert!(framing.is_over(&mut read) && read.is_empty());
        let mut framing = Framing::Chunk(0);
        let mut read = Bytes::from_static(b"\r\n0\r\nX-Sum: 1\r\n\r\n");
        assert!(!framing.is_over(&mut read), "trailers come first");
    }

    proptest! {
        /// A body decodes to the same data however it is split.
        #[test]
        fn pieces_make_no_difference(
            chunks in
                proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..300), 0..6),
            at_a_time in 1_usize..400,
        ) {
            let mut sent = Vec::new();
            for chunk in &chunks {
                sent.extend(
                    format!("{:x}\r\n", chunk.len())
                        .bytes()
                        .chain(chunk.iter().copied())
                        .chain(*b"\r\n"),
                );
            }
            sent.extend(b"0\r\n\r\nrest");
            prop_assert_eq!(
                body(Framing::Size, &sent, at_a_time),
                Ok((chunks.concat(), 0, b"rest".to_vec()))
            );
        }
    }
}
