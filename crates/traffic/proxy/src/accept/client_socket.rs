//! A client's socket, which its connection shares with the handover of its floating IP.

use super::group::{CountGuard, CounterKind, Group};
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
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
}

impl ClientSocket {
    pub(crate) fn new(stream: TcpStream, group: Arc<Group>) -> Self {
        Self(Arc::new(Mutex::new(Some(OpenSocket {
            bound: None,
            stream,
            group,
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

    /// Closes the socket. With `resets`, the kernel discards unsent data.
    pub(crate) fn close(&self, resets: bool) {
        let open = self.0.lock().take();
        if resets && let Some(open) = &open {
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
