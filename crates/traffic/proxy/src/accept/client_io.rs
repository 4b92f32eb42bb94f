//! A client connection that reads and writes only while the lease is held.

use super::client_socket::ClientSocket;
use super::client_timeouts::ClientTimeouts;
use super::group::{CloseMode, Group, Phase};
use super::read_ahead::{DOWNLOAD_READ_BYTES, READ_BYTES, read_now, read_some};
use crate::runtime::batching::BATCHED_BYTES_MAX;
use crate::runtime::direct_io;
use crate::runtime::memory::Charge;
use bytes::Bytes;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

/// Interval at which a closing connection checks whether a handover has bound its socket.
const BIND_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The most output that waits above a socket whose writes block: the buffers of hyper and of TLS,
/// and one more read.
const STALLED_BYTES: usize = 2 * READ_BYTES + DOWNLOAD_READ_BYTES;

/// A client's TCP stream with its lease check and timeout state.
pub(crate) struct ClientIo {
    pub(crate) socket: ClientSocket,
    /// Input that was read to detect the protocol.
    unread: Bytes,
    group: Arc<Group>,
    pub(crate) timeouts: Rc<ClientTimeouts>,
    output: Charge,
    bind_poll: Option<Pin<Box<Sleep>>>,
    /// Whether the socket may still have output that was left to a batch.
    has_batched: bool,
    /// Whether the last write has not blocked. A further such write changes no shared state.
    is_flowing: bool,
}

impl ClientIo {
    /// Wraps a new connection, given its head timeout, idle timeout and shortest write timeout.
    pub(crate) fn new(
        stream: TcpStream,
        group: Arc<Group>,
        head: Duration,
        idle: Duration,
        stall_min: Duration,
    ) -> Self {
        let timeouts = Rc::new(ClientTimeouts::new(head, idle, stall_min));
        let socket = ClientSocket::new(stream, Arc::clone(&group));
        Self {
            socket,
            unread: Bytes::new(),
            group,
            output: timeouts.memory.charge(0),
            timeouts,
            bind_poll: None,
            has_batched: false,
            is_flowing: false,
        }
    }

    /// Whether the input begins with these bytes. It consumes none.
    pub(crate) async fn begins_with(&mut self, start: &[u8]) -> io::Result<bool> {
        while self.unread.len() < start.len() && start.starts_with(&self.unread) {
            if self.read_ahead().await?.is_empty() {
                break;
            }
        }
        Ok(self.unread.starts_with(start))
    }

    /// Completes when the client has sent something, or has left. It consumes nothing.
    pub(crate) async fn first_bytes(&mut self) -> io::Result<()> {
        if self.unread.is_empty() {
            self.read_ahead().await?;
        }
        Ok(())
    }

    /// Returns the next bytes without consuming them; none at the end of the input.
    pub(crate) async fn read_ahead(&mut self) -> io::Result<&[u8]> {
        // A client's first bytes may have arrived before its connection is accepted.
        if self.unread.is_empty() {
            match self.socket.with_socket(read_now) {
                Some(Ok(first)) => {
                    self.unread = first;
                    return Ok(&self.unread);
                }
                Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }

        let known = self.unread.len();
        poll_fn(|cx| {
            self.socket
                .poll(|stream| read_some(cx, stream, &mut self.unread, None, None))
        })
        .await?;
        Ok(&self.unread[known..])
    }

    pub(super) fn is_in_handover(&self) -> bool {
        self.group.is_in_handover()
    }

    fn wrote(&mut self, stalls: bool) {
        let was_flowing = std::mem::replace(&mut self.is_flowing, !stalls);
        if was_flowing && !stalls {
            return;
        }

        self.timeouts.wrote(stalls);
        // TLS holds a copy.
        let held_bytes = if stalls {
            STALLED_BYTES.min(2 * self.timeouts.unflushed.get())
        } else {
            0
        };
        self.output.set(held_bytes);
    }

    /// Writes the output that was left to a batch, if that has not done so.
    #[inline]
    fn poll_batched(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_batched {
            let written = self.socket.poll_batched(cx);
            self.wrote(written.is_pending());
            ready!(written)?;
            self.has_batched = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for ClientIo {
    /// Resets the connection if the lease is lost or the client has stalled, so that the kernel
    /// discards unsent data.
    fn drop(&mut self) {
        let silenced =
            !self.group.holds() || self.group.phase() == Phase::Closed(CloseMode::Involuntary);
        self.socket.close(silenced || self.timeouts.is_stalled());
    }
}

impl AsyncRead for ClientIo {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if self.unread.is_empty() {
            let read = self
                .socket
                .poll(|stream| direct_io::poll_read(cx, stream, buf));
            if read.is_pending() {
                self.timeouts.await_input();
            }
            ready!(read)?;
        } else {
            let count = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread.split_to(count));
        }

        self.group.check_lease()?;
        if buf.filled().len() > before {
            self.timeouts.got_input();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientIo {
    #[inline]
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_batched(cx))?;
        self.group.check_lease()?;
        let written = self
            .socket
            .poll(|stream| direct_io::poll_write(cx, stream, buf));
        self.wrote(written.is_pending());
        written
    }

    /// Output that awaits its batch counts as flushed, unless the outbox has asked for the flush.
    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let must_write = self.has_batched
            && (self.socket.is_batch_unfinished()
                || self.timeouts.outbox.poll_flushed().is_pending());
        if must_write {
            ready!(self.poll_batched(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_batched(cx))?;

        // A handover cannot bind a closed socket, so a slow client would lose the data that the
        // kernel still has.
        while self.group.is_in_handover() && self.socket.is_unbound() {
            let timer = self
                .bind_poll
                .get_or_insert_with(|| Box::pin(sleep(BIND_POLL_INTERVAL)));
            ready!(timer.as_mut().poll(cx));
            self.bind_poll = None;
        }
        self.group.check_lease()?;
        self.socket
            .poll(|stream| Pin::new(stream).poll_shutdown(cx))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = bufs.iter().map(|buf| buf.len()).sum();
        let may_batch = self.timeouts.outbox.take_batch_permission();

        if length > BATCHED_BYTES_MAX {
            ready!(self.poll_batched(cx))?;
            self.group.check_lease()?;
            let written = self
                .socket
                .poll(|stream| Pin::new(stream).poll_write_vectored(cx, bufs));
            self.wrote(written.is_pending());
            return written;
        }

        // One buffer is cheaper for the kernel than several.
        let mut output = Vec::with_capacity(length);
        for buf in bufs {
            output.extend_from_slice(buf);
        }
        if !may_batch {
            return self.poll_write(cx, &output);
        }

        if let Err(output) = self.socket.write_in_batch(cx, output) {
            return self.poll_write(cx, &output);
        }
        self.has_batched = true;
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod batch_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::Instant;

    /// Returns both ends of a connection.
    pub(super) fn connect(group: &Arc<Group>) -> (ClientIo, std::net::TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = listener.accept().unwrap().0;
        let limit = Duration::from_mins(1);
        accepted.set_nonblocking(true).unwrap();
        (
            ClientIo::new(
                TcpStream::from_std(accepted).unwrap(),
                Arc::clone(group),
                limit,
                limit,
                limit,
            ),
            client,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_close_waits_for_a_handover_only_while_that_can_bind_the_socket() {
        let delay_ms = async |has_handover, after_18_ms: fn(&ClientSocket, &Group)| {
            let group = Group::new(None);
            let began = Instant::now();
            let (mut io, _client) = connect(&group);
            if has_handover {
                group.unbound_sockets();
            }

            let socket = io.socket.clone();
            let closing = async { io.shutdown().await.map(|()| began.elapsed()) };
            let change = async {
                sleep(Duration::from_millis(18)).await;
                after_18_ms(&socket, &group);
            };
            tokio::join!(closing, change).0.unwrap().as_millis()
        };
        assert_eq!(delay_ms(false, |_, _| {}).await, 0);
        assert_eq!(
            delay_ms(true, |socket, _| assert!(socket.bind(|_| Ok(())).unwrap())).await,
            20
        );

        assert_eq!(
            delay_ms(true, |_, group| group
                .set_phase(Phase::Closed(CloseMode::Planned)))
            .await,
            20
        );
        assert_eq!(delay_ms(true, |_, _| {}).await, 1_000);
    }

    #[tokio::test]
    async fn a_reset_connection_is_not_kept_and_does_not_delay_a_handover() {
        let (mut io, client) = connect(&Group::new(None));
        socket2::SockRef::from(&client)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
        drop(client);
        io.read_u8().await.unwrap_err();
        assert!(!io.socket.bind(|_| Ok(())).unwrap() && !io.socket.is_unbound());
    }
}
