//! Fatal errors of a node, a guardian or a Redis endpoint.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use twinsite_consensus::grpc::TlsError;
use twinsite_consensus::{DiskError, RaftStartError, RaftStopReason};
use twinsite_diagnostics::FileError;
use twinsite_floating_ip::AddressProviderError;
use twinsite_guardian::GuardianError;
use twinsite_node_config::identity::CredentialsError;
use twinsite_proxy::ProxyError;

/// A fatal error: one line with the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configuration contradicts the command.
    #[error("{0}")]
    Usage(String),
    /// A reload was refused, or has failed.
    #[error("{0}")]
    Reload(String),
    /// A configuration file is unusable.
    #[error(transparent)]
    Config(#[from] FileError),
    /// The provider of a floating IP cannot be called.
    #[error("node.toml: {0}")]
    Provider(#[from] crate::tasks::ProviderSetupError),
    /// A certificate is unusable.
    #[error(transparent)]
    Identity(#[from] CredentialsError),
    /// The certificate does not match its key or the CA.
    #[error("{0}; check tls.ca, tls.cert and tls.key")]
    Tls(#[from] TlsError),
    /// A system call failed unexpectedly.
    #[error("cannot {what}: {source}")]
    System {
        /// The attempted action.
        what: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error(
        "data directory {}: {source}; check that it is writable and that the disk is not full",
        path.display()
    )]
    Data {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The disk cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A floating IP cannot be held on this host.
    #[error("floating IP {0}")]
    FloatingIp(#[from] AddressProviderError),
    /// The note left by a forced recovery is unreadable.
    #[error(
        "data directory {}: {what}, so the details of the recovery are lost, but the recovery \
         itself is valid; remove the file, start the node, and remove the lost nodes with \
         `twinsite members remove`",
        path.display()
    )]
    DamagedNote {
        /// The directory.
        path: PathBuf,
        /// Description of the damage.
        what: String,
    },
    /// A listen address cannot be bound.
    #[error("{key} {address}: {}", bind_problem(source))]
    Bind {
        /// The key in the configuration.
        key: &'static str,
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A Unix socket cannot be bound.
    #[error("{key} {}: {}", path.display(), socket_problem(source))]
    Socket {
        /// The key in the configuration.
        key: &'static str,
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The guardian disconnected and did not return.
    #[error(
        "the guardian is gone and did not return, and the node cannot hold addresses without \
         it; start `twinsite guardian`"
    )]
    NoGuardian,
    /// A vital task of the node exited.
    #[error(transparent)]
    Task(#[from] twinsite_cluster_tasks::TaskFailure),
    /// The consensus stopped.
    #[error(transparent)]
    Stopped(#[from] RaftStopReason),
    /// The consensus cannot start.
    #[error(transparent)]
    Start(#[from] RaftStartError),
    /// The proxy cannot start.
    #[error(transparent)]
    Proxy(ProxyError),
    /// The guardian is missing or has failed.
    #[error(transparent)]
    Guardian(#[from] GuardianError),
}

impl NodeError {
    /// Whether the stored data is at fault, so that a restart would fail again.
    pub fn is_lasting(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_permanent(),
            Self::Start(error) => error.is_permanent(),
            Self::Stopped(reason) => reason.is_permanent(),
            Self::DamagedNote { .. } => true,
            _ => false,
        }
    }
}

impl From<ProxyError> for NodeError {
    fn from(error: ProxyError) -> Self {
        match error {
            ProxyError::Bind { address, source } => Self::Bind {
                key: "node.http or https",
                address,
                source,
            },
            other @ (ProxyError::Thread(_) | ProxyError::AccessLog { .. }) => Self::Proxy(other),
        }
    }
}

fn socket_problem(source: &io::Error) -> String {
    match source.kind() {
        io::ErrorKind::AddrInUse => {
            "the path is in use; end the program that uses it, or choose another path".to_owned()
        }
        io::ErrorKind::NotFound => "its folder does not exist; create it".to_owned(),
        _ => source.to_string(),
    }
}

fn bind_problem(source: &io::Error) -> String {
    match source.kind() {
        io::ErrorKind::AddrInUse => {
            "in use by another program; stop it, or choose another port".to_owned()
        }
        io::ErrorKind::AddrNotAvailable => "this machine does not have that address".to_owned(),
        io::ErrorKind::PermissionDenied => {
            "not allowed; ports below 1024 need the capability CAP_NET_BIND_SERVICE".to_owned()
        }
        _ => source.to_string(),
    }
}
