//! Disaster recovery: all machines but one are lost, and an operator recovers the cluster from the
//! survivor. One lost machine later returns with its disk and must not rejoin.

use crate::clock::MS;
use crate::cluster::pending::{Disaster, FaultRepair, RESTART_MAX, RequestOutcome};
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::{Executor, ProcessId, SimRuntime, spawn};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{LostNode, RecoveryNote};
use twinsite_consensus::{AsyncRuntime, recover_disk};
use twinsite_model::Generation;

/// Maximum time that the operator takes to decide.
const DECIDED_TIMEOUT: Duration = Duration::from_secs(2);

impl SimulationRun {
    /// Starts a disaster. The survivor is a member that may own an address. This happens at most
    /// once per run, and never during a membership change. An operator who has just replaced a
    /// machine would know which of the two is the member.
    pub(super) fn disaster(&mut self) {
        let survivors: Vec<_> = (0..self.nodes.len())
            .filter(|node| self.could_survive(*node))
            .collect();
        let damaged = self.nodes.iter().any(|node| node.disk.is_damaged());
        let damaged = damaged || self.has_restarted_founding;
        if damaged
            || !self.disaster.lost.is_empty()
            || self.replacement.is_some()
            || survivors.is_empty()
        {
            return;
        }

        let survivor = survivors[self.random.usize(..survivors.len())];
        self.count("disasters", 1);
        for node in 0..self.nodes.len() {
            self.power_off(node);
        }

        let lost: BTreeSet<_> = (0..self.nodes.len())
            .filter(|node| *node != survivor)
            .collect();
        let named = lost.iter().map(|node| {
            let id = self.nodes[*node].id;
            LostNode {
                id,
                name: format!("node-{id}"),
            }
        });
        let note = RecoveryNote {
            generation: Generation(2),
            lost: named.collect(),
            attested: true,
        };

        let back = lost.iter().copied().nth(self.random.usize(..lost.len()));
        self.disaster = Disaster {
            lost,
            returns: None,
            recovering: Some(survivor),
            note: None,
        };
        self.undo_later(survivor, FaultRepair::StartRedis, RESTART_MAX);

        // The operator frees disk space before recovering a node.
        let health = self.plan.disk;
        self.nodes[survivor]
            .disk
            .set_health(|present| *present = health);

        let decided = Duration::from_nanos(self.around(DECIDED_TIMEOUT / 2));
        let disk = self.nodes[survivor].disk.clone();
        let id = self.nodes[survivor].id;
        let heard = Arc::clone(&self.heard);
        drop(spawn(ProcessId::WORLD, async move {
            SimRuntime::sleep(decided).await;
            let recovered = recover_disk(&disk, id, note.generation)
                .await
                .map(drop)
                .map_err(|error| error.to_string());
            let what = RequestOutcome::Recovered(recovered.map(|()| (survivor, note, back)));
            heard.lock().push(what);
        }));
    }

    fn could_survive(&self, node: usize) -> bool {
        let id = self.nodes[node].id;
        let place = self.plan.spec.nodes.get(node);
        let may_own = place.is_some_and(|node| node.kind.may_own());
        may_own
            && self.nodes[node].raft().is_some_and(|raft| {
                let status = raft.status().borrow().clone();
                let is_voter = status.voters().any(|voter| voter == id);
                is_voter && !status.is_changing && raft.state().spec.is_some()
            })
    }

    /// Restarts the survivor after its disk was rewritten.
    pub(crate) fn recovered(
        &mut self,
        (survivor, note, back): (usize, RecoveryNote, Option<usize>),
    ) {
        let id = self.nodes[survivor].id;
        self.note(|| format!("{id} continues alone in generation {}", note.generation));
        self.disaster.recovering = None;
        self.disaster.note = Some((survivor, note));
        self.disaster.returns = back;
        self.start(survivor);

        // The host's services stayed down during the disk recovery.
        self.managed
            .iter_mut()
            .for_each(|managed| managed.start(survivor));
        if let Some(back) = back {
            self.start_within(back, 6_000 * MS);
            self.undo_later(back, FaultRepair::StartRedis, 6_000 * MS);
        }
    }

    /// Returns the nodes that must be healthy at the end.
    pub(crate) fn kept(&self) -> impl Iterator<Item = &crate::cluster::world::node::Node> {
        let kept = self
            .nodes
            .iter()
            .enumerate()
            .filter(|(place, _)| !self.disaster.lost.contains(place));
        kept.map(|(_, node)| node)
    }

    fn power_off(&mut self, node: usize) {
        let _missed = Executor::resume_machine(self.nodes[node].machine);
        self.nodes[node].power_off();
        self.managed
            .iter_mut()
            .for_each(|managed| managed.power_off(node));
    }
}
