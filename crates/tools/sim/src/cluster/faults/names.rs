//! Short runs for the rules in which a name differs from a routed address.

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::faults::kinds::ClusterFault;
use crate::cluster::plan::Plan;
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::operators::operate;
use crate::cluster::world::paths::HostProbes;
use crate::cluster::world::zone::TTL;
use crate::runtime::{Executor, Raft, spawn};
use crate::violation::Rule;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::{Headline, OperatorAction, Severity};
use twinsite_model::spec::{AnnounceMode, HumanDuration, ProviderKind};
use twinsite_model::{DisabledRule, FloatingIpName, MoveKind, MoveRequest, MoveTarget, Profile};

/// The manual's time for which a fault must last before a record changes.
pub(crate) const DELAY: Duration = Duration::from_secs(10);
/// One seed in this many has such a run.
const SEEDS_PER_RUN: u64 = 4;
const SHORT_CUT: TrueTime = 5_000 * MS;
/// The index of the node that gets the name first.
const OWNER: usize = 0;

type Verdict = Result<(), (Rule, String)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    /// The owner is cut off from all other nodes for a few seconds.
    ShortCut,
    /// The cut lasts, and the owner still reaches the DNS service.
    LongCut,
    /// All other nodes lose their power.
    LastNode,
    Switchover,
    LostOwner,
}

/// Executes the seed's run, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    let mut random = fastrand::Rng::with_seed(run.seed.rotate_left(29));
    let case = match run.mistake {
        Some(SeededBug::Rule(DisabledRule::NameMovesAtOnce)) => Case::ShortCut,
        Some(SeededBug::Rule(DisabledRule::ReplacedOwnerKeepsClients)) => Case::LongCut,
        Some(SeededBug::Rule(
            DisabledRule::CachesIgnored
            | DisabledRule::RecordDeletedFirst
            | DisabledRule::ForeignRecordReplaced,
        )) => Case::Switchover,
        None if run.seed % SEEDS_PER_RUN == 1 => random.choice(Case::ALL)?,
        _ => return None,
    };
    Some(case.execute(run, &mut random))
}

impl Plan {
    /// Turns the first floating IP into a name.
    pub(in crate::cluster) fn use_name(&mut self) {
        // Every candidate serves at its public address.
        self.host_probes = HostProbes::Answered;
        let spec = Arc::make_mut(&mut self.spec);
        for node in spec.nodes.iter_mut().filter(|node| node.kind.may_own()) {
            node.public_addresses = vec![IpAddr::from([198, 19, 0, node.id.0 as u8])];
        }

        let ip = &mut spec.floating_ips[0];
        ip.provider = ProviderKind::Rfc2136;
        ip.records = vec!["meet.example.org".to_owned()];
        ip.address = None;
        ip.interface = None;

        // The time of a call includes its confirmation by a quorum.
        let call =
            Duration::from_secs(1) + Duration::from_nanos(6 * self.network_conditions.delay_min);
        spec.timing.provider_call.get_or_insert(HumanDuration(call));

        if spec.floating_ips.with_spares().len() == 1 {
            for site in &mut spec.sites {
                site.announce = AnnounceMode::default();
            }
        }
    }
}

impl Case {
    const ALL: [Self; 5] = [
        Self::ShortCut,
        Self::LongCut,
        Self::LastNode,
        Self::Switchover,
        Self::LostOwner,
    ];

    fn execute(self, run: &Run, random: &mut fastrand::Rng) -> SeedReport {
        let voters = [&[1, 3, 5][..], &[1, 2, 3, 4, 5]][random.usize(..2)];
        let profile = Profile::ALL[random.usize(..Profile::ALL.len())];
        let leader = random.usize(..voters.len() - 1);

        run.inside(|| {
            let mut cluster = SimulationRun::begin_with(run, |plan| {
                *plan = Plan::fixed(voters);
                // No fault is repaired while a plan has a lasting one, of whatever kind.
                plan.lasting = Some(ClusterFault::Split);
                Arc::make_mut(&mut plan.spec).profile = profile;
                plan.use_name();
            });
            let ip = cluster.plan.spec.floating_ips[0].name.clone();
            cluster.settle_with_leader(&ip, leader);
            cluster.note(|| format!("{self:?}"));
            cluster.count("runs about the caches of a name", 1);

            let verdict = match self {
                Self::ShortCut => cluster.cut_briefly(&ip),
                Self::LongCut => cluster.cut_until_replaced(&ip),
                Self::LastNode => cluster.lose_all_others(&ip),
                Self::Switchover => cluster.switch_name_over(&ip),
                Self::LostOwner => cluster.lose_owner_of_name(&ip),
            };
            if let Err((rule, detail)) = verdict {
                cluster.oracle.report(rule, Executor::now(), detail);
            }
            cluster.report()
        })
    }
}

fn require(holds: bool, rule: Rule, otherwise: &str) -> Verdict {
    holds.then_some(()).ok_or((rule, otherwise.to_owned()))
}

impl SimulationRun {
    fn isolate_owner(&self) {
        let owner = self.nodes[OWNER].id;
        for other in self.nodes.iter().filter(|node| node.id != owner) {
            self.net.cut(owner, other.id, true);
            self.net.cut(other.id, owner, true);
        }
    }

    fn has_left_owner(&self, ip: &FloatingIpName) -> bool {
        let routing = self.provider.routing(ip);
        routing.is_some_and(|it| it.to != Some(self.nodes[OWNER].id))
    }

    fn is_owner_closed(&self, ip: &FloatingIpName) -> bool {
        self.nodes[OWNER].kernel.is_closed(ip)
    }

    fn wait_for_changed_record(&mut self, ip: &FloatingIpName) -> Verdict {
        self.run_until(self.liveness.longest(false), |run| run.has_left_owner(ip));
        require(
            self.has_left_owner(ip),
            Rule::Served,
            "the record has not changed",
        )
    }

    fn cut_briefly(&mut self, ip: &FloatingIpName) -> Verdict {
        self.isolate_owner();
        self.run_until(SHORT_CUT, |run| run.has_left_owner(ip));
        self.net.heal();
        self.run_until(2 * nanos(DELAY), |run| run.has_left_owner(ip));
        require(
            !self.has_left_owner(ip),
            Rule::NoNeedlessMove,
            "a short cut has changed the record",
        )
    }

    fn cut_until_replaced(&mut self, ip: &FloatingIpName) -> Verdict {
        const RULE: Rule = Rule::ReplacedOwnerCloses;

        self.isolate_owner();
        self.wait_for_changed_record(ip)?;
        self.run_until(nanos(TTL) - 100 * MS, |run| run.is_owner_closed(ip));
        require(
            !self.is_owner_closed(ip),
            RULE,
            "it refuses clients whose caches still name it",
        )?;

        self.run_until(nanos(DELAY), |run| run.is_owner_closed(ip));
        require(self.is_owner_closed(ip), RULE, "it keeps its clients")?;

        self.net.heal();
        self.run_until(nanos(DELAY), |run| !run.is_owner_closed(ip));
        require(
            !self.is_owner_closed(ip),
            RULE,
            "it refuses clients although it has a quorum",
        )
    }

    fn lose_all_others(&mut self, ip: &FloatingIpName) -> Verdict {
        for node in (0..self.nodes.len()).filter(|node| *node != OWNER) {
            self.power_loss(node);
        }

        let is_harmed = |run: &Self| run.is_owner_closed(ip) || run.has_left_owner(ip);
        self.run_until(3 * nanos(DELAY), is_harmed);
        require(
            !is_harmed(self),
            Rule::ReplacedOwnerCloses,
            "the last node has lost its clients",
        )
    }

    fn switch_name_over(&mut self, ip: &FloatingIpName) -> Verdict {
        if let Some((_, controller, process)) = self.some_leader() {
            let request = OperatorAction::Move(MoveRequest {
                ip: ip.clone(),
                kind: MoveKind::Switchover,
                to: MoveTarget::Best,
                overrides: Vec::new(),
                closes: false,
            });
            drop(spawn(process, async move {
                drop(operate(&controller, request).await);
            }));
        }
        self.wait_for_changed_record(ip)?;

        let former = self.nodes[OWNER].id;
        let is_in_use = |run: &mut Self| {
            let receivers = run
                .leader_view()
                .and_then(|(mut it, _)| it.receivers.remove(ip));
            receivers
                .as_ref()
                .map(|it: &BTreeSet<_>| it.contains(&former))
        };
        self.run_until(nanos(TTL) - 500 * MS, |_| false);
        require(
            is_in_use(self) == Some(true),
            Rule::CachesCount,
            "the former owner is unused within the TTL",
        )?;

        self.run_until(nanos(TTL), |_| false);
        require(
            is_in_use(self) == Some(false),
            Rule::CachesCount,
            "the former owner stays in use",
        )?;
        require(
            !self.is_owner_closed(ip),
            Rule::ConnectionsKept,
            "the former owner refuses clients",
        )
    }

    fn lose_owner_of_name(&mut self, ip: &FloatingIpName) -> Verdict {
        self.power_loss(OWNER);
        self.wait_for_changed_record(ip)?;

        self.run_until(nanos(TTL) - 500 * MS, |_| false);
        require(
            self.has_open_outage(ip) == Some(true),
            Rule::CachesCount,
            "the recorded outage ends within the TTL",
        )?;

        // A leader that becomes the owner passes its leadership on. Its successor cannot know at
        // once that the former owner is silent, and says so.
        let admits_outage = self.leader_headline().is_some_and(|headline| {
            headline.severity() == Severity::Critical || matches!(headline, Headline::NewLeader(_))
        });
        require(
            admits_outage,
            Rule::CachesCount,
            "the summary hides the outage within the TTL",
        )?;

        self.run_until(2 * nanos(TTL), |_| false);
        let has_ended = self
            .leader_headline()
            .is_some_and(|headline| headline.severity() != Severity::Critical);
        require(
            has_ended && self.has_open_outage(ip) == Some(false),
            Rule::CachesCount,
            "the outage outlasts the TTL",
        )
    }

    fn leader_headline(&mut self) -> Option<Headline> {
        self.leader_view().map(|(summary, _)| summary.headline)
    }

    /// Returns whether the newest recorded outage of a name lasts; `None` if none is recorded.
    fn has_open_outage(&self, ip: &FloatingIpName) -> Option<bool> {
        let states = self.nodes.iter().filter_map(|node| node.peek(Raft::state));
        let newest = states.max_by_key(|state| state.revision)?;
        newest.outages.last(ip).map(|outage| outage.ended.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_case_holds() {
        for (seed, case) in (0..).zip(Case::ALL) {
            let report = case.execute(&Run::of(seed), &mut fastrand::Rng::with_seed(seed));
            assert_eq!(report.violation, None, "{case:?}");
        }
    }

    /// The name moves to the leader, and another node leads before the TTL has passed.
    #[test]
    fn a_new_leader_continues_the_outage_of_a_name() {
        let report = execute(&Run::of(447_300_739_633)).unwrap();
        assert_eq!(report.violation, None);
    }

    #[test]
    fn an_outage_that_ends_with_the_change_of_the_record_is_found() {
        DisabledRule::set_for_thread(Some(DisabledRule::CachesIgnored));
        let report = Case::LostOwner.execute(&Run::of(0), &mut fastrand::Rng::with_seed(0));
        DisabledRule::set_for_thread(None);

        assert_eq!(report.violation.map(|it| it.rule), Some(Rule::CachesCount));
    }
}
