//! Simulated endpoints of the managed Redis, each in its own process, and meeting servers that
//! write through them continuously. Acknowledged writes are recorded, because they must not be lost
//! unreported.

mod barrier;

use super::servers::Servers;
use crate::clock::TrueTime;
use crate::cluster::world::net::NetHandle;
use crate::runtime::{Executor, MachineId, ProcessId, SimRuntime, spawn};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_cluster_tasks::{
    HeldPermit, NodeRuntime, PeerRpc, PermitClient, PermitGrant, PermitHolder, PermitIssuer,
    RedisRouteUpdate, renew_from_peers,
};
use twinsite_consensus::AsyncRuntime;
use twinsite_model::{NodeId, RedisIncarnation, Token};

/// Maximum latency of a message between node and endpoint.
const LINE_MAX: Duration = Duration::from_millis(10);
/// Maximum time for an endpoint to reconnect to its restarted node.
const FOUND_TIMEOUT: Duration = Duration::from_millis(150);

/// A write that was acknowledged to a meeting server.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndpointWrite {
    pub(super) write: u64,
    /// When the server applied it.
    pub(super) written: TrueTime,
    pub(super) by: NodeId,
    pub(super) under: Token,
    /// The incarnation of the server that applied it.
    pub(super) incarnation: RedisIncarnation,
    /// Whether it has passed a barrier.
    pub(super) is_synchronous: bool,
}

/// Events at the endpoints since the last check.
#[derive(Default)]
pub(crate) struct EndpointEvents {
    pub(super) acknowledged: Vec<EndpointWrite>,
    /// Number of responses that were dropped, because the permit had ended.
    pub(super) late: u64,
    /// Writes sent under a token that their endpoint had confirmed as stopped.
    pub(super) sent_after_stop: Vec<(NodeId, Token)>,
}

/// An endpoint. Clones share its state.
#[derive(Clone)]
pub(super) struct Endpoint {
    peers: NetHandle,
    servers: Servers,
    /// The node's instructions. Each node incarnation has its own channel.
    line: watch::Receiver<Option<PermitIssuer>>,
    holder: Arc<Mutex<PermitHolder>>,
    /// The newest token that the endpoint has confirmed as stopped. Only the check reads it.
    confirmed: watch::Sender<Option<Token>>,
    /// The writes that wait for the replicas.
    held: Arc<Mutex<Vec<barrier::HeldWrite>>>,
    permit_duration: Duration,
    story: Arc<Mutex<EndpointEvents>>,
    write_every: Duration,
    /// Seeded bug: checks the permit when a command is sent, not when its response arrives.
    looks_too_early: bool,
}

impl Endpoint {
    /// Starts an endpoint on a machine, together with a writing client.
    pub(super) fn start(
        machine: MachineId,
        peers: NetHandle,
        servers: Servers,
        line: watch::Receiver<Option<PermitIssuer>>,
        story: Arc<Mutex<EndpointEvents>>,
        (write_every, permit_duration, looks_too_early): (Duration, Duration, bool),
    ) -> ProcessId {
        let process = Executor::add_process(machine);
        let endpoint = Self {
            peers,
            servers,
            line,
            holder: Arc::default(),
            confirmed: watch::Sender::default(),
            held: Arc::default(),
            permit_duration,
            story,
            write_every,
            looks_too_early,
        };

        let client = endpoint.clone();
        drop(spawn(process, async move {
            renew_from_peers::<SimRuntime>(&client).await;
        }));
        drop(spawn(
            process,
            endpoint.clone().follow_node(Executor::random()),
        ));
        drop(spawn(process, endpoint.clone().release_held_writes()));
        drop(spawn(process, endpoint.write(Executor::random())));
        process
    }

    fn holder(&self) -> MutexGuard<'_, PermitHolder> {
        self.holder.lock()
    }

    fn events(&self) -> MutexGuard<'_, EndpointEvents> {
        self.story.lock()
    }

    /// Applies the node's instructions. If the node exits, the current permit stays valid until it
    /// expires.
    async fn follow_node(mut self, mut random: fastrand::Rng) {
        let mut pause = async move |most: Duration| {
            SimRuntime::sleep(Duration::from_nanos(random.u64(..=most.as_nanos() as u64))).await;
        };

        loop {
            let permits = self.line.borrow_and_update().clone();
            let Some(permits) = permits else {
                if self.line.changed().await.is_err() {
                    return;
                }
                continue;
            };

            pause(FOUND_TIMEOUT).await;
            let mut route_update = permits.subscribe();
            loop {
                let update = route_update.borrow_and_update().clone();
                pause(LINE_MAX).await;
                self.apply(&update);
                if let RedisRouteUpdate::Stop { upto: Some(upto) } = update {
                    pause(LINE_MAX).await;
                    permits.confirm_stopped(upto);
                    self.confirmed.send_replace(Some(upto));
                }

                tokio::select! {
                    biased;
                    _ = self.line.changed() => break,
                    Ok(()) = route_update.changed() => {}
                }
            }
        }
    }

    async fn write(self, mut random: fastrand::Rng) {
        let pause = 2 * self.write_every.as_nanos() as u64;
        loop {
            SimRuntime::sleep(Duration::from_nanos(random.u64(..=pause))).await;
            let may = self.permit();
            if let Some(way) = may.filter(|may| SimRuntime::boot_now() < may.until) {
                if Some(way.token) <= *self.confirmed.borrow() {
                    self.events()
                        .sent_after_stop
                        .push((self.peers.node, way.token));
                }
                drop(SimRuntime::spawn(self.clone().write_once(way)));
            }
        }
    }

    async fn write_once(self, way: HeldPermit) {
        let write = Executor::number();
        let done = self
            .servers
            .ask(self.peers.node, way.server, move |server| {
                server.write(write)
            })
            .await;
        let Some(done) = done else { return };

        self.servers.record_response(self.peers.node);
        let Some((written, incarnation)) = done else {
            return;
        };

        let done = EndpointWrite {
            write,
            written,
            by: self.peers.node,
            under: way.token,
            incarnation,
            is_synchronous: false,
        };
        let permits =
            |may: &HeldPermit| may.token == way.token && SimRuntime::boot_now() < may.until;
        match self.permit().filter(permits) {
            Some(permit) if permit.barrier.is_some() => self.hold(done),
            None if !self.looks_too_early => self.events().late += 1,
            _ => self.events().acknowledged.push(done),
        }
    }
}

impl PermitClient for Endpoint {
    fn nodes(&self) -> Vec<NodeId> {
        self.peers.all_nodes()
    }

    fn permit_duration(&self) -> Duration {
        self.permit_duration
    }

    fn permit(&self) -> Option<HeldPermit> {
        self.holder().permit()
    }

    async fn request(&self, node: NodeId, timeout: Duration) -> Option<PermitGrant> {
        let grant = self.peers.redis_permit(node, timeout).await?;
        // A retransmission may delay the response beyond a stop.
        let mut random = Executor::random();
        if random.bool() {
            SimRuntime::sleep(grant.duration * random.u32(..100) / 100).await;
        }
        Some(grant)
    }

    fn apply(&self, route_update: &RedisRouteUpdate) {
        self.holder().apply(route_update);
    }
}
