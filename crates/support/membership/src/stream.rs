//! A connection that lasts only while its peer is accepted.

use crate::check::MembershipCheck;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use twinsite_model::{Credential, Exclusion};

/// A stream whose reads and writes fail once its peer is excluded. That also wakes the task that
/// polled it last.
pub struct CheckedStream<S> {
    stream: S,
    admission: Admission,
}

enum Admission {
    Accepted(BoxFuture<'static, Exclusion>),
    Excluded(Exclusion),
}

impl<S: Unpin> CheckedStream<S> {
    /// Wraps a stream to the holder of a certificate. Fails if that is excluded already.
    pub fn new(stream: S, peer: Credential, check: &MembershipCheck) -> io::Result<Self> {
        check.check(&peer).map_err(denied)?;
        // A task that has used up its budget must still notice the exclusion.
        let excluded = tokio::task::unconstrained(check.clone().until_excluded(peer));
        Ok(Self {
            stream,
            admission: Admission::Accepted(excluded.boxed()),
        })
    }

    pub const fn get_ref(&self) -> &S {
        &self.stream
    }

    fn checked(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if let Admission::Accepted(excluded) = &mut self.admission
            && let Poll::Ready(exclusion) = excluded.poll_unpin(context)
        {
            self.admission = Admission::Excluded(exclusion);
        }
        match &self.admission {
            Admission::Accepted(_) => Ok(Pin::new(&mut self.stream)),
            Admission::Excluded(exclusion) => Err(denied(exclusion.clone())),
        }
    }
}

fn denied(exclusion: Exclusion) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, exclusion)
}

impl<S: AsyncRead + Unpin> AsyncRead for CheckedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.checked(context)?.poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CheckedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.checked(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked(context)?.poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked(context)?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use twinsite_model::{Exclusions, NodeId};

    #[tokio::test]
    async fn an_exclusion_ends_an_idle_stream_of_that_peer_only() {
        let check = MembershipCheck::default();
        let (near, mut far) = duplex(64);
        let remove = |node| Exclusions {
            removed: [(NodeId(node), None)].into(),
            ..Exclusions::default()
        };
        let peer = Credential {
            serial: "a1".parse().unwrap(),
            node: Some(NodeId(3)),
        };
        let mut near = CheckedStream::new(near, peer.clone(), &check).unwrap();
        check.exclude(&remove(4));
        near.write_u8(7).await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), 7);

        let reading = tokio::spawn(async move { (near.read_u8().await, near.write_u8(8).await) });
        tokio::task::yield_now().await;
        check.exclude(&remove(3));
        let (read, written) = reading.await.unwrap();
        assert_eq!(
            read.unwrap_err().to_string(),
            "node 3 was removed from the cluster"
        );
        assert!(written.is_err() && far.read_u8().await.is_err());
        assert!(CheckedStream::new(far, peer, &check).is_err());
    }
}
