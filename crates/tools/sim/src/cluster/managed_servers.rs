//! Simulated servers of the managed Redis: their data, replication and process faults. Replication is
//! asynchronous, as in Redis.

use super::net::Net;
use crate::clock::{TrueTime, nanos};
use crate::runtime::{Executor, MachineId, ProcessId, SimRuntime, spawn};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use twinsite_agents::{PermitIssuer, RedisControl, RedisObservation, RedisRoleChange};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::{RedisRole, RedisServerView};
use twinsite_model::{NodeId, RedisIncarnation};

const MS: TrueTime = 1_000_000;
/// Number of bytes that one write adds to the replication offset.
pub(super) const WRITE_BYTES: u64 = 100;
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

/// A write's number, and the time at which the first server applied it.
pub(super) type TimedWrite = (u64, TrueTime);

/// The observable state of a server.
pub(super) struct Server {
    /// The node on the same host.
    pub(super) node: NodeId,
    machine: MachineId,
    process: Option<ProcessId>,
    life: RedisIncarnation,
    leads: bool,
    follows: Option<SocketAddr>,
    linked: bool,
    /// Whether a full resync is in progress.
    partial: bool,
    /// Whether writes require a replica.
    paired: bool,
    /// Target of the hand-over in progress. The server then accepts neither writes nor role changes.
    hands_over: Option<SocketAddr>,
    /// All of the server's writes, in order.
    has: Vec<TimedWrite>,
    offset: u64,
    /// Time of the last contact with its primary.
    heard: Option<TrueTime>,
    /// Time of each replica's last acknowledgement.
    replicas: BTreeMap<SocketAddr, TrueTime>,
}

impl Server {
    fn new(node: NodeId, machine: MachineId) -> Self {
        Self {
            node,
            machine,
            process: None,
            life: RedisIncarnation(0),
            leads: false,
            follows: None,
            linked: false,
            partial: false,
            paired: false,
            hands_over: None,
            has: Vec::new(),
            offset: 0,
            heard: None,
            replicas: BTreeMap::new(),
        }
    }

    /// Whether this incarnation is still running.
    pub(super) fn is_running(&self, life: RedisIncarnation) -> bool {
        self.life == life && self.process.is_some()
    }

    fn good_replicas(&self) -> usize {
        let now = Executor::now();
        self.replicas.values().filter(|heard| now - **heard < LAG_COUNTS).count()
    }

    /// Applies a write, and returns the time and the incarnation.
    pub(super) fn write(&mut self, write: u64) -> Option<(TrueTime, RedisIncarnation)> {
        let refuses = !self.leads || self.hands_over.is_some() || self.paired && self.good_replicas() == 0;
        (!refuses).then(|| {
            let now = Executor::now();
            self.has.push((write, now));
            self.offset += WRITE_BYTES;
            (now, self.life)
        })
    }

    /// Returns those of `writes` that the server lacks.
    pub(super) fn lacks(&self, writes: &BTreeMap<u64, TrueTime>) -> BTreeMap<u64, TrueTime> {
        let mut missing = writes.clone();
        for (write, _) in &self.has {
            missing.remove(write);
        }
        missing
    }

    fn status(&mut self) -> Option<RedisObservation> {
        let part = if self.leads {
            RedisRole::Primary { replicas: u32::try_from(self.good_replicas()).unwrap_or(u32::MAX) }
        } else {
            RedisRole::Replica { linked: self.linked }
        };
        // Redis reports whole seconds.
        let silence = |heard| Duration::from_secs((Executor::now() - heard) / (1_000 * MS) + 1);
        let server = RedisServerView {
            life: self.life,
            part,
            offset: self.offset,
            keys: self.has.len() as u64,
            age: Duration::ZERO,
            silence: self.heard.filter(|_| !self.leads).map(silence),
        };
        (!self.partial).then_some(RedisObservation { server, follows: self.follows, paired: self.paired })
    }

    /// Returns the writes after `last` if the replica's history matches, and all writes otherwise.
    fn history(&self, last: Option<TimedWrite>, known: usize) -> (usize, Vec<TimedWrite>) {
        let is_ours = known.checked_sub(1).and_then(|place| self.has.get(place).copied()) == last;
        let from = if is_ours { known } else { 0 };
        (from, self.has.get(from..).unwrap_or_default().to_vec())
    }
}

/// All servers, by address. Clones share them.
#[derive(Clone)]
pub(super) struct Servers {
    known: Arc<Mutex<BTreeMap<SocketAddr, Server>>>,
    /// The exit time of each past incarnation.
    ended: Arc<Mutex<BTreeMap<RedisIncarnation, TrueTime>>>,
    net: Net,
    /// Maximum replication lag.
    lag_max: TrueTime,
}

impl Servers {
    pub(super) fn new(net: Net, lag_max: Duration) -> Self {
        Self { known: Arc::default(), ended: Arc::default(), net, lag_max: nanos(lag_max) }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Server>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Accesses a server directly, bypassing the simulated network.
    pub(super) fn with<T>(&self, at: SocketAddr, work: impl FnOnce(&mut Server) -> T) -> Option<T> {
        self.known().get_mut(&at).map(work)
    }

    /// Adds an empty server on a node's host.
    pub(super) fn add(&self, at: SocketAddr, node: NodeId, machine: MachineId) {
        let mut known = self.known();
        let life = known.get(&at).map_or(RedisIncarnation(0), |former| former.life);
        known.insert(at, Server { life, ..Server::new(node, machine) });
    }

    /// Starts a stopped server as an unlinked replica, with the data on its disk.
    pub(super) fn start(&self, at: SocketAddr) {
        let process = self.with(at, |server| {
            if server.process.is_some() {
                return None;
            }
            let life = RedisIncarnation(Executor::number());
            let has = std::mem::take(&mut server.has);
            let process = Executor::add_process(server.machine);
            *server =
                Server { life, has, process: Some(process), ..Server::new(server.node, server.machine) };
            Some(process)
        });
        if let Some(process) = process.flatten() {
            drop(spawn(process, self.clone().replicate(at, Executor::random())));
        }
    }

    /// Kills a server. A power loss also destroys the most recent writes.
    pub(super) fn kill(&self, at: SocketAddr, loses_power: bool) {
        let process = self.with(at, |server| {
            if loses_power {
                let synced = Executor::now().saturating_sub(UNSYNCED_MAX);
                server.has.retain(|(_, written)| *written < synced);
            }
            Some((server.process.take()?, server.life))
        });
        let Some((process, life)) = process.flatten() else { return };
        Executor::kill(process);
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).insert(life, Executor::now());
    }

    /// Returns the exit time of an incarnation, if it has exited.
    pub(super) fn ended(&self, life: RedisIncarnation) -> Option<TrueTime> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).get(&life).copied()
    }

    /// Freezes or resumes a server.
    pub(super) fn freeze(&self, at: SocketAddr, frozen: bool) {
        if let Some(process) = self.with(at, |server| server.process).flatten() {
            Executor::freeze(process, frozen);
        }
    }

    /// Runs a command on a reachable, running server, with TCP semantics. Lost messages are retransmitted
    /// even after the caller has timed out, and never reach a later incarnation.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        from: NodeId,
        at: SocketAddr,
        what: impl FnOnce(&mut Server) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let servers = self.clone();
        drop(spawn(ProcessId::WORLD, async move {
            let (to, life, process) =
                servers.with(at, |server| (server.node, server.life, server.process))?;
            servers.travel(from, to).await?;
            let serving = servers.clone();
            let answer = spawn(process?, async move {
                serving.with(at, |server| (server.life == life).then(|| what(server))).flatten()
            });
            let answer = answer.await.ok().flatten()?;
            servers.travel(to, from).await?;
            sender.send(answer).ok()
        }));
        receiver.await.ok()
    }

    async fn travel(&self, from: NodeId, to: NodeId) -> Option<()> {
        for _ in 0..SENT_AGAIN_MAX {
            if from == to {
                return Some(()); // over the loopback interface
            }
            if let Some(way) = self.net.draw_delay(from, to) {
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
                let from = server.follows.filter(|_| !server.leads && server.hands_over.is_none())?;
                Some((from, server.node, server.has.last().copied(), server.has.len()))
            });
            let Some((from, me, last, known)) = following.flatten() else { continue };
            let copy = self.ask(me, from, move |other| {
                // A replica that has lost its own primary serves no data.
                (other.leads || other.linked).then(|| {
                    other.replicas.insert(at, Executor::now());
                    (other.history(last, known), other.offset)
                })
            });
            let Some(Some(((begin, copied), offset))) = copy.await else {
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
                    server.has.truncate(begin);
                    server.has.extend(copied);
                    (server.offset, server.linked, server.heard) = (offset, true, Some(Executor::now()));
                }
            });
        }
    }

    /// Models `FAILOVER TO`: waits until the replica has caught up, becomes its replica, and then promotes it.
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
            let ready = self.ask(me, to, move |other| other.follows == Some(at) && other.has.len() == all);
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
                (server.leads, server.follows, server.linked) = (false, Some(to), false);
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
                    (other.leads, other.follows) = (true, None);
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
                        (server.leads, server.follows, server.hands_over) = (true, None, None);
                    });
                    return;
                }
                None => SimRuntime::sleep(SENT_AGAIN_AFTER).await,
            }
        }
    }
}

/// A node's control connection to its local server.
pub(super) struct LocalRedisControl {
    pub(super) servers: Servers,
    pub(super) node: NodeId,
}

impl RedisControl for LocalRedisControl {
    async fn inspect(&self, at: SocketAddr) -> Option<RedisObservation> {
        self.servers.ask(self.node, at, Server::status).await?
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
            (server.linked, server.heard) = (false, None);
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
pub(super) struct HostRedis {
    pub(super) servers: Servers,
    /// The channel on which the host's endpoint receives permits.
    pub(super) line: watch::Sender<Option<PermitIssuer>>,
}
