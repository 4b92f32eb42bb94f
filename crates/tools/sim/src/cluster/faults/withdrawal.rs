//! An operator withdraws the certificate of a node that keeps running: after a renewal, or because
//! its key was stolen.

use super::kinds::ClusterFault;
use crate::clock::MS;
use crate::cluster::pending::FaultRepair;
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::world::operators::operate;
use crate::runtime::{Executor, Raft, spawn};
use crate::violation::Rule;
use twinsite_controller::OperatorAction;
use twinsite_model::{Command, Generation, Revision};

impl SimulationRun {
    pub(super) fn withdraw(&mut self, node: usize) {
        let Some((_, controller_task, process)) = self.some_leader() else {
            return;
        };

        let id = self.nodes[node].id;
        let serial = self.net.credential(id).serial;
        if self.random.u32(..3) == 0 {
            self.net.renew(id);
        } else {
            self.undo_later(node, FaultRepair::Renew, 6_000 * MS);
        }

        let action = OperatorAction::Propose(Command::WithdrawCertificate {
            serial,
            reason: String::new(),
        });
        drop(spawn(process, async move {
            drop(operate(&controller_task, action).await);
        }));
    }

    /// Checks that a withdrawn node learns no entry that is written after all other nodes have
    /// applied its withdrawal.
    pub(crate) fn check_withdrawals(&mut self) {
        if !self.plan.has_fault(ClusterFault::Withdrawal) {
            return;
        }

        for place in 0..self.nodes.len() {
            let node = &self.nodes[place];
            let serial = self.net.credential(self.nodes[place].id).serial;
            if let Some((generation, last)) = self.last_shared.get(&serial).copied() {
                let reached = node.peek(|raft| (raft.generation(), raft.state().revision));
                if let Some((_, revision)) = reached.filter(|it| it.0 == generation && it.1 > last)
                {
                    let detail = format!(
                        "{} was withdrawn at {last}, and has reached {revision}",
                        node.id
                    );
                    self.oracle
                        .report(Rule::WithdrawnLearnsNothing, Executor::now(), detail);
                }
                continue;
            }

            let knows = |raft: &Raft| raft.state().withdrawn_certificates.contains_key(&serial);
            let mut others = self.nodes.iter().filter(|other| other.id != node.id);
            if others.all(|other| other.peek(knows) == Some(true)) {
                let ends = self.nodes.iter().filter_map(|node| node.peek(end_of_log));
                self.last_shared
                    .extend(ends.max().map(|last| (serial, last)));
                self.count("withdrawn nodes that all others refused", 1);
            }
        }
    }
}

fn end_of_log(raft: &Raft) -> (Generation, Revision) {
    let written = raft.status().borrow().last_log.map_or(0, |index| index.0);
    (
        raft.generation(),
        Revision(written).max(raft.state().revision),
    )
}
