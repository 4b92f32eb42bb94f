//! Managed Redis servers: what each has, whom it follows, and what becomes of its process. A replica has a write some time after the
//! client has its answer, as with Redis.

use super::net::Net;
use crate::clock::{TrueTime, nanos};
use crate::runtime::{Executor, MachineId, ProcessId, SimRuntime, spawn};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use twinsite_agents::{Order, Permits, RedisControl, Seen};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::{RedisPart, RedisServerView};
use twinsite_model::{NodeId, RedisLife};

const MS: TrueTime = 1_000_000;
/// Bytes of a server's history for a write.
pub(super) const WRITE_BYTES: u64 = 100;
/// A replica that was not heard for longer does not count (`min-replicas-max-lag`).
const LAG_COUNTS: TrueTime = 3_000 * MS;
/// What a disk does not have yet when the power is cut, at most (`appendfsync everysec`).
const UNSYNCED_MAX: TrueTime = 1_000 * MS;
/// How long a replica takes to get everything anew, at most.
const SYNC_MAX: TrueTime = 300 * MS;
/// How long a primary waits for its replica to have everything before it gives up the change.
const HAND_OVER_WITHIN: TrueTime = 2_000 * MS;
/// After how long something that got lost is sent again, and how often.
const SENT_AGAIN_AFTER: Duration = Duration::from_millis(200);
const SENT_AGAIN_MAX: u32 = 15;

/// A write, by its number, and when the first server had it.
pub(super) type Written = (u64, TrueTime);

/// A server, as far as its clients and the others can see.
pub(super) struct Server {
    /// The node beside which it runs.
    pub(super) node: NodeId,
    machine: MachineId,
    process: Option<ProcessId>,
    life: RedisLife,
    leads: bool,
    follows: Option<SocketAddr>,
    linked: bool,
    /// Whether it is getting everything anew.
    partial: bool,
    /// Whether it takes writes only with a replica.
    paired: bool,
    /// Whom it is making primary: it takes no writes, and no other orders.
    hands_over: Option<SocketAddr>,
    /// Everything that it has, in order.
    has: Vec<Written>,
    offset: u64,
    /// When it last heard of whom it follows.
    heard: Option<TrueTime>,
    /// When each replica said last how far it is.
    replicas: BTreeMap<SocketAddr, TrueTime>,
}

impl Server {
    fn new(node: NodeId, machine: MachineId) -> Self {
        Self {
            node,
            machine,
            process: None,
            life: RedisLife(0),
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

    /// Whether this life of it goes on.
    pub(super) fn lives(&self, life: RedisLife) -> bool {
        self.life == life && self.process.is_some()
    }

    fn good_replicas(&self) -> usize {
        let now = Executor::now();
        self.replicas.values().filter(|heard| now - **heard < LAG_COUNTS).count()
    }

    /// Takes a write, and says when, and in which life.
    pub(super) fn write(&mut self, write: u64) -> Option<(TrueTime, RedisLife)> {
        let refuses = !self.leads || self.hands_over.is_some() || self.paired && self.good_replicas() == 0;
        (!refuses).then(|| {
            let now = Executor::now();
            self.has.push((write, now));
            self.offset += WRITE_BYTES;
            (now, self.life)
        })
    }

    /// What of these writes it does not have.
    pub(super) fn lacks(&self, writes: &BTreeMap<u64, TrueTime>) -> BTreeMap<u64, TrueTime> {
        let mut missing = writes.clone();
        for (write, _) in &self.has {
            missing.remove(write);
        }
        missing
    }

    fn seen(&mut self) -> Option<Seen> {
        let part = if self.leads {
            RedisPart::Primary { replicas: u32::try_from(self.good_replicas()).unwrap_or(u32::MAX) }
        } else {
            RedisPart::Replica { linked: self.linked }
        };
        // Redis says it in whole seconds.
        let silence = |heard| Duration::from_secs((Executor::now() - heard) / (1_000 * MS) + 1);
        let server = RedisServerView {
            life: self.life,
            part,
            offset: self.offset,
            keys: self.has.len() as u64,
            age: Duration::ZERO,
            silence: self.heard.filter(|_| !self.leads).map(silence),
        };
        (!self.partial).then_some(Seen { server, follows: self.follows, paired: self.paired })
    }

    /// What follows after this, for a replica that has it; else everything.
    fn history(&self, last: Option<Written>, known: usize) -> (usize, Vec<Written>) {
        let is_ours = known.checked_sub(1).and_then(|place| self.has.get(place).copied()) == last;
        let from = if is_ours { known } else { 0 };
        (from, self.has.get(from..).unwrap_or_default().to_vec())
    }
}

/// All of them, by their addresses. Clones share them.
#[derive(Clone)]
pub(super) struct Servers {
    known: Arc<Mutex<BTreeMap<SocketAddr, Server>>>,
    /// When each life ended that is over.
    ended: Arc<Mutex<BTreeMap<RedisLife, TrueTime>>>,
    net: Net,
    /// How far a replica may be behind.
    lag_max: TrueTime,
}

impl Servers {
    pub(super) fn new(net: Net, lag_max: Duration) -> Self {
        Self { known: Arc::default(), ended: Arc::default(), net, lag_max: nanos(lag_max) }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Server>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks at one, or changes it, from outside of the simulated world.
    pub(super) fn with<T>(&self, at: SocketAddr, work: impl FnOnce(&mut Server) -> T) -> Option<T> {
        self.known().get_mut(&at).map(work)
    }

    /// Puts an empty one beside a node.
    pub(super) fn add(&self, at: SocketAddr, node: NodeId, machine: MachineId) {
        let mut known = self.known();
        let life = known.get(&at).map_or(RedisLife(0), |former| former.life);
        known.insert(at, Server { life, ..Server::new(node, machine) });
    }

    /// Begins with what the disk has, as the replica of nobody, if it does not run.
    pub(super) fn start(&self, at: SocketAddr) {
        let process = self.with(at, |server| {
            if server.process.is_some() {
                return None;
            }
            let life = RedisLife(Executor::number());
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

    /// Its process ends. Without power the disk lacks what was written last.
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

    /// When a life ended, if it has.
    pub(super) fn ended(&self, life: RedisLife) -> Option<TrueTime> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).get(&life).copied()
    }

    /// It stands still, or goes on.
    pub(super) fn freeze(&self, at: SocketAddr, frozen: bool) {
        if let Some(process) = self.with(at, |server| server.process).flatten() {
            Executor::freeze(process, frozen);
        }
    }

    /// Has a server do something, if it is reached and lives, over a connection: what is lost is sent again, also when whoever asked
    /// has given up, and nothing reaches a later life.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        from: NodeId,
        at: SocketAddr,
        what: impl FnOnce(&mut Server) -> T + Send + 'static,
    ) -> Option<T> {
        let (tell, told) = oneshot::channel();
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
            tell.send(answer).ok()
        }));
        told.await.ok()
    }

    async fn travel(&self, from: NodeId, to: NodeId) -> Option<()> {
        for _ in 0..SENT_AGAIN_MAX {
            if from == to {
                return Some(()); // over the loopback interface
            }
            if let Some(way) = self.net.way(from, to) {
                SimRuntime::sleep(way).await;
                return Some(());
            }
            SimRuntime::sleep(SENT_AGAIN_AFTER).await;
        }
        None
    }

    /// What a server does for as long as it lives: gets what the one has whom it follows.
    async fn replicate(self, at: SocketAddr, mut random: fastrand::Rng) {
        loop {
            SimRuntime::sleep(Duration::from_nanos(random.u64(MS..=self.lag_max))).await;
            let following = self.with(at, |server| {
                let from = server.follows.filter(|_| !server.leads && server.hands_over.is_none())?;
                Some((from, server.node, server.has.last().copied(), server.has.len()))
            });
            let Some((from, me, last, known)) = following.flatten() else { continue };
            let copy = self.ask(me, from, move |other| {
                // A replica that has lost its own primary gives nothing.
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

    /// What `FAILOVER TO` does: waits until the replica has everything, becomes its replica, and then has it lead.
    async fn hand_over(self, at: SocketAddr, to: SocketAddr) {
        let limit = Executor::now() + HAND_OVER_WITHIN;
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
                return false; // it was called off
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
        // It asks until it is answered: meanwhile it does nothing else.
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
                    // Refused: it leads again.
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

/// The way of a node to the server beside it.
pub(super) struct Beside {
    pub(super) servers: Servers,
    pub(super) node: NodeId,
}

impl RedisControl for Beside {
    async fn look(&self, at: SocketAddr) -> Option<Seen> {
        self.servers.ask(self.node, at, Server::seen).await?
    }

    async fn order(&self, at: SocketAddr, order: Order) {
        if let Order::HandOver(to) = order {
            let process = self.servers.with(at, |server| server.process).flatten();
            if let Some(process) = process {
                drop(spawn(process, self.servers.clone().hand_over(at, to)));
            }
            return;
        }
        let change = move |server: &mut Server| {
            // Whoever is making another one primary is told to leave that first.
            server.hands_over = None;
            (server.linked, server.heard) = (false, None);
            (server.leads, server.follows, server.paired) = match order {
                Order::Follow(other) => (false, Some(other), false),
                Order::Lead { paired } => (true, None, paired),
                Order::HandOver(_) => unreachable!("dealt with above"),
            };
        };
        self.servers.ask(self.node, at, change).await;
    }
}

/// What a node finds of it on its own host.
#[derive(Clone)]
pub(super) struct OnHost {
    pub(super) servers: Servers,
    /// Where its endpoint hears of permits.
    pub(super) line: watch::Sender<Option<Permits>>,
}
