//! Connections that withhold the last ACK of the TCP handshake. The server cannot accept them yet.
//!
//! Linux sends the ACK with the first data, or after 200 ms.

use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use tokio::net::{TcpSocket, TcpStream};

/// Probes a port. The caller must drop the stream immediately, which sends a reset.
///
/// Servers log clients that leave without a word, and MySQL blocks their host after 100 of them.
pub async fn connect_half_open(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket_with_delayed_ack(address)?;
    socket.set_zero_linger()?;
    socket.connect(address).await
}

/// Connects for a request that follows immediately. The request carries the ACK, which saves a
/// packet and a wake-up of the server.
pub(crate) async fn connect_for_request(address: SocketAddr) -> io::Result<TcpStream> {
    socket_with_delayed_ack(address)?.connect(address).await
}

fn socket_with_delayed_ack(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    SockRef::from(&socket).set_tcp_quickack(false)?;
    Ok(socket)
}
