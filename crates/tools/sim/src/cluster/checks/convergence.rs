//! Checks whether the cluster has converged after healing, and describes the first problem.

use super::announced;
use crate::clock::nanos;
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::world::node::Node;
use crate::runtime::{Executor, Raft};
use std::time::Duration;
use twinsite_model::{FloatingIpName, State, Verdict};

/// Grace period for an expired drill. The leader ends it immediately, but the state's wall clock
/// may advance slowly.
const DRILL_LATE: Duration = Duration::from_secs(5);

/// Describes a drill that is still active after its deadline, if there is one.
fn overdue(state: &State) -> Option<String> {
    let drill = state
        .drill
        .as_ref()
        .filter(|drill| state.wall.since(drill.until) > DRILL_LATE)?;
    Some(format!(
        "drill {} should have ended at {}",
        drill.id, drill.until
    ))
}

impl SimulationRun {
    /// Describes the first unmet expectation:
    ///
    /// * There is one leader, and every node has the last acknowledged revision.
    /// * All verdicts are correct.
    /// * Every address is answered by its agreed owner, and every instance announces the matching
    ///   address.
    /// * All clients of a room share one upstream.
    pub(crate) fn convergence_problem(&mut self) -> Option<String> {
        if let Some(replacement) = self.replacement {
            return Some(format!("{replacement:?} has not finished"));
        }
        if self.disaster.recovering.is_some() {
            return Some("a forced recovery has not finished".to_owned());
        }

        let rafts: Vec<_> = self.kept().filter_map(Node::raft).collect();
        let first = match rafts.first() {
            Some(first) if rafts.len() == self.kept().count() => first,
            _ => {
                return Some(format!(
                    "{} of {} nodes run",
                    rafts.len(),
                    self.kept().count()
                ));
            }
        };

        let state = first.state();
        self.log_problem(&rafts)
            .or_else(|| self.verdict_problem(&state))
            .or_else(|| {
                // A spare may be in a rehearsal, or wait for the next one after a failure.
                self.addresses
                    .all()
                    .filter(|ip| !state.is_spare(ip))
                    .find_map(|ip| self.address_problem(ip, &state))
            })
            .or_else(|| self.misannounced(&state))
            .or_else(|| self.room_convergence_problem())
            .or_else(|| {
                let kept = self.kept().map(|node| node.id).collect();
                self.managed.as_ref()?.convergence_problem(&state, &kept)
            })
            .or_else(|| overdue(&state))
    }

    fn log_problem(&mut self, rafts: &[Raft]) -> Option<String> {
        let leaders = rafts
            .iter()
            .filter(|raft| raft.status().borrow().is_leader)
            .count();
        if leaders != 1 {
            return Some(format!("{leaders} nodes lead"));
        }

        if rafts.iter().any(|raft| raft.status().borrow().is_changing) {
            return Some("a change of the membership has not finished".to_owned());
        }

        // Allow one lease of lag, because followers learn of commits later and requests never stop.
        let known_to_all = Executor::now().saturating_sub(nanos(self.plan.spec.timing().lease));
        let expected = self.oracle.reached_by(known_to_all);
        let revisions: Vec<_> = rafts
            .iter()
            .map(|raft| (raft.generation(), raft.state().revision))
            .collect();
        let is_behind = revisions.iter().any(|revision| *revision < expected);
        is_behind.then(|| {
            format!("nodes are at {revisions:?}, but {expected:?} was reached one lease ago")
        })
    }

    fn verdict_problem(&self, state: &State) -> Option<String> {
        let mut upstreams = self
            .plan
            .spec
            .upstreams
            .iter()
            .map(|upstream| &upstream.name);
        let misjudged = upstreams.find(|upstream| state.verdict(upstream) != Verdict::Healthy)?;
        Some(format!(
            "{misjudged} is healthy, but its verdict is {:?}",
            state.verdict(misjudged)
        ))
    }

    fn address_problem(&self, ip: &FloatingIpName, state: &State) -> Option<String> {
        let owner = state.owner(ip).map(|owner| (owner.node, owner.token));
        let answering = self.addresses.answers(ip);
        if owner.is_none() || answering != owner {
            return Some(format!(
                "{ip} is owned by {owner:?}, but answered for by {answering:?}"
            ));
        }

        let routing = self.provider.routing(ip)?;
        let call = state.floating_ips[ip].call.as_ref();
        let is_well = !routing.busy && routing.to == owner.map(|(node, _)| node) && call.is_none();
        (!is_well).then(|| format!(
            "{ip} is owned by {owner:?}, but the provider has {routing:?} and the provider call \
             is {call:?}"
        ))
    }

    /// Ignores the instances of a permanently lost site, because no node updates them.
    fn misannounced(&self, state: &State) -> Option<String> {
        let places = self.nodes.iter().zip(&self.plan.spec.nodes);
        let kept = places.filter(|(node, _)| self.kept().any(|kept| kept.id == node.id));
        let sites = kept.map(|(_, place)| place.site.clone()).collect();
        announced::misannounced(&self.files, state, &sites)
    }

    /// Describes the state of every node and address, for debugging.
    pub(crate) fn describe(&self) -> String {
        let nodes = self.nodes.iter().map(|node| {
            let what = node
                .raft()
                .map(|raft| describe_node(&raft))
                .or_else(|| node.refusal());
            format!(
                " {}: {};",
                node.id,
                what.unwrap_or_else(|| "starting".to_owned())
            )
        });

        let addresses = self.addresses.all().map(|ip| {
            let owners = self.nodes.iter().filter_map(Node::raft).map(|raft| {
                let state = raft.state();
                let entry = state.floating_ips.get(ip);
                entry.map(|entry| {
                    (
                        entry.owner.as_ref().map(|owner| (owner.node, owner.token)),
                        entry.operation.clone(),
                    )
                })
            });
            let owners = owners.collect::<Vec<_>>();
            let answers = self.addresses.answers(ip);
            let routing = self.provider.routing(ip);
            format!(" {ip}: answered by {answers:?}, owned by {owners:?}, provider {routing:?};")
        });
        nodes.chain(addresses).collect()
    }
}

fn describe_node(raft: &Raft) -> String {
    let status = raft.status().borrow().clone();
    let state = raft.state();
    let formats: Vec<_> = state
        .nodes
        .values()
        .map(|recorded| recorded.format_max.0)
        .collect();
    let revision = state.revision;
    let format = state.format.0;
    let stopped = &status.stopped;
    let role = if status.is_leader {
        "leader"
    } else {
        "follower"
    };

    let leads = if status.is_leader {
        format!(
            ", changing {}, members {:?}",
            status.is_changing, status.members
        )
    } else {
        String::new()
    };
    let term = status.term;
    format!(
        "{role} of term {term}, state {revision} in format {format} of {formats:?}, stopped \
         {stopped:?}{leads}"
    )
}
