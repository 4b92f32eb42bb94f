//! A client's connection to a proxy. It sends prepared bytes, and checks only status and length.

use crate::frames;
use crate::proxies::HOST;
use crate::upstream::UPGRADE_REQUEST;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, NamedGroup};
use std::io::{self, BufRead};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use twinsite_connector::accept_any_certificate;

/// Room for the head of a response.
const HEAD_BYTES: usize = 1_024;
const READ_BYTES_MAX: usize = 128 << 10;

/// The key exchange groups that a client offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyExchange {
    /// Only X25519, so that every proxy does the same work.
    X25519,
    /// Those of a browser. A proxy that supports X25519MLKEM768 does more work than the others.
    Browser,
}

/// A plain or TLS stream.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for T {}

/// A port of a proxy.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    pub(crate) tls: Option<TlsConnector>,
}

impl Target {
    pub(crate) async fn connect(&self) -> io::Result<Box<dyn ByteStream>> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };

        let name = ServerName::try_from(HOST).map_err(io::Error::other)?;
        Ok(Box::new(Box::pin(tls.connect(name, stream)).await?))
    }
}

/// A connection with HTTP/1.1, or a WebSocket.
pub(crate) struct Connection {
    stream: Box<dyn ByteStream>,
    buffer: Vec<u8>,
}

impl Connection {
    /// Connects, with a buffer that suits bodies or messages of this size.
    pub(crate) async fn open(target: &Target, bytes: usize) -> io::Result<Self> {
        Ok(Self {
            stream: target.connect().await?,
            buffer: Vec::with_capacity(READ_BYTES_MAX.min(HEAD_BYTES + bytes)),
        })
    }

    pub(crate) async fn open_websocket(target: &Target, bytes: usize) -> io::Result<Self> {
        let mut this = Self::open(target, bytes).await?;
        this.request(UPGRADE_REQUEST, b"HTTP/1.1 101", 0).await?;
        Ok(this)
    }

    /// Sends a request, and reads a response that must begin with `status`.
    pub(crate) async fn request(
        &mut self,
        request: &[u8],
        status: &[u8],
        body_bytes: usize,
    ) -> io::Result<()> {
        self.send(request).await?;

        let head_bytes = loop {
            self.read().await?;
            if let Some(length) = head_length(&self.buffer) {
                break length;
            }
        };
        if !self.buffer.starts_with(status) {
            let head = String::from_utf8_lossy(&self.buffer);
            let line = head.lines().next().unwrap_or_default();
            return Err(io::Error::other(format!("the response is `{line}`")));
        }

        self.discard(head_bytes + body_bytes).await
    }

    /// Sends a frame, and reads its echo.
    pub(crate) async fn echo(&mut self, frame: &[u8]) -> io::Result<()> {
        self.send(frame).await?;
        self.discard(frame.len() - frames::MASK_BYTES).await
    }

    /// Lets the upstream close first. No ephemeral port then stays in `TIME_WAIT`, which would slow
    /// down later connections.
    pub(crate) async fn close_websocket(mut self) -> io::Result<()> {
        self.send(&frames::CLOSE).await?;
        self.stream.read_to_end(&mut self.buffer).await.map(drop)
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.clear();
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    async fn read(&mut self) -> io::Result<usize> {
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::Error::other("the connection was closed")),
            count => Ok(count),
        }
    }

    /// Reads until this many bytes have arrived, including those in the buffer.
    async fn discard(&mut self, expected: usize) -> io::Result<()> {
        let mut received = self.buffer.len();
        while received < expected {
            self.buffer.clear();
            received += self.read().await?;
        }
        check_length(received, expected)
    }
}

pub(crate) fn check_length(received: usize, expected: usize) -> io::Result<()> {
    if received == expected {
        return Ok(());
    }
    let problem = format!("the response has {received} bytes instead of {expected}");
    Err(io::Error::other(problem))
}

/// Returns the length of a complete head, with its empty line.
fn head_length(response: &[u8]) -> Option<usize> {
    let mut rest = response;
    while rest.skip_until(b'\n').ok()? > 0 {
        if let [b'\r', b'\n', body @ ..] = rest {
            return Some(response.len() - body.len());
        }
    }
    None
}

/// Returns the settings of a client that resumes no session.
pub(crate) fn client_config(key_exchange: KeyExchange) -> io::Result<ClientConfig> {
    let mut provider = twinsite_connector::crypto_provider();
    // Use the order of browsers. With the order of rustls, servers without post-quantum keys would
    // choose the slow P-384.
    provider
        .kx_groups
        .sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    provider
        .kx_groups
        .retain(|group| key_exchange == KeyExchange::Browser || group.name() == NamedGroup::X25519);

    let provider = Arc::new(provider);
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?;

    // Skip verification, because only the server is measured.
    let mut config = builder
        .dangerous()
        .with_custom_certificate_verifier(accept_any_certificate(provider))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}
