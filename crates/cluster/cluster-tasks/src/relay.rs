//! Keeps TCP connections through a planned move or a reload.
//!
//! The process that accepted a connection keeps its socket, and becomes its *keeper*. The
//! *forwarder* of the address's owner relays the packets in both directions. So only the owner ever
//! sends from the address, and the owner checks its right to answer for each packet.
//!
//! ```text
//! client ◄──► owner's kernel ◄──► forwarder ◄── link ──► keeper ◄──► bound socket ◄──► proxy
//! ```
//!
//! A keeper links to every possible owner, itself included. A later move or failover therefore
//! needs no further step. The keeper replaces a link that closes or falls silent. If no link works
//! for a lease, or the packets do not arrive beyond it, the keeper aborts the sockets, and the
//! owner resets the clients. After a renewal of either certificate, a new link replaces the old
//! one, which would close when the old certificate is withdrawn.
//!
//! A *handover* prepares the connections of an address for its move. A *call* is a participant's
//! media stream, which the next owner resumes by repeating its last ICE connectivity check.
//!
//! A *bound* socket sends and receives only through the relay. The keeper lists its connections at
//! each forwarder, whose kernel then *diverts* their packets to the relay. The forwarder's status
//! confirms that list, and names the addresses that its node holds. The two exchange lists and
//! packets over a *link*.

mod addresses;
mod blockage;
mod calls;
mod delivery;
mod forwarder;
mod grants;
mod handover;
mod ice_checks;
mod keeper;
mod link;
mod packet;
#[cfg(test)]
mod tests;

pub use addresses::can_keep;
pub use calls::{CallClients, CallTunnel};
pub use delivery::RelayEnd;
pub use forwarder::RelayKernel;
pub use handover::{ClientSockets, HandoverError};
pub use keeper::KeptSocket;
pub use link::{FlowChange, ForwarderStatus, RelayChannel, RelayMessage};
pub use packet::{TcpHeader, model_packet};

use crate::address::arrivals::Arrivals;
use crate::address::floating_ip_driver::FloatingIpHandles;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use addresses::AddressRoles;
use forwarder::Forwarder;
use futures_util::future::BoxFuture;
use grants::Grants;
use handover::Handovers;
use keeper::{Keeper, Peer};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use twinsite_floating_ip::{Flow, IceCheck};
use twinsite_model::{BootTime, ClusterSpec, Incarnation, NodeId, State, Timing};

const TICK: Duration = Duration::from_millis(50);
/// The tick while calls wait for this host to get their address. The forwarder's tick resumes the
/// calls, so a short one shortens the gap in their media.
const CALL_TICK: Duration = Duration::from_millis(5);
/// Interval at which ended connections are removed, and rules restored.
const CLEAN_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a link has failed.
const REDIAL_PAUSE: Duration = Duration::from_millis(100);
/// Lower limit of the timeout of links. The relay has no real-time priority, unlike the lease.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Time for a new link after a cut.
const RELINK_TIME: Duration = Duration::from_millis(500);
/// Age up to which a check shows a call. The new route of a routed address may be observed late.
const CALL_TIME: Duration = Duration::from_secs(30);

/// Returns the time without a working link after which kept connections end.
pub fn relay_timeout(timing: &Timing) -> Duration {
    timing.lease.max(TIMEOUT_MIN) + RELINK_TIME
}

/// Opens channels to the forwarders of other processes.
pub trait RelayDialer: Send + Sync {
    fn connect(&self, node: NodeId) -> BoxFuture<'static, Option<RelayChannel>>;
}

/// The relay of one process. Clones share it.
#[derive(Clone)]
pub struct Relay(Arc<Inner>);

struct Inner {
    me: NodeId,
    kernel: Arc<dyn RelayKernel>,
    sockets: Arc<dyn ClientSockets>,
    roles: AddressRoles,
    timeout: Mutex<Duration>,
    keeper: Mutex<Keeper>,
    forwarder: Mutex<Forwarder>,
    handovers: Mutex<Handovers>,
    /// The peers to which a link is being opened, or has just failed.
    dialling: Mutex<BTreeSet<Peer>>,
    /// The peers to which a link has failed since the last handover began.
    refusals: Mutex<BTreeSet<Peer>>,
    /// The roles in which this host has lost packets, until it has passed some again.
    faults: Mutex<BTreeSet<RelayEnd>>,
    links_changed: watch::Sender<()>,
    /// Wakes an idle relay, which has no timer.
    busy: Notify,
}

impl Relay {
    pub fn new(me: NodeId, kernel: Arc<dyn RelayKernel>, sockets: Arc<dyn ClientSockets>) -> Self {
        let roles = AddressRoles::default();
        Self(Arc::new(Inner {
            me,
            forwarder: Mutex::new(Forwarder::new(Arc::clone(&kernel), roles.clone())),
            kernel,
            sockets,
            roles,
            timeout: Mutex::new(TIMEOUT_MIN),
            keeper: Mutex::default(),
            handovers: Mutex::default(),
            dialling: Mutex::default(),
            refusals: Mutex::default(),
            faults: Mutex::default(),
            links_changed: watch::Sender::default(),
            busy: Notify::new(),
        }))
    }

    /// Follows the agreed state. It begins the handover of a planned move from this node.
    pub fn follow<M: NodeRuntime>(
        &self,
        state: &State,
        incarnation: Incarnation,
        arrivals: &Arrivals,
        handles: &FloatingIpHandles,
    ) {
        if let Some(spec) = &state.spec {
            *self.0.timeout.lock() = relay_timeout(&spec.timing());
        }
        self.0.roles.follow(self.0.me, state, arrivals, handles);
        self.follow_moves::<M>(state, incarnation, arrivals);
    }

    /// Sets the candidates and ports, while this process has no agreed state: before its first, and
    /// after a reload.
    pub fn configure(&self, spec: &ClusterSpec) {
        self.0.roles.set_grants(Grants::of(spec));
    }

    /// Continues without the node, which a new process replaces.
    pub fn retire(&self) {
        self.0.roles.retire();
    }

    /// Replaces all links, because this process has a new certificate.
    pub fn renew_links(&self, now: BootTime) {
        self.0.roles.set_renewed(now);
        self.0.busy.notify_one();
    }

    /// Whether a link from before [`Self::renew_links`] is still open.
    pub fn has_outdated_links(&self) -> bool {
        let as_keeper = self.0.keeper.lock().has_outdated_links(&self.0.roles);
        as_keeper || self.0.forwarder.lock().has_outdated_links()
    }

    /// Returns the number of connections that this process carries.
    pub fn carried(&self) -> usize {
        self.0.keeper.lock().count()
    }

    /// Whether any process's connections depend on this one, or did so in the last seconds.
    pub fn is_needed(&self) -> bool {
        self.0.forwarder.lock().has_links()
    }

    /// Returns the likely cause and the remedy, if the packets of kept connections did not pass
    /// this host.
    pub fn fault(&self) -> Option<&'static str> {
        Some(match self.0.faults.lock().first()? {
            RelayEnd::Keeper => {
                "kept connections got no packets through its device twrelay*, and were reset; \
                 let its firewall accept established connections there"
            }
            RelayEnd::Owner => {
                "kept connections got no packets through it, and were reset; a firewall there \
                 probably drops packets to its devices twrelay*, or one on the way drops \
                 connections that began at another host"
            }
        })
    }

    /// Returns the checks of the calls that this host forwards, or has learnt of in a handover.
    pub fn ice_checks(&self, now: BootTime) -> Vec<IceCheck> {
        let forwarder = self.0.forwarder.lock();
        let all = [&forwarder.own_checks, &forwarder.inherited_checks];
        all.into_iter()
            .flat_map(|checks| checks.newer_than(now - CALL_TIME))
            .cloned()
            .collect()
    }

    /// Whether a keeper has listed this connection.
    pub fn diverts(&self, flow: Flow) -> bool {
        self.0.forwarder.lock().diverts(flow)
    }

    /// Takes a packet from the kernel: a reply from a bound socket, or a client's diverted packet.
    pub fn dispatch(&self, packet: &[u8], now: BootTime) {
        let Some(header) = TcpHeader::parse(packet) else {
            return;
        };
        let is_reply = self.0.keeper.lock().send(&header, packet, now);
        if !is_reply {
            self.0.forwarder.lock().forward(&header, packet, now);
        }
    }

    /// Remembers a connectivity check that this host has forwarded, for the next handover.
    pub fn record_ice_check(&self, check: IceCheck, now: BootTime) {
        self.0.forwarder.lock().own_checks.insert(check, now);
    }

    /// Opens the keeper's missing links, and runs the periodic work of keeper and forwarder. A peer
    /// is the forwarder of this process or of a possible owner. Never returns.
    pub async fn run<M: NodeRuntime>(self, dialer: Arc<dyn RelayDialer>) {
        let mut cleaned_at = M::boot_now();
        loop {
            let now = M::boot_now();
            if now.since(cleaned_at) >= CLEAN_INTERVAL {
                cleaned_at = now;
                self.clean_up(now);
            }

            self.0.keeper.lock().watch(now, self.timeout());
            self.0.forwarder.lock().tick(now);

            // A link that is silent, or has an outdated process or certificate, counts as missing.
            let peers = self.peers();
            for peer in &peers {
                if !self.0.keeper.lock().is_linked(*peer, &self.0.roles)
                    && self.0.dialling.lock().insert(*peer)
                {
                    drop(M::spawn(self.clone().link::<M>(*peer, Arc::clone(&dialer))));
                }
            }

            record_task_progress();

            // An idle relay needs no timer, and sleeps until a handover or a link wakes it.
            if peers.is_empty() && self.0.forwarder.lock().is_idle() {
                self.0.busy.notified().await;
            } else {
                let tick = if self.0.forwarder.lock().awaits_calls() {
                    CALL_TICK
                } else {
                    TICK
                };
                let _tick = M::timeout(tick, self.0.busy.notified()).await;
            }
        }
    }

    /// Drops ended and stuck connections, and restores deleted kernel rules. Records a fault if
    /// this host's firewall drops the packets that it relays as an owner.
    fn clean_up(&self, now: BootTime) {
        self.0.keeper.lock().expire(now, self.timeout());
        self.0.keeper.lock().abort_stalled();
        self.0.forwarder.lock().repair();
        if self.0.forwarder.lock().review_blockage(now) {
            self.0.faults.lock().insert(RelayEnd::Owner);
        }
    }

    /// Forwards for one keeper until its link ends, or it is no candidate of any address. `began`
    /// is the time at which the connection was accepted, and `None` within this process.
    pub async fn serve<M: NodeRuntime>(
        self,
        channel: RelayChannel,
        keeper: NodeId,
        began: Option<BootTime>,
    ) {
        let (id, outbox) = self.0.forwarder.lock().connect(keeper, began);
        self.0.busy.notify_one();
        let receive = |message: RelayMessage| {
            if began.is_some() && !self.0.roles.grants().allow_link(keeper) {
                return false;
            }

            if !message.ice_checks.is_empty() {
                self.0.busy.notify_one();
            }
            for (end, delivers) in &message.delivers {
                self.record_delivery(*end, *delivers, keeper);
            }

            let received = self.0.forwarder.lock().receive(id, message, M::boot_now());
            received
                .inspect_err(|error| tracing::warn!(%error, "connections cannot be relayed"))
                .is_ok()
        };
        let until = channel.run::<M>(&outbox, || self.timeout(), receive).await;
        self.0.forwarder.lock().disconnect(id, until);
        self.0.busy.notify_one();
    }

    /// Takes a keeper's observation, if it is about this host.
    fn record_delivery(&self, end: RelayEnd, delivers: bool, keeper: NodeId) {
        let mut faults = self.0.faults.lock();
        let is_own = keeper == self.0.me;
        let is_evidence = match end {
            RelayEnd::Keeper => is_own,
            // A firewall knows the connections that began here, so they prove nothing about those
            // of other hosts.
            RelayEnd::Owner => !(delivers && is_own),
        };
        if !is_evidence {
            return;
        }

        if delivers {
            faults.remove(&end);
        } else {
            faults.insert(end);
        }
    }

    /// Returns the forwarders that the keeper needs.
    fn peers(&self) -> BTreeSet<Peer> {
        let addresses: Vec<_> = self.0.keeper.lock().addresses().collect();
        let is_other = |node: &NodeId| *node != self.0.me || self.0.roles.is_retiring();
        let grants = self.0.roles.grants();
        let nodes = addresses
            .iter()
            .flat_map(|address| grants.candidates(*address))
            .filter(is_other);
        nodes
            .map(Peer::Node)
            .chain(addresses.first().map(|_| Peer::Local))
            .collect()
    }

    /// Opens a link from the keeper to one forwarder, and delivers the clients' packets to the
    /// local sockets until the link ends. The caller must add `peer` to `dialling`. This task
    /// removes the entry when the link works, or `REDIAL_PAUSE` after a failed attempt.
    async fn link<M: NodeRuntime>(self, peer: Peer, dialer: Arc<dyn RelayDialer>) {
        // This time shows later whether the link predates a new certificate. The link within this
        // process uses none.
        let began = (peer != Peer::Local).then(M::boot_now);
        let channel = self.open_channel::<M>(peer, &*dialer).await;

        // The dial has succeeded only when the forwarder's first status arrives.
        let mut is_dialling = true;
        if let Some(channel) = channel {
            let (id, outbox) = self.0.keeper.lock().connect(peer, began);
            let mut checked_at = M::boot_now();

            let receive = |mut message: RelayMessage| {
                // Another node may speak only for the addresses that it can own.
                if let Peer::Node(node) = peer {
                    self.0.roles.grants().restrict_forwarder(node, &mut message);
                }

                let now = M::boot_now();
                let has_status = message.status.is_some();
                let packets = self
                    .0
                    .keeper
                    .lock()
                    .receive(id, message, now, self.timeout());
                for packet in &packets {
                    self.0.kernel.deliver(packet);
                }

                if has_status {
                    if is_dialling {
                        is_dialling = false;
                        self.0.dialling.lock().remove(&peer);
                    }
                    // A status confirms the listed connections, for which a handover may be
                    // waiting.
                    self.0.links_changed.send_replace(());
                }

                // Returning false ends the link, once it is unneeded or replaced. One check in a
                // tick is enough.
                if now.since(checked_at) < TICK {
                    return true;
                }
                checked_at = now;
                self.needs_link(peer, id)
            };

            channel.run::<M>(&outbox, || self.timeout(), receive).await;
            self.0.keeper.lock().disconnect(id);
        }

        if is_dialling {
            // A handover that waits for this peer now fails at once. The peer stays in `dialling`
            // during the pause, which delays the next attempt.
            self.0.refusals.lock().insert(peer);
            self.0.links_changed.send_replace(());
            M::sleep(REDIAL_PAUSE).await;
            self.0.dialling.lock().remove(&peer);
        }

        // This wakes `run`, which dials again if the keeper still needs the peer.
        self.0.busy.notify_one();
    }

    /// Connects to a forwarder. Returns `None` if the dial to another process fails or times out.
    async fn open_channel<M: NodeRuntime>(
        &self,
        peer: Peer,
        dialer: &dyn RelayDialer,
    ) -> Option<RelayChannel> {
        match peer {
            Peer::Local => {
                let (own, forwarder) = RelayChannel::pair();
                drop(M::spawn(
                    self.clone().serve::<M>(forwarder, self.0.me, None),
                ));
                Some(own)
            }
            Peer::Node(node) => M::timeout(self.timeout(), dialer.connect(node))
                .await
                .ok()
                .flatten(),
        }
    }

    /// Whether the keeper still needs this peer, and no newer link to it works yet.
    fn needs_link(&self, peer: Peer, id: u64) -> bool {
        self.peers().contains(&peer) && self.0.keeper.lock().successor(id).is_none()
    }

    fn timeout(&self) -> Duration {
        *self.0.timeout.lock()
    }
}
