//! Connections that withhold the last ACK of the TCP handshake. The server cannot accept them yet.
//!
//! Linux sends the ACK with the first data, or after 200 ms.

use crate::source::{self, Source};
use rustix::io::Errno;
use socket2::{Domain, SockRef, Socket, Type};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;

/// Probes a port. The caller must drop the stream immediately, which sends a reset.
///
/// Servers log clients that leave without a word, and MySQL blocks their host after 100 of them.
pub async fn connect_half_open(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket_with_delayed_ack(address, Source::Admitted)?;
    socket.set_linger(Some(Duration::ZERO))?;
    connect(socket, address).await
}

/// Connects for a request that follows immediately. The request carries the ACK, which saves a
/// packet and a wake-up of the server.
pub(crate) async fn connect_for_request(
    address: SocketAddr,
    from: Source,
) -> io::Result<TcpStream> {
    connect(socket_with_delayed_ack(address, from)?, address).await
}

/// Unlike tokio, this waits for the kernel's report only if the handshake is still running.
async fn connect(socket: Socket, address: SocketAddr) -> io::Result<TcpStream> {
    match socket.connect(&address.into()) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => return Err(error),
        _ => {}
    }
    let stream = TcpStream::from_std(socket.into())?;

    // Within one host, the handshake is usually complete already.
    if stream.peer_addr().is_err() {
        stream.writable().await?;
        if let Some(error) = stream.take_error()? {
            return Err(error);
        }
    }
    Ok(stream)
}

fn socket_with_delayed_ack(address: SocketAddr, from: Source) -> io::Result<Socket> {
    let kind = Type::STREAM.nonblocking();
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    socket.set_tcp_quickack(false)?;
    if from == Source::Admitted {
        source::bind(&SockRef::from(&socket), address);
    }
    Ok(socket)
}
