//! Shows that every rule is needed: the simulation detects the removal of any one from the real
//! controller or lease client.
//!
//! `mistakes.json` stores a seed that exposes each seeded bug. A change of the simulation can make
//! a seed stale. The test then fails, and `cargo xtask mistakes` runs it with a search that
//! rewrites the file.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use twinsite_model::DisabledRule;
use twinsite_sim::cluster::{Run, SeededBug};

/// Maximum number of seeds within which each bug must be detected.
const WITHIN_CLUSTERS: u64 = 1_000;
const SEEDS_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mistakes.json");

/// The lease rules have their own tests in the controller. `TWINSITE_MISTAKE` selects seeded bugs
/// by a part of their name.
#[test]
fn every_seeded_bug_is_detected() {
    let filter = std::env::var("TWINSITE_MISTAKE").unwrap_or_default();
    let shown = DisabledRule::ALL[..DisabledRule::OF_CONTROLLER]
        .iter()
        .copied()
        .map(SeededBug::Rule)
        .collect::<Vec<_>>();
    let mut mistakes = SeededBug::all();
    mistakes.retain(|mistake| !shown.contains(mistake) && format!("{mistake:?}").contains(&filter));
    assert_ne!(mistakes, [], "there is no {filter}");

    let searched = if std::env::var_os("TWINSITE_UPDATE_SEEDS").is_some() {
        WITHIN_CLUSTERS
    } else {
        0
    };
    let mut stored: BTreeMap<String, u64> =
        serde_json::from_slice(&fs::read(SEEDS_FILE).unwrap()).unwrap();
    stored.retain(|name, _| {
        SeededBug::all()
            .iter()
            .any(|mistake| format!("{mistake:?}") == *name)
    });

    let stored = Mutex::new(stored);
    let missed = Mutex::new(Vec::new());

    let next = AtomicUsize::new(0);
    let work = || {
        while let Some(mistake) = mistakes.get(next.fetch_add(1, Ordering::Relaxed)) {
            let name = format!("{mistake:?}");
            let known = stored.lock().get(&name).copied();
            let violated =
                |seed| Some((seed, Run::of(seed).with(*mistake).execute().violation?.rule));
            let others = (1..=searched).inspect(|seed| {
                if seed % 25 == 1 {
                    println!("{name}: searching from seed {seed}");
                }
            });
            let Some((seed, rule)) = known.into_iter().chain(others).find_map(violated) else {
                missed.lock().push(*mistake);
                continue;
            };

            println!("{name}: seed {seed} breaks {rule:?}");
            // Each new seed is written immediately, so that an interrupted search keeps it.
            let mut stored = stored.lock();
            if stored.insert(name, seed) != Some(seed) {
                fs::write(
                    SEEDS_FILE,
                    serde_json::to_string_pretty(&*stored).unwrap() + "\n",
                )
                .unwrap();
            }
        }
    };

    // A failed assertion counts as detection, so its panic message is suppressed.
    let loud = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, std::num::NonZero::get) {
            scope.spawn(work);
        }
    });
    std::panic::set_hook(loud);

    let missed = missed.into_inner();
    let problem = if searched == 0 {
        "the stored seeds are stale; run `cargo xtask mistakes`".to_owned()
    } else {
        format!("not detected within {searched} seeds")
    };
    assert!(missed.is_empty(), "{missed:?}: {problem}");
}
