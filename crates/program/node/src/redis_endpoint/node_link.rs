//! The endpoint's connection to the node of its host: receives permits, confirms stops, and reports
//! counters.

use super::router::Router;
use crate::redis_protocol::{
    LINE_BYTES_MAX, REPORT_INTERVAL, RedisEndpointMessage, RedisRouteMessage,
};
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;
use twinsite_cluster_tasks::{PermitClient, RedisRouteUpdate};
use twinsite_model::PrimaryToken;
use twinsite_redis_endpoint::RedisEndpoint;

const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Keeps the connection open. A permit stays valid when the connection ends.
pub(super) async fn run(socket: &Path, router: &Router, endpoint: &RedisEndpoint) {
    loop {
        if let Err(error) = connect(socket, router, endpoint).await {
            tracing::debug!(%error, "connection to the node ended");
        }
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
}

async fn connect(socket: &Path, router: &Router, endpoint: &RedisEndpoint) -> io::Result<()> {
    let (read, write) = UnixStream::connect(socket).await?.into_split();
    let (stopped, to_confirm) = watch::channel(None);
    tokio::select! {
        result = receive(read, router, endpoint, &stopped) => result,
        result = send(write, router, endpoint, to_confirm) => result,
    }
}

async fn receive(
    read: OwnedReadHalf,
    router: &Router,
    endpoint: &RedisEndpoint,
    stopped: &watch::Sender<Option<PrimaryToken>>,
) -> io::Result<()> {
    let mut read = BufReader::new(read);
    loop {
        let mut line = Vec::new();
        if (&mut read)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .await?
            == 0
        {
            return Ok(());
        }

        let route_update =
            RedisRouteUpdate::from(serde_json::from_slice::<RedisRouteMessage>(&line)?);
        if router.is_revoked_by(&route_update) {
            endpoint.finish_watches().await;
        }
        router.apply(&route_update);

        // The route has changed by now, so no further command is sent.
        if let RedisRouteUpdate::Stop { upto: Some(upto) } = route_update {
            stopped.send_replace(Some(upto));
        }
    }
}

async fn send(
    mut write: OwnedWriteHalf,
    router: &Router,
    endpoint: &RedisEndpoint,
    mut stopped: watch::Receiver<Option<PrimaryToken>>,
) -> io::Result<()> {
    let mut ticks = tokio::time::interval(REPORT_INTERVAL);
    let mut stalls = endpoint.stalls();
    let mut unconfirmed = None;
    loop {
        let message = tokio::select! {
            biased;
            Ok(()) = stopped.changed() => {
                unconfirmed = *stopped.borrow();
                continue;
            }
            Ok(()) = stalls.changed() => {
                ticks.reset_immediately();
                continue;
            }
            // The servers swap roles after this confirmation, so the replies come first.
            () = endpoint.drained(), if unconfirmed.is_some() => RedisEndpointMessage {
                upto: unconfirmed.take().map(Into::into),
                ..RedisEndpointMessage::default()
            },
            _ = ticks.tick() => RedisEndpointMessage {
                counts: Some(endpoint.counts()),
                uses_transit: router.uses_transit(),
                stall: Some(stalls.borrow().clone()),
                ..RedisEndpointMessage::default()
            },
        };

        let mut line = serde_json::to_vec(&message)?;
        line.push(b'\n');
        write.write_all(&line).await?;
    }
}
