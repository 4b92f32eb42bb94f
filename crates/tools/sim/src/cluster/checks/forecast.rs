//! The rule that a promised failover happens: the owner loses its power, and another node must
//! take over in the time that the leader has stated.

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::{Executor, SimRuntime, spawn};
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

impl SimulationRun {
    /// Tests the forecast for the first address, if that keeps promising a failover.
    pub(crate) fn check_forecast(&mut self) {
        self.plan.drills = 0;
        let ip = self.plan.spec.floating_ips[0].name.clone();
        let Some(stated) = self.lasting_promise(&ip) else {
            return;
        };
        let Some(owner) = self.reached_node(&ip) else {
            return;
        };

        let id = self.nodes[owner].id;
        self.note(|| format!("{id} loses its power, to test the forecast of {stated:?}"));
        self.count("forecasts that were tested", 1);
        self.power_loss(owner);
        // The fault and this loss stay. The service manager restarts a node that exits from now on.
        self.plan.lasting = None;

        let lost_at = Executor::now();
        let limit = self.takeover_limit(stated);
        while self.oracle.has_no_violation()
            && self.reached_node(&ip).is_none_or(|node| node == owner)
        {
            if Executor::now() > lost_at + limit {
                let detail = format!(
                    "no node has {ip} after {} ms, and the forecast was {stated:?}",
                    limit / MS
                );
                return self
                    .oracle
                    .report(Rule::ForecastIsTrue, Executor::now(), detail);
            }
            self.advance(10 * MS);
            self.supervise();
        }
    }

    /// Adds the delays that no node measures to a stated time: of clocks, kernels and sound disks.
    fn takeover_limit(&self, stated: Duration) -> TrueTime {
        let by_slowest_clock = self.plan.spec.timing().outlast(stated);
        nanos(by_slowest_clock + 4 * self.plan.pace.rule_max + 8 * self.plan.disk.sync_max)
    }

    /// Returns the last stated time, if every poll finds a promise.
    fn lasting_promise(&mut self, ip: &FloatingIpName) -> Option<Duration> {
        let mut stated = None;
        for _ in 0..PROMISED_FOR / POLL_INTERVAL {
            stated = Some(self.poll_promise(ip)?);
        }
        stated
    }

    /// Returns the failover time that the newest leader states, unless its headline excludes one.
    fn poll_promise(&mut self, ip: &FloatingIpName) -> Option<Duration> {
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
            match controller.explain(now, wall, &state, &ip)?.failover {
                Forecast::Possible { after_silence, .. } if is_ready => Some(after_silence.about),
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
                run.check_forecast();
            });
            assert_eq!(report.counts["forecasts that were tested"], 1, "{node}");
        }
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
