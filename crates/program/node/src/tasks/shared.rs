//! State that the tasks of a node share.

use super::Raft;
use super::address::guardian_handle::GuardianHandle;
use super::address::provider_clients::ProviderClients;
use super::address::relay::HostRelay;
use super::monitor::faults::Faults;
use super::monitor::notifications::SharedAlarmTracker;
use super::monitor::readiness::Readiness;
use super::monitor::traffic_history::TrafficHistory;
use super::traffic::redis::HostRedisStatus;
use crate::peer::{CertificateDeps, PeerClient};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_acme::KeyStore;
use twinsite_cluster_tasks::{
    Connections, ControllerHandle, FloatingIpHandles, NodeContext, ProviderStatusMap, QuorumWatch, Supervisor,
};
use twinsite_consensus::TokioRuntime;
use twinsite_health::UpstreamProbes;
use twinsite_model::{Incarnation, NodeId, NodeName};
use twinsite_node_config::live_credentials::LiveCredentials;
use twinsite_proxy::Proxy;
use twinsite_rooms::Sessions;

/// State shared by the tasks of a node.
pub(super) struct NodeShared {
    pub me: NodeId,
    pub name: NodeName,
    pub incarnation: Incarnation,
    /// The consensus.
    pub raft: Raft,
    pub controller_task: ControllerHandle,
    /// The other nodes.
    pub peers: PeerClient,
    /// Room placements.
    pub sessions: Sessions,
    /// The connections of floating IPs, here and on the other nodes.
    pub connections: Connections,
    /// The data plane; a witness has none.
    pub proxy: Option<Proxy>,
    /// The relay of kept connections; a witness has none.
    pub relay: Option<HostRelay>,
    /// Probes of the upstreams; without targets on a witness.
    pub probes: Arc<UpstreamProbes>,
    /// Connection to the guardian; a node that may not own addresses needs none.
    pub guard: Option<GuardianHandle>,
    /// The floating IPs that this node may hold.
    pub ip_driver: FloatingIpHandles,
    /// API clients of the providers for which this host has credentials.
    pub provider_clients: ProviderClients,
    /// Status of those providers.
    pub provider_statuses: ProviderStatusMap,
    /// Cancelled when routed addresses must stop accepting new connections.
    pub closing: CancellationToken,
    /// Notified of changes that need an immediate report.
    pub report_soon: Arc<Notify>,
    pub traffic_history: TrafficHistory,
    /// This node's lesser faults.
    pub faults: Faults,
    pub readiness: Readiness,
    /// Status of this host's Redis server and endpoint.
    pub redis: HostRedisStatus,
    /// The other nodes that answer this one.
    pub peers_heard: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The last notifications about alarms.
    pub alarm_tracker: SharedAlarmTracker,
    /// Whether a quorum is known to exist.
    pub quorum: QuorumWatch,
    /// Supervises the tasks.
    pub supervisor: Supervisor,
    /// Certificates in use.
    pub credentials: LiveCredentials,
    /// The private keys of automatic HTTPS; a witness has none.
    pub keys: Option<KeyStore>,
    /// The revision of the proxy's routing table.
    pub published: Arc<AtomicU64>,
}

impl NodeShared {
    /// Returns the handles that the tasks of `twinsite-cluster-tasks` need.
    pub(crate) fn context(&self) -> NodeContext<TokioRuntime, PeerClient> {
        NodeContext {
            me: self.me,
            incarnation: self.incarnation,
            raft: self.raft.clone(),
            controller_task: self.controller_task.clone(),
            peers: self.peers.clone(),
            supervisor: self.supervisor.clone(),
            ip_driver: self.ip_driver.clone(),
            report_soon: Arc::clone(&self.report_soon),
        }
    }

    /// Returns this node and the nodes that respond to it.
    pub(super) fn reachable_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.peers_heard.lock().clone();
        nodes.insert(self.me);
        nodes
    }

    /// Returns the parts that serve peer calls about certificates.
    pub(super) fn certificate_deps(&self) -> CertificateDeps {
        CertificateDeps {
            keys: self.keys.clone(),
            proxy: self.proxy.clone(),
            published: Arc::clone(&self.published),
            floating_ips: self.ip_driver.clone(),
        }
    }
}
