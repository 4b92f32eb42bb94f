//! Reads and writes TCP sockets by direct system calls. tokio only reports their readiness.
//!
//! tokio's own methods pass through mio, std and libc. For a small message, those layers cost
//! measurable time.

use rustix::buffer::spare_capacity;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;
use twinsite_connector::{Socket, Stream};

/// Largest write that is tried without asking for readiness. Larger ones often fill the socket, and
/// the next attempt would be wasted.
const EAGER_WRITE_BYTES_MAX: usize = 4 * 1024;

/// Works like [`AsyncRead::poll_read`].
#[inline]
pub(crate) fn poll_read(
    cx: &mut Context<'_>,
    socket: &mut TcpStream,
    buf: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    // Only unsafe code could fill the uninitialised part of such a buffer.
    if buf.initialized().len() < buf.capacity() {
        return Pin::new(socket).poll_read(cx, buf);
    }

    let room = buf.initialize_unfilled();
    let count = ready!(poll_receive(cx, socket, room.len(), |socket| {
        Ok(recv(socket, &mut *room, RecvFlags::empty())?.0)
    }))?;
    buf.advance(count);
    Poll::Ready(Ok(()))
}

/// Calls `receive` once the socket is readable. It reads up to `room` bytes, and returns their
/// number.
#[inline]
fn poll_receive(
    cx: &mut Context<'_>,
    socket: &TcpStream,
    room: usize,
    mut receive: impl FnMut(BorrowedFd<'_>) -> io::Result<usize>,
) -> Poll<io::Result<usize>> {
    loop {
        ready!(socket.poll_read_ready(cx))?;

        let mut received = None;
        let attempt = socket.try_io(Interest::READABLE, || {
            let count = receive(socket.as_fd())?;
            received = Some(count);

            // A short read has emptied the socket (`epoll(7)`). This error tells tokio so, and
            // saves a read that would fail.
            let is_short = 0 < count && count < room;
            if is_short {
                return Err(ErrorKind::WouldBlock.into());
            }
            Ok(())
        });

        if let Some(count) = received {
            return Poll::Ready(Ok(count));
        }
        if let Err(error) = attempt
            && error.kind() != ErrorKind::WouldBlock
        {
            return Poll::Ready(Err(error));
        }
    }
}

/// Writes without asking for readiness. After `WouldBlock`, only [`poll_write`] arranges a wake-up.
#[inline]
pub(crate) fn write_now(socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    Ok(send(socket, bytes, SendFlags::NOSIGNAL)?)
}

/// Works like [`AsyncWrite::poll_write`].
#[inline]
pub(crate) fn poll_write(
    cx: &mut Context<'_>,
    socket: &mut TcpStream,
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    if bytes.len() <= EAGER_WRITE_BYTES_MAX {
        match write_now(socket, bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            written => return Poll::Ready(written),
        }
    }

    Pin::new(socket).poll_write(cx, bytes)
}

/// A reader that can fill the spare capacity of a vector.
pub(crate) trait ReadIntoVec: AsyncRead + Unpin + Sized {
    /// Reads once, and returns the number of appended bytes.
    fn poll_append(&mut self, cx: &mut Context<'_>, to: &mut Vec<u8>) -> Poll<io::Result<usize>> {
        poll_read_buf(Pin::new(self), cx, to)
    }
}

impl ReadIntoVec for TcpStream {
    #[inline]
    fn poll_append(&mut self, cx: &mut Context<'_>, to: &mut Vec<u8>) -> Poll<io::Result<usize>> {
        let room = to.capacity() - to.len();
        poll_receive(cx, self, room, |socket| {
            Ok(recv(socket, spare_capacity(to), RecvFlags::empty())?.0)
        })
    }
}

impl ReadIntoVec for tokio::fs::File {}

#[cfg(test)]
impl ReadIntoVec for &[u8] {}

/// An upstream's stream, which uses the direct calls if it is cleartext TCP.
pub(crate) struct Direct<'a>(pub(crate) &'a mut Stream);

impl Direct<'_> {
    /// Whether the peer has neither closed the connection nor sent data. It may consume a byte, and
    /// makes a system call only if the socket is readable.
    pub(crate) fn is_silent(&mut self) -> bool {
        if let Stream::Left(Socket::Left(socket)) = self.0
            && socket.try_io(Interest::READABLE, || Ok(())).is_err()
        {
            return true;
        }

        let mut byte = [0];
        let mut cx = Context::from_waker(std::task::Waker::noop());
        Pin::new(&mut *self.0)
            .poll_read(&mut cx, &mut ReadBuf::new(&mut byte))
            .is_pending()
    }
}

impl ReadIntoVec for Direct<'_> {
    #[inline]
    fn poll_append(&mut self, cx: &mut Context<'_>, to: &mut Vec<u8>) -> Poll<io::Result<usize>> {
        match &mut *self.0 {
            Stream::Left(Socket::Left(socket)) => socket.poll_append(cx, to),
            other => poll_read_buf(Pin::new(other), cx, to),
        }
    }
}

impl AsyncRead for Direct<'_> {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self.0 {
            Stream::Left(Socket::Left(socket)) => poll_read(cx, socket, buf),
            _ => Pin::new(&mut *self.0).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Direct<'_> {
    #[inline]
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut *self.0 {
            Stream::Left(Socket::Left(socket)) => poll_write(cx, socket, bytes),
            _ => Pin::new(&mut *self.0).poll_write(cx, bytes),
        }
    }

    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self.0 {
            Stream::Left(Socket::Left(_)) => Poll::Ready(Ok(())),
            _ => Pin::new(&mut *self.0).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::io::{Read, Write};
    use std::task::Waker;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    const SOON: Duration = Duration::from_secs(10);

    /// Returns a stream, and its peer.
    fn connect() -> (Stream, std::net::TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = listener.accept().unwrap().0;
        accepted.set_nonblocking(true).unwrap();

        let socket = TcpStream::from_std(accepted).unwrap();
        (Stream::Left(Socket::Left(socket)), peer)
    }

    #[tokio::test]
    async fn data_after_a_full_read_and_the_end_after_a_short_one_arrive() {
        let (mut stream, mut peer) = connect();
        peer.write_all(b"123456").unwrap();

        let mut read = async || {
            let mut bytes = [0; 4];
            let count = timeout(SOON, Direct(&mut stream).read(&mut bytes)).await;
            count.unwrap().unwrap()
        };
        assert_eq!([read().await, read().await], [4, 2]);

        peer.write_all(b"7").unwrap();
        drop(peer);
        assert_eq!([read().await, read().await], [1, 0]);
    }

    #[tokio::test]
    async fn a_small_write_to_a_full_socket_waits_for_room() {
        let (mut stream, mut peer) = connect();
        let mut stream = Direct(&mut stream);
        let part = [0; EAGER_WRITE_BYTES_MAX];

        let cx = &mut Context::from_waker(Waker::noop());
        while Pin::new(&mut stream).poll_write(cx, &part).is_ready() {}
        std::thread::spawn(move || peer.read_to_end(&mut Vec::new()));

        let written = timeout(SOON, stream.write_all(&part)).await;
        written.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_closed_stream_is_not_silent() {
        let (mut stream, peer) = connect();
        assert!(Direct(&mut stream).is_silent());

        drop(peer);
        let mut received = Vec::with_capacity(8);
        let end = poll_fn(|cx| Direct(&mut stream).poll_append(cx, &mut received));
        assert_eq!(timeout(SOON, end).await.unwrap().unwrap(), 0);
        assert!(!Direct(&mut stream).is_silent());
    }
}
