//! Distributes changes to watchers. A bounded history of revisions lets a watch resume without gaps
//! or duplicates.

use crate::convert::event_to_pb;
use crate::describe::NodeNames;
use crate::descriptors::kind_number;
use crate::error::{ApiError, ErrorReason};
use crate::v1;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use tokio::sync::broadcast;
use twinsite_model::{Event, Generation, Revision, State, WallTime};

/// Number of changes that a watcher may lag before it is closed.
const BEHIND_MAX: usize = 1_024;

/// One revision.
#[derive(Debug)]
pub struct RevisionEvents {
    pub revision: Revision,
    pub generation: Generation,
    /// The leader's wall clock.
    pub at: WallTime,
    pub events: Vec<Event>,
    names: Arc<NodeNames>,
    wire: OnceLock<Vec<(u32, v1::Event)>>,
}

impl RevisionEvents {
    /// Returns each event in its wire form, with the field number of its kind. All watchers share
    /// one conversion.
    pub(crate) fn wire(&self) -> &[(u32, v1::Event)] {
        self.wire.get_or_init(|| {
            let events = self
                .events
                .iter()
                .map(|event| event_to_pb(&self.names, event));
            events.map(|event| (kind_number(&event), event)).collect()
        })
    }
}

/// Publishes the changes of one node's state. Clones share the history.
#[derive(Clone)]
pub struct WatchHub {
    inner: Arc<Mutex<Inner>>,
    news: broadcast::Sender<HubMessage>,
}

#[derive(Debug, Clone)]
enum HubMessage {
    Item(Arc<RevisionEvents>),
    /// The state skipped revisions, whose changes this node does not know.
    Jump,
}

struct Inner {
    state: Arc<State>,
    names: Arc<NodeNames>,
    /// Every change after this revision is in `items`.
    complete_after: Revision,
    items: VecDeque<Arc<RevisionEvents>>,
    capacity: usize,
}

impl Inner {
    fn set_state(&mut self, state: Arc<State>) {
        if state.spec_revision != self.state.spec_revision {
            Arc::make_mut(&mut self.names).add(&state);
        }
        self.state = state;
    }
}

impl WatchHub {
    /// Creates a hub that starts at `state` and retains `capacity` changes.
    pub fn new(state: Arc<State>, capacity: usize) -> Self {
        let complete_after = state.revision;
        let inner = Inner {
            names: Arc::new(NodeNames::agreed(&state)),
            state,
            complete_after,
            items: VecDeque::new(),
            capacity: capacity.max(1),
        };
        Self {
            inner: Arc::new(Mutex::new(inner)),
            news: broadcast::Sender::new(BEHIND_MAX),
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Publishes an applied revision. Revisions must arrive in order; a known one is ignored.
    pub fn publish(&self, revision: Revision, at: WallTime, events: Vec<Event>, state: Arc<State>) {
        let mut inner = self.inner();
        if revision <= inner.state.revision {
            return;
        }

        let generation = state.generation;
        inner.set_state(state);
        let names = Arc::clone(&inner.names);
        let item = Arc::new(RevisionEvents {
            revision,
            generation,
            at,
            events,
            names,
            wire: OnceLock::new(),
        });
        inner.items.push_back(Arc::clone(&item));

        if inner.items.len() > inner.capacity
            && let Some(oldest) = inner.items.pop_front()
        {
            inner.complete_after = oldest.revision;
        }
        drop(self.news.send(HubMessage::Item(item))); // fails if there are no watchers
    }

    /// Jumps to the state of a later revision. The changes in between are unknown to this node.
    pub fn reset(&self, state: Arc<State>) {
        let mut inner = self.inner();
        if state.revision <= inner.state.revision {
            return;
        }
        inner.complete_after = state.revision;
        inner.items.clear();
        inner.set_state(state);
        drop(self.news.send(HubMessage::Jump));
    }

    /// The newest revision.
    pub fn revision(&self) -> Revision {
        self.inner().state.revision
    }

    /// Subscribes to the changes after `from`. Without `from`, also returns the current state and
    /// starts there. If this node has not reached `from` yet, the subscription waits.
    pub fn subscribe(
        &self,
        from: Option<Revision>,
    ) -> Result<(Option<Arc<State>>, WatchSubscription), ApiError> {
        let inner = self.inner();
        let news = self.news.subscribe();
        let generation = inner.state.generation;
        let Some(after) = from else {
            let state = Arc::clone(&inner.state);
            let subscription = WatchSubscription {
                backlog: VecDeque::new(),
                news,
                after: state.revision,
                generation,
            };
            return Ok((Some(state), subscription));
        };

        if after < inner.complete_after {
            return Err(compacted(after, inner.complete_after));
        }

        let backlog = inner
            .items
            .iter()
            .filter(|item| item.revision > after)
            .cloned()
            .collect();
        Ok((
            None,
            WatchSubscription {
                backlog,
                news,
                after,
                generation,
            },
        ))
    }
}

fn compacted(after: Revision, oldest: Revision) -> ApiError {
    let message = format!(
        "this node no longer has the changes after revision {after} (only those after \
         {oldest}); watch from 0"
    );
    ApiError::new(ErrorReason::RevisionCompacted, message)
}

/// Ordered stream of all changes after a revision.
pub struct WatchSubscription {
    backlog: VecDeque<Arc<RevisionEvents>>,
    news: broadcast::Receiver<HubMessage>,
    after: Revision,
    generation: Generation,
}

impl WatchSubscription {
    /// Returns the next change, or `None` if the node has shut down. An error ends the
    /// subscription.
    pub async fn next(&mut self) -> Option<Result<Arc<RevisionEvents>, ApiError>> {
        loop {
            let item = match self.backlog.pop_front() {
                Some(item) => item,
                None => match self.news.recv().await {
                    Ok(HubMessage::Item(item)) => item,
                    Ok(HubMessage::Jump) => {
                        return Some(Err(ApiError::new(
                            ErrorReason::RevisionCompacted,
                            "this node skipped revisions; watch from 0, or from the same \
                             revision at another node",
                        )));
                    }
                    Err(broadcast::error::RecvError::Lagged(missed)) => {
                        let message = format!(
                            "{missed} changes were not read in time; resume from the last \
                             revision received"
                        );
                        return Some(Err(ApiError::new(ErrorReason::SlowReader, message)));
                    }
                    Err(broadcast::error::RecvError::Closed) => return None,
                },
            };

            // Skips changes that the backlog already held, or that precede the starting revision.
            if item.revision > self.after {
                self.after = item.revision;
                self.generation = item.generation;
                return Some(Ok(item));
            }
        }
    }

    /// Returns the generation of the last revision delivered.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the last revision delivered.
    pub fn after(&self) -> Revision {
        self.after
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn state(revision: u64) -> Arc<State> {
        Arc::new(State {
            revision: Revision(revision),
            ..State::default()
        })
    }

    fn publish(hub: &WatchHub, revision: u64) {
        let events = vec![Event::RoomsExpired {
            count: revision as u32,
        }];
        hub.publish(
            Revision(revision),
            WallTime(revision),
            events,
            state(revision),
        );
    }

    async fn take(subscription: &mut WatchSubscription, count: usize) -> Vec<u64> {
        let mut seen = Vec::new();
        for _ in 0..count {
            let next = tokio::time::timeout(Duration::from_secs(5), subscription.next()).await;
            seen.push(next.unwrap().unwrap().unwrap().revision.0);
        }
        seen
    }

    #[tokio::test(start_paused = true)]
    async fn resuming_has_no_gaps_or_duplicates() {
        let hub = WatchHub::new(state(10), 100);
        for revision in [11, 12, 15, 16, 20] {
            publish(&hub, revision);
        }

        for after in 10..=20 {
            let (snapshot, mut watching) = hub.subscribe(Some(Revision(after))).unwrap();
            assert!(snapshot.is_none());
            let wanted: Vec<_> = [11, 12, 15, 16, 20]
                .into_iter()
                .filter(|r| *r > after)
                .collect();
            assert_eq!(take(&mut watching, wanted.len()).await, wanted);
            assert_eq!(watching.after(), Revision(20));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lagging_node_waits_for_the_requested_revision() {
        let hub = WatchHub::new(state(10), 100);
        let (_, mut watching) = hub.subscribe(Some(Revision(12))).unwrap();
        for revision in 11..=14 {
            publish(&hub, revision);
        }
        assert_eq!(take(&mut watching, 2).await, [13, 14]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_compacted_revision_is_reported() {
        let hub = WatchHub::new(state(0), 3);
        for revision in 1..=10 {
            publish(&hub, revision);
        }

        let refused = hub.subscribe(Some(Revision(6))).err().unwrap();
        assert_eq!(refused.reason, ErrorReason::RevisionCompacted);
        let (_, mut watching) = hub.subscribe(Some(Revision(7))).unwrap();
        assert_eq!(take(&mut watching, 3).await, [8, 9, 10]);

        hub.reset(state(50));
        assert_eq!(
            watching.next().await.unwrap().unwrap_err().reason,
            ErrorReason::RevisionCompacted
        );
        assert!(hub.subscribe(Some(Revision(49))).is_err());
        assert!(hub.subscribe(Some(Revision(50))).is_ok());
        let (snapshot, _) = hub.subscribe(None).unwrap();
        assert_eq!(snapshot.unwrap().revision, Revision(50));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_is_closed_and_can_resume() {
        let hub = WatchHub::new(state(0), 10_000);
        let (_, mut slow) = hub.subscribe(None).unwrap();
        for revision in 1..=BEHIND_MAX as u64 + 10 {
            publish(&hub, revision);
        }
        assert_eq!(
            slow.next().await.unwrap().unwrap_err().reason,
            ErrorReason::SlowReader
        );
        let (_, mut again) = hub.subscribe(Some(slow.after())).unwrap();
        assert_eq!(take(&mut again, 3).await, [1, 2, 3]);
    }

    #[test]
    fn an_old_revision_is_ignored() {
        let hub = WatchHub::new(state(10), 10);
        publish(&hub, 10);
        publish(&hub, 9);
        hub.reset(state(8));
        assert_eq!(hub.revision(), Revision(10));
    }
}
