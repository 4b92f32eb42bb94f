//! A node's listeners other than the proxy's: for peers, the public API, Prometheus and local
//! meeting instances.

pub(crate) mod incoming;
pub(crate) mod renewal;
mod tls_acceptor;

use super::DrillCoordinator;
use super::address::relay::HostRelay;
use super::api::NodeBackend;
use super::api::callers::{CallerAuthoriser, Port};
use super::api::health::report_serving_status;
use super::drills::runner::ClusterAccess;
use super::host_setup::ports::{self, MovableListener, ServerListeners};
use super::monitor::metrics;
use super::shared::NodeShared;
use super::task_set::TaskSet;
use crate::error::NodeError;
use crate::peer::relay_stream::RELAY_PROTOCOL;
use crate::peer::{self, PeerServerDeps};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use incoming::{AdmittedConnection, incoming, unless_transit};
use metrics_exporter_prometheus::PrometheusHandle;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tls_acceptor::secured;
use tokio::net::TcpListener;
use tokio_rustls::server::TlsStream;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use twinsite_announce::AnnounceEndpoint;
use twinsite_api::WatchHub;
use twinsite_cluster_tasks::{record_task_progress, urgent_runtime};
use twinsite_connector::source::listening_address;
use twinsite_consensus::grpc::{PeerCheck, listen_with_small_segments, service};
use twinsite_model::Principal;
use twinsite_node_config::config::HostConfig;

/// Silence after which the API pings a client. The streams of a vanished client then end.
const API_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The same for peers. It only frees dead connections, because each caller watches its own.
const PEER_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent requests on one connection of a peer.
const CONCURRENCY_MAX: usize = 256;
/// Maximum streams on one connection to the API: all watches of a node, and 256 other calls.
const API_STREAMS_MAX: u32 = 2_256;
/// Maximum size of a request for health or reflection, in bytes. Such a request holds only a name.
const NAME_REQUEST_BYTES_MAX: usize = 4 << 10;

/// The node's listening sockets. They are bound first, so that an address in use is detected
/// immediately.
pub(super) struct NodeListeners {
    peer: TcpListener,
    api: TcpListener,
    metrics: Option<(TcpListener, PrometheusHandle)>,
    announce: Option<TcpListener>,
}

impl NodeListeners {
    /// Binds the addresses.
    pub(super) async fn bind(loaded: &HostConfig) -> Result<Self, NodeError> {
        let peer =
            listen_with_small_segments(listening_address(loaded.me.peer)).map_err(|source| {
                NodeError::Bind {
                    key: "node.peer",
                    address: loaded.me.peer,
                    source,
                }
            })?;
        let api = bind("node.api", loaded.me.api).await?;
        let metrics = match &loaded.node.metrics {
            Some(config) => {
                let listener = bind("metrics.listen", config.listen).await?;
                // Install the recorder first, because earlier measurements would be lost.
                metrics::install().map(|handle| (listener, handle))
            }
            None => None,
        };

        let announce = match &loaded.node.announce {
            Some(config) => Some(bind("announce.listen", config.listen).await?),
            None => None,
        };
        Ok(Self {
            peer,
            api,
            metrics,
            announce,
        })
    }
}

async fn bind(key: &'static str, address: SocketAddr) -> Result<TcpListener, NodeError> {
    TcpListener::bind(listening_address(address))
        .await
        .map_err(|source| NodeError::Bind {
            key,
            address,
            source,
        })
}

/// Starts the servers, which run until the node stops.
pub(super) fn start(
    tasks: &mut TaskSet,
    listeners: NodeListeners,
    loaded: &HostConfig,
    shared: &Arc<NodeShared>,
    hub: WatchHub,
    announced: AnnounceEndpoint,
) -> Result<(), NodeError> {
    let cluster = loaded.spec.cluster.clone();
    let callers = CallerAuthoriser::new(cluster, shared.node.raft.clone());
    let movable = ServerListeners {
        peer: MovableListener::new(Arc::new(listeners.peer)),
        api: MovableListener::new(Arc::new(listeners.api)),
    };
    start_peer_server(tasks, &movable.peer, loaded, shared, callers.clone())?;
    start_api_server(tasks, &movable.api, loaded, shared, hub, callers)?;

    let following = ports::keep_current(movable, Arc::clone(shared));
    tasks.optional("the node's own ports", following);

    let stop = &shared.node.stop;
    if let Some(listener) = listeners.announce {
        let answering = announced.serve(listener, stop.clone());
        tasks.vital("the endpoint for meeting instances", answering);
    }
    if let Some((listener, handle)) = listeners.metrics {
        let readiness = shared.readiness.clone();
        let server = metrics::serve(
            listener,
            handle,
            Arc::clone(shared),
            readiness,
            stop.clone(),
        );
        tasks.vital("the metrics listener", server);
    }
    Ok(())
}

/// Serves the consensus and the calls of other nodes. Leases depend on them, so the server runs on
/// the urgent runtime.
///
/// `secured` passes only connections with a certificate of the cluster's CA. The interceptor
/// rejects each call with a withdrawn certificate. The consensus also checks that the certificate
/// names the sender.
fn start_peer_server(
    tasks: &mut TaskSet,
    listener: &MovableListener,
    loaded: &HostConfig,
    shared: &NodeShared,
    callers: CallerAuthoriser,
) -> Result<(), NodeError> {
    let cluster = &loaded.spec.cluster;
    let deps = PeerServerDeps {
        cluster: cluster.clone(),
        request_handler: shared.node.request_handler(),
        sessions: shared.sessions.clone(),
        proxy: shared.proxy.clone(),
        connections: shared.connections.clone(),
        certificates: shared.certificate_deps(),
        alarm_tracker: shared.alarm_tracker.clone(),
        targets: super::monitor::notifications::local_targets(&loaded.node.notify),
        drills: DrillCoordinator::new(
            shared.node.me,
            shared.node.controller_task.clone(),
            shared.node.raft.clone(),
        ),
    };

    let peers = server(PEER_KEEP_ALIVE_INTERVAL)
        .concurrency_limit_per_connection(CONCURRENCY_MAX)
        .layer(InterceptorLayer::new(
            callers.clone().interceptor(Port::Peer),
        ))
        .add_service(service(
            shared.node.raft.inbound(),
            PeerCheck::Certificate(cluster.clone()),
        ))
        .add_service(peer::serve(deps));

    // The links of transit and of the relay share this port, but do not use gRPC.
    let transit = shared.transit.clone();
    let accepted = incoming(listener.subscribe(), "peer", transit.clone())
        .map_ok(move |connection| unless_transit(connection, transit.clone()).map(Ok))
        .try_buffer_unordered(usize::MAX)
        .try_filter_map(|connection| ready(Ok(connection)));
    let accepted =
        secured(accepted, &shared.credentials, Port::Peer)?.inspect_ok(|_| record_task_progress());
    let relay = shared.relay.clone();
    let accepted = accepted
        .try_filter_map(move |stream| ready(Ok(unless_relayed(stream, relay.as_ref(), &callers))));

    let supervisor = &shared.node.supervisor;
    let stopped = shared.node.stop.clone().cancelled_owned();
    // `boxed` gives this stream the same type as the API server's, so the large generic server is
    // compiled only once.
    let serving = supervisor.permanent("the peer server", async move {
        if let Err(error) = peers
            .serve_with_incoming_shutdown(accepted.boxed(), stopped)
            .await
        {
            tracing::error!(%error, "peer server failed");
        }
    });
    tasks.running.spawn_on(serving, &urgent_runtime());
    Ok(())
}

/// Serves the public API over gRPC and HTTP/JSON, with gRPC's health and reflection services. `hub`
/// publishes the changes of the state to the clients that watch it.
fn start_api_server(
    tasks: &mut TaskSet,
    listener: &MovableListener,
    loaded: &HostConfig,
    shared: &Arc<NodeShared>,
    hub: WatchHub,
    callers: CallerAuthoriser,
) -> Result<(), NodeError> {
    let access = ClusterAccess::new(loaded, shared);
    let backend = Arc::new(NodeBackend::new(
        Arc::clone(shared),
        access,
        loaded.node.clone(),
    ));

    let (health, health_service) = tonic_health::server::health_reporter();
    let health_service = health_service.max_decoding_message_size(NAME_REQUEST_BYTES_MAX);
    tasks.vital(
        "the health service",
        report_serving_status(Arc::clone(&backend), health),
    );

    let authoriser = callers.clone();
    let identify_caller = Arc::new(move |certificates: &[_]| authoriser.caller(certificates));
    let routes = twinsite_api::routes(
        backend,
        hub,
        identify_caller,
        with_reflection(Routes::new(health_service))?,
    );

    // Unlike the peer server, this one has no concurrency limit, whose queue would hold unchecked
    // requests. The routes limit the calls of each certificate instead.
    let api = server(API_KEEP_ALIVE_INTERVAL)
        .max_concurrent_streams(API_STREAMS_MAX)
        .accept_http1(true)
        .layer(InterceptorLayer::new(callers.interceptor(Port::Api)))
        .add_routes(routes);
    let accepted = secured(
        incoming(listener.subscribe(), "api", None),
        &shared.credentials,
        Port::Api,
    )?
    .inspect_ok(|_| record_task_progress());

    let supervisor = &shared.node.supervisor;
    let stopped = shared.node.stop.clone().cancelled_owned();
    let serving = supervisor.permanent("the API server", async move {
        if let Err(error) = api
            .serve_with_incoming_shutdown(accepted.boxed(), stopped)
            .await
        {
            tracing::error!(%error, "API server failed");
        }
    });
    tasks.running.spawn(serving);
    Ok(())
}

/// Passes a keeper's connection to the relay, and returns any other connection.
fn unless_relayed(
    stream: TlsStream<AdmittedConnection>,
    relay: Option<&HostRelay>,
    callers: &CallerAuthoriser,
) -> Option<TlsStream<AdmittedConnection>> {
    let session = stream.get_ref().1;
    if session.alpn_protocol() != Some(RELAY_PROTOCOL) {
        return Some(stream);
    }
    let keeper = callers.caller(session.peer_certificates().unwrap_or_default());
    if let (Some(relay), Ok(Principal::Node(keeper))) = (relay, keeper) {
        relay.accept(stream, keeper);
    }
    None
}

/// Adds both versions of server reflection. Google's Python client knows only `v1alpha`.
fn with_reflection(routes: Routes) -> Result<Routes, NodeError> {
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(twinsite_api::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(twinsite_api::ERROR_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let failed = |error| NodeError::System {
        what: "describe the API",
        source: std::io::Error::other(error),
    };

    Ok(routes
        .add_service(
            builder()
                .build_v1()
                .map_err(failed)?
                .max_decoding_message_size(NAME_REQUEST_BYTES_MAX),
        )
        .add_service(
            builder()
                .build_v1alpha()
                .map_err(failed)?
                .max_decoding_message_size(NAME_REQUEST_BYTES_MAX),
        ))
}

/// Returns a server builder for connections accepted by [`secured`].
fn server(keep_alive_interval: Duration) -> Server {
    Server::builder()
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(keep_alive_interval))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
}
