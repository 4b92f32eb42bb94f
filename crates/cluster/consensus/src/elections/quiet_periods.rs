//! The periods in which a leader without a quorum sends nothing.
//!
//! Each message renews a voter's lease, so a leader that is still heard keeps its voters from
//! electing another. Quiet periods alternate with attempts to reach a quorum again.
//!
//! openraft's `quorum_loss_probe_interval` does the same, but always after `election_max`. Only one
//! heartbeat is in flight, so a distant leader exceeds that time whenever one is lost.

use openraft::Instant;
use std::time::Duration;
use twinsite_model::{DisabledRule, Timing};

/// Number of heartbeats in a row that a distant voter may miss before its leader falls silent.
/// Without a spare voter, a loss of 2 % takes two in a row about once a minute. The quiet period
/// would then end the owner's lease, which the next heartbeat could have saved.
const LOST_HEARTBEATS: u32 = 3;

/// Tracks when a quorum last confirmed this node as the leader.
pub(crate) struct QuietPeriods<Time> {
    /// `None` while this node does not lead.
    confirmation: Option<Confirmation<Time>>,
}

struct Confirmation<Time> {
    term: u64,
    /// Sending time of the newest message that a quorum has acknowledged, or the start of the term.
    at: Time,
    election_max: Duration,
}

impl<Time> Default for QuietPeriods<Time> {
    fn default() -> Self {
        Self { confirmation: None }
    }
}

impl<Time: Instant> QuietPeriods<Time> {
    /// Records that this node leads in a term, with the newest message that a quorum acknowledged.
    pub(crate) fn record_leader(&mut self, term: u64, acknowledged: Option<Time>, timing: &Timing) {
        let known = self.confirmation.as_ref();
        let known = known.filter(|known| known.term == term);
        let known_at = known.map_or_else(Time::now, |known| known.at);

        self.confirmation = Some(Confirmation {
            term,
            at: acknowledged.unwrap_or(known_at),
            election_max: timing.election_max,
        });
    }

    pub(crate) fn record_follower(&mut self) {
        self.confirmation = None;
    }

    /// Whether the leader of this term must send nothing now. `lost_heartbeat` is the time that a
    /// lost heartbeat costs because of the voters' distance.
    pub(crate) fn is_quiet(&self, term: u64, lost_heartbeat: Duration) -> bool {
        let Some(confirmation) = self.in_term(term) else {
            return false;
        };
        let patience = confirmation.election_max + LOST_HEARTBEATS * lost_heartbeat;
        let Some(overdue) = confirmation.at.elapsed().checked_sub(patience) else {
            return false;
        };

        // A period covers the voters' lease and an election.
        let period = 2 * confirmation.election_max;
        let is_quiet = (overdue.as_nanos() / period.as_nanos()).is_multiple_of(2);
        DisabledRule::LeaderWithoutQuorumSpeaks.hook(is_quiet, false)
    }

    /// Returns the age of the newest message that a quorum has acknowledged in this term.
    pub(crate) fn confirmation_age(&self, term: u64) -> Option<Duration> {
        Some(self.in_term(term)?.at.elapsed())
    }

    fn in_term(&self, term: u64) -> Option<&Confirmation<Time>> {
        let confirmation = self.confirmation.as_ref();
        confirmation.filter(|known| known.term == term)
    }
}
