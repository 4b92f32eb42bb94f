//! Simulated servers of the managed Redis: their data, replication and process faults. Replication
//! is asynchronous, as in Redis.

use crate::clock::{TrueTime, nanos};
use crate::cluster::world::net::Net;
use crate::runtime::{Executor, MachineId, ProcessId, SimRuntime, spawn};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use twinsite_cluster_tasks::{
    PermitIssuer, RedisControl, RedisEndpointStatus, RedisObservation, RedisPosition,
    RedisRoleChange,
};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::report::{REDIS_SILENCE_MAX, RedisAccessFailure, RedisCondition};
use twinsite_controller::{RedisRole, RedisServerView};
use twinsite_model::{BarrierStall, NodeId, RedisIncarnation, Revision};

const MS: TrueTime = 1_000_000;
/// Number of bytes that one write adds to the replication offset.
const WRITE_BYTES: u64 = 100;
/// A replica that is silent for longer does not count (`min-replicas-max-lag`).
const LAG_COUNTS: TrueTime = 3_000 * MS;
/// Maximum age of the writes that a power loss destroys (`appendfsync everysec`).
const UNSYNCED_MAX: TrueTime = 1_000 * MS;
/// Maximum duration of a full resync.
const SYNC_MAX: TrueTime = 300 * MS;
/// Time that a primary waits for its replica to catch up before it aborts a hand-over.
const HAND_OVER_TIMEOUT: TrueTime = 2_000 * MS;
/// Retransmission interval, and maximum number of attempts.
const SENT_AGAIN_AFTER: Duration = Duration::from_millis(200);
const SENT_AGAIN_MAX: u32 = 15;
/// An endpoint waits when no server has responded for this long.
const RESPONSE_TIMEOUT: TrueTime = 1_000 * MS;
/// Duration of a durable write of a node.
const DISK_WRITE_TIME: Duration = Duration::from_millis(20);
/// A lagging replica receives the writes of one second in this many seconds.
const LAG_FACTOR: TrueTime = 8;

/// The faults of a running server. They outlast its restarts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ServerFaults {
    pub(crate) disk_full: bool,
    /// Whether the disk fails only while the server is a primary.
    pub(crate) fails_as_primary: bool,
    pub(crate) memory_full: bool,
    /// The node of another host, whose packets to this server are dropped.
    pub(crate) unreached_from: Option<NodeId>,
    /// Time since which the replication stream to this server has been slower than the writes.
    pub(crate) lags_since: Option<TrueTime>,
    /// Whether the server's own connections to its primary fail. Its host still reaches that
    /// primary.
    pub(crate) cannot_sync: bool,
}

/// A write's number, and the time at which the first server applied it.
pub(crate) type TimedWrite = (u64, TrueTime);

/// The observable state of a server.
pub(crate) struct Server {
    /// The node on the same host.
    pub(crate) node: NodeId,
    machine: MachineId,
    process: Option<ProcessId>,
    incarnation: RedisIncarnation,
    leads: bool,
    follows: Option<SocketAddr>,
    linked: bool,
    /// Whether a full resync is in progress.
    partial: bool,
    /// Whether writes require a replica.
    paired: bool,
    /// Target of the hand-over in progress. The server then accepts neither writes nor role
    /// changes.
    hands_over: Option<SocketAddr>,
    /// All of the server's writes, in order.
    has: Vec<TimedWrite>,
    offset: u64,
    /// The replication ID. Every promotion begins a new history.
    history: u64,
    pub(crate) faults: ServerFaults,
    /// Number of writes on the disk, once a write to it has failed.
    saved: Option<usize>,
    /// Time of the last contact with its primary.
    heard: Option<TrueTime>,
    /// Time and offset of each replica's last acknowledgement.
    replicas: BTreeMap<SocketAddr, (TrueTime, u64)>,
}

impl Server {
    fn new(node: NodeId, machine: MachineId) -> Self {
        Self {
            node,
            machine,
            process: None,
            incarnation: RedisIncarnation(0),
            leads: false,
            follows: None,
            linked: false,
            partial: false,
            paired: false,
            hands_over: None,
            has: Vec::new(),
            offset: 0,
            history: 0,
            faults: ServerFaults::default(),
            saved: None,
            heard: None,
            replicas: BTreeMap::new(),
        }
    }

    pub(crate) fn is_running(&self, incarnation: RedisIncarnation) -> bool {
        self.incarnation == incarnation && self.process.is_some()
    }

    pub(crate) const fn incarnation(&self) -> RedisIncarnation {
        self.incarnation
    }

    /// Deletes the files of a stopped server.
    pub(crate) fn delete_files(&mut self) {
        self.has.clear();
    }

    /// Whether the server has no data, in memory or on its disk.
    pub(crate) fn is_empty(&self) -> bool {
        self.has.is_empty()
    }

    /// Ends all faults. The server then saves the writes that it has in memory.
    pub(crate) fn repair(&mut self) {
        self.faults = ServerFaults::default();
        self.saved = None;
    }

    /// Returns the offsets of the replicas that count. As in Redis, only the time of the
    /// acknowledgement matters.
    fn good_replicas(&self) -> impl Iterator<Item = u64> {
        let now = Executor::now();
        self.replicas
            .values()
            .filter(move |(heard, _)| now - heard < LAG_COUNTS)
            .map(|(_, offset)| *offset)
    }

    fn disk_fails(&self) -> bool {
        self.saved.is_some() || self.faults.fails_as_primary && self.leads
    }

    /// Replaces the writes from index `begin` on. A full disk is noticed only now, and keeps none
    /// of the new ones.
    fn append(&mut self, begin: usize, writes: &[TimedWrite]) {
        if self.faults.disk_full && (begin < self.has.len() || !writes.is_empty()) {
            self.saved = Some(self.saved.map_or(begin, |saved| saved.min(begin)));
        }
        self.has.truncate(begin);
        self.has.extend(writes);
    }

    fn promote(&mut self) {
        if !std::mem::replace(&mut self.leads, true) {
            self.history = Executor::number();
        }
        self.follows = None;
    }

    /// Applies a write, and returns the time and the incarnation.
    pub(crate) fn write(&mut self, write: u64) -> Option<(TrueTime, RedisIncarnation)> {
        let lacks_replica = self.paired && self.good_replicas().next().is_none();
        let is_full = self.disk_fails() || self.faults.memory_full;
        let refuses = !self.leads || self.hands_over.is_some() || lacks_replica || is_full;
        (!refuses).then(|| {
            let now = Executor::now();
            self.append(self.has.len(), &[(write, now)]);
            self.offset += WRITE_BYTES;
            (now, self.incarnation)
        })
    }

    /// Whether the server has a write. The newest writes are found first.
    pub(crate) fn has_write(&self, (write, written): TimedWrite) -> bool {
        let mut since = self.has.iter().rev().take_while(|(_, at)| *at >= written);
        since.any(|(other, _)| *other == write)
    }

    /// Returns those of `writes` that the server lacks.
    pub(crate) fn lacks(&self, writes: &BTreeMap<u64, TrueTime>) -> BTreeMap<u64, TrueTime> {
        let mut missing = writes.clone();
        for (write, _) in &self.has {
            missing.remove(write);
        }
        missing
    }

    fn status(&mut self) -> Option<RedisObservation> {
        let part = if self.leads {
            RedisRole::Primary {
                replicas: u32::try_from(self.good_replicas().count()).unwrap_or(u32::MAX),
            }
        } else {
            RedisRole::Replica {
                linked: self.linked,
            }
        };

        // Redis reports whole seconds.
        let silence = |heard| Duration::from_secs((Executor::now() - heard) / (1_000 * MS) + 1);
        let server = RedisServerView {
            incarnation: self.incarnation,
            part,
            offset: self.offset,
            keys: self.has.len() as u64,
            age: Duration::ZERO,
            silence: if self.leads {
                None
            } else {
                self.heard.map(silence)
            },
            condition: RedisCondition::default(),
        };

        (!self.partial).then_some(RedisObservation {
            server,
            follows: self.follows,
            paired: self.paired,
            history: self.history,
            acknowledged: self.good_replicas().max().unwrap_or(0),
            persistent: true,
            disk_fails: self.disk_fails(),
            file_damaged: false,
            memory_percent: if self.faults.memory_full { 100 } else { 0 },
            out_of_memory: self.faults.memory_full && self.leads,
        })
    }

    /// Returns the writes after `last` if the replica's history matches, and all writes otherwise.
    fn writes_after(&self, last: Option<TimedWrite>, known: usize) -> (usize, Vec<TimedWrite>) {
        let is_ours = known
            .checked_sub(1)
            .and_then(|place| self.has.get(place).copied())
            == last;
        let from = if is_ours { known } else { 0 };
        (from, self.has.get(from..).unwrap_or_default().to_vec())
    }
}

/// All servers, by address. Clones share them.
#[derive(Clone)]
pub(crate) struct Servers {
    known: Arc<Mutex<BTreeMap<SocketAddr, Server>>>,
    /// The exit time of each past incarnation.
    ended: Arc<Mutex<BTreeMap<RedisIncarnation, TrueTime>>>,
    /// Time of the last response of any server to the endpoint of each node.
    responses: Arc<Mutex<BTreeMap<NodeId, TrueTime>>>,
    /// The last report of each node's endpoint about its barrier.
    stalls: Arc<Mutex<BTreeMap<NodeId, BarrierStall>>>,
    /// The period in which each node has gone alone, as its disk has it.
    alone: Arc<Mutex<BTreeMap<NodeId, Revision>>>,
    net: Net,
    /// Maximum replication lag.
    lag_max: TrueTime,
}

impl Servers {
    pub(crate) fn new(net: Net, lag_max: Duration) -> Self {
        Self {
            known: Arc::default(),
            ended: Arc::default(),
            responses: Arc::default(),
            stalls: Arc::default(),
            alone: Arc::default(),
            net,
            lag_max: nanos(lag_max),
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Server>> {
        self.known.lock()
    }

    /// Records that a server responded to the endpoint of a node.
    pub(crate) fn record_response(&self, node: NodeId) {
        self.responses.lock().insert(node, Executor::now());
    }

    pub(crate) fn record_stall(&self, node: NodeId, stall: BarrierStall) {
        self.stalls.lock().insert(node, stall);
    }

    /// Returns the running servers that have a write.
    pub(crate) fn running_with(&self, write: TimedWrite) -> Vec<RedisIncarnation> {
        let known = self.known();
        let has_it = |server: &&Server| server.process.is_some() && server.has_write(write);
        known
            .values()
            .filter(has_it)
            .map(|it| it.incarnation)
            .collect()
    }

    /// Accesses a server directly, bypassing the simulated network.
    pub(crate) fn with<T>(&self, at: SocketAddr, work: impl FnOnce(&mut Server) -> T) -> Option<T> {
        self.known().get_mut(&at).map(work)
    }

    /// Returns the times of those `writes` that some server has, running or not.
    pub(crate) fn surviving(&self, writes: &BTreeMap<u64, TrueTime>) -> Vec<TrueTime> {
        let gone = self
            .known()
            .values()
            .fold(writes.clone(), |rest, server| server.lacks(&rest));
        writes
            .iter()
            .filter(|(write, _)| !gone.contains_key(write))
            .map(|(_, written)| *written)
            .collect()
    }

    /// Adds an empty server on a node's host.
    pub(crate) fn add(&self, at: SocketAddr, node: NodeId, machine: MachineId) {
        let mut known = self.known();
        let incarnation = known
            .get(&at)
            .map_or(RedisIncarnation(0), |former| former.incarnation);
        known.insert(
            at,
            Server {
                incarnation,
                ..Server::new(node, machine)
            },
        );
    }

    /// Starts a stopped server as an unlinked replica, with the data on its disk.
    pub(crate) fn start(&self, at: SocketAddr) {
        let process = self.with(at, |server| {
            if server.process.is_some() {
                return None;
            }

            let incarnation = RedisIncarnation(Executor::number());
            let has = std::mem::take(&mut server.has);
            let process = Executor::add_process(server.machine);
            let faults = server.faults;
            *server = Server {
                incarnation,
                has,
                faults,
                process: Some(process),
                ..Server::new(server.node, server.machine)
            };
            Some(process)
        });

        if let Some(process) = process.flatten() {
            drop(spawn(
                process,
                self.clone().replicate(at, Executor::random()),
            ));
        }
    }

    /// Kills a server. A power loss also destroys the most recent writes.
    pub(crate) fn kill(&self, at: SocketAddr, loses_power: bool) {
        let process = self.with(at, |server| {
            if let Some(saved) = server.saved.take() {
                server.has.truncate(saved);
            }
            if loses_power {
                let synced = Executor::now().saturating_sub(UNSYNCED_MAX);
                server.has.retain(|(_, written)| *written < synced);
            }
            Some((server.process.take()?, server.incarnation))
        });
        let Some((process, incarnation)) = process.flatten() else {
            return;
        };
        Executor::kill(process);
        self.ended.lock().insert(incarnation, Executor::now());
    }

    /// Returns the exit time of an incarnation, if it has exited.
    pub(crate) fn ended(&self, incarnation: RedisIncarnation) -> Option<TrueTime> {
        self.ended.lock().get(&incarnation).copied()
    }

    /// Freezes or resumes a server.
    pub(crate) fn freeze(&self, at: SocketAddr, frozen: bool) {
        if let Some(process) = self.with(at, |server| server.process).flatten() {
            Executor::freeze(process, frozen);
        }
    }

    /// Runs a command on a reachable, running server, with TCP semantics. Lost messages are
    /// retransmitted even after the caller has timed out, and never reach a later incarnation.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        from: NodeId,
        at: SocketAddr,
        what: impl FnOnce(&mut Server) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let servers = self.clone();
        drop(spawn(ProcessId::WORLD, async move {
            let (to, incarnation, process) = servers.with(at, |server| {
                (server.node, server.incarnation, server.process)
            })?;
            servers.travel(from, to, at).await?;

            let serving = servers.clone();
            let answer = spawn(process?, async move {
                serving
                    .with(at, |server| {
                        (server.incarnation == incarnation).then(|| what(server))
                    })
                    .flatten()
            });
            let answer = answer.await.ok().flatten()?;
            servers.travel(to, from, at).await?;
            sender.send(answer).ok()
        }));
        receiver.await.ok()
    }

    /// Carries a message to or from the server at `at`.
    async fn travel(&self, from: NodeId, to: NodeId, at: SocketAddr) -> Option<()> {
        for _ in 0..SENT_AGAIN_MAX {
            if from == to {
                return Some(()); // over the loopback interface
            }

            let unreached = self.with(at, |server| {
                server
                    .faults
                    .unreached_from
                    .filter(|host| *host != server.node)
            });
            let is_dropped = unreached
                .flatten()
                .is_some_and(|host| host == from || host == to);
            if !is_dropped && let Some(way) = self.net.draw_delay(from, to) {
                SimRuntime::sleep(way).await;
                return Some(());
            }
            SimRuntime::sleep(SENT_AGAIN_AFTER).await;
        }
        None
    }

    /// The replication loop: copies data from the server that this one follows.
    async fn replicate(self, at: SocketAddr, mut random: fastrand::Rng) {
        loop {
            SimRuntime::sleep(Duration::from_nanos(random.u64(MS..=self.lag_max))).await;
            let following = self.with(at, |server| {
                if server.faults.cannot_sync {
                    server.linked = false;
                    return None;
                }

                if server.leads || server.hands_over.is_some() {
                    return None;
                }

                let from = server.follows?;
                Some((
                    from,
                    server.node,
                    server.has.last().copied(),
                    server.has.len(),
                    (server.history, server.offset),
                ))
            });
            let Some((from, me, last, known, (followed, applied))) = following.flatten() else {
                continue;
            };

            let copy = self.ask(me, from, move |other| {
                // A replica that has lost its own primary serves no data.
                (other.leads || other.linked).then(|| {
                    let acknowledged = if followed == other.history {
                        applied
                    } else {
                        0
                    };
                    other.replicas.insert(at, (Executor::now(), acknowledged));
                    (other.writes_after(last, known), other.history, other.offset)
                })
            });
            let Some(Some(((begin, mut copied), history, mut offset))) = copy.await else {
                self.with(at, |server| server.linked = false);
                continue;
            };

            let follows_on = |server: &Server| !server.leads && server.follows == Some(from);
            if begin == 0 && known > 0 {
                self.with(at, |server| server.partial = follows_on(server));
                SimRuntime::sleep(Duration::from_nanos(random.u64(MS..=SYNC_MAX))).await;
            }

            self.with(at, |server| {
                server.partial = false;
                if follows_on(server) {
                    if (followed, known) == (history, begin)
                        && let Some(since) = server.faults.lags_since
                    {
                        // The link looks healthy, but the newer writes are still in the stream.
                        let arrived = since + (Executor::now() - since) / LAG_FACTOR;
                        copied.truncate(copied.partition_point(|(_, written)| *written <= arrived));
                        offset = applied + WRITE_BYTES * copied.len() as u64;
                    }

                    server.append(begin, &copied);
                    server.history = history;
                    server.offset = offset;
                    server.linked = true;
                    server.heard = Some(Executor::now());
                }
            });
        }
    }

    /// Models `FAILOVER TO`: waits until the replica has caught up, becomes its replica, and then
    /// promotes it.
    async fn hand_over(self, at: SocketAddr, to: SocketAddr) {
        let limit = Executor::now() + HAND_OVER_TIMEOUT;
        let began = self.with(at, |server| {
            let may = server.leads && server.hands_over.is_none();
            if may {
                server.hands_over = Some(to);
            }
            (may, server.node, server.has.len())
        });
        let Some((true, me, all)) = began else { return };

        let is_ready = loop {
            let ready = self.ask(me, to, move |other| {
                other.follows == Some(at) && other.has.len() == all
            });
            if ready.await == Some(true) {
                break true;
            }
            if Executor::now() > limit {
                break false;
            }
            SimRuntime::sleep(Duration::from_millis(10)).await;
        };

        let goes_on = |server: &Server| server.hands_over == Some(to);
        let became = self.with(at, |server| {
            if !goes_on(server) {
                return false; // the hand-over was aborted
            }
            if is_ready {
                server.leads = false;
                server.follows = Some(to);
                server.linked = false;
            } else {
                server.hands_over = None;
            }
            is_ready
        });
        if became != Some(true) {
            return;
        }

        // The server retries until it gets a response, and is blocked meanwhile.
        while self.with(at, |server| goes_on(server)) == Some(true) {
            let leads = self.ask(me, to, move |other| {
                let is_meant = other.follows == Some(at);
                if is_meant {
                    other.promote();
                }
                is_meant || other.leads
            });

            match leads.await {
                Some(true) => {
                    self.with(at, |server| server.hands_over = None);
                    return;
                }
                Some(false) => {
                    // The target refused, so this server is primary again.
                    self.with(at, |server| {
                        server.leads = true;
                        server.follows = None;
                        server.hands_over = None;
                    });
                    return;
                }
                None => SimRuntime::sleep(SENT_AGAIN_AFTER).await,
            }
        }
    }
}

/// A node's control connection to its local server.
pub(crate) struct LocalRedisControl {
    pub(crate) servers: Servers,
    pub(crate) node: NodeId,
}

impl RedisControl for LocalRedisControl {
    async fn inspect(&self, at: SocketAddr) -> Option<RedisObservation> {
        let status = self.servers.ask(self.node, at, Server::status);
        SimRuntime::timeout(REDIS_SILENCE_MAX, status)
            .await
            .ok()??
    }

    async fn probe(&self, at: SocketAddr) -> Result<RedisPosition, RedisAccessFailure> {
        let position = |server: &mut Server| RedisPosition {
            incarnation: server.incarnation,
            leads: server.leads,
            history: server.history,
            offset: server.offset,
        };
        self.servers
            .ask(self.node, at, position)
            .await
            .ok_or(RedisAccessFailure::Connection)
    }

    fn endpoint(&self) -> RedisEndpointStatus {
        let responses = self.servers.responses.lock();
        if responses
            .get(&self.node)
            .is_some_and(|at| Executor::now() - at < RESPONSE_TIMEOUT)
        {
            RedisEndpointStatus::Connected
        } else {
            RedisEndpointStatus::Waiting
        }
    }

    fn supports_barrier(&self) -> bool {
        true
    }

    fn stall(&self) -> BarrierStall {
        let stalls = self.servers.stalls.lock();
        stalls.get(&self.node).cloned().unwrap_or_default()
    }

    async fn record_going_alone(&self, period: Revision) -> bool {
        SimRuntime::sleep(DISK_WRITE_TIME).await;
        self.servers.alone.lock().insert(self.node, period);
        true
    }

    async fn has_gone_alone(&self, period: Revision) -> bool {
        self.servers.alone.lock().get(&self.node) == Some(&period)
    }

    async fn change_role(&self, at: SocketAddr, order: RedisRoleChange) {
        if let RedisRoleChange::HandOver(to) = order {
            let process = self.servers.with(at, |server| server.process).flatten();
            if let Some(process) = process {
                drop(spawn(process, self.servers.clone().hand_over(at, to)));
            }
            return;
        }

        let change = move |server: &mut Server| {
            // A role change first aborts any hand-over in progress.
            server.hands_over = None;
            server.linked = false;
            server.heard = None;
            if matches!(order, RedisRoleChange::Lead { .. }) {
                server.promote();
            }
            (server.leads, server.follows, server.paired) = match order {
                RedisRoleChange::Follow(other) => (false, Some(other), false),
                RedisRoleChange::Lead { paired } => (true, None, paired),
                RedisRoleChange::HandOver(_) => unreachable!("handled above"),
            };
        };
        self.servers.ask(self.node, at, change).await;
    }
}

/// The managed Redis resources of a node's host.
#[derive(Clone)]
pub(crate) struct HostRedis {
    pub(crate) servers: Servers,
    /// The channel on which the host's endpoint receives permits.
    pub(crate) line: watch::Sender<Option<PermitIssuer>>,
}
