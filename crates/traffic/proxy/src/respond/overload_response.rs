//! The overload response: a very cheap 503 that asks a rejected client to retry shortly.

use crate::accept::client_io::ClientIo;
use crate::accept::group::{Group, is_closed};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time limit for the whole exchange, regardless of the client's behaviour.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Has no body, so that it is also valid for `HEAD`.
const RESPONSE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
     retry-after: 1\r\n\
     connection: close\r\n\
     content-length: 0\r\n\
     \r\n";

/// Sends the overload response and closes the connection.
pub(crate) async fn send_overload_response(stream: TcpStream, group: Arc<Group>) {
    let mut phases = group.phases();
    let mut io = ClientIo::new(stream, group, TIMEOUT, TIMEOUT, TIMEOUT);
    tokio::select! {
        biased;
        () = is_closed(&mut phases) => {}
        _ = timeout(TIMEOUT, answer(&mut io)) => {} // give up on a client that does not read
    }
}

async fn answer(io: &mut ClientIo) -> io::Result<()> {
    let mut discarded = [0; 512];
    // Wait for the request, because a response that precedes it is invalid.
    if io.read(&mut discarded).await? == 0 {
        return Ok(());
    }
    io.write_all(RESPONSE).await?;
    io.shutdown().await?;
    // Drain the input. Closing with unread data resets the connection, and the client may lose the
    // response.
    while io.read(&mut discarded).await? > 0 {}
    Ok(())
}
