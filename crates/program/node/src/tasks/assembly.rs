//! Starts the tasks of a node, and waits for the first reason to shut down.
//!
//! The node exits if a `vital` task ends, or if a `transient` one panics. It continues without an
//! `optional` one.

use super::address::connections;
use super::address::guardian_handle::GuardianTimeouts;
use super::address::host_network::NetworkReconciler;
use super::address::local_program;
use super::address::paths::{KernelNetwork, KernelProbeSender};
use super::address::preflight::Preflight;
use super::address::providers::ProviderCallRunners;
use super::address::relay::HostRelay;
use super::drills::runner::ClusterAccess;
use super::monitor::health_votes::VoteSource;
use super::monitor::observe::ObservationSources;
use super::monitor::readiness::ReadinessMonitor;
use super::monitor::{notifications, traffic_faults};
use super::reconcile::NodeComponents;
use super::reload::{self, ReloadOrder};
use super::servers::{self, NodeListeners};
use super::shared::NodeShared;
use super::task_set::TaskSet;
use super::traffic::announcing::AnnouncementHandle;
use super::traffic::media::{MediaForwarder, RoomReconnector};
use super::traffic::moved_calls::MovedCalls;
use super::traffic::redis::{LocalRedisDriver, serve_endpoint};
use super::traffic::restarting::InstanceRestarter;
use super::traffic::{acme, dynamic_upstreams, file_roots, passive, ticket_keys, writers};
use super::{exclusions, founding, host_setup, known_spec, last_activity, transit};
use crate::error::NodeError;
use crate::incident::{IncidentSender, LocalIncarnation};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use twinsite_api::WatchHub;
use twinsite_cluster_tasks::{
    BootstrapInput, PathMonitor, PermitIssuer, RecoveryNote, ReportBuilder, SHUTDOWN_DRAIN_MAX,
    ShutdownCause, StateReconciler, TaskInputs, shut_down, urgent_runtime,
};
use twinsite_consensus::{RaftStopReason, TokioRuntime};
use twinsite_health::MediaProbes;
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::{format_hold, service_manager};

/// Time that a node waits for its guardian, at start-up and after losing it.
pub(super) const GUARDIAN_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of changes that the public API keeps, so that a watch can resume.
const CHANGES_KEPT: usize = 4_096;
/// Timeout for a graceful shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20).saturating_add(SHUTDOWN_DRAIN_MAX);
/// Shutdown timeout after a vital task has failed. The guardian then reports the held addresses
/// more reliably.
const FAILURE_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a node stops: after a signal (`None`), for a reload (`Some`), or for a failure.
type StopReason = Result<Option<ReloadOrder>, NodeError>;

/// Starts all tasks, waits for a reason to stop, and shuts the node down. The reasons are a signal
/// (`ended`), a reload, a lost guardian, a stopped consensus and a failed task.
///
/// An error during the start returns at once, without that shutdown.
pub(super) async fn run_until_stopped(
    config_file: &Path,
    loaded: HostConfig,
    recovery: Option<RecoveryNote>,
    shared: &Arc<NodeShared>,
    listeners: NodeListeners,
    ended: &CancellationToken,
) -> StopReason {
    let node = &shared.node;
    let data = loaded.node.data.clone();
    let mut assembly = Assembly::new(loaded, Arc::clone(shared));
    let mut reconciler = assembly.start_reconciler();
    let readiness = assembly.start_observers(recovery);
    assembly.start_upkeep();
    assembly.start_proxy_tasks();
    let unguarded = assembly.keep_guardian();

    let Assembly {
        loaded,
        tasks,
        hub,
        announced,
        ..
    } = &mut assembly;
    servers::start(
        tasks,
        listeners,
        loaded,
        shared,
        hub.clone(),
        announced.endpoint.clone(),
    )?;

    // The node votes only from now on, because it has all that a leader needs.
    node.raft.set_ready();

    // `bootstrap` lets this node found the cluster, together with the other voters.
    if loaded.node.bootstrap {
        founding::wait_for_founding(loaded, &node.raft).await?;
    }

    // From now on, the monitor checks whether the node could serve, which `/ready` shows.
    shared.readiness.set(true);
    service_manager::ready(&readiness.about);
    tasks.optional("the check of readiness", readiness.run());

    // The control socket comes last. In a reload, the former process takes it as the sign that this
    // one is ready.
    let failed = |source| NodeError::System {
        what: "listen on the control socket in the data directory",
        source,
    };

    // Through this socket, `twinsite reload` orders a reload.
    let mut reloads = reload::serve(&data, Arc::clone(shared)).map_err(failed)?;
    tasks.optional(
        "the reload at SIGHUP",
        reload::follow_hangups(config_file.to_owned()),
    );
    tracing::info!("ready");

    let why = tokio::select! {
        () = ended.cancelled() => Ok(None),
        Some(order) = reloads.recv() => Ok(Some(order)),
        () = unguarded.cancelled() => Err(NodeError::NoGuardian),
        reason = node.raft.stopped() => Err(NodeError::Stopped(reason)),
        task = node.supervisor.failed() => Err(NodeError::Task(task)),
        _ = &mut reconciler => {
            let reason = RaftStopReason::Internal("the state reconciler ended".to_owned());
            Err(NodeError::Stopped(reason))
        }
    };
    assembly.stop(why, reconciler).await
}

/// The parts that several tasks use.
struct Assembly {
    loaded: HostConfig,
    shared: Arc<NodeShared>,
    tasks: TaskSet,
    announced: AnnouncementHandle,
    /// Forwards the media that arrives at a floating IP to the instances, and probes that path.
    media: MediaForwarder,
    hub: WatchHub,
    /// Cancelled when the shutdown begins.
    ending: CancellationToken,
    /// Cancelled when the addresses must be released.
    releasing: CancellationToken,
}

impl Assembly {
    fn new(loaded: HostConfig, shared: Arc<NodeShared>) -> Self {
        Self {
            tasks: TaskSet::new(shared.node.supervisor.clone(), shared.node.stop.clone()),
            announced: AnnouncementHandle::start(&loaded),
            media: MediaForwarder::new(&loaded.me, MediaProbes::start(loaded.node.dial.clone())),
            hub: WatchHub::new(shared.node.raft.state(), CHANGES_KEPT),
            ending: CancellationToken::new(),
            releasing: CancellationToken::new(),
            loaded,
            shared,
        }
    }

    /// Starts the task that gives the committed state to this process's components, and the writer
    /// of incident reports, which is one of them.
    ///
    /// Returns the reconciler's handle. `stop` awaits it to know that the addresses are released.
    fn start_reconciler(&mut self) -> JoinHandle<()> {
        let Self {
            loaded,
            shared,
            tasks,
            ..
        } = self;
        let outside = &shared.outside;
        let node = &shared.node;
        let incarnation = LocalIncarnation {
            node: node.me,
            incarnation: node.incarnation,
        };

        let (incidents, incident_writer) =
            IncidentSender::new(&loaded.node.data, incarnation, node.raft.state());
        let writing = incident_writer.run(
            outside.answers(),
            node.controller_task.notices(),
            node.stop.clone(),
        );
        tasks.optional("the writer of incident reports", writing);

        let components = NodeComponents {
            shared: Arc::clone(shared),
            config: loaded.node.clone(),
            announced: self.announced.clone(),
            media: self.media.clone(),
            rejoining: RoomReconnector::default(),
            moved_calls: MovedCalls::default(),
            hub: self.hub.clone(),
            incidents,
            providers: ProviderCallRunners::new(shared.provider_clients.clone()),
        };

        let traffic = shared.relay.as_ref().map(HostRelay::traffic);
        let reconciler = StateReconciler::new(
            Arc::clone(node),
            components,
            shared.sessions.clone(),
            Arc::clone(outside),
            traffic,
        );
        // It is transient, because it ends during the shutdown, before the other tasks.
        tokio::spawn(node.supervisor.transient(
            "the state reconciler",
            reconciler.run(self.releasing.clone()),
        ))
    }

    /// Starts the probes, the reports and the announcements. Returns the monitor that derives the
    /// node's readiness from their results; the caller must run it.
    ///
    /// It also starts the tasks for Redis, whose permits are a part of the reports. `recovery` is
    /// set after `recover` or `restore`, for the first leader to record.
    fn start_observers(&mut self, recovery: Option<RecoveryNote>) -> ReadinessMonitor {
        let permits = self.start_redis();
        let Self {
            loaded,
            shared,
            tasks,
            ..
        } = self;
        let outside = &shared.outside;
        let (preflight, obstacles) = Preflight::new(Arc::clone(shared), loaded.node.clone());
        tasks.optional("the preflight checks", preflight.run());

        let network = KernelNetwork::new(Arc::clone(shared), loaded.node.clone());
        let sources = ObservationSources {
            shared: Arc::clone(shared),
            upstreams: VoteSource::new(shared.node.me, shared.probes.opinions()),
            traffic: network.last_traffic(),
            announced: self.announced.view(),
            media: self.media.answers(),
            obstacles: obstacles.clone(),
            permits,
            has_program: loaded.node.program.is_some(),
            format_held_until: format_hold::end(&loaded.node),
        };

        let sender = Arc::new(KernelProbeSender::new(loaded.node.dial.clone()));
        let paths = PathMonitor::new(Arc::clone(&shared.node), network, sender);
        let path_observations = paths.observations();

        let node = Arc::clone(&shared.node);
        let sessions = shared.sessions.clone();
        let inputs = TaskInputs {
            name: shared.name.clone(),
            bootstrap_input: BootstrapInput {
                spec: loaded.spec.clone(),
                recovery,
            },
            instances: self.announced.files(),
            external_probes: outside.answers(),
            paths,
            observations: ReportBuilder::new(
                node,
                sources,
                sessions,
                Arc::clone(outside),
                path_observations.clone(),
            ),
        };

        for task in shared.node.tasks(inputs) {
            tasks.running.spawn(task);
        }

        let about = format!("node {} of cluster {}", loaded.me.name, loaded.spec.cluster);
        ReadinessMonitor {
            shared: Arc::clone(shared),
            loaded: loaded.clone(),
            obstacles,
            paths: path_observations,
            about,
        }
    }

    /// Starts the tasks for the local Redis server and this host's Redis endpoint.
    ///
    /// Returns the issuer of the permits that let the endpoint use a primary; `None` without an
    /// endpoint.
    fn start_redis(&mut self) -> Option<PermitIssuer> {
        let Self {
            loaded,
            shared,
            tasks,
            ..
        } = self;
        if let Some(transit) = shared.transit.clone() {
            tasks.vital(
                "the transit of the replication",
                transit.carry_replication(),
            );
        }
        if loaded.me.kind.serves() {
            let control = LocalRedisDriver::new(loaded.node.clone(), shared.redis.clone());
            tasks.running.spawn(
                shared
                    .node
                    .redis_task(control, shared.redis.local_server.clone()),
            );
        }

        // Only a host with an endpoint needs permits.
        loaded.node.redis.as_ref()?;
        let (permits, renewals) = shared.node.permit_task();
        tasks.running.spawn(renewals);
        let data = loaded.node.data.clone();
        let issuer = permits.clone();
        let shared = Arc::clone(shared);

        // The link is optional, because the endpoint's permits expire unless a node renews them.
        tasks.optional("the link to the Redis endpoint", async move {
            if let Err(error) = serve_endpoint(
                &data,
                issuer,
                shared.redis.clone(),
                shared.node.stop.clone(),
            )
            .await
            {
                tracing::error!(%error, "Redis endpoint socket could not be opened");
            }
        });
        Some(permits)
    }

    /// Starts the tasks that maintain this host's files and rules, and the cluster's keys and
    /// certificates. Also starts those that restart meeting instances and send notifications.
    fn start_upkeep(&mut self) {
        let Self {
            loaded,
            shared,
            tasks,
            ..
        } = self;
        let node = &shared.node;
        let config = &loaded.node;
        // This copy serves the next start, the guardian and the Redis endpoint.
        let storing =
            known_spec::keep_stored(config.clone(), node.raft.clone(), node.quorum.clone());
        tasks.optional("the copy of the specification", storing);

        let access = ClusterAccess::new(loaded, shared);
        if shared.transit.is_some() {
            let data = config.data.clone();
            let waiting = transit::direct::await_end(data, Arc::clone(shared), access.clone());
            tasks.optional("the watch of direct connections", waiting);
        }

        let following =
            host_setup::firewall::keep_current(config.clone(), Arc::clone(shared), access);
        tasks.optional("the rules of the firewall", following);

        let watching = host_setup::installed::watch(Arc::clone(shared));
        tasks.optional("the watch of the installed program", watching);

        if shared.proxy.is_some() {
            let confirming = super::traffic::application_site::confirm(Arc::clone(shared));
            tasks.vital("the confirmation of the application site", confirming);
        }

        let storing =
            exclusions::keep_stored(config.data.clone(), node.raft.membership_check().clone());
        tasks.optional("the copy of the exclusions", storing);
        if loaded.me.kind.votes() {
            // After a power cut, only this record shows how long the cluster was down.
            let storing = last_activity::keep_stored(config.data.clone(), node.quorum.clone());
            tasks.optional("the record of the last quorum", storing);
        }
        tasks.vital("the rules for media", self.media.clone().run());
        tasks.vital(
            "the rules and routes of this host",
            NetworkReconciler::new(config.clone()).run(Arc::clone(shared)),
        );

        let sessions = shared.sessions.clone();
        let endpoint = self.announced.endpoint.clone();
        // Some instances read their announced address only at start-up, so a change needs a
        // restart.
        let restarter = InstanceRestarter::new(
            node.me,
            node.raft.clone(),
            sessions,
            endpoint,
            config.dial.clone(),
            &config.instances,
        );
        tasks.vital(
            "the restart of meeting instances",
            restarter.run(node.stop.clone()),
        );

        tasks.vital(
            "the rotation of session ticket keys",
            ticket_keys::rotate(Arc::clone(shared)),
        );
        tasks.vital(
            "the report of other histories",
            founding::report_conflicts(Arc::clone(shared)),
        );
        tasks.vital(
            "the tests of the clients' path",
            super::monitor::parts::run(Arc::clone(shared), config.clone()),
        );
        notifications::start(&config.notify, shared, tasks);
        acme::start(shared, tasks);
    }

    /// Starts the tasks that need the proxy. A witness has none.
    fn start_proxy_tasks(&mut self) {
        let Self {
            loaded,
            shared,
            tasks,
            ..
        } = self;
        // Every node with a proxy has a relay, which holds the proxy's handle.
        let Some(host) = &shared.relay else { return };

        let proxy = &host.proxy;
        let stop = &shared.node.stop;
        tasks.vital(
            "the resolver of dynamic upstreams",
            dynamic_upstreams::run(Arc::clone(shared)),
        );

        // The next owner of an address must know the open connections, to reset them after a crash.
        let replicator = connections::replicator(shared, proxy.clone());
        tasks.vital(
            "the replication of connections",
            replicator.run::<TokioRuntime>(stop.clone()),
        );
        tasks.vital(
            "the review of real traffic",
            traffic_faults::run(Arc::clone(shared), proxy.clone()),
        );
        tasks.optional(
            "the history of traffic",
            shared.traffic_history.clone().record(proxy.clone()),
        );

        // The cluster does not replicate file roots, so each node checks its own.
        tasks.vital(
            "the check of file roots",
            file_roots::run(Arc::clone(shared)),
        );
        tasks.vital(
            "the passive health check",
            passive::run(proxy.clone(), Arc::clone(shared)),
        );
        tasks.vital(
            "the writers of TCP routes",
            writers::run(host.clone(), Arc::clone(shared)),
        );
        tasks.optional(
            "the review of kept connections",
            host.clone().review(Arc::clone(shared)),
        );

        if loaded.me.kind.may_own()
            && let Some(program) = loaded.node.program.clone()
        {
            tasks.vital(
                "the commands of the local program",
                local_program::run(Arc::clone(shared), program),
            );
        }

        // After a planned move, the next owner repeats the recorded ICE checks to keep the media
        // flowing.
        if loaded.me.kind.may_own() {
            tasks.optional(
                "the relay's reader of connectivity checks",
                host.clone().read_ice_checks(),
            );
        }
    }

    /// Keeps the connection to the guardian. Returns a token that is cancelled if the guardian does
    /// not return.
    fn keep_guardian(&mut self) -> CancellationToken {
        let node = &self.shared.node;
        let unguarded = CancellationToken::new();
        // A node that never holds an address has no guardian, so its token is never cancelled.
        let Some(guardian) = self.shared.guard.clone() else {
            return unguarded;
        };

        // Without a guardian the node holds no address and extends no lease. After `fit` it reports
        // itself as draining, so that it gives its addresses up before their leases expire. It
        // exits only after `alive`.
        let timeouts = GuardianTimeouts {
            fit: self.loaded.spec.timing().lease / 2,
            alive: GUARDIAN_TIMEOUT,
        };
        let context = Arc::clone(node);
        let ending = self.ending.clone();
        let set_unfit = move |is_missing| {
            // A guardian that returns during the shutdown must not end the node's drain.
            if !ending.is_cancelled() {
                context.set_draining(is_missing);
            }
        };

        let keeping = guardian.maintain(
            self.loaded.node.data.clone(),
            node.incarnation,
            timeouts,
            set_unfit,
            unguarded.clone(),
        );
        // The urgent runtime has reserved threads, so ordinary work cannot delay a reconnection.
        // The task is transient, because it ends after cancelling `unguarded`.
        self.tasks.running.spawn_on(
            node.supervisor
                .transient("the connection to the guardian", keeping),
            &urgent_runtime(),
        );
        unguarded
    }

    /// Releases the addresses, and stops all tasks. A reload whose shutdown times out becomes a
    /// failure.
    async fn stop(self, mut why: StopReason, reconciler: JoinHandle<()>) -> StopReason {
        self.ending.cancel();
        self.shared.readiness.set(false);
        let cause = match &why {
            Ok(Some(_)) => ShutdownCause::Reload,
            Ok(None) => ShutdownCause::Signal,
            Err(_) => ShutdownCause::Failure,
        };

        // In a reload, the service goes on with the successor as its main process.
        if cause != ShutdownCause::Reload {
            service_manager::stopping();
        }

        // The reconciler releases the addresses as it ends. `shut_down` awaits this after handing
        // the leadership over and, except after a failure, draining the connections.
        let release = async {
            self.releasing.cancel();
            // The caller may have awaited a finished task already, and a second poll would panic.
            if !reconciler.is_finished() {
                drop(reconciler.await);
            }
        };
        let traffic = self.shared.relay.as_ref().map(HostRelay::traffic);
        let end = shut_down(&self.shared.node, traffic.as_ref(), cause, release);
        let has_task_failed = matches!(why, Err(NodeError::Task(_)));
        let timeout = if has_task_failed {
            FAILURE_SHUTDOWN_TIMEOUT
        } else {
            SHUTDOWN_TIMEOUT
        };

        if tokio::time::timeout(timeout, end).await.is_err() {
            tracing::warn!("node shutdown took too long; the guardian reports the held addresses");
            // Only the exit of this process now releases the addresses. After a reload it would
            // stay to serve its connections, so the reload must fail.
            if cause == ShutdownCause::Reload {
                why = Err(NodeError::Reload(
                    "the node did not stop in time".to_owned(),
                ));
            }
        }

        self.shared.node.stop.cancel();

        // A stopping node ends the forwarding of media, and tells the local program to stand by. A
        // reload leaves both as they are for the successor, because the media of a routed address
        // keeps arriving meanwhile.
        if cause != ShutdownCause::Reload {
            self.media.end().await;
            if let Some(program) = &self.loaded.node.program {
                local_program::stand_by(&self.shared, program).await;
            }
        }

        why
    }
}
