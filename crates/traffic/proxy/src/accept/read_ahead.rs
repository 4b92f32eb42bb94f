//! Reads through one buffer per core, so that mostly idle connections need no buffer of their own.

use bytes::{Bytes, BytesMut};
use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;

/// Maximum number of bytes per read.
pub(crate) const READ_BYTES: usize = 64 * 1024;
/// From this expected size on, bytes are read directly into their final buffer to avoid a copy.
const LARGE: u64 = 8 * 1024;

thread_local! {
    static READ_INTO: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into_boxed_slice());
    /// For reads of unknown size. One that fills most of it takes it, instead of a copy.
    static SPARE: RefCell<BytesMut> = RefCell::default();
}

/// Reads once and passes the bytes to `then`. The slice is empty at end of stream.
pub(crate) fn read_and<R: AsyncRead + Unpin, T>(
    cx: &mut Context<'_>,
    reader: &mut R,
    then: impl FnOnce(&mut Context<'_>, &[u8]) -> Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    READ_INTO.with_borrow_mut(|buffer| {
        let mut buffer = ReadBuf::new(buffer);
        ready!(Pin::new(reader).poll_read(cx, &mut buffer))?;
        then(cx, buffer.filled())
    })
}

/// Reads once and appends to `read`. Returns the number of bytes, which is zero at end of stream. `expected`
/// is the remaining length, if known.
pub(crate) fn read_some<R: AsyncRead + Unpin>(
    cx: &mut Context<'_>,
    reader: &mut R,
    read: &mut Bytes,
    expected: Option<u64>,
) -> Poll<io::Result<usize>> {
    if read.is_empty() && expected.is_some_and(|expected| expected >= LARGE) {
        let capacity = expected.and_then(|expected| usize::try_from(expected).ok()).unwrap_or(READ_BYTES);
        let mut own = BytesMut::with_capacity(capacity.min(READ_BYTES));
        let count = ready!(poll_read_buf(Pin::new(reader), cx, &mut own))?;
        // A short read must not keep the whole buffer while it waits for a slow client.
        *read = if 2 * count < own.capacity() { Bytes::copy_from_slice(&own) } else { own.freeze() };
        return Poll::Ready(Ok(count));
    }
    SPARE.with_borrow_mut(|spare| {
        spare.clear();
        spare.reserve(READ_BYTES);
        let count = ready!(poll_read_buf(Pin::new(reader), cx, spare))?;
        *read = if !read.is_empty() {
            [read, &spare[..]].concat().into()
        } else if 4 * count < 3 * READ_BYTES {
            Bytes::copy_from_slice(spare)
        } else {
            std::mem::take(spare).freeze()
        };
        Poll::Ready(Ok(count))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test]
    async fn reads_append_to_the_buffer() {
        let sent = vec![7; 3 * READ_BYTES];
        for expected in [None, Some(10), Some(sent.len() as u64)] {
            let (mut reader, mut read, mut all) = (&sent[..], Bytes::new(), Vec::new());
            assert_eq!(
                poll_fn(|cx| read_some(cx, &mut reader, &mut read, expected)).await.unwrap(),
                READ_BYTES
            );
            all.extend_from_slice(&read.split_to(READ_BYTES - 1));
            while poll_fn(|cx| read_some(cx, &mut reader, &mut read, expected)).await.unwrap() > 0 {
                all.extend_from_slice(&std::mem::take(&mut read));
            }
            assert_eq!(all, sent);
        }
    }
}
