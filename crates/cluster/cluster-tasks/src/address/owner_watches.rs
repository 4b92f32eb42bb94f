//! Passes the owner of each floating IP, and the leader, to the lease tasks. A revision then wakes
//! only the task of its address.

use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use twinsite_consensus::{Consensus, SubscriptionEnd};
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{FloatingIpName, NodeId, Owner, State};

/// The senders for all lease tasks. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct OwnerWatches {
    owners: Arc<Mutex<OwnerSenders>>,
    leader: watch::Sender<Option<NodeId>>,
}

#[derive(Default)]
struct OwnerSenders {
    /// The state that the senders reflect.
    state: Arc<State>,
    senders: BTreeMap<FloatingIpName, watch::Sender<Option<Owner>>>,
}

/// The receivers of one lease task.
pub(crate) struct OwnerWatch {
    pub(crate) owner: watch::Receiver<Option<Owner>>,
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
}

impl OwnerWatches {
    fn owners(&self) -> MutexGuard<'_, OwnerSenders> {
        self.owners.lock()
    }

    /// Returns the receivers for an address.
    pub(crate) fn watch(&self, ip: &FloatingIpName) -> OwnerWatch {
        let mut owners = self.owners();
        let current = owners.state.owner(ip).cloned();
        let sender = owners
            .senders
            .entry(ip.clone())
            .or_insert_with(|| watch::Sender::new(current));
        OwnerWatch {
            owner: sender.subscribe(),
            leader: self.leader.subscribe(),
        }
    }

    /// Follows the state and the leader until Raft has shut down.
    pub(crate) async fn run<M: NodeRuntime>(self, raft: Consensus<M>) {
        let mut status = raft.status();
        let (_, mut changes) = raft.subscribe();
        loop {
            let leader = status.borrow_and_update().leader;
            self.leader
                .send_if_modified(|known| std::mem::replace(known, leader) != leader);
            self.publish(raft.state());
            record_task_progress();
            tokio::select! {
                biased;
                change = changes.next() => match change {
                    Ok(_) => {}
                    Err(SubscriptionEnd::Lagged(_)) => changes = raft.subscribe().1,
                    Err(SubscriptionEnd::Closed) => return,
                },
                Ok(()) = status.changed() => {}
            }
        }
    }

    fn publish(&self, state: Arc<State>) {
        let mut owners = self.owners();
        for ip in changed_keys(&owners.state.floating_ips, &state.floating_ips) {
            let Some(sender) = owners.senders.get(ip) else {
                continue;
            };
            let owner = state.owner(ip);
            sender.send_if_modified(|known| {
                std::mem::replace(known, owner.cloned()).as_ref() != owner
            });
        }
        owners.state = state;
    }
}
