//! A node acknowledges no entry while its disk stalls. `OVERVIEW.md` describes trap 12 of openraft
//! 0.10.2.

use super::harness::{Net, Node, options, proposal, timing, until_ok, wait_for};
use super::storage::{initialise_single, single};
use crate::disk::{
    Disk, DiskContents, DiskError, DiskWrite, MemoryDisk, WriteCallback, WritePriority,
};
use crate::raft_types::{
    Address, Entry, Membership, Payload, SnapshotMeta, StoredMembership, log_id,
};
use crate::{LogIndex, SnapshotTransfer, pb, wire};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A disk that queues its writes, in order, while it is stalled.
#[derive(Default)]
struct StallControl {
    waiting: Mutex<Option<Vec<Batch>>>,
}

type Batch = (Vec<DiskWrite>, WritePriority, WriteCallback);

struct StallingDisk(MemoryDisk, Arc<StallControl>);

impl StallControl {
    fn begin(&self) {
        *self.waiting.lock() = Some(Vec::new());
    }

    fn end(&self, disk: &MemoryDisk) {
        for (writes, urgency, done) in self.waiting.lock().take().unwrap() {
            disk.submit(writes, urgency, done);
        }
    }
}

impl Disk for StallingDisk {
    fn load(&self) -> Result<DiskContents, DiskError> {
        self.0.load()
    }

    fn submit(&self, writes: Vec<DiskWrite>, urgency: WritePriority, done: WriteCallback) {
        match &mut *self.1.waiting.lock() {
            Some(waiting) => waiting.push((writes, urgency, done)),
            None => self.0.submit(writes, urgency, done),
        }
    }

    fn close(&self) {}
}

#[tokio::test(start_paused = true)]
async fn a_command_is_acknowledged_only_when_it_is_on_disk() {
    let disk = MemoryDisk::new(1);
    let stalled = Arc::new(StallControl::default());
    let node = single(Arc::new(StallingDisk(disk.clone(), Arc::clone(&stalled)))).await;
    initialise_single(&node).await;
    until_ok(async || node.propose(&proposal("before")).await).await;
    stalled.begin();

    let command = proposal("stalled");
    let mut proposed = Box::pin(node.propose(&command));
    let early = tokio::time::timeout(5 * timing().election_max, &mut proposed).await;
    assert!(early.is_err(), "{early:?}");
    stalled.end(&disk);
    proposed.await.unwrap();
}

/// Trap 12: a snapshot whose entries are already in the log is not installed. Its response
/// acknowledges those entries, and the leader never sends them again. They must therefore be on
/// disk by then.
#[tokio::test(start_paused = true)]
async fn trap_12_a_snapshot_is_answered_when_its_entries_are_on_disk() {
    let net = Net::new();
    let disk = MemoryDisk::new(2);
    let stalled = Arc::new(StallControl::default());
    let stalling = StallingDisk(disk.clone(), Arc::clone(&stalled));
    let node = Node::start(options(2), Arc::new(stalling), net.end(2))
        .await
        .unwrap();
    wait_for(&node, "taking part", |status| status.started).await;
    let inbound = node.inbound();
    let header = || pb::Header {
        cluster: "test".into(),
        protocol: 1,
        generation: 1,
        from: 1,
        to: 2,
        disk: 1,
        history: Some(crate::LogHistory::Unnamed.to_wire(false)),
        ..pb::Header::default()
    };
    let members = BTreeMap::from([(1, Address("node-1".into())), (2, Address("node-2".into()))]);
    let members = Membership::new(vec![BTreeSet::from([1, 2])], members).unwrap();
    let vote = pb::Vote {
        term: 1,
        node: 1,
        committed: true,
    };
    let append = |from: u64, through: u64| {
        let payload = |index| match index {
            0 => Payload::Membership(members.clone()),
            _ => Payload::Blank,
        };
        let entry = |index| {
            wire::from_entry(&Entry {
                log_id: log_id(1, index),
                payload: payload(index),
            })
        };

        let append = pb::Append {
            vote: Some(vote),
            previous: from
                .checked_sub(1)
                .map(|index| wire::from_log_id(&log_id(1, index))),
            entries: (from..=through).map(entry).collect(),
            committed: Some(wire::from_log_id(&log_id(1, through))),
        };
        let body = Some(pb::exchange_request::Body::Append(append));
        let inbound = inbound.clone();
        let message = pb::ExchangeRequest {
            header: Some(header()),
            body,
        };
        async move { inbound.exchange(message).await }
    };
    append(0, 1).await.unwrap();
    stalled.begin();
    let late = tokio::spawn(append(2, 3));
    wait_for(&node, "entries in memory", |status| {
        status.last_log == Some(LogIndex(3))
    })
    .await;

    let content = Bytes::from_static(b"never read");
    let stored = StoredMembership::new(Some(log_id(1, 0)), members.clone());
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(1, 3)),
        last_membership: stored,
    };
    let opening = pb::SnapshotOpening {
        header: Some(header()),
        vote: Some(vote),
        snapshot: Some(wire::from_snapshot(&meta, &content)),
    };
    let mut installed = Box::pin(inbound.install_snapshot(SnapshotTransfer { opening, content }));
    let early = tokio::time::timeout(5 * timing().election_max, &mut installed).await;
    assert!(early.is_err(), "{early:?}");
    stalled.end(&disk);
    installed.await.unwrap();
    late.await.unwrap().unwrap();
    assert!(
        disk.load()
            .unwrap()
            .log
            .iter()
            .any(|(index, _)| *index == 3)
    );
}
