//! The leader's side of the lease protocol: decides which owner may keep serving. See
//! `docs/explanation/how-it-works.md`.
//!
//! A *quorum round* confirms that this node still leads, and that its state is current.

use super::messages::{Release, ReleaseSource, Renewal, RenewalAnswer, RenewalRefusal};
use crate::input::{CallId, ProposalId, QuorumRoundError, RoundId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::{
    BootTime, DisabledRule, FloatingIpName, Incarnation, LeaseBound, NodeId, Owner, State, Timing,
    Token,
};

/// Maximum number of queued renewals, far above one per address and retry. Further renewals are
/// rejected, and their senders retry.
const WAITING_MAX: usize = 4_096;

/// Grants leases during one leader term. The record of grants is lost with the term, so the next
/// leader waits for them to expire.
#[derive(Debug, Clone)]
pub(crate) struct LeaseManager {
    /// Time of the election. Every grant of an earlier leader followed a quorum round before it.
    elected_at: BootTime,
    /// Time at which all grants of earlier leaders have expired by this leader's clock.
    earlier_ended: BootTime,
    /// Time at which those grants have expired on every clock within the drift bound.
    earlier_fenced: BootTime,
    /// Renewals that arrived after the running round began, and need the next one.
    waiting: Vec<(CallId, Renewal)>,
    round: Option<QuorumRound>,
    addresses: BTreeMap<FloatingIpName, AddressLeases>,
    /// Arrival time of each owner's last renewal, for any address.
    last_renewals: BTreeMap<NodeId, BootTime>,
}

#[derive(Debug, Clone)]
struct QuorumRound {
    id: RoundId,
    began: BootTime,
    /// The renewals that arrived before the round began.
    judged: Vec<(CallId, Renewal)>,
}

/// Lease state of one address in this term.
#[derive(Debug, Clone, Default)]
struct AddressLeases {
    grant: Option<Grant>,
    /// The token and the arrival time of the owner's last renewal, whatever its answer was.
    last_renewal: Option<(Token, BootTime)>,
    /// Time since which the owner has been reporting no lease despite a grant.
    misses_grants_since: Option<BootTime>,
    released: BTreeMap<(Token, Incarnation), ReleaseSource>,
    /// Proposed revocations, neither applied nor rejected yet.
    proposed: BTreeSet<ProposalId>,
}

/// The latest grant for one address, with the latest expiry of all grants in this term. A
/// specification that shortens the lease must not shorten the wait for earlier grants.
#[derive(Debug, Clone, Copy)]
struct Grant {
    token: Token,
    at: BootTime,
    /// Time at which the grants have expired by this leader's clock.
    ended: BootTime,
    /// Time at which the grants have expired on every clock within the drift bound.
    fenced: BootTime,
}

/// Responses and follow-up actions that result from a renewal or a round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GrantOutcome {
    pub(crate) answers: Vec<(CallId, RenewalAnswer)>,
    pub(crate) start: Option<RoundId>,
    /// Owners that renewed in time after a long silence.
    pub(crate) near_failover: Vec<NearFailover>,
}

/// An owner that renewed in time after being silent for more than half a lease, within one term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NearFailover {
    pub(crate) ip: FloatingIpName,
    pub(crate) owner: NodeId,
    pub(crate) token: Token,
    pub(crate) silent_for: Duration,
}

impl GrantOutcome {
    fn refuse(&mut self, call: CallId, renewal: &Renewal, why: RenewalRefusal) {
        self.answers.push((
            call,
            RenewalAnswer::Refused {
                seq: renewal.seq,
                why,
            },
        ));
    }
}

impl LeaseManager {
    /// Creates the state for a new term. `bound` is the longest lease that any leader may have
    /// granted.
    pub(crate) fn new(elected_at: BootTime, bound: LeaseBound) -> Self {
        let mut lease_manager = Self {
            elected_at,
            earlier_ended: elected_at,
            earlier_fenced: elected_at,
            waiting: Vec::new(),
            round: None,
            addresses: BTreeMap::new(),
            last_renewals: BTreeMap::new(),
        };
        lease_manager.extend_wait(bound);
        lease_manager
    }

    /// Extends the wait for earlier leaders' grants to `bound`. The specification that allowed such
    /// a lease may have been committed before the election, but applied here only after it.
    pub(crate) fn extend_wait(&mut self, bound: LeaseBound) {
        if DisabledRule::NewTermDoesNotWait.is_seeded() {
            return;
        }
        let wait = DisabledRule::WaitWithoutDrift.hook(bound.wait, bound.lease);

        self.earlier_ended = self.earlier_ended.max(self.elected_at + bound.lease);
        self.earlier_fenced = self.earlier_fenced.max(self.elected_at + wait);
    }

    /// Queues a renewal. It is decided after a quorum round that begins after its arrival. `round`
    /// is the ID to use if a round must begin now.
    pub(crate) fn renew(
        &mut self,
        now: BootTime,
        timing: &Timing,
        state: &State,
        round: RoundId,
        (call, renewal): (CallId, Renewal),
    ) -> GrantOutcome {
        let mut grant_outcome = GrantOutcome::default();
        if self.waiting.len() >= WAITING_MAX {
            grant_outcome.refuse(call, &renewal, RenewalRefusal::Busy);
            return grant_outcome;
        }
        if DisabledRule::GrantWithoutRound.is_seeded() {
            self.answer(now, timing, state, (call, renewal), &mut grant_outcome);
            return grant_outcome;
        }

        self.note_arrival(now, state, &renewal);
        self.waiting.push((call, renewal));
        if DisabledRule::GrantFromOlderRound.is_seeded()
            && let Some(running) = &mut self.round
        {
            running.judged.extend(self.waiting.pop());
        }

        grant_outcome.start = self.start_round(now, round);
        grant_outcome
    }

    /// Records what the committed owner's renewal shows, for [`Self::silent_at`]. Each renewal
    /// shows that the owner lives. But an owner that still has no lease after a grant does not get
    /// the responses.
    fn note_arrival(&mut self, now: BootTime, state: &State, renewal: &Renewal) {
        let leases = self.addresses.entry(renewal.ip.clone()).or_default();
        let is_from_owner = state
            .owner(&renewal.ip)
            .is_some_and(|owner| is_owner(owner, renewal));
        if !is_from_owner {
            return;
        }

        leases.last_renewal = Some((renewal.token, now));
        self.last_renewals.insert(renewal.node, now);
        let was_granted = leases
            .grant
            .is_some_and(|grant| grant.token == renewal.token);
        if renewal.holding {
            leases.misses_grants_since = None;
        } else if was_granted {
            leases.misses_grants_since.get_or_insert(now);
        }
    }

    /// Starts a round for the waiting renewals, unless one is running.
    fn start_round(&mut self, now: BootTime, id: RoundId) -> Option<RoundId> {
        if self.round.is_some() || self.waiting.is_empty() {
            return None;
        }
        self.round = Some(QuorumRound {
            id,
            began: now,
            judged: std::mem::take(&mut self.waiting),
        });
        Some(id)
    }

    /// Handles the end of a round; `state` is applied up to its read index. `next` is the ID to use
    /// if another round must begin.
    pub(crate) fn round_done(
        &mut self,
        now: BootTime,
        timing: &Timing,
        state: &State,
        (round, outcome): (RoundId, Result<(), QuorumRoundError>),
        next: RoundId,
    ) -> GrantOutcome {
        let mut grant_outcome = GrantOutcome::default();
        let Some(done) = self.round.take_if(|running| running.id == round) else {
            return grant_outcome; // The round was abandoned or belongs to an earlier term.
        };

        for (call, renewal) in done.judged {
            match outcome {
                Ok(()) => self.answer(now, timing, state, (call, renewal), &mut grant_outcome),
                Err(QuorumRoundError) => {
                    grant_outcome.refuse(call, &renewal, RenewalRefusal::NoQuorum);
                }
            }
        }
        grant_outcome.start = self.start_round(now, next);
        grant_outcome
    }

    /// Abandons a round that has run for two leases. Its renewals are rejected, and their senders
    /// retry.
    pub(crate) fn abandon_overdue_round(
        &mut self,
        now: BootTime,
        timing: &Timing,
        next: RoundId,
    ) -> GrantOutcome {
        let mut grant_outcome = GrantOutcome::default();
        let overdue = |round: &mut QuorumRound| now.since(round.began) >= 2 * timing.lease;
        let Some(lost) = self.round.take_if(overdue) else {
            return grant_outcome;
        };
        for (call, renewal) in lost.judged {
            grant_outcome.refuse(call, &renewal, RenewalRefusal::NoQuorum);
        }
        grant_outcome.start = self.start_round(now, next);
        grant_outcome
    }

    /// Grants or rejects a renewal, based on the quorum-confirmed state. Adds the answer and any
    /// warning to `grant_outcome`. Records the end of a granted lease, for which a later move may
    /// have to wait.
    fn answer(
        &mut self,
        now: BootTime,
        timing: &Timing,
        state: &State,
        (call, renewal): (CallId, Renewal),
        grant_outcome: &mut GrantOutcome,
    ) {
        if let Err(why) = self.check(state, &renewal) {
            grant_outcome.refuse(call, &renewal, why);
            return;
        }

        let silent_for = self
            .last_grant(&renewal.ip, renewal.token)
            .map(|last| now.since(last));
        self.note_grant(now, timing, &renewal);
        // The lease counts from the time at which the owner sent the renewal.
        grant_outcome.answers.push((
            call,
            RenewalAnswer::Granted {
                seq: renewal.seq,
                lease: timing.lease,
            },
        ));

        // Operators are warned of an owner that was silent for half a lease. The longest lease that
        // may still hold is the measure, because after a change to a shorter one the owner may
        // renew at its former pace.
        let lease = state.lease_bound().lease.max(timing.lease);
        if let Some(silent_for) = silent_for.filter(|silent_for| *silent_for > lease / 2) {
            let Renewal {
                ip,
                node: owner,
                token,
                ..
            } = renewal;
            grant_outcome.near_failover.push(NearFailover {
                ip,
                owner,
                token,
                silent_for,
            });
        }
    }

    /// Checks that the sender is the committed owner, and that its token is neither revoked nor
    /// released. Also rejects the renewal while a revocation is only proposed.
    fn check(&self, state: &State, renewal: &Renewal) -> Result<(), RenewalRefusal> {
        let owner = state.owner(&renewal.ip).ok_or(RenewalRefusal::NotOwner)?;

        let is_from_owner = is_owner(owner, renewal);
        let is_from_owner = DisabledRule::OldIncarnationRenews.hook(
            is_from_owner,
            owner.node == renewal.node && owner.token == renewal.token,
        );
        if !is_from_owner {
            return Err(RenewalRefusal::NotOwner);
        }

        let is_revoked = DisabledRule::GrantAfterRevoke.hook(owner.revoked, false);
        if is_revoked {
            return Err(RenewalRefusal::Revoked);
        }

        // After a release, a move does not wait for leases. A delayed renewal must not get one.
        let is_released = self.is_released(&renewal.ip, owner);
        let is_released = DisabledRule::ReleasedGrantedAgain.hook(is_released, false);
        if is_released {
            return Err(RenewalRefusal::Released);
        }

        // A proposed revocation may already be committed, although the local state does not show
        // it.
        let leases = self.addresses.get(&renewal.ip);
        let is_proposed = leases.is_some_and(|leases| !leases.proposed.is_empty());
        let is_proposed = DisabledRule::GrantAfterProposedRevoke.hook(is_proposed, false);
        let is_proposed = DisabledRule::GrantAfterRevoke.hook(is_proposed, false);
        if is_proposed {
            return Err(RenewalRefusal::MoveProposed);
        }

        Ok(())
    }

    fn note_grant(&mut self, now: BootTime, timing: &Timing, renewal: &Renewal) {
        let ended = now + timing.lease;
        let fenced = now + timing.wait();
        let fenced = DisabledRule::WaitWithoutDrift.hook(fenced, ended);

        let leases = self.addresses.entry(renewal.ip.clone()).or_default();
        let before = leases.grant.replace(Grant {
            token: renewal.token,
            at: now,
            ended,
            fenced,
        });
        if let (Some(before), Some(grant)) = (before, &mut leases.grant) {
            assert!(before.at <= grant.at, "the leader's clock never goes back");
            grant.ended = grant.ended.max(before.ended);
            grant.fenced = grant.fenced.max(before.fenced);
        }
    }

    /// Records a final release by an owner or its guardian. Returns whether it was new.
    pub(crate) fn released(&mut self, release: &Release) -> bool {
        let leases = self.addresses.entry(release.ip.clone()).or_default();
        // After a graceful release, the guardian also reports when the process exits. The first
        // report counts.
        let incarnation = (release.token, release.incarnation);
        let is_news = !leases.released.contains_key(&incarnation);
        leases.released.entry(incarnation).or_insert(release.by);
        is_news
    }

    /// Records that a revocation is about to be proposed. No lease is granted from now on.
    pub(crate) fn revocation_proposed(&mut self, ip: &FloatingIpName, ticket: ProposalId) {
        self.addresses
            .entry(ip.clone())
            .or_default()
            .proposed
            .insert(ticket);
    }

    /// Records that the revocation was applied, or certainly never will be.
    pub(crate) fn revocation_settled(&mut self, ip: &FloatingIpName, ticket: ProposalId) {
        if let Some(leases) = self.addresses.get_mut(ip) {
            leases.proposed.remove(&ticket);
        }
    }

    /// Drops obsolete records once the address has an owner with this token.
    pub(crate) fn set_owner(&mut self, ip: &FloatingIpName, token: Token) {
        if let Some(leases) = self.addresses.get_mut(ip) {
            leases.misses_grants_since = None;
            leases
                .released
                .retain(|(released, _), _| *released >= token);
        }
    }

    /// Whether the owner's token was released.
    pub(crate) fn is_released(&self, ip: &FloatingIpName, owner: &Owner) -> bool {
        self.released_by(ip, owner).is_some()
    }

    /// Returns the source of the release of the owner's token, if any.
    pub(crate) fn released_by(&self, ip: &FloatingIpName, owner: &Owner) -> Option<ReleaseSource> {
        self.addresses
            .get(ip)?
            .released
            .get(&(owner.token, owner.incarnation))
            .copied()
    }

    /// Returns the time of this term's last grant for the token.
    pub(crate) fn last_grant(&self, ip: &FloatingIpName, token: Token) -> Option<BootTime> {
        let grant = self.addresses.get(ip)?.grant?;
        (grant.token == token).then_some(grant.at)
    }

    /// Returns the arrival time of a node's last renewal in this term.
    pub(crate) fn last_renewal_of(&self, node: NodeId) -> Option<BootTime> {
        self.last_renewals.get(&node).copied()
    }

    /// Returns the time at which every lease has expired on every clock within the drift bound,
    /// assuming no further grants.
    pub(crate) fn fence_at(&self, ip: &FloatingIpName) -> BootTime {
        if DisabledRule::SkipWait.is_seeded() {
            return self.elected_at;
        }
        let granted = self.addresses.get(ip).and_then(|leases| leases.grant);
        granted.map_or(self.earlier_fenced, |grant| {
            grant.fenced.max(self.earlier_fenced)
        })
    }

    /// Returns the latest [`Self::fence_at`] of any address.
    pub(crate) fn all_fenced_at(&self) -> BootTime {
        let grants = self.addresses.values().filter_map(|leases| leases.grant);
        grants
            .map(|grant| grant.fenced)
            .fold(self.earlier_fenced, BootTime::max)
    }

    /// Returns the time at which the owner counts as silent: all grants have expired by this
    /// leader's clock, and no renewal has arrived for a lease. An owner that keeps renewing but reports no lease
    /// is not receiving the responses, and also counts as silent. `seen` is the time at which this
    /// term first saw it as the owner.
    pub(crate) fn silent_at(
        &self,
        ip: &FloatingIpName,
        owner: &Owner,
        seen: BootTime,
        timing: &Timing,
    ) -> BootTime {
        let leases = self.addresses.get(ip);
        if let Some(since) = leases.and_then(|leases| leases.misses_grants_since) {
            return since + 2 * timing.lease;
        }

        // A new owner gets the time of one lease for its first renewal.
        let mut silent_at = self.earlier_ended.max(seen + timing.lease);
        let Some(leases) = leases else {
            return silent_at;
        };

        if let Some(grant) = leases.grant
            && grant.token == owner.token
        {
            silent_at = silent_at.max(grant.ended);
        }
        if let Some((token, arrived)) = leases.last_renewal
            && token == owner.token
        {
            silent_at = silent_at.max(arrived + timing.lease);
        }
        silent_at
    }

    /// Rejects all waiting renewals, so that their senders retry at the new leader.
    pub(crate) fn end(&mut self) -> GrantOutcome {
        let mut grant_outcome = GrantOutcome::default();
        let judged = self
            .round
            .take()
            .map(|round| round.judged)
            .unwrap_or_default();
        for (call, renewal) in judged.into_iter().chain(std::mem::take(&mut self.waiting)) {
            grant_outcome.refuse(call, &renewal, RenewalRefusal::NotLeader);
        }
        grant_outcome
    }
}

fn is_owner(owner: &Owner, renewal: &Renewal) -> bool {
    owner.node == renewal.node
        && owner.incarnation == renewal.incarnation
        && owner.token == renewal.token
}
