//! Replicates the client connections of each floating IP to every node that may hold it next.
//!
//! When an owner crashes, its clients keep waiting. The next owner resets their connections, so it
//! must know them. The owner therefore keeps a connection log per address and token, and sends
//! changes directly to its peers, independently of Redis and the quorum. Each peer is updated at
//! its own pace, one message at a time, and acknowledges its position in the log
//! (`connections/connection_log.rs`).
//!
//! All connections to a floating IP are tracked, not only tunnels. An idle keep-alive connection
//! would notice the failure on its next request, but a pending request (a long poll, a download)
//! would not. Only the request path knows which is which, and it must do no extra work for this.
//! Connections that open and close between two polls of the proxy are never replicated.

mod connection_log;
#[cfg(test)]
mod tests;

use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use connection_log::{ConnectionLog, ConnectionReplica, PeerCursor, TooManyConnections};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_floating_ip::ConnectionTuple;
use twinsite_model::{BootTime, FloatingIpName, NodeId, Token};

pub use connection_log::{PIECE_MAX, SyncChunk};

/// Interval at which the proxy is polled for changes. Peers may lag by this much.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between messages for an unchanged log, so that a lost replica is detected.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);
/// Retry delay after a peer failed to respond.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Timeout for one message to one peer.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(500);
/// Retention of a log that is no longer updated. Clients of a failed owner time out long before
/// that (Socket.IO: within 45 s).
const RETENTION_TIME: Duration = Duration::from_secs(120);
/// Number of replicas kept per address; the newest tokens win. After more moves within the
/// retention time, the oldest connections are not reset.
const TOKENS_MAX: usize = 4;

/// One replication message for one connection log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncMessage {
    pub ip: FloatingIpName,
    /// The token under which the owner accepted these connections.
    pub token: Token,
    /// The payload.
    pub piece: SyncChunk,
}

/// Reason for rejecting a replication message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SyncError {
    /// The token is older than all retained ones.
    #[error("newer tokens are known for this address")]
    Old,
    /// Another node has already sent connections under this token.
    #[error("the token belongs to another node")]
    NotTheHolder,
    /// The replica would exceed its size limit.
    #[error(transparent)]
    TooMany(#[from] TooManyConnections),
}

/// Transport for connection replication.
pub trait ConnectionSync: Clone + Send + Sync + 'static {
    /// Error of a failed call.
    type Error: fmt::Display + Send;

    /// Sends a message to a peer. Returns the number of the last change that the peer has.
    fn send_updates(
        &self,
        to: NodeId,
        call: SyncMessage,
        timeout: Duration,
    ) -> impl Future<Output = Result<u64, Self::Error>> + Send;
}

/// Connections opened or closed since the last poll, for one address and token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedConnections {
    pub ip: FloatingIpName,
    pub token: Token,
    /// Each connection, and whether it is open now.
    pub connections: Vec<(ConnectionTuple, bool)>,
}

/// Source of the open connections on this node.
pub trait OpenConnections: Send + 'static {
    /// Returns the changes since the last poll.
    fn changed(&self) -> Vec<ChangedConnections>;

    /// Returns the addresses that have connections, each with its current token.
    fn served(&self) -> Vec<(FloatingIpName, Token)>;
}

/// Selects the peers that receive the connections of an address.
pub trait SyncTargets: Send + 'static {
    /// Returns the other nodes that may hold the address next.
    fn of(&self, ip: &FloatingIpName) -> Vec<NodeId>;
}

type Key = (FloatingIpName, Token);

/// Connection logs of this node and replicas of its peers' logs. Clones share them.
#[derive(Clone, Default)]
pub struct Connections(Arc<Mutex<ConnectionTables>>);

#[derive(Default)]
struct ConnectionTables {
    /// This node's logs.
    connection_logs: BTreeMap<Key, LocalLog>,
    /// Replicas of other nodes' logs.
    copies: BTreeMap<Key, PeerReplica>,
    /// The addresses whose lease has expired since the last poll of the proxy.
    just_cut_off: BTreeSet<FloatingIpName>,
}

#[derive(Default)]
struct LocalLog {
    connection_log: ConnectionLog,
    listeners: BTreeMap<NodeId, PeerSyncState>,
    served_at: BootTime,
    /// The connections that were open when the token's lease last expired.
    cut_off: Vec<ConnectionTuple>,
}

/// Replication state of one peer for one log.
#[derive(Default)]
struct PeerSyncState {
    cursor: PeerCursor,
    sent_at: BootTime,
    /// The peer did not respond, or responded with an unexpected position.
    silent: bool,
}

impl PeerSyncState {
    fn is_due(&self, connection_log: &ConnectionLog, now: BootTime) -> bool {
        let every = match (self.silent, self.cursor.is_up_to_date(connection_log)) {
            (true, _) => RETRY_DELAY,
            (false, true) => RESEND_INTERVAL,
            (false, false) => Duration::ZERO,
        };
        now.since(self.sent_at) >= every
    }
}

struct PeerReplica {
    holder: NodeId,
    copy: ConnectionReplica,
    heard_at: BootTime,
}

impl Connections {
    fn lock(&self) -> MutexGuard<'_, ConnectionTables> {
        self.0.lock()
    }

    /// Returns all known connections, on any node, that were open at an address under tokens older
    /// than `token`. It adds those that an expired lease has cut off under `token` itself.
    pub fn before(&self, ip: &FloatingIpName, token: Token) -> Vec<ConnectionTuple> {
        let known = self.lock();
        let older = (ip.clone(), Token::default())..(ip.clone(), token);
        let own = known
            .connection_logs
            .range(older.clone())
            .flat_map(|(_, own)| own.connection_log.connections());
        let theirs = known
            .copies
            .range(older)
            .flat_map(|(_, theirs)| theirs.copy.connections());
        let cut_off = known
            .connection_logs
            .range((ip.clone(), Token::default())..=(ip.clone(), token))
            .flat_map(|(_, own)| own.cut_off.iter().copied());
        let mut all: Vec<_> = own.chain(theirs).chain(cut_off).collect();
        drop(known);
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Remembers the open connections of an address, before they are closed behind its fence. Their
    /// clients learn nothing of that, so this node must reset them if it regains the address.
    pub fn note_cut_off(&self, ip: &FloatingIpName) {
        let mut known = self.lock();
        // The newest connections reach the log only with the next poll.
        known.just_cut_off.insert(ip.clone());

        let logs = known.connection_logs.iter_mut();
        for (_, own) in logs.filter(|((name, _), own)| name == ip && own.connection_log.len() > 0) {
            own.cut_off = own.connection_log.connections().collect();
        }
    }

    /// Applies a peer's replication message. Returns the number of the last change in the replica.
    pub fn receive(
        &self,
        from: NodeId,
        call: SyncMessage,
        now: BootTime,
    ) -> Result<u64, SyncError> {
        let mut known = self.lock();
        let key = (call.ip, call.token);
        if !known.copies.contains_key(&key) {
            known.make_room(&key)?;
        }

        let copy = ConnectionReplica::default();
        let theirs = known.copies.entry(key).or_insert(PeerReplica {
            holder: from,
            copy,
            heard_at: now,
        });
        if theirs.holder != from {
            return Err(SyncError::NotTheHolder);
        }
        theirs.heard_at = now;
        Ok(theirs.copy.apply(call.piece)?)
    }

    fn record(&self, changed: ChangedConnections, now: BootTime) {
        let mut known = self.lock();
        let is_cut_off = known.just_cut_off.contains(&changed.ip);
        let own = known
            .connection_logs
            .entry((changed.ip, changed.token))
            .or_default();
        own.served_at = now;
        for (connection, is_open) in changed.connections {
            if !own.connection_log.record(connection, is_open) {
                metrics::counter!("twinsite_connections_left_out_total").increment(1);
            } else if is_open && is_cut_off {
                own.cut_off.push(connection);
            }
        }
    }

    /// Ends a poll of the proxy.
    fn record_served(&self, served: Vec<Key>, now: BootTime) {
        let mut known = self.lock();
        known.just_cut_off.clear();
        for key in served {
            if let Some(own) = known.connection_logs.get_mut(&key) {
                own.served_at = now;
            }
        }
    }

    /// Drops logs and replicas that are past their retention time.
    fn expire(&self, now: BootTime) {
        let mut known = self.lock();
        known
            .connection_logs
            .retain(|_, own| now.since(own.served_at) < RETENTION_TIME);
        known
            .copies
            .retain(|_, theirs| now.since(theirs.heard_at) < RETENTION_TIME);

        let own: usize = known
            .connection_logs
            .values()
            .map(|own| own.connection_log.len())
            .sum();
        let theirs: usize = known.copies.values().map(|theirs| theirs.copy.len()).sum();
        drop(known);
        metrics::gauge!("twinsite_connections_noted", "of" => "this_node").set(own as f64);
        metrics::gauge!("twinsite_connections_noted", "of" => "other_nodes").set(theirs as f64);
    }

    /// Returns the addresses for which this node has logs.
    fn addresses(&self) -> Vec<FloatingIpName> {
        let known = self.lock();
        let mut all: Vec<_> = known
            .connection_logs
            .keys()
            .map(|(ip, _)| ip.clone())
            .collect();
        all.dedup();
        all
    }

    /// Returns the next update for a peer, for one of the addresses that it may hold. Picks the log
    /// that was sent longest ago, so that a busy one cannot starve the others.
    fn next(
        &self,
        to: NodeId,
        of: &BTreeSet<FloatingIpName>,
        now: BootTime,
    ) -> Option<SyncMessage> {
        let mut known = self.lock();
        let connection_logs = known
            .connection_logs
            .iter_mut()
            .filter(|((ip, _), _)| of.contains(ip));
        let due = connection_logs.filter_map(|(key, log)| {
            let peer = log.listeners.entry(to).or_default();
            let is_due = peer.is_due(&log.connection_log, now);
            is_due.then_some((key, &log.connection_log, peer))
        });
        let ((ip, token), connection_log, peer) = due.min_by_key(|(.., peer)| peer.sent_at)?;
        peer.sent_at = now;

        Some(SyncMessage {
            ip: ip.clone(),
            token: *token,
            piece: peer.cursor.next(connection_log),
        })
    }

    /// Records a peer's response; `has` is `None` if there was none.
    fn record_response(&self, by: NodeId, call: &SyncMessage, has: Option<u64>) {
        let mut known = self.lock();
        let own = known
            .connection_logs
            .get_mut(&(call.ip.clone(), call.token));
        let Some(peer) = own.and_then(|own| own.listeners.get_mut(&by)) else {
            return;
        };

        peer.silent = match has {
            Some(has) => !peer.cursor.record_ack(&call.piece, has),
            None => {
                peer.cursor.record_failure();
                true
            }
        };
    }
}

impl ConnectionTables {
    /// Makes room for a new replica. Fails if all slots are taken by newer tokens.
    fn make_room(&mut self, key: &Key) -> Result<(), SyncError> {
        let of_ip = |(ip, _): &&Key| *ip == key.0;
        let tokens: Vec<_> = self.copies.keys().filter(of_ip).cloned().collect();
        if tokens.len() < TOKENS_MAX {
            return Ok(());
        }

        let oldest = &tokens[0];
        if key < oldest {
            return Err(SyncError::Old);
        }
        self.copies.remove(oldest);
        Ok(())
    }
}

/// Task that replicates this node's connections to its peers.
pub struct ConnectionReplicator<S: OpenConnections, L: SyncTargets, W: ConnectionSync> {
    /// Logs and replicas.
    pub connections: Connections,
    /// Source of the local connections.
    pub source: S,
    /// Selects the receiving peers.
    pub listeners: L,
    /// Transport to the peers.
    pub way: W,
}

impl<S: OpenConnections, L: SyncTargets, W: ConnectionSync> ConnectionReplicator<S, L, W> {
    /// Polls and replicates until cancelled.
    pub async fn run<M: NodeRuntime>(self, stop: CancellationToken) {
        // Peers with a running sender. Each peer gets one message at a time, at its own pace.
        let busy = Arc::new(Mutex::new(BTreeSet::new()));
        loop {
            let now = M::boot_now();
            for changed in self.source.changed() {
                self.connections.record(changed, now);
            }
            self.connections.record_served(self.source.served(), now);
            self.connections.expire(now);

            self.send_to_all_peers::<M>(&busy);
            record_task_progress();

            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = M::next_round(POLL_INTERVAL) => {}
            }
        }
    }

    fn send_to_all_peers<M: NodeRuntime>(&self, busy: &Arc<Mutex<BTreeSet<NodeId>>>) {
        let mut of: BTreeMap<NodeId, BTreeSet<FloatingIpName>> = BTreeMap::new();
        for ip in self.connections.addresses() {
            for node in self.listeners.of(&ip) {
                of.entry(node).or_default().insert(ip.clone());
            }
        }

        for (node, ips) in of {
            let is_idle = busy.lock().insert(node);
            if is_idle {
                let connections = self.connections.clone();
                let way = self.way.clone();
                let busy = Arc::clone(busy);
                drop(M::spawn(async move {
                    send_updates::<M, W>(&connections, &way, node, &ips).await;
                    busy.lock().remove(&node);
                }));
            }
        }
    }
}

/// Sends all pending updates to one peer.
async fn send_updates<M: NodeRuntime, W: ConnectionSync>(
    connections: &Connections,
    way: &W,
    node: NodeId,
    ips: &BTreeSet<FloatingIpName>,
) {
    while let Some(call) = connections.next(node, ips, M::boot_now()) {
        let has = way.send_updates(node, call.clone(), NOTIFY_TIMEOUT).await;
        if let Err(error) = &has {
            tracing::debug!(%node, %error, "connection replication to a node failed");
        }
        connections.record_response(node, &call, has.ok());
    }
}
