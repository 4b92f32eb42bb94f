//! Subscriptions to the state: one item for each applied revision.

use crate::error::RaftStopReason;
use crate::status::LogIndex;
use arc_swap::ArcSwap;
use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{broadcast, watch};
use twinsite_membership::MembershipCheck;
use twinsite_model::{Event, Exclusions, NodeId, Revision, State};

/// One applied revision.
#[derive(Debug, Clone)]
pub struct StateChange {
    pub revision: Revision,
    /// The events of this revision. Empty after a snapshot, which skips revisions.
    pub events: Vec<Event>,
    /// The state at this revision.
    pub state: Arc<State>,
    /// Whether revisions before this one were skipped because a snapshot replaced the state.
    pub skipped: bool,
}

/// Stream of state changes. The buffer is bounded: a slow reader gets an error and never blocks the
/// state machine.
#[derive(Debug)]
pub struct StateSubscription {
    changes: broadcast::Receiver<Arc<StateChange>>,
    after: Revision,
}

/// The reader was too slow and missed changes. Call [`crate::Consensus::subscribe`] again and
/// continue from its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{missed} changes were missed: subscribe again")]
pub struct SubscriptionLag {
    /// Number of missed changes.
    pub missed: u64,
}

/// Reason why a subscription ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SubscriptionEnd {
    /// The reader was too slow.
    #[error(transparent)]
    Lagged(#[from] SubscriptionLag),
    /// Raft has shut down.
    #[error("the consensus is gone")]
    Closed,
}

impl StateSubscription {
    /// Returns a change that is waiting, if any. After an error the subscription must be replaced.
    pub fn next_waiting(&mut self) -> Option<Result<Arc<StateChange>, SubscriptionEnd>> {
        self.next().now_or_never()
    }

    /// Returns the next change. After an error the subscription must be replaced.
    pub async fn next(&mut self) -> Result<Arc<StateChange>, SubscriptionEnd> {
        loop {
            match self.changes.recv().await {
                // Published after subscribing but before the initial state was read, so that state
                // already includes it.
                Ok(change) if change.revision <= self.after => {}
                Ok(change) => return Ok(change),
                Err(broadcast::error::RecvError::Lagged(missed)) => {
                    return Err(SubscriptionLag { missed }.into());
                }
                Err(broadcast::error::RecvError::Closed) => return Err(SubscriptionEnd::Closed),
            }
        }
    }
}

/// Publishes the state machine's output to the rest of the node.
pub(crate) struct StateBroadcast {
    state: ArcSwap<State>,
    changes: broadcast::Sender<Arc<StateChange>>,
    /// One more than the index of the last applied entry; zero before the first.
    applied: watch::Sender<u64>,
    /// IDs of the former members and of the current members.
    members: Mutex<(BTreeSet<u64>, BTreeSet<u64>)>,
    membership: MembershipCheck,
    stopped: watch::Sender<Option<RaftStopReason>>,
}

impl StateBroadcast {
    pub(crate) fn new(capacity: usize, membership: MembershipCheck) -> Self {
        Self {
            state: ArcSwap::from_pointee(State::default()),
            changes: broadcast::Sender::new(capacity),
            applied: watch::Sender::new(0),
            members: Mutex::default(),
            membership,
            stopped: watch::Sender::new(None),
        }
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// Returns the current state and a subscription to all later changes.
    pub(crate) fn subscribe(&self) -> (Arc<State>, StateSubscription) {
        let changes = self.changes.subscribe();
        let state = self.state();
        let after = state.revision;
        (state, StateSubscription { changes, after })
    }

    pub(crate) fn publish(&self, change: StateChange) {
        let excludes = |event: &Event| {
            matches!(
                event,
                Event::CertificateWithdrawn { .. } | Event::NodeRetired(_)
            )
        };
        if change.skipped || change.events.iter().any(excludes) {
            self.exclude(&change.state);
        }
        self.state.store(Arc::clone(&change.state));
        let _nobody_listens = self.changes.send(Arc::new(change));
    }

    pub(crate) fn set_applied(&self, index: u64) {
        self.applied.send_replace(index + 1);
    }

    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(crate) fn applied_index(&self) -> Option<LogIndex> {
        self.applied.borrow().checked_sub(1).map(LogIndex)
    }

    pub(crate) fn set_members(&self, retired: &BTreeSet<u64>, present: BTreeSet<u64>) {
        *self.members() = (retired.clone(), present);
        self.exclude(&self.state());
    }

    /// Updates the check of certificates. A removed node counts from the moment given by
    /// [`Self::is_excluded`].
    fn exclude(&self, state: &State) {
        let mut exclusions = Exclusions::of(state);
        let (former, present) = self.members().clone();
        for node in former {
            exclusions.removed.entry(NodeId(node)).or_default();
        }
        exclusions
            .removed
            .retain(|node, _| !present.contains(&node.0));
        self.membership.exclude(&exclusions);
    }

    fn members(&self) -> MutexGuard<'_, (BTreeSet<u64>, BTreeSet<u64>)> {
        self.members.lock()
    }

    /// Whether the ID belongs to a node that was removed from the membership or the specification,
    /// also before a restore.
    pub(crate) fn is_retired(&self, node: NodeId) -> bool {
        self.members().0.contains(&node.0)
            || self.state.load().retired_nodes.contains(&node)
            || self.membership.exclusions().removed.contains_key(&node)
    }

    /// Whether messages from this node are rejected. A node removed from the specification
    /// participates until the membership follows. Its vote may be needed for that change, and it
    /// may have the newest log.
    pub(crate) fn is_excluded(&self, node: NodeId) -> bool {
        self.is_retired(node) && !self.members().1.contains(&node.0)
    }

    /// Records why the node stops. Only the first reason is kept.
    pub(crate) fn stop(&self, reason: RaftStopReason) {
        let is_first = self.stopped.send_if_modified(|stopped| {
            let is_first = stopped.is_none();
            stopped.get_or_insert_with(|| reason.clone());
            is_first
        });
        if is_first && reason != RaftStopReason::Shutdown {
            tracing::error!(%reason, "consensus is stopping");
        }
    }

    pub(crate) fn stopped(&self) -> Option<RaftStopReason> {
        self.stopped.borrow().clone()
    }

    /// Waits until the node stops, and returns the reason.
    pub(crate) async fn until_stopped(&self) -> RaftStopReason {
        let mut stopped = self.stopped.subscribe();
        let reason = stopped.wait_for(Option::is_some).await;
        reason
            .ok()
            .and_then(|reason| reason.clone())
            .unwrap_or(RaftStopReason::Shutdown)
    }
}
