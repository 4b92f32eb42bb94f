//! The keeper has the sockets of kept connections. It lists them at every possible owner, and sends
//! their replies through the one that serves the address.
//!
//! The submodule `watch` probes the clients, and aborts connections whose packets do not arrive.

mod watch;

use super::addresses::AddressRoles;
use super::delivery::{FlowDelivery, PathDelivery, RelayEnd};
use super::link::{FlowChange, ForwarderStatus, Outbox, PacketQueue, RelayMessage};
use super::packet::TcpHeader;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_floating_ip::{Flow, IceCheck};
use twinsite_model::{BootTime, NodeId};

/// Time for which an ended connection stays listed after its last packet, because that packet may
/// be repeated.
const LINGER: Duration = Duration::from_secs(5);
/// The same, while the kernel still has data for a client that does not read. Its probes are at
/// most this far apart.
const UNSENT_LINGER: Duration = Duration::from_secs(125);

/// Timeouts for which connections wait after their owner has released the address. That covers an
/// election.
const VACANCY_TIMEOUTS: u32 = 5;

/// The socket of a client's connection.
pub trait KeptSocket: Send + Sync {
    fn flow(&self) -> Flow;
    /// Whether the data plane still has the socket.
    fn is_open(&self) -> bool;
    /// Binds the socket to the relay for good. Returns false if it has closed, or was reset.
    fn bind(&self) -> io::Result<bool>;
    /// Makes the kernel send a packet that the client must acknowledge. Returns false if it sends
    /// none.
    fn probe(&self) -> bool;
    /// Makes every further read and write fail.
    fn abort(&self);
}

/// The other end of a keeper's link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peer {
    /// This process's own forwarder.
    Local,
    Node(NodeId),
}

/// The state of a connection at its keeper. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FlowState {
    /// The forwarders are told to divert its packets. Its socket is unchanged.
    Listed,
    /// Its socket sends and receives through the relay.
    Bound,
    /// The socket has sent its last byte, or the client has sent a reset.
    Ending,
    /// The socket has sent a reset. The kernel would answer further packets outside the relay.
    Reset,
}

struct KeptFlow {
    socket: Arc<dyn KeptSocket>,
    state: FlowState,
    /// Time of the last packet, or else of the listing.
    active_at: BootTime,
    delivery: FlowDelivery,
}

impl KeptFlow {
    fn is_bound(&self) -> bool {
        self.state != FlowState::Listed
    }

    fn begin_end(&mut self) {
        if self.state == FlowState::Bound {
            self.state = FlowState::Ending;
        }
    }

    fn has_ended(&self) -> bool {
        match self.state {
            FlowState::Listed | FlowState::Ending => !self.socket.is_open(),
            FlowState::Bound => false,
            FlowState::Reset => true,
        }
    }

    /// Returns the change that removes the connection from the list, if that is due.
    fn removal(&self, now: BootTime, timeout: Duration) -> Option<FlowChange> {
        let quiet = now.since(self.active_at);
        let is_open = self.socket.is_open();
        let is_over = match self.state {
            // TCP does not repeat a reset, so the owner does.
            FlowState::Reset => return Some(FlowChange::Aborted),
            // A failed handover leaves such connections. They continue without the relay.
            FlowState::Listed => quiet > 2 * timeout || !is_open,
            FlowState::Bound => quiet > UNSENT_LINGER && !is_open,
            FlowState::Ending => quiet >= LINGER && !is_open,
        };
        is_over.then_some(FlowChange::Closed)
    }
}

struct Link {
    peer: Peer,
    /// Time before the dial; `None` for the local link.
    began: Option<BootTime>,
    outbox: Arc<Outbox>,
    status: Option<ForwarderStatus>,
    heard_at: Option<BootTime>,
    /// Whether a new link should replace it. TCP would wait longer and longer before it tries
    /// again.
    is_silent: bool,
}

impl Link {
    fn holds(&self, address: IpAddr) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| status.held.contains(&address))
    }
}

/// Where the replies of an address go.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum PathState {
    /// No link serves the address: none has yet, or the last has fallen silent.
    #[default]
    Unserved,
    /// The forwarder at this link sends them.
    Served(u64),
    /// The last owner has reported its release. No owner has then reset the clients, so they can
    /// wait longer.
    Vacant,
}

/// The way of an address's replies.
#[derive(Default)]
struct ReplyPath {
    /// Whether a provider routes the address. Its route may be ahead of the agreed owner, or
    /// behind.
    is_routed: bool,
    state: PathState,
    /// Time of the last message on that link.
    alive_at: BootTime,
    /// Time at which a handover last listed connections.
    listed_at: BootTime,
    /// Replies from the gap between two owners.
    waiting: PacketQueue,
    /// The other end of the last link that served the address.
    peer: Option<Peer>,
    delivery: PathDelivery,
    /// The connection whose client was heard last, and the last one in a round of probes.
    last_heard: Option<Flow>,
    last_probed: Option<Flow>,
}

impl ReplyPath {
    fn is_lost(&self, now: BootTime, timeout: Duration) -> bool {
        let limit = if self.state == PathState::Vacant {
            VACANCY_TIMEOUTS * timeout
        } else {
            timeout
        };
        now.since(self.alive_at) > limit
    }

    const fn link(&self) -> Option<u64> {
        if let PathState::Served(id) = self.state {
            Some(id)
        } else {
            None
        }
    }

    fn switch_to(&mut self, id: u64, link: &Link, now: BootTime) {
        self.state = PathState::Served(id);
        self.alive_at = now;
        if self.peer.replace(link.peer) != Some(link.peer) {
            self.delivery.record_move(now);
        }
        for (flow, packet) in std::mem::take(&mut self.waiting).into_packets() {
            link.outbox.push(flow, packet);
        }
    }

    /// Updates the way of an address's replies after a message on the link `id`.
    fn follow_claim(
        &mut self,
        address: IpAddr,
        id: u64,
        link: &Link,
        is_claim_new: bool,
        now: BootTime,
    ) {
        let is_claimed = link.holds(address);
        let is_unserved = self.link().is_none();
        if is_claimed && (is_claim_new || is_unserved) {
            self.switch_to(id, link, now);
            return;
        }

        let is_serving_link = self.link() == Some(id);
        if !is_serving_link {
            return;
        }

        // A provider's route may differ from the agreed owner, so a routed address needs no claim.
        if self.is_routed || is_claimed {
            self.alive_at = now;
        } else {
            // The serving forwarder has released the address.
            self.state = PathState::Vacant;
        }
    }
}

#[derive(Default)]
pub(super) struct Keeper {
    flows: BTreeMap<Flow, KeptFlow>,
    version: u64,
    links: BTreeMap<u64, Link>,
    next_link: u64,
    paths: BTreeMap<IpAddr, ReplyPath>,
}

impl Keeper {
    /// Returns the addresses that have connections or a handover.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.paths.keys().copied()
    }

    /// Returns the number of connections that depend on this process.
    pub(super) fn count(&self) -> usize {
        self.flows
            .values()
            .filter(|kept| kept.is_bound() && !kept.has_ended())
            .count()
    }

    /// Tells all forwarders to divert the packets of these connections to this keeper. Returns the
    /// version of the list that the forwarders must confirm before the sockets use the relay.
    pub(super) fn list(
        &mut self,
        address: IpAddr,
        is_routed: bool,
        sockets: &[Arc<dyn KeptSocket>],
        now: BootTime,
    ) -> u64 {
        // Even without sockets, the address gets a path, so that the relay opens its links. A
        // recent `listed_at` keeps `expire` from removing that path.
        let new = || ReplyPath {
            is_routed,
            alive_at: now,
            ..ReplyPath::default()
        };
        self.paths.entry(address).or_insert_with(new).listed_at = now;

        let mut changes = Vec::new();
        for socket in sockets {
            // A concurrent sweep may have listed or bound this socket meanwhile. The new time
            // postpones the entry's expiry. An entry with a closed socket is replaced, because a
            // new connection may reuse the client's port.
            if let Some(kept) = self
                .flows
                .get_mut(&socket.flow())
                .filter(|kept| kept.socket.is_open())
            {
                kept.active_at = now;
                continue;
            }

            let socket = Arc::clone(socket);
            changes.push((socket.flow(), FlowChange::Added));
            let kept = KeptFlow {
                socket,
                state: FlowState::Listed,
                active_at: now,
                delivery: FlowDelivery::default(),
            };
            self.flows.insert(kept.socket.flow(), kept);
        }
        self.announce(&changes);
        self.version
    }

    /// Whether a forwarder diverts the connections of this version.
    pub(super) fn is_confirmed(&self, peer: Peer, version: u64) -> bool {
        let statuses = self
            .links
            .values()
            .filter(|link| link.peer == peer)
            .filter_map(|link| link.status.as_ref());
        statuses
            .into_iter()
            .any(|status| status.confirmed >= version)
    }

    /// Binds the socket of a listed connection.
    pub(super) fn bind(&mut self, flow: Flow) -> io::Result<()> {
        if self
            .paths
            .get(&flow.address)
            .is_some_and(|path| path.peer == Some(Peer::Local) && path.delivery.fault.is_some())
        {
            return Err(io::Error::other("its packets do not pass this host"));
        }

        if let Some(kept) = self.flows.get_mut(&flow).filter(|kept| !kept.is_bound())
            && kept.socket.bind()?
        {
            kept.state = FlowState::Bound;
        }

        Ok(())
    }

    /// Sends connectivity checks to all other possible owners.
    pub(super) fn send_ice_checks(&self, checks: &[IceCheck]) {
        for link in self
            .links
            .values()
            .filter(|link| link.peer != Peer::Local && !checks.is_empty())
        {
            link.outbox
                .write(|message| message.ice_checks.extend_from_slice(checks));
        }
    }

    /// Registers a new link, and sends the whole list.
    pub(super) fn connect(&mut self, peer: Peer, began: Option<BootTime>) -> (u64, Arc<Outbox>) {
        let outbox = Arc::new(Outbox::default());
        outbox.write(|message| {
            message.changes = self
                .flows
                .keys()
                .map(|flow| (*flow, FlowChange::Added))
                .collect();
            message.version = Some(self.version);
        });
        self.next_link += 1;

        let link = Link {
            peer,
            began,
            outbox: Arc::clone(&outbox),
            status: None,
            heard_at: began,
            is_silent: false,
        };
        self.links.insert(self.next_link, link);
        (self.next_link, outbox)
    }

    /// Removes a link. A newer link to the same peer inherits its replies.
    pub(super) fn disconnect(&mut self, id: u64) {
        let next = self
            .successor(id)
            .map_or(PathState::Unserved, PathState::Served);
        self.links.remove(&id);
        self.paths
            .values_mut()
            .filter(|path| path.link() == Some(id))
            .for_each(|path| path.state = next);
    }

    /// Whether a peer has a working link to its current process, with the current certificates of
    /// both ends.
    pub(super) fn is_linked(&self, peer: Peer, roles: &AddressRoles) -> bool {
        let is_retiring = |link: &Link| {
            peer != Peer::Local && link.status.as_ref().is_some_and(|it| it.is_retiring)
        };
        self.links.values().any(|link| {
            link.peer == peer
                && !link.is_silent
                && !is_retiring(link)
                && !roles.is_outdated(link.began)
        })
    }

    pub(super) fn has_outdated_links(&self, roles: &AddressRoles) -> bool {
        self.links
            .values()
            .any(|link| roles.is_outdated(link.began))
    }

    /// Returns the link that replaces this one, once it diverts the connections too.
    pub(super) fn successor(&self, id: u64) -> Option<u64> {
        let peer = self.links.get(&id)?.peer;
        self.links
            .range(id + 1..)
            .find(|(_, link)| link.peer == peer && link.status.is_some())
            .map(|(id, _)| *id)
    }

    /// Takes a packet from this host's kernel. Returns false if it is no reply of a kept
    /// connection.
    pub(super) fn send(&mut self, header: &TcpHeader, packet: &[u8], now: BootTime) -> bool {
        let flow = header.as_reply();
        let (Some(kept), Some(path)) =
            (self.flows.get_mut(&flow), self.paths.get_mut(&flow.address))
        else {
            return false;
        };

        kept.active_at = now;
        if header.is_reset() {
            kept.state = FlowState::Reset;
        } else if header.is_fin() {
            kept.begin_end();
        }

        match path.link().and_then(|id| self.links.get(&id)) {
            Some(link) => link.outbox.push(flow, packet.to_vec()),
            None => path.waiting.push(flow, packet.to_vec()),
        }
        if kept.delivery.record_reply(header, &mut path.delivery, now) {
            kept.socket.probe();
        }
        true
    }

    /// Takes a forwarder's message from the link `id`, and returns the packets for the sockets. The
    /// forwarder's claims decide where replies go. If its host drops packets, the connections
    /// through it are aborted. `timeout` limits how long the serving forwarder may be silent.
    pub(super) fn receive(
        &mut self,
        id: u64,
        message: RelayMessage,
        now: BootTime,
        timeout: Duration,
    ) -> Vec<Vec<u8>> {
        // Timeouts come first, because this process may have been frozen. The owner has then reset
        // the clients, and an old message must not revive their connections.
        self.abort_unserved(now, timeout);
        let Some(link) = self.links.get_mut(&id) else {
            return Vec::new();
        };

        // The link within this process has no `heard_at`, and never counts as silent.
        if let Some(heard_at) = &mut link.heard_at {
            *heard_at = now;
        }
        // This stays `None` for a message without a status, which makes no new claim.
        let mut earlier_claims = None;
        if let Some(status) = message.status {
            let previous = link.status.replace(status);
            earlier_claims = Some(previous.unwrap_or_default().held);
        }

        // Replies go through the forwarder that has most recently claimed their address.
        for (address, path) in &mut self.paths {
            let is_claim_new = earlier_claims
                .as_ref()
                .is_some_and(|held| !held.contains(address));
            path.follow_claim(*address, id, link, is_claim_new, now);
        }

        let owner_drops_packets = message.delivers.get(&RelayEnd::Owner) == Some(&false);
        if owner_drops_packets {
            self.abort_served_by(id);
        }

        let mut packets = message.packets;
        packets.retain(|packet| {
            TcpHeader::parse(packet).is_some_and(|header| self.accept(id, &header, now))
        });
        packets
    }

    /// Whether a client's packet is for a socket. Replies follow the way by which it came.
    fn accept(&mut self, id: u64, header: &TcpHeader, now: BootTime) -> bool {
        let flow = header.as_request();
        let Some(kept) = self.flows.get_mut(&flow) else {
            return false;
        };
        if header.is_syn() {
            // The client reuses its port. An open socket answers with a challenge ACK, at which the
            // client resets it. The owner then accepts the repeated SYN; this host must not.
            if kept.socket.is_open() {
                return kept.state == FlowState::Bound;
            }
            self.unlist(&[(flow, FlowChange::Closed)]);
            return false;
        }

        kept.active_at = now;
        if header.is_reset() {
            kept.begin_end();
        }

        if let (Some(path), Some(link)) = (self.paths.get_mut(&flow.address), self.links.get(&id)) {
            if path.link() != Some(id) && (path.is_routed || link.holds(flow.address)) {
                path.switch_to(id, link, now);
            }
            kept.delivery
                .record_request(header, &mut path.delivery, now);
            path.last_heard = Some(flow);
        }

        kept.state != FlowState::Reset
    }

    /// Removes what has ended.
    pub(super) fn expire(&mut self, now: BootTime, timeout: Duration) {
        self.abort_unserved(now, timeout);
        let ended = self
            .flows
            .iter()
            .filter_map(|(flow, kept)| Some((*flow, kept.removal(now, timeout)?)));
        self.unlist(&ended.collect::<Vec<_>>());
        let flows = &self.flows;
        self.paths.retain(|address, path| {
            now.since(path.listed_at) < timeout || flows.keys().any(|flow| flow.address == *address)
        });
    }

    /// Gives up the connections of each address that no forwarder has served in time.
    fn abort_unserved(&mut self, now: BootTime, timeout: Duration) {
        let mut lost = Vec::new();
        for (address, path) in self
            .paths
            .iter_mut()
            .filter(|(_, path)| path.is_lost(now, timeout))
        {
            path.state = PathState::Unserved;
            path.alive_at = now;
            path.waiting = PacketQueue::default();
            lost.push(*address);
        }

        if !lost.is_empty() {
            self.abort(|flow| lost.contains(&flow.address), "no owner relays them");
        }
    }

    /// Gives bound connections up, so that the owner resets their clients.
    fn abort(&mut self, is_selected: impl Fn(&Flow) -> bool, why: &str) {
        let mut changes = Vec::new();
        let mut count = 0;
        for (flow, kept) in self
            .flows
            .iter()
            .filter(|(flow, kept)| is_selected(flow) && kept.is_bound())
        {
            // The close of an ended connection may not have reached its client either.
            changes.push((*flow, FlowChange::Aborted));
            count += u64::from(!kept.has_ended());
            kept.socket.abort();
        }

        if count > 0 {
            tracing::warn!(count, why, "kept connections aborted");
            metrics::counter!("twinsite_relay_aborted_connections_total").increment(count);
        }
        self.unlist(&changes);
    }

    fn unlist(&mut self, changes: &[(Flow, FlowChange)]) {
        for (flow, _) in changes {
            self.flows.remove(flow);
        }
        self.announce(changes);
    }

    fn announce(&mut self, changes: &[(Flow, FlowChange)]) {
        if changes.is_empty() {
            return;
        }
        self.version += 1;
        for link in self.links.values() {
            link.outbox.write(|message| {
                message.changes.extend_from_slice(changes);
                message.version = Some(self.version);
            });
        }
    }
}
