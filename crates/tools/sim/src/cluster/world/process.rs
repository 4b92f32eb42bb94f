//! One incarnation of a node: the real consensus, controller and tasks, wired as in production, on a simulated machine.

use super::driver::{KernelLatency, tools};
use super::external_probes::{SimExternalProbes, probe};
use super::guardian::Guardian;
use super::instances::{Files, Writer};
use super::kernel::Kernel;
use super::net::{MessageHandlers, NetHandle};
use super::paths::{HostProbes, PathMonitor};
use super::probe_model::ProbeModel;
use super::probes::SimProbes;
use super::provider::SimProvider;
use super::relay::RelayProcess;
use super::rooms::{Meetings, Rooms};
use crate::cluster::checks::watch::Watches;
use crate::cluster::managed::servers::{HostRedis, LocalRedisControl};
use crate::cluster::seeded_bug::SeededBug;
use crate::runtime::{Executor, JoinHandle, ProcessId, Raft, SimRuntime};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{
    BootstrapInput, ControllerHandle, FloatingIpDeps, FloatingIpHandles, LocalRedisStatus, NodeContext,
    NodeHooks, PeerRequestHandler, PermitIssuer, ProviderCallRunner, ProviderStatusMap, QuorumWatch,
    RecoveryNote, StateReconciler, Supervisor, TaskInputs, stop_node,
};
use twinsite_consensus::{AsyncRuntime, Disk, RaftOptions, RaftStartError, StateChange};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    ClusterSpec, Event, FloatingIpName, Incarnation, NodeId, NodeName, SiteName, State, Step, StepResult,
};

/// How long a drain takes at most.
const DRAIN_MAX: Duration = Duration::from_millis(200);

/// The inputs of a process start.
#[derive(Clone)]
pub(crate) struct ProcessStart {
    pub(crate) process: ProcessId,
    pub(crate) incarnation: Incarnation,
    pub(crate) options: RaftOptions,
    /// The note left by a forced recovery.
    pub(crate) recovery: Option<RecoveryNote>,
    /// The specification in the node's file.
    pub(crate) spec: Arc<ClusterSpec>,
    pub(crate) end: NetHandle,
    pub(crate) kernel: Kernel,
    pub(crate) guardian: Guardian,
    pub(crate) sight: ProbeModel,
    pub(crate) host_probes: HostProbes,
    pub(crate) pace: KernelLatency,
    pub(crate) provider: SimProvider,
    pub(crate) mistake: Option<SeededBug>,
    pub(crate) watches: Watches,
    /// The node's site, and the announcement files.
    pub(crate) site: SiteName,
    pub(crate) files: Files,
    pub(crate) meetings: Meetings,
    /// The managed Redis resources of the host.
    pub(crate) redis: Option<HostRedis>,
    pub(crate) relay: Option<Arc<RelayProcess>>,
}

/// The handles of a running node.
#[derive(Clone)]
pub(crate) struct NodeHandles {
    pub(crate) raft: Raft,
    pub(crate) controller_task: ControllerHandle,
    pub(crate) supervisor: Supervisor,
    pub(crate) rooms: Rooms,
    draining: Arc<AtomicBool>,
    changed: Arc<Notify>,
    letting_go: CancellationToken,
    following: Arc<Mutex<Option<JoinHandle<()>>>>,
}

/// Starts all tasks of a node.
pub(crate) async fn begin(
    process_start: ProcessStart,
    disk: Arc<dyn Disk>,
) -> Result<NodeHandles, RaftStartError> {
    let me = process_start.end.node;
    let raft = Raft::prepare(process_start.options.clone(), disk, process_start.end.clone()).await?;
    let stop = CancellationToken::new();
    let supervisor = Supervisor::new(stop.clone());
    let controller_task =
        ControllerHandle::start(me, raft.clone(), process_start.end.clone(), &supervisor, stop.clone());
    let (quorum, changed, letting_go) =
        (QuorumWatch::default(), Arc::new(Notify::new()), CancellationToken::new());
    let (draining, heard) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(BTreeSet::new())));
    let ip_driver = FloatingIpHandles::default();
    let provider_statuses = ProviderStatusMap::default();
    let rooms = process_start.meetings.open(process_start.process, &process_start.end, &raft, quorum.view());
    let context = || NodeContext {
        me,
        incarnation: process_start.incarnation,
        raft: raft.clone(),
        controller_task: controller_task.clone(),
        peers: process_start.end.clone(),
        supervisor: supervisor.clone(),
        ip_driver: ip_driver.clone(),
        report_soon: Arc::clone(&changed),
    };
    let (probe_soon, read_soon, announce_again) = (Arc::default(), Arc::default(), Arc::default());
    let here = SimNodeHooks {
        process_start: process_start.clone(),
        rooms: rooms.clone(),
        ip_driver: ip_driver.clone(),
        probe_soon: Arc::clone(&probe_soon),
        announce_again: Arc::clone(&announce_again),
        random: Executor::random(),
    };
    let follower = StateReconciler::new(context(), quorum.clone(), here);
    let follow = supervisor.transient("the state reconciler", follower.run(letting_go.clone()));
    let following = SimRuntime::spawn(follow);
    let (sight, site) = (process_start.sight.clone(), process_start.site.clone());
    let outside = probe(me, sight.clone(), process_start.end.net.clone(), raft.clone(), probe_soon);
    let paths = PathMonitor {
        me,
        sight: sight.clone(),
        net: process_start.end.net.clone(),
        kernel: process_start.kernel.clone(),
        host_probes: process_start.host_probes,
        peers_heard: Arc::clone(&heard),
    };
    let announced = process_start.files.read_back(site.clone(), raft.clone(), Arc::clone(&read_soon));
    let under = Arc::default();
    let redis = start_redis_tasks(&process_start, &context(), &stop);
    let observations = SimProbes {
        incarnation: process_start.incarnation,
        kernel: process_start.kernel.clone(),
        sight: sight.clone(),
        times: Mutex::default(),
        opinions: sight.observed_health(),
        votes: super::probe_model::Health::new(),
        outside: outside.clone(),
        paths: paths.start(raft.clone(), outside.clone()),
        announced,
        under: Arc::clone(&under),
        ip_driver: ip_driver.clone(),
        peers_heard: Arc::clone(&heard),
        draining: Arc::clone(&draining),
        changed: Arc::clone(&changed),
        provider_statuses: provider_statuses.clone(),
        format_max: process_start.options.format_max,
        rooms: rooms.clone(),
        redis,
    };
    start_provider_call_runners(&process_start, &raft, &provider_statuses, &changed, &supervisor, &stop);
    let files = process_start.files.clone();
    let spec = ClusterSpec::clone(&process_start.spec);
    let inputs = TaskInputs {
        name: name(me),
        bootstrap_input: BootstrapInput { spec, recovery: process_start.recovery.clone() },
        quorum,
        provider_statuses,
        peers_heard: heard,
        instances: Writer { me, site, files, sight, soon: read_soon, random: Executor::random() },
        external_probes: SimExternalProbes(outside),
        announced_token: under,
        announce_again,
        observations,
    };
    for task in context().tasks(inputs, &stop) {
        drop(SimRuntime::spawn(task));
    }
    let request_handler = PeerRequestHandler {
        me,
        peers: process_start.end.clone(),
        controller_task: controller_task.clone(),
        raft: raft.clone(),
    };
    process_start.end.net.attach(
        me,
        process_start.process,
        MessageHandlers { inbound: raft.inbound(), request_handler, sessions: rooms.sessions.clone() },
    );
    drop(SimRuntime::spawn(process_start.watches.clone().watch(me, raft.clone(), process_start.mistake)));
    raft.set_ready();
    let following = Arc::new(Mutex::new(Some(following)));
    Ok(NodeHandles { raft, controller_task, supervisor, rooms, draining, changed, letting_go, following })
}

/// Starts the role reconciler for the local Redis server and the permit issuer for the local endpoint.
fn start_redis_tasks(
    process_start: &ProcessStart,
    context: &NodeContext<SimRuntime, NetHandle>,
    stop: &CancellationToken,
) -> (Option<PermitIssuer>, LocalRedisStatus) {
    let beside = LocalRedisStatus::default();
    let Some(HostRedis { servers, line }) = process_start.redis.clone() else { return (None, beside) };
    let control = LocalRedisControl { servers, node: context.me };
    drop(SimRuntime::spawn(context.redis_task(control, beside.clone(), stop)));
    let (permits, renewals) = context.permit_task(stop);
    drop(SimRuntime::spawn(renewals));
    line.send_replace(Some(permits.clone()));
    (Some(permits), beside)
}

/// Starts a provider call runner for every routed address. It polls the routing and makes the calls that the leader orders.
fn start_provider_call_runners(
    process_start: &ProcessStart,
    raft: &Raft,
    provider_statuses: &ProviderStatusMap,
    changed: &Arc<Notify>,
    supervisor: &Supervisor,
    stop: &CancellationToken,
) {
    let me = process_start.end.node;
    for ip in process_start.spec.floating_ips.iter().filter(|ip| process_start.provider.routes(&ip.name)) {
        let runner = ProviderCallRunner {
            ip: ip.name.clone(),
            me,
            incarnation: process_start.incarnation,
            raft: raft.clone(),
            peers: process_start.end.clone(),
            api: process_start.provider.api(ip.name.clone(), me, process_start.kernel.clone()),
            provider_statuses: provider_statuses.clone(),
            changed: Arc::clone(changed),
        };
        drop(SimRuntime::spawn(supervisor.permanent("provider calls", runner.run(stop.clone()))));
    }
}

fn name(node: NodeId) -> NodeName {
    NodeName::new(format!("node-{node}")).expect("the name is valid")
}

impl NodeHandles {
    /// Whether a graceful shutdown is in progress.
    pub(crate) fn is_ending(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Shuts down gracefully: transfers leadership, releases the floating IPs, and closes the log.
    pub(crate) async fn end(self, me: NodeId) {
        self.draining.store(true, Ordering::Relaxed);
        self.changed.notify_one();
        let release = async {
            self.letting_go.cancel();
            let following = self.following.lock().take();
            if let Some(following) = following {
                let _killed = following.await;
            }
        };
        stop_node(me, &self.raft, &self.controller_task, release).await;
    }
}

/// The hooks through which a simulated machine follows the committed state.
struct SimNodeHooks {
    process_start: ProcessStart,
    rooms: Rooms,
    ip_driver: FloatingIpHandles,
    probe_soon: Arc<Notify>,
    announce_again: Arc<Notify>,
    random: fastrand::Rng,
}

impl NodeHooks for SimNodeHooks {
    fn begin(&mut self, state: &Arc<State>) {
        self.rooms.mark_all_upstreams_lost(state);
    }

    fn publish(&mut self, _: &StateChange) {}

    fn configure(&mut self, spec: &ClusterSpec) {
        self.process_start.end.set_nodes(spec.nodes.iter().map(|node| node.id).collect());
    }

    fn follow(&mut self, state: &State, events: &[Event]) {
        if events.iter().any(|event| matches!(event, Event::OwnerChanged { .. })) {
            self.probe_soon.notify_one();
        }
        self.rooms.handle_events(events);
        if let Some(process) = &self.process_start.relay {
            for event in events {
                if let Event::StepFinished { ip, step: Step::Observe, result: StepResult::Done, .. } = event
                    && self.process_start.provider.routes(ip)
                    && state.owner(ip).is_none_or(|owner| owner.node != process.node)
                {
                    drop(SimRuntime::spawn(process.route_ended(ip)));
                }
            }
            process.relay.follow::<SimRuntime>(state, self.process_start.incarnation, &self.ip_driver);
        }
        self.announce_again.notify_one();
    }

    fn driver_deps(&mut self, ip: &FloatingIpSpec) -> Option<FloatingIpDeps> {
        let ProcessStart { kernel, guardian, incarnation, pace, mistake, relay, .. } = &self.process_start;
        // The connections of a routed address outlive its lease.
        let relay = relay.clone().filter(|_| !ip.provider.is_routed());
        Some(tools(&ip.name, kernel, guardian, *incarnation, *pace, *mistake, relay))
    }

    fn drain(&mut self, ip: &FloatingIpName) -> BoxFuture<'static, ()> {
        let takes = Duration::from_nanos(self.random.u64(..=DRAIN_MAX.as_nanos() as u64));
        match &self.process_start.relay {
            Some(process) => Box::pin(process.relay.prepared(ip).map(drop)),
            None => Box::pin(SimRuntime::sleep(takes)),
        }
    }

    fn undrain(&mut self, _: &FloatingIpName) {}
}
