//! Runs without random faults, for measurements.

use super::checks::watch::Watches;
use super::plan::Plan;
use super::report::Run;
use super::run_seed::SimulationRun;
use super::world::node::Node;
use crate::clock::{MS, TrueTime};
use crate::runtime::Executor;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::{ClusterSpec, NodeId, Profile};

impl SimulationRun {
    /// Starts a cluster with one floating IP and the profile `wan`. The checks that keep a history
    /// are off.
    pub(super) fn calm(run: &Run, spec: ClusterSpec) -> Self {
        Self::calm_with(Profile::Wan, run, spec)
    }

    pub(super) fn calm_with(profile: Profile, run: &Run, mut spec: ClusterSpec) -> Self {
        spec.floating_ips.with_spares_mut().truncate(1);
        spec.profile = profile;

        let mut cluster = Self::begin_with(run, |plan| {
            *plan = Plan {
                spec: Arc::new(spec),
                ..plan.clone()
            }
            .without_random_failures();
            plan.managed = None;
            plan.rooms.redis = false;
            plan.drift_ppm = 0;
            plan.snapshot_after = 1_000;
            plan.network_conditions.delay_min = 5 * MS;
            plan.network_conditions.delay_max = 6 * MS;

            // A measurement opens its own rooms.
            plan.rooms.visit_every = Duration::from_hours(24 * 365);
            plan.rooms.keep_interval = Duration::from_secs(5);
        });
        cluster.watches = Watches::without_records();
        cluster.found();
        cluster
    }

    /// Lets time pass. Fails if two nodes answer for the address, or a task of a node ends.
    pub(super) fn pass(&mut self, time: TrueTime) -> Result<(), String> {
        let Self {
            executor,
            addresses,
            nodes,
            trace,
            oracle,
            files,
            ..
        } = self;

        executor.run_until(Executor::now() + time, |_| {
            addresses.check(nodes, Executor::now(), trace, oracle);
        });
        files.take_written();
        oracle
            .violation()
            .map(|it| it.to_string())
            .or_else(|| nodes.iter().find_map(Node::broken))
            .map_or(Ok(()), Err)
    }

    /// Returns the node that answers for the floating IP.
    pub(super) fn answering(&self) -> Option<NodeId> {
        self.addresses
            .answers(&self.plan.spec.floating_ips[0].name)
            .map(|(node, _)| node)
    }

    /// Kills the process of that node, and returns the node.
    pub(super) fn kill_owner(&mut self) -> Option<NodeId> {
        let owner = self.answering()?;
        self.nodes
            .iter_mut()
            .find(|node| node.id == owner)?
            .kill(Duration::from_millis(1));
        Some(owner)
    }
}
