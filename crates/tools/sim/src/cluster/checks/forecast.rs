//! The rule that the leader's promises hold. If the owner loses its power, another node takes over
//! in the stated time. If another voter does, the quorum remains.

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::world::node::Node;
use crate::runtime::{Executor, Raft, SimRuntime, spawn};
use crate::violation::Rule;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_controller::{Controller, Forecast, Headline};
use twinsite_model::FloatingIpName;

/// Time for which the leader must promise a failover before the promise is tested.
const PROMISED_FOR: TrueTime = 4_000 * MS;
const POLL_INTERVAL: TrueTime = 200 * MS;

/// What a leader says about the next failure.
#[derive(Debug, Clone, Copy)]
struct Promise {
    /// The time of a failover from a silent owner.
    failover: Duration,
    /// Whether the quorum outlives the loss of any one voter.
    tolerates_failure: bool,
}

impl SimulationRun {
    /// Tests the forecast for the first address, if that keeps promising a failover. The owner or
    /// a random voter loses its power.
    pub(crate) fn check_forecast(&mut self) {
        let voter = self.random.usize(..self.nodes.len());
        let victim = self.random.bool().then_some(voter);
        self.check_forecast_for(victim);
    }

    /// Tests the forecast with the loss of the voter at this index, or else of the owner. All
    /// earlier faults stay, and no node is restarted.
    fn check_forecast_for(&mut self, victim: Option<usize>) {
        self.plan.drills = 0;
        let ip = self.plan.spec.floating_ips[0].name.clone();
        let Some(promise) = self.lasting_promise(&ip) else {
            return;
        };
        let Some(owner) = self.reached_node(&ip) else {
            return;
        };

        let victim = victim.filter(|_| promise.tolerates_failure);
        let victim = victim.unwrap_or(owner);
        let id = self.nodes[victim].id;
        self.note(|| format!("{id} loses its power, to test {promise:?}"));
        self.count("forecasts that were tested", 1);
        self.power_loss(victim);

        let problem = if victim == owner {
            self.watch_failover(&ip, owner, promise.failover)
        } else {
            self.watch_quorum(&ip)
        };
        if let Some(problem) = problem {
            let detail = format!("{problem} after the loss of {id}, despite {promise:?}");
            self.oracle
                .report(Rule::ForecastIsTrue, Executor::now(), detail);
        }
    }

    /// Returns a problem unless another node takes over in the stated time.
    fn watch_failover(
        &mut self,
        ip: &FloatingIpName,
        owner: usize,
        stated: Duration,
    ) -> Option<String> {
        let limit = self.takeover_limit(ip, stated);
        self.run_until(limit, |run| {
            run.reached_node(ip).is_some_and(|node| node != owner)
        });
        let has_moved = self.reached_node(ip).is_some_and(|node| node != owner);
        (!has_moved).then(|| format!("no node has {ip} {} ms", limit / MS))
    }

    /// Returns a problem unless the remaining voters confirm a leader, and the address is held,
    /// within the time of the liveness rule.
    fn watch_quorum(&mut self, ip: &FloatingIpName) -> Option<String> {
        let timing = self.plan.spec.timing();
        let has_quorum = |node: &Node| quorum_ack_age(node).is_some_and(|age| age < timing.lease);
        let works = |run: &Self| run.nodes.iter().any(has_quorum) && run.reached_node(ip).is_some();

        // Leases and confirmations from before the loss must have ended.
        let outdated = nanos(timing.wait());
        self.run_until(outdated, |_| false);
        let limit = self.liveness.takeover();
        self.run_until(limit - outdated, works);
        (!works(self)).then(|| format!("{ip} has no quorum or no holder {} ms", limit / MS))
    }

    /// Adds the delays that no node measures to a stated time: of clocks, kernels and sound disks.
    /// A provider may also take longer than it did for the measured move.
    fn takeover_limit(&self, ip: &FloatingIpName, stated: Duration) -> TrueTime {
        let by_slowest_clock = self.plan.spec.timing().outlast(stated);
        let mut limit =
            by_slowest_clock + 4 * self.plan.pace.rule_max + 8 * self.plan.disk.sync_max;
        if self.provider.routes(ip) {
            limit += self.plan.behaviour.spread();
        }
        nanos(limit)
    }

    /// Returns the last promise, if every poll finds one.
    fn lasting_promise(&mut self, ip: &FloatingIpName) -> Option<Promise> {
        let mut stated = None;
        for _ in 0..PROMISED_FOR / POLL_INTERVAL {
            stated = Some(self.poll_promise(ip)?);
        }
        stated
    }

    /// Returns the promise of the newest leader, unless its headline excludes a failover.
    fn poll_promise(&mut self, ip: &FloatingIpName) -> Option<Promise> {
        let leaders = self.nodes.iter().filter_map(|node| {
            let context = node.running()?.context.clone();
            let status = context.raft.status().borrow().clone();
            status
                .is_leader
                .then_some((status.term, node.process?, context))
        });
        let (_, process, context) = leaders.max_by_key(|(term, ..)| *term)?;

        let ip = ip.clone();
        let state = context.raft.state();
        let promise = move |controller: &Controller| {
            let now = SimRuntime::boot_now();
            let wall = SimRuntime::wall_now();
            let headline = controller.summary(now, wall, &state)?.headline;
            let is_ready = matches!(headline, Headline::Ready | Headline::Problems(_));
            let voters = controller.voter_count(now, wall, &state);
            match controller.explain(now, wall, &state, &ip)?.failover {
                Forecast::Possible { after_silence, .. } if is_ready => Some(Promise {
                    failover: after_silence.about,
                    tolerates_failure: voters.is_some_and(|it| it.tolerated_failures() > 0),
                }),
                _ => None,
            }
        };

        let response = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&response);
        drop(spawn(process, async move {
            let stated = context.controller_task.inspect(promise).await;
            *slot.lock() = stated.ok().flatten();
        }));
        self.run_with_requests(Executor::now() + POLL_INTERVAL);
        response.lock().take()
    }
}

/// Returns the age of a leader's newest confirmation, on its own clock.
fn quorum_ack_age(node: &Node) -> Option<Duration> {
    Executor::on_clocks_of(node.process?, || node.peek(Raft::quorum_ack_age))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::faults::kinds::ClusterFault;
    use crate::cluster::plan::Plan;
    use crate::cluster::{Run, SeedReport};
    use twinsite_controller::{Cause, Severity};
    use twinsite_model::Profile;

    /// Runs `scenario` on three settled voters with the profile `region`, and checks all rules.
    fn on_three_voters(scenario: impl FnOnce(&mut SimulationRun)) -> SeedReport {
        let run = Run::of(1);
        let report = run.inside(|| {
            let mut simulation = SimulationRun::begin_with(&run, |plan| {
                *plan = Plan::fixed(&[1, 3, 5]);
                Arc::make_mut(&mut plan.spec).profile = Profile::Region;
            });
            simulation.found();
            simulation.run_with_requests(10_000 * MS);
            scenario(&mut simulation);
            simulation.report()
        });
        assert!(report.violation.is_none(), "{:?}", report.violation);
        report
    }

    /// The owner leads, and each survivor's vote is needed. So two candidates at once cost a term.
    #[test]
    fn the_forecast_covers_an_election_of_distant_voters_with_unequal_clocks() {
        let mut tested = 0;
        for seed in [50, 102, 123, 126, 134, 135] {
            let run = Run::of(seed);
            let report = run.inside(|| {
                let mut simulation = SimulationRun::begin_with(&run, |plan| {
                    *plan = Plan::fixed(&[1, 2, 3, 4, 5]);
                    plan.lasting = Some(ClusterFault::Split);
                    plan.network_conditions.delay_min = 40 * MS;
                    plan.network_conditions.delay_max = 82 * MS;
                    plan.drift_ppm = 99_000;
                    plan.extreme_clocks = true;

                    let spec = Arc::make_mut(&mut plan.spec);
                    spec.profile = Profile::Wan;
                    spec.timing.drift_ppm = Some(100_000);
                });

                let ip = simulation.plan.spec.floating_ips[0].name.clone();
                simulation.settle_with_leader(&ip, 0);
                simulation.power_loss(1 + seed as usize % 2);
                simulation.run_with_requests(Executor::now() + 3_000 * MS);
                simulation.check_forecast_for(None);
                simulation.report()
            });

            assert!(report.violation.is_none(), "{seed}: {:?}", report.violation);
            tested += report
                .counts
                .get("forecasts that were tested")
                .unwrap_or(&0);
        }
        assert!(tested > 0);
    }

    #[test]
    fn a_full_disk_at_any_voter_is_one_problem_and_ends_the_promise() {
        for node in 0..3 {
            on_three_voters(|run| {
                run.plan.lasting = Some(ClusterFault::FullDisk);
                run.inject_fault_at(node, 1, ClusterFault::FullDisk);
                run.run_with_requests(20_000 * MS);

                let full = run.nodes[node].id;
                for _ in 0..20 {
                    let (summary, _) = run.settled_leader_view().unwrap();
                    let causes: Vec<_> = summary.problems.iter().map(|it| &it.cause).collect();
                    assert_eq!(summary.headline, Headline::NoFailover);
                    assert!(
                        matches!(causes[..], [Cause::Stopped { node, .. }] if *node == full),
                        "{causes:?}"
                    );
                }
            });
        }
    }

    #[test]
    fn any_voter_somewhat_beyond_a_heartbeat_carries_a_failover() {
        for node in 0..3 {
            let report = on_three_voters(|run| {
                run.plan.lasting = Some(ClusterFault::SlowLink);
                // The timeouts follow after three pings, which a leader's sudden jump would outrun.
                for detour in [60 * MS, 95 * MS] {
                    run.net.set_detour(run.nodes[node].id, detour);
                    run.run_with_requests(Executor::now() + 5_000 * MS);
                }
                run.check_forecast_for(None);
            });
            assert_eq!(report.counts["forecasts that were tested"], 1, "{node}");
        }
    }

    #[test]
    fn the_quorum_outlives_any_voter_while_a_slow_disk_is_tolerated() {
        let commits = [40, 90, 180].map(Duration::from_millis);
        let mut tested = 0;
        for (commit, victim) in commits.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
            let report = on_three_voters(|run| {
                run.plan.lasting = Some(ClusterFault::SlowDisk);
                run.nodes[2].disk.set_health(|health| {
                    health.sync_min = commit;
                    health.sync_max = commit;
                });
                run.run_with_requests(20_000 * MS);
                run.check_forecast_for(Some(victim));
            });
            tested += report.counts["forecasts that were tested"];
        }
        assert_eq!(tested, 4, "only the slowest disk ends the promise");
    }

    #[test]
    fn a_disk_that_stalls_for_a_second_moves_no_address() {
        for node in 0..3 {
            on_three_voters(|run| {
                let ip = run.plan.spec.floating_ips[0].name.clone();
                let holder = run.addresses.answers(&ip);
                let disk = run.nodes[node].disk.clone();
                disk.set_health(|health| health.sync_min = Duration::from_secs(1));

                for poll in 0..20 {
                    assert_ne!(run.headline_severity(), Some(Severity::Critical));
                    assert_eq!(run.addresses.answers(&ip), holder, "{node}");
                    if poll == 1 {
                        disk.set_health(|health| *health = run.plan.disk);
                    }
                }
            });
        }
    }
}
