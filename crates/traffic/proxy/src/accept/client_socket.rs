//! A client's socket, which its connection shares with the handover of its floating IP.

use super::group::{CountGuard, CounterKind, Group};
use crate::runtime::batching::write_in_batch;
use crate::runtime::direct_io;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::net::TcpStream;

/// A handle to a client's socket. It does not keep the socket open.
#[derive(Clone)]
pub struct ClientSocket(Arc<SharedSocket>);

struct SharedSocket {
    open: Mutex<Option<OpenSocket>>,
    /// Whether a batch has left output unwritten. Every flush asks, so this needs no lock.
    is_batch_unfinished: AtomicBool,
}

struct OpenSocket {
    /// Set once the socket is bound to the relay. It is dropped first, so that a closed socket
    /// never counts as bound.
    bound: Option<CountGuard>,
    stream: TcpStream,
    group: Arc<Group>,
    /// Output that was left to a [batch](crate::runtime::batching), and is not written yet.
    batched: Vec<u8>,
}

impl OpenSocket {
    /// Writes the batched output, as far as the lease and the socket allow.
    fn write_batched(&mut self) -> io::Result<()> {
        while !self.batched.is_empty() {
            self.group.check_lease()?;
            let count = direct_io::write_now(&self.stream, &self.batched)?;
            // This also frees the buffer, which an idle connection must not keep.
            self.batched = self.batched.split_off(count);
        }
        Ok(())
    }
}

impl ClientSocket {
    pub(crate) fn new(stream: TcpStream, group: Arc<Group>) -> Self {
        let open = OpenSocket {
            bound: None,
            stream,
            group,
            batched: Vec::new(),
        };
        Self(Arc::new(SharedSocket {
            open: Mutex::new(Some(open)),
            is_batch_unfinished: AtomicBool::new(false),
        }))
    }

    #[inline]
    pub(crate) fn poll<T>(
        &self,
        poll: impl FnOnce(&mut TcpStream) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut *self.0.open.lock() {
            Some(open) => poll(&mut open.stream),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    /// Leaves output to the core's next batch. Hands it back if earlier output is still unwritten.
    ///
    /// If the batch cannot write all of it, the task is woken, and must call
    /// [`Self::poll_batched`]. That call must also precede any direct write.
    pub(crate) fn write_in_batch(&self, cx: &Context<'_>, output: Vec<u8>) -> Result<(), Vec<u8>> {
        match &mut *self.0.open.lock() {
            Some(open) if open.batched.is_empty() => open.batched = output,
            _ => return Err(output),
        }

        let socket = Arc::clone(&self.0);
        write_in_batch(cx, move |_| {
            let written = socket.open.lock().as_mut().map(OpenSocket::write_batched);
            if !matches!(written, Some(Err(_))) {
                return Poll::Pending;
            }
            socket.is_batch_unfinished.store(true, Ordering::Relaxed);
            Poll::Ready(())
        });
        Ok(())
    }

    pub(crate) fn is_batch_unfinished(&self) -> bool {
        self.0.is_batch_unfinished.load(Ordering::Relaxed)
    }

    /// Writes the output that no batch has written yet.
    pub(crate) fn poll_batched(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(open) = &mut *self.0.open.lock() else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };

        while !open.batched.is_empty() {
            open.group.check_lease()?;
            let count = ready!(direct_io::poll_write(cx, &mut open.stream, &open.batched))?;
            open.batched = open.batched.split_off(count);
        }

        self.0.is_batch_unfinished.store(false, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }

    /// Closes the socket. With `resets`, the kernel discards unsent data.
    pub(crate) fn close(&self, resets: bool) {
        let Some(mut open) = self.0.open.lock().take() else {
            return;
        };

        // An orderly close would hide that the end of the output is missing.
        if resets || open.write_batched().is_err() {
            drop(open.stream.set_zero_linger()); // fails only if the socket is already broken
        }
    }

    pub fn is_open(&self) -> bool {
        self.0.open.lock().is_some()
    }

    pub(crate) fn is_unbound(&self) -> bool {
        self.0
            .open
            .lock()
            .as_ref()
            .is_some_and(|open| open.bound.is_none())
    }

    /// Calls `bind` with the socket, which then counts as bound. Returns false if it has closed, or
    /// was reset.
    pub fn bind(&self, bind: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>) -> io::Result<bool> {
        let Some(open) = &mut *self.0.open.lock() else {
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
        self.0
            .open
            .lock()
            .as_ref()
            .map(|open| call(open.stream.as_fd()))
    }

    /// Resets the connection, so that its next read or write fails.
    pub fn abort(&self) {
        if let Some(open) = &*self.0.open.lock() {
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
