//! Shrinks a failing run to a minimal set of faults.

use super::report::Run;
use crate::violation::Rule;
use std::collections::BTreeSet;

/// Disables faults and operator requests, in halves and then in smaller parts, while the same rule
/// stays violated. See Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing
/// Input", 2002. Returns `None` if the run violates no rule. The callback gets the number of
/// remaining events after each attempt.
pub fn shrink(run: &Run, mut on_progress: impl FnMut(usize)) -> Option<Run> {
    let whole = Run {
        timeline: false,
        ..run.clone()
    }
    .execute();
    let rule = whole.violation?.rule;
    let mut left: Vec<u64> = run.only.clone().map_or_else(
        || (1..=whole.events).collect(),
        |only| only.into_iter().collect(),
    );

    let mut part = left.len().div_ceil(2).max(1);
    loop {
        let mut smaller = false;
        let mut begin = 0;
        while begin < left.len() {
            let end = (begin + part).min(left.len());
            let without: Vec<_> = [&left[..begin], &left[end..]].concat();
            if breaks(run, &without, rule) {
                left = without;
                smaller = true;
            } else {
                begin = end;
            }
            on_progress(left.len());
        }

        if part == 1 && !smaller {
            return Some(Run {
                only: Some(left.into_iter().collect()),
                ..run.clone()
            });
        }
        part = (part / 2).max(1);
    }
}

fn breaks(run: &Run, only: &[u64], rule: Rule) -> bool {
    let only = Some(only.iter().copied().collect::<BTreeSet<_>>());
    let report = Run {
        timeline: false,
        only,
        ..run.clone()
    }
    .execute();
    report
        .violation
        .is_some_and(|violation| violation.rule == rule)
}
