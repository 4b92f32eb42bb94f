//! The handles that all tasks of a node share.

use crate::address::floating_ip_driver::FloatingIpHandles;
use crate::address::provider_calls::ProviderStatusMap;
use crate::address::routes::Routes;
use crate::leader::controller_task::ControllerHandle;
use crate::observe::faults::Faults;
use crate::observe::isolation::SignsOfLife;
use crate::peer::margins::Margins;
use crate::peer::peers::PeerRpc;
use crate::peer::quorum::QuorumWatch;
use crate::redis::LocalRedisStatus;
use crate::runtime::NodeRuntime;
use crate::supervise::Supervisor;
use crate::writers::status::WriterStatus;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{Incarnation, NodeId, SessionToken};

/// The handles that all tasks of one incarnation share.
pub struct NodeContext<M: NodeRuntime, P: PeerRpc> {
    pub me: NodeId,
    pub incarnation: Incarnation,
    pub raft: Consensus<M>,
    /// The local controller, used while this node is the leader.
    pub controller_task: ControllerHandle,
    /// The other nodes.
    pub peers: P,
    pub supervisor: Supervisor,
    /// Ends the tasks, after the node has shut down.
    pub stop: CancellationToken,
    /// The floating IPs that this node may hold.
    pub ip_driver: FloatingIpHandles,
    /// Whether a quorum is known to exist.
    pub quorum: QuorumWatch,
    /// Whether the first entrances serve, while this node knows of no quorum.
    pub(crate) signs_of_life: SignsOfLife,
    /// The providers for which this host has credentials.
    pub provider_statuses: ProviderStatusMap,
    /// The other nodes that respond to pings.
    pub peers_heard: Arc<Mutex<BTreeSet<NodeId>>>,
    pub margins: Margins,
    /// Faults with which this node keeps running, such as a wrong clock. The leader raises alarms
    /// for them.
    pub faults: Faults,
    /// Notified of changes that need an immediate report.
    pub report_soon: Arc<Notify>,
    /// The providers' routing of the floating IPs, which the leader collects from all reports.
    pub(crate) routes: Routes,
    /// Notified of changes that may need a new announcement.
    pub(crate) announce_again: Arc<Notify>,
    /// The session token of the last announcement, for reports.
    pub(crate) announced_token: Arc<Mutex<SessionToken>>,
    /// The use of the writers of TCP routes, for reports.
    pub(crate) writers: Mutex<WriterStatus>,
    /// The observations of the managed Redis, once their task exists.
    pub(crate) redis: OnceLock<LocalRedisStatus>,
    pub is_reloading: Arc<AtomicBool>,
    is_draining: AtomicBool,
}

impl<M: NodeRuntime, P: PeerRpc> NodeContext<M, P> {
    /// Starts the controller task, which makes the cluster's decisions while this node leads.
    /// Returns the context with which the caller starts the other tasks. Those tasks fill the
    /// shared observations, which begin empty.
    pub fn start(
        incarnation: Incarnation,
        raft: Consensus<M>,
        peers: P,
        provider_statuses: ProviderStatusMap,
    ) -> Arc<Self> {
        let me = raft.node();
        let stop = CancellationToken::new();
        let supervisor = Supervisor::new::<M>(stop.clone());

        Arc::new(Self {
            me,
            incarnation,
            controller_task: ControllerHandle::start(
                me,
                raft.clone(),
                peers.clone(),
                &supervisor,
                stop.clone(),
            ),
            raft,
            peers,
            supervisor,
            stop,
            ip_driver: FloatingIpHandles::default(),
            quorum: QuorumWatch::default(),
            signs_of_life: SignsOfLife::default(),
            provider_statuses,
            peers_heard: Arc::default(),
            margins: Margins::default(),
            faults: Faults::default(),
            report_soon: Arc::default(),
            routes: Routes::default(),
            announce_again: Arc::default(),
            announced_token: Arc::default(),
            writers: Mutex::default(),
            redis: OnceLock::new(),
            is_reloading: Arc::default(),
            is_draining: AtomicBool::new(false),
        })
    }

    /// Returns this node and the nodes that respond to it.
    pub fn reachable_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.peers_heard.lock().clone();
        nodes.insert(self.me);
        nodes
    }

    /// Whether this node must get no address, because it stops or has no guardian.
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Sets [`Self::is_draining`], and tells the leader.
    pub fn set_draining(&self, is_draining: bool) {
        self.is_draining.store(is_draining, Ordering::Relaxed);
        self.report_soon.notify_one();
    }
}

impl<M: NodeRuntime, P: PeerRpc> NodeContext<M, P> {
    /// Returns the address to which a client without a cached record connects now.
    pub fn client_address(&self, ip: &FloatingIpSpec) -> Option<IpAddr> {
        let state = self.raft.state();
        let own_reading = self.provider_statuses.of::<M>(&ip.name).routing;
        let reading = own_reading.or_else(|| self.routes.view(&ip.name));
        let named = || ip.main_address_at(state.spec.as_ref()?.node(reading?.to?)?);
        named().or_else(|| state.owner_address(ip))
    }
}
