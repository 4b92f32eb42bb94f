//! The carrier has the sockets of kept connections. It lists them at every possible owner, and sends their replies
//! through the one that serves the address.

use super::addresses::AddressRoles;
use super::link::{FlowChange, ForwarderStatus, Outbox, PacketQueue, RelayMessage};
use super::packet::TcpHeader;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_floating_ip::{Flow, IceCheck};
use twinsite_model::{BootTime, NodeId};

/// Time for which an ended connection stays listed after its last packet, because that packet may be repeated.
const LINGER: Duration = Duration::from_secs(5);
/// The same, while the kernel still has data for a client that does not read. Its probes are at most this far apart.
const UNSENT_LINGER: Duration = Duration::from_secs(125);

/// Timeouts for which connections wait after their owner has released the address. That covers an election.
const VACANCY_TIMEOUTS: u32 = 5;

/// The socket of a client's connection.
pub trait KeptSocket: Send + Sync {
    fn flow(&self) -> Flow;
    /// Whether the data plane still has the socket.
    fn is_open(&self) -> bool;
    /// Binds the socket to the relay for good. Returns false if it has closed, or was reset.
    fn bind(&self) -> io::Result<bool>;
    /// Makes every further read and write fail.
    fn abort(&self);
}

/// The other end of a carrier's link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peer {
    /// This process's own forwarder.
    Local,
    Node(NodeId),
}

struct KeptFlow {
    socket: Arc<dyn KeptSocket>,
    is_bound: bool,
    /// Time of the last packet, or else of the listing.
    active_at: BootTime,
    /// Whether the socket has sent its last byte, or the client has sent a reset.
    is_ending: bool,
    /// Whether the socket has sent a reset. The kernel would answer further packets outside the relay.
    is_reset: bool,
}

impl KeptFlow {
    fn has_ended(&self) -> bool {
        self.is_reset || (self.is_ending || !self.is_bound) && !self.socket.is_open()
    }
}

struct Link {
    peer: Peer,
    /// Time before the dial; `None` for the local link.
    began: Option<BootTime>,
    outbox: Arc<Outbox>,
    status: Option<ForwarderStatus>,
}

impl Link {
    fn holds(&self, address: IpAddr) -> bool {
        self.status.as_ref().is_some_and(|status| status.held.contains(&address))
    }
}

/// The way of an address's replies.
#[derive(Default)]
struct ReplyPath {
    /// Whether a provider routes the address. Its route may be ahead of the agreed owner, or behind.
    is_routed: bool,
    link: Option<u64>,
    /// Whether the last link has reported a release, instead of falling silent. No owner has then reset the clients.
    is_vacant: bool,
    /// Time of the last message on that link.
    alive_at: BootTime,
    /// Time at which a handover last listed connections.
    listed_at: BootTime,
    /// Replies from the gap between two owners.
    waiting: PacketQueue,
}

impl ReplyPath {
    fn is_lost(&self, now: BootTime, timeout: Duration) -> bool {
        now.since(self.alive_at) > if self.is_vacant { VACANCY_TIMEOUTS * timeout } else { timeout }
    }

    fn switch_to(&mut self, id: u64, link: &Link, now: BootTime) {
        (self.link, self.is_vacant, self.alive_at) = (Some(id), false, now);
        for (flow, packet) in std::mem::take(&mut self.waiting).into_packets() {
            link.outbox.push(flow, packet);
        }
    }
}

#[derive(Default)]
pub(super) struct Carrier {
    flows: BTreeMap<Flow, KeptFlow>,
    version: u64,
    links: BTreeMap<u64, Link>,
    next_link: u64,
    paths: BTreeMap<IpAddr, ReplyPath>,
}

impl Carrier {
    /// Returns the addresses that have connections or a handover.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.paths.keys().copied()
    }

    /// Returns the number of connections that depend on this process.
    pub(super) fn count(&self) -> usize {
        self.flows.values().filter(|kept| kept.is_bound && !kept.has_ended()).count()
    }

    /// Lists connections at all forwarders. Returns the version that they must confirm before the sockets are bound.
    pub(super) fn list(
        &mut self,
        address: IpAddr,
        is_routed: bool,
        sockets: &[Arc<dyn KeptSocket>],
        now: BootTime,
    ) -> u64 {
        let new = || ReplyPath { is_routed, alive_at: now, ..ReplyPath::default() };
        self.paths.entry(address).or_insert_with(new).listed_at = now;
        let mut changes = Vec::new();
        for socket in sockets {
            // A concurrent sweep may have bound this socket meanwhile.
            if self.flows.get(&socket.flow()).is_some_and(|kept| kept.is_bound && kept.socket.is_open()) {
                continue;
            }
            let socket = Arc::clone(socket);
            changes.push((socket.flow(), FlowChange::Added));
            let kept =
                KeptFlow { socket, is_bound: false, active_at: now, is_ending: false, is_reset: false };
            self.flows.insert(kept.socket.flow(), kept);
        }
        self.announce(&changes);
        self.version
    }

    /// Whether a forwarder diverts the connections of this version.
    pub(super) fn is_confirmed(&self, peer: Peer, version: u64) -> bool {
        let statuses =
            self.links.values().filter(|link| link.peer == peer).filter_map(|link| link.status.as_ref());
        statuses.into_iter().any(|status| status.confirmed >= version)
    }

    /// Binds the socket of a listed connection.
    pub(super) fn bind(&mut self, flow: Flow) -> io::Result<()> {
        if let Some(kept) = self.flows.get_mut(&flow).filter(|kept| !kept.is_bound) {
            kept.is_bound = kept.socket.bind()?;
        }
        Ok(())
    }

    /// Sends connectivity checks to all other possible owners.
    pub(super) fn send_ice_checks(&self, checks: &[IceCheck]) {
        for link in self.links.values().filter(|link| link.peer != Peer::Local && !checks.is_empty()) {
            link.outbox.write(|message| message.ice_checks.extend_from_slice(checks));
        }
    }

    /// Registers a new link, and sends the whole list.
    pub(super) fn connect(&mut self, peer: Peer, began: Option<BootTime>) -> (u64, Arc<Outbox>) {
        let outbox = Arc::new(Outbox::default());
        outbox.write(|message| {
            message.changes = self.flows.keys().map(|flow| (*flow, FlowChange::Added)).collect();
            message.version = Some(self.version);
        });
        self.next_link += 1;
        self.links.insert(self.next_link, Link { peer, began, outbox: Arc::clone(&outbox), status: None });
        (self.next_link, outbox)
    }

    /// Removes a link. A newer link to the same peer inherits its replies.
    pub(super) fn disconnect(&mut self, id: u64) {
        let successor = self.successor(id);
        self.links.remove(&id);
        self.paths.values_mut().filter(|path| path.link == Some(id)).for_each(|path| path.link = successor);
    }

    /// Whether a peer has a link to its current process, with the current certificates of both ends.
    pub(super) fn is_linked(&self, peer: Peer, roles: &AddressRoles) -> bool {
        let is_retiring =
            |link: &Link| peer != Peer::Local && link.status.as_ref().is_some_and(|it| it.is_retiring);
        self.links
            .values()
            .any(|link| link.peer == peer && !is_retiring(link) && !roles.is_outdated(link.began))
    }

    pub(super) fn has_outdated_links(&self, roles: &AddressRoles) -> bool {
        self.links.values().any(|link| roles.is_outdated(link.began))
    }

    /// Returns the link that replaces this one, once it diverts the connections too.
    pub(super) fn successor(&self, id: u64) -> Option<u64> {
        let peer = self.links.get(&id)?.peer;
        self.links
            .range(id + 1..)
            .find(|(_, link)| link.peer == peer && link.status.is_some())
            .map(|(id, _)| *id)
    }

    /// Takes a packet from this host's kernel. Returns false if it is no reply of a kept connection.
    pub(super) fn send(&mut self, header: &TcpHeader, packet: &[u8], now: BootTime) -> bool {
        let flow = header.as_reply();
        let (Some(kept), Some(path)) = (self.flows.get_mut(&flow), self.paths.get_mut(&flow.address)) else {
            return false;
        };
        kept.active_at = now;
        kept.is_ending |= header.is_fin();
        kept.is_reset |= header.is_reset();
        match path.link.and_then(|id| self.links.get(&id)) {
            Some(link) => link.outbox.push(flow, packet.to_vec()),
            None => path.waiting.push(flow, packet.to_vec()),
        }
        true
    }

    /// Takes a forwarder's message. Returns the packets for the sockets.
    pub(super) fn receive(
        &mut self,
        id: u64,
        message: RelayMessage,
        now: BootTime,
        timeout: Duration,
    ) -> Vec<Vec<u8>> {
        // This process may have been frozen. The owner has then reset the clients, and the message is old.
        self.abort_unserved(now, timeout);
        let Some(link) = self.links.get_mut(&id) else { return Vec::new() };
        let held_before = message.status.map(|status| link.status.replace(status).unwrap_or_default().held);
        for (address, path) in &mut self.paths {
            let is_new = held_before.as_ref().is_some_and(|held| !held.contains(address));
            if link.holds(*address) && (is_new || path.link.is_none()) {
                path.switch_to(id, link, now);
            } else if path.link == Some(id) && (path.is_routed || link.holds(*address)) {
                path.alive_at = now;
            } else if path.link == Some(id) {
                (path.link, path.is_vacant) = (None, true);
            }
        }
        let mut packets = message.packets;
        packets.retain(|packet| TcpHeader::parse(packet).is_some_and(|header| self.accept(id, &header, now)));
        packets
    }

    /// Whether a client's packet is for a socket. Replies follow the way by which it came.
    fn accept(&mut self, id: u64, header: &TcpHeader, now: BootTime) -> bool {
        let flow = header.as_request();
        let Some(kept) = self.flows.get_mut(&flow) else { return false };
        if header.is_syn() {
            // The client reuses its port. The owner accepts the repeated SYN; this host must not.
            if !kept.socket.is_open() {
                self.unlist(&[(flow, FlowChange::Closed)]);
            }
            return false;
        }
        kept.active_at = now;
        kept.is_ending |= header.is_reset();
        if let (Some(path), Some(link)) = (self.paths.get_mut(&flow.address), self.links.get(&id))
            && path.link != Some(id)
            && (path.is_routed || link.holds(flow.address))
        {
            path.switch_to(id, link, now);
        }
        !kept.is_reset
    }

    /// Removes what has ended.
    pub(super) fn expire(&mut self, now: BootTime, timeout: Duration) {
        self.abort_unserved(now, timeout);
        let is_over = |kept: &KeptFlow| match now.since(kept.active_at) {
            // A failed handover leaves such connections. They continue without the relay.
            quiet if !kept.is_bound => quiet > 2 * timeout || !kept.socket.is_open(),
            quiet if quiet < LINGER => false,
            quiet => kept.has_ended() || quiet > UNSENT_LINGER && !kept.socket.is_open(),
        };
        // TCP does not repeat a reset, so the owner does.
        let end = |kept: &KeptFlow| {
            if kept.is_reset {
                Some(FlowChange::Aborted)
            } else {
                is_over(kept).then_some(FlowChange::Closed)
            }
        };
        self.unlist(
            &self.flows.iter().filter_map(|(flow, kept)| Some((*flow, end(kept)?))).collect::<Vec<_>>(),
        );
        let flows = &self.flows;
        self.paths.retain(|address, path| {
            now.since(path.listed_at) < timeout || flows.keys().any(|flow| flow.address == *address)
        });
    }

    /// Gives up the connections of each address that no forwarder has served in time.
    fn abort_unserved(&mut self, now: BootTime, timeout: Duration) {
        let (mut changes, mut count) = (Vec::new(), 0);
        for (address, path) in self.paths.iter_mut().filter(|(_, path)| path.is_lost(now, timeout)) {
            (path.link, path.alive_at, path.waiting) = (None, now, PacketQueue::default());
            for (flow, kept) in
                self.flows.iter().filter(|(flow, kept)| flow.address == *address && kept.is_bound)
            {
                // The close of an ended connection may not have reached its client either.
                changes.push((*flow, FlowChange::Aborted));
                count += u64::from(!kept.has_ended());
                kept.socket.abort();
            }
        }
        if count > 0 {
            tracing::warn!(count, "kept connections aborted, because no owner relays them");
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
