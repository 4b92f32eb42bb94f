//! Measures how much of its timings a node needs: the delays of its renewals, and its round trips
//! to the voters.

use super::week::Week;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::report::{LinkView, RoundTrip};
use twinsite_model::{BootTime, NodeId};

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
    week: Week,
    links: BTreeMap<NodeId, LinkSamples>,
    /// This node, and the time of a commit to its log.
    write_time: Option<(NodeId, Duration)>,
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

/// Returns the metric of the same delays.
pub(crate) fn renewal_delay_metric() -> metrics::Histogram {
    metrics::histogram!("twinsite_renewal_delay_seconds")
}

impl Margins {
    /// Records the time from when a renewal was due until the lease was extended.
    pub(crate) fn record_renewal(&self, delay: Duration) {
        renewal_delay_metric().record(delay);
        self.week().record_renewal(delay);
    }

    /// Locks the record of the last week. The renewals need that lock too, so hold it briefly.
    pub fn week(&self) -> MappedMutexGuard<'_, Week> {
        MutexGuard::map(self.0.lock(), |samples| &mut samples.week)
    }

    pub(crate) fn record_round_trip(&self, now: BootTime, voter: NodeId, time: Duration) {
        let mut samples = self.0.lock();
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

        if let Some(recent) = link.recent() {
            samples.week.record_round_trip(voter, recent);
        }
    }

    /// Sets the time of a commit to this node's log. A voter's own acknowledgement takes that long,
    /// so reports have it as the round trip to `me`.
    pub(crate) fn set_write_time(&self, me: NodeId, time: Duration) {
        self.0.lock().write_time = Some((me, time));
    }

    /// Returns the time of a commit to this node's log; `None` until it is measured.
    pub fn write_time(&self) -> Option<Duration> {
        self.0.lock().write_time.map(|(_, time)| time)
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
        let own = samples
            .write_time
            .map(|(me, time)| (me, RoundTrip::Takes(time)));
        confirmed.chain(own).collect()
    }

    /// Forgets the round trips to nodes that no longer vote.
    pub(crate) fn retain_voters(&self, is_voter: impl Fn(NodeId) -> bool) {
        let mut samples = self.0.lock();
        samples.links.retain(|node, _| is_voter(*node));
        samples.week.retain_voters(is_voter);
    }

    /// Returns the most distant voter, and the median round trip to it.
    pub fn farthest_voter(&self) -> Option<(NodeId, Duration)> {
        let samples = self.0.lock();
        let links = samples.links.iter();
        let medians = links.filter_map(|(voter, link)| Some((*voter, link.median(PINGS)?)));
        medians.max_by_key(|(_, median)| *median)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detour_counts_and_two_slow_pings_do_not() {
        let ms = Duration::from_millis;
        for (slow_pings, worst) in [(2, ms(4)), (3, ms(80))] {
            let margins = Margins::default();
            for ping in 0..100 {
                let time = ms(if ping < slow_pings { 80 } else { 4 });
                margins.record_round_trip(BootTime::default(), NodeId(1), time);
            }

            assert_eq!(margins.week().worst_round_trip(), Some((NodeId(1), worst)));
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
            let now = BootTime::default();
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
        assert_eq!(margins.farthest_voter(), Some((NodeId(2), ms(12))));

        margins.retain_voters(|node| node == NodeId(1));
        assert_eq!(margins.farthest_voter(), Some((NodeId(1), ms(1))));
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
