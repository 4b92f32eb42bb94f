//! The body of a response with a file.

use crate::accept::read_ahead::{READ_BYTES, read_some};
use bytes::Bytes;
use http_body::{Body, Frame};
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::fs::File;
use tower_http::services::fs::ServeFileSystemResponseBody;

/// A file that is being sent.
pub(crate) struct FileBody {
    pub(super) source: FileSource,
    /// Number of bytes still to send.
    pub(crate) left: u64,
    /// Size of its buffers.
    pub(crate) read_bytes: usize,
}

pub(super) enum FileSource {
    /// The part that the request's range and conditions select.
    Selected(ServeFileSystemResponseBody),
    Whole(File),
}

impl FileBody {
    pub(super) async fn whole(path: &Path) -> io::Result<Self> {
        let file = File::open(path).await?;
        Ok(Self {
            left: file.metadata().await?.len(),
            read_bytes: READ_BYTES,
            source: FileSource::Whole(file),
        })
    }

    /// Yields exactly the length that the response head stated, or fails, even if the file changes
    /// meanwhile.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }

        let mut data = Bytes::new();
        match &mut self.source {
            FileSource::Selected(body) => {
                let frame = ready!(Pin::new(body).poll_frame(cx)).transpose()?;
                data = frame
                    .and_then(|frame| frame.into_data().ok())
                    .unwrap_or_default();
            }
            FileSource::Whole(file) => {
                ready!(read_some(cx, file, &mut data, None, None))?;
            }
        }

        if data.is_empty() {
            return Poll::Ready(Some(Err(io::Error::other(
                "the file shrank while it was being sent",
            ))));
        }

        // The file may have grown since its length was read.
        data.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.left -= data.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}
