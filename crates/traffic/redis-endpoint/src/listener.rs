//! The listener for clients.

use std::io;
use tokio::net::{TcpListener, UnixListener, tcp, unix};
use tokio_util::either::Either;

/// A local TCP port, or a Unix socket, which costs less per command.
pub enum RedisEndpointListener {
    /// A TCP port.
    Tcp(TcpListener),
    /// A Unix socket.
    Unix(UnixListener),
}

pub(crate) type ClientReadHalf = Either<tcp::OwnedReadHalf, unix::OwnedReadHalf>;
pub(crate) type ClientWriteHalf = Either<tcp::OwnedWriteHalf, unix::OwnedWriteHalf>;

impl RedisEndpointListener {
    pub(crate) async fn accept(&self) -> io::Result<(ClientReadHalf, ClientWriteHalf)> {
        Ok(match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                let _ = stream.set_nodelay(true);
                let (from, to) = stream.into_split();
                (Either::Left(from), Either::Left(to))
            }
            Self::Unix(listener) => {
                let (from, to) = listener.accept().await?.0.into_split();
                (Either::Right(from), Either::Right(to))
            }
        })
    }
}
