//! Distant clients that open a connection for one request. They never retry it.

use super::traffic::{PAGE_BYTES, runtime};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_millis(10);
const ROUND_TRIP: Duration = Duration::from_millis(60);
const TIMEOUT: Duration = Duration::from_secs(30);

/// The step that takes a round trip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delay {
    Handshake,
    Response,
}

/// Sends requests while `action` runs. Returns the number of each outcome.
pub(super) fn visit_during(
    namespace: &str,
    server: SocketAddr,
    delay: Delay,
    action: impl FnOnce(),
) -> BTreeMap<Result<(), io::ErrorKind>, usize> {
    let runtime = runtime(namespace);
    let (stop, mut stopped) = oneshot::channel::<()>();
    let visits = runtime.spawn(async move {
        let mut visits = JoinSet::new();
        while timeout(INTERVAL, &mut stopped).await.is_err() {
            visits.spawn(async move { timeout(TIMEOUT, visit(server, delay)).await? });
        }
        visits.join_all().await
    });
    action();
    drop(stop);

    let mut counts = BTreeMap::new();
    for outcome in runtime.block_on(visits).unwrap() {
        *counts
            .entry(outcome.map_err(|error| error.kind()))
            .or_default() += 1;
    }

    counts
}

async fn visit(server: SocketAddr, delay: Delay) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    let pause = |step| {
        sleep(if delay == step {
            ROUND_TRIP
        } else {
            Duration::ZERO
        })
    };
    match delay {
        // The kernel then sends the handshake's last ACK together with the request.
        Delay::Handshake => rustix::net::sockopt::set_tcp_quickack(&socket, false)?,
        Delay::Response => socket.set_recv_buffer_size(1)?,
    }

    let mut stream = socket.connect(server).await?;
    pause(Delay::Handshake).await;
    stream
        .write_all(b"GET /page HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .await?;
    pause(Delay::Response).await;

    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    if response.ends_with(&[b'.'; PAGE_BYTES]) {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
