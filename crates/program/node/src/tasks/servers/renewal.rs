//! Renewed certificates for the connections to other nodes.

use crate::peer::PeerClient;
use crate::tasks::exclusions::follow_stored;
use arc_swap::ArcSwap;
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{Supervisor, record_task_progress};
use twinsite_consensus::grpc::{GrpcTransport, TlsError};
use twinsite_consensus::{
    RaftDestination, RaftTrafficClass, SnapshotTransfer, Transport, TransportError, pb,
};
use twinsite_model::ClusterName;
use twinsite_model::dial::DialMap;
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::identity::TlsCredentials;
use twinsite_node_config::live_credentials::LiveCredentials;

/// Transport of the consensus. After a renewal it dials with the new certificate; messages in
/// flight finish on the old connections.
#[derive(Clone)]
pub(crate) struct RenewableTransport {
    cluster: ClusterName,
    dial: DialMap,
    now: Arc<ArcSwap<GrpcTransport>>,
}

impl RenewableTransport {
    /// Creates the transport with the current certificate.
    pub(crate) fn new(
        cluster: ClusterName,
        dial: DialMap,
        credentials: &LiveCredentials,
    ) -> Result<Self, TlsError> {
        let tls = credentials.peer_tls()?;
        let first = GrpcTransport::new(cluster.clone(), dial.clone(), Some(tls));
        Ok(Self {
            cluster,
            dial,
            now: Arc::new(ArcSwap::from_pointee(first)),
        })
    }
}

impl Transport for RenewableTransport {
    async fn exchange(
        &self,
        to: &RaftDestination,
        class: RaftTrafficClass,
        message: pb::ExchangeRequest,
        ttl: Duration,
    ) -> Result<pb::ExchangeResponse, TransportError> {
        self.now.load_full().exchange(to, class, message, ttl).await
    }

    async fn install_snapshot(
        &self,
        to: &RaftDestination,
        snapshot: SnapshotTransfer,
        ttl: Duration,
    ) -> Result<pb::InstallSnapshotResponse, TransportError> {
        self.now
            .load_full()
            .install_snapshot(to, snapshot, ttl)
            .await
    }
}

/// Starts the tasks that watch for new certificate files and switch to them.
pub(crate) fn start(
    credentials: &LiveCredentials,
    peers: &PeerClient,
    transport: RenewableTransport,
    supervisor: &Supervisor,
    stop: &CancellationToken,
) {
    let following = follow(
        credentials.clone(),
        peers.clone(),
        Some(transport),
        stop.clone(),
    );
    tokio::spawn(supervisor.permanent("the renewal of peer connections", following));
    let watching = credentials.clone().follow_files(stop.clone());
    tokio::spawn(supervisor.permanent("the watch of the certificate files", watching));
}

/// Returns the peer client and the credentials of a process without the consensus. They follow the
/// certificate and the exclusions of its node.
pub(crate) fn connect_without_state(
    loaded: &HostConfig,
    first: TlsCredentials,
    stop: &CancellationToken,
) -> Result<(PeerClient, LiveCredentials), TlsError> {
    let credentials = LiveCredentials::new(loaded, first);
    let peers = PeerClient::new(
        loaded.me.id,
        &loaded.spec,
        credentials.peer_tls()?,
        loaded.node.dial.clone(),
    );
    tokio::spawn(follow_stored(loaded.node.data.clone(), credentials.membership().clone()).boxed());
    tokio::spawn(follow(credentials.clone(), peers.clone(), None, stop.clone()).boxed());
    tokio::spawn(credentials.clone().follow_files(stop.clone()).boxed());
    Ok((peers, credentials))
}

/// Replaces all peer connections whenever the certificate changes.
async fn follow(
    credentials: LiveCredentials,
    peers: PeerClient,
    transport: Option<RenewableTransport>,
    stop: CancellationToken,
) {
    let mut changes = credentials.subscribe();
    while let Some(Ok(())) = stop.run_until_cancelled(changes.changed()).await {
        // Mismatched files are never published, so this is not expected to fail.
        if let Ok(tls) = credentials.peer_tls() {
            if let Some(RenewableTransport { cluster, dial, now }) = &transport {
                now.store(Arc::new(GrpcTransport::new(
                    cluster.clone(),
                    dial.clone(),
                    Some(tls.clone()),
                )));
            }
            peers.renew_certificate(tls);
            record_task_progress();
        }
    }
    stop.cancelled().await;
}
