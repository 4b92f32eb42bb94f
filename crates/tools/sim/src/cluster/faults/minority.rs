//! Faults outside a sound majority, which no one repairs. Two rules judge them. *Served* is the
//! liveness rule, which every run checks. *No harm* protects an owner that belongs to the majority.

mod cuts;

pub use cuts::{CutCase, cut_cases};

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::checks::liveness::SOUND_LOSS_MAX;
use crate::cluster::faults::kinds::ClusterFault;
use crate::cluster::faults::names;
use crate::cluster::pending::FaultRepair;
use crate::cluster::plan::{Plan, route_at_provider};
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::streams::Streams;
use crate::runtime::{Executor, spawn};
use crate::violation::Rule;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{DisabledRule, FloatingIpName, Profile};

/// The IDs of one node at each site and the witness, and those of two nodes at each site and the
/// witness. The first node gets the address.
pub(super) const THREE_VOTERS: &[u64] = &[1, 3, 5];
pub(super) const FIVE_VOTERS: &[u64] = &[1, 2, 3, 4, 5];

/// One seed in this many has such a run.
const SEEDS_PER_RUN: u64 = 2;
/// The round trip between near nodes. It also covers a commit.
const NEAR: Duration = Duration::from_millis(4);
/// Time in which the nodes measure their links and probe the address for the first time.
const FIRST_MEASUREMENTS: TrueTime = 5_000 * MS;

/// A fault of one node. Nodes are named by their index in the specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Impairment {
    /// The messages from this node to that one are lost.
    CutTo(usize),
    /// The peer port of this node admits no call from that one.
    ClosedTo(usize),
    PowerLoss,
    Frozen,
    FullDisk,
    /// Each commit takes this long.
    SlowDisk(Duration),
    /// Each round trip takes this much longer.
    SlowLinks(Duration),
    /// This many of a thousand messages are lost, in each direction.
    LossyLinks(u32),
}

/// A cluster and its faults.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Case {
    voters: &'static [u64],
    profile: Profile,
    is_routed: bool,
    /// Whether a routed floating IP is a name.
    is_name: bool,
    /// The node that leads when the faults begin.
    leader: usize,
    /// The longest round trip on a link without a fault.
    round_trip: Duration,
    /// Whether all links lose as many packets as a sound link may.
    has_lossy_network: bool,
    impairments: Vec<(usize, Impairment)>,
}

/// Executes the seed's run with a random majority, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    let case = match run.mistake {
        Some(bug) => Case::exposing(bug)?,
        None if run.seed.is_multiple_of(SEEDS_PER_RUN) => {
            Case::draw(&mut fastrand::Rng::with_seed(run.seed.rotate_left(17)))
        }
        None => return None,
    };
    Some(case.execute(run))
}

impl Case {
    /// Returns near voters with `wan` and no fault. The first node of the second site leads.
    fn healthy(voters: &'static [u64]) -> Self {
        Self {
            voters,
            profile: Profile::Wan,
            is_routed: false,
            is_name: false,
            leader: voters.len() / 2,
            round_trip: NEAR,
            has_lossy_network: false,
            impairments: Vec::new(),
        }
    }

    /// Returns the case that shows a seeded bug, if the bug needs one.
    fn exposing(bug: SeededBug) -> Option<Self> {
        use Impairment::{ClosedTo, CutTo};

        match bug {
            // The leader hears no voter, so it cannot hand over to one either.
            SeededBug::Rule(DisabledRule::LeaderWithoutQuorumSpeaks) => Some(Self {
                impairments: vec![(0, CutTo(1)), (2, CutTo(1))],
                ..Self::healthy(THREE_VOTERS)
            }),
            SeededBug::Rule(DisabledRule::UncallableLeaderStays) => Some(Self {
                is_routed: true,
                impairments: vec![(1, ClosedTo(0)), (1, ClosedTo(2))],
                ..Self::healthy(THREE_VOTERS)
            }),
            SeededBug::Rule(DisabledRule::OwnerBehindBridgeReplaced) => Some(Self {
                is_routed: true,
                impairments: vec![(0, CutTo(1)), (1, CutTo(0))],
                ..Self::healthy(THREE_VOTERS)
            }),
            _ => None,
        }
    }

    /// Draws a majority, and any faults for the other nodes.
    fn draw(random: &mut fastrand::Rng) -> Self {
        let voters = [THREE_VOTERS, FIVE_VOTERS][random.usize(..2)];
        let profile = Profile::ALL[random.usize(..Profile::ALL.len())];
        let heartbeat = twinsite_model::Timing::of(profile).heartbeat;

        let mut outsiders: Vec<_> = (0..voters.len()).collect();
        random.shuffle(&mut outsiders);
        outsiders.truncate(voters.len() / 2);

        let mut impairments = Vec::new();
        for &node in &outsiders {
            for _ in 0..random.u32(1..=2) {
                impairments.extend(Self::draw_fault(node, voters.len(), heartbeat, random));
            }
        }

        // An outsider does the most harm as the leader.
        let leader = if random.bool() {
            outsiders[0]
        } else {
            random.usize(..voters.len())
        };
        let has_lossy_network = random.u32(..3) == 0;
        let round_trip_max = heartbeat.saturating_sub(NEAR);
        Self {
            voters,
            profile,
            round_trip: round_trip_max.mul_f64(random.f64()).max(NEAR),
            is_routed: random.bool(),
            is_name: random.bool(),
            leader,
            has_lossy_network,
            impairments,
        }
    }

    fn draw_fault(
        node: usize,
        voters: usize,
        heartbeat: Duration,
        random: &mut fastrand::Rng,
    ) -> Vec<(usize, Impairment)> {
        let heartbeats = |most: f64, random: &mut fastrand::Rng| {
            heartbeat.mul_f64(1.0 + random.f64() * (most - 1.0))
        };
        let impairment = match random.u32(..14) {
            0 => Impairment::PowerLoss,
            1 => Impairment::Frozen,
            2 => Impairment::FullDisk,
            3..5 => Impairment::SlowDisk(heartbeats(12.0, random)),
            5..7 => Impairment::SlowLinks(heartbeats(4.0, random)),
            7..9 => Impairment::LossyLinks(random.u32(50..=700)),
            12.. => {
                let is_closed_to_all = random.bool();
                let callers = (0..voters).filter(|other| *other != node);
                return callers
                    .filter(|_| is_closed_to_all || random.bool())
                    .map(|caller| (node, Impairment::ClosedTo(caller)))
                    .collect();
            }
            _ => {
                let links = (0..voters).flat_map(|other| [(node, other), (other, node)]);
                let cut = links.filter(|(from, to)| from != to && random.u32(..3) == 0);
                return cut
                    .map(|(from, to)| (from, Impairment::CutTo(to)))
                    .collect();
            }
        };
        vec![(node, impairment)]
    }

    /// Injects the faults, and watches the owner. Then the owner loses its power too, if a sound
    /// majority remains without it.
    fn execute(&self, run: &Run) -> SeedReport {
        run.inside(|| {
            let mut cluster = SimulationRun::begin_with(run, |plan| *plan = self.plan());
            let ip = cluster.plan.spec.floating_ips[0].name.clone();
            cluster.settle_with_leader(&ip, self.leader);

            cluster.note(|| format!("{self:?}"));
            cluster.count("runs with a faulty minority", 1);
            if self.has_lossy_network {
                cluster.net.use_streams(Streams::new(SOUND_LOSS_MAX, true));
            }
            for (node, impairment) in &self.impairments {
                cluster.impair_node(*node, *impairment);
            }

            cluster.hide_upstreams_beyond_cuts();
            cluster.watch_owner(&ip);
            if let Some(owner) = cluster.reached_node(&ip)
                && cluster.liveness.has_sound_majority_without(owner)
            {
                cluster.note(|| format!("the node at index {owner} loses its power"));
                cluster.power_loss(owner);
                cluster.advance(MS);
                cluster.wait_until_served(&ip);
            }
            cluster.report()
        })
    }

    fn plan(&self) -> Plan {
        let mut plan = Plan::fixed(self.voters);
        // No fault is repaired while a plan has a lasting one, of whatever kind.
        plan.lasting = Some(ClusterFault::Split);
        let delays = &mut plan.network_conditions;
        delays.delay_max = nanos(self.round_trip) / 2;
        delays.delay_min = delays.delay_max - MS;

        let spec = Arc::make_mut(&mut plan.spec);
        spec.profile = self.profile;
        if self.is_routed {
            route_at_provider(spec, 0);
            // The time of a call includes its confirmation by a quorum.
            let call = Duration::from_secs(1) + 3 * self.round_trip.saturating_sub(NEAR);
            spec.timing.provider_call = Some(HumanDuration(call));
            if self.is_name {
                plan.use_name();
            }
        }
        plan
    }
}

impl SimulationRun {
    /// Founds the cluster, waits for its service, and gives the leadership to a node.
    pub(crate) fn settle_with_leader(&mut self, ip: &FloatingIpName, leader: usize) {
        let timeout = self.plan.convergence_timeout();
        self.found();
        self.run_until(timeout, |run| run.is_served(ip));
        self.run_until(FIRST_MEASUREMENTS, |_| false);

        let id = self.nodes[leader].id;
        if let Some((raft, _, process)) = self.some_leader()
            && raft.node() != id
        {
            drop(spawn(process, async move {
                drop(raft.transfer_leadership_to_distant(id).await);
            }));
        }
        self.run_until(nanos(self.plan.spec.timing().lease), |_| false);

        let leads = self
            .some_leader()
            .is_some_and(|(raft, ..)| raft.node() == id);
        if !leads || !self.is_served(ip) {
            let detail = format!("{id} does not lead a working cluster;{}", self.describe());
            self.oracle.report(Rule::Recovers, Executor::now(), detail);
        }
    }

    fn impair_node(&mut self, node: usize, impairment: Impairment) {
        let id = self.nodes[node].id;
        match impairment {
            Impairment::CutTo(other) => self.net.cut(id, self.nodes[other].id, true),
            Impairment::ClosedTo(other) => self.net.close_port(id, self.nodes[other].id, true),
            Impairment::PowerLoss => self.power_loss(node),
            Impairment::Frozen => self.inject_fault_at(node, 1, ClusterFault::Freeze),
            Impairment::FullDisk => self.inject_fault_at(node, 1, ClusterFault::FullDisk),
            Impairment::SlowDisk(commit) => {
                self.nodes[node].disk.set_health(|health| {
                    health.sync_min = commit;
                    health.sync_max = commit;
                });
                self.undo_later(node, FaultRepair::FastDisk, MS);
            }
            Impairment::SlowLinks(detour) => self.net.set_detour(id, nanos(detour)),
            Impairment::LossyLinks(lost) => self.net.set_loss(id, lost),
        }
    }

    /// Watches the address for long enough that every automatic reaction can happen, and checks
    /// that the clients of an owner in a sound majority stay connected.
    fn watch_owner(&mut self, ip: &FloatingIpName) {
        self.check_liveness();
        let owner = self.reached_node(ip);
        let is_protected = owner.is_some_and(|owner| self.liveness.is_in_sound_majority(owner));

        let began = Executor::now();
        let timing = self.plan.spec.timing();
        let mut watched = nanos(timing.takeover_limit() + timing.detection_time());
        if self.provider.is_name(ip) {
            watched += nanos(names::DELAY);
        }
        self.run_until(watched, |_| false);
        self.wait_until_served(ip);
        if !is_protected {
            return;
        }

        self.count("owners that had to be left alone", 1);
        if let Some(harm) = self.harm_since(ip, began) {
            let detail = format!("{ip} {harm}, although its owner was in a sound majority");
            self.oracle.report(Rule::NoHarm, Executor::now(), detail);
        }
        if let Some(owner) = owner.filter(|it| self.reached_node(ip) == Some(*it)) {
            self.check_service(owner);
        }
    }

    /// Returns what the clients of an address have suffered since `began`, beyond the rule.
    fn harm_since(&mut self, ip: &FloatingIpName, began: TrueTime) -> Option<String> {
        let takeovers = self.addresses.takeovers(ip);
        let (before, since) = takeovers.split_at(takeovers.partition_point(|it| it.0 < began));
        let tokens = before
            .last()
            .into_iter()
            .chain(since)
            .map(|(_, token)| token);
        let moves = tokens.collect::<BTreeSet<_>>().len().saturating_sub(1);

        // The host to which a provider routes an address serves it even without a lease.
        if self.provider.routes(ip) {
            let is_rerouted = self.provider.changed_at(ip) >= Some(began);
            return (moves > 0 || is_rerouted).then(|| "has moved".to_owned());
        }

        // On a shared network an owner must stop when its lease ends, and a change of the leader
        // can take longer. That may disturb the clients for one period, with one move in it.
        let disturbed_for = since.last()?.0 - since.first()?.0;
        self.count("disconnections that were allowed", 1);
        if moves > 1 {
            return Some(format!("has moved {moves} times"));
        }
        (disturbed_for > self.liveness.takeover())
            .then(|| format!("was interrupted again after {} ms", disturbed_for / MS))
    }

    /// Waits until clients are served, if a sound majority exists. The liveness rule ends the wait
    /// with a violation.
    fn wait_until_served(&mut self, ip: &FloatingIpName) {
        if self.liveness.has_sound_majority() {
            let timeout = self.liveness.longest(true) + self.liveness.provider_time();
            self.run_until(2 * timeout, |run| run.is_served(ip));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of disconnections in a case that must violate no rule.
    fn disconnections(case: &Case) -> u64 {
        let report = case.execute(&Run::of(1));
        assert_eq!(report.violation, None, "{case:?}");
        assert_eq!(report.counts["owners that had to be left alone"], 1);
        report.counts["disconnections that were allowed"]
    }

    #[test]
    fn a_loss_of_two_percent_disconnects_no_client() {
        for profile in Profile::ALL {
            let heartbeat = twinsite_model::Timing::of(profile).heartbeat;
            for round_trip in [NEAR, heartbeat.saturating_sub(NEAR)] {
                let case = Case {
                    profile,
                    round_trip,
                    has_lossy_network: true,
                    ..Case::healthy(THREE_VOTERS)
                };
                assert_eq!(disconnections(&case), 0, "{case:?}");
            }
        }
    }

    #[test]
    fn a_leader_without_a_spare_voter_outlasts_a_few_lost_heartbeats() {
        let profile = Profile::Region;
        let heartbeat = twinsite_model::Timing::of(profile).heartbeat;
        let case = Case {
            profile,
            round_trip: heartbeat.saturating_sub(NEAR),
            has_lossy_network: true,
            impairments: vec![(2, Impairment::PowerLoss)],
            ..Case::healthy(THREE_VOTERS)
        };

        for seed in 1..=30 {
            let report = case.execute(&Run::of(seed));
            assert_eq!(report.violation, None, "seed {seed}");
            let disconnections = report.counts["disconnections that were allowed"];
            assert_eq!(disconnections, 0, "seed {seed}");
        }
    }

    #[test]
    fn a_distant_or_slow_leader_disconnects_no_client() {
        let ms = Duration::from_millis;
        for impairment in [
            Impairment::SlowLinks(ms(450)),
            Impairment::SlowLinks(ms(750)),
            Impairment::SlowDisk(ms(1_500)),
        ] {
            let case = Case {
                impairments: vec![(1, impairment)],
                ..Case::healthy(THREE_VOTERS)
            };
            assert_eq!(disconnections(&case), 0, "{impairment:?}");
        }
    }

    #[test]
    fn a_firewall_at_the_leader_disconnects_no_client() {
        for leader in [1, 2] {
            let callers = (0..3).filter(|caller| *caller != leader);
            let case = Case {
                leader,
                impairments: callers
                    .map(|it| (leader, Impairment::ClosedTo(it)))
                    .collect(),
                ..Case::healthy(THREE_VOTERS)
            };
            assert_eq!(disconnections(&case), 0, "{case:?}");
        }
    }

    #[test]
    fn a_cut_between_the_sites_disconnects_no_client() {
        let case = Case {
            impairments: vec![(0, Impairment::CutTo(1)), (1, Impairment::CutTo(0))],
            ..Case::healthy(THREE_VOTERS)
        };
        assert_eq!(disconnections(&case), 0);
    }
}
