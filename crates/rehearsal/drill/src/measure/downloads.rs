//! Finds the periods in which clients fail, from the outcomes of large downloads.

use super::hosts::Period;
use std::time::Instant;

/// Number of complete downloads in a row that end a period of failure. Single ones also succeed
/// under heavy loss.
const COMPLETE_IN_A_ROW: usize = 5;

/// The outcome of one download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Download {
    /// Time of the connection attempt.
    pub began: Instant,
    /// Whether the whole response arrived in time, without a server error.
    pub is_complete: bool,
}

/// Returns the periods from a failed download to the next series of complete ones, or to the last
/// download.
pub fn failing_periods(downloads: &[Download]) -> Vec<Period> {
    let mut downloads = downloads.to_vec();
    downloads.sort_by_key(|download| download.began);
    let mut periods: Vec<Period> = Vec::new();
    let mut complete = COMPLETE_IN_A_ROW;
    for Download { began, is_complete } in downloads {
        let open_period = if complete < COMPLETE_IN_A_ROW {
            periods.last_mut()
        } else {
            None
        };
        match open_period {
            Some(period) if !is_complete || complete == 0 => period.to = began,
            None if !is_complete => periods.push(Period {
                from: began,
                to: began,
            }),
            Some(_) | None => {}
        }
        complete = if is_complete { complete + 1 } else { 0 };
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Returns the periods in seconds, for one download a second. `x` is a failed download.
    fn periods(outcomes: &str) -> Vec<(u64, u64)> {
        let start = Instant::now();
        let download = |(outcome, second)| Download {
            began: start + Duration::from_secs(second),
            is_complete: outcome != 'x',
        };
        let mut downloads: Vec<_> = outcomes.chars().zip(0..).map(download).collect();

        // Downloads are recorded when they end, and so in any order.
        downloads.reverse();
        let second = |at: Instant| at.duration_since(start).as_secs();
        failing_periods(&downloads)
            .iter()
            .map(|period| (second(period.from), second(period.to)))
            .collect()
    }

    #[test]
    fn single_successes_do_not_end_a_period_of_failure() {
        assert_eq!(periods("......"), []);
        assert_eq!(periods("..xxx......"), [(2, 5)]);
        assert_eq!(periods("x.xx....x.....x."), [(0, 9), (14, 15)]);
        assert_eq!(periods(".xxx"), [(1, 3)]);
    }
}
