//! This host's part of the managed Redis: the local server, and the connection to the endpoint.

use crate::redis_protocol::{
    LINE_BYTES_MAX, REPORT_INTERVAL, RedisEndpointMessage, RedisRouteMessage, socket,
};
use futures_util::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{
    LocalRedisStatus, PermitIssuer, RedisControl, RedisEndpointStatus, RedisObservation,
    RedisPosition, RedisRoleChange,
};
use twinsite_connector::transit;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::report::{REDIS_SILENCE_MAX, RedisAccessFailure, RedisCondition};
use twinsite_controller::{RedisRole, RedisServerView, RedisView};
use twinsite_model::{BarrierStall, RedisIncarnation, Revision};
use twinsite_node_config::checksum_file;
use twinsite_node_config::config::NodeConfig;
use twinsite_redis_endpoint::RedisEndpointStats;
use twinsite_rooms::{
    RedisAdmin, RedisCredentials, RedisServer, RedisServerInfo, SecretSource, StoreDownReason,
};

/// Response timeout of a probe. An endpoint reports a silent server after the same time.
const PROBE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A probe's connection is closed after this time without use, because its server has left the
/// specification.
const PROBE_IDLE_MAX: Duration = Duration::from_secs(60);
/// The file in the data directory with the period of the barrier in which this node has gone alone.
const ALONE_FILE: &str = "redis-alone";
const PASSWORD_VARIABLE: &str = "TWINSITE_REDIS_PASSWORD";

/// Status of this host's Redis server and endpoint, for reports and metrics. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostRedisStatus {
    pub local_server: LocalRedisStatus,
    /// The endpoint's latest counters, with their arrival time.
    endpoint: Arc<Mutex<Option<(Instant, RedisEndpointStats)>>>,
    /// Whether the endpoint's last report said that its new connections follow the plan of transit.
    uses_transit: Arc<AtomicBool>,
    /// The stall in the endpoint's last report; `None` if that endpoint cannot hold back replies.
    stall: Arc<Mutex<Option<BarrierStall>>>,
    /// Failure of the last completed inspection of the server.
    error: Arc<Mutex<Option<StoreDownReason>>>,
    /// The server's version, as of the last successful inspection.
    version: Arc<Mutex<String>>,
}

impl HostRedisStatus {
    /// Returns the Redis part of the report to the leader.
    pub(crate) fn view(&self, permits: Option<&PermitIssuer>) -> RedisView {
        RedisView {
            endpoint: permits.map(PermitIssuer::view).unwrap_or_default(),
            server_error: self.error.lock().map(failure),
            server_version: self.version.lock().clone(),
            ignores_barrier: self.endpoint().is_some() && self.stall.lock().is_none(),
            ..self.local_server.view::<TokioRuntime>()
        }
    }

    fn record_counts(&self, counts: RedisEndpointStats) {
        let now = Some((Instant::now(), counts));
        *self.endpoint.lock() = now;
    }

    /// Whether the endpoint is known to use transit.
    pub(crate) fn uses_transit(&self) -> bool {
        self.endpoint().is_some() && self.uses_transit.load(Ordering::Relaxed)
    }

    /// Returns `None` unless an endpoint runs that can hold back replies.
    fn stall(&self) -> Option<BarrierStall> {
        self.endpoint().and(self.stall.lock().clone())
    }

    /// Returns the endpoint's counters; `None` if there is no endpoint or its counters are stale.
    pub(crate) fn endpoint(&self) -> Option<RedisEndpointStats> {
        let known = *self.endpoint.lock();
        known
            .filter(|(at, _)| at.elapsed() < 5 * REPORT_INTERVAL)
            .map(|(_, counts)| counts)
    }
}

pub fn credentials(node: &NodeConfig) -> RedisCredentials {
    let own = &node.sessions;
    RedisCredentials {
        username: SecretSource::file_or_environment(
            own.username_file.as_deref(),
            "TWINSITE_REDIS_USERNAME",
        ),
        password: SecretSource::file_or_environment(
            own.password_file.as_deref(),
            PASSWORD_VARIABLE,
        ),
    }
}

/// Returns the connection settings for the managed server at an address.
pub fn managed(node: &NodeConfig, at: SocketAddr) -> Option<RedisServer> {
    let mut server = RedisServer::new(&format!("redis://{at}"), None).ok()?;
    server.credentials = credentials(node);
    server.dial = node.dial.clone();
    server.is_managed = true;

    let is_configured =
        node.sessions.password_file.is_some() || std::env::var_os(PASSWORD_VARIABLE).is_some();
    if !is_configured && let Some(file) = node.sessions.default_password_file.clone() {
        server.credentials.password = SecretSource::File(file);
    }
    Some(server)
}

/// Describes a failure of a managed server, with its remedy.
pub fn failure(why: StoreDownReason) -> String {
    let remedy = match why {
        StoreDownReason::Authentication => {
            "put its password into credentials/redis.password, and restart twinsite-node"
        }
        StoreDownReason::Refused => {
            "start it (`systemctl start redis-server@twinsite`), and check its `bind` and `port`"
        }
        StoreDownReason::Loading => "wait until it has finished",
        _ => "see `journalctl -u redis-server@twinsite` on its host",
    };
    format!("{why}; {remedy}")
}

/// A server's address in the specification, and the one at which the other servers reach it.
type ServerAddresses = (SocketAddr, SocketAddr);

fn replication_address(server: SocketAddr) -> SocketAddr {
    transit::plan().map_or(server, |plan| plan.replication_address(server))
}

/// Inspects and controls the local Redis server, and probes all servers.
pub(crate) struct LocalRedisDriver {
    config: NodeConfig,
    status: HostRedisStatus,
    admin: Mutex<Option<(ServerAddresses, Arc<RedisAdmin>)>>,
    /// The clients for probes, with the time of their last use.
    probes: Mutex<BTreeMap<ServerAddresses, (Instant, Arc<RedisAdmin>)>>,
}

impl LocalRedisDriver {
    pub(crate) fn new(config: NodeConfig, status: HostRedisStatus) -> Self {
        Self {
            config,
            status,
            admin: Mutex::default(),
            probes: Mutex::default(),
        }
    }

    fn probe_client(&self, at: SocketAddr) -> Option<Arc<RedisAdmin>> {
        // The second address changes when transit begins, which replaces the direct connection.
        let addresses = (at, replication_address(at));
        let mut known = self.probes.lock();
        known.retain(|_, (used, _)| used.elapsed() < PROBE_IDLE_MAX);
        let client = if let Some((_, client)) = known.get(&addresses) {
            Arc::clone(client)
        } else {
            Arc::new(
                RedisAdmin::new(managed(&self.config, at)?, at)
                    .with_response_timeout(PROBE_RESPONSE_TIMEOUT),
            )
        };
        known.insert(addresses, (Instant::now(), Arc::clone(&client)));
        Some(client)
    }

    fn admin(&self, at: SocketAddr) -> Option<Arc<RedisAdmin>> {
        let addresses = (at, replication_address(at));
        let mut known = self.admin.lock();
        if let Some((_, admin)) = known.as_ref().filter(|(known, _)| *known == addresses) {
            return Some(Arc::clone(admin));
        }

        // A busy server also delays the login.
        let mut server = managed(&self.config, at)?;
        server.connect_timeout = REDIS_SILENCE_MAX;
        let admin = RedisAdmin::new(server, at).known_as(addresses.1);
        let admin = Arc::new(admin.with_response_timeout(REDIS_SILENCE_MAX));
        *known = Some((addresses, Arc::clone(&admin)));
        Some(admin)
    }
}

impl RedisControl for LocalRedisDriver {
    async fn inspect(&self, at: SocketAddr) -> Option<RedisObservation> {
        let seen = self.admin(at)?.examine().await;
        let error = match &seen {
            Err(why) => Some(*why),
            Ok(seen) if seen.partial => Some(StoreDownReason::Loading),
            Ok(_) => None,
        };
        let before = std::mem::replace(&mut *self.status.error.lock(), error);
        if error != before
            && let Some(why) = error
        {
            tracing::warn!(%at, why = %failure(why), "this node cannot use its local Redis");
        }

        let seen = seen.ok()?;
        self.status.version.lock().clone_from(&seen.version);
        (!seen.partial).then(|| observation(&seen))
    }

    async fn probe(&self, at: SocketAddr) -> Result<RedisPosition, RedisAccessFailure> {
        let client = self
            .probe_client(at)
            .ok_or(RedisAccessFailure::Connection)?;

        match client.inspect().await {
            Ok(RedisServerInfo {
                incarnation,
                leads,
                history,
                offset,
                ..
            }) => Ok(RedisPosition {
                incarnation: RedisIncarnation(incarnation),
                leads,
                history,
                offset,
            }),
            Err(StoreDownReason::Authentication) => Err(RedisAccessFailure::Login),
            Err(_) => Err(RedisAccessFailure::Connection),
        }
    }

    fn endpoint(&self) -> RedisEndpointStatus {
        match self.status.endpoint() {
            Some(counts) if counts.away_ms > 0 => RedisEndpointStatus::Waiting,
            Some(_) => RedisEndpointStatus::Connected,
            None if self.config.redis.is_some() => RedisEndpointStatus::Silent,
            None => RedisEndpointStatus::Absent,
        }
    }

    fn supports_barrier(&self) -> bool {
        self.endpoint() == RedisEndpointStatus::Absent || self.status.stall().is_some()
    }

    fn stall(&self) -> BarrierStall {
        self.status.stall().unwrap_or_default()
    }

    async fn record_going_alone(&self, period: Revision) -> bool {
        let data = self.config.data.clone();
        let write = move || checksum_file::write(&data, ALONE_FILE, &period.0.to_string());
        let written = tokio::task::spawn_blocking(write).await;

        let written = written.unwrap_or_else(|error| Err(error.into()));
        if let Err(error) = &written {
            let folder = self.config.data.display();
            tracing::error!(%folder, %error, "writes to Redis wait; make this folder writable");
        }
        written.is_ok()
    }

    async fn has_gone_alone(&self, period: Revision) -> bool {
        let data = self.config.data.clone();
        let read = tokio::task::spawn_blocking(move || checksum_file::read(&data, ALONE_FILE));
        if let Ok(Ok(recorded)) = read.await {
            return recorded == Some(period.0.to_string());
        }

        // A damaged record must not void every later period too.
        self.record_going_alone(period).await;
        true
    }

    async fn change_role(&self, at: SocketAddr, order: RedisRoleChange) {
        let Some(admin) = self.admin(at) else { return };

        // The agreed state may have a new server a moment before the plan does.
        if let RedisRoleChange::Follow(other) | RedisRoleChange::HandOver(other) = order
            && transit::plan().is_some_and(|plan| !plan.knows(&other.to_string()))
        {
            return;
        }

        let done = match order {
            RedisRoleChange::Lead { paired } => admin.lead(paired).await,
            RedisRoleChange::Follow(other) => admin.follow(replication_address(other)).await,
            RedisRoleChange::HandOver(other) => admin
                .hand_over(replication_address(other))
                .await
                .inspect(|()| {
                    if let Some(replica) = managed(&self.config, other) {
                        tokio::spawn(
                            RedisAdmin::new(replica, other)
                                .request_acknowledgement()
                                .boxed(),
                        );
                    }
                }),
        };

        if let Err(why) = done {
            tracing::warn!(
                %at,
                ?order,
                %why,
                "this node could not change the role of its local Redis"
            );
        }
    }
}

/// A replica that bypasses the transit follows nobody, and so gets its order again.
fn followed_server(address: SocketAddr) -> Option<SocketAddr> {
    transit::plan().map_or(Some(address), |plan| plan.followed_server(address))
}

fn observation(seen: &RedisServerInfo) -> RedisObservation {
    let server = RedisServerView {
        incarnation: RedisIncarnation(seen.incarnation),
        part: if seen.leads {
            RedisRole::Primary {
                replicas: seen.replicas,
            }
        } else {
            RedisRole::Replica {
                linked: seen.linked,
            }
        },
        offset: seen.offset,
        keys: seen.keys,
        age: Duration::ZERO,
        silence: seen.silence,
        condition: RedisCondition::default(),
    };

    RedisObservation {
        server,
        follows: seen.follows.and_then(followed_server),
        paired: seen.paired,
        history: seen.history,
        acknowledged: seen.acknowledged,
        persistent: seen.persistent,
        disk_fails: seen.disk_fails,
        file_damaged: seen.file_damaged,
        memory_percent: seen.memory_percent,
        out_of_memory: seen.out_of_memory,
    }
}

/// Listens for this host's endpoint on a Unix socket in the data directory `data`, until cancelled.
///
/// Each connection gets the route updates of `permits`, and stores the endpoint's counters in
/// `status`. Fails only if the socket cannot be set up.
pub(crate) async fn serve_endpoint(
    data: &Path,
    permits: PermitIssuer,
    status: HostRedisStatus,
    stop: CancellationToken,
) -> io::Result<()> {
    let path = socket(data);
    if path.exists() {
        std::fs::remove_file(&path)?; // left by an earlier incarnation
    }

    let listener = UnixListener::bind(&path)?;
    // The protocol has no authentication, so only this user may connect.
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;

    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, _)) = accepted else {
            tokio::time::sleep(Duration::from_millis(100)).await; // out of descriptors
            continue;
        };

        let permits = permits.clone();
        let status = status.clone();
        let stop = stop.clone();
        tokio::spawn(
            async move {
                tracing::info!("Redis endpoint connected");
                let end = stop
                    .run_until_cancelled(serve_connection(stream, permits, &status))
                    .await;
                tracing::info!(?end, "Redis endpoint is gone");
            }
            .boxed(),
        );
    }
}

/// Sends the current route update to the endpoint, and the newest one after each change. Receives
/// the endpoint's confirmations and counters.
///
/// Each message is one line of JSON. Returns when the endpoint closes the connection or the route
/// updates end, or with an error after an invalid message. A message beyond `LINE_BYTES_MAX` is
/// cut, and so is invalid.
async fn serve_connection(
    stream: UnixStream,
    permits: PermitIssuer,
    status: &HostRedisStatus,
) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut route_update = permits.subscribe();
    let sending = async {
        loop {
            let message = RedisRouteMessage::from(&*route_update.borrow_and_update());
            let mut line = serde_json::to_vec(&message)?;
            line.push(b'\n');
            write.write_all(&line).await?;
            if route_update.changed().await.is_err() {
                return Ok(());
            }
        }
    };

    let receiving = async {
        let mut read = BufReader::new(read);
        loop {
            let mut line = Vec::new();
            if (&mut read)
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)
                .await?
                == 0
            {
                return Ok(());
            }

            let message: RedisEndpointMessage = serde_json::from_slice(&line)?;

            // The endpoint has stopped using primaries up to this token for good. This node's
            // report passes that on to the leader. Once all endpoints have stopped, the leader can
            // appoint the next primary without waiting for the permits to expire.
            if let Some(upto) = message.upto {
                permits.confirm_stopped(upto.into());
            }
            if let Some(counts) = message.counts {
                status
                    .uses_transit
                    .store(message.uses_transit, Ordering::Relaxed);
                *status.stall.lock() = message.stall;
                status.record_counts(counts);
            }
        }
    };

    tokio::select! {
        result = sending => result,
        result = receiving => result,
    }
}
