//! Reasons for which the proxy cannot start.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Reasons for which the proxy cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// Listening on one of the node's own addresses failed.
    #[error("cannot listen on {address}: {source}; {}", remedy(*.address, .source))]
    Bind {
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The access log cannot be written.
    #[error(
        "access_log {}: {source}; name a file in a folder that this user may write to",
        path.display()
    )]
    AccessLog {
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A thread cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
}

/// Returns advice for a failed bind.
fn remedy(address: SocketAddr, source: &io::Error) -> String {
    match source.kind() {
        io::ErrorKind::AddrInUse => {
            format!(
                "`ss -ltnp 'sport = :{}'` shows the process on that port: stop it, or choose \
                 another port",
                address.port()
            )
        }
        io::ErrorKind::AddrNotAvailable => {
            format!(
                "this host has no address {}: choose one that `ip address` shows",
                address.ip()
            )
        }
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 need root or CAP_NET_BIND_SERVICE: grant it, or choose another port"
                .to_owned()
        }
        _ => "choose another address or port in the node's `http`".to_owned(),
    }
}
