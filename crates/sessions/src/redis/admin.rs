//! Inspecting a Redis server and changing its replication role, for the code that chooses the primary.

use super::connection::{StoreConnection, reason};
use super::server::RedisServer;
use crate::store::StoreDownReason;
use redis::aio::MultiplexedConnection;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Response timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);
/// Maximum lag of a replica that counts, in seconds. Replicas acknowledge once a second.
const LAG_MAX: u64 = 3;
/// Time that a primary waits for its replica to catch up in a hand-over, in milliseconds.
const HAND_OVER_TIMEOUT: u64 = 2_000;

/// A server's status, as reported by `INFO`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RedisServerInfo {
    /// The process incarnation: a prefix of the run ID.
    pub life: u64,
    /// Whether the server is a primary.
    pub leads: bool,
    /// Number of replicas that are in sync.
    pub replicas: u32,
    /// The configured primary of a replica.
    pub follows: Option<SocketAddr>,
    /// Whether the replication link is up.
    pub linked: bool,
    /// Upper bound of the time since a replica's last contact with its primary; `None` if there was no contact yet.
    pub silence: Option<Duration>,
    /// Replication offset, in bytes.
    pub offset: u64,
    /// Number of keys in all databases.
    pub keys: u64,
    /// Whether writes require a replica.
    pub paired: bool,
    /// Whether the server is still loading data, from disk or from its primary.
    pub partial: bool,
    /// Whether a hand-over to a replica is in progress. The server then accepts neither writes nor role changes.
    pub hands_over: bool,
}

impl RedisServerInfo {
    fn read(info: &str) -> Self {
        let mut seen = Self::default();
        let (mut host, mut port) = (None, None);
        for (key, value) in info.lines().filter_map(|line| line.trim_end().split_once(':')) {
            let number = || value.parse::<u64>().unwrap_or(0);
            let field = |name: &str| {
                let fields = value.split(',').filter_map(|field| field.split_once('='));
                fields.into_iter().find(|(known, _)| *known == name).map(|(_, value)| value)
            };
            match key {
                "run_id" => {
                    seen.life = value.get(..16).and_then(|id| u64::from_str_radix(id, 16).ok()).unwrap_or(0);
                }
                "role" => seen.leads = value == "master",
                "master_host" => host = value.parse::<IpAddr>().ok(),
                "master_port" => port = value.parse::<u16>().ok(),
                "master_link_status" => seen.linked = value == "up",
                // The value is in whole seconds, or -1 if unknown.
                "master_last_io_seconds_ago" | "master_link_down_since_seconds" => {
                    let silence = value.parse().ok().map(|seconds: u64| Duration::from_secs(seconds + 1));
                    seen.silence = seen.silence.max(silence);
                }
                "master_sync_in_progress" | "loading" => seen.partial |= value != "0",
                "slave_repl_offset" => seen.offset = number(),
                "master_repl_offset" if seen.leads => seen.offset = number(),
                "min_slaves_good_slaves" => seen.paired = true,
                "master_failover_state" => seen.hands_over = value != "no-failover",
                _ if key.starts_with("db") => {
                    seen.keys += field("keys").and_then(|keys| keys.parse::<u64>().ok()).unwrap_or(0);
                }
                _ if key.starts_with("slave") && field("state") == Some("online") => {
                    let field = |name| field(name).and_then(|value| value.parse::<u64>().ok());
                    // A replica is also "online" right after the initial sync, but receives no more data
                    // until it acknowledges.
                    let follows = field("offset").is_some_and(|acknowledged| acknowledged > 0);
                    seen.replicas += u32::from(follows && field("lag").is_some_and(|lag| lag <= LAG_MAX));
                }
                _ => {}
            }
        }
        seen.follows = host.zip(port).map(SocketAddr::from);
        seen
    }
}

/// An administrative connection to a server. It stays open, so that the server's exit is noticed immediately.
pub struct RedisAdmin {
    server: RedisServer,
    /// The address at which other servers reach this one.
    at: SocketAddr,
    live: Mutex<Option<Arc<StoreConnection>>>,
}

impl RedisAdmin {
    /// Creates a client for a server that other servers reach at `at`.
    pub fn new(server: RedisServer, at: SocketAddr) -> Self {
        Self { server, at, live: Mutex::default() }
    }

    async fn connection(&self) -> Result<MultiplexedConnection, StoreDownReason> {
        let mut live = self.live.lock().await;
        if let Some(live) = live.as_ref().filter(|live| live.is_open()) {
            return Ok(live.connection.clone());
        }
        let opened = Arc::new(StoreConnection::open(&self.server, ANSWER_TIMEOUT).await?);
        Ok(live.insert(opened).connection.clone())
    }

    async fn run_command<T: redis::FromRedisValue>(&self, words: &[&str]) -> Result<T, StoreDownReason> {
        let mut connection = self.connection().await?;
        let mut command = redis::cmd(words[0]);
        command.arg(&words[1..]);
        let answer = command.query_async(&mut connection).await;
        if answer.is_err() {
            // Drop the connection, so that the next call reconnects and diagnoses the failure.
            *self.live.lock().await = None;
        }
        answer.map_err(|error| reason(&error))
    }

    /// Returns the server's status.
    pub async fn inspect(&self) -> Result<RedisServerInfo, StoreDownReason> {
        Ok(RedisServerInfo::read(&self.run_command::<String>(&["INFO"]).await?))
    }

    /// Promotes the server to primary. With `paired`, writes require a replica.
    pub async fn lead(&self, paired: bool) -> Result<(), StoreDownReason> {
        // Ping every second, because an idle replica sends no acknowledgements and would not count.
        self.set("repl-ping-replica-period", "1").await?;
        self.set("min-replicas-max-lag", &LAG_MAX.to_string()).await?;
        self.set("min-replicas-to-write", if paired { "1" } else { "0" }).await?;
        self.abort_hand_over().await?;
        self.run_command(&["REPLICAOF", "NO", "ONE"]).await
    }

    /// Makes the server a replica of `other`. Data that `other` lacks is lost.
    pub async fn follow(&self, other: SocketAddr) -> Result<(), StoreDownReason> {
        self.configure_replication().await?;
        self.set("min-replicas-to-write", "0").await?;
        self.abort_hand_over().await?;
        self.run_command(&["REPLICAOF", &other.ip().to_string(), &other.port().to_string()]).await
    }

    /// Makes a replica acknowledge its offset now. A hand-over would otherwise wait up to a second for that.
    pub async fn request_acknowledgement(self) {
        // Redis sends no reply to this command, so the connection cannot be used again.
        let _timed_out = self.run_command::<()>(&["REPLCONF", "GETACK", "*"]).await;
    }

    /// Swaps roles with the replica as soon as the replica has caught up.
    pub async fn hand_over(&self, other: SocketAddr) -> Result<(), StoreDownReason> {
        self.configure_replication().await?;
        let (host, port, timeout_ms) =
            (other.ip().to_string(), other.port().to_string(), HAND_OVER_TIMEOUT.to_string());
        self.run_command(&["FAILOVER", "TO", &host, &port, "TIMEOUT", &timeout_ms]).await
    }

    /// Aborts a hand-over in progress. With an unresponsive target, the hand-over would otherwise last for
    /// `repl-timeout`, a minute.
    async fn abort_hand_over(&self) -> Result<(), StoreDownReason> {
        if self.inspect().await?.hands_over { self.run_command(&["FAILOVER", "ABORT"]).await } else { Ok(()) }
    }

    /// Configures the server for replication. All servers of a cluster share the same credentials.
    async fn configure_replication(&self) -> Result<(), StoreDownReason> {
        // The primary must know the replica by its address in the specification.
        self.set("replica-announce-ip", &self.at.ip().to_string()).await?;
        self.set("replica-announce-port", &self.at.port().to_string()).await?;
        let (username, password) = self.server.read_credentials().await?;
        if let Some(password) = password {
            self.set("masterauth", &password).await?;
            self.set("masteruser", username.as_deref().unwrap_or_default()).await?;
        }
        Ok(())
    }

    async fn set(&self, key: &str, value: &str) -> Result<(), StoreDownReason> {
        self.run_command(&["CONFIG", "SET", key, value]).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_info_of_a_primary() {
        let info = "# Server\r\nrun_id:00000000000000ffaaaaaaaaaaaaaaaaaaaaaaaa\r\nloading:0\r\n# Replication\r\nrole:master\r\n\
            connected_slaves:3\r\nmin_slaves_good_slaves:1\r\n\
            slave0:ip=10.0.0.3,port=6380,state=online,offset=14,lag=0\r\n\
            slave1:ip=10.0.0.4,port=6380,state=online,offset=14,lag=9\r\n\
            slave2:ip=10.0.0.5,port=6380,state=online,offset=0,lag=0\r\n\
            master_repl_offset:28\r\n# Keyspace\r\ndb0:keys=5,expires=5,avg_ttl=1\r\ndb3:keys=2,expires=0,avg_ttl=0\r\n";
        let expected = RedisServerInfo {
            life: 255,
            leads: true,
            replicas: 1,
            offset: 28,
            keys: 7,
            paired: true,
            ..RedisServerInfo::default()
        };
        assert_eq!(RedisServerInfo::read(info), expected);
    }

    #[test]
    fn parses_the_info_of_a_replica() {
        let info = "role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6380\r\nmaster_link_status:up\r\n\
            master_last_io_seconds_ago:-1\r\nmaster_link_down_since_seconds:4\r\nmaster_sync_in_progress:1\r\nslave_read_repl_offset:30\r\nslave_repl_offset:28\r\nmaster_repl_offset:30\r\n";
        let follows = Some(([10, 0, 0, 1], 6_380).into());
        let silence = Some(Duration::from_secs(5));
        let expected = RedisServerInfo {
            follows,
            linked: true,
            silence,
            offset: 28,
            partial: true,
            ..RedisServerInfo::default()
        };
        assert_eq!(RedisServerInfo::read(info), expected);
    }
}
