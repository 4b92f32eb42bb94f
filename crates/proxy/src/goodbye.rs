//! What a client hears for whom there is no room: to come again in a moment, at next to no cost.

use crate::client_io::ClientIo;
use crate::group::{Group, is_closed};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long that may take, whatever the client does.
const WITHIN: Duration = Duration::from_secs(1);
/// Without a body, so that it is right after `HEAD` too.
const FULL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// Says so and closes the connection.
pub(crate) async fn say_goodbye(stream: TcpStream, group: Arc<Group>) {
    let mut phases = group.phases();
    let mut io = ClientIo::new(stream, group, WITHIN, WITHIN, WITHIN);
    tokio::select! {
        biased;
        () = is_closed(&mut phases) => {}
        _ = timeout(WITHIN, answer(&mut io)) => {} // who does not listen need not be told
    }
}

async fn answer(io: &mut ClientIo) -> io::Result<()> {
    let mut heard = [0; 512];
    // An answer that comes before its request is none.
    if io.read(&mut heard).await? == 0 {
        return Ok(());
    }
    io.write_all(FULL).await?;
    io.shutdown().await?;
    // The kernel resets a connection that is closed with something unread, and its client may lose the answer.
    while io.read(&mut heard).await? > 0 {}
    Ok(())
}
