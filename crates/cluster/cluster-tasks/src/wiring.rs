//! Connects the tasks of a node, and stops them in order. The daemon and the simulation both use this.

use crate::address::announcing::{AnnouncementTask, ExternalProbes, InstanceClient};
use crate::address::floating_ip_supervisor::NodeContext;
use crate::address::provider_calls::ProviderStatusMap;
use crate::address::routes::Routes;
use crate::leader::controller_task::ControllerHandle;
use crate::leader::membership_reconciler::{BootstrapInput, MembershipReconciler};
use crate::leader::transfer_leadership::{transfer_leadership, wait_for_redis_handover};
use crate::peer::peers::PeerRpc;
use crate::peer::ping::ping_peers;
use crate::peer::quorum::QuorumWatch;
use crate::peer::report::{ProbeSource, Reporter};
use crate::redis::{LocalRedisStatus, PermitIssuer, RedisControl, RedisRoleReconciler};
use crate::runtime::NodeRuntime;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_model::{NodeId, NodeName, Token};

/// A supervised task. The caller spawns it on its own runtime.
type Task = BoxFuture<'static, ()>;

/// The inputs of the tasks that every node runs, besides its [`NodeContext`].
pub struct TaskInputs<I, E, O> {
    pub name: NodeName,
    pub bootstrap_input: BootstrapInput,
    pub quorum: QuorumWatch,
    pub provider_statuses: ProviderStatusMap,
    /// Receives the nodes that respond to a ping.
    pub peers_heard: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The meeting instances that get the announced address.
    pub instances: I,
    pub external_probes: E,
    /// Receives the token of the last announcement.
    pub announced_token: Arc<Mutex<Token>>,
    /// Notified when a change may affect the announcement.
    pub announce_again: Arc<Notify>,
    /// The content of this node's reports.
    pub observations: O,
}

impl<M: NodeRuntime, P: PeerRpc> NodeContext<M, P> {
    /// Returns the tasks that every node runs.
    pub fn tasks(
        &self,
        inputs: TaskInputs<impl InstanceClient, impl ExternalProbes, impl ProbeSource>,
        stop: &CancellationToken,
    ) -> [Task; 4] {
        let Self { me, raft, controller_task, peers, supervisor, .. } = self;
        let routes = Routes::default();
        let announcing = AnnouncementTask {
            me: *me,
            raft: raft.clone(),
            quorum: inputs.quorum.clone(),
            ip_driver: self.ip_driver.clone(),
            provider_statuses: inputs.provider_statuses.clone(),
            routes: routes.clone(),
            instances: inputs.instances,
            outside: inputs.external_probes,
            under: inputs.announced_token,
            again: inputs.announce_again,
        };
        let reporter = Reporter {
            me: *me,
            raft: raft.clone(),
            controller_task: controller_task.clone(),
            peers: peers.clone(),
            quorum: inputs.quorum,
            routes,
            provider_statuses: inputs.provider_statuses,
            observations: inputs.observations,
        };
        let pings = ping_peers(raft.clone(), peers.clone(), inputs.peers_heard, stop.clone());
        let membership = MembershipReconciler {
            me: *me,
            name: inputs.name,
            raft: raft.clone(),
            controller_task: controller_task.clone(),
            bootstrap_input: inputs.bootstrap_input,
        };
        [
            supervisor.permanent("the delivery of announced addresses", announcing.run(stop.clone())),
            supervisor.permanent("the reporter", reporter.run(stop.clone())),
            supervisor.permanent("listening to the other nodes", pings),
            supervisor.permanent("the membership reconciler", membership.run(stop.clone())),
        ]
    }

    /// Returns the task that probes the managed Redis, and sets the role of this host's server.
    pub fn redis_task(
        &self,
        control: impl RedisControl,
        status: LocalRedisStatus,
        stop: &CancellationToken,
    ) -> Task {
        let reconciler = RedisRoleReconciler {
            me: self.me,
            incarnation: self.incarnation,
            raft: self.raft.clone(),
            control,
            beside: status,
            changed: Arc::clone(&self.report_soon),
        };
        self.supervisor.permanent("the Redis beside this node", reconciler.run(stop.clone()))
    }

    /// Returns the permits for this host's Redis endpoint, and the task that renews them.
    pub fn permit_task(&self, stop: &CancellationToken) -> (PermitIssuer, Task) {
        let permits = PermitIssuer::new(Arc::clone(&self.report_soon));
        let (raft, peers) = (self.raft.clone(), self.peers.clone());
        let renewals = permits.clone().run((self.me, self.incarnation), raft, peers, stop.clone());
        (permits, self.supervisor.permanent("permits for the primary Redis", renewals))
    }
}

/// Stops a node in order: the leadership, the floating IPs, the primary Redis, and the log. `release` gives the addresses up.
pub async fn stop_node<M: NodeRuntime>(
    me: NodeId,
    raft: &Consensus<M>,
    controller: &ControllerHandle,
    release: impl Future<Output = ()>,
) {
    transfer_leadership(me, raft, controller).await;
    release.await;
    wait_for_redis_handover(me, raft).await;
    raft.shutdown().await;
}
