//! Voters are lost one after the other, while the owner stays sound. It must keep serving, under a
//! long lease if need be. The other stories try to turn that lease into harm.

mod stale_replica;

use super::kinds::ClusterFault;
use super::minority::{FIVE_VOTERS, THREE_VOTERS};
use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::pending::{FaultRepair, RequestOutcome};
use crate::cluster::plan::{Plan, route_at_provider};
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::operators::operate;
use crate::runtime::{Executor, ProcessId, Raft, spawn};
use crate::violation::Rule;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{LostNode, RecoveryNote};
use twinsite_consensus::recover_disk;
use twinsite_controller::OperatorAction;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{DisabledRule, FloatingIpName, Generation, LONG_LEASE, Profile, State};

/// One seed in this many has a run of this kind.
const SEEDS_PER_RUN: u64 = 8;
const SECOND: TrueTime = 1_000 * MS;
/// Time after the loss of a voter by which the owner has its long lease.
const GRANT_TIME: TrueTime = 40 * SECOND;
/// Time after the return of a voter by which the lease is short again.
const SHORTENING_TIME: TrueTime = 8 * SECOND;
/// The index of the owner.
const OWNER: usize = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Story {
    /// The witness is lost, and later the other site. Both return.
    WitnessThenSite,
    SiteThenWitness,
    /// The owner's neighbour is lost, and the sites are cut apart.
    Outvoted,
    OwnerReboots,
    /// The owner leads, and its disk becomes slow.
    SlowOwnerLeads,
    OwnerHangs,
    /// The owner is cut off from the nodes and not from its clients, and the witness returns.
    /// Later, an operator switches the owner off, and says so.
    OwnerCutOff,
    /// The same cut is repaired.
    OwnerReturns,
    /// The owner's Redis restarts without a quorum. The standby then returns only briefly.
    RedisRestarts,
    /// The owner is cut off without an operator, and with elections meanwhile. It is too long for a sweep.
    OwnerCutOffForGood,
    /// The owner learns that its lease is ending, and nothing more.
    OwnerTurnsDeaf,
    /// Of five voters, the owner is cut off from all but its neighbour, which cannot call it.
    OnlyNeighbourHears,
    /// Of five voters, the owner is cut off from all others.
    NeighbourEndsLease,
    /// The standby has missed the grant, and is recovered while the owner still serves.
    RecoveryBesideOwner,
    /// Writes go on without the Redis replica, and the owner is then isolated.
    ReplicaIsLeftBehind,
    /// The owner is isolated while the Redis replica rejoins.
    ReplicaRejoins,
    /// The owner has written alone under its long lease. Its Redis hangs when the quorum returns.
    OwnerWroteAlone,
}

const SWEPT: [Story; 16] = [
    Story::SlowOwnerLeads,
    Story::WitnessThenSite,
    Story::SiteThenWitness,
    Story::Outvoted,
    Story::OwnerReboots,
    Story::OwnerHangs,
    Story::OwnerCutOff,
    Story::OwnerReturns,
    Story::RedisRestarts,
    Story::OwnerTurnsDeaf,
    Story::OnlyNeighbourHears,
    Story::NeighbourEndsLease,
    Story::RecoveryBesideOwner,
    Story::ReplicaIsLeftBehind,
    Story::ReplicaRejoins,
    Story::OwnerWroteAlone,
];

#[derive(Debug, Clone, Copy)]
struct Case {
    story: Story,
    /// The stories that suit both sizes have five voters then.
    is_large: bool,
    is_routed: bool,
    /// Whether automatic moves are paused, and the primary Redis is at the other site.
    is_paused: bool,
}

/// Executes the seed's run of this kind, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    let case = match run.mistake {
        Some(bug) => Case::exposing(bug)?,
        None if run.seed % SEEDS_PER_RUN == 3 => {
            let mut random = fastrand::Rng::with_seed(run.seed.rotate_left(23));
            Case {
                story: SWEPT[random.usize(..SWEPT.len())],
                is_large: random.bool(),
                is_routed: random.bool(),
                is_paused: random.bool(),
            }
        }
        None => return None,
    };
    Some(case.execute(run))
}

impl Case {
    const fn of(story: Story) -> Self {
        Self {
            story,
            is_large: false,
            is_routed: false,
            is_paused: true,
        }
    }

    /// Returns the case that shows a seeded bug, if the bug needs one.
    const fn exposing(bug: SeededBug) -> Option<Self> {
        let SeededBug::Rule(rule) = bug else {
            return None;
        };
        Some(Self::of(match rule {
            DisabledRule::VerdictsOverruleOwner => Story::Outvoted,
            DisabledRule::NoLongLease => Story::WitnessThenSite,
            DisabledRule::LongLeaseNotWaitedFor | DisabledRule::RedisIgnoresLongLease => {
                Story::OwnerCutOff
            }
            DisabledRule::LongLeaseWithoutEnd | DisabledRule::ElectionRestartsLongLease => {
                Story::OwnerCutOffForGood
            }
            DisabledRule::EndingLongLeaseRenewed => Story::OwnerTurnsDeaf,
            DisabledRule::LastRenewalNotWaitedFor => Story::OnlyNeighbourHears,
            DisabledRule::KeepersNotAsked => Story::NeighbourEndsLease,
            DisabledRule::RecoveryIgnoresLongLease => Story::RecoveryBesideOwner,
            DisabledRule::RemovedReplicaTakesOver => Story::ReplicaIsLeftBehind,
            DisabledRule::CandidateWithoutCatchingUp => Story::ReplicaRejoins,
            DisabledRule::DeputyNotAsked => Story::OwnerWroteAlone,
            _ => return None,
        }))
    }

    const fn voters(self) -> &'static [u64] {
        match self.story {
            Story::Outvoted | Story::OnlyNeighbourHears | Story::NeighbourEndsLease => FIVE_VOTERS,
            Story::WitnessThenSite | Story::SiteThenWitness if self.is_large => FIVE_VOTERS,
            _ => THREE_VOTERS,
        }
    }

    fn plan(self) -> Plan {
        let mut plan = Plan::fixed(self.voters()).with_managed_redis();
        // No fault is repaired while a plan has a lasting one, of whatever kind.
        plan.lasting = Some(ClusterFault::Split);

        let spec = Arc::make_mut(&mut plan.spec);
        spec.profile = Profile::Wan;
        if self.is_routed {
            route_at_provider(spec, 0);
            spec.timing.provider_call = Some(HumanDuration(Duration::from_secs(1)));
        }
        plan
    }

    fn execute(self, run: &Run) -> SeedReport {
        run.inside(|| {
            let mut cluster = SimulationRun::begin_with(run, |plan| *plan = self.plan());
            let ip = cluster.plan.spec.floating_ips[0].name.clone();
            let witness = cluster.nodes.len() - 1;
            cluster.settle_with_leader(&ip, witness);
            cluster.note(|| format!("{self:?}"));
            cluster.count("runs in which voters were lost", 1);

            let mut telling = Telling {
                other_site: (witness / 2..witness).collect(),
                witness,
                cluster,
                ip,
            };
            telling.tell(self);
            telling.cluster.report()
        })
    }
}

/// A cluster in the course of a story. Nodes are named by their index.
struct Telling {
    cluster: SimulationRun,
    ip: FloatingIpName,
    other_site: Vec<usize>,
    witness: usize,
}

impl Telling {
    fn tell(&mut self, case: Case) {
        let witness = [self.witness];
        let other_site = self.other_site.clone();
        match case.story {
            Story::WitnessThenSite => self.lose_in_turn(case, &witness, &other_site),
            Story::SiteThenWitness => self.lose_in_turn(case, &other_site, &witness),
            Story::Outvoted => self.outvote(case),
            Story::SlowOwnerLeads => self.slow_leading_owner_down(),
            Story::OwnerReboots => self.reboot_owner(),
            Story::OwnerHangs => self.hang_owner(),
            Story::OwnerCutOff => self.cut_owner_off_until_attested(),
            Story::OwnerReturns => self.cut_owner_off_until_repaired(),
            Story::RedisRestarts => self.restart_redis_without_quorum(),
            Story::OwnerCutOffForGood => self.cut_owner_off_for_good(),
            Story::OwnerTurnsDeaf => self.deafen_owner(),
            Story::OnlyNeighbourHears => self.cut_owner_of_five_off(true),
            Story::NeighbourEndsLease => self.cut_owner_of_five_off(false),
            Story::RecoveryBesideOwner => self.recover_standby(),
            Story::ReplicaIsLeftBehind => self.leave_replica_behind(),
            Story::ReplicaRejoins => self.interrupt_rejoining_replica(),
            Story::OwnerWroteAlone => self.hang_redis_that_was_alone(),
        }
    }

    fn lose_in_turn(&mut self, case: Case, first: &[usize], second: &[usize]) {
        // During a pause, nobody would replace a primary that is lost first.
        if case.is_paused && first == [self.witness] {
            let to = self.cluster.nodes[self.other_site[0]].id;
            let why = String::new();
            self.operate(OperatorAction::SwitchRedis { to, why });
            self.pause();
        }
        self.lose(first);

        self.cluster.require_service(OWNER, SECOND);
        for node in second {
            self.cluster.power_loss(*node);
        }
        self.cluster.require_service(OWNER, 20 * SECOND);

        for node in first.iter().chain(second) {
            self.start(*node);
        }
        self.cluster.require_service(OWNER, SHORTENING_TIME);
        self.expect("the lease is short again", 0, |it| {
            state(it, OWNER).is_some_and(|state| state.long_leases.is_empty())
        });
    }

    fn outvote(&mut self, case: Case) {
        if case.is_paused {
            self.pause();
        }
        self.cluster.power_loss(1);
        self.wait(5 * SECOND);

        for other in self.other_site.clone() {
            self.cut(OWNER, other);
            self.cut(1, other);
        }
        self.cluster.hide_upstreams_beyond_cuts();
        self.cluster.require_service(OWNER, 30 * SECOND);
    }

    fn slow_leading_owner_down(&mut self) {
        self.make_leader(OWNER);
        self.cluster.nodes[OWNER].disk.set_health(|health| {
            health.sync_min = Duration::from_secs(3);
            health.sync_max = health.sync_min;
        });
        self.cluster.undo_later(OWNER, FaultRepair::FastDisk, MS);
        self.cluster.require_service(OWNER, 60 * SECOND);
    }

    fn reboot_owner(&mut self) {
        self.lose(&[self.witness]);
        self.cluster.power_loss(OWNER);
        self.wait(2 * SECOND);
        self.start(OWNER);
        self.expect_takeover();
    }

    fn hang_owner(&mut self) {
        self.lose(&[self.witness]);
        self.cluster.nodes[OWNER].freeze(true);
        let lease = nanos(self.cluster.plan.spec.timing().lease);
        self.expect("the guardian kills the node", 2 * lease, |it| {
            it.nodes[OWNER].process.is_none()
        });
        self.start(OWNER);
        self.expect_takeover();
    }

    fn cut_owner_off(&mut self) {
        self.lose(&[self.witness]);
        for other in 1..self.cluster.nodes.len() {
            self.cut(OWNER, other);
        }
        self.start(self.witness);
    }

    fn cut_owner_off_until_attested(&mut self) {
        self.cut_owner_off();
        self.cluster.require_service(OWNER, 30 * SECOND);
        self.attest_power_off();
    }

    fn cut_owner_off_until_repaired(&mut self) {
        self.cut_owner_off();
        self.cluster.require_service(OWNER, 20 * SECOND);
        let takeovers = self.cluster.addresses.takeovers(&self.ip).len();

        for other in 1..self.cluster.nodes.len() {
            self.set_cut(OWNER, other, false);
        }
        self.cluster.require_service(OWNER, SHORTENING_TIME);

        let ip = self.ip.clone();
        self.expect("the owner has never let go", 0, |it| {
            it.addresses.takeovers(&ip).len() == takeovers
        });
    }

    fn restart_redis_without_quorum(&mut self) {
        self.lose(&[self.witness]);
        self.cluster.power_loss(1);
        self.cluster.require_service(OWNER, 10 * SECOND);

        if let Some(managed) = &self.cluster.managed {
            managed.kill_server(OWNER);
        }
        self.cluster.undo(OWNER, FaultRepair::StartRedis);
        self.cluster.require_service(OWNER, 10 * SECOND);

        self.start(1);
        self.wait(12 * SECOND);
        self.cluster.power_loss(1);
        self.cluster.require_service(OWNER, 10 * SECOND);
    }

    fn cut_owner_off_for_good(&mut self) {
        self.cut_owner_off();
        let began = Executor::now();
        for _ in 0..2 {
            self.cluster.require_service(OWNER, 7 * 60 * SECOND);
            for node in [1, self.witness] {
                self.cluster.power_loss(node);
                self.start(node);
            }
        }

        // Each election loses a step of the countdown, and takes some time itself.
        let deadline = began + nanos(LONG_LEASE) + 60 * SECOND;
        self.cluster.liveness.restart(deadline);
        let ip = self.ip.clone();
        self.expect("the standby serves", deadline - Executor::now(), |it| {
            it.reached_node(&ip) == Some(1)
        });
        self.wait(5 * SECOND);
    }

    fn deafen_owner(&mut self) {
        self.lose(&[self.witness]);
        self.make_leader(1);
        self.start(self.witness);

        let is_ending = |it: &SimulationRun| {
            state(it, OWNER).is_none_or(|state| state.standing_long_leases().count() == 0)
        };
        let deadline = Executor::now() + SHORTENING_TIME;
        while !is_ending(&self.cluster) && Executor::now() < deadline {
            self.cluster.advance(MS);
        }

        let owner = self.cluster.nodes[OWNER].id;
        for other in &self.cluster.nodes[1..] {
            self.cluster.net.cut(other.id, owner, true);
        }

        // The owner's report still gets out, and ends the lease.
        self.wait(SECOND);
        self.cut(OWNER, 1);
        self.cut(OWNER, self.witness);
        self.expect_successor();
    }

    fn cut_owner_of_five_off(&mut self, calls_neighbour: bool) {
        self.lose(&[self.witness]);
        self.make_leader(self.other_site[0]);

        for other in self.other_site.clone() {
            self.cut(OWNER, other);
        }
        if calls_neighbour {
            let [owner, neighbour] = [OWNER, 1].map(|node| self.cluster.nodes[node].id);
            self.cluster.net.close_port(owner, neighbour, true);
        } else {
            self.cut(OWNER, 1);
        }
        self.expect_successor();
    }

    fn recover_standby(&mut self) {
        self.lose(&[1]);
        self.cluster.power_loss(self.witness);
        self.cut(OWNER, 1);

        let lost = [OWNER, self.witness].map(|node| LostNode {
            id: self.cluster.nodes[node].id,
            name: self.cluster.plan.spec.nodes[node].name.to_string(),
        });
        let note = RecoveryNote {
            generation: Generation(2),
            lost: lost.into(),
            attested: false,
        };
        self.cluster.disaster.lost = [OWNER, self.witness].into();

        let (disk, id) = (self.cluster.nodes[1].disk.clone(), self.cluster.nodes[1].id);
        // The choice of the survivor gives up what that host has missed.
        if let Some(managed) = &mut self.cluster.managed {
            managed.record_choice(id);
        }

        let heard = Arc::clone(&self.cluster.heard);
        drop(spawn(ProcessId::WORLD, async move {
            let recovered = recover_disk(&disk, id, note.generation).await;
            let recovered = recovered.map(|_| (1, note, None));
            let outcome = RequestOutcome::Recovered(recovered.map_err(|it| it.to_string()));
            heard.lock().push(outcome);
        }));

        self.cluster.require_service(OWNER, 30 * SECOND);
        self.attest_power_off();
    }

    /// Switches these voters off, and gives the owner the time to get its long lease.
    fn lose(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.cluster.power_loss(*node);
        }
        self.wait(GRANT_TIME);
    }

    /// Switches the owner off, says so, and expects the standby to take over.
    fn attest_power_off(&mut self) {
        self.cluster.power_loss(OWNER);
        self.wait(3 * SECOND);
        let name = self.cluster.plan.spec.nodes[OWNER].name.clone();
        self.operate(OperatorAction::AttestPowerOff(vec![name]));
        self.expect_successor();
    }

    fn expect_takeover(&mut self) {
        let ip = self.ip.clone();
        self.expect("clients are served", self.takeover_time(), |it| {
            it.is_served(&ip)
        });
    }

    fn expect_successor(&mut self) {
        let ip = self.ip.clone();
        self.expect("another node serves", self.takeover_time(), |it| {
            it.reached_node(&ip).is_some_and(|node| node != OWNER)
        });
        self.wait(5 * SECOND);
    }

    /// Returns the time that the liveness rule allows without any long lease.
    fn takeover_time(&self) -> TrueTime {
        self.cluster.liveness.longest(false) + self.cluster.liveness.provider_time()
    }

    fn expect(&mut self, what: &str, timeout: TrueTime, holds: impl Fn(&SimulationRun) -> bool) {
        self.cluster.run_until(timeout, &holds);
        if !holds(&self.cluster) {
            let detail = format!("waited in vain until {what};{}", self.cluster.describe());
            self.cluster
                .oracle
                .report(Rule::Recovers, Executor::now(), detail);
        }
    }

    fn wait(&mut self, time: TrueTime) {
        self.cluster.run_until(time, |_| false);
    }

    fn start(&mut self, node: usize) {
        self.cluster.undo(node, FaultRepair::Start);
        self.cluster.undo(node, FaultRepair::StartRedis);
    }

    fn cut(&self, one: usize, other: usize) {
        self.set_cut(one, other, true);
    }

    fn set_cut(&self, one: usize, other: usize, is_cut: bool) {
        let [one, other] = [one, other].map(|node| self.cluster.nodes[node].id);
        self.cluster.net.cut(one, other, is_cut);
        self.cluster.net.cut(other, one, is_cut);
    }

    fn make_leader(&mut self, node: usize) {
        let id = self.cluster.nodes[node].id;
        if let Some((raft, _, process)) = self.cluster.some_leader() {
            drop(spawn(process, async move {
                drop(raft.transfer_leadership_to_distant(id).await);
            }));
        }
        self.wait(3 * SECOND);
    }

    fn pause(&mut self) {
        self.operate(OperatorAction::Pause {
            duration: None,
            reason: String::new(),
        });
    }

    fn operate(&mut self, action: OperatorAction) {
        if let Some((_, controller, process)) = self.cluster.some_leader() {
            drop(spawn(process, async move {
                drop(operate(&controller, action).await);
            }));
        }
        self.wait(2 * SECOND);
    }
}

fn state(cluster: &SimulationRun, node: usize) -> Option<Arc<State>> {
    cluster.nodes[node].peek(Raft::state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_story_violates_a_rule() {
        let mut violations = Vec::new();
        for story in SWEPT {
            for varies in [false, true] {
                let case = Case {
                    is_large: varies,
                    is_routed: varies,
                    ..Case::of(story)
                };
                let violation = case.execute(&Run::of(1)).violation;
                violations.extend(violation.map(|it| format!("{case:?}: {it}")));
            }
        }
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}
