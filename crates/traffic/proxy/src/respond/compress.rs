//! Response compression for clients that accept it (RFC 9110 sections 8.4 and 12.5.3).

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::header::{self, HeaderMap, HeaderValue};
use http::response::Parts;
use http::{Method, StatusCode};
use std::io::{self, Write};
use twinsite_model::spec::Compression;

/// Minimum body size. Compression saves little on shorter bodies.
const BYTES_MIN: u64 = 512;
/// Amount of compressed output that is sent without waiting for a flush.
const CHUNK_BYTES: usize = 16 * 1024;
/// A compromise between speed and ratio. The zstd level is its default; releases leave out higher
/// ones.
const GZIP_LEVEL: u32 = 5;
const ZSTD_LEVEL: i32 = 3;

/// The client's encoding preference, kept until the response arrives.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EncodingPreference {
    /// `None` if the client wants no compression.
    encoding: Option<Compression>,
    is_head: bool,
}

impl EncodingPreference {
    /// Negotiates an encoding. `offered` lists the route's encodings, the preferred one first.
    pub(crate) fn of(method: &Method, headers: &HeaderMap, offered: &[Compression]) -> Self {
        Self {
            encoding: accepted(headers, offered),
            is_head: method == Method::HEAD,
        }
    }

    /// Returns the preference for a response that must stay uncompressed.
    pub(crate) const fn declined(self) -> Self {
        Self {
            encoding: None,
            ..self
        }
    }

    /// Adjusts the head for a compressed response and returns the encoder; `None` if the body stays
    /// uncompressed.
    ///
    /// `length` is the uncompressed size, if known. The caller must pass the body through the
    /// encoder. After an error, the head still suits the uncompressed body.
    pub(crate) fn apply(
        self,
        head: &mut Parts,
        length: Option<u64>,
    ) -> io::Result<Option<Encoder>> {
        if !may_be_compressed(head, length) {
            return Ok(None);
        }

        // Uncompressed responses need `Vary` too, so that a cache does not mix up the two forms.
        if !crate::exchange::headers::lists(&head.headers, &header::VARY, "accept-encoding") {
            head.headers
                .append(header::VARY, HeaderValue::from_static("accept-encoding"));
        }

        // A response to `HEAD` has no body to compress, and keeps the headers of the uncompressed
        // form.
        if self.is_head {
            return Ok(None);
        }
        let Some(encoding) = self.encoding else {
            return Ok(None);
        };

        let encoder = Encoder::new(encoding)?;
        let headers = &mut head.headers;
        headers.insert(
            header::CONTENT_ENCODING,
            HeaderValue::from_static(name(encoding)),
        );
        // The compressed length is unknown until the body ends.
        headers.remove(header::CONTENT_LENGTH);

        // Byte ranges and a strong `ETag` would refer to the bytes of the uncompressed body.
        headers.remove(header::ACCEPT_RANGES);
        weaken_etag(headers);
        Ok(Some(encoder))
    }
}

const fn name(encoding: Compression) -> &'static str {
    match encoding {
        Compression::Zstd => "zstd",
        Compression::Gzip => "gzip",
    }
}

/// Returns the client's best encoding.
fn accepted(headers: &HeaderMap, offered: &[Compression]) -> Option<Compression> {
    // `max_by` returns the last maximum, so reverse the order to prefer the first offered.
    qualities(headers, offered, name)
        .rev()
        .max_by(|(_, one), (_, other)| one.total_cmp(other))
        .map(|(best, _)| best)
}

/// Returns the acceptable encodings, the best first. Ties keep the offered order.
pub(crate) fn ranked<T: Copy>(
    headers: &HeaderMap,
    offered: &[T],
    name: fn(T) -> &'static str,
) -> Vec<T> {
    let mut all: Vec<_> = qualities(headers, offered, name).collect();
    all.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    all.into_iter().map(|(encoding, _)| encoding).collect()
}

/// Returns each offered encoding that the client likes at least as well as `identity`, with its
/// quality value.
fn qualities<T: Copy>(
    headers: &HeaderMap,
    offered: &[T],
    name: fn(T) -> &'static str,
) -> impl DoubleEndedIterator<Item = (T, f64)> {
    let lines = headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .filter_map(|line| line.to_str().ok());
    let preferences: Vec<(&str, f64)> = lines
        .flat_map(|line| line.split(','))
        .filter_map(parse_preference)
        .collect();

    let of = move |name: &str| {
        preferences
            .iter()
            .find(|(coding, _)| coding.eq_ignore_ascii_case(name))
            .map(|(_, q)| *q)
    };
    let any = of("*");
    let identity = of("identity").unwrap_or(0.0);
    offered
        .iter()
        .filter_map(move |encoding| Some((*encoding, of(name(*encoding)).or(any)?)))
        .filter(move |(_, quality)| *quality > 0.0 && *quality >= identity)
}

/// Parses an item such as `gzip;q=0.8` into its name and a quality from 0 to 1.
fn parse_preference(item: &str) -> Option<(&str, f64)> {
    let mut parts = item.split(';');
    let name = parts.next()?.trim();
    let weight = parts.find_map(|part| {
        part.trim()
            .strip_prefix(['q', 'Q'])?
            .trim_start()
            .strip_prefix('=')
    });

    let quality = match weight {
        None => 1.0,
        Some(weight) => weight
            .trim()
            .parse()
            .ok()
            .filter(|quality| (0.0..=1.0).contains(quality))?,
    };
    (!name.is_empty()).then_some((name, quality))
}

/// Whether a response may be compressed: complete, textual, not yet encoded, and without
/// `no-transform`.
fn may_be_compressed(head: &Parts, length: Option<u64>) -> bool {
    let headers = &head.headers;
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };

    let is_whole = head.status.is_success() && head.status != StatusCode::PARTIAL_CONTENT
        || head.status.is_client_error()
        || head.status.is_server_error();
    let has_body =
        head.status != StatusCode::NO_CONTENT && length.is_none_or(|length| length >= BYTES_MIN);
    let is_plain = !headers.contains_key(header::CONTENT_ENCODING);
    let may_change = !text(header::CACHE_CONTROL).is_some_and(|control| {
        control
            .split(',')
            .any(|directive| directive.trim().eq_ignore_ascii_case("no-transform"))
    });

    is_whole
        && has_body
        && is_plain
        && may_change
        && text(header::CONTENT_TYPE).is_some_and(is_text)
}

/// Whether a content type compresses well. Event streams are excluded, because each event must be
/// sent immediately.
fn is_text(content_type: &str) -> bool {
    let kind = content_type
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();

    match kind.split_once('/') {
        Some(("text", kind)) => kind != "event-stream",
        Some(("application", kind)) => {
            let known = [
                "javascript",
                "json",
                "x-javascript",
                "xml",
                "wasm",
                "manifest+json",
                "rtf",
                "vnd.ms-fontobject",
            ];
            known.contains(&kind) || kind.ends_with("+json") || kind.ends_with("+xml")
        }
        Some(("image", kind)) => ["svg+xml", "bmp", "x-icon", "vnd.microsoft.icon"].contains(&kind),
        Some(("font", kind)) => ["ttf", "otf", "collection"].contains(&kind),
        _ => false,
    }
}

/// Makes the `ETag` weak, because the compressed body has the same meaning but different bytes (RFC
/// 9110 section 8.8.1).
fn weaken_etag(headers: &mut HeaderMap) {
    let Some(strong) = headers
        .get(header::ETAG)
        .filter(|etag| !etag.as_bytes().starts_with(b"W/"))
    else {
        return;
    };
    if let Ok(weak) = HeaderValue::from_bytes(&[b"W/", strong.as_bytes()].concat()) {
        headers.insert(header::ETAG, weak);
    }
}

/// A streaming compressor.
pub(crate) struct Encoder {
    kind: Kind,
    /// Whether there is input that has not been flushed.
    has_unflushed: bool,
}

enum Kind {
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(Box<zstd::stream::write::Encoder<'static, Vec<u8>>>),
}

impl Encoder {
    fn new(encoding: Compression) -> io::Result<Self> {
        let kind = match encoding {
            Compression::Gzip => Kind::Gzip(GzEncoder::new(
                Vec::new(),
                flate2::Compression::new(GZIP_LEVEL),
            )),
            Compression::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
                // Browsers reject windows above 8 MiB (RFC 9659).
                encoder.window_log(21)?;
                Kind::Zstd(Box::new(encoder))
            }
        };
        Ok(Self {
            kind,
            has_unflushed: false,
        })
    }

    /// Returns an estimate of the memory that a body of this length needs. zstd's window fills with
    /// the body.
    pub(crate) fn memory_bytes(&self, length: Option<u64>) -> usize {
        const WINDOW_BYTES: u64 = 2_304 * 1024;
        match self.kind {
            Kind::Gzip(_) => 512 * 1024,
            Kind::Zstd(_) => {
                1_536 * 1024 + length.map_or(WINDOW_BYTES, |it| it.min(WINDOW_BYTES)) as usize
            }
        }
    }

    /// Compresses bytes, and returns the output once a full chunk is ready.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<Option<Bytes>> {
        match &mut self.kind {
            Kind::Gzip(encoder) => encoder.write_all(bytes)?,
            Kind::Zstd(encoder) => encoder.write_all(bytes)?,
        }
        self.has_unflushed = true;
        Ok((self.ready().len() >= CHUNK_BYTES).then(|| self.take()))
    }

    /// Flushes and returns all pending output, if there is any. Called when the source pauses.
    pub(crate) fn flush(&mut self) -> io::Result<Option<Bytes>> {
        if !std::mem::take(&mut self.has_unflushed) {
            return Ok(None);
        }
        match &mut self.kind {
            Kind::Gzip(encoder) => encoder.flush()?,
            Kind::Zstd(encoder) => encoder.flush()?,
        }
        Ok(Some(self.take()).filter(|bytes| !bytes.is_empty()))
    }

    /// Ends the stream and returns the remaining output.
    pub(crate) fn finish(self) -> io::Result<Bytes> {
        let rest = match self.kind {
            Kind::Gzip(encoder) => encoder.finish()?,
            Kind::Zstd(encoder) => encoder.finish()?,
        };
        Ok(rest.into())
    }

    fn ready(&mut self) -> &mut Vec<u8> {
        match &mut self.kind {
            Kind::Gzip(encoder) => encoder.get_mut(),
            Kind::Zstd(encoder) => encoder.get_mut(),
        }
    }

    fn take(&mut self) -> Bytes {
        std::mem::take(self.ready()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::io::Read;

    const BOTH: [Compression; 2] = [Compression::Zstd, Compression::Gzip];

    fn chosen(line: &'static str) -> Option<Compression> {
        let headers =
            HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(line))]);
        accepted(&headers, &BOTH)
    }

    #[test]
    fn the_highest_quality_encoding_is_chosen() {
        use Compression::{Gzip, Zstd};

        for (line, wanted) in [
            ("gzip, deflate, br, zstd", Some(Zstd)),
            ("gzip, deflate, br", Some(Gzip)),
            ("zstd;q=0.5, gzip;q=0.8", Some(Gzip)),
            ("GZIP; Q = 0.2", Some(Gzip)),
            ("*", Some(Zstd)),
            ("*;q=0.1, zstd;q=0", Some(Gzip)),
            ("gzip;q=0, *;q=0", None),
            ("identity, gzip;q=0.5", None),
            ("gzip;q=2", None),
            ("br", None),
            ("", None),
            (";;,", None),
        ] {
            assert_eq!(chosen(line), wanted, "{line}");
        }
        assert_eq!(accepted(&HeaderMap::new(), &BOTH), None);
    }

    fn head(status: u16, lines: &[(&'static str, &'static str)]) -> Parts {
        let mut response = http::Response::builder().status(status);
        for (name, value) in lines {
            response = response.header(*name, *value);
        }
        response.body(()).unwrap().into_parts().0
    }

    #[test]
    fn only_whole_plain_texts_are_compressed() {
        let text = ("content-type", "text/html; charset=utf-8");
        let may = |status, lines: &[(&'static str, &'static str)], length| {
            may_be_compressed(&head(status, lines), length)
        };
        assert!(
            may(200, &[text], Some(512)) && may(200, &[text], None) && may(404, &[text], Some(900))
        );
        assert!(may(
            200,
            &[("content-type", "application/problem+json")],
            None
        ));

        assert!(may(200, &[("content-type", "image/svg+xml")], None));
        assert!(!may(200, &[text], Some(511)));
        assert!(
            !may(206, &[text], None)
                && !may(304, &[text], None)
                && !may(204, &[text], None)
                && !may(101, &[text], None)
        );
        assert!(!may(200, &[text, ("content-encoding", "br")], None));
        assert!(!may(
            200,
            &[text, ("cache-control", "public, No-Transform")],
            None
        ));

        for kind in [
            "text/event-stream",
            "image/png",
            "video/mp4",
            "application/zip",
            "application/octet-stream",
        ] {
            assert!(!may(200, &[("content-type", kind)], None), "{kind}");
        }
        assert!(!may(200, &[], None));
    }

    #[test]
    fn headers_describe_the_compression() {
        let lines = [
            ("content-type", "text/css"),
            ("content-length", "9000"),
            ("etag", "\"x\""),
            ("accept-ranges", "bytes"),
            ("vary", "origin"),
        ];

        let prefer = |encoding| EncodingPreference {
            encoding,
            is_head: false,
        };
        let mut compressed = head(200, &lines);
        assert!(
            prefer(Some(Compression::Gzip))
                .apply(&mut compressed, Some(9_000))
                .unwrap()
                .is_some()
        );

        let all = |head: &Parts, name: &str| {
            head.headers
                .get_all(name)
                .iter()
                .map(|value| value.to_str().unwrap().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(all(&compressed, "content-encoding"), ["gzip"]);
        assert_eq!(all(&compressed, "vary"), ["origin", "accept-encoding"]);
        assert_eq!(all(&compressed, "etag"), ["W/\"x\""]);
        assert!(
            all(&compressed, "content-length").is_empty()
                && all(&compressed, "accept-ranges").is_empty()
        );

        for other in [
            prefer(None),
            EncodingPreference {
                encoding: Some(Compression::Gzip),
                is_head: true,
            },
        ] {
            let mut plain = head(200, &lines);
            assert!(other.apply(&mut plain, Some(9_000)).unwrap().is_none());
            assert_eq!(
                all(&plain, "vary"),
                ["origin", "accept-encoding"],
                "a cache must know"
            );
            assert_eq!(
                (all(&plain, "content-length"), all(&plain, "etag")),
                (vec!["9000".into()], vec!["\"x\"".into()])
            );
        }
    }

    fn plain(encoding: Compression, bytes: &[u8]) -> Vec<u8> {
        let mut plain = Vec::new();
        let mut decoder: Box<dyn Read> = match encoding {
            Compression::Gzip => Box::new(flate2::read::GzDecoder::new(bytes)),
            Compression::Zstd => Box::new(zstd::stream::read::Decoder::new(bytes).unwrap()),
        };
        decoder.read_to_end(&mut plain).unwrap();
        plain
    }

    proptest! {
        // Each case is large.
        #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases.div_ceil(8)))]

        #[test]
        fn compression_round_trips(
            pieces in prop::collection::vec(
                (prop::collection::vec(any::<u8>(), 0..30_000), any::<bool>()),
                0..6,
            ),
            gzip in any::<bool>(),
        ) {
            let encoding = if gzip {
                Compression::Gzip
            } else {
                Compression::Zstd
            };
            let mut encoder = Encoder::new(encoding).unwrap();
            let mut out = Vec::new();
            let mut all = Vec::new();
            for (piece, pause) in pieces {
                all.extend_from_slice(&piece);
                out.extend(encoder.write(&piece).unwrap().unwrap_or_default());
                if pause {
                    out.extend(encoder.flush().unwrap().unwrap_or_default());
                    prop_assert_eq!(encoder.flush().unwrap(), None, "all of it went out");
                }
            }
            out.extend(encoder.finish().unwrap());
            prop_assert_eq!(plain(encoding, &out), all);
        }
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// For any `Accept-Encoding`, the chosen encoding was requested, and is also chosen if it
        /// is the only offer.
        #[test]
        fn fuzz_accept_encoding(
            bytes in twinsite_fuzz::mutated(
                [
                    "gzip, deflate, br, zstd",
                    "gzip;q=0.5, zstd;q=0.4, identity; q=0.1",
                    "*;q=0.3,zstd;Q=0",
                ]
                .map(Vec::from)
                .into(),
            ),
        ) {
            let Ok(line) = HeaderValue::from_bytes(&bytes) else {
                return Ok(());
            };
            let headers = HeaderMap::from_iter([(header::ACCEPT_ENCODING, line)]);
            if let Some(chosen) = accepted(&headers, &[Compression::Zstd, Compression::Gzip]) {
                let text = String::from_utf8_lossy(&bytes).to_ascii_lowercase();
                proptest::prop_assert!(
                    text.contains(name(chosen)) || text.contains('*'),
                    "{}",
                    text
                );
                proptest::prop_assert_eq!(accepted(&headers, &[chosen]), Some(chosen));
            }
        }
    }
}
