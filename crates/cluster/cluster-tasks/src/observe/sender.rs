//! Single probes, which the node's kernel sends.

use super::paths::quality::{ProbeOutcome, ProbeSize};
use futures_util::future::BoxFuture;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use twinsite_model::{Incarnation, NodeId, Token};

/// The node that responds at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Responder {
    pub cluster: String,
    pub node: NodeId,
    /// The token under which it answers.
    pub token: Token,
    pub incarnation: Incarnation,
}

/// The far end of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeTarget {
    /// A floating IP under this token. A new owner begins a new series.
    Floating(SocketAddr, Token),
    /// A candidate's own public address.
    Host(SocketAddr),
    /// An operator's probe target, which gets no data.
    Handshake(SocketAddr),
    /// The same from a floating IP, so that the probe passes that address's gateway.
    HandshakeFrom(IpAddr, SocketAddr),
    /// A port of a floating IP, at a candidate's own public address.
    HostPort(SocketAddr),
}

/// Sends one probe at a time. An error is one line, and equal causes have equal text.
pub trait ProbeSender: Send + Sync {
    /// Returns the address that a connection is really made to, which differs in a translating
    /// network.
    fn resolve(&self, address: SocketAddr) -> SocketAddr;
    /// Asks which node answers at an address.
    fn identify(
        &self,
        address: SocketAddr,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Responder, String>>;
    /// Opens a connection, and closes it.
    fn connect(&self, address: SocketAddr, timeout: Duration) -> BoxFuture<'_, Result<(), String>>;
    /// Probes a path, for at most
    /// [`PATH_PROBE_TIMEOUT`](super::paths::quality::PATH_PROBE_TIMEOUT).
    fn probe_path(&self, target: ProbeTarget, size: ProbeSize) -> BoxFuture<'_, ProbeOutcome>;
}
