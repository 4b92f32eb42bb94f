//! `twinsite guardian`: watches one node, and reports the addresses that its exit released.
//!
//! Such a release lets the leader move an address without waiting for its lease to expire.

use crate::error::NodeError;
use crate::exit::{cancel_on_signal, exit_with_stdin};
use crate::peer::PeerClient;
use crate::tasks::connect_without_state;
use crate::week_file;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{NodeRuntime, PeerRpc as _, broadcast_releases};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::{Release, ReleaseSource};
use twinsite_guardian::{EndedToken, GuardianConfig, ReleaseObserver};
use twinsite_model::NodeId;
use twinsite_model::spec::validate::FLOATING_IPS_MAX;
use twinsite_node_config::known_spec::KnownSpec;
use twinsite_node_config::live_credentials;
use twinsite_node_config::telemetry::{self, LogFormat};
use twinsite_node_config::{config, service_manager};
use twinsite_scheduling::raise_thread_priority;

const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval of the pings that keep connections open, so that a release needs no handshake.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The same while the node holds no address, so that no release can be due.
const STANDBY_PING_INTERVAL: Duration = Duration::from_secs(10);

/// Pause after the start of a broadcast. Addresses that become free meanwhile share the next one.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// Runs the guardian until it receives a termination signal.
///
/// This function adds the connections to the cluster, over which the releases are sent.
pub fn run(config_file: &Path, log: LogFormat) -> Result<(), NodeError> {
    let loaded = config::load(config_file)?;
    let credentials = live_credentials::load(&loaded)?;
    telemetry::start(log);
    // The guardian's lock and socket are in the node's data directory, which may not exist yet.
    let data = loaded.node.data.clone();
    std::fs::create_dir_all(&data).map_err(|source| NodeError::Data {
        path: data.clone(),
        source,
    })?;

    // In a test cluster, this process must not outlive its parent.
    exit_with_stdin(loaded.node.lab.exit_with_stdin);

    // This thread does all the work, and must detect a silent or exited node in time.
    raise_thread_priority();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| NodeError::System {
            what: "start the runtime",
            source,
        })?;

    runtime.block_on(async {
        let stop = cancel_on_signal()?;

        // The guardian takes no part in the consensus. It calls the nodes with its node's
        // certificate.
        let (peers, _) = connect_without_state(&loaded, credentials, &stop)?;
        // These pings tell systemd's watchdog that this thread still runs.
        tokio::spawn(service_manager::send_watchdog_pings().boxed());
        // Any voter may lead when a release is due. These tasks keep the connections open and the
        // list of members current.
        let has_held = Arc::new(AtomicBool::new(false));
        tokio::spawn(keep_warm(peers.clone(), Arc::clone(&has_held), stop.clone()).boxed());
        tokio::spawn(follow_members(data.clone(), peers.clone()).boxed());

        // The queue lets the guardian report a release without waiting for the network.
        let (queue, queued) = mpsc::unbounded_channel();
        tokio::spawn(broadcast_queued(peers, queued).boxed());
        let releases = Arc::new(ReleaseBroadcaster {
            me: loaded.me.id,
            data: data.clone(),
            queue,
            has_held,
        });
        twinsite_guardian::run(&GuardianConfig { data }, releases, stop).await?;
        Ok(())
    })
}

/// Broadcasts releases to the cluster.
struct ReleaseBroadcaster {
    me: NodeId,
    /// The node's data directory.
    data: PathBuf,
    /// Bounded by the number of addresses that the node held.
    queue: mpsc::UnboundedSender<Release>,
    /// Whether the node has held an address since [`keep_warm`] last looked.
    has_held: Arc<AtomicBool>,
}

impl ReleaseObserver for ReleaseBroadcaster {
    fn guarding(&self) {
        service_manager::ready("guarding");
    }

    fn holding(&self) {
        self.has_held.store(true, Ordering::Relaxed);
    }

    fn killed(&self) {
        // A slow disk must not delay the release.
        let data = self.data.clone();
        drop(tokio::task::spawn_blocking(move || {
            week_file::note_kill(&data);
        }));
    }

    /// Queues a release. The guardian calls this once the holder has exited and the address is
    /// verified to be free.
    fn ended(&self, ended: EndedToken) {
        let release = Release {
            ip: ended.ip,
            node: self.me,
            incarnation: ended.incarnation,
            token: ended.token,
            by: ReleaseSource::Guardian,
        };
        tracing::warn!(
            ip = %release.ip,
            token = %release.token,
            "node process has ended; broadcasting release"
        );
        drop(self.queue.send(release)); // fails only during process shutdown
    }
}

async fn broadcast_queued(peers: PeerClient, mut queued: mpsc::UnboundedReceiver<Release>) {
    let mut releases = Vec::new();
    while queued.recv_many(&mut releases, FLOATING_IPS_MAX).await > 0 {
        tokio::spawn(
            broadcast_releases::<TokioRuntime, _>(peers.clone(), std::mem::take(&mut releases))
                .boxed(),
        );
        tokio::time::sleep(BATCH_DELAY).await;
    }
}

/// Learns the members from the specification that the node stores. A release must reach a leader
/// that joined later.
async fn follow_members(data: PathBuf, peers: PeerClient) {
    let mut read_at = None;
    loop {
        let data = data.clone();
        // A slow disk must not block this thread.
        let read = tokio::task::spawn_blocking(move || {
            let modified = KnownSpec::path(&data)
                .metadata()
                .and_then(|file| file.modified())
                .ok();
            if modified == read_at {
                return None;
            }
            Some((modified, KnownSpec::read(&data)?))
        });
        if let Ok(Some((modified, known))) = read.await {
            peers.update(&known.spec);
            read_at = modified;
        }
        TokioRuntime::next_round(PING_INTERVAL).await;
    }
}

async fn keep_warm(peers: PeerClient, has_held: Arc<AtomicBool>, stop: CancellationToken) {
    let mut standby_ping_at = Instant::now();
    loop {
        if has_held.swap(false, Ordering::Relaxed) || Instant::now() >= standby_ping_at {
            let nodes = peers.all_nodes().into_iter();
            let pings: FuturesUnordered<_> = nodes
                .map(|node| peers.echo(node, 0, PING_TIMEOUT))
                .collect();
            let results: Vec<_> = pings.collect().await;

            // A connection that has failed is opened again at the full pace.
            if results.iter().all(Result::is_ok) {
                standby_ping_at = Instant::now() + STANDBY_PING_INTERVAL;
            }
        }

        tokio::select! {
            () = stop.cancelled() => return,
            () = TokioRuntime::next_round(PING_INTERVAL) => {}
        }
    }
}
