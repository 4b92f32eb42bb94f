use super::connection_log::{Limits, ROLL_MAX};
use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::time::{Instant, sleep};
use twinsite_consensus::TokioRuntime;

const SOON: Duration = Duration::from_secs(10);
const HOLDER: NodeId = NodeId(1);

fn connection(number: u32) -> ConnectionTuple {
    let client = std::net::Ipv4Addr::from(0x0a00_0000 + number).into();
    ConnectionTuple {
        client,
        client_port: 40_000,
        port: 443,
    }
}

fn public() -> FloatingIpName {
    FloatingIpName::new("public").unwrap()
}

fn token(epoch: u64) -> Token {
    Token::new(1, epoch)
}

fn all(connections: impl Iterator<Item = ConnectionTuple>) -> Vec<ConnectionTuple> {
    connections.collect()
}

fn changed(connections: Vec<(ConnectionTuple, bool)>) -> ChangedConnections {
    ChangedConnections {
        ip: public(),
        token: token(1),
        connections,
    }
}

/// Returns an empty log with the given limits on retained changes and connections per message.
fn log_with_limits(changes: usize, piece: usize) -> ConnectionLog {
    let mut connection_log = ConnectionLog::default();
    let limits = &mut connection_log.limits;
    *limits = Limits { changes, piece };
    connection_log
}

/// An event that affects the log, the network or the replica.
#[derive(Debug, Clone)]
enum SyncEvent {
    Changes(u32, bool),
    /// A message is delivered and acknowledged.
    Told,
    RequestLost,
    AnswerLost,
    /// A message times out and is delivered later.
    Late,
    /// The delayed messages arrive.
    Comes,
    /// The peer restarts.
    Forgotten,
}

fn sync_event() -> impl Strategy<Value = SyncEvent> {
    prop_oneof![
        8 => (0_u32..24, any::<bool>()).prop_map(|(number, is_open)| SyncEvent::Changes(number, is_open)),
        6 => Just(SyncEvent::Told),
        1 => Just(SyncEvent::RequestLost),
        1 => Just(SyncEvent::AnswerLost),
        1 => Just(SyncEvent::Late),
        1 => Just(SyncEvent::Comes),
        1 => Just(SyncEvent::Forgotten),
    ]
}

proptest! {
    /// Under loss, delay and restarts, a replica never overstates its position. Once the network is
    /// healthy, it converges within twice as many messages as there are chunks.
    #[test]
    fn a_replica_converges_to_the_log(history in prop::collection::vec(sync_event(), 0..200), changes in 1_usize..12, piece in 1_usize..5) {
        let mut connection_log = log_with_limits(changes, piece);
        let mut cursor = PeerCursor::default();
        let mut copy = ConnectionReplica::default();
        let mut late = Vec::new();
        for event in history {
            match event {
                SyncEvent::Changes(number, is_open) => prop_assert!(connection_log.record(connection(number), is_open)),
                SyncEvent::Told => {
                    let piece = cursor.next(&connection_log);
                    let has = copy.apply(piece.clone()).unwrap();
                    cursor.record_ack(&piece, has);
                    if cursor.is_up_to_date(&connection_log) {
                        prop_assert_eq!(all(copy.connections()), all(connection_log.connections()));
                    }
                }
                SyncEvent::RequestLost => {
                    cursor.next(&connection_log);
                    cursor.record_failure();
                }
                SyncEvent::AnswerLost => {
                    copy.apply(cursor.next(&connection_log)).unwrap();
                    cursor.record_failure();
                }
                SyncEvent::Late => {
                    late.push(cursor.next(&connection_log));
                    cursor.record_failure();
                }
                SyncEvent::Comes => {
                    for piece in late.drain(..) {
                        copy.apply(piece).unwrap();
                    }
                }
                SyncEvent::Forgotten => copy = ConnectionReplica::default(),
            }
        }
        // The sender may overestimate the peer's position, or the peer may have lost earlier parts.
        // Allow for the wasted rest of that snapshot, a new snapshot, and the changes made during
        // it.
        let enough = 4 + 2 * (connection_log.len() / piece + 1) + changes;
        let mut messages = 0;
        loop {
            let next = cursor.next(&connection_log);
            let has = copy.apply(next.clone()).unwrap();
            let leads_on = cursor.record_ack(&next, has);
            messages += 1;
            if leads_on && cursor.is_up_to_date(&connection_log) {
                break;
            }
            prop_assert!(messages <= enough, "{:?} after {} messages", cursor, messages);
        }
        prop_assert_eq!(all(copy.connections()), all(connection_log.connections()));
    }
}

/// Changes made during a snapshot transfer are neither lost nor mistaken for corruption.
#[test]
fn changes_during_a_snapshot_are_replicated() {
    let mut connection_log = log_with_limits(4, 2);
    for number in 0..8 {
        connection_log.record(connection(number), true);
    }

    let mut cursor = PeerCursor::default();
    let mut copy = ConnectionReplica::default();
    let mut changes = [(7, false), (100, true), (0, false)].into_iter();
    let mut messages = 0;
    while !cursor.is_up_to_date(&connection_log) {
        let piece = cursor.next(&connection_log);
        let has = copy.apply(piece.clone()).unwrap();
        assert!(cursor.record_ack(&piece, has), "{piece:?}");
        if let Some((number, is_open)) = changes.next() {
            connection_log.record(connection(number), is_open);
        }
        messages += 1;
        assert!(messages < 20);
    }
    assert_eq!(all(copy.connections()), all(connection_log.connections()));
}

/// The replica keeps its old contents during a snapshot transfer, because the owner may crash
/// halfway.
#[test]
fn a_replica_keeps_its_contents_during_a_snapshot() {
    let mut connection_log = log_with_limits(1, 1);
    let mut cursor = PeerCursor::default();
    let mut copy = ConnectionReplica::default();
    let sync_once =
        |connection_log: &ConnectionLog, cursor: &mut PeerCursor, copy: &mut ConnectionReplica| {
            let piece = cursor.next(connection_log);
            let has = copy.apply(piece.clone()).unwrap();
            cursor.record_ack(&piece, has);
            piece
        };

    for number in 0..3 {
        connection_log.record(connection(number), true);
        sync_once(&connection_log, &mut cursor, &mut copy);
    }
    for number in 3..6 {
        connection_log.record(connection(number), true);
    }

    let first = sync_once(&connection_log, &mut cursor, &mut copy);
    assert!(
        matches!(
            first,
            SyncChunk::Part {
                number: 0,
                last: false,
                ..
            }
        ),
        "{first:?}"
    );

    for number in 0..3 {
        assert!(copy.connections().any(|known| known == connection(number)));
    }
}

#[test]
fn a_checksum_mismatch_resets_the_replica() {
    let mut connection_log = ConnectionLog::default();
    connection_log.record(connection(1), true);
    let mut cursor = PeerCursor::default();
    let mut copy = ConnectionReplica::default();
    let SyncChunk::Changes { from, changes, sum } = cursor.next(&connection_log) else {
        panic!("one change is kept")
    };

    let wrong = SyncChunk::Changes {
        from,
        changes,
        sum: sum ^ 1,
    };
    assert_eq!(copy.apply(wrong.clone()), Ok(0));
    assert!(!cursor.record_ack(&wrong, 0));

    let right = cursor.next(&connection_log);
    assert_eq!(copy.apply(right), Ok(1));
    assert_eq!(all(copy.connections()), [connection(1)]);
}

#[test]
fn logs_and_replicas_are_bounded() {
    let mut connection_log = ConnectionLog::default();
    let max = u32::try_from(ROLL_MAX).unwrap();
    for number in 0..max {
        assert!(connection_log.record(connection(number), true));
    }
    assert!(
        !connection_log.record(connection(max), true),
        "those that were there first stay"
    );
    assert!(
        connection_log.record(connection(0), false) && connection_log.record(connection(max), true)
    );

    let mut copy = ConnectionReplica::default();
    let mut number = 0;
    let refused = loop {
        let connections = (0..2_048)
            .map(|each| connection(number * 2_048 + each))
            .collect();
        let piece = SyncChunk::Part {
            at: 1,
            number,
            connections,
            until: 1,
            last: false,
        };
        match copy.apply(piece) {
            Ok(_) => number += 1,
            Err(refused) => break refused,
        }
    };
    assert_eq!((refused, copy.len()), (TooManyConnections, 0));
    assert!(number as usize * 2_048 <= ROLL_MAX);
}

fn opened(number: u32, count: u64) -> SyncChunk {
    SyncChunk::Part {
        at: count,
        number: 0,
        connections: vec![connection(number)],
        until: count,
        last: true,
    }
}

#[test]
fn lookup_returns_older_tokens_and_eviction_keeps_the_newest() {
    let connections = Connections::default();
    let now = BootTime(SOON);
    let receive = |epoch, number| {
        let call = SyncMessage {
            ip: public(),
            token: token(epoch),
            piece: opened(number, 1),
        };
        connections.receive(HOLDER, call, now)
    };
    for epoch in 2..=5 {
        assert_eq!(receive(epoch, epoch as u32), Ok(1));
    }
    assert_eq!(
        connections.before(&public(), token(4)),
        [connection(2), connection(3)]
    );
    assert_eq!(receive(6, 6), Ok(1));
    assert_eq!(receive(1, 1), Err(SyncError::Old));
    let all: Vec<_> = (3..=6).map(connection).collect();
    assert_eq!(
        connections.before(&public(), token(9)),
        all,
        "the oldest made room"
    );
    assert_eq!(
        connections.before(&FloatingIpName::new("second").unwrap(), token(9)),
        []
    );

    let call = SyncMessage {
        ip: public(),
        token: token(6),
        piece: opened(7, 2),
    };
    assert_eq!(
        connections.receive(NodeId(2), call, now),
        Err(SyncError::NotTheHolder)
    );
    connections.expire(now + RETENTION_TIME / 2);
    assert_eq!(connections.before(&public(), token(9)), all);
    connections.expire(now + RETENTION_TIME);
    assert_eq!(connections.before(&public(), token(9)), []);
}

/// A node that regains an address also resets the connections that it had under an older token.
#[test]
fn an_expired_lease_also_cuts_off_the_connections_of_the_next_poll() {
    let connections = Connections::default();
    let poll = |opened| {
        connections.record(changed(vec![(connection(opened), true)]), BootTime(SOON));
        connections.record_served(Vec::new(), BootTime(SOON));
    };

    poll(1);
    connections.note_cut_off(&public());
    poll(2);
    poll(3);
    assert_eq!(
        connections.before(&public(), token(1)),
        [1, 2].map(connection)
    );
}

#[test]
fn lookup_includes_local_connections_under_older_tokens() {
    let connections = Connections::default();
    connections.record(
        changed(vec![(connection(1), true), (connection(2), true)]),
        BootTime(SOON),
    );
    connections.record(changed(vec![(connection(2), false)]), BootTime(SOON));
    assert_eq!(connections.before(&public(), token(3)), [connection(1)]);
    assert_eq!(
        connections.before(&public(), token(1)),
        [],
        "those that are served now"
    );
}

/// A proxy whose connections the test opens and closes.
#[derive(Clone, Default)]
struct FakeProxy(Arc<Mutex<Vec<(ConnectionTuple, bool)>>>);

impl FakeProxy {
    fn set(&self, number: u32, is_open: bool) {
        self.0.lock().push((connection(number), is_open));
    }
}

impl OpenConnections for FakeProxy {
    fn changed(&self) -> Vec<ChangedConnections> {
        vec![changed(std::mem::take(&mut *self.0.lock()))]
    }

    fn served(&self) -> Vec<(FloatingIpName, Token)> {
        vec![(public(), token(1))]
    }
}

/// Transport to two peers that loses the request or the response of every other call.
#[derive(Clone)]
struct LossyTransport {
    others: Arc<BTreeMap<NodeId, Mutex<Connections>>>,
    sent: Arc<AtomicU32>,
}

impl SyncTargets for LossyTransport {
    fn of(&self, ip: &FloatingIpName) -> Vec<NodeId> {
        assert_eq!(*ip, public());
        self.others.keys().copied().collect()
    }
}

impl ConnectionSync for LossyTransport {
    type Error = &'static str;

    async fn send_updates(
        &self,
        to: NodeId,
        call: SyncMessage,
        _: Duration,
    ) -> Result<u64, Self::Error> {
        let number = self.sent.fetch_add(1, Ordering::SeqCst) % 4;
        if number == 0 {
            return Err("lost on its way");
        }

        let there = self.others[&to].lock().clone();
        let has = there
            .receive(HOLDER, call, TokioRuntime::boot_now())
            .map_err(|_| "refused")?;
        if number == 1 {
            Err("the answer was lost")
        } else {
            Ok(has)
        }
    }
}

impl LossyTransport {
    async fn wait_for_replicas(&self, wanted: &[u32]) {
        let wanted: Vec<_> = wanted.iter().copied().map(connection).collect();
        let deadline = Instant::now() + SOON;
        for (node, there) in &*self.others {
            loop {
                let known = there.lock().before(&public(), token(2));
                if known == wanted {
                    break;
                }
                assert!(
                    Instant::now() < deadline,
                    "{node} knows {known:?}, not {wanted:?}"
                );
                sleep(Duration::from_millis(5)).await;
            }
        }
    }
}

/// Runs the real task over a lossy network. It needs no store and no quorum, and the replicas
/// outlive the owner.
#[tokio::test(start_paused = true)]
async fn replication_survives_message_loss_and_the_owner_stopping() {
    let others = [NodeId(2), NodeId(3)].map(|node| (node, Mutex::default()));
    let way = LossyTransport {
        others: Arc::new(others.into()),
        sent: Arc::default(),
    };
    let proxy = FakeProxy::default();
    let stop = CancellationToken::new();
    let connections = Connections::default();
    let spreading = ConnectionReplicator {
        connections,
        source: proxy.clone(),
        listeners: way.clone(),
        way: way.clone(),
    };
    let running = tokio::spawn(spreading.run::<TokioRuntime>(stop.clone()));
    for number in 1..=5 {
        proxy.set(number, true);
    }
    way.wait_for_replicas(&[1, 2, 3, 4, 5]).await;
    proxy.set(3, false);
    proxy.set(6, true);
    way.wait_for_replicas(&[1, 2, 4, 5, 6]).await;

    // One peer restarts while the log is unchanged. The periodic message detects its empty replica.
    *way.others[&NodeId(2)].lock() = Connections::default();
    way.wait_for_replicas(&[1, 2, 4, 5, 6]).await;
    stop.cancel();
    running.await.unwrap();
    way.wait_for_replicas(&[1, 2, 4, 5, 6]).await;
}
