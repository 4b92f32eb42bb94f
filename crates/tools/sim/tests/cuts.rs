//! Cuts the links between the voters in every possible way. The long acceptance sets
//! `TWINSITE_ALL_CUTS`, which selects all cases. Other runs take a sample.
//!
//! `TWINSITE_CUT` selects one case by its number, and prints its timeline.

use parking_lot::Mutex;
use twinsite_sim::cluster::{Run, cut_cases};

/// One case in this many is in the sample. As a prime, it meets each leader and kind of address.
const SAMPLE_STEP: usize = 197;

#[test]
fn every_cut_leaves_a_sound_majority_serving_and_its_owner_alone() {
    let selected: Option<u64> = std::env::var("TWINSITE_CUT")
        .ok()
        .map(|it| it.parse().unwrap());
    let step = if selected.is_some() || std::env::var_os("TWINSITE_ALL_CUTS").is_some() {
        1
    } else {
        SAMPLE_STEP
    };
    let numbered = (0..).zip(cut_cases()).step_by(step);
    let cases = numbered.filter(|(number, _)| selected.is_none_or(|it| it == *number));

    let cases = Mutex::new(cases);
    let next_case = || cases.lock().next();
    let reports = Mutex::new(Vec::new());
    let work = || {
        while let Some((number, case)) = next_case() {
            let run = Run {
                timeline: selected.is_some(),
                ..Run::of(number)
            };
            let report = case.execute(&run);
            report.timeline.iter().for_each(|line| println!("{line}"));
            if let Some(violation) = &report.violation {
                println!("TWINSITE_CUT={number} ({case}): {violation}");
            }
            reports.lock().push(report);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });

    let reports = reports.into_inner();
    let total = |what| {
        reports
            .iter()
            .filter_map(|it| it.counts.get(what))
            .sum::<u64>()
    };
    let protected = total("owners that had to be left alone");
    println!(
        "{} cases, {protected} with the owner in a sound majority, {} disconnections in those",
        reports.len(),
        total("disconnections that were allowed")
    );
    assert_eq!(
        reports.iter().filter(|it| it.violation.is_some()).count(),
        0
    );
    assert!(selected.is_some() || protected > 0);
}
