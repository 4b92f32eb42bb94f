//! Settings that are fixed when the proxy starts.

use std::net::SocketAddr;
use std::path::PathBuf;
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterName, Incarnation, NodeId, NodeName};

/// The proxy's start-up settings.
#[derive(Debug, Clone)]
pub struct ProxyOptions {
    pub node: NodeId,
    pub name: NodeName,
    pub cluster: ClusterName,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// Number of worker threads.
    pub cores: usize,
    /// The node's own HTTP addresses, served in addition to the floating IPs.
    pub own: Vec<SocketAddr>,
    /// The node's own HTTPS addresses.
    pub own_tls: Vec<SocketAddr>,
    /// Path of the access log, if it is enabled.
    pub access_log: Option<PathBuf>,
    /// The directory with the private keys of automatic HTTPS.
    pub key_directory: PathBuf,
    /// The node's own files and directories, which no route serves.
    pub private_paths: Vec<PathBuf>,
    /// Address translations for upstream connections.
    pub dial: DialMap,
}
