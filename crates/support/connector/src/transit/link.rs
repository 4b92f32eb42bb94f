//! A connection between two nodes. The node provides its TLS.

use std::fmt;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// An authenticated and encrypted connection between two nodes. Written bytes need a flush.
pub struct Link {
    pub(super) secured: Box<dyn Secured>,
    /// Whether the target runs on the other node's host.
    pub(crate) is_same_host: bool,
    /// Whether this is the caller's end of a carried connection.
    pub(super) leads_to_target: bool,
}

type Io = dyn crate::Io;

pub(super) trait Secured: Send {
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
            leads_to_target: false,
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
        let leads_to_target = self.leads_to_target;
        let read = self.secured.io().poll_read(context, into);

        // The node omits TLS's closing message if the target has reset the connection, or if the node
        // has crashed. Callers would take that for a complete end, as many TLS servers end this way.
        read.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof if leads_to_target => ErrorKind::ConnectionReset.into(),
            _ => error,
        })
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
