//! Inspecting a Redis server and changing its replication role, for the code that chooses the
//! primary.

mod repair;

use super::connection::{StoreConnection, reason};
use super::server::RedisServer;
use crate::store::StoreDownReason;
use redis::aio::MultiplexedConnection;
use repair::FileRepair;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// Response timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);
/// Maximum lag of a replica that counts, in seconds. Replicas acknowledge once a second.
const LAG_MAX: u64 = 3;
/// Time that a primary waits for its replica to catch up in a hand-over, in milliseconds.
const HAND_OVER_TIMEOUT: u64 = 2_000;
/// Pause before a command is repeated that the server rejected during a script.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// A command that passes every check of a write, and has no effect.
const EMPTY_WRITE: [&str; 4] = ["SETRANGE", "twinsite:probe", "0", ""];

/// A server's status, as reported by `INFO`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RedisServerInfo {
    /// Product and release series, such as "Redis 7.0". A series may not read the copy that a newer
    /// one sends.
    pub version: String,
    /// The process incarnation: a prefix of the run ID.
    pub incarnation: u64,
    /// Whether the server is a primary.
    pub leads: bool,
    /// Number of replicas that are in sync.
    pub replicas: u32,
    /// The configured primary of a replica.
    pub follows: Option<SocketAddr>,
    /// Whether the replication link is up.
    pub linked: bool,
    /// Upper bound of the time since a replica's last contact with its primary; `None` if there was
    /// no contact yet.
    pub silence: Option<Duration>,
    /// Replication offset, in bytes.
    pub offset: u64,
    /// A prefix of the replication ID. Offsets are comparable only under the same ID.
    pub history: u64,
    /// The highest offset that a replica in sync has acknowledged.
    pub acknowledged: u64,
    /// Whether the append-only file is enabled, and is not being rewritten.
    pub persistent: bool,
    /// Whether the server cannot write to its disk.
    pub disk_fails: bool,
    /// Whether a failed rewrite is the only sign of a replica's disk fault, and no other rewrite is
    /// running.
    pub needs_rewrite: bool,
    /// Whether the append-only file is enabled.
    pub has_file: bool,
    /// Whether the last write to that file failed.
    pub write_failed: bool,
    /// Whether a rewrite of that file is running.
    pub rewrites: bool,
    /// Number of commands that the server has rejected because of its disk.
    pub disk_rejections: u64,
    /// Whether a disk fault may have damaged the file, and no rewrite has replaced it. Only
    /// [`RedisAdmin::examine`] sets it.
    pub file_damaged: bool,
    /// Used memory as a percentage of `maxmemory`; 0 without a limit.
    pub memory_percent: u64,
    /// Whether the server rejected a write for lack of memory. [`RedisAdmin::inspect`] does not
    /// set it.
    pub out_of_memory: bool,
    /// Number of keys in all databases.
    pub keys: u64,
    /// Whether writes require a replica.
    pub paired: bool,
    /// Whether the server is still loading data, from disk or from its primary.
    pub partial: bool,
    /// Whether a hand-over to a replica is in progress. The server then accepts neither writes nor
    /// role changes.
    pub hands_over: bool,
}

impl RedisServerInfo {
    fn read(info: &str) -> Self {
        let mut seen = Self::default();
        let mut host = None;
        let mut port = None;
        let mut used = 0;
        let mut uncounted = 0;
        let mut limit = 0;
        let mut rewrite_scheduled = false;

        let mut rewrite_failed = false;
        for (key, value) in info
            .lines()
            .filter_map(|line| line.trim_end().split_once(':'))
        {
            let number = || value.parse::<u64>().unwrap_or(0);
            let field = |name: &str| {
                let fields = value.split(',').filter_map(|field| field.split_once('='));
                fields
                    .into_iter()
                    .find(|(known, _)| *known == name)
                    .map(|(_, value)| value)
            };

            match key {
                "run_id" => seen.incarnation = id_prefix(value),
                "master_replid" => seen.history = id_prefix(value),
                // Valkey also reports a fixed `redis_version`.
                "valkey_version" => seen.version = series("Valkey", value),
                "redis_version" if seen.version.is_empty() => seen.version = series("Redis", value),
                "used_memory" => used = number(),
                "mem_not_counted_for_evict" => uncounted = number(),
                "maxmemory" => limit = number(),
                "aof_enabled" => seen.has_file = value == "1",
                "aof_rewrite_in_progress" => seen.rewrites = value != "0",
                "aof_rewrite_scheduled" => rewrite_scheduled = value != "0",
                "aof_last_bgrewrite_status" => rewrite_failed = value != "ok",
                "aof_last_write_status" => seen.write_failed = value != "ok",
                "errorstat_MISCONF" => {
                    let count = field("count").and_then(|count| count.parse().ok());
                    seen.disk_rejections = count.unwrap_or(0);
                }
                "role" => seen.leads = value == "master",
                "master_host" => host = value.parse::<IpAddr>().ok(),
                "master_port" => port = value.parse::<u16>().ok(),
                "master_link_status" => seen.linked = value == "up",
                // The value is in whole seconds, or -1 if unknown.
                "master_last_io_seconds_ago" | "master_link_down_since_seconds" => {
                    let silence = value
                        .parse()
                        .ok()
                        .map(|seconds: u64| Duration::from_secs(seconds + 1));
                    seen.silence = seen.silence.max(silence);
                }
                "master_sync_in_progress" | "loading" => seen.partial |= value != "0",
                "slave_repl_offset" => seen.offset = number(),
                "master_repl_offset" if seen.leads => seen.offset = number(),
                "min_slaves_good_slaves" => seen.paired = true,
                "master_failover_state" => seen.hands_over = value != "no-failover",
                _ if key.starts_with("db") => {
                    seen.keys += field("keys")
                        .and_then(|keys| keys.parse::<u64>().ok())
                        .unwrap_or(0);
                }
                _ if key.starts_with("slave") && field("state") == Some("online") => {
                    let field = |name| field(name).and_then(|value| value.parse::<u64>().ok());
                    // A replica is also "online" right after the initial sync, but receives no more
                    // data until it acknowledges.
                    let acknowledged = field("offset").unwrap_or(0);
                    if acknowledged > 0 && field("lag").is_some_and(|lag| lag <= LAG_MAX) {
                        seen.replicas = seen.replicas.saturating_add(1);
                        seen.acknowledged = seen.acknowledged.max(acknowledged);
                    }
                }
                _ => {}
            }
        }

        seen.follows = host.zip(port).map(SocketAddr::from);
        seen.memory_percent = used
            .saturating_sub(uncounted)
            .saturating_mul(100)
            .checked_div(limit)
            .unwrap_or(0);
        seen.needs_rewrite =
            seen.has_file && rewrite_failed && !(seen.leads || seen.write_failed || seen.rewrites);

        // After a full copy, a replica has no file until a rewrite succeeds.
        seen.disk_fails = seen.has_file && (seen.write_failed || (rewrite_failed && !seen.leads));
        seen.persistent = seen.has_file && !seen.rewrites && !rewrite_scheduled && !rewrite_failed;
        seen
    }
}

fn id_prefix(id: &str) -> u64 {
    id.get(..16)
        .and_then(|id| u64::from_str_radix(id, 16).ok())
        .unwrap_or(0)
}

fn series(product: &str, version: &str) -> String {
    let mut numbers = version
        .split('.')
        .map(|number| number.parse::<u16>().unwrap_or(0));
    format!(
        "{product} {}.{}",
        numbers.next().unwrap_or(0),
        numbers.next().unwrap_or(0)
    )
}

/// Returns a warning if the servers, given as node name and version, run different release series.
pub fn version_warning<'a>(
    servers: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Option<String> {
    let mut known = servers
        .into_iter()
        .filter(|(_, version)| !version.is_empty());
    let (node, version) = known.next()?;
    let (other, differing) = known.find(|(_, other)| *other != version)?;
    Some(format!(
        "{node} has {version} and {other} has {differing}; an older server may be unable to \
         replicate a newer one, so upgrade it"
    ))
}

/// An administrative connection to a server. It stays open, so that the server's exit is noticed
/// immediately, and so that a cancelled command runs before the next one.
///
/// A call waits for as long as the server replies `BUSY`, so the caller must limit its time.
pub struct RedisAdmin {
    server: RedisServer,
    /// The server's address in the specification.
    at: SocketAddr,
    /// The address at which other servers reach this one.
    announced: SocketAddr,
    response_timeout: Duration,
    live: Mutex<Option<Arc<StoreConnection>>>,
    repair: Mutex<FileRepair>,
}

impl RedisAdmin {
    /// Creates a client for a server that other servers reach at `at`.
    pub fn new(server: RedisServer, at: SocketAddr) -> Self {
        Self {
            server,
            at,
            announced: at,
            response_timeout: ANSWER_TIMEOUT,
            live: Mutex::default(),
            repair: Mutex::default(),
        }
    }

    /// Sets another address at which the other servers reach this one, as with transit.
    #[must_use]
    pub fn known_as(self, announced: SocketAddr) -> Self {
        Self { announced, ..self }
    }

    /// Sets the response timeout. The default suits an idle server on the same host.
    #[must_use]
    pub fn with_response_timeout(self, response_timeout: Duration) -> Self {
        Self {
            response_timeout,
            ..self
        }
    }

    async fn connection(&self) -> Result<MultiplexedConnection, StoreDownReason> {
        let mut live = self.live.lock().await;
        if let Some(live) = live.as_ref().filter(|live| live.is_open()) {
            return Ok(live.connection.clone());
        }
        let opened = Arc::new(StoreConnection::open(&self.server, self.response_timeout).await?);
        Ok(live.insert(opened).connection.clone())
    }

    /// Sends a command, and repeats it while the server rejects it during a script.
    async fn send<T: redis::FromRedisValue>(
        &self,
        words: &[&str],
    ) -> Result<redis::RedisResult<T>, StoreDownReason> {
        let mut connection = self.connection().await?;
        let mut command = redis::cmd(words[0]);
        command.arg(&words[1..]);
        loop {
            match command.query_async(&mut connection).await {
                Err(error) if error.code() == Some("BUSY") => {}
                answer => return Ok(answer),
            }
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    async fn run_command<T: redis::FromRedisValue>(
        &self,
        words: &[&str],
    ) -> Result<T, StoreDownReason> {
        let answer = self.send(words).await?;
        if answer.is_err() {
            // Drop the connection, so that the next call reconnects and diagnoses the failure.
            *self.live.lock().await = None;
        }
        answer.map_err(|error| reason(&error))
    }

    /// Returns the server's status.
    pub async fn inspect(&self) -> Result<RedisServerInfo, StoreDownReason> {
        Ok(RedisServerInfo::read(
            &self.run_command::<String>(&["INFO"]).await?,
        ))
    }

    /// Returns the server's status, and tests whether it would accept a write.
    pub async fn test_write(&self) -> Result<RedisServerInfo, StoreDownReason> {
        let mut seen = self.inspect().await?;
        if seen.partial || seen.hands_over {
            return Ok(seen); // A hand-over blocks writes.
        }

        // A replica rejects all writes, but it also rejects `PING` while its disk fails.
        let words: &[&str] = if seen.leads { &EMPTY_WRITE } else { &["PING"] };
        match self.rejection(words).await?.as_deref() {
            Some("MISCONF") => seen.disk_fails = true,
            Some("OOM") => seen.out_of_memory = true,
            // The node corrects the role and the required replicas, and an ACL may forbid just this
            // key.
            _ => {}
        }

        Ok(seen)
    }

    /// Sends a command without an effect, and returns why it has failed. A server whose ACL forbids
    /// just this key works.
    pub async fn test_command(&self, is_write: bool) -> Result<(), String> {
        let words: &[&str] = if is_write {
            &EMPTY_WRITE
        } else {
            &["EXISTS", "twinsite:probe"]
        };

        match self.rejection(words).await {
            Ok(Some(code)) if code != "NOPERM" => Err(format!("the reply is `{code}`")),
            Ok(_) => Ok(()),
            Err(why) => Err(why.to_string()),
        }
    }

    /// Like [`Self::test_write`], and also repairs the append-only file after a disk fault.
    pub async fn examine(&self) -> Result<RedisServerInfo, StoreDownReason> {
        let mut seen = self.test_write().await?;

        let mut repair = self.repair.lock().await;
        let is_due = repair.observe(&seen, Instant::now());
        if is_due && self.rejection(&["BGREWRITEAOF"]).await?.is_none() {
            repair.record_rewrite();
        }
        seen.file_damaged = repair.is_pending();
        Ok(seen)
    }

    /// Runs a command, and returns the error code if the server rejects it.
    async fn rejection(&self, words: &[&str]) -> Result<Option<String>, StoreDownReason> {
        let answer = self.send::<()>(words).await?;
        let Err(error) = answer else { return Ok(None) };
        if let Some(code) = error.code() {
            return Ok(Some(code.to_owned()));
        }
        *self.live.lock().await = None;
        Err(reason(&error))
    }

    /// Promotes the server to primary. With `paired`, writes require a replica.
    pub async fn lead(&self, paired: bool) -> Result<(), StoreDownReason> {
        self.ping_replicas().await?;
        self.set("min-replicas-max-lag", &LAG_MAX.to_string())
            .await?;
        self.set("min-replicas-to-write", if paired { "1" } else { "0" })
            .await?;
        self.abort_hand_over().await?;
        self.run_command(&["REPLICAOF", "NO", "ONE"]).await
    }

    /// Makes a primary ping its replicas every second. Their silence then shows a lost link.
    async fn ping_replicas(&self) -> Result<(), StoreDownReason> {
        self.set("repl-ping-replica-period", "1").await
    }

    /// Makes the server a replica of `other`. Data that `other` lacks is lost.
    pub async fn follow(&self, other: SocketAddr) -> Result<(), StoreDownReason> {
        self.configure_replication(other).await?;
        self.set("min-replicas-to-write", "0").await?;
        self.abort_hand_over().await?;
        self.run_command(&[
            "REPLICAOF",
            &other.ip().to_string(),
            &other.port().to_string(),
        ])
        .await
    }

    /// Makes a replica acknowledge its offset now. A hand-over would otherwise wait up to a second
    /// for that.
    pub async fn request_acknowledgement(self) {
        // Redis sends no reply to this command, so the connection cannot be used again.
        let _timed_out = self.run_command::<()>(&["REPLCONF", "GETACK", "*"]).await;
    }

    /// Swaps roles with the replica as soon as the replica has caught up.
    pub async fn hand_over(&self, other: SocketAddr) -> Result<(), StoreDownReason> {
        self.configure_replication(other).await?;
        let host = other.ip().to_string();
        let port = other.port().to_string();
        let timeout_ms = HAND_OVER_TIMEOUT.to_string();
        self.run_command(&["FAILOVER", "TO", &host, &port, "TIMEOUT", &timeout_ms])
            .await
    }

    /// Aborts a hand-over in progress. With an unresponsive target, the hand-over would otherwise
    /// last for `repl-timeout`, a minute.
    async fn abort_hand_over(&self) -> Result<(), StoreDownReason> {
        if self.inspect().await?.hands_over {
            self.run_command(&["FAILOVER", "ABORT"]).await
        } else {
            Ok(())
        }
    }

    /// Configures the server for replication. All servers of a cluster share the same credentials.
    async fn configure_replication(&self, other: SocketAddr) -> Result<(), StoreDownReason> {
        // A hand-over promotes a replica without a command of its own node.
        self.ping_replicas().await?;

        // In a hand-over, the primary finds its replica by the address at which it reaches it.
        self.set("replica-announce-ip", &self.announced.ip().to_string())
            .await?;
        self.set("replica-announce-port", &self.announced.port().to_string())
            .await?;

        // The primary's firewall admits only the address in the specification. With transit, the other
        // end is this host's node. Redis 6 lacks the setting, and connects from the first address of
        // its `bind`.
        let is_through_node = other.ip().is_loopback() && !self.at.ip().is_loopback();
        let source = if is_through_node { other } else { self.at };
        let source = source.ip().to_string();
        self.rejection(&["CONFIG", "SET", "bind-source-addr", &source])
            .await?;

        // A replica with a full disk would exit, and lose the only other copy. Redis 6 lacks the
        // setting.
        self.rejection(&["CONFIG", "SET", "replica-ignore-disk-write-errors", "yes"])
            .await?;

        let (username, password) = self.server.read_credentials().await?;
        if let Some(password) = password {
            self.set("masterauth", &password).await?;
            self.set("masteruser", username.as_deref().unwrap_or_default())
                .await?;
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
        let info = "# Server\r\n\
             run_id:00000000000000ffaaaaaaaaaaaaaaaaaaaaaaaa\r\n\
             loading:0\r\n\
             # Replication\r\n\
             role:master\r\n\
             connected_slaves:3\r\n\
             min_slaves_good_slaves:1\r\n\
             slave0:ip=10.0.0.3,port=6380,state=online,offset=14,lag=0\r\n\
             slave1:ip=10.0.0.4,port=6380,state=online,offset=14,lag=9\r\n\
             slave2:ip=10.0.0.5,port=6380,state=online,offset=0,lag=0\r\n\
             master_repl_offset:28\r\n\
             # Keyspace\r\n\
             db0:keys=5,expires=5,avg_ttl=1\r\n\
             db3:keys=2,expires=0,avg_ttl=0\r\n";

        let expected = RedisServerInfo {
            incarnation: 255,
            leads: true,
            replicas: 1,
            acknowledged: 14,
            offset: 28,
            keys: 7,
            paired: true,
            ..RedisServerInfo::default()
        };
        assert_eq!(RedisServerInfo::read(info), expected);
    }

    #[test]
    fn parses_memory_persistence_and_version() {
        let info = "redis_version:7.2.4\nvalkey_version:8.1.3\nused_memory:1000\nmaxmemory:800\n\
            mem_not_counted_for_evict:280\naof_enabled:1\naof_last_write_status:err\n\
            master_replid:00000000000000feaaaaaaaaaaaaaaaaaaaaaaaa\n";
        let expected = RedisServerInfo {
            version: "Valkey 8.1".to_owned(),
            memory_percent: 90,
            persistent: true,
            has_file: true,
            write_failed: true,
            disk_fails: true,
            history: 254,
            ..RedisServerInfo::default()
        };
        assert_eq!(RedisServerInfo::read(info), expected);

        let fails = |role| {
            RedisServerInfo::read(&format!(
                "aof_enabled:1\naof_last_bgrewrite_status:err\nrole:{role}"
            ))
            .disk_fails
        };
        assert!(fails("slave") && !fails("master"));
    }

    #[test]
    fn only_different_release_series_cause_a_warning() {
        let warning = |other| {
            let version =
                |number| RedisServerInfo::read(&format!("redis_version:{number}")).version;
            version_warning([
                ("gra-1", &*version("7.0.15")),
                ("old", ""),
                ("sbg-1", &*version(other)),
            ])
        };
        assert_eq!(warning("7.0.11"), None);
        assert!(
            warning("8.8.0")
                .unwrap()
                .starts_with("gra-1 has Redis 7.0 and sbg-1 has Redis 8.8;")
        );
    }

    #[test]
    fn parses_the_info_of_a_replica() {
        let info = "role:slave\r\n\
             master_host:10.0.0.1\r\n\
             master_port:6380\r\n\
             master_link_status:up\r\n\
             master_last_io_seconds_ago:-1\r\n\
             master_link_down_since_seconds:4\r\n\
             master_sync_in_progress:1\r\n\
             slave_read_repl_offset:30\r\n\
             slave_repl_offset:28\r\n\
             master_repl_offset:30\r\n";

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
