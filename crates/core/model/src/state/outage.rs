//! The record of outages: times in which clients of a floating IP, or of one of its routes, were
//! not served. No decision depends on it.
//!
//! A move is *planned* if an operator or a policy chose its time.

use crate::ids::{FloatingIpName, RouteName};
use crate::operation::{Operation, Outcome};
use crate::state::State;
use crate::time::WallTime;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Time for which an outage stays in the record, and counts for the availability.
pub const OUTAGES_WINDOW: Duration = Duration::from_hours(30 * 24);
/// Maximum number of recorded outages. With more, the record covers a shorter time.
pub const OUTAGES_MAX: usize = 1_024;
/// Maximum length of a cause, in characters.
pub const CAUSE_LENGTH_MAX: usize = 300;

/// One part of the service, as its clients meet it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RouteId {
    /// A `[[route]]`.
    Http(RouteName),
    /// A `[[tcp_route]]`.
    Tcp(RouteName),
    /// The `[program]`.
    Program,
}

impl fmt::Display for RouteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(name) => write!(f, "the route {name}"),
            Self::Tcp(name) => write!(f, "the TCP route {name}"),
            Self::Program => f.write_str("the program"),
        }
    }
}

/// The time from the last evidence that an address or a route was served to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    pub ip: FloatingIpName,
    /// The dead route beside working ones; `None` if the whole address was not served.
    pub route: Option<RouteId>,
    pub began: WallTime,
    /// `None` while it lasts.
    pub ended: Option<WallTime>,
    /// Whether it may have begun earlier, because no leader saw its start.
    pub is_lower_bound: bool,
    /// The cause, in one line.
    pub cause: String,
}

impl Outage {
    /// Whether this is an outage of that route, or with `None` of the whole address.
    pub fn is_of(&self, ip: &FloatingIpName, route: Option<&RouteId>) -> bool {
        self.ip == *ip && self.route.as_ref() == route
    }

    /// Names what was not served, such as "public" or "the route api at public".
    pub fn subject(&self) -> String {
        match &self.route {
            Some(route) => format!("{route} at {}", self.ip),
            None => self.ip.to_string(),
        }
    }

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
    /// The outages with the same address and route are in order, and do not overlap.
    pub entries: Arc<VecDeque<Outage>>,
}

/// How much of the recent time an address was served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Availability {
    /// The time that is covered: [`OUTAGES_WINDOW`], or less if the record is younger.
    pub window: Duration,
    /// The time in which the address or any of its routes was down.
    pub down: Duration,
    /// Number of outages. Those that overlap count as one.
    pub outages: u32,
    /// Whether `down` is only a lower bound.
    pub is_lower_bound: bool,
}

impl OutageLog {
    /// Returns the newest outage of a whole address.
    pub fn last(&self, ip: &FloatingIpName) -> Option<&Outage> {
        self.entries.iter().rfind(|outage| outage.is_of(ip, None))
    }

    /// Returns the newest outage of one route at an address.
    pub fn last_of_route(&self, ip: &FloatingIpName, route: &RouteId) -> Option<&Outage> {
        self.entries
            .iter()
            .rfind(|outage| outage.is_of(ip, Some(route)))
    }

    /// Returns the outages that have not ended.
    pub fn lasting(&self) -> impl Iterator<Item = &Outage> {
        self.entries.iter().filter(|outage| outage.ended.is_none())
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
        let mut outages: Vec<_> = self.entries.iter().filter(recent).collect();
        outages.sort_by_key(|outage| outage.began);

        let mut counted_until = from;
        for outage in outages {
            let began = outage.began.max(from);
            let ended = outage.ended.unwrap_or(now).min(now);
            if began >= counted_until {
                total.outages += 1;
            }
            total.down += ended.since(began.max(counted_until));
            counted_until = counted_until.max(ended);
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
        let is_unverified = matches!(operation.ended, Some((_, Outcome::Unverified)));
        let outage_of_length = |length| Outage {
            ip: operation.ip.clone(),
            route: None,
            began,
            ended: Some(began.plus(length)),
            is_lower_bound: false,
            cause: String::new(),
        };

        // Older formats of the state record no outages, and the record is complete only from
        // `since` on. The length then comes from the journal: `gap` adds the time to detect the
        // failure and the time to hand the address over. `gap` is `None` for a first placement, and
        // until the hand-over has ended.
        if !self.format.records_outages() || began < self.outages.since {
            let ip = self
                .spec
                .as_ref()
                .and_then(|spec| spec.floating_ip(&operation.ip));
            // A planned move of a routed address interrupts no client, because the former owner
            // serves until the provider has changed the route.
            let is_seamless = operation.is_planned() && ip.is_some_and(|ip| ip.reach().is_routed());
            return operation
                .gap()
                .filter(|_| !is_unverified)
                .map(|gap| outage_of_length(if is_seamless { Duration::ZERO } else { gap }));
        }

        let overlaps = |outage: &&Outage| {
            outage.is_of(&operation.ip, None)
                && ended.is_none_or(|ended| outage.began <= ended)
                && outage.ended.is_none_or(|ended| began <= ended)
        };
        match self.outages.entries.iter().rfind(overlaps) {
            Some(outage) if outage.ended.is_some() => Some(outage.clone()),
            // A move from an earlier owner, without a recorded outage, interrupted no client.
            None if operation.from.is_some() && ended.is_some() && !is_unverified => {
                Some(outage_of_length(Duration::ZERO))
            }
            // The outage or the move has not ended yet, nobody saw the clients arrive, or the move
            // is a first placement.
            _ => None,
        }
    }
}
