//! Freezes the node that must call the provider, until another node has made a newer call.
//!
//! Random faults hit that moment once in hundreds of seeds, so the seeded bugs of a late call get
//! this run.

use crate::clock::{MS, TrueTime};
use crate::cluster::plan::{Plan, route_at_provider};
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::runtime::Executor;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{FloatingIpName, NodeId};

const EPISODES: usize = 6;
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// Time in which a node is sent an entry, and the news of its commit.
const DELIVERY_TIME: TrueTime = 20 * MS;
/// Time in which the leader recalls a call, waits it out, and has the next one made.
const REPLACEMENT_TIME: TrueTime = 3_000 * MS;

/// Executes this run for a seeded bug that needs it.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    if !run.mistake.is_some_and(SeededBug::is_about_late_calls) {
        return None;
    }

    let mut cluster = SimulationRun::begin_with(run, |plan| {
        *plan = Plan::fixed(&[1, 2, 3, 4, 5]);
        let spec = Arc::make_mut(&mut plan.spec);
        route_at_provider(spec, 0);
        spec.timing.provider_call = Some(HumanDuration(CALL_TIMEOUT));
    });
    let ip = cluster.plan.spec.floating_ips[0].name.clone();
    cluster.found();
    cluster.run_until(REPLACEMENT_TIME, |_| false);

    for _ in 0..EPISODES {
        cluster.stall_next_caller(&ip);
    }
    Some(cluster.report())
}

impl SimulationRun {
    fn stall_next_caller(&mut self, ip: &FloatingIpName) {
        self.provider.moved_by_hand(None);
        let Some(caller) = self.wait_for_caller(ip) else {
            return;
        };

        // The node either has yet to learn of its call, or is connecting to the provider.
        if self.random.bool() {
            let delay = self.random.u64(..15 * MS);
            self.advance(delay);
        }
        self.nodes[caller].freeze(true);

        // The messages in flight still arrive. None tells the node that its call was recalled.
        self.advance(DELIVERY_TIME);
        self.cut_links_to(caller, true);
        self.run_until(REPLACEMENT_TIME, |_| false);

        self.nodes[caller].freeze(false);
        self.run_until(REPLACEMENT_TIME / 10, |_| false);
        self.cut_links_to(caller, false);
        self.run_until(REPLACEMENT_TIME / 3, |_| false);
    }

    fn cut_links_to(&self, index: usize, is_cut: bool) {
        let node = self.nodes[index].id;
        for other in self.nodes.iter().filter(|other| other.id != node) {
            self.net.cut(other.id, node, is_cut);
        }
    }

    /// Advances time until the leader has assigned a call. Returns the index of its node.
    fn wait_for_caller(&mut self, ip: &FloatingIpName) -> Option<usize> {
        let deadline = Executor::now() + REPLACEMENT_TIME;
        while Executor::now() < deadline && self.oracle.has_no_violation() {
            if let Some(caller) = self.caller(ip) {
                return self.nodes.iter().position(|node| node.id == caller);
            }
            self.advance(MS / 2);
        }
        None
    }

    fn caller(&self, ip: &FloatingIpName) -> Option<NodeId> {
        let state = self.leader_state()?;
        Some(state.floating_ips.get(ip)?.call.as_ref()?.by)
    }
}
