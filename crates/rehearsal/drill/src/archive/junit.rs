//! A report as JUnit XML: one test suite for the drill, one test case per check.

use super::markup::EscapedText;
use super::utc;
use crate::report::{DrillReport, DrillVerdict, RunReport};
use std::fmt::Write as _;

/// One check, as a test case.
struct Case {
    name: String,
    seconds: f64,
    end: CaseOutcome,
}

enum CaseOutcome {
    Passed,
    /// Holds the failure message.
    Failed(String),
    /// Holds the reason why the case was not evaluated.
    Skipped(String),
}

/// Renders the report as JUnit XML. Some case fails if and only if the drill did not pass.
pub fn junit(report: &DrillReport) -> String {
    let cases = cases(report);
    let failures = cases
        .iter()
        .filter(|case| matches!(case.end, CaseOutcome::Failed(_)))
        .count();
    let skipped = cases
        .iter()
        .filter(|case| matches!(case.end, CaseOutcome::Skipped(_)))
        .count();

    let seconds: f64 = cases.iter().map(|case| case.seconds).sum();
    let name = EscapedText(&report.scenario);
    let counts = format!(
        "tests=\"{}\" failures=\"{failures}\" errors=\"0\" skipped=\"{skipped}\" \
         time=\"{seconds:.3}\"",
        cases.len()
    );
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <testsuites name=\"twinsite drill\" {counts}>\n\
         \x20 <testsuite name=\"{name}\" timestamp=\"{}\" {counts}>\n\
         \x20   <properties>\n",
        utc(report.began_ms).trim_end_matches('Z')
    );

    let runs = report.runs.len().to_string();
    let properties = [
        ("description", report.description.as_str()),
        ("verdict", report.verdict.as_str()),
        ("origin", report.origin.as_str()),
        ("profile", report.profile.as_str()),
        ("store", &report.store),
        ("runs", &runs),
    ];

    for (key, value) in properties {
        // Writing to a string cannot fail, here and below.
        let _ = writeln!(
            xml,
            "      <property name=\"{key}\" value=\"{}\"/>",
            EscapedText(value)
        );
    }

    xml.push_str("    </properties>\n");
    for case in &cases {
        let _ = write!(
            xml,
            "    <testcase classname=\"twinsite.drill.{name}\" name=\"{}\" time=\"{:.3}\"",
            EscapedText(&case.name),
            case.seconds
        );

        match &case.end {
            CaseOutcome::Passed => xml.push_str("/>\n"),
            CaseOutcome::Failed(why) => {
                let first = why.lines().next().unwrap_or_default();
                let _ = writeln!(
                    xml,
                    ">\n      <failure message=\"{}\">{}</failure>\n    </testcase>",
                    EscapedText(first),
                    EscapedText(why)
                );
            }
            CaseOutcome::Skipped(why) => {
                let _ = writeln!(
                    xml,
                    ">\n      <skipped message=\"{}\"/>\n    </testcase>",
                    EscapedText(why)
                );
            }
        }
    }

    if !report.audit.evidence.is_empty() {
        let evidence = report.audit.evidence.join("\n");
        let _ = writeln!(
            xml,
            "    <system-out>{}</system-out>",
            EscapedText(evidence)
        );
    }
    xml.push_str("  </testsuite>\n</testsuites>\n");
    xml
}

fn cases(report: &DrillReport) -> Vec<Case> {
    let aborted = report
        .runs
        .iter()
        .any(|run| run.aborted)
        .then_some(DrillVerdict::Aborted.unjudged());
    let unjudged = report.verdict.unjudged().or(aborted.flatten());
    let judged = |holds: bool, line: String| match (holds, unjudged) {
        (true, _) => CaseOutcome::Passed,
        (false, None) => CaseOutcome::Failed(line),
        (false, Some(why)) => CaseOutcome::Skipped(why.to_owned()),
    };

    let mut cases = Vec::new();
    let checks = if report.is_audited() {
        report.audit.checks()
    } else {
        Vec::new()
    };

    for check in checks {
        let end = if check.holds {
            CaseOutcome::Passed
        } else {
            CaseOutcome::Failed(check.line)
        };
        cases.push(Case {
            name: format!("audit {}", check.name),
            seconds: 0.0,
            end,
        });
    }

    for limit in &report.limits {
        let measured = limit.median_ms.map_or_else(
            || "no measurement".to_owned(),
            |ms| format!("median {ms} ms, limit {} ms", limit.limit_ms),
        );
        let end = judged(limit.holds(), format!("{}: {measured}", limit.name));
        cases.push(Case {
            name: format!("limit {}", limit.name),
            seconds: 0.0,
            end,
        });
    }

    for count in &report.counts {
        let line = format!(
            "{}: {}, at most {} allowed",
            count.name, count.highest, count.limit
        );
        cases.push(Case {
            name: format!("limit {}", count.name),
            seconds: 0.0,
            end: judged(count.holds(), line),
        });
    }

    for run in &report.runs {
        cases.extend(of_run(run));
    }

    if let Some(why) = unjudged {
        let name = if report.verdict == DrillVerdict::Disturbed {
            "measured undisturbed"
        } else {
            "run to its end"
        };
        cases.push(Case {
            name: name.to_owned(),
            seconds: 0.0,
            end: CaseOutcome::Failed(why.to_owned()),
        });
    }

    let has_failed = cases
        .iter()
        .any(|case| matches!(case.end, CaseOutcome::Failed(_)));
    if !report.passed() && !has_failed {
        let end = CaseOutcome::Failed(report.broken.join("\n"));
        cases.push(Case {
            name: "verdict".to_owned(),
            seconds: 0.0,
            end,
        });
    }

    cases
}

/// Returns one case for the steps and the return phase, and one per expectation.
fn of_run(run: &RunReport) -> Vec<Case> {
    let unexpected: Vec<_> = run
        .expectations
        .iter()
        .filter(|check| !check.holds)
        .collect();
    let is_expectation = |line: &&String| unexpected.iter().any(|check| check.line == **line);
    let lines: Vec<_> = run
        .broken
        .iter()
        .filter(|line| !is_expectation(line))
        .map(String::as_str)
        .collect();

    let mut cases = vec![Case {
        name: format!("run {}: steps and way back", run.run),
        seconds: run.spans.observed_ms.max(0) as f64 / 1_000.0,
        end: if lines.is_empty() {
            CaseOutcome::Passed
        } else {
            CaseOutcome::Failed(lines.join("\n"))
        },
    }];

    cases.extend(run.expectations.iter().map(|check| Case {
        name: format!("run {}: expect {}", run.run, check.name),
        seconds: 0.0,
        end: if check.holds {
            CaseOutcome::Passed
        } else {
            CaseOutcome::Failed(check.line.clone())
        },
    }));
    cases
}
