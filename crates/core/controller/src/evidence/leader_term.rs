//! The evidence that a leader collects in one term. A later leader must collect it again.

mod alarms;
mod placement;
mod proposals;
mod reports;
mod restarts;
mod timeline;

pub(crate) use placement::{DifferenceTimer, DifferenceTimers, FailedTask, ServiceRecord};
pub(crate) use proposals::{PendingProposal, Subject};
pub(crate) use reports::ReportChange;

use super::proofs::ProofLog;
use super::routes::RouteStates;
use super::verdicts::HealthVotes;
use crate::duties::outages::RunningOutages;
use crate::input::ProposalId;
use crate::lease::manager::LeaseManager;
use crate::report::NodeReport;
use alarms::AlarmState;
use placement::PlacementMemory;
use proposals::ProposalTracker;
use reports::ReportLog;
use std::collections::BTreeSet;
use timeline::StateTimeline;
use twinsite_model::state::FloatingIpState;
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{BootTime, FloatingIpName, NodeId, RoomKey, SharedMap, State, Timing};

/// State of one term in which this node is the leader.
#[derive(Debug, Clone)]
pub(crate) struct LeaderTerm {
    pub(crate) term: u64,
    /// Time at which this node learnt of its election, which is never before the election itself.
    pub(crate) elected_at: BootTime,
    /// Whether the local state includes everything committed before the election, in particular the
    /// longest lease that an earlier leader may have granted.
    pub(crate) caught_up: bool,
    /// The last time at which this leader had no contact with a majority.
    pub(crate) isolated_at: Option<BootTime>,
    /// Time of the next scheduled evaluation.
    pub(crate) wake: Option<BootTime>,
    /// The floating IPs of the last observed state.
    floating_ips: SharedMap<FloatingIpName, FloatingIpState>,

    pub(crate) lease_manager: LeaseManager,
    pub(crate) reports: ReportLog,
    pub(crate) health_votes: HealthVotes,
    pub(crate) routes: RouteStates,
    pub(crate) proofs: ProofLog,
    pub(crate) proposals: ProposalTracker,
    pub(crate) timeline: StateTimeline,
    pub(crate) placement: PlacementMemory,
    pub(crate) alarms: AlarmState,
    pub(crate) running_outages: RunningOutages,
    /// The rooms that nodes have reported since the last maintenance.
    pub(crate) rooms_in_use: BTreeSet<RoomKey>,
}

impl LeaderTerm {
    pub(crate) fn new(term: u64, now: BootTime, lease_manager: LeaseManager) -> Self {
        Self {
            term,
            elected_at: now,
            caught_up: false,
            isolated_at: None,
            wake: Some(now),
            floating_ips: SharedMap::new(),
            lease_manager,
            reports: ReportLog::default(),
            health_votes: HealthVotes::default(),
            routes: RouteStates::default(),
            proofs: ProofLog::default(),
            proposals: ProposalTracker::default(),
            timeline: StateTimeline::new(now),
            placement: PlacementMemory::default(),
            alarms: AlarmState::default(),
            running_outages: RunningOutages::default(),
            rooms_in_use: BTreeSet::new(),
        }
    }

    /// Stores a report, unless a newer report or a later incarnation of the node is known.
    pub(crate) fn take_report(
        &mut self,
        now: BootTime,
        timing: &Timing,
        mut report: NodeReport,
    ) -> ReportChange {
        let known = self.reports.latest(report.node).map(|(_, known)| known);

        // Only some reports carry votes, so an overtaken report may still have the newest votes.
        if known.is_none_or(|known| known.incarnation <= report.incarnation) {
            let changes = self.health_votes.changes;
            self.health_votes.take(now, &report);
            if self.health_votes.changes != changes {
                self.routes.invalidate(report.node);
            }
        }

        let is_stale = known.is_some_and(|known| {
            (known.incarnation, known.seq) >= (report.incarnation, report.seq)
        });
        if is_stale {
            return ReportChange::None;
        }

        let has_same_observations = known.is_some_and(|known| {
            known.incarnation == report.incarnation
                && known.routes == report.routes
                && known.faults == report.faults
        });
        if !has_same_observations {
            self.routes.invalidate(report.node);
        }

        // The votes and the rooms can be large, and are stored only once.
        report.upstreams = None;
        *report.vote_changes = crate::VoteChanges::default();
        let rooms = std::mem::take(&mut report.rooms_in_use);
        self.rooms_in_use.extend(rooms);

        // A holder's probe of itself never leaves the host.
        for seen in report.floating_ips.values_mut() {
            if seen.held.is_some() {
                seen.outside = None;
            }
        }

        self.reports.insert(now, timing, report)
    }

    /// Whether a node's latest report lacks a revision that was committed a lease before it
    /// arrived.
    pub(crate) fn lags(&self, node: NodeId, timing: &Timing) -> bool {
        let (agreed_at, agreed) = self.timeline.older_revision();
        self.reports
            .latest(node)
            .is_some_and(|(at, report)| at >= agreed_at + timing.lease && report.applied < agreed)
    }

    /// Brings each part up to date with the replicated state.
    pub(crate) fn observe_state(&mut self, now: BootTime, state: &State) {
        for (ip, ticket) in self.proposals.take_revocations_shown_at(state.revision) {
            self.lease_manager.revocation_settled(&ip, ticket);
        }
        self.timeline.observe_cluster(now, state);
        self.timeline.observe_long_leases(now, state);

        let before = std::mem::replace(&mut self.floating_ips, state.floating_ips.clone());
        for ip in changed_keys(&before, &state.floating_ips) {
            let Some(entry) = state.floating_ips.get(ip) else {
                continue;
            };

            if let Some(owner) = &entry.owner
                && self.timeline.owner_seen(ip, owner.token).is_none()
            {
                self.timeline.record_owner(now, ip, owner.token);
                self.lease_manager.set_owner(ip, owner.token);
                self.placement.unattached.remove(ip);
            }

            // An operator's attestation holds for one move only.
            if entry.operation.is_none() {
                self.placement.attested.remove(ip);
            }

            self.timeline.observe_progress(now, ip, entry);
        }
    }

    /// Registers a submitted proposal.
    pub(crate) fn add_proposal(&mut self, ticket: ProposalId, pending: PendingProposal) {
        if let Some(ip) = &pending.revokes {
            self.lease_manager.revocation_proposed(ip, ticket);
        }
        self.proposals.insert(ticket, pending);
    }

    /// Records that this proposal has a known outcome. That settles earlier unknown ones, because
    /// the state now shows their effect.
    pub(crate) fn settle_earlier_proposals(&mut self, done: ProposalId) {
        self.caught_up = true;
        for (ip, ticket) in self.proposals.take_revocations_settled_by(done) {
            self.lease_manager.revocation_settled(&ip, ticket);
        }
    }

    /// Whether a barrier is needed, to settle a revocation or to catch up with earlier terms.
    pub(crate) fn needs_barrier(&self) -> bool {
        self.proposals.has_unknown_revocation() || !self.caught_up
    }
}
