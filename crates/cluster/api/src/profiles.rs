//! Judges the timing profiles by the nodes' measurements.

mod choice;

pub(crate) use choice::notes;
pub use choice::{Guests, ProfileChoice, WEEK, choose};

use crate::v1::{self, ProfileFit};
use std::time::Duration;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{Profile, Timing};

/// Number of round trips that fit into a heartbeat with a good margin.
const ROUND_TRIPS: u32 = 3;
/// The share of lost pings that leaves a good margin. With `region`, needless interruptions begin at
/// about ten times this share.
const LOST_SHARE_MAX: f64 = 0.02;

/// The worst value of one kind, with its description.
type Worst = Option<(Duration, String)>;

fn measured(checks: &[v1::HostCheck]) -> impl Iterator<Item = (&str, &v1::TimingMargins)> {
    checks
        .iter()
        .filter_map(|check| Some((check.node_name.as_str(), check.margins.as_ref()?)))
}

fn longest_round_trip(checks: &[v1::HostCheck]) -> Worst {
    let all = measured(checks).filter(|(_, margins)| !margins.farthest_voter.is_empty());
    let (node, margins) =
        all.max_by(|(_, one), (_, other)| one.round_trip_ms.total_cmp(&other.round_trip_ms))?;
    let v1::TimingMargins {
        farthest_voter,
        round_trip_ms,
        ..
    } = margins;
    let time = Duration::try_from_secs_f64(round_trip_ms / 1e3).ok()?;
    Some((
        time,
        format!("a round trip from {node} to {farthest_voter} takes {round_trip_ms:.1} ms"),
    ))
}

/// Returns the longest round trip of the week. A node that has just started knows only the present
/// one.
fn worst_round_trip(checks: &[v1::HostCheck]) -> Worst {
    let remembering = measured(checks).filter(|(_, margins)| !margins.worst_voter.is_empty());
    let past = remembering.filter_map(|(node, margins)| {
        let ms = margins.worst_round_trip_ms;
        let voter = &margins.worst_voter;
        let time = Duration::try_from_secs_f64(ms / 1e3).ok()?;
        Some((
            time,
            format!("a round trip from {node} to {voter} took up to {ms:.1} ms"),
        ))
    });
    past.chain(longest_round_trip(checks))
        .max_by_key(|(time, _)| *time)
}

/// Returns the longest delay of a renewal, or the longest stall if that is longer.
fn longest_delay(checks: &[v1::HostCheck]) -> Worst {
    let renewals = measured(checks).filter_map(|(node, margins)| {
        let ms = u64::from(margins.renewal_delays.last()?.max_ms);
        Some((ms, format!("a renewal of {node} was up to {ms} ms late")))
    });
    let stalls = measured(checks).map(|(node, margins)| {
        let ms = margins.longest_stall_ms;
        (ms, format!("a stall of {node} took {ms} ms"))
    });

    let (ms, what) = renewals.chain(stalls).max().filter(|(ms, _)| *ms > 0)?;
    Some((Duration::from_millis(ms), what))
}

fn slowest_commit(checks: &[v1::HostCheck]) -> Worst {
    let commits = measured(checks).filter_map(|(node, margins)| {
        let ms = margins.commit_ms;
        let time = Duration::try_from_secs_f64(ms / 1e3).ok()?;
        Some((
            time,
            format!("a commit to the disk of {node} takes {ms:.1} ms"),
        ))
    });
    commits.max()
}

/// Returns the highest share of lost pings, with its node.
fn highest_loss(checks: &[v1::HostCheck]) -> Option<(f64, &str)> {
    let shares = measured(checks).filter_map(|(node, margins)| Some((margins.lost_share?, node)));
    shares.max_by(|(one, _), (other, _)| one.total_cmp(other))
}

/// Returns the assessment of each profile; none without measurements.
pub(crate) fn assess(checks: &[v1::HostCheck]) -> Vec<v1::ProfileAssessment> {
    if worst_round_trip(checks).is_none() && longest_delay(checks).is_none() {
        return Vec::new();
    }

    let of = |profile: Profile| {
        let (fit, reason) = shortfall(profile, checks).unwrap_or((ProfileFit::Fits, String::new()));
        v1::ProfileAssessment {
            profile: profile.to_string(),
            fit: fit.into(),
            reason,
        }
    };
    Profile::ALL.into_iter().map(of).collect()
}

/// Returns the worst measurement for a profile, unless all leave a good margin.
fn shortfall(profile: Profile, checks: &[v1::HostCheck]) -> Option<(ProfileFit, String)> {
    use ProfileFit::{Tight, TooShort};

    let timing = Timing::of(profile);
    let round_trip = worst_round_trip(checks);
    let commit = slowest_commit(checks);
    let delay = longest_delay(checks);
    let limits = [
        (TooShort, &round_trip, timing.round_trip_max()),
        (TooShort, &commit, timing.round_trip_max()),
        (TooShort, &delay, timing.renewal_delay_max()),
        (Tight, &round_trip, timing.round_trip_max() / ROUND_TRIPS),
        (Tight, &commit, timing.round_trip_max() / ROUND_TRIPS),
        (
            Tight,
            &delay,
            (timing.lease / 2).saturating_sub(timing.renew),
        ),
    ];

    let exceeded = limits.into_iter().find_map(|(fit, worst, limit)| {
        let (_, what) = worst.as_ref().filter(|(time, _)| *time > limit)?;
        let verb = if fit == TooShort { "must" } else { "should" };
        let limit = limit.as_millis();
        Some((fit, format!("{what}, and {verb} stay within {limit} ms")))
    });

    exceeded.or_else(|| {
        let (share, node) = highest_loss(checks).filter(|(share, _)| *share > LOST_SHARE_MAX)?;
        let [share, limit] = [share, LOST_SHARE_MAX].map(|it| it * 100.0);
        let reason =
            format!("{node} loses {share:.1} % of its pings, and should stay within {limit} %");
        Some((Tight, reason))
    })
}

/// Returns the refusal of a shorter heartbeat with which no node could lead.
pub(crate) fn refusal(
    former: &Timing,
    wanted: &Timing,
    checks: &[v1::HostCheck],
) -> Option<String> {
    let limit = Some(wanted.round_trip_max()).filter(|limit| *limit < former.round_trip_max())?;
    let (_, what) = longest_round_trip(checks).filter(|(time, _)| *time >= limit)?;
    let heartbeat = HumanDuration(limit);
    Some(format!(
        "{what}, too long for a heartbeat of {heartbeat}; `twinsite check --timing` names the \
         profiles that fit"
    ))
}

/// Returns the warning about shorter timings that would have failed in the last week.
pub(crate) fn warning(
    former: &Timing,
    wanted: &Timing,
    checks: &[v1::HostCheck],
) -> Option<String> {
    lease_warning(former, wanted, checks).or_else(|| heartbeat_warning(former, wanted, checks))
}

/// Returns the warning about a shorter heartbeat that a past round trip has exceeded.
fn heartbeat_warning(former: &Timing, wanted: &Timing, checks: &[v1::HostCheck]) -> Option<String> {
    let limit = Some(wanted.round_trip_max()).filter(|limit| *limit < former.round_trip_max())?;
    let (_, what) = worst_round_trip(checks).filter(|(time, _)| *time > limit)?;
    Some(format!(
        "{what}; with a heartbeat of {}, such a delay may stop the service",
        HumanDuration(limit)
    ))
}

/// Returns the warning about a shorter lease that a measured renewal would have missed.
fn lease_warning(former: &Timing, wanted: &Timing, checks: &[v1::HostCheck]) -> Option<String> {
    let limit =
        Some(wanted.renewal_delay_max()).filter(|limit| *limit < former.renewal_delay_max())?;
    let (_, what) = longest_delay(checks).filter(|(time, _)| *time > limit)?;
    Some(format!(
        "{what}; with a lease of {}, such a delay causes a failover",
        HumanDuration(wanted.lease)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ProfileFit::{Fits, Tight, TooShort};

    fn checks(round_trip_ms: f64, delay_ms: u32) -> [v1::HostCheck; 2] {
        let margins = v1::TimingMargins {
            renewal_delays: [5, delay_ms]
                .map(|max_ms| v1::DelayBucket { max_ms, count: 1 })
                .into(),
            farthest_voter: "wit-1".to_owned(),
            round_trip_ms,
            ..v1::TimingMargins::default()
        };

        let older = v1::HostCheck::default();
        [
            v1::HostCheck {
                node_name: "gra-1".to_owned(),
                margins: Some(margins),
                ..older.clone()
            },
            older,
        ]
    }

    #[test]
    fn distance_and_stalls_each_limit_the_profiles() {
        for (round_trip_ms, delay_ms, fits) in [
            (0.5, 10, [Fits, Fits, Fits]),
            (10.0, 25, [Tight, Fits, Fits]),
            (10.0, 350, [TooShort, Fits, Fits]),
            (10.0, 500, [TooShort, Tight, Fits]),
            (0.5, 1_000, [TooShort, TooShort, Fits]),
            (40.0, 50, [TooShort, Tight, Fits]),
            (200.0, 500, [TooShort, TooShort, Tight]),
        ] {
            let found: Vec<_> = assess(&checks(round_trip_ms, delay_ms))
                .iter()
                .map(v1::ProfileAssessment::fit)
                .collect();
            assert_eq!(found, fits, "{round_trip_ms} ms, {delay_ms} ms late");
        }
        assert_eq!(assess(&[v1::HostCheck::default()]), []);
    }

    #[test]
    fn a_past_detour_is_too_long_but_refuses_no_change() {
        let [_, region, wan] = Profile::ALL.map(Timing::of);
        let mut checks = checks(4.0, 10);
        let margins = checks[0].margins.as_mut().unwrap();
        margins.worst_voter = "sbg-1".to_owned();
        margins.worst_round_trip_ms = 80.0;

        assert_eq!(assess(&checks)[1].fit(), TooShort);
        assert_eq!(refusal(&wan, &region, &checks), None);
        assert!(
            warning(&wan, &region, &checks)
                .unwrap()
                .contains("to sbg-1 took up to 80.0 ms")
        );
    }

    #[test]
    fn only_a_change_to_shorter_timings_is_refused_or_warned_of() {
        let [lan, region, wan] = Profile::ALL.map(Timing::of);
        let far = checks(90.0, 1_000);
        assert!(
            refusal(&wan, &region, &far)
                .unwrap()
                .contains("from gra-1 to wit-1 takes 90.0 ms")
        );

        assert!(
            warning(&wan, &region, &far)
                .unwrap()
                .contains("up to 1000 ms late")
        );
        assert_eq!(
            [refusal(&lan, &region, &far), warning(&lan, &region, &far)],
            [None, None]
        );

        let near = checks(10.0, 350);
        assert_eq!(
            [refusal(&wan, &region, &near), warning(&wan, &region, &near)],
            [None, None]
        );
    }
}
