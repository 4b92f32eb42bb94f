//! Reads the `ClientHello` on a port that TCP routes share with HTTPS. It stays in the input.
//!
//! The server name and the ALPN protocols choose the route. A connection that matches no TCP route
//! is HTTPS.

use super::admission::LogThrottle;
use super::client_io::ClientIo;
use rustls::server::Acceptor;
use std::net::SocketAddr;
use std::sync::LazyLock;
use tokio::time::{Instant, timeout_at};

/// The first byte of a TLS handshake record.
const HANDSHAKE: u8 = 22;
/// A `ClientHello` with post-quantum keys has about 2 KiB.
const BYTES_MAX: usize = 32 * 1024;

/// The server name and the protocols that a client requests.
#[derive(Debug, Default)]
pub(crate) struct Hello {
    pub(crate) server_name: Option<String>,
    pub(crate) protocols: Vec<Vec<u8>>,
}

/// Why there is no `ClientHello`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HelloError {
    #[error("the client has left")]
    Left,
    #[error(
        "the client does not begin with TLS; give its protocol a port that is not in `tls_ports`"
    )]
    NoTls,
    #[error("the ClientHello is larger than 32 KiB")]
    TooLarge,
    #[error(
        "no whole ClientHello within `proxy.head_timeout`; a server that speaks first needs a \
         port that is not in `tls_ports`"
    )]
    Late,
}

pub(crate) async fn read(
    io: &mut ClientIo,
    client: SocketAddr,
    deadline: Instant,
) -> Result<Hello, HelloError> {
    static LOGS: LazyLock<[LogThrottle; 4]> =
        LazyLock::new(|| [(); 4].map(|()| LogThrottle::new()));

    let result = timeout_at(deadline, parse(io))
        .await
        .unwrap_or(Err(HelloError::Late));

    // Probes and port scans leave without sending data.
    if let Err(error) = result
        && error != HelloError::Left
    {
        super::handshake::count_failure("client_hello");
        if LOGS[error as usize].should_log() {
            tracing::info!(%client, %error, "connection to a TLS port closed");
        }
    }

    result
}

/// Feeds the input to the parser of rustls until the `ClientHello` is complete.
///
/// `read_ahead` returns only new bytes, and keeps all of them for the TLS handshake or the upstream
/// that follows.
async fn parse(io: &mut ClientIo) -> Result<Hello, HelloError> {
    let mut acceptor = Acceptor::default();
    let mut total = 0;

    loop {
        let mut bytes = match io.read_ahead().await {
            Ok([]) | Err(_) => return Err(HelloError::Left),
            Ok(bytes) => bytes,
        };
        if total == 0 && bytes[0] != HANDSHAKE {
            return Err(HelloError::NoTls);
        }

        while !bytes.is_empty() {
            // Reading from a slice fails only if the buffer of rustls is full.
            total += acceptor
                .read_tls(&mut bytes)
                .map_err(|_| HelloError::TooLarge)?;
            match acceptor.accept() {
                Ok(None) if total > BYTES_MAX => return Err(HelloError::TooLarge),
                Ok(None) => {}
                Ok(Some(accepted)) => {
                    let hello = accepted.client_hello();
                    let protocols = hello
                        .alpn()
                        .into_iter()
                        .flatten()
                        .map(<[u8]>::to_vec)
                        .collect();
                    return Ok(Hello {
                        server_name: hello.server_name().map(str::to_owned),
                        protocols,
                    });
                }
                // rustls rejects this `ClientHello`, but the upstream of a TCP route may understand
                // it. So routing goes on without a name. If this node terminates TLS, its handshake
                // then sends the right alert.
                Err(_) => return Ok(Hello::default()),
            }
        }
    }
}
