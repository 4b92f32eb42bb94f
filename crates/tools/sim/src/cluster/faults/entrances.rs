//! A service with two entrances, through cuts between the sites, lost sites and a failing witness.
//!
//! The ordinary runs have no second entrance, so this is a run of its own before them.

use super::obstacles::Obstacle;
use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::plan::{Plan, base};
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::operators::operate;
use crate::runtime::{Executor, spawn};
use crate::violation::Rule;
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::OperatorAction;
use twinsite_model::spec::{Failback, FloatingIpSpec, NodeKind, ProviderKind};
use twinsite_model::{FloatingIpName, MoveKind, MoveRequest, MoveTarget, SiteName, Verdict};

/// One seed in this many has a run of this kind.
const SEEDS_PER_RUN: u64 = 4;
const EPISODES: usize = 3;
const STEP: TrueTime = 20 * MS;
/// Time beyond the long delay within which a cut must be mended.
const ALLOWANCE: TrueTime = 6_000 * MS;
/// Time without a quorum after which a closed entrance opens.
const CLOSED_WITHOUT_QUORUM: TrueTime = 60_000 * MS;

struct EntranceRun {
    cluster: SimulationRun,
    first: FloatingIpSpec,
    second: FloatingIpSpec,
    long_delay: TrueTime,
    /// Whether the second entrance has a reason to be closed.
    may_be_closed: bool,
    /// The nodes that stay switched off.
    lost: Vec<usize>,
}

/// Executes the seed's run of this kind, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    let is_due = run
        .mistake
        .map_or(run.seed % SEEDS_PER_RUN == 2, SeededBug::is_about_entrances);
    is_due.then(|| {
        let mut cluster = SimulationRun::begin_with(run, add_second_entrance);
        cluster.found();
        let [first, second] = [0, 1].map(|index| cluster.plan.spec.floating_ips[index].clone());
        let long_delay = nanos(cluster.plan.spec.timing().detection_time());
        let mut run = EntranceRun {
            cluster,
            first,
            second,
            long_delay,
            may_be_closed: false,
            lost: Vec::new(),
        };

        for _ in 0..EPISODES {
            if run.settle() {
                run.episode();
            }
        }
        run.settle();
        run.cluster.report()
    })
}

/// The second address is routed if the drawn plan has two routed ones, and otherwise fixed.
pub(super) fn add_second_entrance(plan: &mut Plan) {
    *plan = Plan {
        managed: None,
        lasting: None,
        drills: 0,
        ..plan.clone()
    }
    .without_random_failures();

    let spec = Arc::make_mut(&mut plan.spec);
    spec.redis = base().redis;
    spec.policy.failovers_max = 1_000;
    let is_routed = spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| ip.reach().is_routed())
        .count()
        == 2;
    spec.floating_ips.with_spares_mut().truncate(1);

    let sites: Vec<_> = spec
        .sites
        .iter()
        .filter(|site| !site.witness)
        .map(|site| site.name.clone())
        .collect();
    spec.floating_ips[0].sites.clone_from(&sites);
    spec.floating_ips[0].failback = Failback::Manual;

    let first = &spec.floating_ips[0];
    let second = FloatingIpSpec {
        name: FloatingIpName::new("second").expect("it is a name"),
        joins: Some(first.name.clone()),
        address: Some([198, 51, 100, 20].into()),
        sites: sites.iter().rev().cloned().collect(),
        ..first.clone()
    };

    let node = spec
        .nodes
        .iter()
        .find(|node| node.site == sites[1])
        .map(|node| node.name.clone());
    let fixed = FloatingIpSpec {
        provider: ProviderKind::Fixed,
        node,
        sites: Vec::new(),
        ..second.clone()
    };
    spec.floating_ips
        .push(if is_routed { second } else { fixed });
}

impl EntranceRun {
    fn episode(&mut self) {
        let (Some(active), Some(standby)) = (self.site_of(&self.first), self.site_of(&self.second))
        else {
            return;
        };

        let witness = self.nodes(|_, kind| kind == NodeKind::Witness)[0];
        match self.cluster.random.u32(..8) {
            _ if active == standby => return self.switch_over(),
            0 => return self.switch_over(),
            1 => self.lose(&self.nodes(|site, _| *site == active)),
            2 => self.lose(&self.nodes(|site, _| *site == standby)),
            3 if self.cluster.random.bool() => self.cluster.crash(witness),
            3 => self.cluster.nodes[witness]
                .kernel
                .obstruct(Some(Obstacle::NoRoute)),
            _ => return self.cut(&active, &standby, witness),
        }
        self.wait(self.long_delay + ALLOWANCE, |_| false);
        self.cluster.count("faults that closed no entrance", 1);
    }

    fn cut(&mut self, active: &SiteName, standby: &SiteName, witness: usize) {
        let witness_leads = |run: &Self| {
            run.cluster.nodes[witness]
                .raft()
                .is_some_and(|raft| raft.status().borrow().is_leader)
        };
        let is_heard = self.wait(self.cluster.plan.convergence_timeout(), witness_leads);
        self.cluster
            .note(|| format!("{active} and {standby} are cut apart"));

        let spec = Arc::clone(&self.cluster.plan.spec);
        let moves = self.moves();
        for (here, there) in [(active, standby), (standby, active)] {
            let far = spec
                .upstreams
                .iter()
                .filter(|upstream| upstream.site == *there);
            for node in self.nodes(|site, _| site == here) {
                let node = &self.cluster.nodes[node];
                node.kernel
                    .set_unreachable(far.clone().map(|upstream| upstream.name.clone()).collect());
                for other in self.nodes(|site, _| site == there) {
                    self.cluster
                        .net
                        .cut(node.id, self.cluster.nodes[other].id, true);
                }
            }
        }

        self.may_be_closed = true;
        if !is_heard {
            // Any other leader hears only its own side, and cannot send the order. The comparison
            // of the layouts judges that case.
            self.wait(self.long_delay + ALLOWANCE, |_| false);

            // That leader may have handed over to the witness, whose order must not be in flight
            // at the repair.
            if witness_leads(self) {
                self.wait(self.long_delay + ALLOWANCE, Self::is_closed);
            }
            return;
        }

        // An external Redis does not follow the active site. Beyond the cut, it leaves the first
        // entrance no better than the second, so the second may stay open.
        let redis = self.cluster.meetings.redis.as_ref();
        let redis_node = redis.and_then(|redis| spec.node(redis.host()));
        let may_stay_open = redis_node.is_some_and(|node| node.site == *standby);
        let limit = self.long_delay + ALLOWANCE;
        if may_stay_open {
            self.wait(limit, Self::is_closed);
        }

        let is_mended = |run: &Self| {
            let state = run.cluster.leader_state();
            let beyond = state
                .as_ref()
                .map(|state| state.upstreams_at(standby, Verdict::Healthy).count());

            // An open entrance still has clients for the rooms at its site.
            let is_right = if run.is_closed() {
                beyond == Some(0)
            } else {
                may_stay_open
            };
            is_right && run.moves() == moves
        };

        if !self.expect(
            Rule::CutEntranceCloses,
            limit,
            "the entrance is open, rooms stay beyond the cut, or an address moved",
            is_mended,
        ) {
            return;
        }

        self.cluster
            .count("entrances that closed in a cut", self.is_closed().into());
        let is_open = |run: &Self| !run.is_closed();

        match self.cluster.random.u32(..12) {
            0 => {
                self.lose(&[witness]);
                let limit = CLOSED_WITHOUT_QUORUM * 10 / 9 + ALLOWANCE;
                self.expect(
                    Rule::AnEntranceIsOpen,
                    limit,
                    "it stays closed without a quorum",
                    is_open,
                );
            }
            1..=5 => {
                self.lose(&self.nodes(|site, _| site == active));
                let limit = self.cluster.liveness.takeover() + 1_000 * MS;
                let has_opened = self.expect(
                    Rule::AnEntranceIsOpen,
                    limit,
                    "it stays closed after the loss of the first",
                    is_open,
                );
                self.cluster.count(
                    "entrances that opened when the first was lost",
                    u64::from(has_opened),
                );
            }
            _ => self
                .cluster
                .count("entrances that opened after a repair", 1),
        }
    }

    fn lose(&mut self, nodes: &[usize]) {
        self.cluster
            .note(|| format!("the nodes at the places {nodes:?} are lost"));
        for node in nodes {
            self.cluster.nodes[*node].power_off();
        }
        self.lost.extend(nodes);
    }

    fn switch_over(&mut self) {
        let Some((_, controller, process)) = self.cluster.some_leader() else {
            return;
        };

        let site = self.site_of(&self.first);
        let Some(other) = self
            .first
            .sites
            .iter()
            .find(|other| Some(*other) != site.as_ref())
        else {
            return;
        };

        let ip = self.first.name.clone();
        let kind = MoveKind::Switchover;
        let to = MoveTarget::Site(other.clone());
        let request = MoveRequest {
            ip,
            kind,
            to,
            overrides: Vec::new(),
            closes: false,
        };
        self.cluster.note(|| format!("a person wants {request:?}"));
        drop(spawn(process, async move {
            drop(operate(&controller, OperatorAction::Move(request)).await);
        }));
        self.wait(2_000 * MS, |_| false);
    }

    /// Repairs everything, and waits until the cluster is whole and both entrances are open.
    fn settle(&mut self) -> bool {
        self.cluster.net.mend();
        for node in &self.cluster.nodes {
            node.kernel.set_unreachable([].into());
            node.kernel.obstruct(None);
        }
        for node in std::mem::take(&mut self.lost) {
            self.cluster.start(node);
        }

        let back_off = self.long_delay << EPISODES;
        let is_open = |run: &Self| {
            let state = run
                .cluster
                .leader_state()
                .filter(|state| state.closure(&run.second.name).is_none());
            !run.is_closed()
                && state.is_some_and(|state| {
                    state.floating_ips.values().all(|ip| ip.operation.is_none())
                })
        };

        let limit = self.cluster.plan.convergence_timeout();
        self.expect(
            Rule::AnEntranceIsOpen,
            back_off + limit,
            "it stays closed after the repair",
            is_open,
        );

        let deadline = Executor::now() + limit;
        while let Some(problem) = self.cluster.convergence_problem() {
            if Executor::now() >= deadline {
                self.cluster
                    .oracle
                    .report(Rule::Recovers, Executor::now(), problem);
            }
            if !self.cluster.oracle.has_no_violation() {
                return false;
            }
            self.wait(STEP, |_| false);
        }

        // Probes, and a node that has just started, follow within the long delay. The leader also
        // adds up faults that are closer than that, by a clock that may run slow.
        self.wait(self.long_delay * 10 / 9 + 1_000 * MS, |_| false);
        self.may_be_closed = false;
        self.expect(Rule::Recovers, limit, "a move does not end", is_open)
    }

    /// Reports a violation unless a condition holds in time.
    fn expect(
        &mut self,
        rule: Rule,
        timeout: TrueTime,
        problem: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> bool {
        let has_held = self.wait(timeout, holds);
        if !has_held && self.cluster.oracle.has_no_violation() {
            let detail = format!(
                "after {:?}, {problem};{}",
                Duration::from_nanos(timeout),
                self.cluster.describe()
            );
            self.cluster.oracle.report(rule, Executor::now(), detail);
        }
        has_held && self.cluster.oracle.has_no_violation()
    }

    /// Advances time until a condition holds, and returns whether it does.
    fn wait(&mut self, timeout: TrueTime, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline = Executor::now() + timeout;
        while !holds(self) {
            if Executor::now() >= deadline || !self.cluster.oracle.has_no_violation() {
                return false;
            }
            self.cluster.advance(STEP);
            self.cluster.supervise();
            if let Some((rule, problem)) = self.violation() {
                self.cluster
                    .oracle
                    .report(rule, Executor::now(), problem.to_owned());
            }
        }
        true
    }

    fn violation(&self) -> Option<(Rule, &'static str)> {
        let state = self.cluster.leader_state()?;
        let refuses_first = self
            .cluster
            .nodes
            .iter()
            .any(|node| node.kernel.is_closed(&self.first.name));

        if state.site_preference(Some(&self.first)) != state.site_preference(Some(&self.second)) {
            Some((Rule::OneActiveSite, "the entrances prefer different sites"))
        } else if refuses_first
            || (!self.may_be_closed
                && (self.is_closed() || state.closure(&self.second.name).is_some()))
        {
            Some((
                Rule::AnEntranceIsOpen,
                "an entrance is closed without a reason",
            ))
        } else {
            None
        }
    }

    /// Whether the host that gets the clients of the second entrance refuses them.
    fn is_closed(&self) -> bool {
        let spec = &self.cluster.plan.spec;
        let routed = self
            .cluster
            .provider
            .routing(&self.second.name)
            .and_then(|routing| routing.to);
        let host = routed.or_else(|| Some(spec.candidates(&self.second).next()?.id));
        self.cluster
            .nodes
            .iter()
            .any(|node| Some(node.id) == host && node.kernel.is_closed(&self.second.name))
    }

    fn moves(&self) -> Option<u64> {
        Some(self.cluster.leader_state()?.moves.0)
    }

    fn site_of(&self, ip: &FloatingIpSpec) -> Option<SiteName> {
        self.cluster.leader_state()?.owner_site(&ip.name).cloned()
    }

    /// Returns the places of some nodes.
    fn nodes(&self, is_meant: impl Fn(&SiteName, NodeKind) -> bool) -> Vec<usize> {
        let nodes = self.cluster.plan.spec.nodes.iter().enumerate();
        nodes
            .filter(|(_, node)| is_meant(&node.site, node.kind))
            .map(|(place, _)| place)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::DisabledRule;

    #[test]
    fn each_seeded_bug_breaks_its_own_rule() {
        for (bug, rule) in [
            (DisabledRule::EntrancesApart, Rule::OneActiveSite),
            (DisabledRule::EntranceNeverCloses, Rule::CutEntranceCloses),
            (DisabledRule::EntranceStaysClosed, Rule::AnEntranceIsOpen),
        ] {
            let found = (1..=40)
                .find_map(|seed| Run::of(seed).with(SeededBug::Rule(bug)).execute().violation);
            assert_eq!(
                found.as_ref().map(|it| it.rule),
                Some(rule),
                "{bug:?}: {found:?}"
            );
        }
    }
}
