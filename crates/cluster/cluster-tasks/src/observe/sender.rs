//! Single probes, which the node's kernel sends.

use super::paths::quality::{PATH_PROBE_TIMEOUT, ProbeOutcome, ProbeSize};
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
    /// Like `Host`, for a name. Its clients use this very address, so a node must respond.
    NameHost(SocketAddr),
    /// Like `HostPort`, for a name. The port must be open.
    NamePort(SocketAddr),
}

/// The response of a TCP port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortState {
    /// A program listens.
    Open,
    /// The host responds, but no program listens.
    Refused,
    /// No host responds.
    Silent,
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
    /// Probes a path, for at most [`PATH_PROBE_TIMEOUT`].
    fn probe_path(&self, target: ProbeTarget, size: ProbeSize) -> BoxFuture<'_, ProbeOutcome>;

    /// Probes a port of a host's own address.
    fn port_state(&self, address: SocketAddr) -> BoxFuture<'_, PortState> {
        Box::pin(async move {
            let path = self.probe_path(ProbeTarget::HostPort(address), ProbeSize::Small);
            if path.await == ProbeOutcome::Unconnected {
                return PortState::Silent;
            }

            match self.connect(address, PATH_PROBE_TIMEOUT).await {
                Ok(()) => PortState::Open,
                Err(_) => PortState::Refused,
            }
        })
    }
}
