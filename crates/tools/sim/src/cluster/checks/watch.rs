//! Checks the watch API: each watcher sees every change of its node once, in order, with the same
//! events as all others.

use crate::cluster::seeded_bug::SeededBug;
use crate::runtime::Raft;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use twinsite_model::{Event, Generation, NodeId, ProviderCallOutcome, Revision};

/// One uninterrupted watch: its start, and the revisions that it received.
struct WatchSession {
    node: NodeId,
    generation: Generation,
    from: Revision,
    seen: BTreeSet<Revision>,
    last: Revision,
}

/// The records of all watchers. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Watches(Arc<Mutex<WatchRecords>>);

#[derive(Default)]
struct WatchRecords {
    events: BTreeMap<(Generation, Revision), Vec<Event>>,
    stretches: Vec<WatchSession>,
    wrong: Option<String>,
    /// Whether watches end immediately.
    is_off: bool,
    snapshots: u64,
    snapshots_in_a_move: u64,
}

impl Watches {
    /// Returns watches without a history.
    pub(crate) fn without_records() -> Self {
        Self(Arc::new(Mutex::new(WatchRecords {
            is_off: true,
            ..WatchRecords::default()
        })))
    }

    fn records(&self) -> MutexGuard<'_, WatchRecords> {
        self.0.lock()
    }

    /// Watches a node until its process ends.
    pub(crate) async fn watch(self, node: NodeId, raft: Raft, mistake: Option<SeededBug>) {
        let misses = mistake == Some(SeededBug::WatchMisses);
        let mut passed = 0_u64;

        while !self.records().is_off {
            let (state, mut changes) = raft.subscribe();
            let mut stretch = self
                .records()
                .begin(node, raft.generation(), state.revision);
            while let Ok(change) = changes.next().await {
                passed += 1;
                if misses && passed.is_multiple_of(100) {
                    continue;
                }

                let mut seen = self.records();
                if change.skipped {
                    let moves = change
                        .state
                        .floating_ips
                        .values()
                        .any(|ip| ip.operation.is_some());
                    seen.snapshots += 1;
                    seen.snapshots_in_a_move += u64::from(moves);
                    stretch = seen.begin(node, raft.generation(), change.revision);
                } else {
                    seen.note(stretch, change.revision, &change.events);
                }
            }

            if raft.status().borrow().stopped.is_some() {
                return;
            }
        }
    }

    /// Returns the number of snapshots that watched nodes installed, and how many of them arrived
    /// during a move.
    pub(crate) fn snapshots(&self) -> (u64, u64) {
        let seen = self.records();
        (seen.snapshots, seen.snapshots_in_a_move)
    }

    /// Returns the number of provider calls with this outcome.
    pub(crate) fn provider_calls(&self, end: ProviderCallOutcome) -> u64 {
        let seen = self.records();
        let events = seen.events.values().flatten();
        events
            .filter(|event| matches!(event, Event::ProviderCallEnded { end: known, .. } if *known == end))
            .count() as u64
    }

    /// Describes the first inconsistency in the watchers' records, at the end of a run.
    pub(crate) fn verdict(&self) -> Option<String> {
        let seen = self.records();
        let missed = |stretch: &WatchSession| {
            let generation_history =
                (stretch.generation, stretch.from)..=(stretch.generation, stretch.last);
            let all = seen
                .events
                .range(generation_history)
                .map(|((_, revision), _)| *revision);
            let missed = all
                .filter(|revision| *revision > stretch.from)
                .find(|all| !stretch.seen.contains(all))?;
            Some(format!(
                "a watcher of {} from {} to {} missed {missed}",
                stretch.node, stretch.from, stretch.last
            ))
        };
        seen.wrong
            .clone()
            .or_else(|| seen.stretches.iter().find_map(missed))
    }
}

impl WatchRecords {
    fn begin(&mut self, node: NodeId, generation: Generation, from: Revision) -> usize {
        self.stretches.push(WatchSession {
            node,
            generation,
            from,
            seen: BTreeSet::new(),
            last: from,
        });
        self.stretches.len() - 1
    }

    fn note(&mut self, stretch: usize, revision: Revision, events: &[Event]) {
        let generation = self.stretches[stretch].generation;
        let known = self
            .events
            .entry((generation, revision))
            .or_insert_with(|| events.to_vec());
        let other = known.as_slice() != events;
        let stretch = &mut self.stretches[stretch];
        if other {
            self.wrong = Some(format!(
                "{} reports events at {revision} that differ from those seen there before",
                stretch.node
            ));
        }

        if revision <= stretch.last {
            self.wrong = Some(format!(
                "{} reports {revision} after {}",
                stretch.node, stretch.last
            ));
        }
        stretch.last = revision;
        stretch.seen.insert(revision);
    }
}
