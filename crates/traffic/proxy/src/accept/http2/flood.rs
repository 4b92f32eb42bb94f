//! Rate-limits frames that are free for a client but cost the server work. Each connection has a
//! budget that refills over time. Useful traffic pays for the control frames that it causes.
//!
//! A connection that exceeds its budget is closed (CVE-2019-9512, -9514, -9515, -9518;
//! CVE-2023-44487; CVE-2024-27316).

use crate::http2::frame_scanner::{FrameCounts, FrameScanner};
use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// Length of the client preface before the first frame (RFC 9113 section 3.4).
pub(super) const PREFACE_BYTES: u32 = 24;
const HEAD_BYTES: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Cost of a frame that causes work but carries no data, and of a cheap one.
const HIGH_COST: u32 = 16;
const LOW_COST: u32 = 1;
/// Allows a burst of 1,000 costly frames, then 100 per second.
const CREDIT_MAX: u32 = 1_000 * HIGH_COST;
const CREDIT_PER_SECOND: u32 = 100 * HIGH_COST;
/// Number of response bytes that earn one cheap frame, because a reading client sends window
/// updates.
const BYTES_PER_CREDIT: usize = 1_024;

/// Maximum number of pings that data can pay for in advance.
const PAID_PINGS_MAX: u32 = 1_000;

/// The client sends frames that cause work without making requests.
#[derive(Debug, thiserror::Error)]
#[error("the client sent too many control frames")]
pub(crate) struct TooManyFrames;

/// The header blocks that a client has sent.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct HeadProgress {
    pub(super) is_unfinished: bool,
    /// Number of blocks that opened no stream.
    pub(super) trailers: usize,
    last_stream: u32,
}

impl HeadProgress {
    fn follow(&mut self, [.., kind, flags, s0, s1, s2, s3]: [u8; HEAD_BYTES]) {
        // The payload of the last frame of a block is still to come, so a fragmented block counts
        // until the next frame.
        self.is_unfinished = kind == CONTINUATION || (kind == HEADERS && flags & END_HEADERS == 0);
        if kind == HEADERS {
            let stream = u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]);
            self.trailers += usize::from(stream <= self.last_stream);
            self.last_stream = self.last_stream.max(stream);
        }
    }
}

/// Follows a client's frame headers and charges them to its budget.
#[derive(Debug)]
struct FrameBudget {
    head: [u8; HEAD_BYTES],
    head_read: usize,
    payload_left: u32,
    credit: u32,
    /// Each frame of data pays for one ping. gRPC clients measure the link in that way.
    paid_pings: u32,
    refilled: Instant,
    heads: HeadProgress,
}

impl FrameBudget {
    fn new() -> Self {
        Self {
            head: [0; HEAD_BYTES],
            head_read: 0,
            payload_left: PREFACE_BYTES,
            credit: CREDIT_MAX,
            paid_pings: 0,
            refilled: Instant::now(),
            heads: HeadProgress::default(),
        }
    }

    /// Consumes the next bytes of the stream.
    fn take(&mut self, mut bytes: &[u8]) -> Result<(), TooManyFrames> {
        while !bytes.is_empty() {
            if self.payload_left > 0 {
                let skipped = bytes.len().min(self.payload_left as usize);
                self.payload_left -= skipped as u32;
                bytes = &bytes[skipped..];
                continue;
            }

            let part = bytes.len().min(HEAD_BYTES - self.head_read);
            self.head[self.head_read..self.head_read + part].copy_from_slice(&bytes[..part]);
            self.head_read += part;
            bytes = &bytes[part..];
            if self.head_read == HEAD_BYTES {
                self.head_read = 0;
                self.payload_left =
                    u32::from_be_bytes([0, self.head[0], self.head[1], self.head[2]]);
                self.heads.follow(self.head);
                if self.head[3] == PING && self.paid_pings > 0 {
                    self.paid_pings -= 1;
                } else {
                    self.pay(cost(self.head[3], self.head[4], self.payload_left))?;
                }
            }
        }
        Ok(())
    }

    fn pay(&mut self, cost: u32) -> Result<(), TooManyFrames> {
        if self.credit < cost {
            let elapsed = self.refilled.elapsed();
            if elapsed >= Duration::from_millis(10) {
                let earned = elapsed.as_millis().min(10_000) as u32 * CREDIT_PER_SECOND / 1_000;
                self.credit = (self.credit + earned).min(CREDIT_MAX);
                self.refilled = Instant::now();
            }
        }
        self.credit = self.credit.checked_sub(cost).ok_or(TooManyFrames)?;
        Ok(())
    }

    /// A response's head pays for one costly frame, such as its priority or its cancellation.
    fn responded(&mut self, frames: &FrameCounts) {
        self.credit = (self.credit + frames.heads * HIGH_COST).min(CREDIT_MAX);
        self.paid_pings = (self.paid_pings + frames.data).min(PAID_PINGS_MAX);
    }

    fn wrote(&mut self, bytes: usize) {
        // Some clients acknowledge every write twice, however short it is: for the stream and for
        // the connection.
        let earned = (bytes / BYTES_PER_CREDIT).max(2 * usize::from(bytes > 0));
        self.credit = (self.credit + earned as u32 * LOW_COST).min(CREDIT_MAX);
    }
}

const fn cost(kind: u8, flags: u8, length: u32) -> u32 {
    match kind {
        // Bodies and complete heads are free. An empty DATA frame is free only if it ends its
        // stream.
        DATA if length > 0 || flags & END_STREAM != 0 => 0,
        HEADERS if flags & END_HEADERS != 0 => 0,
        CONTINUATION if length >= 1_024 => LOW_COST,
        WINDOW_UPDATE => LOW_COST,
        // RST_STREAM, SETTINGS, PING, PRIORITY, fragmented heads and unknown frames.
        _ => HIGH_COST,
    }
}

/// Events in a connection's traffic. The reader of a flag or a count clears it.
#[derive(Debug, Default)]
pub(super) struct TrafficReport {
    /// Whether the client has exceeded its budget.
    pub(super) has_flooded: Cell<bool>,
    /// Number of streams that h2 has reset as malformed.
    pub(super) rejections: Cell<u32>,
    pub(super) read_bytes: Cell<usize>,
    pub(super) heads: Cell<HeadProgress>,
}

/// A connection with flood protection.
pub(crate) struct FloodGuard<T> {
    inner: T,
    budget: FrameBudget,
    sent: FrameScanner,
    report: Rc<TrafficReport>,
}

impl<T> FloodGuard<T> {
    pub(super) fn new(inner: T, report: Rc<TrafficReport>) -> Self {
        Self {
            inner,
            budget: FrameBudget::new(),
            sent: FrameScanner::default(),
            report,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for FloodGuard<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let this = &mut *self;
        ready!(Pin::new(&mut this.inner).poll_read(cx, buf))?;
        if let Err(error) = this.budget.take(&buf.filled()[before..]) {
            metrics::counter!("twinsite_proxy_floods_total").increment(1);
            this.report.has_flooded.set(true);
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, error)));
        }

        this.report
            .read_bytes
            .set(this.report.read_bytes.get() + buf.filled().len() - before);
        this.report.heads.set(this.budget.heads);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> FloodGuard<T> {
    fn count(
        &mut self,
        bufs: &[io::IoSlice<'_>],
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &written {
            self.budget.wrote(*bytes);
            let mut left = *bytes;
            for buf in bufs {
                let part = &buf[..left.min(buf.len())];
                left -= part.len();

                let frames = self.sent.scan(part);
                self.budget.responded(&frames);
                let rejections = &self.report.rejections;
                rejections.set(rejections.get() + frames.rejections);
            }
        }
        written
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for FloodGuard<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.count(&[io::IoSlice::new(buf)], written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.count(bufs, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;

    fn frame(kind: u8, flags: u8, length: u32) -> Vec<u8> {
        let mut bytes = length.to_be_bytes()[1..].to_vec();
        bytes.extend([kind, flags, 0, 0, 0, 1]);
        bytes.extend(vec![0; length as usize]);
        bytes
    }

    fn begun() -> FrameBudget {
        let mut budget = FrameBudget::new();
        budget.take(&[b'P'; PREFACE_BYTES as usize]).unwrap();
        budget
    }

    #[test]
    fn requests_cost_nothing() {
        let mut budget = begun();
        let request = [
            frame(HEADERS, END_HEADERS, 40),
            frame(DATA, 0, 100),
            frame(DATA, END_STREAM, 0),
        ]
        .concat();
        for _ in 0..100_000 {
            budget.take(&request).unwrap();
        }
        assert_eq!(budget.credit, CREDIT_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn control_frames_are_allowed_for_a_while_and_then_slowly() {
        for frame in [
            frame(PING, 0, 8),
            frame(SETTINGS, 0, 0),
            frame(RST_STREAM, 0, 4),
            frame(DATA, 0, 0),
            frame(CONTINUATION, 0, 0),
            frame(0xfa, 0, 3),
        ] {
            let mut budget = begun();
            let sent = (0..2_000)
                .take_while(|_| budget.take(&frame).is_ok())
                .count();
            assert_eq!(sent, 1_000);
            budget.payload_left = 0; // skip the payload of the rejected frame
            tokio::time::advance(Duration::from_secs(1)).await;
            let sent = (0..2_000)
                .take_while(|_| budget.take(&frame).is_ok())
                .count();
            assert_eq!(sent, 100);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_pays_for_its_own_control_frames_and_no_others() {
        let call = FrameCounts {
            heads: 1,
            data: 1,
            rejections: 0,
        };
        let caused = [frame(PING, 0, 8), frame(RST_STREAM, 0, 4)].concat();
        let mut budget = begun();
        for _ in 0..100_000 {
            budget.responded(&call);
            budget.take(&caused).unwrap();
        }

        // A client with a tiny window gets many frames of data, which must pay for no reset.
        let data = FrameCounts { heads: 0, ..call };
        let is_stopped = (0..2_000).any(|_| {
            budget.responded(&data);
            budget.take(&frame(RST_STREAM, 0, 4)).is_err()
        });
        assert!(is_stopped);
    }

    #[test]
    fn a_long_response_earns_its_window_updates() {
        let mut budget = begun();
        for _ in 0..100_000 {
            budget.wrote(4_096);
            budget
                .take(&[frame(WINDOW_UPDATE, 0, 4), frame(WINDOW_UPDATE, 0, 4)].concat())
                .unwrap();
        }
    }

    proptest! {
        #[test]
        fn pieces_make_no_difference(
            kinds in prop::collection::vec((0_u8..11, any::<u8>(), 0_u32..40), 0..60),
            cut in 1_usize..30,
        ) {
            let bytes: Vec<u8> = kinds
                .iter()
                .flat_map(|(kind, flags, length)| frame(*kind, *flags, *length))
                .collect();
            let mut whole = begun();
            let mut pieces = begun();
            whole.take(&bytes).unwrap();
            for piece in bytes.chunks(cut) {
                pieces.take(piece).unwrap();
            }
            let costs: u32 = kinds
                .iter()
                .map(|(kind, flags, length)| cost(*kind, *flags, *length))
                .sum();
            prop_assert_eq!(
                (whole.credit, whole.head_read, whole.payload_left),
                (CREDIT_MAX - costs, 0, 0)
            );
            prop_assert_eq!(
                (pieces.credit, pieces.head_read, pieces.payload_left),
                (CREDIT_MAX - costs, 0, 0)
            );
        }
    }

    proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Any input after the preface yields the same frames and cost, however it is split.
        #[test]
        fn fuzz_http2_frames(
            bytes in twinsite_fuzz::mutated(vec![
                [
                    frame(SETTINGS, 0, 12),
                    frame(HEADERS, END_HEADERS, 40),
                    frame(DATA, END_STREAM, 100),
                ]
                .concat(),
                [
                    frame(PING, 0, 8),
                    frame(RST_STREAM, 0, 4),
                    frame(CONTINUATION, 0, 0),
                    frame(0xfa, 0, 3),
                ]
                .concat(),
            ]),
            cut in 1_usize..30,
        ) {
            let mut whole = begun();
            let mut pieces = begun();
            // Prevent any refill, however long the test takes.
            let later = Instant::now() + Duration::from_secs(3_600);
            (whole.refilled, pieces.refilled) = (later, later);
            let taken = whole.take(&bytes).is_ok();
            prop_assert_eq!(
                bytes.chunks(cut).all(|piece| pieces.take(piece).is_ok()),
                taken
            );
            prop_assert_eq!(whole.credit, pieces.credit);
            if taken {
                prop_assert_eq!(
                    (whole.head_read, whole.payload_left),
                    (pieces.head_read, pieces.payload_left)
                );
            }
        }
    }
}
