use super::*;
use parking_lot::Mutex;
use std::sync::Arc;

const MS: u64 = 1_000_000;

/// openraft's own tests of a runtime.
#[test]
fn passes_the_runtime_suite_of_openraft() {
    twinsite_consensus::runtime::traits::testing::Suite::<SimRuntime>::test_all();
}

type Notes = Arc<Mutex<Vec<(u64, &'static str)>>>;

fn ticks(process: ProcessId, every: u64, name: &'static str, notes: &Notes) {
    let notes = Arc::clone(notes);
    drop(spawn(process, async move {
        loop {
            SimRuntime::sleep(Duration::from_millis(every)).await;
            notes.lock().push((Executor::now() / MS, name));
        }
    }));
}

fn noted(notes: &Notes) -> Vec<(u64, &'static str)> {
    std::mem::take(&mut notes.lock())
}

/// `FuturesUnordered` polls only the futures whose own waker was woken.
#[test]
fn a_timer_wakes_the_waker_of_its_future() {
    use futures_util::stream::{FuturesUnordered, StreamExt};
    let mut executor = Executor::new(1);
    let sleeps = || {
        [10, 20]
            .map(|ms| SimRuntime::sleep(Duration::from_millis(ms)))
            .into_iter()
    };
    assert_eq!(
        executor.block_on(async { sleeps().collect::<FuturesUnordered<_>>().count().await }),
        2
    );
}

#[test]
fn a_frozen_process_catches_up_and_its_clock_has_run() {
    let mut executor = Executor::new(1);
    let process = Executor::add_process(Executor::add_machine(0));
    let notes = Notes::default();
    ticks(process, 10, "tick", &notes);
    executor.run_until(25 * MS, |_| ());
    assert_eq!(noted(&notes), [(10, "tick"), (20, "tick")]);

    Executor::freeze(process, true);
    executor.run_until(95 * MS, |_| ());
    assert_eq!(noted(&notes), []);

    Executor::freeze(process, false);
    executor.run_until(110 * MS, |_| ());
    assert_eq!(noted(&notes), [(95, "tick"), (105, "tick")]);
}

#[test]
fn a_paused_machine_misses_the_time() {
    let mut executor = Executor::new(1);
    let machine = Executor::add_machine(0);
    let notes = Notes::default();
    ticks(Executor::add_process(machine), 10, "tick", &notes);
    executor.run_until(15 * MS, |_| ());
    Executor::pause_machine(machine, true);
    executor.run_until(100 * MS, |_| ());
    Executor::resume_machine(machine);
    executor.run_until(110 * MS, |_| ());
    assert_eq!(noted(&notes), [(10, "tick"), (105, "tick")]);
}

#[test]
fn a_fast_clock_ticks_sooner() {
    let mut executor = Executor::new(1);
    let right = Executor::add_machine(0);
    let fast = Executor::add_machine(100_000);
    let notes = Notes::default();
    ticks(Executor::add_process(right), 11, "right", &notes);
    ticks(Executor::add_process(fast), 11, "fast", &notes);
    executor.run_until(21 * MS, |_| ());
    assert_eq!(noted(&notes), [(10, "fast"), (11, "right"), (20, "fast")]);
    Executor::change_clock(fast, |clock, now| clock.set_rate(now, 0));
    executor.run_until(32 * MS, |_| ());
    assert_eq!(noted(&notes), [(22, "right"), (30, "fast")]);
}

#[test]
fn joining_a_task_of_a_killed_process_fails() {
    let mut executor = Executor::new(1);
    let process = Executor::add_process(Executor::add_machine(0));
    let notes = Notes::default();
    ticks(process, 10, "tick", &notes);

    let never = spawn(process, std::future::pending::<()>());
    executor.run_until(15 * MS, |_| ());
    Executor::kill(process);
    executor.run_until(50 * MS, |_| ());
    assert_eq!(noted(&notes), [(10, "tick")]);
    assert_eq!(executor.block_on(never), Err(JoinError));
    assert_eq!(
        executor.block_on(spawn(process, async { 1 })),
        Err(JoinError)
    );
}

#[test]
fn the_seed_determines_the_task_order() {
    let order = |seed| {
        let mut executor = Executor::new(seed);
        let notes = Notes::default();
        for name in ["a", "b", "c", "d", "e"] {
            ticks(ProcessId::WORLD, 10, name, &notes);
        }
        executor.run_until(100 * MS, |_| ());
        noted(&notes)
    };
    let orders: std::collections::BTreeSet<_> = (0..20).map(order).collect();
    assert!(orders.len() > 5, "{} orders", orders.len());

    for seed in 0..20 {
        assert_eq!(order(seed), order(seed));
    }
}
