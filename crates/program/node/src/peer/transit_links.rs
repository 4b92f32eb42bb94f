//! The TLS of transit links, with this node's current certificate.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::watch;
use twinsite_connector::transit::{self, Link, LinkSecurer, TLS_PROTOCOL};
use twinsite_consensus::grpc::PeerIdentity;
use twinsite_membership::MemberConnector;
use twinsite_model::dial::DialMap;
use twinsite_model::transit::TransitPlan;
use twinsite_model::{ClusterName, NodeId};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::identity::TlsCredentials;
use twinsite_node_config::live_credentials::LiveCredentials;

/// Secures the links that this process opens.
pub(crate) struct MemberSecurer {
    cluster: ClusterName,
    dial: DialMap,
    credentials: LiveCredentials,
    connectors: Mutex<Connectors>,
}

/// The connectors for one certificate. They are kept, so that TLS sessions are resumed.
struct Connectors {
    certificate: watch::Receiver<Arc<TlsCredentials>>,
    by_node: BTreeMap<NodeId, MemberConnector>,
}

impl MemberSecurer {
    pub(crate) fn new(loaded: &HostConfig, credentials: LiveCredentials) -> Arc<Self> {
        let connectors = Mutex::new(Connectors {
            certificate: credentials.subscribe(),
            by_node: BTreeMap::new(),
        });
        Arc::new(Self {
            cluster: loaded.spec.cluster.clone(),
            dial: loaded.node.dial.clone(),
            credentials,
            connectors,
        })
    }

    /// Lets the new connections of this process follow a plan.
    pub(crate) fn use_plan(self: &Arc<Self>, plan: Arc<TransitPlan>) {
        transit::configure(plan, Arc::<Self>::clone(self), self.dial.clone());
    }

    fn connector(&self, node: NodeId) -> io::Result<MemberConnector> {
        let mut connectors = self.connectors.lock();
        if connectors.certificate.borrow_and_update().has_changed() {
            connectors.by_node.clear();
        }
        if let Some(connector) = connectors.by_node.get(&node) {
            return Ok(connector.clone());
        }

        let expected = PeerIdentity {
            cluster: self.cluster.clone(),
            node,
        };
        let tls = self.credentials.peer_tls().map_err(io::Error::other)?;
        let connector = tls.connector(expected, TLS_PROTOCOL);
        let connector = connector.map_err(io::Error::other)?;
        connectors.by_node.insert(node, connector.clone());
        Ok(connector)
    }
}

impl LinkSecurer for MemberSecurer {
    fn secure(&self, node: NodeId, stream: TcpStream) -> BoxFuture<'_, io::Result<Link>> {
        async move {
            let secured = self.connector(node)?.secure(stream).await?;
            Ok(Link::new(secured, |it| it.get_ref().get_ref().0))
        }
        .boxed()
    }
}
