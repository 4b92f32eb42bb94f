use super::*;
use proptest::prelude::*;
use twinsite_provider_faults::faults::{FaultPercent, ScheduledApiFault};

const BLOCK: &str = "198.51.100.7";

fn block() -> AddressBlock {
    BLOCK.parse().unwrap()
}

fn server(name: &str) -> ServerName {
    name.parse().unwrap()
}

fn behaviour(takes: &str) -> TaskBehaviour {
    TaskBehaviour {
        takes: takes.parse().unwrap(),
        listed_after: Delay::NONE,
        ..TaskBehaviour::default()
    }
}

fn world(seed: u64, takes: &str) -> ProviderState {
    ProviderState::new(
        seed,
        behaviour(takes),
        &[Address {
            block: block(),
            routed_to: server("gra"),
        }],
    )
}

fn at(seconds: u64) -> ScaledInstant {
    ScaledInstant::default().after(Duration::from_secs(seconds))
}

fn ends(line: &str) -> ApiFault {
    let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
    ScheduledApiFault::from_words("task-ends", &words)
        .unwrap()
        .kind
}

impl ProviderState {
    fn ask(&mut self, to: &str, now: ScaledInstant, faults: &[ApiFault]) -> TaskId {
        self.take(block(), Some(server(to)), now, faults.iter())
            .unwrap()
            .id
    }

    /// Immediately applies all orders that are due.
    fn pass(&mut self, now: ScaledInstant) -> Option<ScaledInstant> {
        loop {
            match self.next(now) {
                EngineAction::Route(order) => self.routed(order, Ok(()), now),
                EngineAction::Wait(until) => return until,
            }
        }
    }

    fn owner(&self) -> &str {
        self.routed_to(block()).map_or("", ServerName::as_str)
    }

    fn status(&self, id: TaskId) -> Status {
        self.task(id).unwrap().status
    }
}

#[test]
fn a_task_waits_runs_and_moves_the_address() {
    let mut world = world(1, "50s");
    let id = world.ask("sbg", at(0), &[]);
    assert_eq!(
        (world.pass(at(0)), world.status(id)),
        (Some(at(5)), Status::Todo)
    );
    assert_eq!(
        (world.pass(at(5)), world.status(id)),
        (Some(at(50)), Status::Doing)
    );
    assert_eq!((world.pass(at(49)), world.owner()), (Some(at(50)), "gra"));
    assert_eq!((world.pass(at(50)), world.status(id)), (None, Status::Done));
    assert_eq!((world.owner(), world.is_busy(block())), ("sbg", false));
}

#[test]
fn tasks_run_in_order_and_the_last_call_wins() {
    let mut world = world(1, "50s");
    let first = world.ask("sbg", at(0), &[]);
    let second = world.ask("gra", at(1), &[]);
    world.pass(at(5));
    world.pass(at(50));
    assert_eq!(
        (world.status(first), world.status(second)),
        (Status::Done, Status::Todo)
    );
    assert_eq!(world.owner(), "sbg");

    world.pass(at(55));
    world.pass(at(100));
    assert_eq!((world.status(second), world.owner()), (Status::Done, "gra"));
}

#[test]
fn each_failure_mode_gives_its_status_and_route() {
    for (how, status, owner) in [
        ("how=customer-error", Status::CustomerError, "gra"),
        ("how=ovh-error", Status::OvhError, "gra"),
        ("how=cancelled", Status::Cancelled, "gra"),
        ("how=not-routed", Status::Done, "gra"),
        ("how=stuck", Status::Doing, "gra"),
        ("how=late delay=10m", Status::Doing, "gra"),
        ("how=routed-later delay=10m", Status::Done, "gra"),
    ] {
        let mut world = world(1, "50s");
        let id = world.ask("sbg", at(0), &[ends(how)]);
        world.pass(at(5));
        world.pass(at(100));
        assert_eq!((world.status(id), world.owner()), (status, owner), "{how}");

        let is_late = how.contains("delay");
        world.pass(at(1_000));
        world.pass(at(2_000));
        assert_eq!(
            world.owner(),
            if is_late { "sbg" } else { "gra" },
            "{how}, later"
        );
    }
}

#[test]
fn cancelling_a_stuck_task_unblocks_the_queue() {
    let mut world = world(1, "50s");
    let stuck = world.ask("sbg", at(0), &[ends("how=stuck")]);
    let behind = world.ask("rbx", at(1), &[]);
    world.pass(at(5));
    assert_eq!(world.pass(at(1_000)), None, "no data arrives unrequested");
    assert!(world.end(stuck, Status::Cancelled, at(1_000)));
    assert!(
        !world.end(stuck, Status::Cancelled, at(1_000)),
        "it has ended"
    );

    world.pass(at(1_005));
    world.pass(at(1_050));
    assert_eq!((world.status(behind), world.owner()), (Status::Done, "rbx"));
}

#[test]
fn completing_a_task_manually_routes_the_address() {
    let mut world = world(1, "50s");
    let id = world.ask("sbg", at(0), &[ends("how=stuck")]);
    assert!(world.end(id, Status::Done, at(3)));
    world.pass(at(3));
    assert_eq!((world.status(id), world.owner()), (Status::Done, "sbg"));
}

#[test]
fn a_manual_move_creates_no_task() {
    let mut world = world(1, "50s");
    world.move_unannounced(block(), Some(server("sbg")), at(3));
    assert_eq!(world.pass(at(3)), None);
    assert_eq!((world.owner(), world.tasks().count()), ("sbg", 0));
}

#[test]
fn a_route_that_cannot_be_changed_is_the_providers_error() {
    let mut world = world(1, "0s");
    let id = world.ask("sbg", at(0), &[]);
    let EngineAction::Route(order) = world.next(at(0)) else {
        panic!("it is due")
    };
    world.routed(order, Err("no such device".to_owned()), at(0));
    assert_eq!((world.status(id), world.owner()), (Status::OvhError, "gra"));
    assert_eq!(
        world.task(id).unwrap().comment.as_deref(),
        Some("no such device")
    );
}

#[test]
fn the_configured_percentage_of_tasks_fails() {
    let mut world = world(7, "1s");
    let faults = [
        ends("how=ovh-error percent=10"),
        ends("how=stuck percent=5 delay=1s"),
    ];
    let mut counts = BTreeMap::new();
    for call in 0..5_000 {
        let id = world.ask("sbg", at(10 * call), &faults);
        world.pass(at(10 * call + 1));
        world.pass(at(10 * call + 9));
        *counts.entry(world.status(id).as_str()).or_insert(0) += 1;
    }

    let percent = |status| f64::from(counts[status]) / 50.0;
    assert!((8.5..11.5).contains(&percent("ovhError")), "{counts:?}");
    assert!((4.0..6.0).contains(&percent("cancelled")), "{counts:?}");
    assert!(world.tasks().count() <= FINISHED_MAX + 1);
    assert_eq!(u8::from(FaultPercent::default()), 100);
}

proptest! {
    #[test]
    fn polling_does_not_change_task_outcomes(
        seed: u64,
        looks in prop::collection::vec(0_u64..200, 0..20),
    ) {
        let live = |looks: &[u64]| {
            let mut world = world(seed, "20s..90s");
            let faults = [ends("how=late percent=30"), ends("how=not-routed percent=30")];
            let ids: Vec<_> = ["sbg", "gra", "sbg"].map(|to| world.ask(to, at(0), &faults)).to_vec();
            let mut looks = looks.to_vec();
            looks.sort_unstable_by(|one, other| other.cmp(one));
            let mut now = at(0);
            while let Some(next) = world.pass(now) {
                let look = looks.pop().map(at).filter(|look| *look < next);
                now = look.unwrap_or(next).max(now);
            }
            let ended: Vec<_> = ids.iter().map(|id| (world.status(*id), world.task(*id).unwrap().ended)).collect();
            (ended, world.owner().to_owned())
        };
        prop_assert_eq!(live(&[]), live(&looks));
    }

    #[test]
    fn the_last_call_wins_for_any_call_sequence(
        seed: u64,
        calls in prop::collection::vec((0_u64..300, prop::sample::select(vec!["gra", "sbg", "rbx"])), 1..20),
    ) {
        let mut world = world(seed, "20s..90s");
        let mut calls = calls;
        calls.sort_by_key(|(when, _)| *when);
        let mut now = at(0);
        for (when, to) in &calls {
            while let Some(next) = world.pass(now).filter(|next| *next <= at(*when)) {
                now = next;
            }
            now = now.max(at(*when));
            world.ask(to, now, &[]);
        }
        while let Some(next) = world.pass(now) {
            now = next;
        }
        prop_assert_eq!(world.owner(), calls.last().unwrap().1);
    }
}

#[test]
fn the_packets_can_follow_later_than_the_api_shows() {
    let sbg = Some(server("sbg"));
    for (how, at_once) in [("packets-later", vec![]), ("gap", vec![None])] {
        let mut world = world(1, "50s");
        let id = world.ask("sbg", at(0), &[ends(&format!("how={how} delay=1m"))]);
        let network_changes = |world: &mut ProviderState, now| {
            let mut targets = Vec::new();
            while let EngineAction::Route(order) = world.next(now) {
                targets.push(order.to.clone());
                world.routed(order, Ok(()), now);
            }
            targets
        };

        assert_eq!(network_changes(&mut world, at(50)), at_once, "{how}");
        assert_eq!((world.status(id), world.owner()), (Status::Done, "sbg"));
        assert_eq!(network_changes(&mut world, at(109)), [], "{how}");
        assert_eq!(
            network_changes(&mut world, at(110)),
            std::slice::from_ref(&sbg)
        );
    }
}
