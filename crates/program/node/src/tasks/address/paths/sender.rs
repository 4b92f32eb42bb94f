//! Sends single probes through this host's kernel.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_cluster_tasks::{
    PATH_PROBE_TIMEOUT, ProbeOutcome, ProbeSender, ProbeSize, ProbeTarget, Responder,
};
use twinsite_connector::{ConnectTarget, Connector, Purpose};
use twinsite_health::{
    IdentityPage, Padding, PathProbeError, probe_handshake, probe_handshake_from, probe_identity,
    probe_node, probe_padded,
};
use twinsite_model::dial::DialMap;

pub(crate) struct KernelProbeSender {
    dial: DialMap,
    connector: Connector,
}

impl KernelProbeSender {
    pub(crate) fn new(dial: DialMap) -> Self {
        Self {
            connector: Connector::new(dial.clone()),
            dial,
        }
    }
}

impl ProbeSender for KernelProbeSender {
    fn resolve(&self, address: SocketAddr) -> SocketAddr {
        self.dial.resolve(address)
    }

    fn identify(
        &self,
        address: SocketAddr,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Responder, String>> {
        async move {
            let IdentityPage {
                cluster,
                node,
                token,
                incarnation,
            } = probe_identity(&self.connector, address, timeout).await?;
            Ok(Responder {
                cluster,
                node,
                token,
                incarnation,
            })
        }
        .boxed()
    }

    fn connect(&self, address: SocketAddr, timeout: Duration) -> BoxFuture<'_, Result<(), String>> {
        connect(&self.connector, address, timeout).boxed()
    }

    fn probe_path(&self, target: ProbeTarget, size: ProbeSize) -> BoxFuture<'_, ProbeOutcome> {
        send(&self.connector, target, size).boxed()
    }
}

/// Opens a connection that no program accepts. A TCP route would pass a complete one on to its
/// server.
async fn connect(
    connector: &Connector,
    address: SocketAddr,
    timeout: Duration,
) -> Result<(), String> {
    let target = ConnectTarget::cleartext(address.to_string());
    let probed = connector.connect(&target, Purpose::Probe, timeout).await;
    probed.map(drop).map_err(|error| error.to_string())
}

async fn send(connector: &Connector, target: ProbeTarget, size: ProbeSize) -> ProbeOutcome {
    let padding = match size {
        ProbeSize::Small => None,
        ProbeSize::Medium => Some(Padding::OnePacket),
        ProbeSize::Large => Some(Padding::ThreePackets),
    };

    let result = match (target, padding) {
        (ProbeTarget::HandshakeFrom(source, at), _) => {
            probe_handshake_from(source, at, PATH_PROBE_TIMEOUT).await
        }
        (ProbeTarget::Floating(at, _) | ProbeTarget::Host(at), Some(padding)) => {
            probe_padded(connector, at, padding, PATH_PROBE_TIMEOUT).await
        }
        (ProbeTarget::NameHost(at), Some(padding)) => {
            probe_node(connector, at, padding, PATH_PROBE_TIMEOUT).await
        }
        (ProbeTarget::NameHost(at) | ProbeTarget::NamePort(at), _) => {
            let opened = connect(connector, at, PATH_PROBE_TIMEOUT).await;
            opened.or(Err(PathProbeError::Unconnected))
        }
        (
            ProbeTarget::Floating(at, _)
            | ProbeTarget::Host(at)
            | ProbeTarget::Handshake(at)
            | ProbeTarget::HostPort(at),
            _,
        ) => probe_handshake(connector, at, PATH_PROBE_TIMEOUT).await,
    };

    match result {
        Ok(()) => ProbeOutcome::Complete,
        Err(PathProbeError::Late) => ProbeOutcome::Connected,
        Err(PathProbeError::Unconnected) => ProbeOutcome::Unconnected,
    }
}
