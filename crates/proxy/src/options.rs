//! Settings that are fixed when the proxy starts.

use std::net::SocketAddr;
use std::path::PathBuf;
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterName, Incarnation, NodeId, NodeName};

/// How a proxy is set up.
#[derive(Debug, Clone)]
pub struct ProxyOptions {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: NodeName,
    /// Its cluster.
    pub cluster: ClusterName,
    /// This life.
    pub incarnation: Incarnation,
    /// Threads.
    pub cores: usize,
    /// The node's own addresses, served beside the floating ones.
    pub own: Vec<SocketAddr>,
    /// The same by TLS.
    pub own_tls: Vec<SocketAddr>,
    /// Where a line is written for each request, if it is.
    pub access_log: Option<PathBuf>,
    /// Translations of addresses.
    pub dial: DialMap,
}
