//! Applies committed entries to the state, in memory, and keeps snapshots of it on disk.

use crate::changes::{StateBroadcast, StateChange};
use crate::disk::{self, Disk, DiskError, DiskWrite};
use crate::error::RaftStopReason;
use crate::pb;
use crate::raft_types::{
    Entry, LogId, Membership, Outcome, Payload, Snapshot, SnapshotMeta, StoredMembership, Types,
};
use crate::wire;
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{AsyncRuntime, OptionalSend};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use twinsite_model::{Format, State, encoding};

#[derive(Clone)]
pub(crate) struct StateMachine {
    core: Arc<Mutex<Core>>,
    published: Arc<StateBroadcast>,
    disk: Arc<dyn Disk>,
    /// The newest encoding that can be read.
    format_max: Format,
    /// Number of the openraft instance that uses this handle.
    instance: u64,
}

/// The data that applied entries modify.
#[derive(Clone, Default)]
struct Core {
    /// Number of the only openraft instance that may change this.
    instance: u64,
    applied: Option<LogId>,
    membership: StoredMembership,
    state: State,
    /// IDs of all former members.
    retired: BTreeSet<u64>,
    snapshot: Option<(SnapshotMeta, Bytes)>,
}

impl StateMachine {
    /// Creates a state machine with the given snapshot. openraft installs it and applies the log
    /// from there.
    pub(crate) fn new(
        published: Arc<StateBroadcast>,
        disk: Arc<dyn Disk>,
        snapshot: Option<(Vec<u8>, Bytes)>,
        format_max: Format,
    ) -> Result<Self, DiskError> {
        let snapshot = snapshot
            .map(|(header, content)| open_snapshot(&header, content))
            .transpose()?;
        let core = Core {
            snapshot,
            ..Core::default()
        };
        Ok(Self {
            core: Arc::new(Mutex::new(core)),
            published,
            disk,
            format_max,
            instance: 0,
        })
    }

    /// Returns a handle for a new openraft instance. The worker of an earlier one may still run,
    /// and must not apply an entry that the new one applies too.
    pub(crate) fn hand_over(&self) -> Self {
        let mut core = self.core();
        core.instance += 1;
        Self {
            instance: core.instance,
            ..self.clone()
        }
    }

    fn writable_core(&self) -> io::Result<MutexGuard<'_, Core>> {
        let core = Some(self.core()).filter(|core| core.instance == self.instance);
        core.ok_or_else(|| io::Error::other("another instance has the state"))
    }

    fn core(&self) -> MutexGuard<'_, Core> {
        // At worst a panic leaves an entry half applied, and openraft then stops the node.
        self.core.lock()
    }

    fn apply_one(&self, entry: &Entry) -> io::Result<Outcome> {
        let mut core = self.writable_core()?;
        let outcome = match &entry.payload {
            Payload::Blank => None,
            Payload::Membership(membership) => {
                core.adopt(StoredMembership::new(
                    Some(entry.log_id),
                    membership.clone(),
                ));
                self.published.set_members(&core.retired, core.members());
                None
            }
            Payload::Normal(command) => {
                let index = entry.log_id.index;
                let (format, proposal) = encoding::decode_entry(&command.0, self.format_max)
                    .map_err(|error| {
                        // Never skip an unreadable entry, because this node's state would diverge
                        // from the others.
                        let reason = RaftStopReason::Undecodable {
                            index,
                            why: error.to_string(),
                        };
                        self.published.stop(reason.clone());
                        io::Error::other(reason)
                    })?;

                let before = core.state.revision;
                let applied = core.state.apply_entry(index, format, &proposal);
                if applied.revision != before {
                    self.published.publish(StateChange {
                        revision: applied.revision,
                        events: applied.events.clone(),
                        state: Arc::new(core.state.clone()),
                        skipped: false,
                    });
                }
                Some(applied)
            }
        };

        core.applied = Some(entry.log_id);
        self.published.set_applied(entry.log_id.index);
        Ok(Outcome(outcome))
    }

    /// Stores a snapshot on disk and in memory, unless a newer one is stored.
    async fn store_snapshot(&self, meta: &SnapshotMeta, content: &Bytes) -> io::Result<()> {
        let durable = {
            let mut core = self.writable_core()?;
            if core
                .snapshot
                .as_ref()
                .is_some_and(|(current, _)| current.last_log_id > meta.last_log_id)
            {
                return Ok(());
            }

            core.snapshot = Some((meta.clone(), content.clone()));
            let header = wire::encode(&wire::from_snapshot(meta, content));

            // Submit under the lock, so that two snapshots reach the disk in the order decided
            // here.
            let (done, is_done) = tokio::sync::oneshot::channel();
            self.disk.submit(
                vec![DiskWrite::Snapshot {
                    header,
                    content: content.clone(),
                }],
                disk::WritePriority::Now,
                Box::new(move |result| drop(done.send(result))),
            );
            is_done
        };

        durable
            .await
            .unwrap_or(Err(DiskError::Closed))
            .map_err(|error| {
                self.published.stop(RaftStopReason::Disk(error.clone()));
                io::Error::other(error)
            })
    }
}

impl Core {
    fn adopt(&mut self, membership: StoredMembership) {
        let is_member = |membership: &Membership, node: &u64| membership.get_node(node).is_some();
        let gone = self.membership.nodes().map(|(node, _)| *node);
        self.retired
            .extend(gone.filter(|node| !is_member(membership.membership(), node)));
        self.membership = membership;
    }

    fn members(&self) -> BTreeSet<u64> {
        self.membership.nodes().map(|(node, _)| *node).collect()
    }

    fn content(&self) -> Bytes {
        let content = pb::SnapshotContent {
            state: encoding::encode_state(&self.state).into(),
            retired: self.retired.iter().copied().collect(),
        };
        wire::encode(&content).into()
    }
}

/// Reads a snapshot's header and checks the content against it.
fn open_snapshot(header: &[u8], content: Bytes) -> Result<(SnapshotMeta, Bytes), DiskError> {
    let damaged = |what: wire::WireError| DiskError::Damaged {
        path: "of this node".to_owned(),
        what: format!("the snapshot: {what}"),
    };
    let header: pb::SnapshotHeader = wire::decode(header).map_err(damaged)?;
    let meta = wire::to_snapshot(header, &content).map_err(damaged)?;
    Ok((meta, content))
}

impl<RT: AsyncRuntime> RaftStateMachine<Types<RT>> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let core = self.core();
        Ok((core.applied, core.membership.clone()))
    }

    async fn apply<Entries>(&mut self, mut entries: Entries) -> io::Result<()>
    where
        Entries: Stream<Item = io::Result<EntryResponder<Types<RT>>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcome = self.apply_one(&entry)?;
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            view: self.core().clone(),
            machine: self.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, content: Bytes) -> io::Result<()> {
        let undecodable = |why: String| {
            let index = meta.last_log_id.map_or(0, |id| id.index);
            let reason = RaftStopReason::Undecodable {
                index,
                why: format!("in the snapshot up to this entry: {why}"),
            };
            self.published.stop(reason.clone());
            io::Error::other(reason)
        };
        let decoded: pb::SnapshotContent =
            wire::decode(&content).map_err(|error| undecodable(error.to_string()))?;
        let state = encoding::decode_state_as(&decoded.state, self.format_max)
            .map_err(|error| undecodable(error.to_string()))?;
        self.store_snapshot(meta, &content).await?;

        let mut core = self.writable_core()?;
        core.applied = meta.last_log_id;
        core.membership = meta.last_membership.clone();
        core.retired = decoded.retired.into_iter().collect();
        core.state = state;
        self.published.set_members(&core.retired, core.members());
        let state = Arc::new(core.state.clone());
        let revision = state.revision;
        self.published.publish(StateChange {
            revision,
            events: Vec::new(),
            state,
            skipped: true,
        });
        if let Some(last) = core.applied {
            self.published.set_applied(last.index);
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let current = self.core().snapshot.clone();
        Ok(current.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Encodes a snapshot of the state as it was when the builder was created.
pub(crate) struct Builder {
    view: Core,
    machine: StateMachine,
}

impl<RT: AsyncRuntime> RaftSnapshotBuilder<Types<RT>> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let content = self.view.content();
        let meta = SnapshotMeta {
            last_log_id: self.view.applied,
            last_membership: self.view.membership.clone(),
        };
        self.machine.store_snapshot(&meta, &content).await?;
        Ok(Snapshot {
            meta,
            snapshot: content,
        })
    }
}
