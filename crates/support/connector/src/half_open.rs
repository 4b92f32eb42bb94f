//! Probes a port without a connection that its server could accept.
//!
//! Servers log clients that leave without a word, and MySQL blocks their host after 100 of them.

use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use tokio::net::{TcpSocket, TcpStream};

/// Connects, but withholds the last ACK of the handshake. Dropping the stream sends a reset.
///
/// Linux sends the ACK after 200 ms, so the caller must drop the stream immediately.
pub async fn connect_half_open(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    SockRef::from(&socket).set_tcp_quickack(false)?;
    socket.set_zero_linger()?;
    socket.connect(address).await
}
