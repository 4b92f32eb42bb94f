//! This node's part in transit, which `twinsite_model::transit` explains. It accepts the links of other
//! nodes, and carries the replication of this host's Redis server.
//!
//! The connections have a runtime of their own. So they delay no lease, and outlast a reload.

pub(super) mod direct;

use super::servers::incoming::{ConnectionLimiter, ConnectionSlot};
use crate::peer::transit_links::MemberSecurer;
use parking_lot::Mutex;
use rustls::ServerConfig;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use twinsite_connector::Connector;
use twinsite_connector::transit::{self, Link, TLS_PROTOCOL};
use twinsite_consensus::grpc::CertificateClock;
use twinsite_membership::{CheckedStream, credential};
use twinsite_model::transit::{TransitPlan, is_supported};
use twinsite_model::{ClusterName, ClusterSpec, NodeId, Principal, State};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::identity::{TlsCredentials, caller};
use twinsite_node_config::live_credentials::LiveCredentials;

/// Maximum number of unfinished handshakes, for one source address and in total.
const HANDSHAKES_MAX: (usize, usize) = (512, 1_024);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of each round trip that opens a connection for the replication.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a failure of a listener for the replication.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Clones share the connections.
#[derive(Clone)]
pub(crate) struct HostTransit(Arc<Shared>);

struct Shared {
    me: NodeId,
    cluster: ClusterName,
    credentials: LiveCredentials,
    securer: Arc<MemberSecurer>,
    /// The TLS settings, with the certificate that they use.
    tls: Mutex<Option<(Arc<TlsCredentials>, Arc<ServerConfig>)>>,
    plan: watch::Sender<Arc<TransitPlan>>,
    handshakes: ConnectionLimiter,
    connector: Connector,
    runtime: Handle,
    /// The connections that have reached their target.
    connections: TaskTracker,
}

impl HostTransit {
    /// Until the agreed state says otherwise, this process sends no clear text.
    pub(super) fn start(
        loaded: &HostConfig,
        credentials: LiveCredentials,
        runtime: Handle,
    ) -> Self {
        let cluster = loaded.spec.cluster.clone();
        let plan = Arc::new(TransitPlan::of(&loaded.spec, loaded.me.id));
        let securer = MemberSecurer::new(loaded, credentials.clone());
        securer.use_plan(Arc::clone(&plan));

        let (per_source_max, total_max) = HANDSHAKES_MAX;
        Self(Arc::new(Shared {
            me: loaded.me.id,
            cluster,
            credentials,
            securer,
            tls: Mutex::default(),
            plan: watch::Sender::new(plan),
            handshakes: ConnectionLimiter::new(per_source_max, total_max),
            connector: Connector::for_probes(loaded.node.dial.clone()),
            runtime,
            connections: TaskTracker::new(),
        }))
    }

    /// Applies the agreed specification to new connections.
    pub(super) fn configure(&self, spec: &ClusterSpec, state: &State) {
        let mut plan = TransitPlan::of(spec, self.0.me).with_stranded(&state.stranded);
        if !is_supported(state.format) {
            plan = plan.with_direct_connections();
        }

        if **self.0.plan.borrow() != plan {
            let plan = Arc::new(plan);
            self.0.securer.use_plan(Arc::clone(&plan));
            self.0.plan.send_replace(plan);
        }
    }

    /// Takes a connection from the peer port. This call costs the caller's thread no handshake.
    pub(super) fn accept(&self, stream: TcpStream) {
        let source = stream.peer_addr().ok();
        let Some(slot) = source.and_then(|it| self.0.handshakes.try_acquire(it.ip())) else {
            metrics::counter!("twinsite_guests_refused_total", "at" => "peer").increment(1);
            return;
        };

        let (this, stream) = (self.clone(), stream.into_std());
        self.0.runtime.spawn(async move {
            let served = async { this.serve(TcpStream::from_std(stream?)?, slot).await };
            if let Err(error) = served.await {
                tracing::debug!(?source, %error, "transit link ended without a connection");
            }
        });
    }

    async fn serve(&self, stream: TcpStream, slot: ConnectionSlot) -> io::Result<()> {
        let (link, caller) = timeout(HANDSHAKE_TIMEOUT, self.authenticate(stream)).await??;
        drop(slot);

        let admits = |address: &str| self.0.plan.borrow().admits(caller, address);
        if let Some((link, target)) = transit::serve(link, &self.0.connector, admits).await? {
            self.0.connections.spawn(transit::join(link, target));
        }
        Ok(())
    }

    /// Returns a link that fails as soon as its caller is excluded from the cluster.
    async fn authenticate(&self, mut stream: TcpStream) -> io::Result<(Link, NodeId)> {
        stream.set_nodelay(true)?;
        let _first_byte = stream.read_u8().await?;
        let stream = TlsAcceptor::from(self.tls()?).accept(stream).await?;

        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let (Ok(Principal::Node(node)), Some(certificate)) =
            (caller(&self.0.cluster, chain), credential(chain))
        else {
            return Err(ErrorKind::PermissionDenied.into());
        };

        let stream = CheckedStream::new(stream, certificate, self.0.credentials.membership())?;
        Ok((Link::new(stream, |it| it.get_ref().get_ref().0), node))
    }

    fn tls(&self) -> io::Result<Arc<ServerConfig>> {
        let current = self.0.credentials.now();
        let mut known = self.0.tls.lock();
        if let Some((_, config)) = known.as_ref().filter(|(of, _)| Arc::ptr_eq(of, &current)) {
            return Ok(Arc::clone(config));
        }

        let mut config = current.server().map_err(io::Error::other)?;
        let settings = Arc::make_mut(&mut config);
        settings.time_provider = Arc::new(CertificateClock);
        settings.alpn_protocols = vec![TLS_PROTOCOL.to_vec()];
        *known = Some((current, Arc::clone(&config)));
        Ok(config)
    }

    pub(super) fn connection_count(&self) -> usize {
        self.0.connections.len()
    }

    /// Completes when the last connection has ended. After a reload, the former process waits for that.
    pub(super) async fn connections_ended(&self) {
        self.0.connections.close();
        self.0.connections.wait().await;
    }

    /// Listens at the alias of each Redis server on another host. Never returns.
    pub(super) async fn carry_replication(self) {
        let mut plans = self.0.plan.subscribe();
        let mut listeners = BTreeMap::new();
        loop {
            let plan = Arc::clone(&plans.borrow_and_update());
            let mut aliases = plan.redis_aliases.clone();
            aliases.retain(|server, _| plan.transit_to(&server.to_string()).is_some());
            if !plan.has_redis_server {
                aliases.clear();
            }

            listeners.retain(|server, _| aliases.contains_key(server));
            for (server, alias) in aliases {
                let listen =
                    || AbortOnDropHandle::new(tokio::spawn(self.clone().listen(alias, server)));
                listeners.entry(server).or_insert_with(listen);
            }

            // This task has the sender, so the channel stays open.
            drop(plans.changed().await);
        }
    }

    async fn listen(self, alias: SocketAddr, server: SocketAddr) {
        loop {
            let Err(error) = self.accept_replicas(alias, server).await;
            tracing::warn!(
                %alias,
                %error,
                "the local Redis cannot replicate; stop the program that has this port"
            );
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn accept_replicas(
        &self,
        alias: SocketAddr,
        server: SocketAddr,
    ) -> io::Result<std::convert::Infallible> {
        let listener = TcpListener::bind(alias).await?;
        loop {
            let replica = listener.accept().await?.0.into_std()?;
            let replication = async move {
                if let Err(error) = replicate(replica, server).await {
                    tracing::debug!(%server, %error, "no transit for the replication");
                }
            };
            self.0.connections.spawn_on(replication, &self.0.runtime);
        }
    }
}

async fn replicate(replica: std::net::TcpStream, server: SocketAddr) -> io::Result<()> {
    replica.set_nodelay(true)?;
    let route = transit::route_to(&server.to_string()).ok_or(ErrorKind::NotFound)?;
    let link = transit::connect(&route, REPLICATION_TIMEOUT).await;
    transit::join(
        link.map_err(io::Error::other)?,
        TcpStream::from_std(replica)?,
    )
    .await;
    Ok(())
}
