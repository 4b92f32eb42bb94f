//! Derives the verdict from expectations, limits and the audit.

use super::{
    CountReport, DrillReport, DrillVerdict, LimitReport, Origin, REPORT_VERSION, RunReport,
};
use crate::audit::{self, Audit};
use crate::check::Check;
use crate::cluster_api::{ClusterStatus, DrillEvent};
use crate::scenario::{Limits, OwnerExpectation, Scenario, ScenarioExpectations};
use crate::statistics;
use crate::time::whole_ms;
use twinsite_model::{Event, NodeName, Profile, SiteName, WallTime};

/// Counts the changes of owner.
pub fn moves<'a>(journal: impl IntoIterator<Item = &'a DrillEvent>) -> u32 {
    let changed = journal
        .into_iter()
        .filter(|item| matches!(item.event, Event::OwnerChanged { .. }));
    u32::try_from(changed.count()).unwrap_or(u32::MAX)
}

/// Checks each of the scenario's expectations.
pub fn expectations<'a>(
    expect: &ScenarioExpectations,
    site_of: impl Fn(&NodeName) -> Option<&'a SiteName>,
    before: &ClusterStatus,
    after: &ClusterStatus,
    other_site: &SiteName,
    moves: u32,
) -> Vec<Check> {
    let old = before.owner.as_ref();
    let new = after.owner.as_ref();
    let site = new.and_then(|(node, _)| site_of(node));
    let right = match expect.owner {
        OwnerExpectation::Any => new.is_some(),
        OwnerExpectation::Unchanged => new.is_some() && new == old,
        OwnerExpectation::Changed => {
            new.is_some_and(|(node, _)| old.is_none_or(|(old, _)| old != node))
        }
        OwnerExpectation::AtOtherSite => site == Some(other_site),
        OwnerExpectation::NewToken => {
            new.is_some_and(|(_, token)| old.is_none_or(|(_, old)| token > old))
        }
    };

    let word = |owner: Option<&(NodeName, twinsite_model::Token)>| {
        owner.map_or_else(
            || "nobody".to_owned(),
            |(node, token)| format!("{node} ({token})"),
        )
    };

    let as_expected = if right {
        "as expected"
    } else {
        "not as expected"
    };
    let owner = format!(
        "the owner is {} and was {}, {as_expected}",
        word(new),
        word(old)
    );
    let mut checks = vec![Check {
        name: "owner".into(),
        holds: right,
        line: owner,
    }];

    if let Some(max) = expect.moves_max {
        let line = format!("the owner changed {moves} times, at most {max} expected");
        checks.push(Check {
            name: "moves_max".into(),
            holds: moves <= max,
            line,
        });
    }

    let forced = after.generation.0.saturating_sub(before.generation.0);
    checks.push(Check {
        name: "forced_recoveries".into(),
        holds: forced == expect.forced_recoveries,
        line: format!(
            "{forced} forced recoveries, {} expected",
            expect.forced_recoveries
        ),
    });
    checks
}

/// The environment of a measurement, and the limits that apply there.
pub struct MeasurementContext {
    pub origin: Origin,
    pub profile: Profile,
    pub embedded: bool,
    pub limits: Limits,
    /// Whether an operator aborted the drill. Only the audit counts then.
    pub aborted: bool,
}

/// Builds the report and its verdict for any environment.
pub fn judge_on(
    scenario: &Scenario,
    on: &MeasurementContext,
    began: WallTime,
    runs: Vec<RunReport>,
    audit: Audit,
) -> DrillReport {
    let limits = &on.limits;
    let counts = counts(limits, &runs);
    let is_disturbed = |run: &RunReport| run.is_disturbed(on.profile);
    let mut broken = FailureList::default();
    for check in audit.checks().into_iter().filter(|check| !check.holds) {
        let takes_time = [audit::ANNOUNCED, audit::SERVED].contains(&&*check.name);
        broken.note(takes_time && runs.iter().any(is_disturbed), check.line);
    }

    for run in &runs {
        let lines = run
            .broken
            .iter()
            .map(|line| format!("run {}: {line}", run.run));
        for line in lines.chain(too_many(limits, run)) {
            broken.note(is_disturbed(run), line);
        }
    }

    // The median is meaningless if it may come from a disturbed run.
    let median_means_nothing =
        runs.iter().filter(|run| is_disturbed(run)).count() * 2 >= runs.len().max(1);
    let limits: Vec<_> = limits
        .durations(on.profile)
        .into_iter()
        .map(|(name, limit)| {
            let measured = runs.iter().map(|run| measured(run, name)).collect();
            LimitReport {
                name: name.into(),
                median_ms: median_if_complete(measured),
                limit_ms: whole_ms(limit),
            }
        })
        .collect();

    // The medians of an aborted drill are shown but not enforced.
    if !on.aborted {
        for limit in &limits {
            match limit.median_ms {
                Some(median) if median > limit.limit_ms => {
                    let line = format!(
                        "{}: median {median} ms, limit {} ms",
                        limit.name, limit.limit_ms
                    );
                    broken.note(median_means_nothing, line);
                }
                Some(_) => {}
                None => broken.note(
                    median_means_nothing,
                    format!("{}: no measurement", limit.name),
                ),
            }
        }
    }

    DrillReport {
        version: REPORT_VERSION,
        origin: on.origin,
        began_ms: began.0,
        scenario: scenario.name().to_owned(),
        description: scenario.description.clone(),
        verdict: match (broken.lines.is_empty(), on.aborted) {
            (false, _) if broken.all_excused => DrillVerdict::Disturbed,
            (false, _) => DrillVerdict::Fail,
            (true, true) => DrillVerdict::Aborted,
            (true, false) => DrillVerdict::Pass,
        },
        profile: on.profile.to_string(),
        store: if on.embedded {
            "embedded".into()
        } else {
            "redis".into()
        },
        broken: broken.lines,
        limits,
        counts,
        runs,
        audit,
    }
}

/// The failures found so far.
struct FailureList {
    lines: Vec<String>,
    /// Whether a machine stall explains all failures.
    all_excused: bool,
}

impl Default for FailureList {
    fn default() -> Self {
        Self {
            lines: Vec::new(),
            all_excused: true,
        }
    }
}

impl FailureList {
    fn note(&mut self, is_excused: bool, line: String) {
        self.all_excused &= is_excused;
        self.lines.push(line);
    }
}

/// Each count that has a limit, with the highest of all runs.
fn counts(limits: &Limits, runs: &[RunReport]) -> Vec<CountReport> {
    let lost = |run: &RunReport| u64::try_from(run.tunnels.lost).unwrap_or(u64::MAX);
    let highest = |count: fn(&RunReport) -> u64| runs.iter().map(count).max();

    [
        (
            "failed_requests",
            limits.failed_requests,
            highest(|run| run.requests.failed),
        ),
        (
            "refused_attempts",
            limits.refused_attempts,
            highest(|run| run.attempts.refused),
        ),
        (
            "broken_attempts",
            limits.broken_attempts,
            highest(|run| run.attempts.broken),
        ),
        (
            "tunnels_lost",
            limits.tunnels_lost,
            runs.iter().map(lost).max(),
        ),
        (
            "logins_lost",
            limits.logins_lost,
            highest(|run| run.logins_lost),
        ),
        (
            "participants_lost",
            limits.participants_lost,
            highest(|run| run.participants_lost),
        ),
    ]
    .into_iter()
    .filter_map(|(name, limit, highest)| {
        Some(CountReport {
            name: name.into(),
            highest: highest?,
            limit: limit?,
        })
    })
    .collect()
}

/// Counts of one run that are above their limits, a line each.
fn too_many(limits: &Limits, run: &RunReport) -> Vec<String> {
    let lost = u64::try_from(run.tunnels.lost).unwrap_or(u64::MAX);
    let by = run
        .attempts
        .broken_by
        .iter()
        .map(|(by, count)| format!("{count} {by}"));
    let broken = format!(
        "attempts got no valid response ({})",
        by.collect::<Vec<_>>().join(", ")
    );

    let counts = [
        (
            limits.failed_requests,
            run.requests.failed,
            "requests failed",
        ),
        (
            limits.refused_attempts,
            run.attempts.refused,
            "attempts could not connect",
        ),
        (limits.broken_attempts, run.attempts.broken, broken.as_str()),
        (limits.tunnels_lost, lost, "WebSockets lost"),
        (
            limits.logins_lost,
            run.logins_lost,
            "participants had to log in again",
        ),
        (
            limits.participants_lost,
            run.participants_lost,
            "participants cannot come back",
        ),
    ];

    let above = counts
        .into_iter()
        .filter_map(|(max, count, what)| Some((max.filter(|max| count > *max)?, count, what)));
    above
        .map(|(max, count, what)| format!("run {}: {count} {what}, at most {max} allowed", run.run))
        .collect()
}

fn measured(run: &RunReport, limit: &str) -> Option<u64> {
    match limit {
        "http_gap" => run.gap_ms.http,
        "own_gap" => run.gap_ms.own,
        "keep_alive_gap" => run.gap_ms.keep_alive,
        "websocket_gap" => run.gap_ms.websocket,
        "tunnels_back" => Some(run.tunnels.longest_ms),
        "detect" => run.phases_ms.detect,
        "fence" => run.phases_ms.fence,
        _ => None,
    }
}

/// Returns the median (the higher of two middle values), or `None` unless every run has a value.
fn median_if_complete(values: Vec<Option<u64>>) -> Option<u64> {
    let values: Option<Vec<_>> = values.into_iter().collect();
    statistics::median(values?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::topology::NetworkMode;

    #[test]
    fn the_median_needs_every_run() {
        assert_eq!(median_if_complete(vec![Some(3), Some(1), Some(2)]), Some(2));
        assert_eq!(median_if_complete(vec![Some(1), Some(2)]), Some(2));
        assert_eq!(median_if_complete(vec![Some(1), None]), None);
        assert_eq!(median_if_complete(vec![]), None);
    }

    /// Returns the verdict for runs with these gaps and machine stalls, in milliseconds. The gap
    /// limit is 500.
    fn judged(runs: &[(u64, u64)], broken: &[&str], audit: Audit) -> DrillVerdict {
        let text = "version = 1\n\
             name = \"x\"\n\
             description = \"X.\"\n\
             [[step]]\n\
             do.kill = { nodes = \"owner\" }\n\
             [limits]\n\
             http_gap = \"500ms\"\n";
        let scenario = Scenario::parse("x.toml", text).unwrap();
        let on = MeasurementContext {
            origin: Origin::Loopback,
            profile: Profile::Lan,
            embedded: true,
            limits: scenario.limits_on(NetworkMode::Loopback),
            aborted: false,
        };

        let run = |(gap, stalled): &(u64, u64)| RunReport {
            gap_ms: crate::report::GapMs {
                http: Some(*gap),
                ..Default::default()
            },
            broken: broken.iter().map(|line| (*line).to_owned()).collect(),
            machine_stalled_ms: Some(*stalled),
            ..RunReport::default()
        };

        judge_on(
            &scenario,
            &on,
            WallTime(1),
            runs.iter().map(run).collect(),
            audit,
        )
        .verdict
    }

    #[test]
    fn a_machine_stall_excuses_missed_time_limits() {
        assert_eq!(
            judged(&[(501, 54)], &[], Audit::clean()),
            DrillVerdict::Fail
        );
        assert_eq!(
            judged(&[(501, 55)], &[], Audit::clean()),
            DrillVerdict::Disturbed
        );

        assert_eq!(
            judged(&[(500, 100)], &[], Audit::clean()),
            DrillVerdict::Pass,
            "it held all the same"
        );
        assert_eq!(
            judged(&[(400, 100)], &["not healed"], Audit::clean()),
            DrillVerdict::Disturbed
        );
        assert_eq!(
            judged(&[(400, 0), (400, 100)], &["not healed"], Audit::clean()),
            DrillVerdict::Fail
        );

        let slow = [(501, 100), (501, 0), (501, 0)];
        assert_eq!(
            judged(&slow, &[], Audit::clean()),
            DrillVerdict::Fail,
            "the median is of a machine that ran"
        );

        let wrong = Audit {
            announced_mismatch_ms: 300,
            ..Audit::clean()
        };
        assert_eq!(
            judged(&[(400, 100)], &[], wrong.clone()),
            DrillVerdict::Disturbed
        );
        assert_eq!(judged(&[(400, 0)], &[], wrong), DrillVerdict::Fail);
    }

    #[test]
    fn a_machine_stall_never_excuses_a_safety_violation() {
        let clean = Audit::clean;
        for audit in [
            Audit {
                dual_answer_ms: 1,
                ..clean()
            },
            Audit {
                stale_epoch_writes: 1,
                ..clean()
            },
            Audit {
                epochs_monotonic: false,
                ..clean()
            },
            Audit {
                split_rooms: 1,
                ..clean()
            },
            Audit {
                two_hosts_ms: Some(1),
                ..clean()
            },
            Audit {
                dark_frames: Some(1),
                ..clean()
            },
        ] {
            assert_eq!(
                judged(&[(501, 5_000)], &[], audit.clone()),
                DrillVerdict::Fail,
                "{audit:?}"
            );
        }
    }
}
