//! Detects whether an upstream supports cleartext HTTP/2 with prior knowledge (RFC 9113 section
//! 3.3).
//!
//! An upstream that is configured for it but lacks it would fail every request. Node's `http`
//! server is an example, although the service's own documentation claims support.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

/// The client connection preface with an empty SETTINGS frame (RFC 9113 section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The frame type that a server must send first.
const SETTINGS: u8 = 4;
/// How long a negative result is cached. Another program may later serve the address.
const REMEMBERED: Duration = Duration::from_secs(60);

/// Probes a connection, which is unusable afterwards. The caller limits the time.
///
/// Only a response in text shows an HTTP/1.1 server. A server that is starting or stopping may be
/// silent, or close the connection, whichever protocol it speaks.
pub(crate) async fn speaks_http2<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
) -> io::Result<bool> {
    stream.write_all(PREFACE).await?;
    stream.flush().await?;

    let mut head = [0; 9];
    stream.read_exact(&mut head).await.map_err(|error| {
        let problem = "closed without a response to HTTP/2; if the upstream speaks only HTTP/1.1, \
                       write `protocol = \"http\"`";
        io::Error::new(error.kind(), problem)
    })?;

    // Python's server rejects the preface without a status line, so any text counts.
    if head[0].is_ascii_graphic() {
        return Ok(false);
    }
    if head[3] == SETTINGS && head[5..] == [0; 4] {
        return Ok(true);
    }
    Err(io::Error::other("the response to HTTP/2 is not SETTINGS"))
}

/// Cached probe results by address.
#[derive(Debug, Default)]
pub(crate) struct Http2SupportCache(Mutex<HashMap<String, (Instant, bool)>>);

impl Http2SupportCache {
    pub(crate) fn known(&self, address: &str) -> Option<bool> {
        let known = self.0.lock();
        let (since, speaks) = known.get(address)?;
        (*speaks || Instant::now() < *since + REMEMBERED).then_some(*speaks)
    }

    /// Stores a result and returns whether it is new or changed.
    pub(crate) fn note(&self, address: &str, speaks: bool) -> bool {
        let mut known = self.0.lock();
        let former = known.insert(address.to_owned(), (Instant::now(), speaks));
        former.is_none_or(|(_, former)| former != speaks)
    }

    pub(crate) fn forget(&self, address: &str) {
        self.0.lock().remove(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn answered(answer: &'static [u8]) -> Option<bool> {
        let (here, mut there) = tokio::io::duplex(1_024);
        let server = async {
            let mut received = vec![0; PREFACE.len()];
            there.read_exact(&mut received).await.unwrap();
            assert_eq!(received, PREFACE);
            there.write_all(answer).await.unwrap();
            let _silent = (!answer.is_empty()).then_some(there); // otherwise the connection closes
            std::future::pending::<()>().await;
        };
        tokio::select! {
            found = tokio::time::timeout(REMEMBERED, speaks_http2(here)) => found.ok()?.ok(),
            () = server => unreachable!("it waits"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_response_selects_a_protocol() {
        assert_eq!(
            answered(b"\0\0\x06\x04\0\0\0\0\0\0\x03\0\0\0\x64").await,
            Some(true)
        );
        assert_eq!(
            answered(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n").await,
            Some(false)
        );
        assert_eq!(answered(b"").await, None, "it hung up");
        assert_eq!(answered(b"short").await, None, "and then nothing");
        assert_eq!(
            answered(b"\0\0\x08\x06\0\0\0\0\0________").await,
            None,
            "a ping"
        );
    }

    #[test]
    fn negative_results_expire() {
        let found = Http2SupportCache::default();
        assert!(found.note("a:1", false) && found.note("b:1", true) && !found.note("a:1", false));
        assert_eq!(
            (found.known("a:1"), found.known("b:1"), found.known("c:1")),
            (Some(false), Some(true), None)
        );

        for (since, _) in found.0.lock().values_mut() {
            *since = since.checked_sub(REMEMBERED).unwrap();
        }
        assert_eq!((found.known("a:1"), found.known("b:1")), (None, Some(true)));
        found.forget("b:1");
        assert_eq!(found.known("b:1"), None);
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// For any response, only a SETTINGS frame on stream 0 means HTTP/2. A partial frame header
        /// does not.
        #[test]
        fn fuzz_discovery(bytes in twinsite_fuzz::mutated(vec![
            b"\0\0\x06\x04\0\0\0\0\0\0\x03\0\0\0\x64".to_vec(),
            b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n".to_vec(),
        ])) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            let stream = tokio::io::join(&bytes[..], tokio::io::sink());
            let found = runtime.block_on(speaks_http2(stream)).ok();
            let settings = bytes.len() >= 9 && !bytes[0].is_ascii_graphic() && bytes[3] == SETTINGS && bytes[5..9].iter().all(|byte| *byte == 0);
            proptest::prop_assert_eq!(found == Some(true), settings);
        }
    }
}
