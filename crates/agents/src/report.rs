//! Sends this node's observations to the leader: periodically, and immediately after a change that a failover waits for.

use crate::controller_task::ControllerHandle;
use crate::machine::NodeRuntime;
use crate::peers::PeerRpc;
use crate::provider_calls::ProviderStatusMap;
use crate::quorum::QuorumWatch;
use crate::routes::Routes;
use crate::timing::timing;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::{Consensus, RaftStatus};
use twinsite_controller::report::report_interval;
use twinsite_controller::{NodeReport, ProviderDigest};
use twinsite_model::{BootTime, DisabledRule, DisabledRules, NodeId, State, Timing};

/// Every n-th report carries the full list of upstream health votes.
const FULL_EVERY: u64 = 10;
/// Pause after a full list, per health vote in it. Every changed vote triggers another list. Without the
/// pause, the work on this node and on the leader would grow quadratically with the number of upstreams.
const PAUSE_PER_OPINION: Duration = Duration::from_micros(50);

/// Source of a node's observations.
pub trait ProbeSource: Send + 'static {
    /// Builds a report from the current observations. With `full`, it includes the health votes for all upstreams.
    fn report(&self, state: &State, seq: u64, full: bool) -> NodeReport;

    /// Completes when a change needs an immediate report.
    fn changed(&mut self) -> impl Future<Output = ObservationChange> + Send;
}

/// Kind of change in the observations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservationChange {
    /// The health vote for an upstream. The leader needs the full list again.
    Opinions,
    /// Anything else.
    Rest,
}

/// Tracks whether the leader has this node's health votes.
///
/// Every report carries all votes until the leader of the current term accepts one, because each term starts
/// without votes. A report that is overtaken in transit is acknowledged but not used. That is harmless,
/// because the newer report carried the votes too.
#[derive(Clone, Default)]
struct VoteTracker(Arc<Mutex<VoteVersions>>);

#[derive(Default)]
struct VoteVersions {
    /// Incremented whenever a health vote changes.
    version: u64,
    /// The leader and term that accepted the votes, and the accepted version.
    by: Option<((NodeId, u64), u64)>,
}

/// A list of health votes in flight.
struct PendingVotes {
    tracker: VoteTracker,
    leader_term: Option<(NodeId, u64)>,
    version: u64,
}

impl VoteTracker {
    fn taken(&self) -> MutexGuard<'_, VoteVersions> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn changed(&self) {
        self.taken().version += 1;
    }

    fn needs_sending(&self, leader_term: Option<(NodeId, u64)>) -> bool {
        let taken = self.taken();
        if DisabledRules::for_thread().has(DisabledRule::OpinionsToldOnce) {
            return taken.by.is_none_or(|(_, version)| version != taken.version);
        }
        leader_term.is_none_or(|leader_term| taken.by != Some((leader_term, taken.version)))
    }

    /// Returns a tracker for the votes that are about to be collected and sent.
    fn sending(&self, leader_term: Option<(NodeId, u64)>) -> PendingVotes {
        PendingVotes { tracker: self.clone(), leader_term, version: self.taken().version }
    }
}

impl PendingVotes {
    fn taken(self) {
        if let Some(leader_term) = self.leader_term {
            let mut taken = self.tracker.taken();
            // An acknowledgement from an earlier term, or of an earlier version, may arrive late.
            let rank = |by: ((NodeId, u64), u64)| (by.0.1, by.1);
            let given = (leader_term, self.version);
            if taken.by.is_none_or(|by| rank(by) <= rank(given)) {
                taken.by = Some(given);
            }
        }
    }
}

/// Task that sends this node's reports.
pub struct Reporter<M: NodeRuntime, P: PeerRpc, O: ProbeSource> {
    /// This node.
    pub me: NodeId,
    /// Raft handle.
    pub raft: Consensus<M>,
    /// The local controller, used while this node is the leader.
    pub controller_task: ControllerHandle,
    /// Peer client, used while another node is the leader.
    pub peers: P,
    /// Time of the last known quorum.
    pub quorum: QuorumWatch,
    /// Stores the provider routing from the leader's responses.
    pub routes: Routes,
    /// Exchanges views and request counts with the other nodes.
    pub provider_statuses: ProviderStatusMap,
    /// Source of the observations.
    pub observations: O,
}

impl<M: NodeRuntime, P: PeerRpc, O: ProbeSource> Reporter<M, P, O> {
    /// Reports until cancelled.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut status = self.raft.status();
        let mut seq = 0;
        let tracker = VoteTracker::default();
        let mut next_full = BootTime::default();
        loop {
            let timing = timing(&self.raft);
            seq += 1;
            let (leader, leader_term) = {
                let status = status.borrow_and_update();
                (status.leader, status.leader.map(|leader| (leader, status.term)))
            };
            let is_due = tracker.needs_sending(leader_term)
                || (seq % FULL_EVERY == 0
                    && !DisabledRules::for_thread().has(DisabledRule::OpinionsToldOnce));
            let full = is_due && M::boot_now() >= next_full;
            // Take the version before collecting the votes, so that a change in between is sent again.
            let sent = full.then(|| tracker.sending(leader_term));
            let mut report = self.observations.report(&self.raft.state(), seq, full);
            *report.provider_requests = self.provider_statuses.requests::<M>();
            if let Some(opinions) = &report.upstreams {
                let count = u32::try_from(opinions.len()).unwrap_or(u32::MAX);
                next_full = M::boot_now() + PAUSE_PER_OPINION.saturating_mul(count);
            }
            self.send(leader, report, sent, &timing);
            self.quorum.refresh(&self.raft, &timing);
            let mut next = M::boot_now() + report_interval(&timing);
            if is_due && !full {
                next = next.min(next_full);
            }
            loop {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    changed = self.observations.changed() => match changed {
                        ObservationChange::Opinions => {
                            tracker.changed();
                            next = next.min(next_full);
                        }
                        ObservationChange::Rest => break,
                    },
                    () = leader_changes(&mut status, leader) => break,
                    () = M::sleep(next.since(M::boot_now())) => break,
                }
                if M::boot_now() >= next {
                    break;
                }
            }
        }
    }

    /// Sends a report to the leader. `full` tracks the acknowledgement if the report carries all health votes.
    fn send(&self, leader: Option<NodeId>, report: NodeReport, full: Option<PendingVotes>, timing: &Timing) {
        let Some(leader) = leader else { return };
        let (routes, statuses, requested) =
            (self.routes.clone(), self.provider_statuses.clone(), M::boot_now());
        let adopt = move |digest: ProviderDigest| {
            statuses.adopt(requested, &digest);
            routes.update(requested, digest.routes);
        };
        if leader == self.me {
            if let (Ok(()), Some(full)) = (self.controller_task.report(report), full) {
                full.taken();
            }
            let (controller_task, raft) = (self.controller_task.clone(), self.raft.clone());
            drop(M::spawn(async move {
                if let Ok(digest) = controller_task.provider_digest(&raft).await {
                    adopt(digest);
                }
            }));
            return;
        }
        let (peers, quorum, timeout) = (self.peers.clone(), self.quorum.clone(), timing.lease);
        drop(M::spawn(async move {
            let Ok(heard) = peers.report(leader, report, timeout).await else { return };
            if let Some(age) = heard.quorum_age {
                quorum.record_quorum::<M>(age);
            }
            if heard.leads {
                if let Some(full) = full {
                    full.taken();
                }
                adopt(heard.providers);
            }
        }));
    }
}

async fn leader_changes(status: &mut watch::Receiver<RaftStatus>, from: Option<NodeId>) {
    if status.wait_for(|status| status.leader != from).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_are_resent_until_the_current_leader_has_them() {
        let tracker = VoteTracker::default();
        let (first, second) = (Some((NodeId(1), 5)), Some((NodeId(1), 6)));
        assert!(tracker.needs_sending(first));
        drop(tracker.sending(first));
        assert!(tracker.needs_sending(first), "lost on its way");
        tracker.sending(first).taken();
        assert!(!tracker.needs_sending(first));

        let late = tracker.sending(first);
        tracker.changed();
        late.taken();
        assert!(tracker.needs_sending(first), "what was taken is older than the change");
        tracker.sending(first).taken();
        assert!(!tracker.needs_sending(first));

        assert!(tracker.needs_sending(second), "the same node's new tenure knows nothing");
        let late = tracker.sending(first);
        tracker.sending(second).taken();
        late.taken();
        assert!(!tracker.needs_sending(second), "a late answer of the term before changes nothing");
        assert!(tracker.needs_sending(None), "nobody leads");
    }
}
