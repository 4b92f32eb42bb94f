use super::*;
use proptest::prelude::*;
use twinsite_drill::scenario::{Action, Condition, Processes, RedisAction};

fn options(seed: u64, minutes: u32) -> RandomDrillOptions {
    RandomDrillOptions {
        seed,
        minutes,
        shape: ClusterShape::default(),
        ground: NetworkMode::Loopback,
        own_redis: true,
    }
}

/// Number of faults per domain. Steps that repair or wait count as zero.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct FaultCounts {
    cluster: u32,
    instances: u32,
    store: u32,
}

fn broken_by(action: &Action) -> FaultCounts {
    let processes = |processes: &Processes| FaultCounts {
        cluster: u32::from(processes.nodes.is_some() || processes.guardians.is_some()),
        instances: u32::from(processes.instances.is_some()),
        store: 0,
    };

    let (cluster, instances, store) = match action {
        Action::Kill(hit) | Action::Freeze(hit) | Action::Stop(hit) => return processes(hit),
        Action::Upstream(upstream) => (
            0,
            u32::from(
                upstream.answer != twinsite_drill::scenario::response_mode::ResponseMode::Well,
            ),
            0,
        ),
        Action::Redis(action) => (0, 0, u32::from(breaks_redis(*action))),
        Action::Thaw(_) | Action::Start(_) | Action::HealLinks | Action::Wait(_) => (0, 0, 0),
        Action::Cut(_)
        | Action::Isolate(_)
        | Action::Shape(_)
        | Action::Repeat(_)
        | Action::CutHost(_)
        | Action::FreezeHost(_)
        | Action::FlushFirewall(_) => (1, 0, 0),
        other => panic!("{other:?} is not drawn"),
    };

    FaultCounts {
        cluster,
        instances,
        store,
    }
}

fn breaks_redis(action: RedisAction) -> bool {
    !matches!(
        action,
        RedisAction::Start | RedisAction::Thaw | RedisAction::Promote
    )
}

/// Returns the highest number of faults per domain between two healthy states.
fn worst(scenario: &Scenario) -> FaultCounts {
    let mut now = FaultCounts::default();
    let mut worst = FaultCounts::default();
    for step in scenario.steps() {
        if let Action::Wait(wait) = &step.action
            && wait.until == Condition::Healthy
        {
            now = FaultCounts::default();
        }

        let broken = broken_by(&step.action);
        now = FaultCounts {
            cluster: now.cluster + broken.cluster,
            instances: now.instances + broken.instances,
            store: now.store + broken.store,
        };
        worst = FaultCounts {
            cluster: worst.cluster.max(now.cluster),
            instances: worst.instances.max(now.instances),
            store: worst.store.max(now.store),
        };
    }
    worst
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if twinsite_test_support::is_strict() { 64 } else { 12 }))]

    /// Any options yield a runnable scenario that never has two active faults in one domain.
    #[test]
    fn every_random_drill_is_valid_and_within_the_guarantees(
        seed in any::<u64>(),
        minutes in 0..70_u32,
        nodes_per_site in 1..=3_u8,
        instances_per_site in 1..=4_u8,
        lab in any::<bool>(),
        own_redis in any::<bool>(),
    ) {
        let shape = ClusterShape { nodes_per_site, instances_per_site, ..ClusterShape::default() };
        let ground = if lab { NetworkMode::Lab } else { NetworkMode::Loopback };
        let drill_options = RandomDrillOptions { seed, minutes, shape, ground, own_redis };
        let drawn = scenario(&drill_options);
        let drawn = drawn.map_err(|errors| TestCaseError::fail(format!("{errors:?}")))?;
        let store = if own_redis { StoreChoice::OwnRedis } else { StoreChoice::Embedded };
        prop_assert!(crate::engine::suits(&drawn.scenario, ground, &store).is_ok());
        prop_assert!(drawn.text.len() <= twinsite_drill::scenario::FILE_BYTES_MAX);
        prop_assert_eq!(drawn.scenario.topology.shape(), drill_options.shape.clone());
        let worst = worst(&drawn.scenario);
        prop_assert!(worst.cluster <= 1 && worst.instances <= 1 && worst.store <= 1, "{:?}", worst);
        prop_assert_eq!(worst.store > 0, own_redis && drawn.text.contains("do.redis"));
        prop_assert_eq!(scenario(&drill_options).map(|again| again.text).ok(), Some(drawn.text));
    }
}

#[test]
fn another_seed_draws_another_drill() {
    let text = |seed| scenario(&options(seed, 1)).unwrap().text;
    let steps = |text: String| {
        text.split_once("[[step]]")
            .map(|(_, steps)| steps.to_owned())
    };
    assert_ne!(steps(text(1)), steps(text(2)));
}

#[test]
fn half_an_hour_has_two_hundred_faults_of_every_kind() {
    let drawn = scenario(&RandomDrillOptions {
        ground: NetworkMode::Lab,
        ..options(7, 30)
    })
    .unwrap();
    assert!(drawn.faults >= 200, "{}", drawn.faults);

    let all = drawn.scenario.steps().map(|step| broken_by(&step.action));
    let total = all.fold(0, |total, broken| {
        total + u32::from(broken != FaultCounts::default())
    });
    assert_eq!(total, drawn.faults);

    for kind in [
        "do.kill = { nodes",
        "do.kill = { guardians",
        "do.freeze =",
        "do.stop",
        "do.isolate",
        "do.repeat",
        "do.cut =",
        "do.shape",
        "loss_percent",
        "do.upstream",
        "instances",
        "do.cut-host",
        "do.freeze-host",
        "do.redis",
    ] {
        assert!(drawn.text.contains(kind), "{kind}");
    }
}
