//! The side of a transit connection that reaches the target.

use super::Link;
use super::protocol::{Reply, Request};
use crate::connector::{Connector, Purpose};
use crate::stream::Stream;
use crate::target::ConnectTarget;
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;

/// Time for which a spare link may wait for its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The caller's own timeout is usually shorter.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Silence after which the kernel probes each end. It also keeps a NAT from forgetting the link.
const KEEPALIVE_TIME: Duration = Duration::from_mins(1);
/// The size of one TLS record.
const BUFFER_BYTES: usize = 16 << 10;

/// Reads a caller's request, and connects to its target if `admits` accepts that address. Returns both
/// ends for [`join`]; `None` after a refusal or a probe.
pub async fn serve(
    mut link: Link,
    connector: &Connector,
    admits: impl FnOnce(&str) -> bool,
) -> io::Result<Option<(Link, TcpStream)>> {
    let request = timeout(REQUEST_TIMEOUT, Request::read(&mut link)).await??;
    let connected = if admits(&request.address) {
        connect(connector, &request).await
    } else {
        Err(Reply::Denied)
    };

    // A probe must end before the kernel completes its handshake.
    let (reply, target) = match connected {
        Ok(_) if request.purpose == Purpose::Probe => (Reply::Connected, None),
        Ok(target) => (Reply::Connected, Some(target)),
        Err(reply) => (reply, None),
    };
    link.write_u8(reply as u8).await?;
    link.flush().await?;

    Ok(target.map(|target| (link, target)))
}

async fn connect(connector: &Connector, request: &Request) -> Result<TcpStream, Reply> {
    let target = ConnectTarget::cleartext(&*request.address);
    let connected = connector.connect(&target, request.purpose, CONNECT_TIMEOUT);
    match connected.await {
        Ok((Stream::Left(Either::Left(stream)), _)) => Ok(stream),
        // Each node opens a Unix socket on its own host.
        Ok(_) => Err(Reply::Denied),
        Err(error) => Err(Reply::of_failure(&error)),
    }
}

/// How one direction of a connection has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The sender has closed its direction, and may still receive.
    HalfClosed,
    /// The other node has closed its socket without a word of TLS, as a dropped connection does.
    Dropped,
    SenderFailed,
    ReceiverFailed,
}

/// Copies the bytes between a link and a local connection, until both directions have ended. A
/// half-close and a reset reach the other end as such.
pub async fn join(link: Link, mut local: TcpStream) {
    // These calls fail only if the socket is already broken.
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME);
    for socket in [link.tcp(), &local] {
        drop(SockRef::from(socket).set_tcp_keepalive(&keepalive));
    }

    let has_link_failed = {
        let (from_link, to_link) = tokio::io::split(link);
        let (from_local, to_local) = local.split();
        let mut inward = pin!(copy(from_link, to_local));
        let mut outward = pin!(copy(from_local, to_link));

        tokio::select! {
            end = &mut inward => match end {
                End::Dropped => false,
                End::SenderFailed => true,
                // A server that refuses an upload has often sent its response before.
                End::HalfClosed | End::ReceiverFailed => outward.await == End::ReceiverFailed,
            },
            end = &mut outward => match end {
                End::HalfClosed => inward.await == End::SenderFailed,
                // Without TLS's closing message, the other node knows that data may be missing.
                End::Dropped | End::SenderFailed => false,
                End::ReceiverFailed => true,
            },
        }
    };

    if has_link_failed {
        drop(local.set_zero_linger());
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> End {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    loop {
        buffer.clear();
        let passed = match from.read_buf(&mut buffer).await {
            Ok(0) => {
                return to
                    .shutdown()
                    .await
                    .map_or(End::ReceiverFailed, |()| End::HalfClosed);
            }
            Ok(_) => to.write_all(&buffer).await,
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return End::Dropped,
            Err(_) => return End::SenderFailed,
        };

        if passed.is_err() || to.flush().await.is_err() {
            return End::ReceiverFailed;
        }
    }
}
