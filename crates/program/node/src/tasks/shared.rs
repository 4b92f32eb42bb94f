//! State that the tasks of a node share.

use super::address::guardian_handle::GuardianHandle;
use super::address::provider_clients::ProviderClients;
use super::address::relay::HostRelay;
use super::monitor::notifications::SharedAlarmTracker;
use super::monitor::parts::FileDigests;
use super::monitor::readiness::Readiness;
use super::monitor::traffic_history::TrafficHistory;
use super::traffic::redis::HostRedisStatus;
use super::transit::HostTransit;
use crate::peer::{CertificateDeps, PeerClient};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use twinsite_acme::KeyStore;
use twinsite_cluster_tasks::{Connections, ExternalProber, NodeContext};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::report::PartsView;
use twinsite_health::UpstreamProbes;
use twinsite_model::NodeName;
use twinsite_node_config::live_credentials::LiveCredentials;
use twinsite_proxy::Proxy;
use twinsite_rooms::Sessions;

/// The handles of the tasks that the simulation runs too.
pub(super) type Context = NodeContext<TokioRuntime, PeerClient>;

/// State shared by the tasks of a node.
pub(super) struct NodeShared {
    /// This node as a member of the cluster.
    pub node: Arc<Context>,
    pub name: NodeName,
    /// Room placements.
    pub sessions: Sessions,
    /// The settings with which `sessions` runs.
    pub sessions_at_start: twinsite_model::spec::SessionsSpec,
    /// The version of the installed program, if that reads fewer formats than the running one.
    pub older_installed_version: parking_lot::Mutex<Option<String>>,
    /// The connections of floating IPs, here and on the other nodes.
    pub connections: Connections,
    /// The data plane; a witness has none.
    pub proxy: Option<Proxy>,
    /// The relay of kept connections; a witness has none.
    pub relay: Option<HostRelay>,
    /// Carries the traffic of other hosts; a witness has none.
    pub transit: Option<HostTransit>,
    /// Probes of the upstreams; without targets on a witness.
    pub probes: Arc<UpstreamProbes>,
    /// Probes of the floating IPs.
    pub outside: Arc<ExternalProber>,
    /// Connection to the guardian; a node that may not own addresses needs none.
    pub guard: Option<GuardianHandle>,
    /// API clients of the providers for which this host has credentials.
    pub provider_clients: ProviderClients,
    pub traffic_history: TrafficHistory,
    pub readiness: Readiness,
    /// The last tests of the parts of a client's path.
    pub parts: parking_lot::Mutex<Option<Arc<PartsView>>>,
    pub file_digests: FileDigests,
    /// Status of this host's Redis server and endpoint.
    pub redis: HostRedisStatus,
    /// The last notifications about alarms.
    pub alarm_tracker: SharedAlarmTracker,
    /// Certificates in use.
    pub credentials: LiveCredentials,
    /// The private keys of automatic HTTPS; a witness has none.
    pub keys: Option<KeyStore>,
    /// The revision of the proxy's routing table.
    pub published: Arc<AtomicU64>,
}

impl NodeShared {
    /// Returns the parts that serve peer calls about certificates.
    pub(super) fn certificate_deps(&self) -> CertificateDeps {
        CertificateDeps {
            keys: self.keys.clone(),
            proxy: self.proxy.clone(),
            published: Arc::clone(&self.published),
            floating_ips: self.node.ip_driver.clone(),
        }
    }
}
