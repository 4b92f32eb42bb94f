//! Measures how much of its timings a node needs: the delays of its renewals, and its round trips
//! to the voters.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::{BootTime, NodeId};

/// Upper ends of the histogram's buckets, in milliseconds. They include the limits of each profile.
/// The last one is open.
const BUCKETS_MS: [u32; 18] = [
    5,
    10,
    25,
    50,
    75,
    125,
    175,
    255,
    350,
    500,
    725,
    1_000,
    1_300,
    2_000,
    2_700,
    5_000,
    10_000,
    u32::MAX,
];
const DAY: Duration = Duration::from_hours(24);
/// Number of whole days that the histogram covers, besides the present one.
const DAYS: usize = 7;
/// Number of pings for the median round trip to a voter.
const PINGS: usize = 15;

/// The measurements of this process. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Margins(Arc<Mutex<Samples>>);

#[derive(Debug, Default)]
struct Samples {
    /// The start and the histogram of each day, the oldest first.
    days: VecDeque<(BootTime, [u64; BUCKETS_MS.len()])>,
    /// Time of the last renewal.
    renewed_at: BootTime,
    /// The last round trips to each voter.
    round_trips: BTreeMap<NodeId, VecDeque<Duration>>,
}

/// A summary of the measurements.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeasuredMargins {
    /// Time from the first to the last renewal in `renewal_delays`.
    pub period: Duration,
    /// The upper end of each bucket that is not empty, in milliseconds, and the number of renewals
    /// with such a delay.
    pub renewal_delays: Vec<(u32, u64)>,
    /// The most distant voter, and the median round trip to it.
    pub farthest_voter: Option<(NodeId, Duration)>,
}

/// Returns the metric of the same delays.
pub(crate) fn renewal_delay_metric() -> metrics::Histogram {
    metrics::histogram!("twinsite_renewal_delay_seconds")
}

impl Margins {
    /// Records the time from when a renewal was due until the lease was extended.
    pub(crate) fn record_renewal(&self, now: BootTime, delay: Duration) {
        renewal_delay_metric().record(delay);
        let mut samples = self.0.lock();
        samples.renewed_at = now;
        samples.forget_old_days(now);
        if samples
            .days
            .back()
            .is_none_or(|(began, _)| now.since(*began) >= DAY)
        {
            samples.days.push_back((now, [0; BUCKETS_MS.len()]));
        }

        let bucket = BUCKETS_MS.partition_point(|ms| Duration::from_millis((*ms).into()) < delay);
        if let Some((_, counts)) = samples.days.back_mut() {
            counts[bucket.min(BUCKETS_MS.len() - 1)] += 1;
        }
    }

    pub(crate) fn record_round_trip(&self, voter: NodeId, time: Duration) {
        let mut samples = self.0.lock();
        let last = samples.round_trips.entry(voter).or_default();
        last.truncate(PINGS - 1);
        last.push_front(time);
    }

    /// Forgets the round trips to nodes that no longer vote.
    pub(crate) fn retain_voters(&self, is_voter: impl Fn(NodeId) -> bool) {
        self.0.lock().round_trips.retain(|node, _| is_voter(*node));
    }

    /// Returns the summary of the last week.
    pub fn measured(&self, now: BootTime) -> MeasuredMargins {
        let mut samples = self.0.lock();
        samples.forget_old_days(now);
        let count = |bucket: usize| samples.days.iter().map(|(_, counts)| counts[bucket]).sum();
        let buckets = BUCKETS_MS
            .into_iter()
            .enumerate()
            .map(|(bucket, ms)| (ms, count(bucket)));
        let medians = samples.round_trips.iter().map(|(voter, last)| {
            let mut sorted = Vec::from(last.clone());
            sorted.sort_unstable();
            (*voter, sorted[(sorted.len() - 1) / 2])
        });

        MeasuredMargins {
            period: samples
                .days
                .front()
                .map(|(began, _)| samples.renewed_at.since(*began))
                .unwrap_or_default(),
            renewal_delays: buckets.filter(|(_, count)| *count > 0).collect(),
            farthest_voter: medians.max_by_key(|(_, median)| *median),
        }
    }
}

impl Samples {
    fn forget_old_days(&mut self, now: BootTime) {
        self.days
            .retain(|(began, _)| now.since(*began) < DAY * (DAYS as u32 + 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_renewal_counts_for_a_week() {
        let margins = Margins::default();
        let ms = Duration::from_millis;
        let day = |day| BootTime(DAY * day);
        margins.record_renewal(day(0), ms(351));
        for number in 1..=7 {
            margins.record_renewal(day(number), ms(10));
        }

        let measured = margins.measured(day(7));
        assert_eq!(
            (measured.period, measured.renewal_delays),
            (7 * DAY, vec![(10, 7), (500, 1)])
        );
        assert_eq!(margins.measured(day(8)).renewal_delays, [(10, 7)]);
        assert_eq!(margins.measured(day(20)), MeasuredMargins::default());
    }

    #[test]
    fn a_few_slow_pings_do_not_count_as_distance() {
        let margins = Margins::default();
        let ms = Duration::from_millis;
        for ping in 0..100 {
            margins.record_round_trip(NodeId(1), ms(if ping % 3 == 0 { 400 } else { 1 }));
            margins.record_round_trip(NodeId(2), ms(if ping < 90 { 200 } else { 12 }));
        }
        assert_eq!(
            margins.measured(BootTime::default()).farthest_voter,
            Some((NodeId(2), ms(12)))
        );

        margins.retain_voters(|node| node == NodeId(1));
        assert_eq!(
            margins.measured(BootTime::default()).farthest_voter,
            Some((NodeId(1), ms(1)))
        );
    }
}
