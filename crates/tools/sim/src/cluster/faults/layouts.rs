//! Compares two layouts under one lasting fault: with a second entrance, and without. The clients
//! prefer the second entrance, as browsers prefer IPv6, and leave it only if they cannot connect.

use super::entrances::add_second_entrance;
use super::obstacles::{Distance, Obstacle};
use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::node::Node;
use crate::cluster::world::paths::HostProbes;
use crate::runtime::Executor;
use crate::violation::Rule;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeKind};
use twinsite_model::{DisabledRule, NodeId, SiteName};
use twinsite_rooms::Quorum;

/// One seed in this many has a comparison.
const SEEDS_PER_RUN: u64 = 4;
const STEP: TrueTime = 50 * MS;
/// Time beyond the long delay for which a second entrance may keep its clients out. With `wan`,
/// the sum is 20 s.
const ALLOWANCE: TrueTime = 11_000 * MS;
/// Time beyond that limit for which the fault lasts.
const OVERTIME: TrueTime = 8_000 * MS;

const OBSTACLES: [Obstacle; 12] = [
    Obstacle::Unreached,
    Obstacle::PortDropped,
    Obstacle::FirstPortDropped,
    Obstacle::LastPortDropped,
    Obstacle::CertificateEnded,
    Obstacle::NoCarrier,
    Obstacle::NoRoute,
    Obstacle::GatewayDrops,
    Obstacle::BlackHole,
    Obstacle::NoUpstreams,
    Obstacle::BansWitness,
    Obstacle::WrongClock,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Owner,
    Standby,
    Witness,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastingFault {
    Obstructed(Role, Obstacle),
    HostLost(Role),
    SiteLost(Role),
    /// The host loses the private network of the nodes and the upstreams.
    Isolated(Role),
    /// A firewall drops the cluster's own traffic of the host.
    PeerPortDropped(Role),
    SitesCut,
    /// The active site and the witness are lost, so the second entrance is the last.
    OnlyStandbyLeft,
}

impl LastingFault {
    fn all() -> Vec<Self> {
        let mut all = vec![Self::SitesCut, Self::OnlyStandbyLeft];
        for role in [Role::Standby, Role::Owner, Role::Witness] {
            all.extend(
                [
                    Self::HostLost,
                    Self::SiteLost,
                    Self::Isolated,
                    Self::PeerPortDropped,
                ]
                .map(|fault| fault(role)),
            );
        }
        for role in [Role::Standby, Role::Owner] {
            all.extend(OBSTACLES.map(|obstacle| Self::Obstructed(role, obstacle)));
        }
        all
    }

    /// Returns the fault of a run. Consecutive seeds go through all faults.
    fn of(run: &Run) -> Option<Self> {
        match run.mistake {
            Some(SeededBug::Rule(DisabledRule::EntranceGradeIgnored)) => {
                Some(Self::Obstructed(Role::Standby, Obstacle::CertificateEnded))
            }
            Some(SeededBug::Rule(DisabledRule::IsolatedEntranceStaysOpen)) => {
                Some(Self::Isolated(Role::Standby))
            }
            Some(SeededBug::Rule(DisabledRule::LastEntranceCloses)) => Some(Self::OnlyStandbyLeft),
            None if run.seed.is_multiple_of(SEEDS_PER_RUN) => {
                let all = Self::all();
                Some(all[(run.seed / SEEDS_PER_RUN) as usize % all.len()])
            }
            _ => None,
        }
    }
}

/// Executes the seed's comparison, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    LastingFault::of(run).map(|fault| compare(run, fault))
}

fn compare(run: &Run, fault: LastingFault) -> SeedReport {
    let (single_outage, single) = run.inside(|| {
        let mut layout = Layout::start(run, 1);
        (layout.outage_under(fault), layout.cluster.report())
    });
    if single.violation.is_some() {
        return single;
    }

    run.inside(|| {
        let mut layout = Layout::start(run, 2);
        let outage = layout.outage_under(fault);
        if outage > single_outage + layout.extra_outage_max() {
            let [with, without] = [outage, single_outage].map(Duration::from_nanos);
            let problem = format!(
                "{fault:?}: clients were out for {with:?} with it, and {without:?} without"
            );
            layout.report(Rule::SecondEntranceDoesNoHarm, &problem);
        }

        layout.cluster.count("comparisons of the layouts", 1);
        layout.cluster.report()
    })
}

struct Layout {
    cluster: SimulationRun,
}

impl Layout {
    /// Starts a cluster with this many entrances, and lets it settle.
    fn start(run: &Run, entrances: usize) -> Self {
        let mut cluster = SimulationRun::begin_with(run, |plan| {
            add_second_entrance(plan);
            plan.host_probes = HostProbes::Answered;
            Arc::make_mut(&mut plan.spec)
                .floating_ips
                .with_spares_mut()
                .truncate(entrances);
        });
        cluster.found();

        let mut layout = Self { cluster };
        let deadline = Executor::now() + layout.cluster.plan.convergence_timeout();
        while layout.cluster.convergence_problem().is_some() && Executor::now() < deadline {
            layout.step();
        }

        // The observers need some successful probes, against which a failure can show.
        let probed = Executor::now() + 4_000 * MS;
        while Executor::now() < probed {
            layout.step();
        }
        if !layout.serves_clients() {
            layout.report(Rule::Recovers, "clients are not served before the fault");
        }
        layout
    }

    fn step(&mut self) {
        self.cluster.advance(STEP);
        self.cluster.supervise();
    }

    fn report(&mut self, rule: Rule, problem: &str) {
        if self.cluster.oracle.has_no_violation() {
            let detail = format!("{problem};{}", self.cluster.describe());
            self.cluster.oracle.report(rule, Executor::now(), detail);
        }
    }

    fn extra_outage_max(&self) -> TrueTime {
        nanos(self.cluster.plan.spec.timing().detection_time()) + ALLOWANCE
    }

    /// Injects a fault, and returns the total time for which new clients are not served.
    fn outage_under(&mut self, fault: LastingFault) -> TrueTime {
        self.cluster.note(|| format!("{fault:?}"));
        if self.inject(fault).is_none() {
            self.report(Rule::Recovers, "the address has no owner before the fault");
        }

        let end = Executor::now() + self.extra_outage_max() + OVERTIME;
        let mut outage = 0;
        while Executor::now() < end && self.cluster.oracle.has_no_violation() {
            self.step();
            if !self.serves_clients() {
                outage += STEP;
            }
            if fault == LastingFault::OnlyStandbyLeft && self.is_second_closed() {
                self.report(Rule::AnEntranceIsOpen, "the last entrance is closed");
            }
        }
        outage
    }

    fn inject(&mut self, fault: LastingFault) -> Option<()> {
        let all: Vec<_> = (0..self.cluster.nodes.len()).collect();
        match fault {
            LastingFault::Obstructed(role, obstacle) => self.cluster.nodes[self.place_of(role)?]
                .kernel
                .obstruct(Some(obstacle)),
            LastingFault::HostLost(role) => self.lose(&[self.place_of(role)?]),
            LastingFault::SiteLost(role) => self.lose(&self.places_at_site_of(role)?),
            LastingFault::OnlyStandbyLeft => {
                let sites = [
                    self.places_at_site_of(Role::Owner)?,
                    self.places_at_site_of(Role::Witness)?,
                ];
                self.lose(&sites.concat());
            }
            LastingFault::Isolated(role) | LastingFault::PeerPortDropped(role) => {
                let place = self.place_of(role)?;
                self.cluster.net.separate_public_network();
                self.cut(&[place], &all);
                if fault == LastingFault::Isolated(role) {
                    self.hide_other_sites_upstreams(place);
                }
            }
            LastingFault::SitesCut => {
                let active = self.places_at_site_of(Role::Owner)?;
                let standby = self.places_at_site_of(Role::Standby)?;
                self.cut(&active, &standby);
                for place in [active, standby].concat() {
                    self.hide_other_sites_upstreams(place);
                }
            }
        }
        Some(())
    }

    fn lose(&mut self, places: &[usize]) {
        for place in places {
            self.cluster.nodes[*place].power_off();
        }
    }

    fn cut(&self, these: &[usize], those: &[usize]) {
        let id = |place: &usize| self.cluster.nodes[*place].id;
        for one in these.iter().map(id) {
            for other in those.iter().map(id).filter(|other| *other != one) {
                self.cluster.net.cut(one, other, true);
                self.cluster.net.cut(other, one, true);
            }
        }
    }

    fn hide_other_sites_upstreams(&self, place: usize) {
        let upstreams = self.cluster.plan.spec.upstreams.iter();
        let far = upstreams.filter(|upstream| upstream.site != *self.site_at(place));
        self.cluster.nodes[place]
            .kernel
            .set_unreachable(far.map(|upstream| upstream.name.clone()).collect());
    }

    fn site_at(&self, place: usize) -> &SiteName {
        &self.cluster.plan.spec.nodes[place].site
    }

    /// The standby is the node of the second entrance, or else the first node of the other site.
    fn place_of(&self, role: Role) -> Option<usize> {
        let spec = &self.cluster.plan.spec;
        let owner = spec.node(self.receiver(&spec.floating_ips[0])?.id)?;
        let entrance = spec
            .floating_ips
            .with_spares()
            .get(1)
            .and_then(|second| spec.node(self.receiver(second)?.id));
        let entrance = entrance.filter(|node| node.site != owner.site);

        spec.nodes.iter().position(|node| match (role, entrance) {
            (Role::Owner, _) => node.id == owner.id,
            (Role::Standby, Some(entrance)) => node.id == entrance.id,
            (Role::Standby, None) => node.kind.may_own() && node.site != owner.site,
            (Role::Witness, _) => node.kind == NodeKind::Witness,
        })
    }

    fn places_at_site_of(&self, role: Role) -> Option<Vec<usize>> {
        let site = self.site_at(self.place_of(role)?);
        let places = 0..self.cluster.nodes.len();
        Some(
            places
                .filter(|place| self.site_at(*place) == site)
                .collect(),
        )
    }

    /// Returns the node to which the network brings the packets of an address.
    fn receiver(&self, ip: &FloatingIpSpec) -> Option<&Node> {
        let id: NodeId = if ip.is_fixed() {
            self.cluster.plan.spec.candidates(ip).next()?.id
        } else if let Some(routing) = self.cluster.provider.routing(&ip.name) {
            routing.to?
        } else {
            self.cluster.addresses.answers(&ip.name)?.0
        };
        self.cluster.nodes.iter().find(|node| node.id == id)
    }

    fn is_second_closed(&self) -> bool {
        let Some(second) = self.cluster.plan.spec.floating_ips.with_spares().get(1) else {
            return false;
        };
        self.receiver(second)
            .is_some_and(|node| node.kernel.is_closed(&second.name))
    }

    /// Whether a new client of each port can join a meeting now.
    fn serves_clients(&self) -> bool {
        let ips = self.cluster.plan.spec.floating_ips.with_spares();
        ips[0].ports.iter().all(|port| {
            let connected = ips.iter().rev().find_map(|ip| self.connect(ip, *port));
            connected.is_some_and(|node| self.serves_meetings(node))
        })
    }

    fn connect(&self, ip: &FloatingIpSpec, port: u16) -> Option<&Node> {
        let node = self.receiver(ip)?;
        let is_obstructed = node.kernel.obstacle().is_some_and(|obstacle| {
            obstacle.refuses_connections(Distance::Routed, port, &ip.ports)
        });
        let listens = node.raft().is_some() && !node.kernel.is_closed(&ip.name);
        (listens && !is_obstructed).then_some(node)
    }

    /// A meeting needs a quorum for its room, and an upstream at the active site.
    fn serves_meetings(&self, node: &Node) -> bool {
        let spec = &self.cluster.plan.spec;
        let Some(running) = node.running() else {
            return false;
        };

        let state = running.context.raft.state();
        let active_site = state.owner_site(&spec.floating_ips[0].name);
        let mut active = spec
            .upstreams
            .iter()
            .filter(|upstream| Some(&upstream.site) == active_site);
        let reaches_upstreams = active.all(|upstream| node.kernel.reaches(&upstream.name));

        let knows_quorum = running.context.quorum.view().borrow().quorum == Quorum::Known;
        let is_broken = matches!(
            node.kernel.obstacle(),
            Some(Obstacle::CertificateEnded | Obstacle::BlackHole | Obstacle::NoUpstreams)
        );
        reaches_upstreams && knows_quorum && !is_broken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_lasting_fault_is_much_worse_with_a_second_entrance() {
        let violations: Vec<_> = (1..)
            .zip(LastingFault::all())
            .filter_map(|(seed, fault)| {
                Some((seed, fault, compare(&Run::of(seed), fault).violation?))
            })
            .collect();
        assert!(violations.is_empty(), "{violations:#?}");
    }

    #[test]
    fn a_probe_target_does_not_delay_the_move_for_an_expired_certificate() {
        // This seed has the profile `lan` and a probe target.
        let fault = LastingFault::Obstructed(Role::Owner, Obstacle::CertificateEnded);
        assert_eq!(compare(&Run::of(780_100_144), fault).violation, None);
    }

    #[test]
    fn each_seeded_bug_breaks_its_own_rule() {
        for (bug, rule) in [
            (
                DisabledRule::EntranceGradeIgnored,
                Rule::SecondEntranceDoesNoHarm,
            ),
            (
                DisabledRule::IsolatedEntranceStaysOpen,
                Rule::SecondEntranceDoesNoHarm,
            ),
            (DisabledRule::LastEntranceCloses, Rule::AnEntranceIsOpen),
        ] {
            let run = Run::of(1).with(SeededBug::Rule(bug));
            let found = run.execute().violation;
            assert_eq!(
                found.as_ref().map(|it| it.rule),
                Some(rule),
                "{bug:?}: {found:?}"
            );

            DisabledRule::set_for_thread(None);
            let found = execute(&run).unwrap().violation;
            assert!(found.is_none(), "without {bug:?}: {found:?}");
        }
    }
}
