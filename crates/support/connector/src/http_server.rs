//! A small HTTP/1.1 server for side jobs: metrics, the console, announcements, and the lab's sample
//! servers.

use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Maximum size of a request's head.
const HEAD_BYTES_MAX: usize = 400 * 1024;
/// Pause after a failed accept. Without descriptors, the connection stays in the kernel's queue.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Bounds the resources that clients can take.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Further connections are accepted and closed. An upgraded connection no longer counts.
    pub connections: usize,
    /// Maximum wait for a request, and between requests.
    pub idle: Duration,
    pub head_bytes: usize,
}

impl Limits {
    /// Allows heads as large as a browser's, whose cookies may belong to other programs on the same
    /// host.
    pub const fn new(connections: usize, idle: Duration) -> Self {
        Self {
            connections,
            idle,
            head_bytes: HEAD_BYTES_MAX,
        }
    }
}

/// Serves requests. Dropping the future closes the listener and its connections.
pub async fn serve<F, B>(
    listener: TcpListener,
    limits: Limits,
    respond: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> Infallible
where
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits.idle)
        .max_buf_size(limits.head_bytes);

    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };

        while connections.try_join_next().is_some() {}
        if connections.len() >= limits.connections {
            continue;
        }

        stream.set_nodelay(true).ok(); // affects only latency
        let respond = respond.clone();
        let service = service_fn(move |request| {
            let response = respond(request);
            async move { Ok::<_, Infallible>(response.await) }
        });
        let connection = builder
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        connections.spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "HTTP connection ended early");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    async fn is_served(stream: &mut TcpStream) -> bool {
        let mut status = [0; 12];
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.is_ok()
            && stream.read_exact(&mut status).await.is_ok()
            && &status == b"HTTP/1.1 200"
    }

    #[tokio::test]
    async fn a_full_server_closes_new_connections_and_a_dropped_one_all() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let limits = Limits::new(1, Duration::from_hours(1));
        let server = tokio::spawn(serve(listener, limits, |_| async {
            Response::new(String::new())
        }));
        let mut first = TcpStream::connect(address).await.unwrap();
        assert!(is_served(&mut first).await);
        assert!(!is_served(&mut TcpStream::connect(address).await.unwrap()).await);

        server.abort();
        let closed =
            tokio::time::timeout(Duration::from_secs(30), first.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok());
    }
}
