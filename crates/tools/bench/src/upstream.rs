//! The upstream behind the proxies: prepared responses and a WebSocket echo.
//!
//! The upstream must be cheaper than a proxy, so it understands only the benchmark's own clients.
//! Those send no request body, and wait for each response or echo.

use crate::frames;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A path, with the size of its body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Page {
    pub(crate) path: &'static str,
    pub(crate) bytes: usize,
}

impl Page {
    pub(crate) const SMALL: Self = Self::new("/small", 128);
    pub(crate) const MEDIUM: Self = Self::new("/64k", 64 << 10);
    pub(crate) const LARGE: Self = Self::new("/10m", 10 << 20);
    const HEALTH: Self = Self::new("/health", 2);

    pub(crate) const fn new(path: &'static str, bytes: usize) -> Self {
        Self { path, bytes }
    }
}

/// The request for the echo. Its key is the example of RFC 6455, so the response is constant too.
pub(crate) const UPGRADE_REQUEST: &[u8] = b"GET /echo HTTP/1.1\r\n\
    Host: bench.example\r\n\
    Connection: Upgrade\r\n\
    Upgrade: websocket\r\n\
    Sec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
const UPGRADE_RESPONSE: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\n\
    connection: Upgrade\r\n\
    upgrade: websocket\r\n\
    sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\
    date: Thu, 01 Jan 2026 00:00:00 GMT\r\n\r\n";
const NOT_FOUND: &[u8] = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";

struct PreparedResponse {
    request_start: Vec<u8>,
    bytes: Vec<u8>,
}

impl PreparedResponse {
    fn of(Page { path, bytes }: Page) -> Self {
        let head = format!(
            "HTTP/1.1 200 OK\r\n\
             content-length: {bytes}\r\n\
             date: Thu, 01 Jan 2026 00:00:00 GMT\r\n\r\n"
        );
        Self {
            request_start: format!("GET {path} ").into_bytes(),
            bytes: [head.into_bytes(), vec![b'x'; bytes]].concat(),
        }
    }
}

/// Serves on all these addresses until the process ends.
pub(crate) fn serve(addresses: &[SocketAddr]) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    runtime.block_on(async {
        for address in addresses {
            tokio::spawn(accept(TcpListener::bind(address).await?));
        }
        std::future::pending().await
    })
}

/// Serves the connections of one listener.
pub(crate) async fn accept(listener: TcpListener) {
    let pages = [Page::SMALL, Page::MEDIUM, Page::LARGE, Page::HEALTH];
    let responses = Arc::new(pages.map(PreparedResponse::of));
    // The connections inherit this option.
    rustix::net::sockopt::set_tcp_nodelay(&listener, true).ok();

    loop {
        // Out of descriptors: waiting clients are accepted after other connections close.
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        };
        tokio::spawn(respond(stream, responses.clone()));
    }
}

async fn respond(mut stream: TcpStream, responses: Arc<[PreparedResponse]>) -> io::Result<()> {
    let mut request = Vec::with_capacity(1_024);
    while stream.read_buf(&mut request).await? > 0 {
        if !request.ends_with(b"\r\n\r\n") {
            continue;
        }

        if request.starts_with(b"GET /echo ") {
            stream.write_all(UPGRADE_RESPONSE).await?;
            request.clear();
            return echo(stream, request).await;
        }

        let found = responses
            .iter()
            .find(|response| request.starts_with(&response.request_start));
        let response = found.map_or(NOT_FOUND, |response| &response.bytes);
        stream.write_all(response).await?;
        request.clear();
    }
    Ok(())
}

async fn echo(mut stream: TcpStream, mut frame: Vec<u8>) -> io::Result<()> {
    while stream.read_buf(&mut frame).await? > 0 {
        let is_last = frame == frames::CLOSE;
        let Some(echo) = frames::unmask(&mut frame) else {
            continue;
        };

        stream.write_all(echo).await?;
        if is_last {
            break;
        }
        frame.clear();
    }
    Ok(())
}
