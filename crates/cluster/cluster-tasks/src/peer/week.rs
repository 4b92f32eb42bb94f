//! A node's worst delays in the last week of its running time.
//!
//! The record counts running time and not dates. So it outlasts a restart, and a wrong clock cannot
//! age it.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use twinsite_model::{NodeId, Profile, Timing};

/// Upper ends of the histogram's buckets, in milliseconds. They include the limits of each profile.
const BUCKETS_MS: [u32; 17] = [
    5, 10, 25, 50, 75, 125, 175, 255, 350, 500, 725, 1_000, 1_300, 2_000, 2_700, 5_000, 10_000,
];
const DAY: Duration = Duration::from_hours(24);
/// Number of whole days that the record covers, besides the present one.
const DAYS: usize = 7;
/// The share of the tolerated delay from which a delay is a close call.
const CLOSE_SHARE: f64 = 0.8;

/// The record. A node stores it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Week {
    /// The oldest first.
    days: VecDeque<Day>,
    close_call: Option<CloseCall>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Day {
    observed: Duration,
    /// The part of `observed` in which the node owned an address.
    as_owner: Duration,
    /// The number of renewals, by the upper end of their bucket.
    renewal_delays: BTreeMap<u32, u64>,
    /// The longest lasting round trip to each voter.
    round_trips: BTreeMap<NodeId, Duration>,
    longest_stall: Duration,
}

/// A delay that cost an owner its lease, or nearly did, and that a slower profile tolerates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseCall {
    pub delay: Duration,
    /// The profile at that time.
    pub profile: Profile,
    /// The fastest profile for which the delay is no close call, or else the slowest.
    pub remedy: Profile,
    /// The running time since the last close call.
    age: Duration,
}

impl CloseCall {
    fn of(delay: Duration, profile: Profile) -> Option<Self> {
        let tolerated = |profile| Timing::of(profile).renewal_delay_max();
        let is_close = |profile| delay > tolerated(profile).mul_f64(CLOSE_SHARE);
        let remedy = Profile::ALL.into_iter().find(|it| !is_close(*it));
        let remedy = remedy.unwrap_or(Profile::Wan);

        let has_remedy = remedy != profile && delay <= tolerated(remedy);
        (is_close(profile) && has_remedy).then_some(Self {
            delay,
            profile,
            remedy,
            age: Duration::ZERO,
        })
    }
}

impl Week {
    /// Adds running time.
    pub fn advance(&mut self, time: Duration, is_owner: bool) {
        let today = self.today();
        today.observed += time;
        if is_owner {
            today.as_owner += time;
        }
        if today.observed >= DAY {
            self.days.push_back(Day::default());
        }
        if self.days.len() > DAYS + 1 {
            self.days.pop_front();
        }

        if let Some(call) = &mut self.close_call {
            call.age += time;
        }
        self.close_call.take_if(|call| call.age >= DAY);
    }

    pub(super) fn record_renewal(&mut self, delay: Duration) {
        let fits = |ms: &u32| delay <= Duration::from_millis((*ms).into());
        let bucket = BUCKETS_MS.into_iter().find(fits).unwrap_or(u32::MAX);
        *self.today().renewal_delays.entry(bucket).or_default() += 1;
    }

    pub(super) fn record_round_trip(&mut self, voter: NodeId, time: Duration) {
        let worst = self.today().round_trips.entry(voter).or_default();
        *worst = time.max(*worst);
    }

    /// Records a time in which the process did not run.
    pub fn record_stall(&mut self, length: Duration) {
        let today = self.today();
        today.longest_stall = length.max(today.longest_stall);
    }

    /// Remembers a delay of an owner if it is a close call. Repeated calls keep the longest delay.
    pub fn note_owner_delay(&mut self, delay: Duration, profile: Profile) {
        let Some(call) = CloseCall::of(delay, profile) else {
            return;
        };

        let longer = self.close_call(profile).filter(|it| it.delay > delay);
        self.close_call = Some(CloseCall {
            age: Duration::ZERO,
            ..longer.unwrap_or(call)
        });
    }

    /// Returns the close call of the last day, unless it happened under another profile.
    pub fn close_call(&self, profile: Profile) -> Option<CloseCall> {
        self.close_call.filter(|call| call.profile == profile)
    }

    pub(super) fn retain_voters(&mut self, is_voter: impl Fn(NodeId) -> bool) {
        for day in &mut self.days {
            day.round_trips.retain(|node, _| is_voter(*node));
        }
    }

    /// The running time that the record covers.
    pub fn observed(&self) -> Duration {
        self.days.iter().map(|day| day.observed).sum()
    }

    /// The part of that time in which the node owned an address.
    pub fn time_as_owner(&self) -> Duration {
        self.days.iter().map(|day| day.as_owner).sum()
    }

    /// Returns the number of renewals, by the longest delay of their bucket in milliseconds.
    pub fn renewal_delays(&self) -> BTreeMap<u32, u64> {
        let mut all = BTreeMap::new();
        for (bucket, count) in self.days.iter().flat_map(|day| &day.renewal_delays) {
            *all.entry(*bucket).or_default() += count;
        }
        all
    }

    /// Returns the longest round trip that lasted for several pings, with its voter.
    pub fn worst_round_trip(&self) -> Option<(NodeId, Duration)> {
        let all = self.days.iter().flat_map(|day| day.round_trips.clone());
        all.max_by_key(|(_, time)| *time)
    }

    pub fn longest_stall(&self) -> Duration {
        let stalls = self.days.iter().map(|day| day.longest_stall);
        stalls.max().unwrap_or_default()
    }

    /// Whether the worst values are those of another record. The counts and the times may differ.
    pub fn has_worst_of(&self, other: &Self) -> bool {
        let worst = |week: &Self| {
            (
                week.renewal_delays().into_keys().next_back(),
                week.worst_round_trip(),
                week.longest_stall(),
                week.close_call.map(|call| (call.delay, call.profile)),
            )
        };
        worst(self) == worst(other)
    }

    fn today(&mut self) -> &mut Day {
        if self.days.is_empty() {
            self.days.push_back(Day::default());
        }
        let newest = self.days.len() - 1;
        &mut self.days[newest]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Profile::{Lan, Region, Wan};

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn the_worst_values_count_for_a_week() {
        let mut week = Week::default();
        week.record_renewal(ms(351));
        week.record_stall(ms(4_000));
        week.record_round_trip(NodeId(1), ms(80));
        for day in 1..=7 {
            week.advance(DAY, day <= 2);
            week.record_renewal(ms(10));
        }

        assert_eq!((week.observed(), week.time_as_owner()), (7 * DAY, 2 * DAY));
        assert_eq!(week.renewal_delays(), [(10, 7), (500, 1)].into());
        assert_eq!(week.longest_stall(), ms(4_000));
        assert_eq!(week.worst_round_trip(), Some((NodeId(1), ms(80))));

        week.advance(DAY, false);
        assert_eq!(week.observed(), 7 * DAY);
        assert_eq!(week.renewal_delays(), [(10, 7)].into());
        assert_eq!(
            (week.longest_stall(), week.worst_round_trip()),
            (ms(0), None)
        );
    }

    #[test]
    fn a_close_call_needs_a_slower_profile_that_tolerates_it() {
        for (profile, delay, remedy) in [
            (Region, 580, None),
            (Region, 581, Some(Wan)),
            (Region, 2_700, Some(Wan)),
            (Region, 2_701, None),
            (Lan, 300, Some(Region)),
            (Lan, 600, Some(Wan)),
            (Wan, 1_000, None),
            (Wan, 2_600, None),
        ] {
            let call = CloseCall::of(ms(delay), profile);
            assert_eq!(call.map(|it| it.remedy), remedy, "{profile}, {delay} ms");
        }
    }

    #[test]
    fn a_close_call_ends_after_a_quiet_day_or_with_its_profile() {
        let mut week = Week::default();
        week.note_owner_delay(ms(1_500), Region);
        week.advance(DAY / 2, true);
        week.note_owner_delay(ms(600), Region);
        week.advance(DAY / 2, true);

        assert_eq!(week.close_call(Region).unwrap().delay, ms(1_500));
        assert_eq!(week.close_call(Wan), None);
        week.advance(DAY / 2, true);
        assert_eq!(week.close_call(Region), None);
    }
}
