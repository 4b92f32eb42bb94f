//! The body of an HTTP/2 request, with a backlog whose size is known.
//!
//! Each frame in h2's queue keeps the whole buffer into which it was read. A client could therefore
//! hold megabytes with a few small frames. If the reader falls behind, the frames are copied
//! together.

use bytes::Bytes;
use h2::RecvStream;
use http_body::Frame;
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker, ready};

/// Size from which a copied piece takes no further frame.
const PIECE_BYTES: usize = 16 * 1024;

/// A request body that its reader shares with the connection.
#[derive(Debug)]
pub(crate) struct RequestStream {
    stream: RecvStream,
    /// Data that precedes h2's queue. It still occupies the client's window.
    copied: VecDeque<Vec<u8>>,
    /// Whether the reader has had no turn for the frames in h2's queue yet.
    is_fresh: bool,
    reader: Waker,
}

impl RequestStream {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self {
            stream,
            copied: VecDeque::new(),
            is_fresh: true,
            reader: Waker::noop().clone(),
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.copied.is_empty() && self.stream.is_end_stream()
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let data = if let Some(piece) = self.copied.pop_front() {
            Bytes::from(piece)
        } else {
            let polled = self.stream.poll_data(cx);
            self.is_fresh = polled.is_pending();
            self.reader.clone_from(cx.waker());
            let Some(data) = ready!(polled).transpose()? else {
                return Poll::Ready(
                    ready!(self.stream.poll_trailers(cx))?.map(|all| Ok(Frame::trailers(all))),
                );
            };
            data
        };

        // the next poll reports a broken stream
        drop(self.stream.flow_control().release_capacity(data.len()));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    /// Copies the queue, unless all of it has arrived since the last call. Returns the number of
    /// unread bytes.
    pub(super) fn compact(&mut self) -> usize {
        let unread = self.stream.flow_control().used_capacity();
        if unread == 0 || std::mem::take(&mut self.is_fresh) {
            return unread;
        }

        // h2 keeps one waker, which must stay the reader's. It repeats an error at the reader's own
        // poll.
        let mut reader = Context::from_waker(&self.reader);
        while let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut reader) {
            match self.copied.back_mut() {
                Some(piece) if piece.len() < PIECE_BYTES => piece.extend_from_slice(&data),
                _ => self.copied.push_back(data.to_vec()),
            }
        }

        unread
    }
}
