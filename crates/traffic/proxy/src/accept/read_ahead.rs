//! Reads through one buffer per core, so that mostly idle connections need no buffer of their own.

use crate::runtime::direct_io::ReadIntoVec;
use bytes::{Bytes, BytesMut};
use std::cell::RefCell;
use std::io;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;

/// Maximum number of bytes per read, except in a download.
pub(crate) const READ_BYTES: usize = 64 * 1024;
/// Maximum number of bytes per read of a download. The kernel sends them as two offloaded segments,
/// which hold slightly less than 64 KiB each.
pub(crate) const DOWNLOAD_READ_BYTES: usize = 124 * 1024;
/// Remaining length from which a body is a download. The many smaller files of a page keep smaller
/// buffers.
const DOWNLOAD_BYTES_MIN: u64 = 1 << 20;
/// From this expected size on, bytes are read directly into their final buffer to avoid a copy.
const DIRECT_READ_BYTES_MIN: u64 = 8 * 1024;

thread_local! {
    static READ_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into_boxed_slice());
    /// For reads of unknown size. One that fills most of it takes it, instead of a copy.
    static SPARE_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Reads once and passes the bytes to `then`. The slice is empty at end of stream.
#[inline]
pub(crate) fn read_and<R: AsyncRead + Unpin, T>(
    cx: &mut Context<'_>,
    reader: &mut R,
    limit: Option<usize>,
    then: impl FnOnce(&mut Context<'_>, &[u8]) -> Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    READ_BUFFER.with_borrow_mut(|buffer| {
        let mut buffer = ReadBuf::new(&mut buffer[..limit.unwrap_or(READ_BYTES)]);
        ready!(Pin::new(reader).poll_read(cx, &mut buffer))?;
        then(cx, buffer.filled())
    })
}

/// Reads from a non-blocking socket, without waiting for the kernel to report data.
pub(crate) fn read_now(socket: BorrowedFd<'_>) -> io::Result<Bytes> {
    READ_BUFFER.with_borrow_mut(|buffer| {
        let count = rustix::io::read(socket, &mut **buffer)?;
        Ok(Bytes::copy_from_slice(&buffer[..count]))
    })
}

/// Reads once and appends to `received`. Returns the number of new bytes, which is zero at end of
/// stream.
///
/// `expected` is the body's remaining length, if known. It only chooses the buffer, so a read may
/// exceed it. `limit` caps the size of the read, and must lie between 1 and `READ_BYTES`. The proxy
/// limits the memory that it buffers for each client. It sets `limit` once the client uses a
/// quarter of that allowance.
pub(crate) fn read_some<R: ReadIntoVec>(
    cx: &mut Context<'_>,
    reader: &mut R,
    received: &mut Bytes,
    expected: Option<u64>,
    limit: Option<usize>,
) -> Poll<io::Result<usize>> {
    // A limited read is copied at its exact size, so that the client holds no unused capacity.
    if limit.is_some() {
        return read_and(cx, reader, limit, |_, more| {
            *received = [received, more].concat().into();
            Poll::Ready(Ok(more.len()))
        });
    }

    // A large body of known length is read directly into the buffer that is passed on.
    if received.is_empty()
        && let Some(expected) = expected
        && expected >= DIRECT_READ_BYTES_MIN
    {
        let capacity = if expected >= DOWNLOAD_BYTES_MIN {
            DOWNLOAD_READ_BYTES
        } else {
            READ_BYTES.min(expected as usize)
        };
        let mut final_buffer = BytesMut::with_capacity(capacity);
        let count = ready!(poll_read_buf(Pin::new(reader), cx, &mut final_buffer))?;
        *received = if is_short(count, capacity) {
            Bytes::copy_from_slice(&final_buffer)
        } else {
            final_buffer.freeze()
        };
        return Poll::Ready(Ok(count));
    }

    // Any other read uses the core's spare buffer. If the read nearly fills that buffer, it is
    // passed on without a copy, and the next call allocates another.
    SPARE_BUFFER.with_borrow_mut(|spare| {
        spare.clear();
        spare.reserve(READ_BYTES);
        let count = ready!(reader.poll_append(cx, spare))?;
        *received = if !received.is_empty() {
            [received, &spare[..]].concat().into()
        } else if is_short(count, READ_BYTES) {
            Bytes::copy_from_slice(spare)
        } else {
            std::mem::take(spare).into()
        };
        Poll::Ready(Ok(count))
    })
}

/// Whether a read must be copied, so that it does not keep its whole buffer while it waits for a
/// slow client.
const fn is_short(count: usize, capacity: usize) -> bool {
    4 * count < 3 * capacity
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test]
    async fn only_a_full_read_of_a_download_keeps_a_large_buffer() {
        for (expected, arrived, kept) in [
            (DOWNLOAD_BYTES_MIN, 3 * READ_BYTES, DOWNLOAD_READ_BYTES),
            (DOWNLOAD_BYTES_MIN, READ_BYTES, READ_BYTES),
            (DOWNLOAD_BYTES_MIN - 1, 3 * READ_BYTES, READ_BYTES),
        ] {
            let sent = vec![7; arrived];
            let mut read = Bytes::new();
            let count =
                poll_fn(|cx| read_some(cx, &mut &sent[..], &mut read, Some(expected), None))
                    .await
                    .unwrap();
            assert_eq!((count, BytesMut::from(read).capacity()), (kept, kept));
        }
    }

    #[tokio::test]
    async fn reads_append_to_the_buffer() {
        let sent = vec![7; 3 * READ_BYTES];
        for expected in [None, Some(10), Some(sent.len() as u64)] {
            let mut reader = &sent[..];
            let mut read = Bytes::new();
            let mut all = Vec::new();
            assert_eq!(
                poll_fn(|cx| read_some(cx, &mut reader, &mut read, expected, None))
                    .await
                    .unwrap(),
                READ_BYTES
            );

            all.extend_from_slice(&read.split_to(READ_BYTES - 1));
            while poll_fn(|cx| read_some(cx, &mut reader, &mut read, expected, None))
                .await
                .unwrap()
                > 0
            {
                all.extend_from_slice(&std::mem::take(&mut read));
            }
            assert_eq!(all, sent);
        }
    }
}
