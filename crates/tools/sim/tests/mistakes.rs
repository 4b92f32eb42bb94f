//! Shows that every rule is needed: the simulation detects the removal of any one from the real controller or lease client.
//!
//! `mistakes.json` stores a seed that exposed each seeded bug, and that seed is tried first. If it no longer
//! works after a change of the simulation, the seeds from 1 on are tried. The printed line gives the seed to
//! store.
#![cfg(seeded_faults)]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use twinsite_model::DisabledRule;
use twinsite_sim::cluster::{Run, SeededBug};

/// Maximum number of seeds within which each bug must be detected.
const WITHIN_CLUSTERS: u64 = 1_000;

/// The lease rules have their own tests in the controller. `TWINSITE_MISTAKE` selects seeded bugs by a part of their name.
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
    let remembered: BTreeMap<String, u64> = serde_json::from_str(include_str!("mistakes.json")).unwrap();
    let next = AtomicUsize::new(0);
    let missed = std::sync::Mutex::new(Vec::new());
    let work = || {
        while let Some(mistake) = mistakes.get(next.fetch_add(1, Ordering::Relaxed)) {
            let known = remembered.get(&format!("{mistake:?}")).copied();
            let violated = |seed| Some((seed, Run::of(seed).with(*mistake).execute().violation?.rule));
            let found = known.into_iter().chain(1..=WITHIN_CLUSTERS).find_map(violated);
            println!("{mistake:?}: {found:?}");
            if found.is_none() {
                missed.lock().unwrap().push(*mistake);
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
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not noticed within {WITHIN_CLUSTERS} seeds: {missed:?}");
}
