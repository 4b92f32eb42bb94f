//! Tasks that a lease depends on: the guardian, the log on the disk, the consensus. Their dedicated
//! threads have priority over the host's others, so that no probe, report, specification or request
//! delays a renewal.

use super::Raft;
use super::address::guardian_handle::GuardianHandle;
use super::servers::renewal::RenewableTransport;
use crate::error::NodeError;
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinError;
use twinsite_cluster_tasks::{set_urgent_runtime, urgent_runtime};
use twinsite_consensus::{
    Consensus, DiskIdentity, ElectionBias, FoundingPlan, RaftOptions, RedbDisk, TokioRuntime,
};
use twinsite_model::spec::NodeKind;
use twinsite_model::{Incarnation, Timing};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::founding;
use twinsite_node_config::live_credentials::LiveCredentials;
use twinsite_node_config::telemetry;
use twinsite_scheduling::raise_thread_priority;

/// Worker threads of each runtime.
const THREADS: usize = 2;
/// Idle time after which a thread for blocking work ends. The periodic checks use those threads in
/// turn, so a longer time would keep dozens alive after one burst, each with its own heap.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Turns of the relay's tasks between two checks of its sockets and timers. In an overload, a turn
/// takes milliseconds.
const RELAY_EVENT_INTERVAL: u32 = 2;

/// Starts the runtime for urgent tasks and the one for all others, in this order.
pub(super) fn start_runtimes() -> Result<(Runtime, Runtime), NodeError> {
    let start = |name: &str, prepare_thread: fn()| {
        let mut builder = Builder::new_multi_thread();
        builder
            .enable_all()
            .worker_threads(THREADS)
            .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
            .thread_name(name)
            .on_thread_start(prepare_thread);
        builder.build().map_err(|source| NodeError::System {
            what: "start the runtime",
            source,
        })
    };
    let urgent = start("lease", || {
        raise_thread_priority();
    })?;
    set_urgent_runtime(urgent.handle());
    Ok((urgent, start("node", || {})?))
}

/// Starts the relay's runtime. It has one thread, because its packets must stay in order.
pub(super) fn start_relay_runtime() -> Result<Runtime, NodeError> {
    let mut builder = Builder::new_multi_thread();
    builder
        .enable_all()
        .worker_threads(1)
        .thread_name("relay")
        .event_interval(RELAY_EVENT_INTERVAL);
    builder.build().map_err(|source| NodeError::System {
        what: "start the runtime",
        source,
    })
}

/// Starts the runtime of the transit connections.
pub(super) fn start_transit_runtime() -> Result<Runtime, NodeError> {
    let mut builder = Builder::new_multi_thread();
    builder
        .enable_all()
        .worker_threads(THREADS)
        .thread_name("transit");
    builder.build().map_err(|source| NodeError::System {
        what: "start the runtime",
        source,
    })
}

/// Connects to the guardian, if this node may own addresses. It holds none without a guardian.
pub(super) async fn find_guardian(
    loaded: &HostConfig,
    incarnation: Incarnation,
    timeout: Duration,
) -> Result<Option<GuardianHandle>, NodeError> {
    if !loaded.me.kind.may_own() {
        return Ok(None);
    }
    let data = loaded.node.data.clone();
    let found = urgent_runtime()
        .spawn(async move { GuardianHandle::connect(&data, incarnation, timeout).await }.boxed());
    Ok(Some(found.await.map_err(|error| startup_error(&error))??))
}

/// Opens the data directory. The disk thread inherits the priority of the thread that opens
/// it.
pub(super) async fn open_disk(loaded: &HostConfig) -> Result<Arc<RedbDisk>, NodeError> {
    let new_disk = getrandom::u64().map_err(|error| NodeError::System {
        what: "generate a random number",
        source: std::io::Error::other(error),
    })?;
    let cluster = loaded.spec.cluster.clone();
    let node = loaded.me.id;
    let identity = DiskIdentity {
        cluster,
        node,
        new_disk,
        new_generation: loaded.node.first_generation,
    };

    let data = loaded.node.data.clone();
    let open = move || telemetry::without_panic_messages(|| RedbDisk::open(&data, &identity));
    let opened = urgent_runtime()
        .spawn_blocking(open)
        .await
        .map_err(|error| startup_error(&error))?;
    Ok(Arc::new(opened?))
}

/// Prepares the consensus, which stays silent until it is activated.
pub(super) async fn prepare_consensus(
    loaded: &HostConfig,
    credentials: &LiveCredentials,
    disk: Arc<RedbDisk>,
) -> Result<(Raft, RenewableTransport), NodeError> {
    let cluster = loaded.spec.cluster.clone();
    let dial = loaded.node.dial.clone();
    let transport = RenewableTransport::new(cluster, dial, credentials)?;
    let mut options = RaftOptions::new(
        loaded.spec.cluster.clone(),
        loaded.me.id,
        configured_timing(loaded),
    );
    options.membership = credentials.membership().clone();
    options.bias = bias(loaded);

    founding::prepare(&loaded.node);
    options.founding = loaded.node.bootstrap.then(|| FoundingPlan {
        needs_all_voters: !founding::is_permitted(&loaded.node),
        ..FoundingPlan::of(&loaded.spec)
    });
    if let Some(advice) = founding::advice_for_empty_host(&loaded.node) {
        tracing::info!("{advice}");
    }

    // The preparation computes for up to 200 ms. At real-time priority it would stall every other
    // process of the host, so it runs on an ordinary thread. The tasks that it spawns go to the
    // urgent runtime.
    let urgent = urgent_runtime();
    let prepare = Consensus::<TokioRuntime>::prepare(options, disk, transport.clone());
    let prepared = tokio::task::spawn_blocking(move || urgent.block_on(prepare));
    Ok((
        prepared.await.map_err(|error| startup_error(&error))??,
        transport,
    ))
}

/// Returns the last known timing, because heartbeats and elections are needed before any committed
/// state can be read.
fn configured_timing(loaded: &HostConfig) -> Timing {
    loaded.spec.timing()
}

/// Returns the election bias. A witness leads only if no other node does.
fn bias(loaded: &HostConfig) -> ElectionBias {
    if loaded.me.kind == NodeKind::Witness {
        ElectionBias::Reluctant
    } else {
        ElectionBias::Normal
    }
}

fn startup_error(error: &JoinError) -> NodeError {
    NodeError::System {
        what: "start the node",
        source: std::io::Error::other(error.to_string()),
    }
}
