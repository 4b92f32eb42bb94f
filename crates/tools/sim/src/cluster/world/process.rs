//! One incarnation of a node: the real consensus, controller and tasks, wired as in production, on
//! a simulated machine.

use super::driver::tools;
use super::instances::SimInstanceClient;
use super::net::{MessageHandlers, NetHandle, SimContext};
use super::observations::SimObservations;
use super::paths::SimNetwork;
use super::probe_model::Health;
use super::process_start::ProcessStart;
use super::proxy;
use super::rooms::Rooms;
use super::writers::SimWriterHost;
use crate::cluster::managed::servers::{HostRedis, LocalRedisControl};
use crate::runtime::{Executor, JoinHandle, Raft, SimRuntime};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{
    Arrivals, BootstrapInput, ClientTraffic, ExternalProber, FloatingIpDeps, HostNetwork,
    LocalRedisStatus, NodeContext, NodeHooks, PathMonitor, PermitIssuer, ProbeSource,
    ProviderStatusMap, ReloadRefusal, ReportBuilder, ShutdownCause, StaleConnections,
    StateReconciler, TaskInputs, admit_reload, follow_writers, shut_down,
};
use twinsite_consensus::{AsyncRuntime, Disk, RaftStartError, StateChange};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::state::writer::WriterOrders;
use twinsite_model::{ClusterSpec, NodeName, State, Token};

#[derive(Clone)]
pub(crate) struct NodeHandles {
    pub(crate) context: Arc<SimContext>,
    pub(crate) rooms: Rooms,
    pub(crate) prober: Arc<ExternalProber>,
    pub(crate) writer_orders: Arc<Mutex<WriterOrders>>,
    traffic: Option<ClientTraffic>,
    releasing: CancellationToken,
    reconciler: Arc<Mutex<Option<JoinHandle<()>>>>,
}

/// Starts all tasks of a node.
pub(crate) async fn begin(
    start: ProcessStart,
    disk: Arc<dyn Disk>,
) -> Result<NodeHandles, RaftStartError> {
    let me = start.end.node;
    let raft = Raft::prepare(start.options.clone(), disk, start.end.clone()).await?;
    let context = NodeContext::start(
        start.incarnation,
        raft.clone(),
        start.end.clone(),
        ProviderStatusMap::default(),
    );
    let rooms = start
        .meetings
        .open(start.process, &start.end, &raft, context.quorum.view());
    let network = SimNetwork {
        me,
        cluster: start.spec.cluster.clone(),
        peers: start
            .spec
            .nodes
            .iter()
            .map(|node| (node.peer, node.id))
            .collect(),
        sight: start.sight.clone(),
        net: start.end.net.clone(),
        kernel: start.kernel.clone(),
        host_probes: start.host_probes,
    };
    let prober = Arc::new(ExternalProber::new(Arc::new(network.clone())));
    let serves = start
        .spec
        .site(&start.site)
        .is_some_and(|site| !site.witness);
    let traffic = serves.then(|| proxy::traffic(start.relay.clone(), start.pace));

    let hooks = SimNodeHooks {
        start: start.clone(),
        traffic: traffic.clone(),
    };
    let releasing = CancellationToken::new();
    let reconciler = StateReconciler::new(
        Arc::clone(&context),
        hooks,
        rooms.sessions.clone(),
        Arc::clone(&prober),
        traffic.clone(),
    );
    let reconciler = context
        .supervisor
        .transient("the state reconciler", reconciler.run(releasing.clone()));
    let reconciler = Arc::new(Mutex::new(Some(SimRuntime::spawn(reconciler))));
    let handles = NodeHandles {
        context,
        rooms,
        prober,
        writer_orders: Arc::default(),
        traffic,
        releasing,
        reconciler,
    };

    let context = &handles.context;
    let routed = start
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| start.provider.routes(&ip.name));
    let providers = routed.map(|ip| {
        context.provider_task(
            ip.name.clone(),
            start
                .provider
                .api(ip.name.clone(), me, start.kernel.clone()),
        )
    });
    for task in context
        .tasks(task_inputs(&start, &handles, network))
        .into_iter()
        .chain(providers)
    {
        drop(SimRuntime::spawn(task));
    }
    start_writer_task(&start, &handles);

    let sessions = handles.rooms.sessions.clone();
    let handlers = MessageHandlers {
        inbound: raft.inbound(),
        request_handler: context.request_handler(),
        sessions,
    };
    start.end.net.attach(me, start.process, handlers);
    drop(SimRuntime::spawn(start.watches.clone().watch(
        me,
        raft.clone(),
        start.mistake,
    )));
    raft.set_ready();
    Ok(handles)
}

fn task_inputs(
    start: &ProcessStart,
    handles: &NodeHandles,
    network: SimNetwork,
) -> TaskInputs<
    SimRuntime,
    NetHandle,
    SimInstanceClient,
    impl HostNetwork + use<>,
    impl ProbeSource + use<>,
> {
    let NodeHandles {
        context,
        rooms,
        prober,
        ..
    } = handles;
    let me = context.me;
    let site = start.site.clone();
    let files = start.files.clone();
    let sight = start.sight.clone();

    let read_soon = Arc::default();
    let host = SimObservations {
        context: Arc::clone(context),
        serves: handles.traffic.is_some(),
        kernel: start.kernel.clone(),
        sight: sight.clone(),
        traffic: Mutex::default(),
        opinions: sight.observed_health(),
        votes: Health::new(),
        announced: files.read_back(site.clone(), context.raft.clone(), Arc::clone(&read_soon)),
        format_max: start.options.format_max,
        rooms: rooms.clone(),
        redis: start_redis_tasks(start, context),
    };

    let paths = PathMonitor::new(Arc::clone(context), network.clone(), Arc::new(network));
    let source = ReportBuilder::new(
        Arc::clone(context),
        host,
        rooms.sessions.clone(),
        Arc::clone(prober),
        paths.observations(),
    );

    TaskInputs {
        name: NodeName::new(format!("node-{me}")).expect("the name is valid"),
        bootstrap_input: BootstrapInput {
            spec: ClusterSpec::clone(&start.spec),
            recovery: start.recovery.clone(),
        },
        instances: SimInstanceClient {
            me,
            site,
            files,
            sight,
            soon: read_soon,
            random: Executor::random(),
        },
        external_probes: prober.answers(),
        paths,
        observations: source,
    }
}

fn start_writer_task(start: &ProcessStart, handles: &NodeHandles) {
    if handles.traffic.is_none() || start.spec.tcp_routes.is_empty() {
        return;
    }

    let host = SimWriterHost {
        health: start.sight.observed_health(),
        orders: Arc::clone(&handles.writer_orders),
    };
    drop(SimRuntime::spawn(follow_writers(
        Arc::clone(&handles.context),
        host,
    )));
}

/// Starts the role reconciler for the local Redis server and the permit issuer for the local
/// endpoint.
fn start_redis_tasks(
    start: &ProcessStart,
    context: &SimContext,
) -> (Option<PermitIssuer>, LocalRedisStatus) {
    let beside = LocalRedisStatus::default();
    let Some(HostRedis { servers, line }) = start.redis.clone() else {
        return (None, beside);
    };

    let control = LocalRedisControl {
        servers,
        node: context.me,
    };
    drop(SimRuntime::spawn(
        context.redis_task(control, beside.clone()),
    ));

    let (permits, renewals) = context.permit_task();
    drop(SimRuntime::spawn(renewals));
    line.send_replace(Some(permits.clone()));
    (Some(permits), beside)
}

impl NodeHandles {
    pub(crate) async fn admit_reload(&self) -> Result<(), ReloadRefusal> {
        admit_reload(&self.context, self.traffic.as_ref())
            .await
            .map(drop)
    }

    pub(crate) async fn shut_down(&self, cause: ShutdownCause) {
        let release = async {
            self.releasing.cancel();
            let reconciler = self.reconciler.lock().take();
            if let Some(reconciler) = reconciler {
                let _killed = reconciler.await;
            }
        };
        shut_down(&self.context, self.traffic.as_ref(), cause, release).await;
    }
}

/// The kernel calls of a simulated machine. Its model of the proxy reads the state itself.
struct SimNodeHooks {
    start: ProcessStart,
    traffic: Option<ClientTraffic>,
}

impl NodeHooks for SimNodeHooks {
    fn begin(&mut self, _: &Arc<State>) {}

    fn publish(&mut self, _: &StateChange) {}

    fn configure(&mut self, spec: &ClusterSpec) {
        self.start
            .end
            .set_nodes(spec.nodes.iter().map(|node| node.id).collect());
    }

    fn follow(&mut self, _: &State, _: &State, _: &Arrivals) {}

    fn driver_deps(&mut self, ip: &FloatingIpSpec) -> Option<FloatingIpDeps> {
        Some(tools(
            &ip.name,
            &self.start,
            self.traffic.as_ref()?.data_plane::<SimRuntime>(ip),
        ))
    }

    fn reset_earlier_clients(&mut self, ip: &FloatingIpSpec, token: Token) {
        self.start
            .relay
            .iter()
            .for_each(|process| process.record_tickle(&ip.name, token));
    }

    /// The instances have no sockets.
    fn abort_connections(&mut self, _: StaleConnections) {}
}
