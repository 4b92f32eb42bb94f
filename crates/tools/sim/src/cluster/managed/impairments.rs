//! Faults of the managed Redis in which every server responds, and the checks of the cluster's
//! response.

mod bad_copies;

use super::servers::Server;
use crate::clock::{MS, TrueTime};
use crate::cluster::faults::kinds::RedisImpairment;
use crate::cluster::pending::{FaultRepair, RESTART_MAX};
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::Executor;
use crate::violation::Rule;
use std::sync::Arc;
use twinsite_model::{NodeId, RedisMode, State};

/// Time within which the owner's clients must be able to write again.
const RECOVERY_MAX: TrueTime = 15_000 * MS;
/// Maximum duration of an impairment among other faults. It exceeds every limit on a replica's lag.
const DURATION_MAX: TrueTime = 12_000 * MS;

impl SimulationRun {
    /// Impairs a random server for a while.
    pub(super) fn impair_redis(&mut self, which: RedisImpairment) {
        let places = self.server_places();
        let place = places[self.random.usize(..places.len())];
        let host = self.random.usize(..self.nodes.len());
        let affected = match which {
            RedisImpairment::DiskFull
            | RedisImpairment::Unreached
            | RedisImpairment::Unsynchronised
            | RedisImpairment::ReplicaLags => {
                vec![place]
            }
            RedisImpairment::Emptied => {
                self.undo_later(place, FaultRepair::StartRedis, RESTART_MAX);
                vec![place]
            }
            _ => places,
        };

        for place in affected {
            self.impair(place, which, self.nodes[host].id);
            self.undo_later(place, FaultRepair::ThawRedis, DURATION_MAX);
        }
    }

    fn server_places(&self) -> Vec<usize> {
        let hosts = self
            .managed
            .iter()
            .flat_map(|managed| managed.hosts.iter().enumerate());
        hosts
            .filter_map(|(place, host)| host.as_ref()?.server.map(|_| place))
            .collect()
    }

    /// Impairs the server at `place`. `host` is the node that does not reach it.
    fn impair(&self, place: usize, which: RedisImpairment, host: NodeId) {
        let Some(managed) = &self.managed else { return };
        if which == RedisImpairment::Emptied {
            managed.kill_server(place);
            managed.with_server(place, Server::delete_files);
        }

        managed.with_server(place, |server| match which {
            RedisImpairment::Emptied | RedisImpairment::Unsynchronised => {
                server.faults.cannot_sync = true;
            }
            RedisImpairment::DiskFull | RedisImpairment::AllDisksFull => {
                server.faults.disk_full = true;
            }
            RedisImpairment::PrimaryDiskFails => server.faults.fails_as_primary = true,
            RedisImpairment::MemoryFull => server.faults.memory_full = true,
            RedisImpairment::Unreached => server.faults.unreached_from = Some(host),
            RedisImpairment::ReplicaLags => server.faults.lags_since = Some(Executor::now()),
        });
    }

    pub(crate) fn leader_state(&self) -> Option<Arc<State>> {
        Some(self.some_leader()?.0.state())
    }

    /// Waits for an owner and a primary with a replica. Returns the owner, and the places of
    /// primary and replica.
    pub(crate) fn wait_for_pair(&mut self) -> Option<(NodeId, usize, usize)> {
        let deadline = Executor::now() + RECOVERY_MAX;
        while Executor::now() < deadline && self.oracle.has_no_violation() {
            self.run_with_requests(Executor::now() + 1_000 * MS);
            let Some(state) = self.leader_state() else {
                continue;
            };

            let owner = state.owner(&self.plan.spec.floating_ips[0].name);
            let paired = state
                .redis
                .usable()
                .filter(|primary| primary.mode == RedisMode::Paired);
            if let (Some(owner), Some(primary), [first, second]) =
                (owner, paired, &*self.server_places())
            {
                let leads = self.nodes[*first].id == primary.node;
                return Some(if leads {
                    (owner.node, *first, *second)
                } else {
                    (owner.node, *second, *first)
                });
            }
        }

        self.oracle.report(
            Rule::Recovers,
            Executor::now(),
            "no Redis pair forms without faults".to_owned(),
        );
        None
    }

    /// Leaves an impairment of a healthy pair unrepaired, and checks the writes and the changes of
    /// the primary.
    pub(crate) fn check_lasting_impairment(&mut self, number: u64, which: RedisImpairment) {
        let Some(mut pair) = self.wait_for_pair() else {
            return;
        };

        let is_bad_copy = RedisImpairment::BAD_COPIES.contains(&which);
        if (which == RedisImpairment::Unreached || is_bad_copy) && self.nodes[pair.1].id == pair.0 {
            self.switch_redis(pair.2);
            self.run_with_requests(Executor::now() + 5_000 * MS);
            let Some(apart) = self.wait_for_pair() else {
                return;
            };
            pair = apart;
        }

        let (owner, primary, replica) = pair;
        let epoch = |run: &Self| run.leader_state().map_or(0, |state| state.redis.epoch.0);
        let before = epoch(self);
        self.note(|| format!("#{number} {which:?}"));
        self.count(which.name(), 1);
        if is_bad_copy {
            self.check_bad_copy(which, pair);
            return;
        }

        if !matches!(
            which,
            RedisImpairment::DiskFull | RedisImpairment::Unreached
        ) {
            self.impair(replica, which, owner);
            self.run_with_requests(Executor::now() + 3_000 * MS);
        }

        if which != RedisImpairment::ReplicaLags {
            self.impair(primary, which, owner);
        }
        self.run_with_requests(Executor::now() + RECOVERY_MAX);

        let (recovers, changes_max) = match which {
            RedisImpairment::DiskFull | RedisImpairment::Unreached => (true, 1),
            RedisImpairment::PrimaryDiskFails => (false, 2),
            RedisImpairment::AllDisksFull | RedisImpairment::MemoryFull => (false, 0),
            RedisImpairment::ReplicaLags
            | RedisImpairment::Emptied
            | RedisImpairment::Unsynchronised => (true, 0),
        };

        let now = Executor::now();
        let changes = epoch(self).saturating_sub(before);
        let written = self
            .managed
            .as_ref()
            .and_then(|managed| managed.kept.last_write(owner));
        if recovers && written.is_none_or(|at| now - at > 1_000 * MS) {
            let detail =
                format!("after {which:?}, no write succeeds at the endpoint of the owner {owner}");
            self.oracle.report(Rule::Served, now, detail);
        }

        if changes > changes_max {
            self.oracle.report(
                Rule::Recovers,
                now,
                format!("{which:?} changed the primary Redis {changes} times"),
            );
        }

        if which == RedisImpairment::ReplicaLags {
            self.check_lagging_replica(primary);
        }
    }

    /// Checks that a replica that is far behind does not count. Then kills the primary, so that the
    /// loss is checked.
    fn check_lagging_replica(&mut self, primary: usize) {
        let mode = self
            .leader_state()
            .and_then(|state| Some(state.redis.usable()?.mode));
        if mode == Some(RedisMode::Paired) {
            let detail = "a Redis replica counts although it is far behind".to_owned();
            self.oracle
                .report(Rule::LossIsSaid, Executor::now(), detail);
        }
        self.managed
            .iter()
            .for_each(|managed| managed.kill_server(primary));
        self.run_with_requests(Executor::now() + 8_000 * MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Run;
    use crate::cluster::SeededBug;
    use crate::cluster::plan::Plan;
    use twinsite_model::DisabledRule;

    /// Few ordinary seeds have a managed Redis. `TWINSITE_SEEDS=FIRST..END` searches a wider range.
    #[test]
    #[ignore = "takes 20 s"]
    fn the_seeds_with_synchronous_replication_break_no_rule() {
        let range = std::env::var("TWINSITE_SEEDS").unwrap_or_else(|_| "1..20".to_owned());
        let (first, end) = range.split_once("..").unwrap();

        let violation = |seed| {
            let run = Run::of(seed);
            run.inside(|| {
                let cluster = SimulationRun::begin_with(&run, |_| {});
                let is_synchronous =
                    cluster.managed.is_some() && !cluster.plan.spec.redis.asynchronous;
                Some((seed, is_synchronous.then(|| cluster.run())?.violation?))
            })
        };
        let seeds = first.parse::<u64>().unwrap()..end.parse().unwrap();
        assert_eq!(seeds.filter_map(violation).collect::<Vec<_>>(), []);
    }

    /// Otherwise a check that always fails would detect the seeded bugs too.
    #[test]
    #[ignore = "takes 30 s"]
    fn every_lasting_impairment_passes_its_check_without_a_seeded_bug() {
        for (seed, which) in (1..).zip(
            RedisImpairment::OF_SERVICE
                .into_iter()
                .chain(RedisImpairment::BAD_COPIES),
        ) {
            let run = Run::of(seed);
            let adjust = |plan: &mut Plan| {
                let mut random = fastrand::Rng::with_seed(seed);
                *plan = Plan::draw_for(
                    Some(SeededBug::Rule(DisabledRule::RedisDiskIgnored)),
                    &mut random,
                );
                if !twinsite_test_support::is_strict() {
                    *plan = Plan::fixed(&[1, 3, 5]).with_managed_redis();
                }
                which.make_lasting(plan);
            };
            let report = run.inside(|| SimulationRun::begin_with(&run, adjust).run());
            assert_eq!(report.violation, None, "{which:?}");
            assert_eq!(report.counts[which.name()], 1, "{which:?}");
        }
    }
}
