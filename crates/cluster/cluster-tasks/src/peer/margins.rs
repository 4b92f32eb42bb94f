//! Measures how much of its timings a node needs: the delays of its renewals, and its round trips
//! to the voters.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::report::{LinkView, RoundTrip};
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
/// Number of pings for the recent round trip, which follows a change within seconds.
const RECENT_PINGS: usize = 5;
/// Number of unanswered pings in a row after which a voter counts as unreachable.
const UNANSWERED_PINGS: usize = 3;
/// Number of interruptions that make a link unsteady. A cut or a restart is only one.
const INTERRUPTIONS_MIN: usize = 3;
/// Number of answered pings in a row that end the count of interruptions.
const STEADY_AFTER: usize = 8;

/// The measurements of this process. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Margins(Arc<Mutex<Samples>>);

#[derive(Debug, Default)]
struct Samples {
    /// The start and the histogram of each day, the oldest first.
    days: VecDeque<(BootTime, [u64; BUCKETS_MS.len()])>,
    /// Time of the last renewal.
    renewed_at: BootTime,
    links: BTreeMap<NodeId, LinkSamples>,
    /// This node, and the time of a commit to its log.
    write_time: Option<(NodeId, RoundTrip)>,
    /// The voters to which only small packets pass.
    behind_black_hole: BTreeSet<NodeId>,
}

/// The results of the pings to one voter.
#[derive(Debug, Default)]
struct LinkSamples {
    /// The last round trips, the newest first.
    round_trips: VecDeque<Duration>,
    /// Number of pings since the last response.
    unanswered: usize,
    /// Number of responses since the last unanswered ping.
    answered: usize,
    /// Number of the voter's own pings since the last response.
    calls: usize,
    /// Number of unanswered pings since the voter's own last ping.
    unanswered_since_call: usize,
    /// Number of responses since the voter's own last ping; `None` before its first.
    answered_since_call: Option<usize>,
    /// Number of unanswered pings that followed a response, since the link was last steady.
    interruptions: usize,
    /// Time at which the last answered ping was sent.
    answered_ping_at: Option<BootTime>,
    /// The start and the longest recent round trip of each day, the oldest first.
    days: Vec<(BootTime, Duration)>,
}

impl LinkSamples {
    /// Whether the voter keeps calling, while it answers no ping. One that has just started is
    /// answering before it has called several times. A lossy link can look the same for a while, but
    /// is interrupted repeatedly.
    const fn is_closed(&self) -> bool {
        let keeps_calling =
            self.calls >= UNANSWERED_PINGS && self.unanswered_since_call < UNANSWERED_PINGS;
        keeps_calling && self.unanswered >= UNANSWERED_PINGS && self.interruptions <= 1
    }

    /// Returns the median of the newest round trips, of `count` at most.
    fn median(&self, count: usize) -> Option<Duration> {
        let mut sorted: Vec<_> = self.round_trips.iter().copied().take(count).collect();
        sorted.sort_unstable();
        Some(sorted[sorted.len().checked_sub(1)? / 2])
    }

    /// Returns the recent round trip, once there are enough pings to outweigh a slow one.
    fn recent(&self) -> Option<Duration> {
        if self.round_trips.len() < RECENT_PINGS {
            return None;
        }
        self.median(RECENT_PINGS)
    }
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
    /// The week's longest round trip that lasted for several pings, with its voter.
    pub worst_round_trip: Option<(NodeId, Duration)>,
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

    pub(crate) fn record_round_trip(&self, now: BootTime, voter: NodeId, time: Duration) {
        let mut samples = self.0.lock();
        samples.forget_old_days(now);
        let link = samples.links.entry(voter).or_default();
        link.unanswered = 0;
        link.calls = 0;
        link.answered_since_call = link.answered_since_call.map(|count| count + 1);
        link.answered = link.answered.saturating_add(1);
        if link.answered >= STEADY_AFTER {
            link.interruptions = 0;
        }
        link.answered_ping_at = Some(now - time);
        link.round_trips.truncate(PINGS - 1);
        link.round_trips.push_front(time);

        let Some(recent) = link.recent() else { return };
        match link.days.last_mut() {
            Some((began, worst)) if now.since(*began) < DAY => *worst = recent.max(*worst),
            _ => link.days.push((now, recent)),
        }
    }

    /// Sets the time of a commit to this node's log. A voter's own acknowledgement takes that long,
    /// so reports have it as the round trip to `me`.
    pub(crate) fn set_write_time(&self, me: NodeId, time: Duration) {
        self.0.lock().write_time = Some((me, RoundTrip::Takes(time)));
    }

    pub(crate) fn record_unanswered(&self, voter: NodeId) {
        let mut samples = self.0.lock();
        let link = samples.links.entry(voter).or_default();
        link.interruptions += usize::from(link.answered > 0);
        link.answered = 0;
        link.unanswered += 1;
        link.unanswered_since_call += 1;
    }

    /// Records a ping from another node.
    pub fn record_call(&self, node: NodeId) {
        if let Some(link) = self.0.lock().links.get_mut(&node) {
            link.calls += 1;
            link.unanswered_since_call = 0;
            link.answered_since_call = Some(0);
        }
    }

    /// Sets the voters to which only small packets pass.
    pub fn set_black_holes(&self, voters: BTreeSet<NodeId>) {
        self.0.lock().behind_black_hole = voters;
    }

    /// Returns this node's view of its link to each voter, apart from the round trip.
    pub(crate) fn reported_links(&self, now: BootTime) -> BTreeMap<NodeId, LinkView> {
        let samples = self.0.lock();
        let views = samples.links.iter().map(|(voter, link)| {
            let view = LinkView {
                answered_age: link.answered_ping_at.map(|at| now.since(at)),
                is_unsteady: link.interruptions >= INTERRUPTIONS_MIN,
                loses_large_packets: samples.behind_black_hole.contains(voter),
                is_closed: link.is_closed(),
                // Both ends ping at the same interval.
                lacks_calls: link.answered_since_call > Some(1),
            };
            (*voter, view)
        });
        views.collect()
    }

    /// Returns an estimate of the round trip to each voter that has ever responded.
    pub(crate) fn estimated_round_trips(&self) -> Vec<(NodeId, Duration)> {
        let samples = self.0.lock();
        let links = samples.links.iter();
        links
            .filter_map(|(voter, link)| Some((*voter, link.median(RECENT_PINGS)?)))
            .collect()
    }

    /// Returns the round trips that several pings confirm, and this node's time for a write.
    pub(crate) fn reported_round_trips(&self) -> BTreeMap<NodeId, RoundTrip> {
        let samples = self.0.lock();
        let confirmed = samples.links.iter().filter_map(|(voter, link)| {
            if link.unanswered >= UNANSWERED_PINGS {
                return Some((*voter, RoundTrip::Unanswered));
            }
            Some((*voter, RoundTrip::Takes(link.recent()?)))
        });
        confirmed.chain(samples.write_time).collect()
    }

    /// Forgets the round trips to nodes that no longer vote.
    pub(crate) fn retain_voters(&self, is_voter: impl Fn(NodeId) -> bool) {
        self.0.lock().links.retain(|node, _| is_voter(*node));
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
        let links = samples.links.iter();
        let medians = links
            .clone()
            .filter_map(|(voter, link)| Some((*voter, link.median(PINGS)?)));
        let daily_worst =
            links.flat_map(|(voter, link)| link.days.iter().map(move |(_, time)| (*voter, *time)));

        MeasuredMargins {
            period: samples
                .days
                .front()
                .map(|(began, _)| samples.renewed_at.since(*began))
                .unwrap_or_default(),
            renewal_delays: buckets.filter(|(_, count)| *count > 0).collect(),
            farthest_voter: medians.max_by_key(|(_, median)| *median),
            worst_round_trip: daily_worst.max_by_key(|(_, time)| *time),
        }
    }
}

impl Samples {
    fn forget_old_days(&mut self, now: BootTime) {
        let is_kept = |began: BootTime| now.since(began) < DAY * (DAYS as u32 + 1);
        self.days.retain(|(began, _)| is_kept(*began));
        for link in self.links.values_mut() {
            link.days.retain(|(began, _)| is_kept(*began));
        }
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
    fn a_detour_counts_for_a_week_and_two_slow_pings_never() {
        let ms = Duration::from_millis;
        for (slow_pings, worst) in [(2, ms(4)), (3, ms(80))] {
            let margins = Margins::default();
            for ping in 0..100 {
                let time = ms(if ping < slow_pings { 80 } else { 4 });
                margins.record_round_trip(BootTime::default(), NodeId(1), time);
            }

            let on_day = |day: u32| margins.measured(BootTime(DAY * day)).worst_round_trip;
            assert_eq!(on_day(7), Some((NodeId(1), worst)));
            assert_eq!(on_day(8), None);
        }
    }

    #[test]
    fn one_slow_or_lost_ping_is_not_reported() {
        let margins = Margins::default();
        let ms = Duration::from_millis;
        for time in [4, 4, 4, 4, 900] {
            margins.record_round_trip(BootTime::default(), NodeId(1), ms(time));
        }
        for _ in 0..UNANSWERED_PINGS {
            assert_eq!(
                margins.reported_round_trips()[&NodeId(1)],
                RoundTrip::Takes(ms(4))
            );
            margins.record_unanswered(NodeId(1));
        }
        assert_eq!(
            margins.reported_round_trips()[&NodeId(1)],
            RoundTrip::Unanswered
        );
    }

    #[test]
    fn repeated_losses_make_a_link_unsteady_and_one_cut_does_not() {
        let is_unsteady_after = |pings: &str| {
            let margins = Margins::default();
            let now = BootTime(DAY);
            for ping in pings.chars() {
                match ping {
                    '+' => margins.record_round_trip(now, NodeId(1), Duration::ZERO),
                    _ => margins.record_unanswered(NodeId(1)),
                }
            }
            margins.reported_links(now)[&NodeId(1)].is_unsteady
        };
        assert!(is_unsteady_after("+-++-+--+++"));
        assert!(!is_unsteady_after("+-++-+--++++++++"));
        assert!(!is_unsteady_after("+----------+"));
    }

    #[test]
    fn a_few_slow_pings_do_not_count_as_distance() {
        let margins = Margins::default();
        let ms = Duration::from_millis;
        for ping in 0..100 {
            margins.record_round_trip(
                BootTime::default(),
                NodeId(1),
                ms(if ping % 3 == 0 { 400 } else { 1 }),
            );
            margins.record_round_trip(
                BootTime::default(),
                NodeId(2),
                ms(if ping < 90 { 200 } else { 12 }),
            );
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

    #[test]
    fn a_link_is_closed_only_while_a_silent_voter_keeps_calling() {
        let (margins, voter, now) = (Margins::default(), NodeId(2), BootTime::default());
        let is_closed = || margins.reported_links(now)[&voter].is_closed;
        let miss_pings = || (0..UNANSWERED_PINGS).for_each(|_| margins.record_unanswered(voter));

        miss_pings();
        margins.record_call(voter);
        assert!(!is_closed(), "the voter has just started");
        (1..UNANSWERED_PINGS).for_each(|_| margins.record_call(voter));
        assert!(is_closed());

        miss_pings();
        assert!(!is_closed(), "the voter has died");
        margins.record_call(voter);
        margins.record_round_trip(now, voter, Duration::ZERO);
        assert!(!is_closed());
    }
}
