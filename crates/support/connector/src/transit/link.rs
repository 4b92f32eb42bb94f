//! A connection between two nodes, whatever the type of its TLS.

use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// An authenticated and encrypted connection between two nodes. Written bytes need a flush.
pub struct Link {
    secured: Box<dyn Secured>,
    /// Whether the target runs on the other node's host.
    pub(crate) is_same_host: bool,
}

type Io = dyn crate::Io;

trait Secured: Send {
    fn io(&mut self) -> Pin<&mut Io>;
    fn tcp(&self) -> &TcpStream;
}

impl<S: crate::Io + 'static> Secured for (S, fn(&S) -> &TcpStream) {
    fn io(&mut self) -> Pin<&mut Io> {
        Pin::new(&mut self.0)
    }

    fn tcp(&self) -> &TcpStream {
        (self.1)(&self.0)
    }
}

impl Link {
    /// `tcp` returns the connection beneath the TLS.
    pub fn new<S: crate::Io + 'static>(stream: S, tcp: fn(&S) -> &TcpStream) -> Self {
        Self {
            secured: Box::new((stream, tcp)),
            is_same_host: false,
        }
    }

    pub fn tcp(&self) -> &TcpStream {
        self.secured.tcp()
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Link").field(self.tcp()).finish()
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.secured.io().poll_read(context, into)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.secured.io().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.secured.io().poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.secured.io().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.secured.io().poll_shutdown(context)
    }
}
