//! Judges a network path by probes of full packets. Unlike small probes, they find heavy loss and
//! MTU black holes.

use crate::runtime::NodeRuntime;
use std::collections::VecDeque;
use std::time::Duration;
use twinsite_controller::PathQuality;

/// Interval between a host's checks of its carrier, route and gateway. A flap of half a second must
/// look shorter than a second.
pub const PATH_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between the probes of a good path.
pub(super) const PATH_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a probe. It allows for two retransmissions of data, but for none of the first packet.
pub const PATH_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of probes that are remembered.
const WINDOW: usize = 8;
/// Number of failures in the window that make a path bad. A loss of 1 % reaches it about once in
/// several days.
const FAILURES_MIN: usize = 4;
/// Number of successes in a row that end a loss.
const SUCCESSES_MIN: usize = 3;
/// Number of interruptions that make a path unsteady, and the number of successes in a row that
/// ends their count.
const INTERRUPTIONS_MIN: usize = 3;
const STEADY_AFTER: usize = 12;
/// Factor by which probes run faster until a failure is judged. A lasting failure keeps the normal
/// pace, because its cause may be a rate limit.
const DOUBT_FACTOR: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeSize {
    /// Only the handshake.
    Small,
    /// One full packet in each direction. It finds an MTU black hole, and nearly as much loss as a
    /// large probe, because most failures are lost handshakes.
    Medium,
    /// Several full packets in each direction.
    Large,
}

/// The outcome of one probe, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeOutcome {
    /// The host did not respond at all.
    Unconnected,
    /// The handshake succeeded, but the response did not arrive in time.
    Connected,
    /// The host responded in time. A refusal counts, because it too travels both ways.
    Complete,
}

impl ProbeOutcome {
    /// Returns the outcome of two simultaneous probes. If they disagree, some packets pass and
    /// others are lost.
    fn combined_with(self, other: Self) -> Self {
        if self == other { self } else { Self::Connected }
    }
}

/// Probes one path until it is dropped, and publishes its quality after each probe.
pub(super) async fn probe_path<M: NodeRuntime, F: Future<Output = ProbeOutcome>>(
    interval: impl Fn() -> Duration,
    send: impl Fn(ProbeSize) -> F,
    publish: impl Fn(PathQuality),
) {
    let mut history = ProbeHistory::default();
    let mut large = ProbeOutcome::Complete;
    loop {
        let began = M::boot_now();

        // A second handshake distinguishes heavy loss from silence and from recovery sooner. It is
        // not sent after a success, or a rate limit could keep a repaired path in doubt.
        let needs_second_handshake = history.is_in_doubt() && large != ProbeOutcome::Complete;
        let outcome = if needs_second_handshake {
            let small;
            (large, small) = tokio::join!(send(ProbeSize::Large), send(ProbeSize::Small));
            large.combined_with(small)
        } else {
            large = send(history.next_size()).await;
            large
        };
        publish(history.record(outcome));

        let is_undecided = history.is_in_doubt() && !history.quality.is_bad();
        let pause = if is_undecided {
            interval() / DOUBT_FACTOR
        } else {
            interval()
        };
        let next = began + pause;
        M::sleep(next.max(M::boot_now()).since(M::boot_now())).await;
    }
}

/// The recent outcomes for one path.
#[derive(Debug, Default)]
struct ProbeHistory {
    recent: VecDeque<ProbeOutcome>,
    quality: PathQuality,
    has_connected: bool,
    /// Whether `recent` has outcomes of a time in which the path was bad.
    was_bad: bool,
    /// Number of successes since the last failure.
    successes: usize,
    /// Number of failures that followed a success, since the path was last steady.
    interruptions: usize,
}

impl ProbeHistory {
    /// Whether a path that once worked is not good now.
    fn is_in_doubt(&self) -> bool {
        self.has_connected && self.quality != PathQuality::Good
    }

    /// Only a path without a recent failure gets the cheaper probes.
    const fn next_size(&self) -> ProbeSize {
        if self.successes >= STEADY_AFTER {
            ProbeSize::Medium
        } else {
            ProbeSize::Large
        }
    }

    /// Adds an outcome, and returns the quality to publish. Two patterns refine the verdict of
    /// [`Self::judge`]. A path that passes only handshakes is an MTU black hole, and one with
    /// repeated brief failures is unsteady.
    fn record(&mut self, outcome: ProbeOutcome) -> PathQuality {
        let had_never_connected = !self.has_connected;
        self.has_connected |= outcome != ProbeOutcome::Unconnected;
        if self.recent.len() == WINDOW {
            self.recent.pop_front();
        }
        self.recent.push_back(outcome);

        let quality = self.judge();
        self.count_interruptions(outcome);

        // Earlier failures must not count against a path that has begun to work. One success after
        // a silence may be luck, and erases nothing.
        self.was_bad |= quality.is_bad();
        let has_recovered = self.was_bad && self.successes >= SUCCESSES_MIN;
        if quality == PathQuality::Good && (has_recovered || had_never_connected) {
            self.recent.clear();
            self.was_bad = false;
        }
        self.quality = quality;

        if self.recent == [ProbeOutcome::Connected; WINDOW] {
            PathQuality::BlackHole
        } else if self.interruptions >= INTERRUPTIONS_MIN && !quality.is_bad() {
            PathQuality::Unsteady
        } else {
            quality
        }
    }

    /// Counts each failure that follows a success. A long run of successes clears the count.
    fn count_interruptions(&mut self, outcome: ProbeOutcome) {
        let is_success = outcome == ProbeOutcome::Complete;
        if !is_success && self.successes > 0 {
            self.interruptions += 1;
        }
        self.successes = if is_success {
            self.successes.saturating_add(1)
        } else {
            0
        };
        if self.successes >= STEADY_AFTER {
            self.interruptions = 0;
        }
    }

    fn judge(&self) -> PathQuality {
        let is_complete = |outcome: &&ProbeOutcome| **outcome == ProbeOutcome::Complete;
        let is_unconnected = |outcome: &ProbeOutcome| *outcome == ProbeOutcome::Unconnected;
        let successes = self.recent.iter().rev().take_while(is_complete).count();
        let failures = self.recent.len() - self.recent.iter().filter(is_complete).count();
        match self.quality {
            PathQuality::Lossy if successes >= SUCCESSES_MIN => PathQuality::Good,
            PathQuality::Lossy if self.recent.iter().all(is_unconnected) => PathQuality::Silent,
            PathQuality::Lossy => PathQuality::Lossy,
            _ if successes > 0 => PathQuality::Good,
            _ if failures < FAILURES_MIN => PathQuality::Unknown,
            _ if !self.has_connected => PathQuality::Unreached,
            _ if self
                .recent
                .iter()
                .skip_while(is_complete)
                .all(is_unconnected) =>
            {
                PathQuality::Silent
            }
            _ => PathQuality::Lossy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use twinsite_consensus::{AsyncRuntime, TokioRuntime};

    /// `+` is complete, `c` connected, and `-` unconnected.
    fn outcome(letter: char) -> ProbeOutcome {
        match letter {
            '+' => ProbeOutcome::Complete,
            'c' => ProbeOutcome::Connected,
            _ => ProbeOutcome::Unconnected,
        }
    }

    /// Returns the first letter of a quality. `n` stands for never reached, and `~` for unsteady.
    fn initial(quality: PathQuality) -> &'static str {
        match quality {
            PathQuality::Unreached => "n",
            PathQuality::Unsteady => "~",
            other => &other.as_str()[..1],
        }
    }

    /// Returns the quality after each outcome.
    fn qualities(outcomes: &str) -> String {
        let mut history = ProbeHistory::default();
        outcomes
            .chars()
            .map(|letter| initial(history.record(outcome(letter))))
            .collect()
    }

    /// Probes a path that loses all additional handshakes, and returns the first letter of each
    /// quality. `large` has the outcomes of the large probes.
    async fn qualities_without_second_handshakes(large: &str) -> String {
        let outcomes = Mutex::new(large.chars().map(outcome));
        let send = |size| {
            let outcome = match size {
                ProbeSize::Medium | ProbeSize::Large => outcomes.lock().next(),
                ProbeSize::Small => Some(ProbeOutcome::Unconnected),
            };
            async move {
                match outcome {
                    Some(outcome) => outcome,
                    None => std::future::pending().await,
                }
            }
        };

        let published = Mutex::new(String::new());
        let publish = |quality| published.lock().push_str(initial(quality));
        let probing = probe_path::<TokioRuntime, _>(|| PATH_PROBE_INTERVAL, send, publish);
        let _never_ends = TokioRuntime::timeout(Duration::from_mins(1), probing).await;
        published.into_inner()
    }

    /// At a loss of 40 %, every fifth large probe succeeds.
    #[tokio::test(start_paused = true)]
    async fn a_lucky_probe_does_not_hide_a_lost_handshake() {
        let beginning = qualities_without_second_handshakes("+-+-+").await;
        assert_eq!(beginning, "guuul");

        let lasting = qualities_without_second_handshakes("+cccc+++-").await;
        assert_eq!(lasting, "guuulllll");
    }

    #[tokio::test(start_paused = true)]
    async fn a_path_recovers_although_a_rate_limit_drops_second_handshakes() {
        let qualities = qualities_without_second_handshakes("+cccc++++").await;
        assert_eq!(qualities, "guuullllg");
    }

    #[test]
    fn one_failure_brings_the_large_probes_back() {
        let mut history = ProbeHistory::default();
        let mut size_after = |outcomes: &str| {
            for letter in outcomes.chars() {
                history.record(outcome(letter));
            }
            history.next_size()
        };

        assert_eq!(size_after("++++++++++++"), ProbeSize::Medium);
        assert_eq!(size_after("c"), ProbeSize::Large);
        assert_eq!(size_after("+++++++++++"), ProbeSize::Large);
        assert_eq!(size_after("+"), ProbeSize::Medium);
    }

    #[test]
    fn a_path_that_never_worked_is_unreached() {
        assert_eq!(qualities("----------+-"), "uuunnnnnnngu");
    }

    #[test]
    fn silence_is_not_loss_and_ends_with_one_success() {
        assert_eq!(qualities("++------+++-+"), "gguuusssgggug");
    }

    #[test]
    fn one_success_does_not_erase_a_silence() {
        assert_eq!(qualities("++------+-+"), "gguuusssgll");
    }

    #[test]
    fn a_black_hole_is_loss_from_the_start() {
        assert_eq!(qualities("ccccccccc"), "uuullllbb");
    }

    #[test]
    fn loss_lasts_through_single_successes() {
        assert_eq!(qualities("+-+c--+-++-+++-"), "guguullllllll~~");
    }

    #[test]
    fn loss_becomes_silence_after_a_whole_window() {
        assert_eq!(qualities("cccc--------"), "uuulllllllls");
    }

    #[test]
    fn a_few_successes_do_not_make_an_unsteady_path_good() {
        assert_eq!(
            qualities("+-+++-+++-++++++++++++"),
            "guggguggg~~~~~~~~~~~~g"
        );
    }

    #[test]
    fn occasional_failures_are_no_loss() {
        assert!(!qualities(&"++-++c++".repeat(20)).contains(['l', 's']));
    }
}
