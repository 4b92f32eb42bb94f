//! Collects the condition of a simulated cluster for the liveness rule.

use super::liveness::{Condition, NodeSet, PLACES_MAX, SOUND_LOSS_MAX};
use crate::clock::nanos;
use crate::cluster::faults::obstacles::Obstacle;
use crate::cluster::pending::FaultRepair;
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::{Executor, Raft};
use std::sync::Arc;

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
        for ip in spec.service_ips() {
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
        let is_served = self
            .plan
            .spec
            .upstreams
            .iter()
            .any(|upstream| self.sight.is_healthy(&upstream.name));

        let obstacles = || self.nodes.iter().map(|node| node.kernel.obstacle());
        let running = node_set(self.nodes.iter().map(|node| node.raft().is_some()));
        Condition {
            voters: self.voters(),
            running,
            well: running
                & node_set((0..self.nodes.len()).map(|place| self.is_within_timings(place))),
            able: running
                & node_set(
                    obstacles()
                        .map(|obstacle| obstacle.is_none_or(Obstacle::is_harmless) && is_served),
                ),
            serving: node_set(
                obstacles().map(|obstacle| !obstacle.is_some_and(Obstacle::silences)),
            ),
            hears: self.sound_links(),
            provider_failed: self.provider.failed_at(),
        }
    }

    /// Returns the nodes that are known to have a vote. A machine that replaces a lost one has none
    /// yet. No node counts until an operator has recovered a lost majority.
    fn voters(&self) -> NodeSet {
        if !self.disaster.lost.is_empty() {
            return 0;
        }

        let joining = self.replacement.map(|replacement| replacement.new);
        node_set(self.nodes.iter().map(|node| Some(node.id) != joining))
    }

    /// Returns the peers to which each node has a sound link. A round trip on such a link, with a
    /// commit, fits into a heartbeat.
    fn sound_links(&self) -> [NodeSet; PLACES_MAX] {
        let heartbeat = self.plan.spec.timing().heartbeat;
        let round_trip_max = nanos(heartbeat.saturating_sub(self.plan.disk.sync_max));

        let mut links = [0; PLACES_MAX];
        for (peers, node) in links.iter_mut().zip(&self.nodes) {
            *peers = node_set(self.nodes.iter().map(|peer| {
                self.net
                    .is_within([node.id, peer.id], round_trip_max, SOUND_LOSS_MAX)
            }));
        }
        links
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
