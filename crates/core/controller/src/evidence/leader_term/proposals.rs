//! The leader's pending proposals, their retries, and the revocations that still block grants.

use crate::input::{CallId, ProposalId};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::{BootTime, FloatingIpName, NodeId, Revision};

/// Initial and maximum back-off before a proposal on the same subject is retried.
const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The proposals of one term, from their submission until the local state shows their outcome.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProposalTracker {
    proposals: BTreeMap<ProposalId, PendingProposal>,
    /// Number of pending proposals on each subject.
    busy: BTreeMap<Subject, u32>,
    retries: BTreeMap<Subject, Retry>,
    /// Applied revocations that the local state does not show yet.
    settling: Vec<(Revision, FloatingIpName, ProposalId)>,
    /// Revocations with an unknown outcome, each with the first proposal whose outcome settles it.
    unknown: Vec<(FloatingIpName, ProposalId, ProposalId)>,
}

/// Subject of a proposal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Journal(FloatingIpName),
    /// The provider's routing of an address.
    Routing(FloatingIpName),
    /// The results of moves that have ended.
    MoveResults,
    /// The choice of the primary Redis.
    Redis,
    Incarnation(NodeId),
    Verdicts,
    /// The writers of TCP routes.
    Writers,
    /// The application site.
    Application,
    /// The announced addresses.
    Announced,
    /// The end of a pause.
    Pause,
    /// The end of an abandoned drill.
    Drill,
    /// The cluster's time.
    Clock,
    /// The record of outages.
    Outages,
    /// The closures of second entrances.
    Entrances,
    /// The end of a trial.
    Trial,
    /// The end of the leases of earlier specifications.
    LongerLeases,
    /// The grants and ends of long leases.
    LongLeases,
    /// The storage format.
    Format,
    /// Rooms of the embedded store.
    Rooms,
    /// A no-op whose outcome settles all earlier proposals.
    Barrier,
    /// An operator's removal of a node, or withdrawal of a certificate.
    Exclusion,
    /// Any other operator request.
    Request(CallId),
}

#[derive(Debug, Clone)]
pub(crate) struct PendingProposal {
    pub(crate) subject: Subject,
    /// The address whose owner loses the right to renew.
    pub(crate) revokes: Option<FloatingIpName>,
    /// Whether it begins an automatic failover, which the breaker counts.
    pub(crate) fails_over: bool,
    /// The operator request that waits for the outcome.
    pub(crate) call: Option<CallId>,
    /// The address whose old owner the operator attested to be powered off.
    pub(crate) attests: Option<FloatingIpName>,
    /// The address whose move the operator aborts.
    pub(crate) aborts: Option<FloatingIpName>,
}

impl PendingProposal {
    /// Creates an automatic proposal of the controller.
    pub(crate) fn own(subject: Subject) -> Self {
        Self {
            subject,
            revokes: None,
            fails_over: false,
            call: None,
            attests: None,
            aborts: None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Retry {
    at: BootTime,
    pause: Duration,
}

impl ProposalTracker {
    /// Whether a proposal on this subject is allowed now.
    pub(crate) fn may_propose(&self, now: BootTime, subject: &Subject) -> bool {
        !self.busy.contains_key(subject)
            && self
                .retries
                .get(subject)
                .is_none_or(|retry| now >= retry.at)
    }

    /// Whether a proposal on this subject is pending.
    pub(crate) fn is_busy(&self, subject: &Subject) -> bool {
        self.busy.contains_key(subject)
    }

    /// Whether no proposal is pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.proposals.is_empty()
    }

    pub(crate) fn next_retry(&self, now: BootTime) -> Option<BootTime> {
        self.retries
            .values()
            .map(|retry| retry.at)
            .filter(|at| *at > now)
            .min()
    }

    /// Registers a submitted proposal.
    pub(super) fn insert(&mut self, ticket: ProposalId, pending: PendingProposal) {
        *self.busy.entry(pending.subject.clone()).or_default() += 1;
        self.proposals.insert(ticket, pending);
    }

    /// Removes and returns a completed proposal. Returns `None` if it belongs to an earlier term.
    pub(crate) fn remove(&mut self, ticket: ProposalId) -> Option<PendingProposal> {
        let pending = self.proposals.remove(&ticket)?;
        if let Some(count) = self.busy.get_mut(&pending.subject) {
            *count -= 1;
            if *count == 0 {
                self.busy.remove(&pending.subject);
            }
        }
        Some(pending)
    }

    /// Resets the back-off of a subject after a success.
    pub(crate) fn succeeded(&mut self, subject: &Subject) {
        self.retries.remove(subject);
    }

    /// Increases the back-off of a subject after a failure.
    pub(crate) fn failed(&mut self, now: BootTime, subject: &Subject) {
        let pause = self
            .retries
            .get(subject)
            .map_or(RETRY_MIN, |retry| (2 * retry.pause).min(RETRY_MAX));
        self.retries.insert(
            subject.clone(),
            Retry {
                at: now + pause,
                pause,
            },
        );
    }

    /// Records that a revocation was applied at this revision.
    pub(crate) fn revocation_applied(
        &mut self,
        ip: FloatingIpName,
        ticket: ProposalId,
        revision: Revision,
    ) {
        self.settling.push((revision, ip, ticket));
    }

    /// Records a revocation with an unknown outcome. It blocks grants until proposal `next` or a
    /// later one has a known outcome. That proposal follows the revocation in the log, if the
    /// revocation is there at all.
    pub(crate) fn revocation_unknown(
        &mut self,
        ip: FloatingIpName,
        ticket: ProposalId,
        next: ProposalId,
    ) {
        self.unknown.push((ip, ticket, next));
    }

    /// Removes and returns the applied revocations that a state at this revision shows.
    pub(super) fn take_revocations_shown_at(
        &mut self,
        revision: Revision,
    ) -> impl Iterator<Item = (FloatingIpName, ProposalId)> {
        self.settling
            .extract_if(.., move |(applied_at, ..)| *applied_at <= revision)
            .map(|(_, ip, ticket)| (ip, ticket))
    }

    /// Removes and returns the revocations whose unknown outcome this later proposal settles.
    pub(super) fn take_revocations_settled_by(
        &mut self,
        done: ProposalId,
    ) -> impl Iterator<Item = (FloatingIpName, ProposalId)> {
        self.unknown
            .extract_if(.., move |(.., next)| *next <= done)
            .map(|(ip, ticket, _)| (ip, ticket))
    }

    pub(super) fn has_unknown_revocation(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// Returns the number of automatic failovers that may have begun but are not in the local state
    /// yet. It errs on the high side.
    pub(crate) fn failovers_under_way(&self) -> usize {
        let proposed = self
            .proposals
            .values()
            .filter(|pending| pending.fails_over)
            .count();
        proposed + self.settling.len() + self.unknown.len()
    }

    /// Returns the operator requests that still wait for a response.
    pub(crate) fn waiting_calls(&self) -> impl Iterator<Item = CallId> {
        self.proposals.values().filter_map(|pending| pending.call)
    }
}
