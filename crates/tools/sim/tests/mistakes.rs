//! Shows that every rule is needed: the simulation detects the removal of any one from the real
//! controller or lease client.
//!
//! `mistakes.json` names the check that must detect each seeded bug. It also stores the seed to try
//! first. If a change has made that seed stale, the test searches another. `cargo xtask mistakes`
//! stores the seeds that it finds, which only saves time.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use twinsite_model::DisabledRule;
use twinsite_sim::cluster::{Run, SeededBug};

/// Maximum number of seeds within which each bug must be detected.
const SEEDS_MAX: u64 = 1_000;
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mistakes.json");

#[derive(Clone, Serialize, Deserialize)]
struct Expectation {
    /// The name of the rule that the bug violates.
    breaks: String,
    seed: u64,
}

/// Returns a seed that violates the expected rule with the bug, and no rule without it.
fn find_seed(bug: SeededBug, expected: &Expectation) -> Result<u64, String> {
    let others = (1..=SEEDS_MAX).filter(|seed| *seed != expected.seed);
    let breaks_rule = |seed: &u64| {
        let violation = Run::of(*seed).with(bug).execute().violation;
        violation.is_some_and(|it| format!("{:?}", it.rule) == expected.breaks)
    };
    let mut seeds = [expected.seed].into_iter().chain(others);
    let Some(seed) = seeds.find(breaks_rule) else {
        return Err(format!(
            "breaks {} in none of {SEEDS_MAX} seeds",
            expected.breaks
        ));
    };

    match Run::of(seed).with(bug).as_control().execute().violation {
        Some(violation) => Err(format!("seed {seed} fails without the bug: {violation}")),
        None => Ok(seed),
    }
}

/// The lease rules have their own tests in the controller. `TWINSITE_MISTAKE` selects seeded bugs
/// by a part of their name.
#[test]
fn every_seeded_bug_is_detected() {
    let filter = std::env::var("TWINSITE_MISTAKE").unwrap_or_default();
    let lease_rules = DisabledRule::ALL.map(SeededBug::Rule);
    let lease_rules = &lease_rules[..DisabledRule::OF_CONTROLLER];
    let mut bugs = SeededBug::all();
    bugs.retain(|bug| !lease_rules.contains(bug) && format!("{bug:?}").contains(&filter));
    assert_ne!(bugs, [], "there is no {filter}");

    let stores_seeds = std::env::var_os("TWINSITE_UPDATE_SEEDS").is_some();
    let stored: BTreeMap<String, Expectation> =
        serde_json::from_slice(&fs::read(FILE).unwrap()).unwrap();
    let stored = Mutex::new(stored);
    let check = |bug: SeededBug| {
        let name = format!("{bug:?}");
        let expected = stored.lock().get(&name).cloned();
        let expected = expected.ok_or("has no entry in mistakes.json")?;
        let seed = find_seed(bug, &expected)?;
        println!("{name}: seed {seed} breaks {}", expected.breaks);

        // Each new seed is written immediately, so that an interrupted search keeps it.
        if stores_seeds && seed != expected.seed {
            let mut stored = stored.lock();
            stored.insert(name, Expectation { seed, ..expected });
            fs::write(FILE, serde_json::to_string_pretty(&*stored).unwrap() + "\n").unwrap();
        }
        Ok::<(), String>(())
    };

    let bugs = Mutex::new(bugs.into_iter());
    let next_bug = || bugs.lock().next();
    let problems = Mutex::new(Vec::new());
    let work = || {
        while let Some(bug) = next_bug() {
            if let Err(problem) = check(bug) {
                println!("{bug:?}: {problem}");
                problems.lock().push(bug);
            }
        }
    };

    // A failed assertion is a violation like any other, so its panic message is suppressed.
    let loud = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, std::num::NonZero::get) {
            scope.spawn(work);
        }
    });
    std::panic::set_hook(loud);

    assert_eq!(problems.into_inner(), []);
}
