//! Decides from the outcomes of the last seconds in which scopes clients fail. It reads no clock:
//! each sample is a second.
//!
//! Shares are taken over clients, so that a client with many requests weighs no more than another.
//!
//! A *scope* is a route's requests at one upstream or at none, the TLS handshakes, or the tunnels.
//! A *fault* is a lasting failure of one scope, and raises an alarm. A scope is *silent* if it used
//! to respond promptly, and now leaves most requests unanswered.
//!
//! Tunnels never count as failures, and only show that a client without requests is served.

use super::{Outcome, OutcomeCounts, OutcomeSample, OutcomeScope};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

/// Number of seconds that are judged.
const WINDOW_SECONDS: usize = 15;
/// Number of the newest seconds that show a recovery.
const RECENT_SECONDS: usize = 5;
/// A fault needs failures in this many different seconds.
const FAILED_SECONDS_MIN: u32 = 5;
/// Shortest time from the first to the last failure of a fault. A restart or a failover takes less.
const SPAN_MIN: u32 = 10;
/// A fault begins if one in this many clients fails, each in one in this many requests.
const FAULT_SHARE: usize = 3;
/// The same number for the end of a fault.
const RECOVERY_SHARE: usize = 6;
/// Unanswered requests are failures only if they outnumber the responses by this factor. Otherwise
/// they are long polls.
const SILENCE_FACTOR: u32 = 4;
/// A route with this many prompt responses in a row is not meant for long polls.
const PROMPT_RESPONSES_MIN: i64 = 10;

/// A scope in which clients fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FailingScope {
    pub(super) scope: OutcomeScope,
    /// The most frequent failure when the fault began.
    pub(super) cause: Outcome,
}

/// The outcomes of the last seconds, and the faults that they show.
#[derive(Debug, Default)]
pub(super) struct OutcomeJudge {
    /// The newest sample comes first.
    seconds: VecDeque<OutcomeSample>,
    /// The oldest fault comes first.
    failing: Vec<FailingScope>,
    /// The prompt responses of each scope, less its unanswered requests. A scope that was prompt
    /// once stays so.
    prompt_responses: BTreeMap<OutcomeScope, i64>,
}

/// The outcomes of one client in one scope.
#[derive(Debug, Default)]
struct ClientHistory {
    /// The outcomes of the last `WINDOW_SECONDS`.
    window: OutcomeCounts,
    /// The outcomes of the last `RECENT_SECONDS`.
    recent: OutcomeCounts,
    /// Bit `n` is set if a request failed `n` seconds ago.
    failed_seconds: u32,
}

type Clients = BTreeMap<IpAddr, ClientHistory>;

impl OutcomeJudge {
    /// Forgets the scopes of removed routes and upstreams.
    pub(super) fn retain(&mut self, exists: impl Fn(OutcomeScope) -> bool) {
        self.prompt_responses.retain(|scope, _| exists(*scope));
        self.failing.retain(|fault| exists(fault.scope));
        self.seconds
            .iter_mut()
            .for_each(|sample| sample.retain(|(key, _)| exists(key.scope)));
    }

    /// Adds the next second, and returns the oldest fault that lasts.
    ///
    /// Recovered scopes end their faults, and then failing scopes begin new ones.
    pub(super) fn advance(&mut self, mut sample: OutcomeSample) -> Option<FailingScope> {
        // Only failures matter here, and a rejected request is none.
        for (_, counts) in &mut sample {
            let rejected = std::mem::take(&mut counts[Outcome::Rejected]);
            counts[Outcome::Served] += rejected;
        }

        self.seconds.truncate(WINDOW_SECONDS - 1);
        self.seconds.push_front(sample);
        self.learn_prompt_scopes();

        let silent = self.silent_scopes();
        let scopes = self.histories(&silent);

        self.end_recovered_faults(&scopes);
        self.begin_new_faults(&scopes);
        self.failing.first().copied()
    }

    /// Forgets the recent outcomes of routes that are known to be repaired, and ends their faults.
    pub(super) fn forget_outcomes(&mut self, routes: &BTreeSet<u64>) {
        let is_repaired = |scope| matches!(scope, OutcomeScope::Requests { route, .. } if routes.contains(&route));
        self.failing.retain(|fault| !is_repaired(fault.scope));
        for sample in &mut self.seconds {
            sample.retain(|(key, _)| !is_repaired(key.scope));
        }
    }

    /// Whether a route has a fault, at any upstream or at none.
    pub(super) fn has_fault(&self, id: u64) -> bool {
        self.failing
            .iter()
            .any(|fault| matches!(fault.scope, OutcomeScope::Requests { route, .. } if route == id))
    }

    /// Ends the faults of the scopes that have recovered, or have no failure left in the window.
    fn end_recovered_faults(&mut self, scopes: &BTreeMap<OutcomeScope, Clients>) {
        let has_ended = |fault: &mut FailingScope| {
            scopes
                .get(&fault.scope)
                .is_none_or(|clients| total(clients).failures() == 0 || has_recovered(clients))
        };
        for ended in self.failing.extract_if(.., has_ended) {
            // Old failures must not begin the fault again.
            for sample in &mut self.seconds {
                sample.retain(|(key, counts)| key.scope != ended.scope || counts.failures() == 0);
            }
        }
    }

    /// Begins a fault for each failing scope that has none.
    fn begin_new_faults(&mut self, scopes: &BTreeMap<OutcomeScope, Clients>) {
        let served = served_clients(scopes);
        for (scope, clients) in scopes {
            let is_new = || self.failing.iter().all(|fault| fault.scope != *scope);

            // `is_failing` judges the whole window, and `has_recovered` only its newest seconds.
            // Both hold just after an outage, which must begin no fault.
            if is_failing(*scope, clients, &served) && !has_recovered(clients) && is_new() {
                let counts = total(clients);
                let cause = Outcome::FAILURES
                    .into_iter()
                    .max_by_key(|outcome| counts[*outcome]);
                self.failing.extend(cause.map(|cause| FailingScope {
                    scope: *scope,
                    cause,
                }));
            }
        }
    }

    /// Adds the newest second to `prompt_responses`.
    fn learn_prompt_scopes(&mut self) {
        for (scope, counts) in totals(self.seconds.front()) {
            let balance = self.prompt_responses.entry(scope).or_default();
            if *balance < PROMPT_RESPONSES_MIN {
                // The response to an unanswered request may still come, and is then no prompt one.
                let unanswered = i64::from(counts[Outcome::Unanswered]);
                if unanswered > 0 {
                    *balance = (*balance).min(0) - unanswered;
                }
                *balance += i64::from(counts[Outcome::Served]);
            }
        }
    }

    /// Returns the scopes whose unanswered requests are failures.
    ///
    /// A route that has never been prompt may be slow by nature, so only its timeouts count.
    fn silent_scopes(&self) -> BTreeSet<OutcomeScope> {
        let mut scopes = totals(&self.seconds);
        scopes.retain(|scope, counts| {
            let is_silent = counts[Outcome::Unanswered] / SILENCE_FACTOR >= counts.responses();
            let was_prompt = self.prompt_responses.get(scope) >= Some(&PROMPT_RESPONSES_MIN);
            is_silent && was_prompt
        });
        scopes.into_keys().collect()
    }

    /// Sums the window by scope and client. Unanswered requests count only in `silent` scopes.
    fn histories(&self, silent: &BTreeSet<OutcomeScope>) -> BTreeMap<OutcomeScope, Clients> {
        let mut scopes = BTreeMap::<_, Clients>::new();
        for (age, sample) in self.seconds.iter().enumerate() {
            for (key, mut counts) in sample.iter().copied() {
                if !silent.contains(&key.scope) {
                    counts[Outcome::Unanswered] = 0;
                }

                let history = scopes
                    .entry(key.scope)
                    .or_default()
                    .entry(identity(key.client))
                    .or_default();
                history.window += counts;
                if age < RECENT_SECONDS {
                    history.recent += counts;
                }
                history.failed_seconds |= u32::from(counts.failures() > 0) << age;
            }
        }
        scopes
    }
}

fn totals<'a>(
    seconds: impl IntoIterator<Item = &'a OutcomeSample>,
) -> BTreeMap<OutcomeScope, OutcomeCounts> {
    let mut scopes = BTreeMap::<_, OutcomeCounts>::new();
    for (key, counts) in seconds.into_iter().flatten() {
        *scopes.entry(key.scope).or_default() += *counts;
    }
    scopes
}

/// Returns the address that stands for a client. An IPv6 host can use all addresses of its /64.
fn identity(client: IpAddr) -> IpAddr {
    match client {
        IpAddr::V4(_) => client,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

fn total(clients: &Clients) -> OutcomeCounts {
    let mut sum = OutcomeCounts::default();
    for history in clients.values() {
        sum += history.window;
    }
    sum
}

/// Whether at least one in `share` outcomes is a failure.
fn fails(counts: OutcomeCounts, share: usize) -> bool {
    let failures = counts.failures() as usize;
    failures > 0 && failures * share >= failures + counts[Outcome::Served] as usize
}

fn is_served(counts: OutcomeCounts, share: usize) -> bool {
    counts[Outcome::Served] > 0 && !fails(counts, share)
}

/// Returns the clients that this node serves on any route or tunnel.
fn served_clients(scopes: &BTreeMap<OutcomeScope, Clients>) -> BTreeSet<IpAddr> {
    let clients = scopes
        .iter()
        .filter(|(scope, _)| **scope != OutcomeScope::Handshakes)
        .flat_map(|(_, all)| all);
    clients
        .filter(|(_, history)| is_served(history.window, FAULT_SHARE))
        .map(|(client, _)| *client)
        .collect()
}

/// Whether a high share of a scope's clients has been failing for a while.
///
/// `served` has the clients that this node serves on any route or tunnel.
fn is_failing(scope: OutcomeScope, clients: &Clients, served: &BTreeSet<IpAddr>) -> bool {
    let mut failing: Vec<_> = clients
        .iter()
        .filter(|(_, history)| fails(history.window, FAULT_SHARE))
        .collect();
    failing.sort_by_key(|(_, history)| history.failed_seconds.count_ones());
    let Some((worst_client, _)) = failing.last().copied() else {
        return false;
    };

    let mut served_count = clients
        .values()
        .filter(|history| is_served(history.window, FAULT_SHARE))
        .count();
    if scope == OutcomeScope::Handshakes {
        // A client on an older connection has completed its handshake too.
        served_count += served
            .iter()
            .filter(|client| !clients.contains_key(client))
            .count();
    }

    // At least one in `FAULT_SHARE` clients must fail.
    if failing.len() * FAULT_SHARE < failing.len() + served_count {
        return false;
    }

    // One client may fail on purpose. So if any other client is served, the worst one counts only
    // for the share above, and the rest must pass the tests below. A node's only client can show a
    // fault alone.
    if served_count > 0 || served.iter().any(|client| client != worst_client) {
        failing.pop();
    }

    // The failures must be frequent and lasting, so that a restart or a failover raises no alarm.
    let failure_bits = failing.iter().fold(0, |failure_bits, (_, history)| {
        failure_bits | history.failed_seconds
    });
    if failure_bits.count_ones() < FAILED_SECONDS_MIN {
        return false;
    }

    // The highest set bit is the oldest failure, and the lowest is the newest.
    let oldest_age = failure_bits.ilog2();
    let newest_age = failure_bits.trailing_zeros();
    oldest_age - newest_age >= SPAN_MIN
}

/// Whether a scope serves clients again, apart from one client or a small share.
fn has_recovered(clients: &Clients) -> bool {
    let count = |test: fn(OutcomeCounts, usize) -> bool| {
        clients
            .values()
            .filter(|history| test(history.recent, RECOVERY_SHARE))
            .count()
    };
    let served = count(is_served);
    let failing = count(fails);
    served > 0 && (failing <= 1 || failing * RECOVERY_SHARE < failing + served)
}

#[cfg(test)]
mod tests;
