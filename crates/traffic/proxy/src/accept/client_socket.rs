//! A client's socket, which its connection shares with the handover of its floating IP.

use super::group::{CountGuard, CounterKind, Group};
use crate::runtime::batching::write_in_batch;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::net::TcpStream;

/// A handle to a client's socket. It does not keep the socket open.
#[derive(Clone)]
pub struct ClientSocket(Arc<Mutex<Option<OpenSocket>>>);

struct OpenSocket {
    /// Set once the socket is bound to the relay. It is dropped first, so that a closed socket
    /// never counts as bound.
    bound: Option<CountGuard>,
    stream: TcpStream,
    group: Arc<Group>,
    /// Output that was left to a [batch](crate::runtime::batching), and is not written yet.
    batched: Vec<u8>,
    /// Whether that batch is still to come.
    is_batch_due: bool,
}

impl OpenSocket {
    /// Writes the batched output, as far as the lease and the socket allow.
    fn write_batched(&mut self) -> io::Result<()> {
        while !self.batched.is_empty() {
            self.group.check_lease()?;
            let count = self.stream.try_write(&self.batched)?;
            // This also frees the buffer, which an idle connection must not keep.
            self.batched = self.batched.split_off(count);
        }
        Ok(())
    }
}

impl ClientSocket {
    pub(crate) fn new(stream: TcpStream, group: Arc<Group>) -> Self {
        Self(Arc::new(Mutex::new(Some(OpenSocket {
            bound: None,
            stream,
            group,
            batched: Vec::new(),
            is_batch_due: false,
        }))))
    }

    pub(crate) fn poll<T>(
        &self,
        poll: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut *self.0.lock() {
            Some(open) => poll(Pin::new(&mut open.stream)),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    /// Leaves output to the core's next batch. If that cannot write all of it, the task is woken
    /// and must call [`Self::poll_batched`]. That call must also precede any further write.
    pub(crate) fn write_in_batch(&self, cx: &Context<'_>, output: Vec<u8>) {
        if let Some(open) = &mut *self.0.lock() {
            open.batched = output;
            open.is_batch_due = true;
        }

        let socket = self.clone();
        write_in_batch(cx, move |_| {
            let Some(open) = &mut *socket.0.lock() else {
                return Poll::Pending;
            };
            open.is_batch_due = false;
            match open.write_batched() {
                Ok(()) => Poll::Pending,
                Err(_) => Poll::Ready(()),
            }
        });
    }

    pub(crate) fn is_batch_due(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|open| open.is_batch_due)
    }

    /// Writes the output that no batch has written yet.
    pub(crate) fn poll_batched(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(open) = &mut *self.0.lock() else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };
        loop {
            match open.write_batched() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(open.stream.poll_write_ready(cx))?;
                }
                written => return Poll::Ready(written),
            }
        }
    }

    /// Closes the socket. With `resets`, the kernel discards unsent data.
    pub(crate) fn close(&self, resets: bool) {
        let Some(mut open) = self.0.lock().take() else {
            return;
        };

        // An orderly close would hide that the end of the output is missing.
        if resets || open.write_batched().is_err() {
            drop(open.stream.set_zero_linger()); // fails only if the socket is already broken
        }
    }

    pub fn is_open(&self) -> bool {
        self.0.lock().is_some()
    }

    pub(crate) fn is_unbound(&self) -> bool {
        self.0
            .lock()
            .as_ref()
            .is_some_and(|open| open.bound.is_none())
    }

    /// Calls `bind` with the socket, which then counts as bound. Returns false if it has closed, or
    /// was reset.
    pub fn bind(&self, bind: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>) -> io::Result<bool> {
        let Some(open) = &mut *self.0.lock() else {
            return Ok(false);
        };
        bind(open.stream.as_fd())?;
        open.bound
            .get_or_insert_with(|| open.group.count(CounterKind::BoundSocket));
        Ok(open.stream.peer_addr().is_ok())
    }

    /// Calls `call` with the socket if it is open. The connection neither reads nor writes
    /// meanwhile.
    pub fn with_socket<T>(&self, call: impl FnOnce(BorrowedFd<'_>) -> T) -> Option<T> {
        self.0.lock().as_ref().map(|open| call(open.stream.as_fd()))
    }

    /// Resets the connection, so that its next read or write fails.
    pub fn abort(&self) {
        if let Some(open) = &*self.0.lock() {
            // fails only if the socket is already broken
            rustix::net::connect_unspec(&open.stream).ok();
        }
    }
}

/// The socket of a connection to a floating IP, with its endpoints.
#[derive(Clone)]
pub struct FloatingSocket {
    pub socket: ClientSocket,
    pub client: SocketAddr,
    pub server: SocketAddr,
}
