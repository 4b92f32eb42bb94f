//! The audit that ends every drill. It checks the invariants that must hold in any scenario.

pub mod reporting;
pub mod violation;

use crate::check::Check;
use crate::cluster_api::DrillEvent;
use crate::measure::announced::{self, SettledPeriod};
use crate::measure::holders::{self, doubly_owned};
use crate::measure::hosts::HostProbeAnalysis;
use crate::measure::{Evidence, Recording, dual, rooms};
use crate::time::since;
use reporting::{REPORT_LIMIT, UnreportedFailure};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use twinsite_controller::keeps_connections;
use twinsite_model::{Event, Token};
use violation::LivenessViolation;

/// Name of the check that announcements follow the address in time. A machine stall can break it.
pub const ANNOUNCED: &str = "announced-address";
/// Name of the check that clients are served again in time. A machine stall can break it too.
pub const SERVED: &str = "served-in-time";
/// Minimum tolerance between simultaneous events, to allow for scheduling delay.
const SLACK_MIN: Duration = Duration::from_millis(50);

/// The audit's results, as they appear in the report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    /// Time in which two owners responded, listened or (in a lab) had the address unblocked
    /// simultaneously. Must be 0.
    pub dual_answer_ms: u64,
    /// Writes that the session store accepted under an older token than an earlier one. Must be 0.
    pub stale_epoch_writes: u64,
    /// Whether tokens only grew.
    pub epochs_monotonic: bool,
    /// Number of rooms that were on two instances simultaneously. Must be 0.
    pub split_rooms: u64,
    /// Time in which an instance announced a wrong address while no move was in progress. Must
    /// be 0.
    pub announced_mismatch_ms: u64,
    /// Proven time in which two hosts of a lab answered probes simultaneously. `None` if hosts
    /// cannot be probed. Must be 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub two_hosts_ms: Option<u64>,
    /// Number of times that a blocked host of a lab sent frames with the floating address. Must
    /// be 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dark_frames: Option<u64>,
    /// Outage time beyond the allowed bound, while a majority and a node that could serve were
    /// healthy. `None` if unknown, as for an unplanned failover. Must be 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unserved_ms: Option<u64>,
    /// Time beyond 30 s in which clients failed while the status was green or no alarm had been
    /// sent. `None` outside a lab. Must be 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreported_ms: Option<u64>,
    /// Human-readable evidence, one line per observation.
    pub evidence: Vec<String>,
}

impl Audit {
    /// Returns an audit without findings.
    pub fn clean() -> Self {
        Self {
            epochs_monotonic: true,
            ..Self::default()
        }
    }

    /// Merges in the results of another run.
    pub fn merge(&mut self, other: Self) {
        self.dual_answer_ms = self.dual_answer_ms.max(other.dual_answer_ms);
        self.stale_epoch_writes += other.stale_epoch_writes;
        self.epochs_monotonic &= other.epochs_monotonic;
        self.split_rooms += other.split_rooms;
        self.announced_mismatch_ms = self.announced_mismatch_ms.max(other.announced_mismatch_ms);
        self.two_hosts_ms = self.two_hosts_ms.max(other.two_hosts_ms);
        self.dark_frames = self.dark_frames.max(other.dark_frames);
        self.unserved_ms = self.unserved_ms.max(other.unserved_ms);
        self.unreported_ms = self.unreported_ms.max(other.unreported_ms);
        self.evidence.extend(other.evidence);
    }

    /// Adds the probe results of a lab's hosts. `zero` is the start of the first step.
    pub fn take_hosts(&mut self, answering: &HostProbeAnalysis, zero: Instant) {
        // An unproven result counts as a failure.
        self.two_hosts_ms =
            Some(ceil_ms(answering.two_hosts.total).max(u64::from(answering.unproven)));
        self.dark_frames = Some(answering.dark_frames);
        if answering.unproven {
            let line = "probes to the hosts got no response, or the recording overflowed";
            self.evidence.push(line.to_owned());
        }
        self.evidence.extend(
            answering
                .evidence
                .iter()
                .map(|evidence| dated(evidence, zero)),
        );
    }

    /// Adds the worst violation of the liveness rule, if there was one.
    pub fn take_unserved(&mut self, unserved: Option<&LivenessViolation>, zero: Instant) {
        self.unserved_ms = Some(unserved.map_or(0, |unserved| ceil_ms(unserved.excess())));
        self.evidence.extend(unserved.map(
            |LivenessViolation {
                 since: at,
                 lasted,
                 allowed,
                 quorum,
                 candidate,
             }| {
                let quorum: Vec<_> = quorum.iter().map(ToString::to_string).collect();
                let line = format!(
                    "no answer for {} ms, {} are allowed: {} were healthy, and {candidate} \
                     could have served",
                    lasted.as_millis(),
                    allowed.as_millis(),
                    quorum.join(", ")
                );
                dated(&Evidence { at: *at, line }, zero)
            },
        ));
    }

    /// Adds the worst violation of the reporting rule, if there was one.
    pub fn take_unreported(&mut self, unreported: Option<&UnreportedFailure>, zero: Instant) {
        self.unreported_ms =
            Some(unreported.map_or(0, |found| ceil_ms(found.after.saturating_sub(REPORT_LIMIT))));
        self.evidence.extend(unreported.map(|found| {
            dated(
                &Evidence {
                    at: found.at,
                    line: found.describe(),
                },
                zero,
            )
        }));
    }

    /// Returns one check per invariant.
    pub fn checks(&self) -> Vec<Check> {
        let must = |name: &'static str, holds: bool, line: String| Check {
            name: name.into(),
            holds,
            line,
        };

        let none = |name, count: u64, line: String| must(name, count == 0, line);
        let mut checks = vec![
            none(
                "dual-answer",
                self.dual_answer_ms,
                format!(
                    "two owners responded concurrently for {} ms",
                    self.dual_answer_ms
                ),
            ),
            none(
                "stale-writes",
                self.stale_epoch_writes,
                format!(
                    "the store accepted {} writes under an old token",
                    self.stale_epoch_writes
                ),
            ),
            must(
                "tokens-grow",
                self.epochs_monotonic,
                if self.epochs_monotonic {
                    "tokens only grew"
                } else {
                    "a token did not grow"
                }
                .to_owned(),
            ),
            none(
                "rooms-unsplit",
                self.split_rooms,
                format!("{} rooms were split across two instances", self.split_rooms),
            ),
            none(
                ANNOUNCED,
                self.announced_mismatch_ms,
                format!(
                    "a wrong address was announced for {} ms",
                    self.announced_mismatch_ms
                ),
            ),
        ];

        checks.extend(self.two_hosts_ms.map(|ms| {
            none(
                "two-hosts",
                ms,
                format!("two hosts answered probes concurrently for {ms} ms"),
            )
        }));

        checks.extend(self.dark_frames.map(|times| {
            let line =
                format!("a blocked host sent frames with the floating address {times} times");
            none("dark-frames", times, line)
        }));
        checks.extend(self.unserved_ms.map(|ms| {
            let line = format!(
                "the address was unserved for {ms} ms longer than allowed, although a node \
                 could serve it"
            );
            none(SERVED, ms, line)
        }));

        checks.extend(self.unreported_ms.map(|ms| {
            let line = format!(
                "clients failed for {ms} ms longer than allowed, without a warning in the \
                 status and an alarm"
            );
            none("failure-reported", ms, line)
        }));
        checks
    }

    /// Returns one line per failed check.
    pub fn broken(&self) -> Vec<String> {
        self.checks()
            .into_iter()
            .filter(|check| !check.holds)
            .map(|check| check.line)
            .collect()
    }
}

/// Audits one run. The inputs are the clients' recording, the cluster's journal, the tokens of the
/// store's writes in order, and the periods without moves. Evidence is dated relative to `zero`,
/// like all times in the report.
pub fn audit(
    recording: &Recording,
    journal: &[DrillEvent],
    writes: &[Token],
    settled: &[SettledPeriod],
    zero: Instant,
) -> Audit {
    let slack = SLACK_MIN + recording.lag;
    let mut evidence = Vec::new();

    // Only a loopback address has a record of its listeners, and it has no relay.
    let is_kept = |token| recording.listeners.is_empty() && was_handed_over(journal, token);
    let dual = dual::find(&recording.answers, slack, is_kept);
    evidence.extend(dual.evidence.iter().map(|evidence| dated(evidence, zero)));
    let listened = doubly_owned(&recording.listeners);
    if !listened.is_zero() {
        evidence.push(format!(
            "two processes listened on the floating address for {listened:?}"
        ));
    }
    let (held, lines) = holders::doubly_answered(&recording.holders);
    evidence.extend(lines.iter().take(8).map(|evidence| dated(evidence, zero)));
    if dual.traced == 0 {
        evidence.push("no answer identified its node, so the audit is inconclusive".to_owned());
    }
    if recording.overflow {
        evidence.push(
            "the recording was too long and is incomplete, so the audit is inconclusive".to_owned(),
        );
    }
    // An unproven result counts as a visible failure.
    let unproven = u64::from(dual.traced == 0 || recording.overflow);

    let embedded: Vec<_> = journal
        .iter()
        .filter_map(|item| pinned_under(&item.event))
        .collect();
    let stale_epoch_writes = stale(writes) + stale(&embedded);
    let owners: Vec<_> = journal
        .iter()
        .filter_map(|item| owned_under(&item.event))
        .collect();
    let epochs_monotonic = owners.windows(2).all(|pair| pair[0] < pair[1]);
    if !epochs_monotonic {
        let tokens: Vec<_> = owners.iter().map(Token::to_string).collect();
        evidence.push(format!(
            "tokens in order of appearance: {}",
            tokens.join(", ")
        ));
    }

    let splits = rooms::splits(&recording.tunnels, slack);
    evidence.extend(splits.iter().take(8).map(|split| of_split(split, zero)));
    let (mismatch, line) = announced::mismatch(&recording.announced, settled);
    evidence.extend(line);

    Audit {
        dual_answer_ms: ceil_ms(dual.overlap.max(listened).max(held)).max(unproven),
        stale_epoch_writes,
        epochs_monotonic,
        split_rooms: splits.len() as u64,
        announced_mismatch_ms: ceil_ms(mismatch),
        two_hosts_ms: None,
        dark_frames: None,
        unserved_ms: None,
        unreported_ms: None,
        evidence,
    }
}

/// Whether the move that replaced a token was one that keeps connections.
fn was_handed_over(journal: &[DrillEvent], token: Token) -> bool {
    let replaced = journal
        .iter()
        .position(|item| owned_under(&item.event).is_some_and(|next| next > token));
    let began = journal[..replaced.unwrap_or(0)]
        .iter()
        .rev()
        .find_map(|item| match item.event {
            Event::OperationBegan { kind, reason, .. } => Some(keeps_connections(kind, reason)),
            _ => None,
        });
    began == Some(true)
}

/// Prefixes the evidence with its time, as on the timeline.
fn dated(Evidence { at, line }: &Evidence, zero: Instant) -> String {
    format!("{:+} ms: {line}", since(zero, *at))
}

/// Describes a split room: which participants were on which instance, and when.
fn of_split(split: &rooms::SplitRoom, zero: Instant) -> String {
    let met = |place: &rooms::RoomVisit| {
        let from = since(zero, place.from);
        let to = since(zero, place.to);
        format!(
            "participant {} on {} ({from:+} to {to:+} ms)",
            place.participant, place.instance
        )
    };
    let [first, second] = split.places.each_ref().map(met);
    format!("room {}: {first}, {second}", split.room)
}

/// Counts the writes whose token is older than that of an earlier write.
fn stale(tokens: &[Token]) -> u64 {
    let mut highest = Token::default();
    let mut stale = 0;
    for token in tokens {
        stale += u64::from(*token < highest);
        highest = highest.max(*token);
    }
    stale
}

fn owned_under(event: &Event) -> Option<Token> {
    if let Event::OwnerChanged { owner, .. } = event {
        Some(owner.token)
    } else {
        None
    }
}

fn pinned_under(event: &Event) -> Option<Token> {
    if let Event::RoomPinned { token, .. } = event {
        Some(*token)
    } else {
        None
    }
}

/// Returns whole milliseconds, rounded up so that a non-zero duration never shows as 0.
pub fn ceil_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
