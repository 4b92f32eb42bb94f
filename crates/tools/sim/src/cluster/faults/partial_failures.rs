//! Faults in which every process runs. The checks ask what a client gets, and whether the cluster
//! admits it.

use super::kinds::PartialFailure;
use super::obstacles::Obstacle;
use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::pending::FaultRepair;
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::world::paths::HostProbes;
use crate::runtime::{Executor, Raft};
use crate::violation::Rule;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::PATH_CHECK_INTERVAL;
use twinsite_controller::Alarm;
use twinsite_controller::report::report_interval;
use twinsite_model::spec::{FloatingIpSpec, NodeKind};
use twinsite_model::{FloatingIpName, NodeId, Reason};

/// Longest time for which a partial failure lasts among random faults. It exceeds the delays of
/// moves and of the headline.
const RANDOM_MAX: TrueTime = 12_000 * MS;
/// Time within which clients are served again, if the difference can be probed.
const MOVE_MAX: Duration = Duration::from_secs(15);
/// Time for which a lasting fault is watched, after the provider's time.
const WATCHED: TrueTime = 22_000 * MS;
/// Length of a carrier's flap.
const FLAP: TrueTime = 500 * MS;

impl SimulationRun {
    /// Injects a partial failure, of which the main part is at this host.
    pub(super) fn inject_partial_failure(&mut self, node: usize, which: PartialFailure) {
        let spec = Arc::clone(&self.plan.spec);
        let owners = (0..spec.nodes.len()).filter(|node| spec.nodes[*node].kind.may_own());

        let obstacles: Vec<_> = match which {
            PartialFailure::One(obstacle) | PartialFailure::Following(obstacle) => {
                vec![(node, obstacle)]
            }
            PartialFailure::All(obstacle) => owners.map(|node| (node, obstacle)).collect(),
            PartialFailure::Two(first, second) => {
                let others = owners
                    .filter(|other| *other != node)
                    .take(if second.is_harmless() { usize::MAX } else { 1 });
                others
                    .map(|other| (other, second))
                    .chain([(node, first)])
                    .collect()
            }
            PartialFailure::Witness(obstacle) => {
                let witness = spec
                    .nodes
                    .iter()
                    .position(|node| node.kind == NodeKind::Witness);
                witness.map(|node| (node, obstacle)).into_iter().collect()
            }
            PartialFailure::Flap => {
                self.nodes[node].kernel.obstruct(Some(Obstacle::NoCarrier));
                self.numbers += 1;
                self.later.insert(
                    (Executor::now() + FLAP, self.numbers),
                    (node, FaultRepair::Serve),
                );
                return;
            }
        };

        for (node, obstacle) in obstacles {
            self.nodes[node].kernel.obstruct(Some(obstacle));
            self.undo_later(node, FaultRepair::Serve, RANDOM_MAX);
        }
    }

    /// Injects one partial failure, mostly at an owner, and checks the cluster's whole response to
    /// it.
    pub(crate) fn check_lasting_partial_failure(&mut self, number: u64, which: PartialFailure) {
        let spec = Arc::clone(&self.plan.spec);
        let began = Executor::now();
        let owners: Vec<_> = spec
            .service_ips()
            .map(|ip| self.reached_node(&ip.name))
            .collect();
        let other = self.random.usize(..self.nodes.len() - 1);
        let node = match owners[0] {
            Some(owner) if self.random.u32(..4) > 0 => owner,
            _ => other,
        };
        self.note(|| format!("#{number} {which:?} lasts, at index {node}"));
        self.count(which.name(), 1);
        self.inject_partial_failure(node, which);

        let ips = spec.service_ips().zip(owners);
        let hit: Vec<_> = ips
            .map(|(ip, owner)| {
                (
                    ip,
                    owner.and_then(|owner| self.nodes[owner].kernel.obstacle()),
                )
            })
            .collect();

        let is_local = matches!(which, PartialFailure::One(_) | PartialFailure::Two(..));
        let must_move = if is_local { &hit[..] } else { &[] };
        let limits = must_move
            .iter()
            .filter_map(|(ip, it)| Some((*ip, self.move_limit(ip, (*it)?)?)));
        let mut due: Vec<_> = limits.collect();
        let end = began + WATCHED + self.liveness.provider_time();
        due.sort_by_key(|(_, limit)| *limit);

        for (ip, limit) in due {
            self.run_with_requests(began + limit);
            // The address may have moved to a standby whose black hole no probe can locate.
            let at_holder = self
                .reached_node(&ip.name)
                .and_then(|node| self.nodes[node].kernel.obstacle());
            let may_stay = at_holder == Some(Obstacle::BlackHole) && !self.locates_black_hole(ip);
            if !may_stay && !self.is_served(&ip.name) {
                let detail = format!(
                    "{} is unserved {:.3} s after {which:?}",
                    ip.name,
                    limit as f64 / 1e9
                );
                self.oracle.report(Rule::Served, Executor::now(), detail);
            }
        }

        if let PartialFailure::Following(obstacle) = which {
            self.follow_owner(&spec.floating_ips[0].name, obstacle, end);
        }
        self.run_with_requests(end);

        for (ip, obstacle) in hit {
            let allowed = match which {
                // The run ends before the first back-off does.
                PartialFailure::Following(_) => spec.candidates(ip).count() - 1,
                // Without probes of the standbys, only an attempt shows that they share the fault.
                // A routed address gets one attempt, and another address one at each candidate.
                PartialFailure::All(Obstacle::LastPortDropped)
                    if !self.plan.host_probes.respond() =>
                {
                    if ip.reach().is_routed() {
                        1
                    } else {
                        spec.candidates(ip).count() - 1
                    }
                }
                _ if is_local && obstacle.is_some_and(|it| !it.is_harmless() && !it.is_load()) => {
                    1 + usize::from(self.hides_black_hole(which, obstacle))
                }
                _ => 0,
            };
            self.check_moves(&ip.name, allowed, which);
        }

        if !matches!(which, PartialFailure::Following(_)) {
            self.check_admitted(self.nodes[node].id, which);
        }
    }

    /// Whether a standby has a black hole that shows only when it gets the address.
    fn hides_black_hole(&self, which: PartialFailure, at_owner: Option<Obstacle>) -> bool {
        matches!(which, PartialFailure::Two(Obstacle::BlackHole, _))
            && at_owner != Some(Obstacle::BlackHole)
            && self.plan.host_probes != HostProbes::Answered
    }

    /// Whether probes can tell a black hole at the holder from one at the observer. If not, the
    /// manual's liveness rule promises only an alarm.
    fn locates_black_hole(&self, ip: &FloatingIpSpec) -> bool {
        !ip.reach().is_routed() || self.plan.host_probes == HostProbes::Answered
    }

    /// Keeps an obstacle at the holder of an address, and at no other host.
    fn follow_owner(&mut self, ip: &FloatingIpName, obstacle: Obstacle, until: TrueTime) {
        while Executor::now() < until && self.oracle.has_no_violation() {
            let holder = self.reached_node(ip);
            for (index, node) in self.nodes.iter().enumerate() {
                node.kernel
                    .obstruct((Some(index) == holder).then_some(obstacle));
            }
            self.run_with_requests(Executor::now() + 1_000 * MS);
        }
    }

    fn check_moves(&mut self, ip: &FloatingIpName, allowed: usize, which: PartialFailure) {
        let state = self.nodes.iter().find_map(|node| node.peek(Raft::state));
        let history = state.iter().flat_map(|state| &state.history);
        if let Some(made) = history
            .filter(|made| made.ip == *ip && made.reason == Reason::Unreachable)
            .nth(allowed)
        {
            let detail = format!(
                "{ip} moved more than {allowed} times for {which:?}: {:?}",
                made.evidence
            );
            self.oracle
                .report(Rule::NoNeedlessMove, Executor::now(), detail);
        }
    }

    /// Returns the time within which clients must be served again; `None` if the address need not
    /// move.
    fn move_limit(&self, ip: &FloatingIpSpec, obstacle: Obstacle) -> Option<TrueTime> {
        let timing = self.plan.spec.timing();
        let mut candidates = self
            .nodes
            .iter()
            .filter(|node| self.plan.spec.candidates(ip).any(|it| it.id == node.id));
        candidates.find(|node| node.kernel.obstacle().is_none_or(Obstacle::is_harmless))?;

        let is_routed = ip.reach().is_routed();
        let probes = self.plan.host_probes;
        let detection = match obstacle {
            Obstacle::Full | Obstacle::Busy => return None,
            Obstacle::GatewayDrops if probes == HostProbes::None => return None,
            // Only the witness probes a routed address. Without the hosts' own addresses, it cannot
            // locate the fault.
            Obstacle::FirstPortDropped | Obstacle::LastPortDropped
                if is_routed && !probes.respond() =>
            {
                return None;
            }
            Obstacle::BlackHole if !self.locates_black_hole(ip) => return None,
            Obstacle::NoCarrier if !is_routed => {
                Duration::from_secs(1) + 2 * PATH_CHECK_INTERVAL + 2 * report_interval(&timing)
            }
            _ => MOVE_MAX,
        };

        let pace = self.plan.pace;
        let network = self.plan.network_conditions;
        let commits = 8 * (2 * network.delay_max + nanos(self.plan.disk.sync_max));
        let provider = if is_routed {
            self.liveness.provider_time()
        } else {
            0
        };
        Some(
            nanos(timing.outlast(detection) + pace.goodbye_max + 4 * pace.rule_max)
                + commits
                + provider,
        )
    }

    /// Checks that an unserved address has an alarm, and that a host with a detectable fault is
    /// listed as unable.
    fn check_admitted(&mut self, node: NodeId, which: PartialFailure) {
        let Some((summary, alarms)) = self.settled_leader_view() else {
            return self.oracle.report(
                Rule::HeadlineIsTrue,
                Executor::now(),
                format!("no leader responds after {which:?}"),
            );
        };

        let is_unserved = self
            .plan
            .spec
            .service_ips()
            .any(|ip| !self.is_served(&ip.name));
        if is_unserved && !alarms.iter().any(Alarm::is_critical) {
            self.oracle.report(
                Rule::HeadlineIsTrue,
                Executor::now(),
                format!("no alarm after {which:?}: {alarms:?}"),
            );
        }

        let is_detectable = match which {
            PartialFailure::One(
                Obstacle::NoCarrier | Obstacle::NoRoute | Obstacle::NoUpstreams,
            ) => true,
            PartialFailure::One(Obstacle::GatewayDrops) => {
                self.plan.host_probes != HostProbes::None
            }
            _ => false,
        };
        if is_detectable && !summary.unable.iter().any(|(_, unable, _)| *unable == node) {
            let detail = format!("{node} is not listed as unable after {which:?}: {summary:?}");
            self.oracle
                .report(Rule::HeadlineIsTrue, Executor::now(), detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::faults::kinds::{ClusterFault, PARTIAL_FAILURES};
    use crate::cluster::plan::Plan;
    use crate::cluster::{Run, SeedReport};
    use parking_lot::Mutex;

    fn run_with_lasting(run: &Run, failure: PartialFailure) -> SeedReport {
        let make_lasting = |plan: &mut Plan| {
            let drawn = Plan::draw(&mut fastrand::Rng::with_seed(run.seed), false);
            *plan = Plan {
                lasting: Some(ClusterFault::Partial(failure)),
                ..drawn
            }
            .without_random_failures();
        };
        run.inside(|| SimulationRun::begin_with(run, make_lasting).run())
    }

    /// Random seeds draw each failure too rarely to check a change of the grades.
    #[test]
    #[ignore = "takes 30 s"]
    fn every_lasting_partial_failure_is_handled() {
        let rounds = if twinsite_test_support::is_strict() {
            6
        } else {
            1
        };

        let cases = Mutex::new((1..).zip(PARTIAL_FAILURES.repeat(rounds)));
        let next_case = || cases.lock().next();
        let violations = Mutex::new(Vec::new());
        let work = || {
            while let Some((seed, failure)) = next_case() {
                if let Some(violation) = run_with_lasting(&Run::of(seed), failure).violation {
                    let line = format!("seed {seed}, {failure:?}: {violation:?}");
                    violations.lock().push(line);
                }
            }
        };

        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            for _ in 0..cores {
                scope.spawn(work);
            }
        });
        assert_eq!(violations.into_inner(), [""; 0]);
    }

    /// The election outlasts the lease of a second address, which the new leader owns.
    #[test]
    fn a_running_owner_survives_the_end_of_its_lease() {
        let failure = PartialFailure::One(Obstacle::WrongClock);
        let report = run_with_lasting(&Run::of(106), failure);
        assert!(report.violation.is_none(), "{:?}", report.violation);
        assert_eq!(report.counts["forecasts that were tested"], 1);
    }

    #[test]
    fn a_probe_target_lengthens_the_long_delay_only_as_documented() {
        let failure = PartialFailure::Two(Obstacle::NoUpstreams, Obstacle::HidesOwnAddress);
        let report = run_with_lasting(&Run::of(109), failure);
        assert!(report.violation.is_none(), "{:?}", report.violation);
    }
}
