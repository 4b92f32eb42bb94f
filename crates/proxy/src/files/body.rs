//! The body of a static file.

use bytes::Bytes;
use http_body::{Body, Frame};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tower_http::services::fs::ServeFileSystemResponseBody;

/// Exactly the bytes that the response head has announced, even if the file changes meanwhile.
pub(crate) struct FileBody {
    pub(super) source: ServeFileSystemResponseBody,
    /// Number of bytes still to send.
    pub(crate) left: u64,
}

impl FileBody {
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut self.source).poll_frame(cx)).transpose()?;
        let Some(mut data) = frame.and_then(|frame| frame.into_data().ok()) else {
            return Poll::Ready(Some(Err(io::Error::other("the file shrank while it was being sent"))));
        };
        data.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.left -= data.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}
