//! Compares a cluster that has a spare address with the same cluster without one. Both get the same
//! fault at the same time, which falls into a rehearsal.

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::faults::kinds::ClusterFault;
use crate::cluster::plan::{Plan, route_at_provider};
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::operators::operate;
use crate::runtime::{Executor, spawn};
use crate::violation::{Rule, Violation};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::OperatorAction;
use twinsite_model::spec::{Failback, FloatingIpSpec, HumanDuration};
use twinsite_model::{DisabledRule, Profile, Timing};

/// One seed in this many has such a run.
const SEEDS_PER_RUN: u64 = 3;
const PROVIDER_CALL: Duration = Duration::from_secs(1);
/// The interval at which the service is sampled.
const SAMPLE: TrueTime = 10 * MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Nobody,
    Owner,
    /// The node that has the spare when the rehearsal begins.
    Standby,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Case {
    voters: &'static [u64],
    profile: Profile,
    /// The time that a provider takes for each move; `None` on a shared network.
    task: Option<Duration>,
    victim: Victim,
    /// The time from the request for a rehearsal until the victim loses its power.
    delay: Duration,
}

/// What the clients and the cluster have noticed since the request for a rehearsal.
#[derive(Debug, Clone, Copy, Default)]
struct Effects {
    outage: TrueTime,
    session_moves: u64,
    breaker_count: usize,
}

/// Executes the seed's comparison, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    let case = match run.mistake {
        Some(SeededBug::Rule(DisabledRule::FailoverWaitsForRehearsal)) => Case::SLOW_PROVIDER,
        None if run.seed.is_multiple_of(SEEDS_PER_RUN) => {
            Case::draw(&mut fastrand::Rng::with_seed(run.seed.rotate_left(23)))
        }
        _ => return None,
    };
    Some(case.compare(run))
}

impl Plan {
    /// Gives the first address a spare.
    pub(in crate::cluster) fn add_spare(&mut self) {
        let spec = Arc::make_mut(&mut self.spec);
        let first = spec.floating_ips[0].clone();
        let address = match first.address {
            Some(IpAddr::V4(address)) => Some(IpAddr::V4((address.to_bits() + 50).into())),
            Some(IpAddr::V6(_)) => return,
            None => None,
        };
        spec.floating_ips.push(FloatingIpSpec {
            name: "spare".parse().expect("the name is valid"),
            address,
            records: first
                .records
                .iter()
                .map(|name| format!("spare.{name}"))
                .collect(),
            spare_of: Some(first.name.clone()),
            failback: Failback::default(),
            probe_target: None,
            ..first
        });
    }
}

impl Case {
    const SLOW_PROVIDER: Self = Self {
        voters: &[1, 3, 5],
        profile: Profile::Wan,
        task: Some(Duration::from_secs(8)),
        victim: Victim::Owner,
        // The spare is then on its way back from the owner to the standby.
        delay: Duration::from_secs(10),
    };

    fn draw(random: &mut fastrand::Rng) -> Self {
        let task = random
            .bool()
            .then(|| Duration::from_millis(random.u64(100..=3_000)));
        // A round visits each candidate, and a move on a shared network takes a few commits.
        let round = task.map_or(Duration::from_millis(300), |task| 2 * task);
        let victims = [
            Victim::Nobody,
            Victim::Standby,
            Victim::Owner,
            Victim::Owner,
        ];

        Self {
            voters: [&[1, 3, 5][..], &[1, 2, 3, 4, 5]][random.usize(..2)],
            profile: Profile::ALL[random.usize(..Profile::ALL.len())],
            task,
            victim: victims[random.usize(..victims.len())],
            delay: round.mul_f64(random.f64()),
        }
    }

    fn compare(&self, run: &Run) -> SeedReport {
        let (report, without) = self.execute(run, |_| ());
        if report.violation.is_some() {
            return report;
        }
        let (mut report, with) = self.execute(run, Plan::add_spare);

        let is_same = with.outage <= without.outage + self.tolerance(without)
            && with.session_moves == without.session_moves
            && with.breaker_count == without.breaker_count;
        if report.violation.is_none() && !is_same {
            report.violation = Some(Violation {
                rule: Rule::SpareChangesNothing,
                at_seconds: 0.0,
                detail: format!("{with:?} with a spare, and {without:?} without, in {self:?}"),
            });
        }
        report
    }

    /// Returns by how much the outages of two equal clusters differ by chance. The phase of the
    /// renewals and heartbeats differs, and so does that of the reads at a provider.
    fn tolerance(&self, without: Effects) -> TrueTime {
        if without.outage == 0 {
            return 0;
        }
        let timing = Timing::of(self.profile);
        let polling = self.task.map_or(Duration::ZERO, |_| PROVIDER_CALL / 4);
        nanos(timing.renew + 2 * timing.heartbeat + polling) + 2 * SAMPLE
    }

    fn execute(&self, run: &Run, adjust: fn(&mut Plan)) -> (SeedReport, Effects) {
        run.inside(|| {
            let mut cluster = SimulationRun::begin_with(run, |plan| {
                *plan = self.plan();
                adjust(plan);
            });
            let ip = cluster.plan.spec.floating_ips[0].name.clone();
            let leader = self.voters.len() / 2;
            cluster.settle_with_leader(&ip, leader);
            cluster.finish_rehearsals();

            cluster.note(|| format!("{self:?}"));
            cluster.count("runs beside a run without a spare", 1);
            let before = cluster.effects_in_state();
            if let Some((_, controller, process)) = cluster.some_leader() {
                let request = OperatorAction::Rehearse(ip.clone());
                drop(spawn(process, async move {
                    let _outcome = operate(&controller, request).await;
                }));
            }

            let mut outage = cluster.measure_outage(nanos(self.delay));
            if cluster.is_rehearsing() && self.victim == Victim::Owner {
                cluster.count("owners lost during a rehearsal", 1);
            }
            match self.victim {
                Victim::Nobody => {}
                Victim::Owner => cluster.power_loss(0),
                Victim::Standby => cluster.power_loss(1),
            }

            let timing = cluster.plan.spec.timing();
            let watched = timing.takeover_limit() + 2 * self.task.unwrap_or_default();
            outage += cluster.measure_outage(nanos(watched));

            let after = cluster.effects_in_state();
            let effects = Effects {
                outage,
                session_moves: after.session_moves - before.session_moves,
                breaker_count: after.breaker_count,
            };
            (cluster.report(), effects)
        })
    }

    fn plan(&self) -> Plan {
        let mut plan = Plan::fixed(self.voters);
        // No fault is repaired while a plan has a lasting one, of whatever kind.
        plan.lasting = Some(ClusterFault::Split);

        let spec = Arc::make_mut(&mut plan.spec);
        spec.profile = self.profile;
        if let Some(task) = self.task {
            route_at_provider(spec, 0);
            spec.timing.provider_call = Some(HumanDuration(PROVIDER_CALL));
            plan.behaviour.task_min = task;
            plan.behaviour.task_max = task;
        }
        plan
    }
}

impl SimulationRun {
    /// Waits until every candidate has passed a timed rehearsal, and the spare rests.
    fn finish_rehearsals(&mut self) {
        let spec = Arc::clone(&self.plan.spec);
        let Some(spare) = spec.spare_for(&spec.floating_ips[0]) else {
            return;
        };

        let is_done = |run: &Self| {
            run.leader_state().is_some_and(|state| {
                let is_timed = |node| state.move_result(&spare.name, node)?.took;
                let is_at_standby =
                    state.owner(&spare.name).map(|owner| owner.node) == Some(run.nodes[1].id);
                let mut candidates = spec.candidates(spare);
                candidates.all(|node| is_timed(node.id).is_some())
                    && is_at_standby
                    && !run.is_rehearsing()
            })
        };
        self.run_until(120_000 * MS, is_done);

        if !is_done(self) {
            let detail = format!("the first rehearsals have not ended;{}", self.describe());
            self.oracle.report(Rule::Recovers, Executor::now(), detail);
        }
    }

    fn is_rehearsing(&self) -> bool {
        self.leader_state().is_some_and(|state| {
            let mut ips = state.floating_ips.iter();
            ips.any(|(ip, entry)| state.is_spare(ip) && entry.operation.is_some())
        })
    }

    /// Lets this time pass, and returns the part in which the first address was not served.
    fn measure_outage(&mut self, time: TrueTime) -> TrueTime {
        let ip = self.plan.spec.floating_ips[0].name.clone();
        let mut outage = 0;
        for _ in 0..time / SAMPLE {
            self.run_until(SAMPLE, |_| false);
            if !self.is_served(&ip) {
                outage += SAMPLE;
            }
        }
        outage
    }

    fn effects_in_state(&self) -> Effects {
        let state = self.leader_state().unwrap_or_default();
        Effects {
            outage: 0,
            session_moves: state.moves.0,
            breaker_count: state.automatic_failovers.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loss_of_the_owner_during_a_rehearsal_costs_no_more_time() {
        let report = Case::SLOW_PROVIDER.compare(&Run::of(1));
        assert_eq!(report.violation, None);
        assert_eq!(report.counts["owners lost during a rehearsal"], 1);
    }
}
