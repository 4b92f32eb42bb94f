use super::*;
use twinsite_drill::measure::ResponderIdentity;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_model::Profile;

const NODES: [&str; 5] = ["gra-1", "gra-2", "sbg-1", "sbg-2", "wit-1"];

/// A 30 s drill with the `lan` profile, in which clients get no response for a period. `gra-1`
/// owned the address.
struct Drill {
    start: Instant,
    layout: Layout,
    conditions: Conditions,
    history: History,
    now_ms: u64,
}

impl Drill {
    fn new() -> Self {
        let layout = Layout::on(
            NetworkMode::Lab,
            64,
            Profile::Lan,
            &ClusterShape::default(),
            StoreChoice::Embedded,
        );

        let conditions = Conditions {
            nodes: layout
                .nodes
                .iter()
                .map(|node| (node.name.clone(), NodeCondition::Well))
                .collect(),
            instances: layout
                .instances
                .iter()
                .map(|instance| instance.name.clone())
                .collect(),
            ..Conditions::default()
        };

        let mut drill = Self {
            start: Instant::now(),
            layout,
            conditions,
            history: History::default(),
            now_ms: 0,
        };
        drill.history.note(drill.start, drill.conditions.clone());
        drill
    }

    fn at(&self, ms: u64) -> Instant {
        self.start + Duration::from_millis(ms)
    }

    /// Samples the conditions every 100 ms, as a drill does.
    fn until(&mut self, ms: u64) -> &mut Self {
        while self.now_ms + 100 <= ms {
            self.now_ms += 100;
            self.history
                .note(self.at(self.now_ms), self.conditions.clone());
        }
        self
    }

    /// The nodes are in this condition from now on.
    fn set(&mut self, condition: NodeCondition, nodes: &[&str]) -> &mut Self {
        for node in nodes {
            self.conditions
                .nodes
                .insert(node.parse().unwrap(), condition);
        }
        self
    }

    fn link(&mut self, from: &str, to: &str, condition: LinkCondition) -> &mut Self {
        self.conditions
            .links
            .insert((from.parse().unwrap(), to.parse().unwrap()), condition);
        self
    }

    fn excuse(&mut self, excuse: Option<Excuse>) -> &mut Self {
        self.conditions.excuse = excuse;
        self
    }

    /// The hosts of these nodes have this fault from now on.
    fn fault(&mut self, fault: NetworkFault, nodes: &[&str]) -> &mut Self {
        self.conditions
            .faults
            .extend(nodes.iter().map(|node| (node.parse().unwrap(), fault)));
        self.set(NodeCondition::Unfit, nodes)
    }

    /// Returns the time beyond the bound of `wan` in which downloads failed, in milliseconds.
    fn excess_of_downloads(&mut self, failing: std::ops::Range<u64>) -> Option<u128> {
        self.until(60_000);
        let last = ResponseRecord {
            kind: Kind::NewConnection,
            sent: None,
            received: self.start,
            identity: Some(ResponderIdentity {
                node: "gra-1".parse().unwrap(),
                token: None,
            }),
            floating: true,
        };

        let failing = [Period {
            from: self.at(failing.start),
            to: self.at(failing.end),
        }];
        let bounds = Bounds::of(&Timing::of(Profile::Wan));
        let provider = |_| Duration::from_secs(if self.layout.provider.is_some() { 4 } else { 0 });
        let found = unserved_after_fault(
            &failing,
            &[last],
            &self.history,
            &self.layout,
            &bounds,
            provider,
        );
        found.map(|found| found.excess().as_millis())
    }

    /// Returns the outage time beyond the bound, in milliseconds.
    fn excess(&mut self, dark: std::ops::Range<u64>) -> Option<u64> {
        self.until(30_000);
        let answer = |ms| ResponseRecord {
            kind: Kind::NewConnection,
            sent: None,
            received: self.at(ms),
            identity: Some(ResponderIdentity {
                node: "gra-1".parse().unwrap(),
                token: None,
            }),
            floating: true,
        };

        let answers: Vec<_> = (0..30_000)
            .step_by(50)
            .filter(|ms| *ms <= dark.start || *ms >= dark.end)
            .map(answer)
            .collect();

        let observed = Period {
            from: self.start,
            to: self.at(30_000),
        };
        let bounds = Bounds::of(&Timing::of(Profile::Lan));
        let found = unserved(
            &answers,
            observed,
            &self.history,
            &self.layout,
            &bounds,
            |_| Duration::ZERO,
        );
        found.map(|found| u64::try_from(found.excess().as_millis()).unwrap())
    }
}

#[test]
fn takeover_bounds_have_the_documented_values() {
    let takeover = |profile| Bounds::of(&Timing::of(profile)).takeover.as_millis();
    assert_eq!(
        (takeover(Profile::Wan), takeover(Profile::Lan)),
        (13_906, 1_640)
    );
}

#[test]
fn a_dead_owner_is_replaced_in_time_or_the_rule_is_broken() {
    let dies = || {
        let mut drill = Drill::new();
        drill.until(5_000).set(NodeCondition::Gone, &["gra-1"]);
        drill
    };
    assert_eq!(dies().excess(5_000..6_600), None);
    assert_eq!(dies().excess(5_000..8_650), Some(2_009));

    let found = dies().excess(5_000..30_000);
    assert!(
        found.is_some_and(|excess| excess > 20_000),
        "{found:?}: it was dark to the end"
    );
}

#[test]
fn the_allowed_time_starts_when_a_majority_returns() {
    let mut drill = Drill::new();
    drill
        .until(5_000)
        .set(NodeCondition::Gone, &["gra-1", "gra-2", "wit-1"]);
    assert_eq!(drill.excess(5_000..25_000), None);

    let mut drill = Drill::new();
    drill
        .until(5_000)
        .set(NodeCondition::Gone, &["gra-1", "gra-2", "wit-1"]);
    drill.until(20_000).set(NodeCondition::Well, &["wit-1"]);
    assert_eq!(drill.excess(5_000..21_500), None);
    let mut drill = Drill::new();
    drill
        .until(5_000)
        .set(NodeCondition::Gone, &["gra-1", "gra-2", "wit-1"]);
    drill.until(20_000).set(NodeCondition::Well, &["wit-1"]);
    assert!(drill.excess(5_000..23_000).is_some());
}

/// A majority exists at each moment, but its members keep changing.
#[test]
fn a_constantly_changing_majority_does_not_count() {
    let mut drill = Drill::new();
    for turn in 0..20_u64 {
        drill
            .until(5_000 + turn * 1_000)
            .set(NodeCondition::Well, &NODES);
        let at = usize::try_from(turn).unwrap();
        drill.set(NodeCondition::Gone, &[NODES[at % 5], NODES[(at + 2) % 5]]);
    }
    assert_eq!(drill.excess(5_000..24_000), None);
}

#[test]
fn no_cut_excuses_an_outage_while_a_majority_is_connected() {
    let cut = |links: &[(&str, &str)]| {
        let mut drill = Drill::new();
        drill.until(5_000);
        for (from, to) in links {
            drill.link(from, to, LinkCondition::Cut);
        }
        drill.excess(5_000..25_000)
    };
    assert!(
        cut(&[
            ("gra", "sbg"),
            ("sbg", "gra"),
            ("gra", "wit"),
            ("wit", "gra")
        ])
        .is_some()
    );
    assert!(
        cut(&[("gra", "sbg"), ("gra", "wit")]).is_some(),
        "it hears the others, and they do not hear it"
    );

    let mut slow = Drill::new();
    slow.until(5_000)
        .link("sbg", "wit", LinkCondition::Impaired)
        .set(NodeCondition::Gone, &["gra-1", "gra-2"]);
    assert_eq!(slow.excess(5_000..25_000), None);
}

#[test]
fn a_running_but_unreachable_owner_extends_the_bound() {
    let mut drill = Drill::new();
    drill.until(5_000).set(NodeCondition::Unfit, &["gra-1"]);
    assert_eq!(drill.excess(5_000..9_600), None, "3 s more");

    let mut drill = Drill::new();
    drill.until(5_000).set(NodeCondition::Unfit, &["gra-1"]);
    assert!(drill.excess(5_000..9_750).is_some());

    let mut drill = Drill::new();
    drill
        .until(5_000)
        .set(NodeCondition::Unfit, &["gra-1", "gra-2"]);
    assert_eq!(
        drill.excess(5_000..14_900),
        None,
        "and one was tried in vain"
    );

    let mut drill = Drill::new();
    drill
        .until(5_000)
        .set(NodeCondition::Unfit, &["gra-1", "gra-2", "sbg-1", "sbg-2"]);
    assert_eq!(drill.excess(5_000..30_000), None, "no node can serve");
}

/// Proxies relay to the other site.
#[test]
fn one_living_instance_anywhere_is_enough() {
    let mut drill = Drill::new();
    drill
        .until(5_000)
        .set(NodeCondition::Gone, &["gra-1", "gra-2"]);
    drill.conditions.instances = std::iter::once("gra-meet-1".parse().unwrap()).collect();
    assert!(drill.excess(5_000..25_000).is_some());
    let mut drill = Drill::new();
    drill.until(5_000).conditions.instances.clear();
    assert_eq!(drill.excess(5_000..25_000), None);
}

#[test]
fn excuses_count_except_a_pause_for_a_released_address() {
    let excused = |excuse, condition| {
        let mut drill = Drill::new();
        drill
            .until(5_000)
            .excuse(Some(excuse))
            .set(condition, &["gra-1"]);
        drill.excess(5_000..25_000).is_none()
    };

    for excuse in [
        Excuse::ObserveOnly,
        Excuse::Recovered,
        Excuse::Provider,
        Excuse::Unknown,
    ] {
        assert!(excused(excuse, NodeCondition::Gone), "{excuse:?}");
    }

    assert!(excused(Excuse::Paused, NodeCondition::Gone));
    assert!(!excused(Excuse::Paused, NodeCondition::Released));

    // An operator's action restarts the allowed time.
    let mut drill = Drill::new();
    drill.until(5_000).set(NodeCondition::Gone, &["gra-1"]);
    drill
        .until(6_000)
        .excuse(Some(Excuse::Person))
        .until(6_100)
        .excuse(None);
    assert_eq!(drill.excess(5_000..7_700), None);
}

#[test]
fn unsampled_conditions_prove_no_violation() {
    let mut drill = Drill::new();
    drill.until(5_000).set(NodeCondition::Gone, &["gra-1"]);
    drill.now_ms = 25_000;
    assert_eq!(drill.excess(5_000..25_000), None);
}

/// Returns a drill in which these nodes get a fault after five seconds.
fn with_fault(fault: NetworkFault, nodes: &[&str]) -> Drill {
    let mut drill = Drill::new();
    drill.until(5_000).fault(fault, nodes);
    drill
}

#[test]
fn a_partial_fault_of_the_owner_has_its_own_limit() {
    for fault in NetworkFault::ALL
        .into_iter()
        .filter(|fault| fault.stops_service())
    {
        let limit = if fault == NetworkFault::NoCarrier {
            3_000
        } else {
            15_000
        };
        let excess = |late: u64| {
            with_fault(fault, &["gra-1"]).excess_of_downloads(5_200..5_200 + limit + late)
        };
        assert_eq!([excess(0), excess(400)], [None, Some(400)], "{fault}");
    }
}

#[test]
fn a_fault_without_a_visible_difference_needs_no_move() {
    let excess =
        |fault, nodes: &[&str]| with_fault(fault, nodes).excess_of_downloads(5_200..50_000);
    assert_eq!(excess(NetworkFault::NoDefaultRoute, &NODES), None);
    assert_eq!(
        excess(NetworkFault::GatewayDrops, &["gra-1", "wit-1"]),
        None,
        "no node probes beyond the router"
    );
    assert!(excess(NetworkFault::NoDefaultRoute, &["gra-1", "wit-1"]).is_some());
}

#[test]
fn a_routed_address_has_the_long_limit_and_the_delay_of_its_provider() {
    let plan: twinsite_drill::scenario::provider_plan::ProviderPlan =
        toml::from_str("api = 'ovh'").unwrap();
    let mut drill = with_fault(NetworkFault::NoCarrier, &["gra-1"]);
    drill.layout.provider = Some(plan.api);
    assert_eq!(
        [24_200, 24_600].map(|end| drill.excess_of_downloads(5_200..end)),
        [None, Some(400)]
    );
}

#[test]
fn a_quorum_must_last_for_the_whole_period() {
    let mut drill = with_fault(NetworkFault::NoDefaultRoute, &NODES);
    drill
        .until(10_000)
        .set(NodeCondition::Gone, &NODES[..3])
        .until(20_000);

    let until = |end| {
        drill.history.has_quorum(
            Period {
                from: drill.start,
                to: drill.at(end),
            },
            &drill.layout,
        )
    };
    assert_eq!([9_000, 11_000].map(until), [true, false]);
}
