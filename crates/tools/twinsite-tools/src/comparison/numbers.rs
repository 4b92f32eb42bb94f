//! Statistics over many trials.

use super::{Cause, LASTS, System, Trial};
use serde::Serialize;
use std::collections::BTreeMap;

/// Statistics of a set of values, in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct TrialStatistics {
    /// The median; for an even count, the higher of the two middle values.
    pub median: u64,
    /// The 99th percentile (nearest rank). With fewer than 100 values it is the maximum.
    pub p99: u64,
    /// The maximum.
    pub max: u64,
}

impl TrialStatistics {
    /// Computes the statistics. Returns `None` if there are no values.
    pub fn of(values: impl IntoIterator<Item = u64>) -> Option<Self> {
        let mut values: Vec<_> = values.into_iter().collect();
        values.sort_unstable();
        let rank = (values.len() * 99).div_ceil(100);
        Some(Self {
            median: *values.get(values.len() / 2)?,
            p99: *values.get(rank.checked_sub(1)?)?,
            max: *values.last()?,
        })
    }
}

/// The results of one system for one cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Cell {
    pub system: System,
    pub cause: Cause,
    /// The longest time without an answer.
    pub gap_ms: TrialStatistics,
    /// The longest time without an answer after the repair.
    pub return_gap_ms: TrialStatistics,
    /// The time in which two hosts answered concurrently.
    pub two_hosts_ms: TrialStatistics,
    /// Failed requests of patient clients, all trials together.
    pub failed_requests: u64,
    /// Failed attempts of all clients, all trials together.
    pub failed_attempts: u64,
    pub trials: Vec<Trial>,
}

/// Everything that was measured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Comparison {
    /// Planned number of trials per system and cause.
    pub runs: u32,
    /// How long a cause lasted, in milliseconds.
    pub lasts_ms: u64,
    /// The longest time from one probe of a host to the next, in any trial.
    pub probes_apart_max_ms: u64,
    /// The results of every system and cause with at least one trial.
    pub cells: Vec<Cell>,
    /// One line for each failed measurement.
    pub failed: Vec<String>,
}

impl Comparison {
    pub(super) fn new(
        runs: u32,
        trials: &BTreeMap<(System, Cause), Vec<Trial>>,
        failed: Vec<String>,
    ) -> Self {
        let cells = trials.iter().filter_map(|((system, cause), trials)| {
            Some(Cell {
                system: *system,
                cause: *cause,
                gap_ms: TrialStatistics::of(trials.iter().map(|trial| trial.gap_ms))?,
                return_gap_ms: TrialStatistics::of(trials.iter().map(|trial| trial.return_gap_ms))?,
                two_hosts_ms: TrialStatistics::of(trials.iter().map(|trial| trial.two_hosts_ms))?,
                failed_requests: trials.iter().map(|trial| trial.failed_requests).sum(),
                failed_attempts: trials.iter().map(|trial| trial.failed_attempts).sum(),
                trials: trials.clone(),
            })
        });

        let apart = trials
            .values()
            .flatten()
            .map(|trial| trial.probes_apart_max_ms)
            .max();
        Self {
            runs,
            lasts_ms: u64::try_from(LASTS.as_millis()).unwrap_or(u64::MAX),
            probes_apart_max_ms: apart.unwrap_or_default(),
            cells: cells.collect(),
            failed,
        }
    }

    pub fn to_json(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string_pretty(self)
    }

    /// Whether everything was measured.
    pub fn is_complete(&self) -> bool {
        self.failed.is_empty()
            && self
                .cells
                .iter()
                .all(|cell| cell.trials.len() == self.runs as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        assert_eq!(TrialStatistics::of([]), None);
        assert_eq!(
            TrialStatistics::of([7]),
            Some(TrialStatistics {
                median: 7,
                p99: 7,
                max: 7
            })
        );

        assert_eq!(
            TrialStatistics::of((1..=20).rev()),
            Some(TrialStatistics {
                median: 11,
                p99: 20,
                max: 20
            })
        );

        assert_eq!(
            TrialStatistics::of(1..=200),
            Some(TrialStatistics {
                median: 101,
                p99: 198,
                max: 200
            })
        );
    }

    #[test]
    fn missing_measurements_make_a_comparison_incomplete() {
        let trial = Trial {
            gap_ms: 5,
            return_gap_ms: 3,
            two_hosts_ms: 0,
            nobody_ms: 4,
            failed_requests: 1,
            requests: 100,
            failed_attempts: 2,
            before: "gra-1".parse().unwrap(),
            after: vec!["sbg-1".parse().unwrap()],
            probes_apart_max_ms: 3,
        };

        let key = (System::TwinsiteLan, Cause::Planned);
        let two = BTreeMap::from([(
            key,
            vec![
                trial.clone(),
                Trial {
                    probes_apart_max_ms: 9,
                    ..trial
                },
            ],
        )]);

        let whole = Comparison::new(2, &two, Vec::new());
        assert!(whole.is_complete());
        assert_eq!(
            (whole.cells[0].failed_requests, whole.probes_apart_max_ms),
            (2, 9)
        );
        assert!(!Comparison::new(3, &two, Vec::new()).is_complete());
        assert!(!Comparison::new(2, &two, vec!["why".to_owned()]).is_complete());
    }
}
