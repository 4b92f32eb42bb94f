//! The leader's side of the lease protocol: decides which owner may keep serving. See `docs/how-it-works.md`.

use crate::input::{CallId, RoundFailed, RoundId, Ticket};
use crate::lease_messages::{Release, ReleasedBy, Renewal, RenewalAnswer, RenewalRefusal};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::{
    BootTime, Fault, Faults, FloatingIpName, Incarnation, LeaseBound, NodeId, Owner, State, Timing, Token,
};

/// Maximum number of queued renewals, far above one per address and retry. Further renewals are rejected, and
/// their senders retry.
const WAITING_MAX: usize = 4_096;

/// Grants leases during one leader term. The record of grants is lost with the term, so the next leader waits
/// for them to expire.
#[derive(Debug, Clone)]
pub(crate) struct Grantor {
    /// Time of the election. Every grant of an earlier leader followed a quorum round before it.
    elected_at: BootTime,
    /// Time at which all grants of earlier leaders have expired by this leader's clock.
    earlier_ended: BootTime,
    /// Time at which those grants have expired on every clock within the drift bound.
    earlier_fenced: BootTime,
    /// Renewals that arrived after the running round began, and need the next one.
    waiting: Vec<(CallId, Renewal)>,
    round: Option<Round>,
    addresses: BTreeMap<FloatingIpName, Memory>,
    faults: Faults,
}

/// The running quorum round.
#[derive(Debug, Clone)]
struct Round {
    id: RoundId,
    began: BootTime,
    /// The renewals that arrived before the round began.
    judged: Vec<(CallId, Renewal)>,
}

/// Lease state of one address in this term.
#[derive(Debug, Clone, Default)]
struct Memory {
    grant: Option<Grant>,
    /// Arrival times of the owner's unanswered renewals.
    asked: BTreeMap<CallId, BootTime>,
    /// Time since which the owner has been reporting no lease despite a grant.
    deaf_since: Option<BootTime>,
    released: BTreeMap<(Token, Incarnation), ReleasedBy>,
    /// Proposed revocations, neither applied nor rejected yet.
    proposed: BTreeSet<Ticket>,
}

/// The latest grant for one address, with the latest expiry of all grants in this term. A specification that
/// shortens the lease must not shorten the wait for earlier grants.
#[derive(Debug, Clone, Copy)]
struct Grant {
    token: Token,
    at: BootTime,
    ended: BootTime,
    fenced: BootTime,
}

/// Responses and follow-up actions that result from a renewal or a round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Granting {
    pub(crate) answers: Vec<(CallId, RenewalAnswer)>,
    pub(crate) start: Option<RoundId>,
    /// Owners that renewed in time after a long silence.
    pub(crate) nearly: Vec<Nearly>,
}

/// An owner that renewed in time after being silent for more than half a lease, within one term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Nearly {
    pub(crate) ip: FloatingIpName,
    pub(crate) owner: NodeId,
    pub(crate) token: Token,
    pub(crate) silent_for: Duration,
}

impl Granting {
    fn refuse(&mut self, call: CallId, renewal: &Renewal, why: RenewalRefusal) {
        self.answers.push((call, RenewalAnswer::Refused { seq: renewal.seq, why }));
    }
}

impl Grantor {
    /// Creates the state for a new term. `bound` is the longest lease that any leader may have granted.
    pub(crate) fn new(elected_at: BootTime, bound: LeaseBound, faults: Faults) -> Self {
        let mut grantor = Self {
            elected_at,
            earlier_ended: elected_at,
            earlier_fenced: elected_at,
            waiting: Vec::new(),
            round: None,
            addresses: BTreeMap::new(),
            faults,
        };
        grantor.outwait(bound);
        grantor
    }

    /// Extends the wait for earlier leaders' grants to `bound`. The specification that allowed such a lease
    /// may have been committed before the election, but applied here only after it.
    pub(crate) fn outwait(&mut self, bound: LeaseBound) {
        if self.faults.has(Fault::NewTermDoesNotWait) {
            return;
        }
        let wait = if self.faults.has(Fault::WaitWithoutDrift) { bound.lease } else { bound.wait };
        self.earlier_ended = self.earlier_ended.max(self.elected_at + bound.lease);
        self.earlier_fenced = self.earlier_fenced.max(self.elected_at + wait);
    }

    /// Queues a renewal. It is decided after a quorum round that begins after its arrival. `round` is the ID
    /// to use if a round must begin now.
    pub(crate) fn renew(
        &mut self,
        now: BootTime,
        timing: &Timing,
        state: &State,
        round: RoundId,
        (call, renewal): (CallId, Renewal),
    ) -> Granting {
        let mut granting = Granting::default();
        if self.waiting.len() >= WAITING_MAX {
            granting.refuse(call, &renewal, RenewalRefusal::Busy);
            return granting;
        }
        if self.faults.has(Fault::GrantWithoutRound) {
            self.answer(now, timing, state, (call, renewal), &mut granting);
            return granting;
        }
        let memory = self.addresses.entry(renewal.ip.clone()).or_default();
        if state.owner(&renewal.ip).is_some_and(|owner| is_owner(owner, &renewal)) {
            memory.asked.insert(call, now);
            let granted = memory.grant.is_some_and(|grant| grant.token == renewal.token);
            memory.deaf_since = match (renewal.holding, granted) {
                (true, _) => None,
                (false, true) => memory.deaf_since.or(Some(now)),
                (false, false) => memory.deaf_since,
            };
        }
        match &mut self.round {
            Some(running) if self.faults.has(Fault::GrantFromOlderRound) => {
                running.judged.push((call, renewal));
            }
            _ => self.waiting.push((call, renewal)),
        }
        granting.start = self.start_round(now, round);
        granting
    }

    fn start_round(&mut self, now: BootTime, id: RoundId) -> Option<RoundId> {
        if self.round.is_some() || self.waiting.is_empty() {
            return None;
        }
        self.round = Some(Round { id, began: now, judged: std::mem::take(&mut self.waiting) });
        Some(id)
    }

    /// Handles the end of a round; `state` is applied up to its read index. `next` is the ID to use if
    /// another round must begin.
    pub(crate) fn round_done(
        &mut self,
        now: BootTime,
        timing: &Timing,
        state: &State,
        (round, outcome): (RoundId, Result<(), RoundFailed>),
        next: RoundId,
    ) -> Granting {
        let mut granting = Granting::default();
        let Some(done) = self.round.take_if(|running| running.id == round) else {
            return granting; // The round was abandoned or belongs to an earlier term.
        };
        for (call, renewal) in done.judged {
            self.forget_call(&renewal.ip, call);
            match outcome {
                Ok(()) => self.answer(now, timing, state, (call, renewal), &mut granting),
                Err(RoundFailed) => granting.refuse(call, &renewal, RenewalRefusal::NoQuorum),
            }
        }
        granting.start = self.start_round(now, next);
        granting
    }

    /// Abandons a round that has run for two leases. Its renewals are rejected, and their senders retry.
    pub(crate) fn give_up_round(&mut self, now: BootTime, timing: &Timing, next: RoundId) -> Granting {
        let mut granting = Granting::default();
        let overdue = |round: &mut Round| now.since(round.began) >= 2 * timing.lease;
        let Some(lost) = self.round.take_if(overdue) else { return granting };
        for (call, renewal) in lost.judged {
            self.forget_call(&renewal.ip, call);
            granting.refuse(call, &renewal, RenewalRefusal::NoQuorum);
        }
        granting.start = self.start_round(now, next);
        granting
    }

    fn forget_call(&mut self, ip: &FloatingIpName, call: CallId) {
        if let Some(memory) = self.addresses.get_mut(ip) {
            memory.asked.remove(&call);
        }
    }

    /// Grants or rejects a renewal, based on the quorum-confirmed state.
    fn answer(
        &mut self,
        now: BootTime,
        timing: &Timing,
        state: &State,
        (call, renewal): (CallId, Renewal),
        granting: &mut Granting,
    ) {
        if let Err(why) = self.check(state, &renewal) {
            granting.refuse(call, &renewal, why);
            return;
        }
        let silent_for = self.last_grant(&renewal.ip, renewal.token).map(|last| now.since(last));
        self.note_grant(now, timing, &renewal);
        granting.answers.push((call, RenewalAnswer::Granted { seq: renewal.seq, lease: timing.lease }));
        if let Some(silent_for) = silent_for.filter(|silent_for| *silent_for > timing.lease / 2) {
            let Renewal { ip, node: owner, token, .. } = renewal;
            granting.nearly.push(Nearly { ip, owner, token, silent_for });
        }
    }

    fn check(&self, state: &State, renewal: &Renewal) -> Result<(), RenewalRefusal> {
        let owner = state.owner(&renewal.ip).ok_or(RenewalRefusal::NotOwner)?;
        let other_life_allowed = self.faults.has(Fault::OldIncarnationRenews)
            && owner.node == renewal.node
            && owner.token == renewal.token;
        if !is_owner(owner, renewal) && !other_life_allowed {
            return Err(RenewalRefusal::NotOwner);
        }
        if owner.revoked && !self.faults.has(Fault::GrantAfterRevoke) {
            return Err(RenewalRefusal::Revoked);
        }
        let Some(memory) = self.addresses.get(&renewal.ip) else { return Ok(()) };
        if memory.released.contains_key(&(owner.token, owner.incarnation))
            && !self.faults.has(Fault::ReleasedGrantedAgain)
        {
            return Err(RenewalRefusal::Released);
        }
        let ignores_proposed =
            self.faults.has(Fault::GrantAfterProposedRevoke) || self.faults.has(Fault::GrantAfterRevoke);
        if !memory.proposed.is_empty() && !ignores_proposed {
            return Err(RenewalRefusal::MoveProposed);
        }
        Ok(())
    }

    fn note_grant(&mut self, now: BootTime, timing: &Timing, renewal: &Renewal) {
        let (ended, fenced) = (now + timing.lease, now + wait(timing, &self.faults));
        let memory = self.addresses.entry(renewal.ip.clone()).or_default();
        let before = memory.grant.replace(Grant { token: renewal.token, at: now, ended, fenced });
        if let (Some(before), Some(grant)) = (before, &mut memory.grant) {
            assert!(before.at <= grant.at, "the leader's clock never goes back");
            grant.ended = grant.ended.max(before.ended);
            grant.fenced = grant.fenced.max(before.fenced);
        }
    }

    /// Records a final release by an owner or its guardian. Returns whether it was new.
    pub(crate) fn released(&mut self, release: &Release) -> bool {
        let memory = self.addresses.entry(release.ip.clone()).or_default();
        // After a graceful release, the guardian also reports when the process exits. The first report counts.
        let life = (release.token, release.incarnation);
        let is_news = !memory.released.contains_key(&life);
        memory.released.entry(life).or_insert(release.by);
        is_news
    }

    /// Records that a revocation is about to be proposed. No lease is granted from now on.
    pub(crate) fn revocation_proposed(&mut self, ip: &FloatingIpName, ticket: Ticket) {
        self.addresses.entry(ip.clone()).or_default().proposed.insert(ticket);
    }

    /// Records that the revocation was applied, or certainly never will be.
    pub(crate) fn revocation_settled(&mut self, ip: &FloatingIpName, ticket: Ticket) {
        if let Some(memory) = self.addresses.get_mut(ip) {
            memory.proposed.remove(&ticket);
        }
    }

    /// Drops obsolete records once the address has an owner with this token.
    pub(crate) fn owner_is(&mut self, ip: &FloatingIpName, token: Token) {
        if let Some(memory) = self.addresses.get_mut(ip) {
            memory.deaf_since = None;
            memory.released.retain(|(released, _), _| *released >= token);
        }
    }

    /// Whether the owner's token was released.
    pub(crate) fn is_released(&self, ip: &FloatingIpName, owner: &Owner) -> bool {
        self.released_by(ip, owner).is_some()
    }

    /// Returns the source of the release of the owner's token, if any.
    pub(crate) fn released_by(&self, ip: &FloatingIpName, owner: &Owner) -> Option<ReleasedBy> {
        self.addresses.get(ip)?.released.get(&(owner.token, owner.incarnation)).copied()
    }

    /// Returns the time of this term's last grant for the token.
    pub(crate) fn last_grant(&self, ip: &FloatingIpName, token: Token) -> Option<BootTime> {
        let grant = self.addresses.get(ip)?.grant?;
        (grant.token == token).then_some(grant.at)
    }

    /// Returns the time at which every lease has expired on every clock within the drift bound, assuming no further grants.
    pub(crate) fn fence_at(&self, ip: &FloatingIpName) -> BootTime {
        if self.faults.has(Fault::SkipWait) {
            return self.elected_at;
        }
        let granted = self.addresses.get(ip).and_then(|memory| memory.grant);
        granted.map_or(self.earlier_fenced, |grant| grant.fenced.max(self.earlier_fenced))
    }

    /// Returns the time at which the owner counts as silent: all grants have expired by this leader's clock,
    /// and no renewal is pending. An owner that keeps renewing but reports no lease is not receiving the
    /// responses, and also counts as silent. `seen` is the time at which this term first saw it as the owner.
    pub(crate) fn silent_at(
        &self,
        ip: &FloatingIpName,
        owner: &Owner,
        seen: BootTime,
        timing: &Timing,
    ) -> BootTime {
        let memory = self.addresses.get(ip);
        if let Some(since) = memory.and_then(|memory| memory.deaf_since) {
            return since + 2 * timing.lease;
        }
        let granted = memory.and_then(|memory| memory.grant).filter(|grant| grant.token == owner.token);
        let asked = memory.and_then(|memory| memory.asked.values().max());
        let unborn = seen + timing.lease;
        let ended = granted.map_or(self.earlier_ended, |grant| grant.ended.max(self.earlier_ended));
        asked.map_or(ended, |asked| ended.max(*asked + timing.lease)).max(unborn)
    }

    /// Rejects all waiting renewals, so that their senders retry at the new leader.
    pub(crate) fn end(&mut self) -> Granting {
        let mut granting = Granting::default();
        let judged = self.round.take().map(|round| round.judged).unwrap_or_default();
        for (call, renewal) in judged.into_iter().chain(std::mem::take(&mut self.waiting)) {
            granting.refuse(call, &renewal, RenewalRefusal::NotLeader);
        }
        granting
    }
}

fn is_owner(owner: &Owner, renewal: &Renewal) -> bool {
    owner.node == renewal.node && owner.incarnation == renewal.incarnation && owner.token == renewal.token
}

/// Returns the fencing wait `W`, or just the lease if a seeded fault disables the drift margin.
fn wait(timing: &Timing, faults: &Faults) -> Duration {
    if faults.has(Fault::WaitWithoutDrift) { timing.lease } else { timing.wait() }
}
