//! `twinsite redis-endpoint`: the Redis proxy for this host's meeting servers.

mod node_link;
mod router;

use crate::error::NodeError;
use crate::exit::{cancel_on_signal, exit_with_stdin};
use crate::peer::PeerClient;
use crate::redis_protocol;
use crate::tasks::connect_without_state;
use router::Router;
use rustix::fs::{FlockOperation, flock};
use std::fs::{File, Permissions};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::{Builder, LocalOptions};
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{NodeRuntime, renew_from_peers};
use twinsite_consensus::TokioRuntime;
use twinsite_model::Format;
use twinsite_node_config::config::{self, HostConfig, RedisEndpointConfig};
use twinsite_node_config::live_credentials::{self, LiveCredentials};
use twinsite_node_config::redis_settings::{EndpointSettings, PrimarySource};
use twinsite_node_config::telemetry::LogFormat;
use twinsite_node_config::{service_manager, telemetry};
use twinsite_redis_endpoint::{RedisEndpoint, RedisEndpointListener, RedisEndpointOptions};

/// Number of connections read before their commands are forwarded, so that the server works while
/// the next ones are read.
const CLIENTS_PER_TURN: usize = 8;

/// Runs the endpoint until it receives a termination signal.
///
/// One thread serves the TCP port and the optional Unix socket. The process reports readiness to
/// the service manager once it listens, even without a route: commands then wait for one.
pub fn run(config_file: &Path, log: LogFormat) -> Result<(), NodeError> {
    let loaded = config::load(config_file)?;
    let Some(RedisEndpointConfig { listen, socket, .. }) = loaded.node.redis.clone() else {
        let problem = "there is no [redis] section; add one with `listen = \"127.0.0.1:6379\"`";
        return Err(NodeError::Usage(format!(
            "{}: {problem}",
            config_file.display()
        )));
    };

    telemetry::start(log);

    exit_with_stdin(loaded.node.lab.exit_with_stdin);
    let _instance_lock = acquire_instance_lock(&loaded.node.data)?;
    let system = |what| move |source| NodeError::System { what, source };
    let runtime = Builder::new_current_thread()
        .enable_all()
        .max_io_events_per_tick(CLIENTS_PER_TURN)
        .build_local(LocalOptions::default());

    runtime
        .map_err(system("start the runtime"))?
        .block_on(async {
            let listener = TcpListener::bind(listen)
                .await
                .map_err(|source| NodeError::Bind {
                    key: "redis.listen",
                    address: listen,
                    source,
                })?;

            let unix_listener = socket.as_deref().map(bind_unix_socket).transpose()?;
            let stop = cancel_on_signal()?;
            let endpoint = start(loaded, &stop)?;
            if let Some(unix_listener) = unix_listener {
                let endpoint = endpoint.clone();
                tokio::task::spawn_local(async move {
                    endpoint
                        .serve(RedisEndpointListener::Unix(unix_listener))
                        .await;
                });
            }

            service_manager::ready("serving");
            tracing::info!(%listen, ?socket, "Redis endpoint listening");
            stop.run_until_cancelled(endpoint.serve(RedisEndpointListener::Tcp(listener)))
                .await;
            Ok(())
        })
}

/// Starts the endpoint and its routing tasks, which need a local runtime. The caller adds the
/// listeners. `stop` ends only the tasks that reload the peer certificate. The routing tasks end
/// with the runtime.
///
/// The committed settings, which the node stores in its data directory, take priority over the
/// host's `cluster.toml`.
fn start(loaded: HostConfig, stop: &CancellationToken) -> Result<RedisEndpoint, NodeError> {
    let file = loaded.node.cluster_file.clone();
    let socket = redis_protocol::socket(&loaded.node.data);
    let invalid = |problem: String| NodeError::Usage(format!("{}: {problem}", file.display()));
    let of_new_cluster = || EndpointSettings::of(&loaded.spec, loaded.me.id, Format::NEWEST);
    let settings = EndpointSettings::read(&loaded.node.data).or_else(of_new_cluster);
    let missing = "the specification has no Redis; add a [redis] section with `twinsite apply`";
    let settings = settings.ok_or_else(|| NodeError::Usage(missing.to_owned()))?;

    let peers = connect_peers(&loaded, stop);
    // Only the cluster's own primary needs permits, and thus other nodes to ask for them.
    if let (Err(error), PrimarySource::Cluster) = (&peers, &settings.source) {
        tracing::warn!(
            %error,
            "no certificate: commands will wait while the node of this host restarts, and a Redis \
             that needs encryption is not reached"
        );
    }

    // Permits expire by the boot clock, which keeps counting during suspend.
    let mut options = RedisEndpointOptions::new(TokioRuntime::boot_now);
    options.timeout = settings.patience;
    options.serve_stale = settings.serve_stale;
    let cluster = loaded.spec.cluster.clone();
    let router = Router::new(loaded, settings, peers.ok())
        .map_err(|error| invalid(format!("redis.url: {error}")))?;
    let endpoint = RedisEndpoint::start(&cluster, router.route(), options);

    // All sources of the route run, because new settings can switch between them.
    let handle = endpoint.clone();
    tokio::task::spawn_local(async move {
        tokio::join!(
            node_link::run(&socket, &router, &endpoint),
            renew_from_peers::<TokioRuntime>(&router),
            router.follow_settings(&endpoint),
            router.follow_sentinels(),
        )
    });
    Ok(handle)
}

/// Binds a Unix socket. Replaces only a stale socket left by an earlier endpoint.
fn bind_unix_socket(path: &Path) -> Result<UnixListener, NodeError> {
    let failed = |source| NodeError::Socket {
        key: "redis.socket",
        path: path.to_owned(),
        source,
    };
    let is_socket =
        std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err() {
        std::fs::remove_file(path).map_err(failed)?;
    }

    let listener = UnixListener::bind(path).map_err(failed)?;
    // Open to all local users, like a TCP port. The folder's permissions can restrict access.
    std::fs::set_permissions(path, Permissions::from_mode(0o666)).map_err(failed)?;
    Ok(listener)
}

/// Locks out a second endpoint for this node. A change of primary must stop every endpoint, but the
/// node tracks only one.
fn acquire_instance_lock(data: &Path) -> Result<File, NodeError> {
    let failed = |source| NodeError::Data {
        path: data.to_owned(),
        source,
    };
    std::fs::create_dir_all(data).map_err(failed)?;

    let lock = File::create(data.join("redis-endpoint.lock")).map_err(failed)?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|error| match error {
        rustix::io::Errno::WOULDBLOCK => NodeError::Usage(format!(
            "{}: another endpoint is running for this node; stop it first",
            data.display()
        )),
        error => failed(error.into()),
    })?;
    Ok(lock)
}

/// Creates a peer client with the certificate of this host's node. Without it, only that node can
/// grant permits.
fn connect_peers(
    loaded: &HostConfig,
    stop: &CancellationToken,
) -> Result<(PeerClient, LiveCredentials), NodeError> {
    Ok(connect_without_state(
        loaded,
        live_credentials::load(loaded)?,
        stop,
    )?)
}
