//! Records and forgets the results of moves.

use super::Effect;
use crate::event::Event;
use crate::ids::{FloatingIpName, NodeId};
use crate::spec::{ClusterSpec, FloatingIpSpec};
use crate::state::State;
use crate::state::move_result::MoveResult;
use crate::state::outage::CAUSE_LENGTH_MAX;
use std::time::Duration;

impl State {
    /// Has no effect for an address or a node that has left the specification meanwhile.
    pub(super) fn record_move_result(
        &mut self,
        ip: &FloatingIpName,
        node: NodeId,
        took: Option<Duration>,
        failure: Option<&str>,
    ) -> (Effect, Vec<Event>) {
        let is_known =
            |spec: &ClusterSpec| spec.floating_ip(ip).is_some() && spec.node(node).is_some();
        if !self.spec.as_deref().is_some_and(is_known) {
            return (Effect::Unchanged, Vec::new());
        }

        let former = self.move_result(ip, node);
        let passed_at = match failure {
            Some(_) => former.and_then(|former| former.passed_at),
            None => Some(self.wall),
        };
        let result = MoveResult {
            at: self.wall,
            passed_at,
            is_outdated: false,
            took: took.or_else(|| former?.took),
            failure: failure.map(|why| why.chars().take(CAUSE_LENGTH_MAX).collect()),
        };
        // Applying a specification creates an entry for each of its addresses.
        self.floating_ips[ip].move_results.insert(node, result);
        (Effect::Done, Vec::new())
    }

    pub(super) fn outdate_move_results(&mut self, spare: &FloatingIpName) -> (Effect, Vec<Event>) {
        if !self.is_spare(spare) {
            return (Effect::Unchanged, Vec::new());
        }
        for result in self.floating_ips[spare].move_results.values_mut() {
            result.is_outdated = true;
        }
        (Effect::Done, Vec::new())
    }

    /// Drops the results of failed moves, and returns whether there were any. Their nodes are then
    /// untested again. A failed rehearsal stays, because repeating it costs nothing.
    pub(super) fn forget_failed_moves(&mut self) -> bool {
        let spec = self.spec.clone();
        let is_spare = |ip: &FloatingIpName| {
            let ip = spec.as_ref().and_then(|spec| spec.floating_ip(ip));
            ip.is_some_and(FloatingIpSpec::is_spare)
        };
        self.retain_move_results(|ip, _, result| result.failure.is_none() || is_spare(ip))
    }

    /// Drops the results that say nothing about `spec`: those of another address, provider or host.
    /// A spare repeats its rehearsals after any other change of its path.
    pub(super) fn forget_outdated_move_results(
        &mut self,
        former: &ClusterSpec,
        spec: &ClusterSpec,
    ) {
        let route = |spec: &ClusterSpec, ip: &FloatingIpName, node: NodeId| {
            let ip = spec.floating_ip(ip)?;
            let node = spec.node(node)?;
            let addresses = ip.addresses_at(node).to_vec();
            Some((addresses, ip.provider, node.provider_server.clone()))
        };
        self.retain_move_results(|ip, node, _| route(former, ip, node) == route(spec, ip, node));

        for spare in spec
            .floating_ips
            .with_spares()
            .iter()
            .filter(|ip| ip.is_spare())
        {
            let has_changed =
                |old| old != spare || !former.candidates(old).eq(spec.candidates(spare));
            if former.floating_ip(&spare.name).is_some_and(has_changed) {
                self.outdate_move_results(&spare.name);
            }
        }
    }

    /// Returns whether it has dropped a result.
    fn retain_move_results(
        &mut self,
        keep: impl Fn(&FloatingIpName, NodeId, &MoveResult) -> bool,
    ) -> bool {
        let mut has_dropped = false;
        for (ip, entry) in &self.floating_ips.clone() {
            for (node, result) in &entry.move_results {
                if !keep(ip, *node, result) {
                    self.floating_ips[ip].move_results.remove(node);
                    has_dropped = true;
                }
            }
        }
        has_dropped
    }
}
