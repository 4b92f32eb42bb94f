//! The bodies that a connection receives, with a backlog whose size is known.
//!
//! Each frame in h2's queue keeps the whole buffer into which it was read. A peer could therefore
//! hold megabytes with a few small frames. If the reader falls behind, the frames are copied
//! together.

use bytes::Bytes;
use h2::RecvStream;
use http::{HeaderMap, header};
use http_body::{Frame, SizeHint};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker, ready};

/// Size from which a copied piece takes no further frame.
const PIECE_BYTES: usize = 16 * 1024;

/// The bodies of one connection.
#[derive(Debug, Default)]
pub(crate) struct ReceivedBodies {
    backlogs: RefCell<Vec<Weak<RefCell<Backlog>>>>,
    /// Number of frames of data since the last compaction.
    pub(super) new_frames: Cell<u32>,
}

impl ReceivedBodies {
    /// Returns the body of a message with these headers.
    pub(crate) fn add(&self, stream: RecvStream, headers: &HeaderMap) -> ReceivedBody {
        let length = headers.get(header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
        let left = if stream.is_end_stream() {
            Some(0)
        } else {
            length
        };

        let backlog = Rc::new(RefCell::new(Backlog::new(stream)));
        self.backlogs.borrow_mut().push(Rc::downgrade(&backlog));
        ReceivedBody { backlog, left }
    }

    /// Returns the number of bodies that lived at the last compaction, or are newer.
    pub(crate) fn count(&self) -> usize {
        self.backlogs.borrow().len()
    }

    /// Forgets the bodies that are dropped, and compacts the others. Returns their unread bytes.
    /// It must follow each poll of the connection.
    pub(crate) fn compact(&self) -> usize {
        self.new_frames.set(0);

        let mut backlogs = self.backlogs.borrow_mut();
        backlogs.retain(|backlog| backlog.strong_count() > 0);
        let living = backlogs.iter().filter_map(Weak::upgrade);
        living.map(|backlog| backlog.borrow_mut().compact()).sum()
    }
}

/// The body of a request or a response.
#[derive(Debug)]
pub(crate) struct ReceivedBody {
    backlog: Rc<RefCell<Backlog>>,
    /// Number of bytes still to come, if the message states its length. h2 enforces it.
    left: Option<u64>,
}

impl ReceivedBody {
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let frame = ready!(self.backlog.borrow_mut().poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        }
        Poll::Ready(frame)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.backlog.borrow().is_end_stream()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        self.left
            .map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// The unread data of a body, which its reader shares with the connection.
#[derive(Debug)]
struct Backlog {
    stream: RecvStream,
    /// Data that precedes h2's queue. It still occupies the peer's window.
    copied: VecDeque<Vec<u8>>,
    /// Whether the reader has had no turn for the frames in h2's queue yet.
    is_fresh: bool,
    reader: Waker,
}

impl Backlog {
    fn new(stream: RecvStream) -> Self {
        Self {
            stream,
            copied: VecDeque::new(),
            is_fresh: true,
            reader: Waker::noop().clone(),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.copied.is_empty() && self.stream.is_end_stream()
    }

    fn poll_frame(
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
    fn compact(&mut self) -> usize {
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
