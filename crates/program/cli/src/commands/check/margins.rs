//! `twinsite check --timing`: the margins that the running nodes have measured, and the profiles
//! that fit them.

use crate::commands::arguments::ClientArguments;
use crate::commands::connect::{agreed_spec, connect, enter_cluster_namespace};
use crate::error::CliError;
use crate::output;
use serde_json::{Value, json};
use std::time::Duration;
use twinsite_api::profiles::WEEK;
use twinsite_api::v1::{self, ProfileFit};
use twinsite_diagnostics::one_line;
use twinsite_model::{Profile, Timing};

/// The measurements of a running cluster.
pub(super) struct Measurements {
    in_use: Profile,
    /// The timings in force, with the values of `[timing]`.
    timing: Timing,
    checked: v1::CheckHostsResponse,
}

impl Measurements {
    pub(super) fn fetch(arguments: &ClientArguments) -> Result<Self, CliError> {
        enter_cluster_namespace(arguments)?;
        crate::runtime::runtime()?.block_on(async {
            let client = connect(arguments)?;
            let checked = client
                .check_hosts(v1::CheckHostsRequest::default(), Duration::ZERO)
                .await?;

            let spec = agreed_spec(&client).await?;
            Ok(Self {
                in_use: spec.profile,
                timing: spec.timing(),
                checked,
            })
        })
    }

    fn margins(&self) -> impl Iterator<Item = (&str, &v1::TimingMargins)> {
        self.checked
            .hosts
            .iter()
            .filter_map(|host| Some((host.node_name.as_str(), host.margins.as_ref()?)))
    }

    /// Returns the shortest profile that fits with a good margin.
    fn shortest(&self) -> Option<&str> {
        let fitting = self
            .checked
            .profiles
            .iter()
            .find(|assessment| assessment.fit() == ProfileFit::Fits);
        fitting.map(|assessment| assessment.profile.as_str())
    }

    /// Returns what the measurements cannot show.
    fn caveats(&self) -> Vec<String> {
        let mut caveats = Vec::new();
        let observed = self.margins().map(|(_, margins)| margins.observed_ms).min();
        let observed = Duration::from_millis(observed.unwrap_or_default());
        if observed < WEEK {
            let observed = rounded(observed);
            caveats.push(format!(
                "the measurements cover only {observed}; rare stalls need a week to show"
            ));
        }

        if self.timing != Timing::of(self.in_use) {
            caveats.push(
                "`[timing]` changes the profile in use; the fits are those of the unchanged \
                 profiles"
                    .to_owned(),
            );
        }

        let silent = self
            .checked
            .hosts
            .iter()
            .filter(|host| host.margins.is_none());
        let silent: Vec<_> = silent.map(|host| host.node_name.as_str()).collect();
        if !silent.is_empty() {
            caveats.push(format!(
                "no measurements from {}; `twinsite check --all` says why",
                silent.join(", ")
            ));
        }

        let guests: Vec<_> = self
            .margins()
            .filter(|(_, it)| it.virtual_machine)
            .map(|(node, _)| node)
            .collect();
        if !guests.is_empty() {
            caveats.push(format!(
                "virtual machines ({}) cannot measure their own pauses; keep `wan` if an owner \
                 may be paused or migrated",
                guests.join(", ")
            ));
        }

        caveats
    }

    /// `shown` are the timings whose inequalities stand above the text.
    pub(super) fn text(&self, shown: &Timing) -> String {
        if self.checked.profiles.is_empty() {
            return "The nodes have no measurements yet; they are new, or run an older version."
                .to_owned();
        }

        let mut nodes = output::table(&[
            "NODE",
            "ROUND TRIP",
            "TO",
            "RENEWALS",
            "LATE BY AT MOST: HALF",
            "99.9 %",
            "ALL",
            "WORST STALL",
            "COMMIT",
        ]);

        for (node, margins) in self.margins() {
            let within = |share| {
                percentile(&margins.renewal_delays, share)
                    .map_or("-".to_owned(), |ms| format!("{ms} ms"))
            };
            nodes.add_row([
                one_line(node),
                format!("{:.1} ms", margins.round_trip_ms),
                one_line(&margins.farthest_voter),
                renewals(&margins.renewal_delays).to_string(),
                within(0.5),
                within(0.999),
                within(1.0),
                format!("{} ms", margins.longest_stall_ms),
                format!("{:.1} ms", margins.commit_ms),
            ]);
        }

        let mut profiles = output::table(&["PROFILE", "FIT", "WHY"]);
        for assessment in &self.checked.profiles {
            let fit = fit_name(assessment.fit()).replace('_', " ");
            profiles.add_row([
                one_line(&assessment.profile),
                fit,
                one_line(&assessment.reason),
            ]);
        }

        let verdict = match self.shortest() {
            Some(shortest) => format!(
                "The shortest profile that it supports is `{}`.",
                one_line(shortest)
            ),
            None => {
                "No profile has a good margin; use `wan`, and lengthen its `[timing]` if it is \
                 too short."
                    .to_owned()
            }
        };
        let mut text = format!(
            "{nodes}\n\n{profiles}\n\nThe cluster uses `{}`. {verdict}",
            self.in_use
        );

        if *shown != self.timing {
            text += "\n\
                 note: the inequalities above are not this cluster's; on a host, add `--config \
                 /etc/twinsite/node.toml`";
        }

        for caveat in self.caveats() {
            text += &format!("\nnote: {}", one_line(&caveat));
        }
        text
    }

    pub(super) fn to_json(&self) -> Value {
        let nodes = self.margins().map(|(node, margins)| {
            let buckets = margins.renewal_delays.iter().map(|it| {
                json!({
                    "max_ms": it.max_ms,
                    "count": it.count,
                })
            });
            json!({
                "node": node,
                "observed_ms": margins.observed_ms,
                "period_ms": margins.period_ms,
                "longest_stall_ms": margins.longest_stall_ms,
                "commit_ms": margins.commit_ms,
                "renewal_delays": buckets.collect::<Vec<_>>(),
                "farthest_voter": margins.farthest_voter,
                "round_trip_ms": margins.round_trip_ms,
                "worst_voter": margins.worst_voter,
                "worst_round_trip_ms": margins.worst_round_trip_ms,
                "virtual_machine": margins.virtual_machine,
            })
        });

        let profiles = self.checked.profiles.iter().map(|assessment| {
            json!({
                "profile": assessment.profile,
                "fit": fit_name(assessment.fit()),
                "reason": assessment.reason,
            })
        });
        json!({
            "in_use": self.in_use,
            "shortest": self.shortest(),
            "profiles": profiles.collect::<Vec<_>>(),
            "nodes": nodes.collect::<Vec<_>>(),
            "notes": self.caveats(),
        })
    }
}

fn fit_name(fit: ProfileFit) -> &'static str {
    match fit {
        ProfileFit::Fits => "fits",
        ProfileFit::Tight => "tight",
        ProfileFit::TooShort => "too_short",
        ProfileFit::Unspecified => "unknown",
    }
}

fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

fn renewals(buckets: &[v1::DelayBucket]) -> u64 {
    buckets.iter().map(|bucket| bucket.count).sum()
}

/// Returns the delay that this share of the renewals did not exceed, in milliseconds.
fn percentile(buckets: &[v1::DelayBucket], share: f64) -> Option<u32> {
    let wanted = renewals(buckets) as f64 * share;
    let mut sum = 0;
    let reached = buckets.iter().find(|bucket| {
        sum += bucket.count;
        sum as f64 >= wanted
    });
    reached.map(|bucket| bucket.max_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_names_the_profile_and_what_is_unmeasured() {
        let host = |name: &str, margins| v1::HostCheck {
            node_name: name.to_owned(),
            margins,
            ..v1::HostCheck::default()
        };
        let standby = v1::TimingMargins {
            farthest_voter: "gra-1".to_owned(),
            round_trip_ms: 10.4,
            observed_ms: 40 * 3_600_000,
            longest_stall_ms: 12,
            commit_ms: 1.2,
            ..Default::default()
        };

        let owner = v1::TimingMargins {
            observed_ms: 30 * 3_600_000,
            longest_stall_ms: 180,
            commit_ms: 1.5,
            renewal_delays: [(25, 539_000), (50, 990), (255, 10)]
                .map(|(max_ms, count)| v1::DelayBucket { max_ms, count })
                .into(),
            farthest_voter: "sbg-1".to_owned(),
            round_trip_ms: 10.3,
            virtual_machine: true,
            ..Default::default()
        };

        let assessment = |profile: &str, fit: ProfileFit, reason: &str| v1::ProfileAssessment {
            profile: profile.to_owned(),
            fit: fit.into(),
            reason: reason.to_owned(),
        };
        let checked = v1::CheckHostsResponse {
            hosts: vec![
                host("gra-1", Some(owner)),
                host("sbg-1", Some(standby)),
                host("wit-1", None),
            ],
            profiles: vec![
                assessment(
                    "lan",
                    ProfileFit::Tight,
                    "a round trip from sbg-1 to gra-1 takes 10.4 ms, and should stay within 8 ms",
                ),
                assessment("region", ProfileFit::Fits, ""),
                assessment("wan", ProfileFit::Fits, ""),
            ],
            ..v1::CheckHostsResponse::default()
        };

        let [lan, _, wan] = Profile::ALL.map(Timing::of);
        let measurements = Measurements {
            in_use: Profile::Wan,
            timing: wan,
            checked,
        };
        insta::assert_snapshot!(measurements.text(&lan));
    }
}
