//! Determines from continuous probes which hosts answer for an address.
//!
//! Each host gets a sequence of probes, regardless of the owner. A probe is a packet to the address
//! in a frame for that host alone. Two times are known per probe: just before it was sent, and just
//! after its reply was read. They prove when two hosts answered *simultaneously*, without
//! assumptions about the speed of the network, the hosts or this process:
//!
//! 1. A probe sent at `s` whose reply is read at `r` proves that the host was unblocked at some
//!    time from `s` to `r`. It does not prove that for any particular time.
//! 2. A host that answered two consecutive probes was unblocked between them, if they are at most
//!    [`CONTINUOUS`] apart. Blocking and unblocking it *with another host unblocked in between*
//!    takes two moves of the address. Each move needs quorum commits, and these do not fit into
//!    that time.
//! 3. A series of replies therefore proves that the host was unblocked from the reading of the
//!    first reply to the sending of the last answered probe.
//! 4. Two hosts were unblocked simultaneously for as long as two such periods overlap. They also
//!    were at some instant if one host's probe was sent and answered within such a period of the
//!    other.
//!
//! In a correct handover, the last answered probe to the old host was sent before that host was
//! blocked. The first reply of the new host was read after that host was unblocked. The periods
//! therefore never overlap, regardless of delays. A reported overlap is proven. At each end it
//! underestimates the real one by at most one probe interval plus one reply time.
//!
//! A period in which *no* host answered cannot be proven this way, because a probe or its reply may
//! have been lost. It is counted as observed.
//!
//! A blocked host must not send frames with the address either. A captured frame left its host at
//! an unknown earlier time. It counts as a violation only if the host had answered no probe for
//! longer than any delay here, and did not answer the next ones.

use super::Evidence;
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};
use twinsite_model::NodeName;

/// A host that answered two consecutive probes was unblocked throughout if each reply came at most
/// this long after the other probe was sent.
pub const CONTINUOUS: Duration = Duration::from_millis(25);
/// The length counted for an overlap of unknown length, so that it never shows as zero.
const OVERLAP_MIN: Duration = Duration::from_millis(1);
/// Minimum allowance for the capture delay of a frame.
const FRAME_LATE: Duration = Duration::from_millis(20);
/// Frames of one kind that are closer together than this form one burst.
const TOGETHER: Duration = Duration::from_millis(5);
/// A shorter interruption is treated as a lost probe and is not shown.
const BLINK: Duration = Duration::from_millis(5);
/// Maximum number of spans kept per host.
const SPANS_MAX: usize = 100_000;
const EVIDENCE_MAX: usize = 8;

/// One probe to one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// The time just before the probe was sent.
    pub sent: Instant,
    /// The time just after the reply arrived; `None` without a reply.
    pub answered: Option<Instant>,
}

/// The kinds of frame in which a host can claim an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Frame {
    /// An ARP request, including a gratuitous one.
    ArpRequest,
    ArpReply,
    /// A neighbour advertisement (IPv6), solicited or not.
    Advertisement,
    /// Any packet.
    Packet,
}

impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ArpRequest => "an ARP request",
            Self::ArpReply => "an ARP reply",
            Self::Advertisement => "a neighbour advertisement",
            Self::Packet => "a packet",
        })
    }
}

/// Consecutive probes that were all answered or all unanswered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    /// Send times of the first and the last probe.
    sent: (Instant, Instant),
    replies: Option<ReplyTimes>,
}

/// The reply times of a span of answered probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ReplyTimes {
    first: Instant,
    last: Instant,
    /// Send and reply time of the probe with the shortest round trip. It bounds most tightly when
    /// the host was unblocked.
    tightest: (Instant, Instant),
}

impl Span {
    /// Returns the period in which the host was provably unblocked.
    fn proven(&self) -> Option<(Instant, Instant)> {
        let from = self.replies?.first;
        (from < self.sent.1).then_some((from, self.sent.1))
    }
}

/// A burst of frames that were captured close together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Frames {
    first: Instant,
    last: Instant,
}

#[derive(Debug, Clone)]
pub struct HostProbeLog {
    host: NodeName,
    spans: Vec<Span>,
    frames: BTreeMap<Frame, Vec<Frames>>,
    probes: u64,
    answers: u64,
    overflow: bool,
}

impl HostProbeLog {
    /// Returns an empty record for a host.
    pub fn new(host: NodeName) -> Self {
        let frames = BTreeMap::new();
        Self {
            host,
            spans: Vec::new(),
            frames,
            probes: 0,
            answers: 0,
            overflow: false,
        }
    }

    /// Records the result of a probe. Call it in the order in which the probes were sent.
    pub fn probe(&mut self, probe: Probe) {
        self.probes += 1;
        self.answers += u64::from(probe.answered.is_some());

        match (self.spans.last_mut(), probe.answered) {
            (
                Some(Span {
                    sent,
                    replies: None,
                }),
                None,
            ) => sent.1 = probe.sent,
            (
                Some(Span {
                    sent,
                    replies: Some(replies),
                }),
                Some(answered),
            ) if answered.duration_since(sent.1) <= CONTINUOUS
                && replies.last.duration_since(probe.sent) <= CONTINUOUS =>
            {
                sent.1 = probe.sent;
                replies.first = replies.first.min(answered);
                replies.last = replies.last.max(answered);
                let (from, to) = replies.tightest;
                if answered.duration_since(probe.sent) < to.duration_since(from) {
                    replies.tightest = (probe.sent, answered);
                }
            }
            (_, answered) => {
                let replies = answered.map(|answered| ReplyTimes {
                    first: answered,
                    last: answered,
                    tightest: (probe.sent, answered),
                });
                if self.spans.len() < SPANS_MAX {
                    self.spans.push(Span {
                        sent: (probe.sent, probe.sent),
                        replies,
                    });
                } else {
                    self.overflow = true;
                }
            }
        }
    }

    /// Records a frame that this host sent with the address. Call it in the order of capture.
    pub fn frame(&mut self, frame: Frame, seen: Instant) {
        let frames = self.frames.entry(frame).or_default();
        let fits = frames.len() < SPANS_MAX;
        match frames.last_mut() {
            Some(together) if seen.duration_since(together.last) <= TOGETHER => {
                together.last = seen;
            }
            _ if fits => frames.push(Frames {
                first: seen,
                last: seen,
            }),
            _ => self.overflow = true,
        }
    }

    /// Returns the periods without replies: from the first unanswered probe to the next answered
    /// one, if there is one.
    fn silent_periods(&self) -> impl Iterator<Item = (Instant, Instant)> {
        let next = self.spans.iter().skip(1).map(Some).chain([None]);
        let dark = self
            .spans
            .iter()
            .zip(next)
            .filter(|(span, _)| span.replies.is_none());
        dark.map(|(span, next)| (span.sent.0, next.map_or(span.sent.1, |next| next.sent.0)))
    }

    /// Returns the periods with replies, for display. Merges periods that only a lost probe
    /// separates.
    fn periods(&self) -> Vec<Period> {
        let mut periods: Vec<Period> = Vec::new();
        let mut dark = Duration::MAX;
        for span in &self.spans {
            match (span.replies, periods.last_mut()) {
                (None, _) => dark = span.sent.1.duration_since(span.sent.0),
                (Some(replies), Some(period)) if dark <= BLINK => period.to = replies.last,
                (Some(replies), _) => periods.push(Period {
                    from: replies.first,
                    to: replies.last,
                }),
            }
            if span.replies.is_some() {
                dark = Duration::ZERO;
            }
        }
        periods
    }
}

/// The probe results of all hosts.
#[derive(Debug, Clone)]
pub struct ProbeRecording {
    pub hosts: Vec<HostProbeLog>,
    /// Number of probe rounds.
    pub rounds: u64,
    /// Times of the first and the last round; `None` if there was none.
    pub between: Option<(Instant, Instant)>,
    /// The longest time from one round to the next.
    pub apart: Duration,
}

/// A period of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    /// Start of the period.
    pub from: Instant,
    /// End of the period.
    pub to: Instant,
}

impl Period {
    /// Returns the period's length.
    pub fn lasts(&self) -> Duration {
        self.to.saturating_duration_since(self.from)
    }
}

/// The longest and the total duration of a condition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DurationSummary {
    /// The longest continuous duration.
    pub longest: Duration,
    pub total: Duration,
}

/// The periods in which a host answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAnswers {
    pub host: NodeName,
    /// Number of probes sent to the host.
    pub probes: u64,
    /// Number of replies from the host.
    pub answers: u64,
    /// Periods of consecutive replies.
    pub periods: Vec<Period>,
}

/// The analysis of the probes: which hosts answered, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostProbeAnalysis {
    pub hosts: Vec<HostAnswers>,
    /// A lower bound on the time in which two hosts answered simultaneously.
    pub two_hosts: DurationSummary,
    /// The observed time in which no host answered.
    pub nobody: DurationSummary,
    /// Number of times that a blocked host sent frames with the address.
    pub dark_frames: u64,
    /// Mean interval between probe rounds.
    pub every: Duration,
    /// The longest interval between probe rounds.
    pub apart: Duration,
    /// Whether the result proves no safety, because no host ever answered or the record overflowed.
    pub unproven: bool,
    /// Descriptions of the violations.
    pub evidence: Vec<Evidence>,
}

/// Analyses the probes. Time in which no host answered is counted only within `window`.
pub fn find(probing: &ProbeRecording, window: Period) -> HostProbeAnalysis {
    let mut found = HostProbeAnalysis {
        apart: probing.apart,
        ..HostProbeAnalysis::default()
    };
    if let Some((first, last)) = probing.between {
        found.every = last
            .duration_since(first)
            .div_f64(probing.rounds.saturating_sub(1).max(1) as f64);
    }

    let mut together = Vec::new();
    for (number, one) in probing.hosts.iter().enumerate() {
        for other in &probing.hosts[number + 1..] {
            let at_once = overlaps(&one.spans, &other.spans);
            for (from, to) in at_once
                .iter()
                .take(EVIDENCE_MAX.saturating_sub(found.evidence.len()))
            {
                let long = to.duration_since(*from).max(OVERLAP_MIN);
                let line = format!(
                    "{} and {} both answered probes for {long:?}",
                    one.host, other.host
                );
                found.evidence.push(Evidence { at: *from, line });
            }
            together.extend(at_once);
        }

        let (times, first) = frames_while_blocked(one, FRAME_LATE + probing.apart);
        found.dark_frames += times;
        found.evidence.extend(first);
    }

    found.two_hosts = share(joined(together), OVERLAP_MIN);
    found.nobody = share(
        periods_without_replies(&probing.hosts, window),
        Duration::ZERO,
    );

    let answers: u64 = probing.hosts.iter().map(|host| host.answers).sum();
    found.unproven = answers == 0 || probing.hosts.iter().any(|host| host.overflow);
    found.hosts = probing
        .hosts
        .iter()
        .map(|log| HostAnswers {
            host: log.host.clone(),
            probes: log.probes,
            answers: log.answers,
            periods: log.periods(),
        })
        .collect();
    found
}

/// Returns the periods in which two hosts were both unblocked. An overlap of unknown length has
/// length zero.
fn overlaps(one: &[Span], other: &[Span]) -> Vec<(Instant, Instant)> {
    let mut found = Vec::new();
    let mut left = one.iter().peekable();
    let mut right = other.iter().peekable();
    while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
        found.extend(overlap(a, b));
        if a.sent.1 <= b.sent.1 {
            left.next();
        } else {
            right.next();
        }
    }
    found
}

fn overlap(one: &Span, other: &Span) -> Option<(Instant, Instant)> {
    let both = one.proven().zip(other.proven());
    let both = both
        .map(|(a, b)| (a.0.max(b.0), a.1.min(b.1)))
        .filter(|(from, to)| from < to);
    let moment = |single: &Span, row: &Span| {
        let ((sent, answered), (from, to)) = single
            .replies
            .map(|replies| replies.tightest)
            .zip(row.proven())?;
        (from <= sent && answered <= to).then_some((sent, sent))
    };
    both.or_else(|| moment(one, other))
        .or_else(|| moment(other, one))
}

/// Merges periods that touch or overlap.
fn joined(mut times: Vec<(Instant, Instant)>) -> Vec<(Instant, Instant)> {
    times.sort_unstable();
    let mut joined: Vec<(Instant, Instant)> = Vec::new();
    for (from, to) in times {
        match joined.last_mut() {
            Some(last) if from <= last.1 => last.1 = last.1.max(to),
            _ => joined.push((from, to)),
        }
    }
    joined
}

fn share(times: Vec<(Instant, Instant)>, min: Duration) -> DurationSummary {
    let mut share = DurationSummary::default();
    for (from, to) in times {
        let long = to.duration_since(from).max(min);
        share.longest = share.longest.max(long);
        share.total += long;
    }
    share
}

/// Returns the periods in which no host answered.
fn periods_without_replies(hosts: &[HostProbeLog], window: Period) -> Vec<(Instant, Instant)> {
    let clip = |(from, to): (Instant, Instant)| (from.max(window.from), to.min(window.to));
    let mut all = vec![(window.from, window.to)];
    for host in hosts {
        let mut left = Vec::new();
        let mut dark = host
            .silent_periods()
            .map(clip)
            .filter(|(from, to)| from < to)
            .peekable();

        let mut before = all.into_iter().peekable();
        while let (Some(a), Some(b)) = (before.peek(), dark.peek()) {
            let both = (a.0.max(b.0), a.1.min(b.1));
            if both.0 < both.1 {
                left.push(both);
            }
            if a.1 <= b.1 {
                before.next();
            } else {
                dark.next();
            }
        }
        all = left;
    }
    all
}

/// Counts the blocked periods in which a host sent frames with the address, and describes the first
/// one.
fn frames_while_blocked(log: &HostProbeLog, late: Duration) -> (u64, Option<Evidence>) {
    let mut evidence = None;
    let mut times = 0;

    for span in log.spans.iter().filter(|span| span.replies.is_none()) {
        // A burst that includes later frames may have a pause at the span's end, so leave that part
        // out.
        let Some(to) = span.sent.1.checked_sub(TOGETHER) else {
            continue;
        };

        let from = span.sent.0 + late;
        let seen = log.frames.iter().find_map(|(frame, all)| {
            // Bursts are sorted, so only the first one that ends at or after `from` can match.
            let next = all.get(all.partition_point(|frames| frames.last < from))?;
            (next.first <= to && from < to).then(|| (*frame, next.first.max(from)))
        });
        let Some((frame, at)) = seen else { continue };

        times += 1;
        evidence.get_or_insert_with(|| {
            let dark = at.duration_since(span.sent.0);
            let line = format!(
                "{} sent {frame} with the address after being blocked for {dark:?}",
                log.host
            );
            Evidence { at, line }
        });
    }
    (times, evidence)
}

#[cfg(test)]
mod tests;
