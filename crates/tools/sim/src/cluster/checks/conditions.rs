//! Collects the condition of a simulated cluster for the liveness rule.

use super::liveness::{Condition, NodeSet, PLACES_MAX};
use crate::clock::nanos;
use crate::cluster::faults::obstacles::Obstacle;
use crate::cluster::pending::FaultRepair;
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::{Executor, Raft};
use std::sync::Arc;
use twinsite_model::Format;

/// Returns the set of node indexes whose value is true. It omits the edge nodes, which follow the
/// voters.
fn node_set(holds: impl IntoIterator<Item = bool>) -> NodeSet {
    let voters = holds.into_iter().take(PLACES_MAX);
    voters.enumerate().fold(0, |places, (place, holds)| {
        places | NodeSet::from(holds) << place
    })
}

impl SimulationRun {
    /// Updates the liveness checker with the cluster's condition, and checks every address.
    pub(crate) fn check_liveness(&mut self) {
        let now = Executor::now();
        self.liveness.note(self.condition(), now);
        let known_to_all = now.saturating_sub(nanos(self.plan.spec.timing().lease));
        let expected = self.oracle.reached_by(known_to_all);
        let has_applied = |raft: &Raft| (raft.generation(), raft.state().revision) >= expected;
        let applied = node_set(
            self.nodes
                .iter()
                .map(|node| node.peek(has_applied).unwrap_or_default()),
        );
        let states = self.nodes.iter().filter_map(|node| node.peek(Raft::state));
        let state = states.max_by_key(|state| (state.generation, state.revision));
        if let Some(state) = &state {
            self.excuses.record_moves(state, now);
        }

        let spec = Arc::clone(&self.plan.spec);
        let mut in_back_off = 0;
        for ip in &spec.floating_ips {
            let answering = self.addresses.answers(&ip.name).map(|(node, _)| node);
            let routing = self.provider.routing(&ip.name);
            let reached =
                answering.filter(|node| routing.is_none_or(|routing| routing.to == Some(*node)));
            let holders = node_set(self.nodes.iter().map(|node| Some(node.id) == reached));
            let holder = self.nodes.iter().position(|node| Some(node.id) == reached);
            let excuse = self.excuse(ip, holder, state.as_deref());
            self.liveness
                .check(&ip.name, holders, applied, excuse, now, &mut self.oracle);
            in_back_off += u64::from(excuse.waiting != 0);
        }
        self.count("checks with a candidate in its back-off", in_back_off);
    }

    fn condition(&self) -> Condition {
        let ids: Vec<_> = self.nodes.iter().map(|node| node.id).collect();
        let is_served = self
            .plan
            .spec
            .upstreams
            .iter()
            .any(|upstream| self.sight.is_healthy(&upstream.name));

        let obstacles = || self.nodes.iter().map(|node| node.kernel.obstacle());
        let links = |holds: &dyn Fn(bool, bool) -> bool| {
            let is_cut = |from, to| self.net.is_cut(from, to) || self.net.is_refused(from, to);
            let of = |from: &_| {
                node_set(
                    ids.iter()
                        .map(|to| holds(is_cut(*from, *to), is_cut(*to, *from))),
                )
            };
            let mut links = [0; PLACES_MAX];
            links
                .iter_mut()
                .zip(&ids)
                .for_each(|(link, from)| *link = of(from));
            links
        };

        let running = node_set(self.nodes.iter().map(|node| node.raft().is_some()));
        Condition {
            // No voters count during a membership change, because the majority is about to change.
            voters: if self.is_complete() {
                node_set(ids.iter().map(|_| true))
            } else {
                0
            },
            running,
            well: running & node_set((0..ids.len()).map(|place| self.is_within_timings(place))),
            able: running
                & node_set(
                    obstacles()
                        .map(|obstacle| obstacle.is_none_or(Obstacle::is_harmless) && is_served),
                ),
            serving: node_set(
                obstacles().map(|obstacle| !obstacle.is_some_and(Obstacle::silences)),
            ),
            hears: links(&|there, back| !there && !back),
            apart: links(&|there, back| there && back),
            provider: self.provider.is_reached(),
        }
    }

    /// Whether the cluster has all its members, and a log format that supports the liveness rule.
    fn is_complete(&self) -> bool {
        let mut states = self
            .nodes
            .iter()
            .filter_map(|node| node.peek(|raft| raft.state().format));
        let is_whole = self.replacement.is_none()
            && self.disaster.lost.is_empty()
            && !self.nodes.iter().any(|node| node.disk.is_damaged());
        is_whole && states.all(|format| format >= Format::AVAILABILITY) && self.is_fair()
    }

    /// Whether the network and the disks meet the timing assumptions.
    fn is_fair(&self) -> bool {
        let network_conditions = self.net.conditions();
        let disk = self.plan.disk;
        // Every quorum round crosses the leader's links. A slow follower excuses no outage.
        let leaders = self
            .nodes
            .iter()
            .filter(|node| node.peek(|raft| raft.status().borrow().is_leader) == Some(true));
        let detour = leaders
            .map(|node| self.net.detour(node.id))
            .max()
            .unwrap_or_default();
        let there_and_back = 2 * network_conditions.delay_max + detour + nanos(disk.sync_max);
        network_conditions.lost == 0 && there_and_back <= nanos(self.plan.spec.timing().heartbeat)
    }

    pub(super) fn is_within_timings(&self, place: usize) -> bool {
        let node = &self.nodes[place];
        let disturbs = |undo: &FaultRepair| {
            matches!(
                undo,
                FaultRepair::Thaw
                    | FaultRepair::GoOn
                    | FaultRepair::FastDisk
                    | FaultRepair::FastLink(_)
            )
        };
        let mut later = self.later.values();
        !later.any(|(node, undo)| *node == place && disturbs(undo))
            && !node.kernel.is_excused()
            && !node.is_ending()
            && !self.has_stopped(place)
    }
}
