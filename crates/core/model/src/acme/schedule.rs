//! The schedule of orders: their time, authority, challenge type and node. It depends only on the
//! replicated state, so delays and rate limits hold across failovers and restarts.

use super::{
    AcmeState, HostNames, IssuedCertificate, ManagedCertificate, OrderFailure, stored_error,
};
use crate::ids::NodeId;
use crate::spec::{AcmeSpec, AuthoritySpec, ChallengeKind};
use crate::time::WallTime;
use std::time::Duration;

/// Maximum number of automatic issuances in [`ISSUANCE_PERIOD`]. It is Let's Encrypt's limit for
/// one set of names.
const ISSUANCES_MAX: usize = 5;
/// See [`ISSUANCES_MAX`]. A shorter certificate lifetime replaces it.
const ISSUANCE_PERIOD: Duration = Duration::from_hours(7 * 24);
/// Number of times that the retry delay doubles.
const DOUBLINGS_MAX: u32 = 6;
/// Number of consecutive failures after which the next authority gets its turn.
const FAILURES_PER_AUTHORITY: u32 = 2;
/// Number of consecutive failures that raise the alarm while the certificate is still far from its
/// end.
const FAILURES_FOR_ALARM: u32 = 3;

/// The next attempt to get a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderPlan {
    /// Earliest time of the attempt.
    pub at: WallTime,
    pub authority: AuthoritySpec,
    /// The challenge types, the preferred one first.
    pub challenges: Vec<ChallengeKind>,
}

impl IssuedCertificate {
    fn lifetime(&self) -> Duration {
        self.expires.since(self.begins)
    }

    /// Returns a time shortly before two thirds of the lifetime.
    fn default_renewal(&self, random: u64) -> WallTime {
        let latest = self.lifetime() / 3 * 2;
        pick(
            [self.begins.plus(latest / 20 * 19), self.begins.plus(latest)],
            random,
        )
    }
}

fn pick([start, end]: [WallTime; 2], random: u64) -> WallTime {
    WallTime(start.0 + random % end.0.saturating_sub(start.0).max(1))
}

impl ManagedCertificate {
    /// Plans the next attempt.
    pub fn plan(&self, acme: &AcmeSpec, hosts: &HostNames) -> OrderPlan {
        let (failures, retry_at) = match &self.failure {
            Some(failure) => (failure.count, failure.retry_at),
            None => (0, WallTime(0)),
        };
        let due = self.due_at(acme).max(retry_at);
        let allowed_at = |authority: &AuthoritySpec| {
            self.rate_limits
                .get(&authority.directory)
                .map_or(due, |until| due.max(*until))
        };

        // The authorities take turns after failures. A rate limit passes the turn to the next one.
        let mut authorities = acme.authorities();
        let turn = (failures / FAILURES_PER_AUTHORITY) as usize % authorities.len();
        authorities.rotate_left(turn);
        let earliest = (0..authorities.len()).min_by_key(|index| allowed_at(&authorities[*index]));
        let authority = authorities.swap_remove(earliest.unwrap_or(0));

        // One challenge type may be blocked, so each failure puts another type first.
        let mut challenges = acme.challenges_for(hosts).to_vec();
        let turn = failures as usize % challenges.len();
        challenges.rotate_left(turn);

        OrderPlan {
            at: allowed_at(&authority),
            authority,
            challenges,
        }
    }

    /// Returns the time from which a new certificate is needed, regardless of failures.
    fn due_at(&self, acme: &AcmeSpec) -> WallTime {
        if self.is_requested || self.order.is_some() {
            return WallTime(0);
        }
        let Some(current) = &self.current else {
            return WallTime(0);
        };

        let is_configured = |url: &String| acme.authorities().iter().any(|it| it.directory == *url);
        // A certificate of a former authority, such as a staging service, is replaced immediately.
        if !current.authority.as_ref().is_none_or(is_configured) {
            return WallTime(0);
        }

        let wanted = if self.is_key_lost {
            WallTime(0)
        } else {
            self.renew_at
        };
        if self.issuances.len() < ISSUANCES_MAX {
            return wanted;
        }

        // The limit is reached, so the oldest issuance must leave the period first.
        let period = ISSUANCE_PERIOD.min(current.lifetime());
        wanted.max(self.issuances[0].plus(period))
    }

    /// Makes a certificate the current one, and ends the order. `random` spreads the renewals.
    pub fn install(&mut self, certificate: IssuedCertificate, now: WallTime, random: u64) {
        if certificate.authority.is_some() {
            self.issuances.push(now);
            self.issuances
                .drain(..self.issuances.len().saturating_sub(ISSUANCES_MAX));
        }
        self.renew_at = certificate.default_renewal(random);

        let replaced = self.current.replace(certificate);
        if !self.is_key_lost {
            self.previous = replaced;
        }
        self.window = None;
        self.order = None;
        self.failure = None;
        self.is_key_lost = false;
        self.is_requested = false;
        self.rate_limits.retain(|_, until| *until > now);
    }

    /// Moves the renewal into the authority's window. An empty window, or one after the expiry, is
    /// ignored.
    pub fn follow_window(&mut self, window: [WallTime; 2], random: u64) {
        let Some(current) = &self.current else { return };
        if self.window != Some(window) && window[0] < window[1] && window[0] < current.expires {
            self.window = Some(window);
            // The last tenth of the lifetime is reserved for retries.
            let latest = current.begins.plus(current.lifetime() / 10 * 9);
            self.renew_at = pick(window, random).min(latest);
        }
    }

    /// Records a failure and delays the next attempt. `node` is the issuer, if another node may do
    /// better.
    pub fn fail(&mut self, acme: &AcmeSpec, error: &str, node: Option<NodeId>, now: WallTime) {
        let before = self.failure.as_ref().map_or(0, |failure| failure.count);
        self.failure = Some(OrderFailure {
            count: before.saturating_add(1),
            error: stored_error(error),
            at: now,
            retry_at: now.plus(
                acme.retry_delay
                    .0
                    .saturating_mul(1 << before.min(DOUBLINGS_MAX)),
            ),
            node,
        });
    }

    /// Whether an operator should look at the certificate: its orders fail repeatedly, or the
    /// renewal is overdue.
    pub fn needs_attention(&self, now: WallTime) -> bool {
        let failures = self.failure.as_ref().map_or(0, |failure| failure.count);
        if self.is_key_lost {
            return failures > 0;
        }
        let Some(current) = &self.current else {
            return failures > 0;
        };

        let is_late = current.expires.since(now) < current.lifetime() / 4;
        let is_overdue = failures > 0 || now.since(self.renew_at) > current.lifetime() / 20;
        failures >= FAILURES_FOR_ALARM || (is_late && is_overdue)
    }
}

/// Chooses the issuer among the reachable serving nodes, which are sorted by id. The issuer stays
/// unless it is unreachable, or the newest failure may be local to it.
pub fn choose_issuer(state: &AcmeState, reachable: &[NodeId]) -> Option<NodeId> {
    let failures = state
        .certificates
        .values()
        .filter_map(|managed| managed.failure.as_ref());
    let suspect = failures
        .max_by_key(|failure| failure.at)
        .and_then(|failure| failure.node);
    let has_running_order = state
        .certificates
        .values()
        .any(|it| it.order.is_some() && it.failure.is_none());

    if let Some(issuer) = state.issuer
        && reachable.contains(&issuer)
        && (suspect != Some(issuer) || has_running_order)
    {
        return Some(issuer);
    }

    let next = reachable.iter().find(|node| Some(**node) > state.issuer);
    next.or(reachable.first()).copied()
}

#[cfg(test)]
mod tests;
