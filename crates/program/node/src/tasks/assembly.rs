//! Starts the tasks of a node, and waits for the first reason to shut down.

use super::address::connections;
use super::address::guardian_handle::GuardianTimeouts;
use super::address::host_network::NetworkReconciler;
use super::address::paths::PathMonitor;
use super::address::preflight::Preflight;
use super::address::providers::ProviderCallRunners;
use super::founding;
use super::monitor::health_votes::VoteSource;
use super::monitor::notifications;
use super::monitor::observe::ObservationSources;
use super::monitor::readiness::ReadinessMonitor;
use super::reconcile::NodeComponents;
use super::reload::{self, ReloadOrder};
use super::servers::{self, NodeListeners};
use super::shared::NodeShared;
use super::shutdown::{ShutdownCause, shut_down};
use super::traffic::announcing::{AnnouncementHandle, ExternalProbeReceiver};
use super::traffic::media::{MediaForwarder, RoomReconnector};
use super::traffic::redis::{HostRedisStatus, LocalRedisDriver, serve_endpoint};
use super::traffic::restarting::InstanceRestarter;
use crate::error::NodeError;
use crate::incident::{IncidentSender, LocalIncarnation};
use futures_util::FutureExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use twinsite_announce::Announcer;
use twinsite_api::WatchHub;
use twinsite_cluster_tasks::{
    BootstrapInput, PermitIssuer, RecoveryNote, StateReconciler, TaskInputs, urgent_runtime,
};
use twinsite_consensus::{RaftStopReason, TokioRuntime};
use twinsite_health::{AnnouncementPoller, ExternalProber, MediaProbes};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::service_manager;

/// Time that a node waits for its guardian, at start-up and after losing it.
pub(super) const GUARDIAN_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of changes that the public API keeps, so that a watch can resume.
const CHANGES_KEPT: usize = 4_096;
/// Timeout for a graceful shutdown.
const END_TIMEOUT: Duration = Duration::from_secs(20).saturating_add(super::shutdown::DRAIN_MAX);
/// Shutdown timeout after a vital task has failed. The guardian then reports the held addresses more reliably.
const BROKEN_END_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs all tasks until a signal or a reload arrives, the guardian is lost, or the consensus stops.
pub(super) async fn run_until_stopped(
    loaded: HostConfig,
    recovery: Option<RecoveryNote>,
    shared: Arc<NodeShared>,
    listeners: NodeListeners,
    ended: CancellationToken,
    stop: CancellationToken,
) -> Result<Option<ReloadOrder>, NodeError> {
    let data = loaded.node.data.clone();
    let dial = loaded.node.dial.clone();
    let outside = Arc::new(ExternalProber::start(dial.clone()));
    let instances: Vec<_> = loaded
        .node
        .instances
        .iter()
        .map(|instance| (instance.upstream.clone(), instance.announced_file.clone()))
        .collect();
    let names = instances.iter().map(|(name, _)| name.clone()).collect();
    let timing = loaded.spec.timing();
    let read_every = (timing.lease / 2).clamp(Duration::from_millis(100), Duration::from_secs(1));
    let read_back = Arc::new(AnnouncementPoller::start(dial.clone(), read_every));
    let announced = AnnouncementHandle::new(read_back, names);
    let media = MediaForwarder::new(&loaded.me, MediaProbes::start(dial.clone()));
    let announced_token = Arc::new(Mutex::default());
    let hub = WatchHub::new(shared.raft.state(), CHANGES_KEPT);
    let draining = Arc::new(AtomicBool::new(false));
    let peers_heard = Arc::clone(&shared.peers_heard);
    let (preflight, obstacles) = Preflight::new(Arc::clone(&shared), loaded.node.clone());

    let (path_monitor, paths) = PathMonitor::new(Arc::clone(&shared), loaded.node.clone());
    let traffic = path_monitor.last_traffic();

    let mut tasks = JoinSet::new();
    let supervisor = shared.supervisor.clone();
    let incarnation = LocalIncarnation { node: shared.me, incarnation: shared.incarnation };
    let (incidents, reports) = IncidentSender::new(&data, incarnation, shared.raft.state());
    // Not supervised, because a failed report must not stop the node.
    tasks.spawn(reports.run(outside.answers(), shared.controller_task.notices(), stop.clone()).boxed());
    let follow_stop = CancellationToken::new();
    let here = NodeComponents {
        shared: Arc::clone(&shared),
        config: loaded.node.clone(),
        outside: Arc::clone(&outside),
        announced: announced.clone(),
        media: media.clone(),
        rejoining: RoomReconnector::default(),
        hub: hub.clone(),
        incidents,
        providers: ProviderCallRunners::new(shared.provider_clients.clone()),
        stop: stop.clone(),
    };
    let follower = StateReconciler::new(shared.context(), shared.quorum.clone(), here);
    let mut following =
        tokio::spawn(supervisor.transient("the state reconciler", follower.run(follow_stop.clone())));
    tasks.spawn(
        super::known_spec::keep_stored(loaded.node.clone(), shared.raft.clone(), shared.quorum.clone())
            .boxed(),
    );
    tasks.spawn(super::exclusions::keep_stored(data.clone(), shared.raft.membership_check().clone()).boxed());
    let redis = start_redis(&loaded, &shared, &mut tasks, &stop);
    tasks.spawn(
        supervisor.permanent("the task that writes the rules for media", media.clone().run(stop.clone())),
    );
    if let Some(host) = shared.relay.clone().filter(|_| loaded.me.kind.may_own()) {
        tasks.spawn(stop.clone().run_until_cancelled_owned(host.read_ice_checks()).map(drop).boxed());
    }
    let network = NetworkReconciler::new(loaded.node.clone()).run(Arc::clone(&shared), stop.clone());
    tasks.spawn(supervisor.permanent("the reconciler of this host's rules and routes", network));
    let restarting = InstanceRestarter::new(
        shared.me,
        shared.raft.clone(),
        shared.sessions.clone(),
        announced.endpoint.clone(),
        dial,
        &loaded.node.instances,
    );
    tasks.spawn(
        supervisor.permanent("the task for the restart of meeting instances", restarting.run(stop.clone())),
    );
    notifications::start(&loaded.node.notify, &shared, &mut tasks, &stop);
    let observations = ObservationSources {
        me: shared.me,
        incarnation: shared.incarnation,
        upstreams: VoteSource::new(shared.me, shared.probes.opinions()),
        outside: outside.answers(),
        traffic,
        prober: Arc::clone(&outside),
        announced: announced.view(),
        media: media.answers(),
        announced_token: Arc::clone(&announced_token),
        ip_driver: shared.ip_driver.clone(),
        provider_statuses: shared.provider_statuses.clone(),
        sessions: shared.sessions.clone(),
        proxy: shared.proxy.clone(),
        relay: shared.relay.clone(),
        obstacles: obstacles.clone(),
        paths: paths.clone(),
        faults: shared.faults.clone(),
        peers_heard: Arc::clone(&peers_heard),
        draining: Arc::clone(&draining),
        redis,
        changed: Arc::clone(&shared.report_soon),
        credentials: shared.credentials.clone(),
    };
    let inputs = TaskInputs {
        name: shared.name.clone(),
        bootstrap_input: BootstrapInput { spec: loaded.spec.clone(), recovery },
        quorum: shared.quorum.clone(),
        provider_statuses: shared.provider_statuses.clone(),
        peers_heard,
        instances: announced.files(Announcer::new(instances)),
        external_probes: ExternalProbeReceiver(outside.answers()),
        announced_token,
        announce_again: Arc::clone(&announced.again),
        observations,
    };
    for task in shared.context().tasks(inputs, &stop) {
        tasks.spawn(task);
    }
    // Not supervised, because its failure only loses its findings.
    tasks.spawn(preflight.run(stop.clone()).boxed());
    // Supervised, because a stale finding could move an address.
    tasks.spawn(supervisor.permanent("the monitor of the paths", path_monitor.run(stop.clone())));
    let rotating = super::traffic::ticket_keys::rotate(Arc::clone(&shared), stop.clone());
    tasks.spawn(supervisor.permanent("the rotation of session ticket keys", rotating));
    let conflicts = founding::report_conflicts(Arc::clone(&shared), stop.clone());
    tasks.spawn(supervisor.permanent("the report of other histories", conflicts));
    super::traffic::acme::start(&shared, &mut tasks, &stop);
    if let Some(proxy) = shared.proxy.clone() {
        let resolving = super::traffic::dynamic_upstreams::run(Arc::clone(&shared), stop.clone());
        tasks.spawn(supervisor.permanent("the resolver of dynamic upstreams", resolving));
        let spreading = connections::replicator(&shared, proxy).run::<TokioRuntime>(stop.clone());
        tasks.spawn(supervisor.permanent("the replication of connections", spreading));
    }
    if let Some(proxy) = shared.proxy.clone() {
        let reviewing = super::monitor::traffic_faults::run(Arc::clone(&shared), proxy.clone(), stop.clone());
        tasks.spawn(supervisor.permanent("the review of real traffic", reviewing));
        tasks.spawn(shared.traffic_history.clone().record(proxy.clone()).boxed());
        let checking = super::traffic::file_roots::run(Arc::clone(&shared), stop.clone());
        tasks.spawn(supervisor.permanent("the check of file roots", checking));
        let passive = super::traffic::passive::run(
            proxy,
            Arc::clone(&shared.probes),
            shared.sessions.clone(),
            stop.clone(),
        );
        tasks.spawn(supervisor.permanent("the passive health check", passive));
    }
    if let Some(host) = shared.relay.clone() {
        tasks.spawn(host.enforce_limit(Arc::clone(&shared)).boxed());
    }

    let (unguarded, ending) = (CancellationToken::new(), CancellationToken::new());
    if let Some(guard) = shared.guard.clone() {
        // Without a guardian the node holds no address and extends no lease. It gives up its leases before
        // they expire, and can then wait longer.
        let timeouts = GuardianTimeouts { fit: timing.lease / 2, alive: GUARDIAN_TIMEOUT };
        let (unfit, soon, ending) = (Arc::clone(&draining), Arc::clone(&shared.report_soon), ending.clone());
        let missing = move |missing| {
            if !ending.is_cancelled() {
                unfit.store(missing, Ordering::Relaxed);
                soon.notify_one();
            }
        };
        let keeping = guard.maintain(data.clone(), shared.incarnation, timeouts, missing, unguarded.clone());
        tasks.spawn_on(supervisor.transient("the connection to the guardian", keeping), &urgent_runtime());
    }
    let readiness = shared.readiness.clone();
    servers::start(&mut tasks, listeners, &loaded, &shared, hub, &readiness, announced.endpoint, &stop)?;
    shared.raft.set_ready();
    if loaded.node.bootstrap {
        founding::wait_for_founding(&loaded, &shared.raft).await?;
    }
    readiness.set(true);
    let about = format!("node {} of cluster {}", loaded.me.name, loaded.spec.cluster);
    service_manager::ready(&about);
    let (of_node, ready) = (Arc::clone(&shared), readiness.clone());
    let watcher = ReadinessMonitor { shared: of_node, readiness: ready, loaded, obstacles, paths, about };
    tasks.spawn(watcher.run(stop.clone()).boxed());
    let failed =
        |source| NodeError::System { what: "listen on the control socket in the data directory", source };
    let mut reloads = reload::serve(&data, Arc::clone(&shared)).map_err(failed)?;
    tracing::info!("ready");

    let mut why = tokio::select! {
        () = ended.cancelled() => Ok(None),
        Some(order) = reloads.recv() => Ok(Some(order)),
        () = unguarded.cancelled() => Err(NodeError::NoGuardian),
        reason = shared.raft.stopped() => Err(NodeError::Stopped(reason)),
        task = supervisor.failed() => Err(NodeError::Task(task)),
        _ = &mut following => Err(NodeError::Stopped(RaftStopReason::Internal("the state reconciler ended".to_owned()))),
    };
    ending.cancel();
    draining.store(true, Ordering::Relaxed);
    shared.report_soon.notify_one();
    readiness.set(false);
    let cause = match &why {
        Ok(Some(_)) => ShutdownCause::Reload,
        Ok(None) => ShutdownCause::Signal,
        Err(_) => ShutdownCause::Failure,
    };
    if cause != ShutdownCause::Reload {
        service_manager::stopping();
    }
    let end = shut_down(&shared, cause, follow_stop, following);
    let timeout = if matches!(why, Err(NodeError::Task(_))) { BROKEN_END_TIMEOUT } else { END_TIMEOUT };
    if tokio::time::timeout(timeout, end).await.is_err() {
        tracing::warn!("node shutdown took too long; the guardian reports the held addresses");
        // Only the exit of this process releases them, so it must not stay for its connections.
        why = why.and_then(|order| {
            order.map_or(Ok(None), |_| Err(NodeError::Reload("the node did not stop in time".to_owned())))
        });
    }
    stop.cancel();
    // The media of a routed address keeps arriving while the successor starts.
    if cause != ShutdownCause::Reload {
        media.end().await;
    }
    why
}

/// Starts the tasks for the local Redis server and this host's Redis endpoint.
fn start_redis(
    loaded: &HostConfig,
    shared: &NodeShared,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) -> (Option<PermitIssuer>, HostRedisStatus) {
    let context = shared.context();
    if loaded.me.kind.serves() {
        let control = LocalRedisDriver::new(loaded.node.clone(), shared.redis.clone());
        tasks.spawn(context.redis_task(control, shared.redis.beside.clone(), stop));
    }
    if loaded.node.redis.is_none() {
        return (None, shared.redis.clone());
    }
    let (permits, renewals) = context.permit_task(stop);
    tasks.spawn(renewals);
    let (data, guided, stop) = (loaded.node.data.clone(), permits.clone(), stop.clone());
    let here = shared.redis.clone();
    tasks.spawn(
        async move {
            // Without this link the endpoint stops automatically, and the node keeps running.
            if let Err(error) = serve_endpoint(&data, guided, here, stop).await {
                tracing::error!(%error, "Redis endpoint socket could not be opened");
            }
        }
        .boxed(),
    );
    (Some(permits), shared.redis.clone())
}
