//! Connects the tasks of a node. The daemon and the simulation both use this.

use crate::address::announcing::{AnnouncementTask, InstanceClient};
use crate::address::provider_calls::ProviderCallRunner;
use crate::context::NodeContext;
use crate::leader::membership_reconciler::{BootstrapInput, MembershipReconciler};
use crate::observe::outside::ExternalProbeResults;
use crate::observe::paths::{HostNetwork, PathMonitor};
use crate::peer::commit_time::measure_commits;
use crate::peer::election_timing::follow_election_timing;
use crate::peer::peer_requests::PeerRequestHandler;
use crate::peer::peers::PeerRpc;
use crate::peer::ping::ping_peers;
use crate::peer::report::{ProbeSource, Reporter};
use crate::redis::{LocalRedisStatus, PermitIssuer, RedisControl, RedisRoleReconciler};
use crate::runtime::NodeRuntime;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::watch;
use twinsite_model::{FloatingIpName, NodeName};
use twinsite_providers::RoutedApi;

/// A supervised task. The caller spawns it on its own runtime.
type Task = BoxFuture<'static, ()>;

/// The inputs of the tasks that every node runs, besides its [`NodeContext`].
pub struct TaskInputs<M: NodeRuntime, P: PeerRpc, I, N, O> {
    pub name: NodeName,
    pub bootstrap_input: BootstrapInput,
    /// The meeting instances that get the announced address.
    pub instances: I,
    pub external_probes: watch::Receiver<ExternalProbeResults>,
    pub paths: PathMonitor<M, P, N>,
    /// The content of this node's reports.
    pub observations: O,
}

impl<M: NodeRuntime, P: PeerRpc> NodeContext<M, P> {
    /// Returns the tasks that every node runs.
    pub fn tasks(
        &self,
        inputs: TaskInputs<M, P, impl InstanceClient, impl HostNetwork, impl ProbeSource>,
    ) -> [Task; 7] {
        let Self {
            me,
            raft,
            controller_task,
            peers,
            supervisor,
            stop,
            ..
        } = self;

        let announcing = AnnouncementTask {
            me: *me,
            raft: raft.clone(),
            quorum: self.quorum.clone(),
            ip_driver: self.ip_driver.clone(),
            provider_statuses: self.provider_statuses.clone(),
            routes: self.routes.clone(),
            instances: inputs.instances,
            outside: inputs.external_probes,
            announced_token: Arc::clone(&self.announced_token),
            again: Arc::clone(&self.announce_again),
        };

        let reporter = Reporter {
            me: *me,
            raft: raft.clone(),
            controller_task: controller_task.clone(),
            peers: peers.clone(),
            quorum: self.quorum.clone(),
            routes: self.routes.clone(),
            provider_statuses: self.provider_statuses.clone(),
            observations: inputs.observations,
        };

        let heard = Arc::clone(&self.peers_heard);
        let pings = ping_peers(
            raft.clone(),
            peers.clone(),
            heard,
            self.margins.clone(),
            stop.clone(),
        );

        let elections = follow_election_timing(raft.clone(), self.margins.clone());
        let elections = stop.clone().run_until_cancelled_owned(elections).map(drop);
        let commits = measure_commits(raft.clone(), self.margins.clone(), self.faults.clone());
        let commits = stop.clone().run_until_cancelled_owned(commits).map(drop);
        let membership = MembershipReconciler {
            me: *me,
            name: inputs.name,
            raft: raft.clone(),
            controller_task: controller_task.clone(),
            bootstrap_input: inputs.bootstrap_input,
        };

        [
            supervisor.permanent(
                "the delivery of announced addresses",
                announcing.run(stop.clone()),
            ),
            supervisor.permanent("the reporter", reporter.run(stop.clone())),
            supervisor.permanent("the pings of the other nodes", pings),
            supervisor.permanent("the change of the election timings", elections),
            supervisor.permanent("the measurement of commits", commits),
            supervisor.permanent("the membership reconciler", membership.run(stop.clone())),
            // It is vital, because a stale observation could move an address.
            supervisor.permanent("the monitor of the paths", inputs.paths.run()),
        ]
    }

    /// Returns the task that reads the route of an address, and makes the provider calls that the
    /// leader assigns.
    pub fn provider_task(&self, ip: FloatingIpName, api: Arc<dyn RoutedApi>) -> Task {
        let name = format!("the provider calls for {ip}");
        let runner = ProviderCallRunner {
            ip,
            me: self.me,
            incarnation: self.incarnation,
            raft: self.raft.clone(),
            peers: self.peers.clone(),
            api,
            provider_statuses: self.provider_statuses.clone(),
            changed: Arc::clone(&self.report_soon),
        };
        self.supervisor
            .permanent(name, runner.run(self.stop.clone()))
    }

    /// Returns the task that probes the managed Redis, and sets the role of this host's server.
    pub fn redis_task(&self, control: impl RedisControl, status: LocalRedisStatus) -> Task {
        let reconciler = RedisRoleReconciler {
            me: self.me,
            incarnation: self.incarnation,
            raft: self.raft.clone(),
            quorum: self.quorum.clone(),
            control,
            status: self.redis.get_or_init(|| status).clone(),
            changed: Arc::clone(&self.report_soon),
        };
        self.supervisor.permanent(
            "the role of the local Redis",
            reconciler.run(self.stop.clone()),
        )
    }

    /// Returns the permits for this host's Redis endpoint, and the task that renews them.
    pub fn permit_task(&self) -> (PermitIssuer, Task) {
        let permits = PermitIssuer::new(Arc::clone(&self.report_soon));
        let raft = self.raft.clone();
        let peers = self.peers.clone();
        let long_leases = self.quorum.long_leases.clone();
        let me = (self.me, self.incarnation);
        let renewals = permits
            .clone()
            .run(me, raft, peers, long_leases, self.stop.clone());
        (
            permits,
            self.supervisor
                .permanent("the permits for the primary Redis", renewals),
        )
    }

    /// Returns the handler of the other nodes' requests.
    pub fn request_handler(&self) -> PeerRequestHandler<M, P> {
        let Self {
            me,
            peers,
            controller_task,
            raft,
            ..
        } = self;
        PeerRequestHandler {
            me: *me,
            incarnation: self.incarnation,
            quorum: self.quorum.clone(),
            margins: self.margins.clone(),
            peers: peers.clone(),
            controller_task: controller_task.clone(),
            raft: raft.clone(),
        }
    }
}
