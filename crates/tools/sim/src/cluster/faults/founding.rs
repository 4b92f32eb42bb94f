//! The founder loses its disk, and starts with its unchanged files.
//!
//! A second founding begins again with the first tokens and revisions, which the checks of an
//! ordinary run forbid. It therefore has a short run of its own, before the ordinary run of the
//! seed.

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::pending::{FaultRepair, RESTART_MAX};
use crate::cluster::plan::Plan;
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::disk::SimDisk;
use crate::runtime::{Executor, Raft};
use crate::violation::Rule;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_consensus::{LogHistory, PeerConflict, RaftStopReason};
use twinsite_model::NodeId;

/// Index of the node with `bootstrap = true`.
const FOUNDER: usize = 0;
/// One seed in this many has a run of this kind.
const SEEDS_PER_RUN: u64 = 4;
/// Interval between two checks.
const STEP: TrueTime = 10 * MS;

/// The network at the founder's restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FoundingNetwork {
    Whole,
    /// The founder reaches no node at first.
    FounderIsolated,
    /// The founder reaches only the nodes that never ran. It cannot distinguish this from the first
    /// founding.
    HistoryIsolated,
}

/// A cluster that a bare majority founds.
struct FoundingRun {
    cluster: SimulationRun,
    /// The other nodes of that majority.
    early: Vec<usize>,
    /// The nodes that first start after the loss.
    late: Vec<usize>,
    /// The nodes that have stopped. They are not restarted.
    stopped: BTreeMap<usize, RaftStopReason>,
    /// Whether the founder and the late nodes have the second history.
    is_split: bool,
}

/// Executes the seed's run of this kind, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    let applies = run.mistake.map_or(
        run.seed.is_multiple_of(SEEDS_PER_RUN),
        SeededBug::is_about_founding,
    );

    applies.then(|| {
        let mut cluster = SimulationRun::begin_with(run, |plan| {
            *plan = Plan {
                managed: None,
                ..plan.clone()
            }
            .without_random_failures();
        });
        let mut others: Vec<_> = (1..cluster.nodes.len()).collect();
        cluster.random.shuffle(&mut others);

        let late = others.split_off(others.len() / 2);
        let mut run = FoundingRun {
            cluster,
            early: others,
            late,
            stopped: BTreeMap::new(),
            is_split: false,
        };
        if let Err(detail) = run.lose_disk() {
            run.cluster
                .oracle
                .report(Rule::OneHistory, Executor::now(), detail);
        }

        run.cluster.report()
    })
}

impl FoundingRun {
    fn lose_disk(&mut self) -> Result<(), String> {
        let early = self.early.clone();
        let late = self.late.clone();
        let first = [&[FOUNDER], &early[..]].concat();
        self.start(&first);
        self.wait("the first founding", |run| run.has_quorum(&first))?;
        self.pause()?;
        self.cluster.count("founders that lost their disk", 1);
        self.cluster.empty_disk(FOUNDER);

        if self.cluster.random.u32(..3) == 0 {
            self.cluster
                .note(|| "the other disks are from an earlier release".to_owned());
            for node in &early {
                self.cluster.nodes[*node].kill(Duration::ZERO);
                self.cluster.nodes[*node].disk.remove_history();
            }
            self.start(&early);
        }

        let networks = [
            FoundingNetwork::Whole,
            FoundingNetwork::FounderIsolated,
            FoundingNetwork::HistoryIsolated,
        ];
        let network = networks[self.cluster.random.usize(..networks.len())];
        self.cluster.note(|| format!("{network:?}"));
        match network {
            FoundingNetwork::Whole => {}
            FoundingNetwork::FounderIsolated => self.isolate(&[FOUNDER]),
            FoundingNetwork::HistoryIsolated => self.isolate(&early),
        }

        if network == FoundingNetwork::HistoryIsolated {
            // A message that is still in flight would bring the first history to a late node.
            let arrived = Executor::now() + 2 * self.cluster.plan.network_conditions.delay_max;
            self.cluster.executor.run_until(arrived, |_| ());
        }

        let empty = [&[FOUNDER], &late[..]].concat();
        self.start(&empty);
        if network == FoundingNetwork::HistoryIsolated {
            return self.split(&empty);
        }

        self.pause()?;
        self.cluster.net.mend();
        self.wait("the founder's stop", |run| {
            matches!(
                run.stopped.get(&FOUNDER),
                Some(RaftStopReason::LostDisk { .. })
            )
        })?;
        let rest = [early, late].concat();
        self.wait("a quorum of the first history", |run| run.has_quorum(&rest))
    }

    /// Lets the empty nodes found a second cluster, and then meet the first one.
    fn split(&mut self, second: &[usize]) -> Result<(), String> {
        self.is_split = true;
        self.wait("the second founding", |run| run.has_quorum(second))?;
        self.cluster.count("second foundings", 1);

        // Without the founder, the two histories together would be a majority, and no disk shows
        // the difference.
        let is_founder_down = self.cluster.random.bool();
        if is_founder_down {
            self.cluster.nodes[FOUNDER].power_off();
        }
        self.cluster.net.mend();
        if is_founder_down {
            self.pause()?;
            self.start(&[FOUNDER]);
        }

        self.wait("the stop of the first history", |run| {
            let has_left = |node| {
                matches!(
                    run.stopped.get(node),
                    Some(RaftStopReason::OtherHistory { .. })
                )
            };
            run.early.iter().all(has_left)
        })?;

        self.wait("a leader that names the first history", |run| {
            let names = |raft: Raft, node: &usize| {
                raft.peer_conflicts().get(&run.id(*node)) == Some(&PeerConflict::OtherHistory)
            };
            run.has_quorum(second)
                && run
                    .early
                    .iter()
                    .all(|node| run.leader(second).is_some_and(|it| names(it, node)))
        })
    }

    fn id(&self, node: usize) -> NodeId {
        self.cluster.nodes[node].id
    }

    fn start(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.cluster.start(*node);
        }
    }

    fn isolate(&self, part: &[usize]) {
        for other in (0..self.cluster.nodes.len()).filter(|node| !part.contains(node)) {
            for node in part {
                self.cluster.net.cut(self.id(*node), self.id(other), true);
                self.cluster.net.cut(self.id(other), self.id(*node), true);
            }
        }
    }

    fn leader(&self, nodes: &[usize]) -> Option<Raft> {
        let mut rafts = nodes
            .iter()
            .filter_map(|node| self.cluster.nodes[*node].raft());
        rafts.find(|raft| raft.status().borrow().is_leader)
    }

    /// Whether one of these nodes leads, and all of them have applied the start of each.
    fn has_quorum(&self, nodes: &[usize]) -> bool {
        let knows_all = |raft: &Raft| {
            let state = raft.state();
            let recorded = |node: &usize| {
                state
                    .nodes
                    .get(&self.id(*node))
                    .map(|recorded| recorded.incarnation)
            };
            nodes
                .iter()
                .all(|node| recorded(node) == Some(self.cluster.nodes[*node].incarnation()))
        };

        self.leader(nodes).is_some()
            && nodes
                .iter()
                .all(|node| self.cluster.nodes[*node].peek(knows_all) == Some(true))
    }

    /// Lets a few elections' time pass.
    fn pause(&mut self) -> Result<(), String> {
        let election = nanos(self.cluster.plan.spec.timing().election_max);
        let until = Executor::now() + self.cluster.random.u64(..5 * election);
        self.wait("a pause", |_| Executor::now() >= until)
    }

    fn wait(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<(), String> {
        let deadline = Executor::now() + self.cluster.plan.convergence_timeout();
        while !is_done(self) {
            if Executor::now() > deadline {
                return Err(format!(
                    "{what} did not happen in time;{}",
                    self.cluster.describe()
                ));
            }
            self.cluster
                .executor
                .run_until(Executor::now() + STEP, |_| ());
            self.check()?;
        }
        self.cluster.trace.mix(&[Executor::now()]);
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        for node in 0..self.cluster.nodes.len() {
            let id = self.id(node);
            if let Some(why) = self.cluster.nodes[node].broken() {
                return Err(format!("{id}: {why}"));
            }

            let is_early = self.early.contains(&node);
            if let Some(reason) = self.cluster.nodes[node].stop_reason() {
                if !(if self.is_split {
                    is_early
                } else {
                    node == FOUNDER
                }) {
                    return Err(format!(
                        "{id} belongs to the history with a quorum, but stopped: {reason}"
                    ));
                }

                self.cluster.note(|| format!("{id} stops: {reason}"));
                self.cluster.nodes[node].kill(Duration::ZERO);
                self.stopped.insert(node, reason);
            }

            let Some(raft) = self.cluster.nodes[node].raft() else {
                continue;
            };

            let is_second =
                matches!(raft.history(), LogHistory::Founded(it) if it.disk >= EMPTIED_DISKS);
            if is_second && (is_early || !self.is_split) {
                return Err(format!("{id} has a second history"));
            }

            // The first history knows the founder from before the loss.
            let foreign = if is_early { &self.late } else { &self.early };
            if self.is_split {
                for other in foreign.iter().map(|other| self.id(*other)) {
                    let replicates = raft
                        .status()
                        .borrow()
                        .members
                        .get(&other)
                        .is_some_and(|it| it.matched.is_some());
                    if replicates || raft.state().nodes.contains_key(&other) {
                        return Err(format!("{id} counts {other}, which has another history"));
                    }
                }
            }
        }
        Ok(())
    }
}

/// The lowest ID of a disk that replaces another under the same node ID.
const EMPTIED_DISKS: u64 = 1_000_000;

impl SimulationRun {
    /// Whether a machine has `bootstrap = true`. A replacement does not.
    pub(crate) fn is_founder(&self, node: usize) -> bool {
        node == FOUNDER && self.nodes[node].id == self.plan.spec.nodes[FOUNDER].id
    }

    /// Cuts a machine's power and empties its disk. It keeps its node ID.
    fn empty_disk(&mut self, node: usize) {
        let id = self.nodes[node].id;
        self.note(|| format!("{id} lost its disk and keeps its id"));
        self.nodes[node].power_off();
        self.numbers += 1;
        self.nodes[node].disk = SimDisk::new(EMPTIED_DISKS + self.numbers, self.plan.disk);
    }

    /// In an ordinary run, the founder loses its disk before the first specification is committed.
    /// No cluster exists that a replacement could join, so it starts with its unchanged files.
    pub(crate) fn restart_founding(&mut self) {
        self.has_restarted_founding = true;
        self.oracle.forget_leaders();
        self.empty_disk(FOUNDER);
        self.undo_later(FOUNDER, FaultRepair::Start, RESTART_MAX);
    }

    /// Follows the remedy of a node that stopped for its history. Returns whether this is such a
    /// node.
    pub(crate) fn repair_founding(&mut self, node: usize) -> bool {
        let reason = self.nodes[node].stop_reason();
        if !matches!(
            reason,
            Some(RaftStopReason::LostDisk { .. } | RaftStopReason::OtherHistory { .. })
        ) {
            return false;
        }

        if !self.has_restarted_founding {
            let detail = format!(
                "{} stopped without a second founding: {reason:?}",
                self.nodes[node].id
            );
            self.oracle
                .report(Rule::OneHistory, Executor::now(), detail);
        } else if !(0..self.nodes.len())
            .any(|other| other != node && self.nodes[other].disk.has_log())
        {
            self.oracle.forget_leaders();
            for node in 0..self.nodes.len() {
                self.empty_disk(node);
                self.undo_later(node, FaultRepair::Start, RESTART_MAX);
            }
        } else if self.replacement.is_none() {
            self.join_under_new_id(node);
        }

        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_founder_without_its_disk_breaks_no_rule() {
        let mut second_foundings = 0;
        for run in (1..=16).map(|number| Run::of(number * SEEDS_PER_RUN)) {
            let report = run.inside(|| execute(&run)).unwrap();
            assert_eq!(report.violation, None, "seed {}", run.seed);
            second_foundings += report.counts["second foundings"];
        }
        assert!((1..16).contains(&second_foundings), "{second_foundings}");
    }
}
