//! TCP connections that send only small packets.
//!
//! A path may drop large packets without an ICMP error (an MTU black hole). Heartbeats then pass,
//! but no TLS handshake does, so the next election would end the quorum. Either end's limit applies
//! to both directions of a connection.
#![allow(
    clippy::disallowed_methods,
    reason = "the real transport: real sockets have real time"
)]

use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Maximum segment size, in bytes. The packets fit into 1,280 bytes, the smallest MTU that IPv6
/// allows.
const SEGMENT_BYTES_MAX: u32 = 1_220;
/// Length of a listener's queue.
const BACKLOG: u32 = 1_024;

/// Connects with a limit on the segment size, in bytes.
pub async fn connect_with_segment_size(
    address: SocketAddr,
    bytes_max: u32,
) -> io::Result<TcpStream> {
    let socket = socket(address, bytes_max)?;
    twinsite_connector::source::bind(&SockRef::from(&socket), address);

    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Binds a listener whose connections use small segments.
pub fn listen_with_small_segments(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(address, SEGMENT_BYTES_MAX)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn socket(address: SocketAddr, bytes_max: u32) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    SockRef::from(&socket).set_tcp_mss(bytes_max)?;
    Ok(socket)
}

/// Connects with small segments. The timeout covers only the TCP handshake, unlike tonic's own.
pub(super) async fn connect_with_small_segments(
    address: SocketAddr,
    timeout: Duration,
) -> io::Result<TcpStream> {
    tokio::time::timeout(
        timeout,
        connect_with_segment_size(address, SEGMENT_BYTES_MAX),
    )
    .await?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_small(stream: &TcpStream) -> bool {
        SockRef::from(stream).tcp_mss().unwrap() <= SEGMENT_BYTES_MAX
    }

    #[tokio::test]
    async fn either_end_limits_both_directions() {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let ordinary = TcpListener::bind(any_port).await.unwrap();
        let address = ordinary.local_addr().unwrap();
        let client = TcpStream::connect(address).await.unwrap();
        assert!(!is_small(&client) && !is_small(&ordinary.accept().await.unwrap().0));

        let client = connect_with_small_segments(address, Duration::from_secs(10))
            .await
            .unwrap();
        assert!(is_small(&client) && is_small(&ordinary.accept().await.unwrap().0));

        let limited = listen_with_small_segments(any_port).unwrap();
        let client = TcpStream::connect(limited.local_addr().unwrap())
            .await
            .unwrap();
        assert!(is_small(&client) && is_small(&limited.accept().await.unwrap().0));
    }
}
