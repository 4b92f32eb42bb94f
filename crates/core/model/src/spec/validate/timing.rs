//! The timings of the lease and of elections.

use super::findings::{Findings, MINUTE, MS};
use crate::spec::{ClusterSpec, HumanDuration};

/// Checks the range of each value in `[timing]`, and then the inequalities between the profile's
/// timings with those overrides.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    // The list may already contain errors from other sections.
    let earlier_findings = findings.0.len();
    let overrides = &spec.timing;
    let durations = [
        ("timing.heartbeat", overrides.heartbeat),
        ("timing.election_min", overrides.election_min),
        ("timing.election_max", overrides.election_max),
        ("timing.renew", overrides.renew),
        ("timing.lease", overrides.lease),
        ("timing.slack", overrides.slack),
        ("timing.provider_call", overrides.provider_call),
    ];

    for (key, duration) in durations {
        if let Some(duration) = duration {
            findings.duration(key, duration, MS..=10 * MINUTE);
        }
    }

    if let Some(drift) = overrides.drift_ppm {
        findings.number("timing.drift_ppm", drift.into(), 1..=100_000);
    }
    if findings.0.len() > earlier_findings {
        return; // the inequalities below are meaningless for invalid values
    }

    for rule in spec
        .timing()
        .inequalities()
        .into_iter()
        .filter(|rule| !rule.holds)
    {
        let low = HumanDuration(rule.low);
        let high = HumanDuration(rule.high);
        findings.add(
            "timing",
            format!(
                "`{}` does not hold: {low} is not below {high}; {}",
                rule.rule, rule.why
            ),
            format!(
                "change one of them, or remove [timing] to use the values of profile `{}`",
                spec.profile
            ),
        );
    }
}
