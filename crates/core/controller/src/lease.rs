//! The owner's side of the lease protocol: a pure state machine that decides when a node may serve
//! a floating IP and when it must stop. See `docs/explanation/how-it-works.md`.
//!
//! A *lease* is the owner's time-limited right to serve. The owner requests and extends the lease
//! by renewals, which the leader grants. A move *revokes* the token, and the leader then grants no
//! further lease. A release tells the leader that this node has stopped for good, so that a move
//! need not wait for the lease to end.

pub(crate) mod manager;
pub(crate) mod messages;

use messages::{Release, ReleaseSource, Renewal, RenewalRefusal};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::{
    BootTime, DisabledRule, FloatingIpName, Incarnation, NodeId, Owner, Profile, Timing, Token,
};

/// Number of floating IPs from which their renewals are aligned.
const ALIGNED_ADDRESSES_MIN: usize = 10;
/// Maximum number of unanswered renewals. Older ones are dropped, and their responses are ignored.
const OUTSTANDING_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseClientInput {
    /// The committed owner of the address, sent on every state change.
    State {
        /// The owner, which may be another node.
        owner: Option<Owner>,
    },
    /// The leader granted a renewal.
    Granted {
        /// The renewal's token.
        token: Token,
        /// The renewal's sequence number.
        seq: u64,
        /// Lease duration, counted from the time the renewal was sent.
        lease: Duration,
    },
    /// The keepers of a long lease have stood in for the quorum.
    Confirmed {
        token: Token,
        /// Time before they were asked. A lease counts from it.
        at: BootTime,
    },
    /// The leader refused a renewal.
    Refused {
        /// The renewal's token.
        token: Token,
        /// The renewal's sequence number.
        seq: u64,
        /// The reason for the rejection.
        why: RenewalRefusal,
    },
    /// The machine was paused for this long and its clock did not count it, as in a guest paused
    /// together with its clocks. Pauses that the clock counts need no input, because the lease
    /// keeps running.
    ///
    /// Production never sends this input, because its signs of a pause can be false. It only blocks
    /// the address until the next grant.
    Suspended {
        /// Estimated length of the pause.
        gap: Duration,
    },
    /// The token is fully stopped: listeners are closed and the address is verified to be gone.
    /// Responds to [`LeaseClientAction::Stop`].
    Stopped {
        token: Token,
        /// Number of the completed stop. The address may have been held again between an earlier
        /// stop and the latest one.
        number: u64,
    },
    /// The leader has changed. The new leader has no renewal from this client yet, and the election
    /// has used up much of the lease.
    NewLeader,
    /// The address cannot be held here, so give up the token. A new token may be assigned later.
    Release,
    /// The node is shutting down, so release the address.
    Shutdown,
    /// Time has passed: [`LeaseClient::next_wake`] is due.
    Tick,
}

/// An action that the lease client asks its caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseClientAction {
    /// Send this renewal to the leader immediately, because the lease counts from now.
    SendRenew(Renewal),
    /// Serve the address under this token, no longer than `until`.
    Hold {
        token: Token,
        /// End of the lease, on this machine's clock.
        until: BootTime,
    },
    /// Stop serving, and respond with [`LeaseClientInput::Stopped`] when all resources are
    /// released.
    Stop {
        token: Token,
        /// Sequence number of this stop.
        number: u64,
        why: LeaseStopReason,
    },
    /// Send this release to the leader. Repeated until the state shows another owner.
    SendReleased(Release),
}

/// Reason why an owner stops serving.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LeaseStopReason {
    /// The cluster revoked the address, or the node is shutting down. There is time for a graceful
    /// stop.
    Planned,
    /// The lease has expired, or another node may own the address. The stop must be immediate.
    Involuntary,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// This node does not own the address.
    Idle,
    /// This node is the committed owner, but has no valid lease. The flag is set if resources of an
    /// earlier lease may remain.
    Acquiring {
        token: Token,
        may_have_resources: bool,
    },
    /// This node holds a lease until `until`.
    Holding { token: Token, until: BootTime },
    /// The final stop is in progress. No more renewals are sent.
    Ending { token: Token },
    /// The token is released. The release is repeated until the state shows another owner.
    Released { token: Token },
}

/// Lease client for one floating IP, for one incarnation of a node.
#[derive(Debug, Clone)]
pub struct LeaseClient {
    ip: FloatingIpName,
    node: NodeId,
    incarnation: Incarnation,
    timing: Timing,
    phase: Phase,
    /// The highest token that this incarnation has given up. It is never renewed again.
    highest_given_up: Option<Token>,
    seq: u64,
    /// Send times of the unanswered renewals.
    sent: BTreeMap<u64, BootTime>,
    /// Time of the last renewal or release. `None` makes the next one due immediately.
    last_sent: Option<BootTime>,
    /// Time at which the renewal after the last granted one was due, unless the leader or the token
    /// has changed since.
    renewal_due_at: Option<BootTime>,
    /// The time from `renewal_due_at` to the last grant, until the caller takes it.
    renewal_delay: Option<Duration>,
    /// Whether a held lease is renewed at the multiples of the interval.
    is_aligned: bool,
    /// The number of the newest stop.
    stops: u64,
    shutting_down: bool,
}

impl LeaseClient {
    /// Creates a client without a lease, regardless of any lease of a previous incarnation.
    pub fn new(ip: FloatingIpName, node: NodeId, incarnation: Incarnation, timing: Timing) -> Self {
        Self {
            ip,
            node,
            incarnation,
            timing,
            phase: Phase::Idle,
            highest_given_up: None,
            seq: 0,
            sent: BTreeMap::new(),
            last_sent: None,
            renewal_due_at: None,
            renewal_delay: None,
            is_aligned: false,
            stops: 0,
            shutting_down: false,
        }
    }

    /// Sets the timing. Leases already granted are unchanged.
    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
        self.renewal_due_at = None;
    }

    /// Returns the time by which the last grant was late, once. An election does not count, because
    /// it lasts as long as the timings say.
    pub fn take_renewal_delay(&mut self) -> Option<Duration> {
        self.renewal_delay.take()
    }

    /// Sets the number of floating IPs in the cluster. Many addresses renew at the same times, so
    /// that their renewals share packets and quorum rounds.
    pub fn set_address_count(&mut self, count: usize) {
        self.is_aligned = count >= ALIGNED_ADDRESSES_MIN;
    }

    /// Whether the clients of the other addresses renew at the same times as this one.
    pub const fn is_aligned(&self) -> bool {
        self.is_aligned
    }

    /// Processes one input and returns the resulting actions. `now` is this machine's monotonic
    /// clock.
    pub fn step(&mut self, now: BootTime, input: LeaseClientInput) -> Vec<LeaseClientAction> {
        let mut actions = Vec::new();
        // The lease may have ended while the process was suspended, so every input checks for
        // expiry first.
        let is_tick = matches!(input, LeaseClientInput::Tick);
        let checks_expiry = DisabledRule::IgnoreSuspend.hook(true, is_tick);
        if checks_expiry {
            self.stop_if_expired(now, &mut actions);
        }
        self.measure_lapse(now, &input);

        match input {
            LeaseClientInput::State { owner } => self.follow_owner(owner.as_ref(), &mut actions),
            LeaseClientInput::Granted { token, seq, lease } => {
                self.granted(now, token, seq, lease, &mut actions);
            }
            LeaseClientInput::Confirmed { token, at } => {
                self.confirmed(now, token, at, &mut actions);
            }
            LeaseClientInput::Refused { token, seq, why } => {
                self.refused(token, seq, why, &mut actions);
            }
            LeaseClientInput::Suspended { gap } => self.suspended(now, gap, &mut actions),
            LeaseClientInput::Stopped { token, number } => self.stopped(token, number),
            LeaseClientInput::Release => self.give_up_gracefully(&mut actions),
            LeaseClientInput::Shutdown => {
                self.shutting_down = true;
                self.give_up_gracefully(&mut actions);
            }
            // Renew immediately, and do not measure the election as a late renewal.
            LeaseClientInput::NewLeader => {
                self.last_sent = None;
                self.renewal_due_at = None;
            }
            LeaseClientInput::Tick => {}
        }
        self.send_if_due(now, &mut actions);
        actions
    }

    /// Measures a stall that has cost the lease. The stall ends with the first news from the
    /// cluster. The caller records such delays, which show how much margin the timing leaves.
    fn measure_lapse(&mut self, now: BootTime, input: &LeaseClientInput) {
        use LeaseClientInput::{NewLeader, Refused, State};

        let lacks_lease = matches!(self.phase, Phase::Acquiring { .. });
        let is_from_cluster = matches!(input, NewLeader | Refused { .. } | State { .. });
        if lacks_lease
            && is_from_cluster
            && let Some(due) = self.renewal_due_at.take()
        {
            // An outage that no profile would bridge tells no profile from another.
            let longest = Timing::of(Profile::Wan).renewal_delay_max();
            self.renewal_delay = Some(now.since(due)).filter(|delay| *delay <= longest);
        }
    }

    fn stop_if_expired(&mut self, now: BootTime, actions: &mut Vec<LeaseClientAction>) {
        if let Phase::Holding { token, until } = self.phase
            && now >= until
        {
            // This node may still own the token, so a new grant may follow.
            self.phase = Phase::Acquiring {
                token,
                may_have_resources: true,
            };
            self.stop(token, LeaseStopReason::Involuntary, actions);
        }
    }

    /// Returns the owner if it is this incarnation.
    fn mine<'o>(&self, owner: Option<&'o Owner>) -> Option<&'o Owner> {
        let owner = owner?;
        let is_mine = owner.node == self.node && owner.incarnation == self.incarnation;
        let is_mine = DisabledRule::OldIncarnationRenews.hook(is_mine, owner.node == self.node);
        is_mine.then_some(owner)
    }

    /// Follows the committed owner: acquires a new token of this incarnation, and gives up a token
    /// that is revoked or replaced. A revoked token stops gracefully, because the move waits for
    /// the release or the lease's end. A replaced token stops immediately, because another owner
    /// may already serve.
    fn follow_owner(&mut self, owner: Option<&Owner>, actions: &mut Vec<LeaseClientAction>) {
        let newest = owner.map(|owner| owner.token);
        if let Some(held) = self.token()
            && newest.is_some_and(|newest| newest < held)
        {
            return; // This state is older than the one that assigned the token.
        }

        match self.mine(owner) {
            Some(owner) if self.token() == Some(owner.token) => {
                if owner.revoked {
                    self.give_up_gracefully(actions);
                }
            }
            // This incarnation has another token now. Drop all that belongs to the former one.
            Some(owner) => {
                self.give_up_immediately(actions);
                self.sent.clear();
                self.last_sent = None;
                self.renewal_due_at = None;
                // A token that was given up is never acquired again, because the leader may rely on
                // its release.
                let was_given_up = self
                    .highest_given_up
                    .is_some_and(|highest| owner.token <= highest);
                self.phase = if was_given_up {
                    Phase::Released { token: owner.token }
                } else {
                    Phase::Acquiring {
                        token: owner.token,
                        may_have_resources: false,
                    }
                };
                // Even an unused token is released, which spares the next move the wait for a
                // lease.
                if owner.revoked || self.shutting_down {
                    self.give_up_gracefully(actions);
                }
            }
            None => {
                self.give_up_immediately(actions);
                self.sent.clear();
                self.phase = Phase::Idle;
            }
        }
    }

    /// Stops immediately and marks the token as given up, because the state no longer assigns it.
    /// Resources under the former token must not remain.
    fn give_up_immediately(&mut self, actions: &mut Vec<LeaseClientAction>) {
        if let Phase::Holding { token, .. }
        | Phase::Acquiring {
            token,
            may_have_resources: true,
        }
        | Phase::Ending { token } = self.phase
        {
            self.stop(token, LeaseStopReason::Involuntary, actions);
        }
        self.highest_given_up = self.highest_given_up.max(self.token());
    }

    fn stop(&mut self, token: Token, why: LeaseStopReason, actions: &mut Vec<LeaseClientAction>) {
        self.stops += 1;
        actions.push(LeaseClientAction::Stop {
            token,
            number: self.stops,
            why,
        });
    }

    fn give_up_gracefully(&mut self, actions: &mut Vec<LeaseClientAction>) {
        self.give_up(LeaseStopReason::Planned, actions);
    }

    /// Gives up the token permanently: first stops serving, then releases it.
    fn give_up(&mut self, why: LeaseStopReason, actions: &mut Vec<LeaseClientAction>) {
        let (Phase::Acquiring { token, .. } | Phase::Holding { token, .. }) = self.phase else {
            return;
        };

        // Stop even if the address was never held, so that `Released` always rests on an
        // observation.
        self.stop(token, why, actions);
        self.highest_given_up = self.highest_given_up.max(Some(token));
        self.last_sent = None;
        self.sent.clear();
        self.phase = Phase::Ending { token };

        if DisabledRule::ReleasedBeforeStopped.is_seeded() {
            self.phase = Phase::Released { token };
        }
    }

    /// Extends the lease by a grant, unless the grant is stale.
    fn granted(
        &mut self,
        now: BootTime,
        granted: Token,
        seq: u64,
        lease: Duration,
        actions: &mut Vec<LeaseClientAction>,
    ) {
        // Ignore responses that are duplicates, or belong to a former token or a dropped renewal.
        let Some(sent) = self.sent.remove(&seq) else {
            return;
        };
        let (Phase::Acquiring { token, .. } | Phase::Holding { token, .. }) = self.phase else {
            return;
        };
        if token != granted {
            return;
        }

        // The leader counts from its grant. Counting from the earlier request makes the lease end
        // here first, however late the response arrives.
        let until = sent + lease;
        let until = DisabledRule::LeaseFromReceipt.hook(until, now + lease);

        let extends_lease = match self.phase {
            Phase::Holding { until: current, .. } => until > current,
            _ => true,
        };

        if extends_lease && now < until {
            self.renewal_delay = self
                .renewal_due_at
                .replace(sent + self.timing.renew)
                .map(|due| now.since(due));
            self.phase = Phase::Holding { token, until };
            actions.push(LeaseClientAction::Hold { token, until });
        }
    }

    /// Extends the lease without a grant.
    fn confirmed(
        &mut self,
        now: BootTime,
        token: Token,
        at: BootTime,
        actions: &mut Vec<LeaseClientAction>,
    ) {
        let present_end = match self.phase {
            Phase::Acquiring { token: own, .. } if own == token => now,
            Phase::Holding { token: own, until } if own == token => until,
            _ => return,
        };

        let until = at + self.timing.lease;
        if until > present_end {
            // The next grant may come much later, and then says nothing about the margins.
            self.renewal_due_at = None;
            self.phase = Phase::Holding { token, until };
            actions.push(LeaseClientAction::Hold { token, until });
        }
    }

    fn refused(
        &mut self,
        refused: Token,
        seq: u64,
        why: RenewalRefusal,
        actions: &mut Vec<LeaseClientAction>,
    ) {
        // After any other refusal, another node may still grant the same renewal.
        let is_current = self.sent.contains_key(&seq) && self.token() == Some(refused);
        if !is_current || !why.is_final() {
            return;
        }

        // After a revocation, the successor waits for this node. Otherwise it may already serve.
        if why == RenewalRefusal::Revoked {
            self.give_up_gracefully(actions);
        } else {
            self.give_up(LeaseStopReason::Involuntary, actions);
        }
    }

    /// Accounts for time that passed elsewhere while this clock was paused.
    fn suspended(&mut self, now: BootTime, gap: Duration, actions: &mut Vec<LeaseClientAction>) {
        if DisabledRule::IgnoreSuspend.is_seeded() {
            return;
        }

        self.sent.clear(); // The recorded send times are too late by the gap.
        self.last_sent = None;
        if let Phase::Ending { token } = self.phase {
            // The time for a graceful stop may have run out during the pause.
            self.stop(token, LeaseStopReason::Involuntary, actions);
        }

        if let Phase::Holding { token, until } = self.phase {
            let until = until - gap;
            self.phase = Phase::Holding { token, until };
            if now < until {
                actions.push(LeaseClientAction::Hold { token, until });
            } else {
                self.stop_if_expired(now, actions);
            }
        }
    }

    fn stopped(&mut self, gone: Token, number: u64) {
        let is_latest = number == self.stops;
        let is_latest = DisabledRule::AnyStopCounts.hook(is_latest, true);
        if !is_latest {
            return;
        }

        match self.phase {
            Phase::Ending { token } if token == gone => {
                self.phase = Phase::Released { token };
                self.last_sent = None;
            }
            Phase::Acquiring { token, .. } if token == gone => {
                self.phase = Phase::Acquiring {
                    token,
                    may_have_resources: false,
                };
            }
            _ => {}
        }
    }

    /// Sends the next renewal, or repeats the release, if the interval has passed.
    fn send_if_due(&mut self, now: BootTime, actions: &mut Vec<LeaseClientAction>) {
        if now < self.next_send() {
            return;
        }

        match self.phase {
            Phase::Acquiring { token, .. } | Phase::Holding { token, .. } => {
                self.seq += 1;
                // A granted lease counts from this time.
                self.sent.insert(self.seq, now);
                if self.sent.len() > OUTSTANDING_MAX {
                    self.sent.pop_first();
                }
                self.last_sent = Some(now);
                actions.push(LeaseClientAction::SendRenew(Renewal {
                    ip: self.ip.clone(),
                    node: self.node,
                    incarnation: self.incarnation,
                    token,
                    seq: self.seq,
                    // If this stays false despite grants, the grants do not arrive. After the time
                    // of two leases, the leader treats this owner as failed.
                    holding: matches!(self.phase, Phase::Holding { .. }),
                }));
            }
            Phase::Released { token } => {
                self.last_sent = Some(now);
                actions.push(LeaseClientAction::SendReleased(Release {
                    ip: self.ip.clone(),
                    node: self.node,
                    incarnation: self.incarnation,
                    token,
                    by: ReleaseSource::Holder,
                }));
            }
            // In `Ending`, the release must wait until the stop is confirmed.
            Phase::Idle | Phase::Ending { .. } => {}
        }
    }

    /// Returns the time of the next renewal or release. Alignment only makes it earlier.
    fn next_send(&self) -> BootTime {
        let Some(sent) = self.last_sent else {
            return BootTime::default();
        };

        let is_aligned = self.is_aligned && matches!(self.phase, Phase::Holding { .. });
        if !is_aligned {
            return sent + self.timing.renew;
        }

        let offset = sent.0.as_nanos().checked_rem(self.timing.renew.as_nanos());
        let offset = offset
            .and_then(|nanos| u64::try_from(nanos).ok())
            .unwrap_or_default();
        sent + self
            .timing
            .renew
            .saturating_sub(Duration::from_nanos(offset))
    }

    /// Returns the deadline for the next [`LeaseClientInput::Tick`].
    pub fn next_wake(&self) -> Option<BootTime> {
        let next = self.next_send();
        match self.phase {
            Phase::Idle | Phase::Ending { .. } => None,
            Phase::Acquiring { .. } | Phase::Released { .. } => Some(next),
            Phase::Holding { until, .. } => Some(next.min(until)),
        }
    }

    /// Returns the token and the end of the lease, if this node may serve at `now`.
    pub fn holding(&self, now: BootTime) -> Option<(Token, BootTime)> {
        match self.phase {
            Phase::Holding { token, until } if now < until => Some((token, until)),
            _ => None,
        }
    }

    /// Returns this incarnation's current token, in any phase.
    pub fn token(&self) -> Option<Token> {
        match self.phase {
            Phase::Idle => None,
            Phase::Acquiring { token, .. }
            | Phase::Holding { token, .. }
            | Phase::Ending { token }
            | Phase::Released { token } => Some(token),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::Profile;

    const ME: NodeId = NodeId(1);

    fn holder() -> LeaseClient {
        let ip = FloatingIpName::new("public").unwrap();
        LeaseClient::new(ip, ME, Incarnation(7), Timing::of(Profile::Lan))
    }

    fn mine(epoch: u64) -> LeaseClientInput {
        let token = Token::new(1, epoch);
        let incarnation = Incarnation(7);
        LeaseClientInput::State {
            owner: Some(Owner {
                node: ME,
                incarnation,
                token,
                since: twinsite_model::WallTime::default(),
                revoked: false,
            }),
        }
    }

    fn at(millis: u64) -> BootTime {
        BootTime(Duration::from_millis(millis))
    }

    /// Returns the times in milliseconds of the first three renewals. The leader grants each
    /// immediately.
    fn renewal_times(addresses: usize, first: u64) -> [u128; 3] {
        let mut holder = holder();
        let token = Token::new(1, 1);
        let lease = Duration::from_millis(320);
        holder.set_address_count(addresses);

        let mut now = at(first);
        [1, 2, 3].map(|seq| {
            let sent = now;
            let actions = holder.step(now, mine(1));
            assert!(
                matches!(&actions[..], [LeaseClientAction::SendRenew(renewal)] if renewal.seq == seq)
            );
            holder.step(now, LeaseClientInput::Granted { token, seq, lease });
            now = holder.next_wake().unwrap();
            sent.0.as_millis()
        })
    }

    #[test]
    fn many_addresses_renew_together_and_never_later_than_one() {
        assert_eq!(renewal_times(9, 1_007), [1_007, 1_032, 1_057]);
        for first in 1_000..1_025 {
            assert_eq!(renewal_times(10, first), [first.into(), 1_025, 1_050]);
        }
    }

    #[test]
    fn only_a_revoked_owner_has_time_for_a_graceful_stop() {
        for (refusal, expected) in [
            (RenewalRefusal::Revoked, LeaseStopReason::Planned),
            (RenewalRefusal::NotOwner, LeaseStopReason::Involuntary),
            (RenewalRefusal::Released, LeaseStopReason::Involuntary),
        ] {
            let mut holder = holder();
            holder.step(at(1_000), mine(1));

            let refused = LeaseClientInput::Refused {
                token: Token::new(1, 1),
                seq: 1,
                why: refusal,
            };
            let actions = holder.step(at(1_001), refused);
            assert!(
                matches!(actions[..], [LeaseClientAction::Stop { why, .. }] if why == expected),
                "{refusal}: {actions:?}"
            );
        }
    }

    /// A token that cannot be held is given up permanently, but the next token is still accepted.
    #[test]
    fn a_release_is_sent_only_after_the_stop_completes() {
        let mut holder = holder();
        let token = Token::new(1, 1);
        let actions = holder.step(at(1_000), mine(1));
        assert!(
            matches!(&actions[..], [LeaseClientAction::SendRenew(renewal)] if renewal.seq == 1)
        );
        let lease = Duration::from_millis(320);
        holder.step(
            at(1_001),
            LeaseClientInput::Granted {
                token,
                seq: 1,
                lease,
            },
        );
        let actions = holder.step(at(1_002), LeaseClientInput::Release);
        let stop = LeaseClientAction::Stop {
            token,
            number: 1,
            why: LeaseStopReason::Planned,
        };
        assert_eq!(
            actions,
            [stop],
            "no release is reported before the address is gone"
        );
        assert_eq!(
            holder.step(at(1_003), LeaseClientInput::Release),
            [],
            "once"
        );
        assert_eq!(
            holder.step(at(1_003), mine(1)),
            [],
            "the same token is not taken again"
        );
        let actions = holder.step(at(1_004), LeaseClientInput::Stopped { token, number: 1 });
        assert!(
            matches!(&actions[..], [LeaseClientAction::SendReleased(release)] if release.token == token)
        );

        let actions = holder.step(at(1_005), mine(2));
        assert!(
            matches!(&actions[..], [LeaseClientAction::SendRenew(renewal)] if renewal.token == Token::new(1, 2)),
            "{actions:?}"
        );
    }
}
