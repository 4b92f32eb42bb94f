//! Replicates the client connections of each floating IP to every node that may hold it next.
//!
//! When an owner crashes, its clients keep waiting. The next owner resets their connections, so it must know
//! them. The owner therefore keeps a connection log per address and token, and sends changes directly to its
//! peers, independently of Redis and the quorum. Each peer is updated at its own pace, one message at a time,
//! and acknowledges its position in the log (`connections/roll.rs`).
//!
//! All connections to a floating IP are tracked, not only tunnels. An idle keep-alive connection would notice
//! the failure on its next request, but a pending request (a long poll, a download) would not. Only the
//! request path knows which is which, and it must do no extra work for this. Connections that open and close
//! between two polls of the proxy are never replicated.

mod roll;
#[cfg(test)]
mod tests;

use crate::machine::Machine;
use roll::{Copy, Roll, Told, TooMany};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_floating_ip::Connection;
use twinsite_model::{BootTime, FloatingIpName, NodeId, Token};

pub use roll::{PIECE_MAX, Piece};

/// Interval at which the proxy is polled for changes. Peers may lag by this much.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Interval between messages for an unchanged log, so that a lost replica is detected.
const SAY_AGAIN: Duration = Duration::from_secs(5);
/// Retry delay after a peer failed to respond.
const TRY_AGAIN: Duration = Duration::from_millis(500);
/// Timeout for one message to one peer.
const TELL_WITHIN: Duration = Duration::from_millis(500);
/// Retention of a log that is no longer updated. Clients of a failed owner time out long before that
/// (Socket.IO: within 45 s).
const KEPT: Duration = Duration::from_secs(120);
/// Number of replicas kept per address; the newest tokens win. After more moves within the retention time,
/// the oldest connections are not reset.
const TOKENS_MAX: usize = 4;

/// One replication message for one connection log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RollCall {
    /// The address.
    pub ip: FloatingIpName,
    /// The token under which the owner accepted these connections.
    pub token: Token,
    /// The payload.
    pub piece: Piece,
}

/// Reason for rejecting a replication message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RollRefused {
    /// The token is older than all retained ones.
    #[error("newer tokens are known for this address")]
    Old,
    /// Another node has already sent connections under this token.
    #[error("the token is another node's")]
    NotTheHolder,
    /// The replica would exceed its size limit.
    #[error(transparent)]
    TooMany(#[from] TooMany),
}

/// Transport for connection replication.
pub trait TellRolls: Clone + Send + Sync + 'static {
    /// Error of a failed call.
    type Error: fmt::Display + Send;

    /// Sends a message to a peer. Returns the number of the last change that the peer has.
    fn tell(
        &self,
        to: NodeId,
        call: RollCall,
        within: Duration,
    ) -> impl Future<Output = Result<u64, Self::Error>> + Send;
}

/// Connections opened or closed since the last poll, for one address and token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedConnections {
    /// The address.
    pub ip: FloatingIpName,
    /// The token.
    pub token: Token,
    /// Each connection, and whether it is open now.
    pub connections: Vec<(Connection, bool)>,
}

/// Source of the open connections on this node.
pub trait OpenConnections: Send + 'static {
    /// Returns the changes since the last poll.
    fn changed(&self) -> Vec<ChangedConnections>;

    /// Returns the addresses that have connections, each with its current token.
    fn served(&self) -> Vec<(FloatingIpName, Token)>;
}

/// Selects the peers that receive the connections of an address.
pub trait Listeners: Send + 'static {
    /// Returns the other nodes that may hold the address next.
    fn of(&self, ip: &FloatingIpName) -> Vec<NodeId>;
}

type Key = (FloatingIpName, Token);

/// Connection logs of this node and replicas of its peers' logs. Clones share them.
#[derive(Clone, Default)]
pub struct Connections(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    /// This node's logs.
    rolls: BTreeMap<Key, Own>,
    /// Replicas of other nodes' logs.
    copies: BTreeMap<Key, Theirs>,
}

#[derive(Default)]
struct Own {
    roll: Roll,
    listeners: BTreeMap<NodeId, Listener>,
    served_at: BootTime,
}

/// Replication state of one peer for one log.
#[derive(Default)]
struct Listener {
    told: Told,
    said_at: BootTime,
    /// The peer did not respond, or responded with an unexpected position.
    silent: bool,
}

impl Listener {
    fn is_due(&self, roll: &Roll, now: BootTime) -> bool {
        let every = match (self.silent, self.told.is_up_to_date(roll)) {
            (true, _) => TRY_AGAIN,
            (false, true) => SAY_AGAIN,
            (false, false) => Duration::ZERO,
        };
        now.since(self.said_at) >= every
    }
}

struct Theirs {
    holder: NodeId,
    copy: Copy,
    heard_at: BootTime,
}

impl Connections {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns all known connections, on any node, that were open at an address under tokens older than `token`.
    pub fn before(&self, ip: &FloatingIpName, token: Token) -> Vec<Connection> {
        let known = self.known();
        let older = (ip.clone(), Token::default())..(ip.clone(), token);
        let own = known.rolls.range(older.clone()).flat_map(|(_, own)| own.roll.connections());
        let theirs = known.copies.range(older).flat_map(|(_, theirs)| theirs.copy.connections());
        let mut all: Vec<_> = own.chain(theirs).collect();
        drop(known);
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Applies a peer's replication message. Returns the number of the last change in the replica.
    pub fn receive(&self, from: NodeId, call: RollCall, now: BootTime) -> Result<u64, RollRefused> {
        let mut known = self.known();
        let key = (call.ip, call.token);
        if !known.copies.contains_key(&key) {
            known.make_room(&key)?;
        }
        let copy = Copy::default();
        let theirs = known.copies.entry(key).or_insert(Theirs { holder: from, copy, heard_at: now });
        if theirs.holder != from {
            return Err(RollRefused::NotTheHolder);
        }
        theirs.heard_at = now;
        Ok(theirs.copy.take(call.piece)?)
    }

    /// Records changes to local connections.
    fn note(&self, changed: ChangedConnections, now: BootTime) {
        let mut known = self.known();
        let own = known.rolls.entry((changed.ip, changed.token)).or_default();
        own.served_at = now;
        for (connection, is_open) in changed.connections {
            if !own.roll.note(connection, is_open) {
                metrics::counter!("twinsite_connections_left_out_total").increment(1);
            }
        }
    }

    fn note_served(&self, served: Vec<Key>, now: BootTime) {
        let mut known = self.known();
        for key in served {
            if let Some(own) = known.rolls.get_mut(&key) {
                own.served_at = now;
            }
        }
    }

    /// Drops logs and replicas that are past their retention time.
    fn forget(&self, now: BootTime) {
        let mut known = self.known();
        known.rolls.retain(|_, own| now.since(own.served_at) < KEPT);
        known.copies.retain(|_, theirs| now.since(theirs.heard_at) < KEPT);
        let own: usize = known.rolls.values().map(|own| own.roll.len()).sum();
        let theirs: usize = known.copies.values().map(|theirs| theirs.copy.len()).sum();
        drop(known);
        metrics::gauge!("twinsite_connections_noted", "of" => "this_node").set(own as f64);
        metrics::gauge!("twinsite_connections_noted", "of" => "other_nodes").set(theirs as f64);
    }

    /// Returns the addresses for which this node has logs.
    fn addresses(&self) -> Vec<FloatingIpName> {
        let known = self.known();
        let mut all: Vec<_> = known.rolls.keys().map(|(ip, _)| ip.clone()).collect();
        all.dedup();
        all
    }

    /// Returns the next update for a peer, for one of the addresses that it may hold. Picks the log that was
    /// sent longest ago, so that a busy one cannot starve the others.
    fn next(&self, to: NodeId, of: &[FloatingIpName], now: BootTime) -> Option<RollCall> {
        let mut known = self.known();
        let rolls = known.rolls.iter_mut().filter(|((ip, _), _)| of.contains(ip));
        let due = rolls.filter_map(|(key, Own { roll, listeners, .. })| {
            let listener = listeners.entry(to).or_default();
            listener.is_due(roll, now).then_some((key, roll, listener))
        });
        let ((ip, token), roll, listener) = due.min_by_key(|(.., listener)| listener.said_at)?;
        listener.said_at = now;
        Some(RollCall { ip: ip.clone(), token: *token, piece: listener.told.next(roll) })
    }

    /// Records a peer's response; `has` is `None` if there was none.
    fn answered(&self, by: NodeId, call: &RollCall, has: Option<u64>) {
        let mut known = self.known();
        let own = known.rolls.get_mut(&(call.ip.clone(), call.token));
        let Some(listener) = own.and_then(|own| own.listeners.get_mut(&by)) else { return };
        listener.silent = match has {
            Some(has) => !listener.told.answered(&call.piece, has),
            None => {
                listener.told.unanswered();
                true
            }
        };
    }
}

impl Known {
    /// Makes room for a new replica. Fails if all slots are taken by newer tokens.
    fn make_room(&mut self, key: &Key) -> Result<(), RollRefused> {
        let of_ip = |(ip, _): &&Key| *ip == key.0;
        let tokens: Vec<_> = self.copies.keys().filter(of_ip).cloned().collect();
        let Some(oldest) = tokens.first().filter(|_| tokens.len() >= TOKENS_MAX) else { return Ok(()) };
        if key < oldest {
            return Err(RollRefused::Old);
        }
        self.copies.remove(oldest);
        Ok(())
    }
}

/// Task that replicates this node's connections to its peers.
pub struct Spreading<S: OpenConnections, L: Listeners, W: TellRolls> {
    /// Logs and replicas.
    pub connections: Connections,
    /// Source of the local connections.
    pub source: S,
    /// Selects the receiving peers.
    pub listeners: L,
    /// Transport to the peers.
    pub way: W,
}

impl<S: OpenConnections, L: Listeners, W: TellRolls> Spreading<S, L, W> {
    /// Polls and replicates until cancelled.
    pub async fn run<M: Machine>(self, stop: CancellationToken) {
        // Peers with a running sender. Each peer gets one message at a time, at its own pace.
        let busy = Arc::new(Mutex::new(BTreeSet::new()));
        loop {
            let now = M::boot_now();
            for changed in self.source.changed() {
                self.connections.note(changed, now);
            }
            self.connections.note_served(self.source.served(), now);
            self.connections.forget(now);
            self.tell_all::<M>(&busy);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = M::sleep(LOOK_EVERY) => {}
            }
        }
    }

    fn tell_all<M: Machine>(&self, busy: &Arc<Mutex<BTreeSet<NodeId>>>) {
        let mut of: BTreeMap<NodeId, Vec<FloatingIpName>> = BTreeMap::new();
        for ip in self.connections.addresses() {
            for node in self.listeners.of(&ip) {
                of.entry(node).or_default().push(ip.clone());
            }
        }
        for (node, ips) in of {
            let is_idle = busy.lock().unwrap_or_else(PoisonError::into_inner).insert(node);
            if is_idle {
                let (connections, way, busy) = (self.connections.clone(), self.way.clone(), Arc::clone(busy));
                drop(M::spawn(async move {
                    tell::<M, W>(&connections, &way, node, &ips).await;
                    busy.lock().unwrap_or_else(PoisonError::into_inner).remove(&node);
                }));
            }
        }
    }
}

/// Sends all pending updates to one peer.
async fn tell<M: Machine, W: TellRolls>(
    connections: &Connections,
    way: &W,
    node: NodeId,
    ips: &[FloatingIpName],
) {
    while let Some(call) = connections.next(node, ips, M::boot_now()) {
        let has = way.tell(node, call.clone(), TELL_WITHIN).await;
        if let Err(error) = &has {
            tracing::debug!(%node, %error, "connection replication to a node failed");
        }
        connections.answered(node, &call, has.ok());
    }
}
