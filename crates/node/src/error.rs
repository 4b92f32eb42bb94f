//! Reasons for which a node, a guardian or a Redis endpoint ends.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use twinsite_consensus::grpc::TlsError;
use twinsite_consensus::{DiskError, StartError, StopReason};
use twinsite_floating_ip::ProviderError;
use twinsite_floating_ip::guardian::GuardianError;
use twinsite_host::config::ConfigError;
use twinsite_host::identity::IdentityError;
use twinsite_proxy::ProxyError;

/// A fatal error: one line with the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configuration contradicts the command.
    #[error("{0}")]
    Usage(String),
    /// A configuration file is unusable.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The provider of a floating IP cannot be called.
    #[error("node.toml: {0}")]
    Provider(#[from] crate::tasks::ProviderSetupError),
    /// A certificate is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificate and its key do not work together, or with the authority's.
    #[error("{0}; check tls.ca, tls.cert and tls.key")]
    Tls(#[from] TlsError),
    /// The system refused something that it should not.
    #[error("cannot {what}: {source}")]
    System {
        /// What was tried.
        what: &'static str,
        /// What the system said.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error("data directory {}: {source}; check that it may be written and that the disk is not full", path.display())]
    Data {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The disk cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A floating IP cannot be held on this host.
    #[error("floating IP {0}")]
    FloatingIp(#[from] ProviderError),
    /// What a forced recovery left cannot be read.
    #[error(
        "data directory {}: {what}, and what it said of the recovery is lost; the recovery itself stands: remove the file, \
         start the node, and take the lost nodes out with `twinsite members remove`",
        path.display()
    )]
    DamagedNote {
        /// The directory.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// An address cannot be listened on.
    #[error("{key} {address}: {}", bind_problem(source))]
    Bind {
        /// The key in the configuration.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// What the kernel said.
        source: io::Error,
    },
    /// A path cannot be listened on.
    #[error("{key} {}: {}", path.display(), socket_problem(source))]
    Socket {
        /// The key in the configuration.
        key: &'static str,
        /// The path.
        path: PathBuf,
        /// What the kernel said.
        source: io::Error,
    },
    /// The guardian went away and did not come back.
    #[error(
        "the guardian is gone and did not come back: nothing is held without it; start `twinsite guardian`"
    )]
    NoGuardian,
    /// A task of the node ended that it cannot be without.
    #[error(transparent)]
    Task(#[from] twinsite_agents::TaskEnded),
    /// The consensus ended.
    #[error(transparent)]
    Stopped(#[from] StopReason),
    /// The consensus cannot start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The proxy cannot start.
    #[error(transparent)]
    Proxy(ProxyError),
    /// There is no guardian, or it cannot work.
    #[error(transparent)]
    Guardian(#[from] GuardianError),
}

impl NodeError {
    /// Whether the stored data is at fault, so that a restart would fail again.
    pub fn is_lasting(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_lasting(),
            Self::Start(error) => error.is_lasting(),
            Self::Stopped(reason) => reason.is_lasting(),
            Self::DamagedNote { .. } => true,
            _ => false,
        }
    }
}

impl From<ProxyError> for NodeError {
    fn from(error: ProxyError) -> Self {
        match error {
            ProxyError::Bind { address, source } => Self::Bind { key: "node.http or https", address, source },
            other @ (ProxyError::Thread(_) | ProxyError::AccessLog { .. }) => Self::Proxy(other),
        }
    }
}

fn socket_problem(source: &io::Error) -> String {
    match source.kind() {
        io::ErrorKind::AddrInUse => {
            "something else is there; end the program that uses it, or choose another path".to_owned()
        }
        io::ErrorKind::NotFound => "its folder does not exist; create it".to_owned(),
        _ => source.to_string(),
    }
}

fn bind_problem(source: &io::Error) -> String {
    match source.kind() {
        io::ErrorKind::AddrInUse => "in use by another program; stop it, or choose another port".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this machine does not have that address".to_owned(),
        io::ErrorKind::PermissionDenied => {
            "not allowed; ports below 1024 need the capability CAP_NET_BIND_SERVICE".to_owned()
        }
        _ => source.to_string(),
    }
}
