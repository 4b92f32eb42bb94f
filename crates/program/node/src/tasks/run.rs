//! Starts a node: data directory, guardian, consensus and proxy.

use super::address::floating_ip_deps;
use super::address::paths::KernelProbeSender;
use super::address::provider_clients::ProviderClients;
use super::address::relay::HostRelay;
use super::assembly::{GUARDIAN_TIMEOUT, run_until_stopped};
use super::monitor::readiness::Readiness;
use super::monitor::traffic_history::TrafficHistory;
use super::reload::Predecessor;
use super::servers::{NodeListeners, renewal};
use super::shared::NodeShared;
use super::traffic::redis::HostRedisStatus;
use super::traffic::rooms::{self, GrpcPeerGossip, ProxyRooms};
use super::transit::HostTransit;
use super::{incarnation, urgent};
use crate::error::NodeError;
use crate::exit::{cancel_on_signal, exit_with_stdin};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use twinsite_acme::KeyStore;
use twinsite_announce::forget_tokens;
use twinsite_cluster_tasks::{
    Connections, ExternalProber, NodeContext, ProviderStatusMap, RecoveryNote,
};
use twinsite_consensus::{DiskError, RedbDisk};
use twinsite_health::UpstreamProbes;
use twinsite_model::{Generation, Incarnation};
use twinsite_node_config::checksum_file::ChecksumFileError;
use twinsite_node_config::config::{self, HostConfig};
use twinsite_node_config::identity::TlsCredentials;
use twinsite_node_config::live_credentials::{self, LiveCredentials};
use twinsite_node_config::telemetry::{self, LogFormat};
use twinsite_node_config::{recovery_note, service_manager};
use twinsite_proxy::{Descriptors, Proxy, ProxyOptions};
use twinsite_rooms::{Sessions, SessionsOptions};

/// Time allowed for the runtime threads to stop at the end of shutdown.
const RUNTIME_END_TIMEOUT: Duration = Duration::from_millis(200);

/// `twinsite node`.
pub fn run(config_file: &Path, log: LogFormat) -> Result<(), NodeError> {
    let loaded = config::load(config_file)?;
    let credentials = live_credentials::load(&loaded)?;
    telemetry::start(log);
    raise_descriptor_limit(&loaded);

    let (urgent, ordinary) = urgent::start_runtimes()?;
    let relay_runtime = urgent::start_relay_runtime()?;
    let transit_runtime = urgent::start_transit_runtime()?;
    let ended = relay_runtime.block_on(async { cancel_on_signal() })?;
    let result = ordinary.block_on(run_node(
        config_file,
        loaded,
        credentials,
        relay_runtime.handle(),
        transit_runtime.handle(),
        ended,
    ));
    ordinary.shutdown_timeout(RUNTIME_END_TIMEOUT);
    urgent.shutdown_timeout(RUNTIME_END_TIMEOUT);

    // The node's listeners have closed with its tasks, so a successor can start.
    let result = match result {
        Ok(Some(remainder)) => relay_runtime.block_on(remainder),
        Ok(None) => Ok(()),
        Err(error) => Err(error),
    };
    relay_runtime.shutdown_timeout(RUNTIME_END_TIMEOUT);
    transit_runtime.shutdown_timeout(RUNTIME_END_TIMEOUT);
    result
}

/// Raises the descriptor limit to its maximum, and logs how many clients it allows.
fn raise_descriptor_limit(loaded: &HostConfig) {
    let descriptors = Descriptors::raise();
    if !loaded.me.kind.serves() {
        return;
    }

    descriptors.grow_table();
    let allowed = loaded.spec.proxy.connections_max;
    if let Some(shortage) = descriptors.shortage(allowed) {
        tracing::warn!("{shortage}");
    }

    let connections = descriptors.connections_max().min(allowed);
    tracing::info!(
        descriptors = descriptors.max(),
        connections,
        "concurrent client limit"
    );
}

/// Runs a node from start-up to shutdown.
///
/// After a reload, it returns the work that remains: to start the successor, and to serve the open
/// connections. The caller runs that work on `relay_runtime`, after it has shut down the other
/// runtimes and so closed the listeners.
async fn run_node(
    config_file: &Path,
    loaded: HostConfig,
    credentials: TlsCredentials,
    relay_runtime: &Handle,
    transit_runtime: &Handle,
    ended: CancellationToken,
) -> Result<Option<LocalBoxFuture<'static, Result<(), NodeError>>>, NodeError> {
    // The pings stop if this runtime hangs, which systemd's watchdog then notices.
    tokio::spawn(service_manager::send_watchdog_pings().boxed());

    let data = loaded.node.data.clone();
    std::fs::create_dir_all(&data).map_err(|source| NodeError::Data {
        path: data.clone(),
        source,
    })?;
    let provider_clients = ProviderClients::new(&loaded.node.provider)?;
    let listeners = NodeListeners::bind(&loaded).await?;

    // After `recover` or `restore`, the first leader must record the new generation.
    let recovery =
        read_recovery_note(&data)?.or_else(|| restore_note(loaded.node.first_generation));

    // Each meeting instance reads its media address from a file, which also records a token. On a
    // node without a database, that token may be from an earlier cluster, and would block this
    // cluster's lower ones.
    if !data.join(RedbDisk::FILE).exists() {
        let files = loaded.node.announced_files(&loaded.spec);
        if let Err(error) = forget_tokens(files.values().map(std::path::PathBuf::as_path)) {
            tracing::warn!(%error, "the token of an earlier cluster could not be removed");
        }
    }

    // Count the incarnation before creating the database, so that a database without a counter
    // indicates data loss.
    let incarnation = begin_incarnation(&data)?;
    let disk = urgent::open_disk(&loaded).await?;
    tracing::info!(
        node = %loaded.me.name, cluster = %loaded.spec.cluster, %incarnation,
        version = env!("CARGO_PKG_VERSION"), "starting"
    );
    // A node of a test cluster must not outlive its parent process.
    exit_with_stdin(loaded.node.lab.exit_with_stdin);

    // The guardian kills this process if it hangs with an address. Like all that a leader needs, it
    // must be there before the first vote: an elected but unresponsive leader would prevent the
    // election of another.
    let guard = tokio::select! {
        guard = urgent::find_guardian(&loaded, incarnation, GUARDIAN_TIMEOUT) => guard?,
        () = ended.cancelled() => return Ok(None),
    };

    // Addresses that an earlier incarnation has left on this host stop responding.
    floating_ip_deps::prepare_host(&loaded)?;

    let credentials = LiveCredentials::new(&loaded, credentials);
    let (raft, transport) = urgent::prepare_consensus(&loaded, &credentials, disk).await?;
    let peers = crate::peer::PeerClient::new(
        loaded.me.id,
        &loaded.spec,
        credentials.peer_tls()?,
        loaded.node.dial.clone(),
    );
    // Every later call tells the peer which Raft history and which disk this node has.
    peers.identify_with(&raft);

    let statuses = ProviderStatusMap::new(provider_clients.budgets.clone());
    let node = NodeContext::start(incarnation, raft.clone(), peers.clone(), statuses);

    // The time without a quorum, which this node reports, includes the time before this start.
    super::last_activity::load(&data, &node.quorum);

    // Peer calls and the consensus switch to new certificate files when those appear.
    renewal::start(
        &credentials,
        &peers,
        transport,
        &node.supervisor,
        &node.stop,
    );

    // This comes before the first connection to an upstream or to Redis.
    let start_transit =
        || HostTransit::start(&loaded, credentials.clone(), transit_runtime.clone());
    let transit = loaded.me.kind.serves().then(start_transit);

    let store = rooms::store(&loaded, &raft, &peers)?;
    let mut options = SessionsOptions::new(loaded.me.id);
    options.room_ttl = loaded.spec.sessions.room_ttl.0;
    options.store_timeout = loaded.spec.sessions.placement_timeout.0;
    let gossip = Arc::new(GrpcPeerGossip::new(peers.clone()));
    let sessions = Sessions::start(options, store, gossip, node.quorum.view());

    let rooms = ProxyRooms {
        sessions: sessions.clone(),
        peers: peers.clone(),
        heard: Arc::clone(&node.peers_heard),
        runtime: Handle::current(),
    };
    let proxy = start_proxy(&loaded, incarnation, rooms)?;
    if let Some(proxy) = &proxy {
        // `application_site::confirm` ends this doubt.
        proxy.set_state_in_doubt(true);
    }

    let connections = Connections::default();
    let start_relay = |proxy| {
        HostRelay::start(
            &loaded,
            proxy,
            connections.clone(),
            credentials.clone(),
            &node.supervisor,
            relay_runtime,
        )
    };

    let shared = Arc::new(NodeShared {
        name: loaded.me.name.clone(),
        sessions,
        sessions_at_start: loaded.spec.sessions.clone(),
        older_installed_version: parking_lot::Mutex::default(),
        connections: connections.clone(),
        relay: proxy.clone().map(start_relay),
        proxy,
        transit,
        probes: Arc::new(UpstreamProbes::start(
            loaded.node.dial.clone(),
            loaded.me.id.0,
        )),
        outside: Arc::new(ExternalProber::new(Arc::new(KernelProbeSender::new(
            loaded.node.dial.clone(),
        )))),
        guard,
        provider_clients,
        traffic_history: TrafficHistory::default(),
        readiness: Readiness::default(),
        parts: parking_lot::Mutex::default(),
        file_digests: super::monitor::parts::FileDigests::default(),
        redis: HostRedisStatus::default(),
        alarm_tracker: super::SharedAlarmTracker::default(),
        credentials,
        keys: loaded.me.kind.serves().then(|| KeyStore::new(&data)),
        published: Arc::default(),
        node,
    });

    let reload_order = Box::pin(run_until_stopped(
        config_file,
        loaded,
        recovery,
        &shared,
        listeners,
        &ended,
    ))
    .await?;
    Ok(reload_order.map(|reload_order| {
        Predecessor::succeed(&shared, data, reload_order, relay_runtime, ended).boxed_local()
    }))
}

fn begin_incarnation(data: &Path) -> Result<Incarnation, NodeError> {
    let used = data.join(RedbDisk::FILE).exists();
    incarnation::begin(data, used).map_err(|error| match error {
        ChecksumFileError::Io(source) => NodeError::Data {
            path: data.to_owned(),
            source,
        },
        ChecksumFileError::Damaged(what) => NodeError::Disk(DiskError::Damaged {
            path: data.display().to_string(),
            what,
        }),
    })
}

fn read_recovery_note(data: &Path) -> Result<Option<RecoveryNote>, NodeError> {
    recovery_note::read(data).map_err(|error| match error {
        ChecksumFileError::Io(source) => NodeError::Data {
            path: data.to_owned(),
            source,
        },
        ChecksumFileError::Damaged(what) => NodeError::DamagedNote {
            path: data.to_owned(),
            what,
        },
    })
}

/// Returns a recovery note for a restored cluster, so that it records its generation as a recovered
/// one does. The note has no effect once that is recorded.
fn restore_note(generation: Generation) -> Option<RecoveryNote> {
    (generation > Generation(1)).then(|| RecoveryNote {
        generation,
        lost: Vec::new(),
        attested: false,
    })
}

fn start_proxy(
    loaded: &HostConfig,
    incarnation: Incarnation,
    rooms: ProxyRooms,
) -> Result<Option<Proxy>, NodeError> {
    if !loaded.me.kind.serves() {
        return Ok(None);
    }

    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (own, own_tls) = super::host_setup::ports::proxy_addresses(&loaded.me);
    let options = ProxyOptions {
        node: loaded.me.id,
        name: loaded.me.name.clone(),
        cluster: loaded.spec.cluster.clone(),
        incarnation,
        cores: loaded.node.cores.unwrap_or(cores).max(1),
        own,
        own_tls,
        access_log: loaded.node.access_log.clone(),
        private_paths: loaded.node.private_paths(),
        key_directory: KeyStore::new(&loaded.node.data).directory().to_owned(),
        dial: loaded.node.dial.clone(),
    };
    Ok(Some(Proxy::start(options, Arc::new(rooms))?))
}
