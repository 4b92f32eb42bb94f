//! The record of outages: times in which clients of a floating IP were not served. No decision
//! depends on it.
//!
//! An *operation* is one move of a floating IP, and its *journal* has the times of its steps. A
//! *first placement* is a move without a former owner.
//!
//! A move is *planned* if an operator or a policy chose its time. An address is *routed* if the
//! network brings its packets to one host only. The *format* is the agreed version of the
//! replicated state, and `Format::EXCLUSIONS` introduced this record.

use crate::format::Format;
use crate::ids::FloatingIpName;
use crate::operation::Operation;
use crate::state::State;
use crate::time::WallTime;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Time for which an outage stays in the record, and counts for the availability.
pub const OUTAGES_WINDOW: Duration = Duration::from_hours(30 * 24);
/// Maximum number of recorded outages. With more, the record covers a shorter time.
pub const OUTAGES_MAX: usize = 1_024;
/// Maximum length of a cause, in characters.
pub const CAUSE_LENGTH_MAX: usize = 300;

/// The time from the last evidence that an address was served to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    pub ip: FloatingIpName,
    pub began: WallTime,
    /// `None` while it lasts.
    pub ended: Option<WallTime>,
    /// Whether it may have begun earlier, because no leader saw its start.
    pub is_lower_bound: bool,
    /// The cause, in one line.
    pub cause: String,
}

impl Outage {
    /// Returns its length so far.
    pub fn length(&self, now: WallTime) -> Duration {
        self.ended.unwrap_or(now).since(self.began)
    }
}

/// The recent outages of all addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutageLog {
    /// Time from which the record is complete.
    pub since: WallTime,
    /// The outages of each address are in order, and do not overlap.
    pub entries: Arc<VecDeque<Outage>>,
}

/// How much of the recent time an address was served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Availability {
    /// The time that is covered: [`OUTAGES_WINDOW`], or less if the record is younger.
    pub window: Duration,
    /// The sum of the outages in that time.
    pub down: Duration,
    pub outages: u32,
    /// Whether `down` is only a lower bound.
    pub is_lower_bound: bool,
}

impl OutageLog {
    /// Returns the newest outage of an address.
    pub fn last(&self, ip: &FloatingIpName) -> Option<&Outage> {
        self.entries.iter().rfind(|outage| outage.ip == *ip)
    }

    pub fn availability(&self, ip: &FloatingIpName, now: WallTime) -> Availability {
        let window = now.since(self.since).min(OUTAGES_WINDOW);
        let from = now.minus(window);
        let mut total = Availability {
            window,
            down: Duration::ZERO,
            outages: 0,
            is_lower_bound: false,
        };

        let recent =
            |outage: &&Outage| outage.ip == *ip && outage.ended.is_none_or(|ended| ended > from);
        for outage in self.entries.iter().filter(recent) {
            total.down += outage
                .ended
                .unwrap_or(now)
                .min(now)
                .since(outage.began.max(from));
            total.outages += 1;
            total.is_lower_bound |= outage.is_lower_bound;
        }
        total
    }
}

impl State {
    /// Returns the outage in which a move took place, with the length zero if there was none. Of
    /// several, the newest counts. Returns `None` while that is not known, and for a first
    /// placement outside any recorded outage.
    pub fn outage_of(&self, operation: &Operation) -> Option<Outage> {
        // A move is recorded together with its first step, the decision.
        let began = operation.steps.first()?.started;
        let ended = operation.ended.map(|(at, _)| at);
        let outage_of_length = |length| Outage {
            ip: operation.ip.clone(),
            began,
            ended: Some(began.plus(length)),
            is_lower_bound: false,
            cause: String::new(),
        };

        // Older formats of the state record no outages, and the record is complete only from
        // `since` on. The length then comes from the journal: `gap` adds the time to detect the
        // failure and the time to hand the address over. `gap` is `None` for a first placement, and
        // until the hand-over has ended.
        if self.format < Format::EXCLUSIONS || began < self.outages.since {
            let ip = self
                .spec
                .as_ref()
                .and_then(|spec| spec.floating_ip(&operation.ip));
            // A planned move of a routed address interrupts no client, because the former owner
            // serves until the provider has changed the route.
            let is_seamless =
                operation.is_planned() && ip.is_some_and(|ip| ip.provider.is_routed());
            return operation
                .gap()
                .map(|gap| outage_of_length(if is_seamless { Duration::ZERO } else { gap }));
        }

        let overlaps = |outage: &&Outage| {
            outage.ip == operation.ip
                && ended.is_none_or(|ended| outage.began <= ended)
                && outage.ended.is_none_or(|ended| began <= ended)
        };
        match self.outages.entries.iter().rfind(overlaps) {
            Some(outage) if outage.ended.is_some() => Some(outage.clone()),
            // A finished move from an earlier owner, without a recorded outage, interrupted no
            // client.
            None if operation.from.is_some() && ended.is_some() => {
                Some(outage_of_length(Duration::ZERO))
            }
            // The outage or the move has not ended yet, or the move is a first placement.
            _ => None,
        }
    }
}
