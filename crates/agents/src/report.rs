//! Sends this node's observations to the leader: periodically, and immediately after a change that a failover waits for.

use crate::brain::Brain;
use crate::machine::Machine;
use crate::peers::Peers;
use crate::quorum::QuorumWatch;
use crate::routes::Routes;
use crate::timing::timing;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::{Consensus, RaftStatus};
use twinsite_controller::NodeReport;
use twinsite_controller::report::report_interval;
use twinsite_model::{BootTime, Fault, Faults, NodeId, State, Timing};

/// Every n-th report carries the full list of upstream health votes.
const FULL_EVERY: u64 = 10;
/// Pause after a full list, per health vote in it. Every changed vote triggers another list. Without the
/// pause, the work on this node and on the leader would grow quadratically with the number of upstreams.
const PAUSE_PER_OPINION: Duration = Duration::from_micros(50);

/// Source of a node's observations.
pub trait Observations: Send + 'static {
    /// Builds a report from the current observations. With `full`, it includes the health votes for all upstreams.
    fn report(&self, state: &State, seq: u64, full: bool) -> NodeReport;

    /// Completes when a change needs an immediate report.
    fn changed(&mut self) -> impl Future<Output = Changed> + Send;
}

/// Kind of change in the observations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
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
struct Told(Arc<Mutex<Taken>>);

#[derive(Default)]
struct Taken {
    /// Incremented whenever a health vote changes.
    version: u64,
    /// The leader and term that accepted the votes, and the accepted version.
    by: Option<((NodeId, u64), u64)>,
}

/// A list of health votes in flight.
struct Sent {
    told: Told,
    tenure: Option<(NodeId, u64)>,
    version: u64,
}

impl Told {
    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn changed(&self) {
        self.taken().version += 1;
    }

    fn is_owed(&self, tenure: Option<(NodeId, u64)>) -> bool {
        let taken = self.taken();
        if Faults::here().has(Fault::OpinionsToldOnce) {
            return taken.by.is_none_or(|(_, version)| version != taken.version);
        }
        tenure.is_none_or(|tenure| taken.by != Some((tenure, taken.version)))
    }

    /// Returns a tracker for the votes that are about to be collected and sent.
    fn sending(&self, tenure: Option<(NodeId, u64)>) -> Sent {
        Sent { told: self.clone(), tenure, version: self.taken().version }
    }
}

impl Sent {
    fn taken(self) {
        if let Some(tenure) = self.tenure {
            let mut taken = self.told.taken();
            // An acknowledgement from an earlier term, or of an earlier version, may arrive late.
            let rank = |by: ((NodeId, u64), u64)| (by.0.1, by.1);
            let given = (tenure, self.version);
            if taken.by.is_none_or(|by| rank(by) <= rank(given)) {
                taken.by = Some(given);
            }
        }
    }
}

/// Task that sends this node's reports.
pub struct Reporter<M: Machine, P: Peers, O: Observations> {
    /// This node.
    pub me: NodeId,
    /// Raft handle.
    pub raft: Consensus<M>,
    /// The local controller, used while this node is the leader.
    pub brain: Brain,
    /// Peer client, used while another node is the leader.
    pub peers: P,
    /// Time of the last known quorum.
    pub quorum: QuorumWatch,
    /// Stores the provider routing from the leader's responses.
    pub routes: Routes,
    /// Source of the observations.
    pub observations: O,
}

impl<M: Machine, P: Peers, O: Observations> Reporter<M, P, O> {
    /// Reports until cancelled.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut status = self.raft.status();
        let mut seq = 0;
        let told = Told::default();
        let mut next_full = BootTime::default();
        loop {
            let timing = timing(&self.raft);
            seq += 1;
            let (leader, tenure) = {
                let status = status.borrow_and_update();
                (status.leader, status.leader.map(|leader| (leader, status.term)))
            };
            let is_due = told.is_owed(tenure)
                || (seq % FULL_EVERY == 0 && !Faults::here().has(Fault::OpinionsToldOnce));
            let full = is_due && M::boot_now() >= next_full;
            // Take the version before collecting the votes, so that a change in between is sent again.
            let sent = full.then(|| told.sending(tenure));
            let report = self.observations.report(&self.raft.state(), seq, full);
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
                        Changed::Opinions => {
                            told.changed();
                            next = next.min(next_full);
                        }
                        Changed::Rest => break,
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
    fn send(&self, leader: Option<NodeId>, report: NodeReport, full: Option<Sent>, timing: &Timing) {
        let Some(leader) = leader else { return };
        let (routes, requested) = (self.routes.clone(), M::boot_now());
        if leader == self.me {
            if let (Ok(()), Some(full)) = (self.brain.report(report), full) {
                full.taken();
            }
            let (brain, raft) = (self.brain.clone(), self.raft.clone());
            drop(M::spawn(async move {
                if let Ok(to) = brain.routes(&raft).await {
                    routes.told(requested, to);
                }
            }));
            return;
        }
        let (peers, quorum, within) = (self.peers.clone(), self.quorum.clone(), timing.lease);
        drop(M::spawn(async move {
            let Ok(heard) = peers.report(leader, report, within).await else { return };
            if heard.has_quorum {
                quorum.heard::<M>();
            }
            if heard.leads {
                if let Some(full) = full {
                    full.taken();
                }
                routes.told(requested, heard.routes);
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
    fn opinions_are_owed_until_the_leader_of_this_term_took_the_newest() {
        let told = Told::default();
        let (first, second) = (Some((NodeId(1), 5)), Some((NodeId(1), 6)));
        assert!(told.is_owed(first));
        drop(told.sending(first));
        assert!(told.is_owed(first), "lost on its way");
        told.sending(first).taken();
        assert!(!told.is_owed(first));

        let late = told.sending(first);
        told.changed();
        late.taken();
        assert!(told.is_owed(first), "what was taken is older than the change");
        told.sending(first).taken();
        assert!(!told.is_owed(first));

        assert!(told.is_owed(second), "the same node's new tenure knows nothing");
        let late = told.sending(first);
        told.sending(second).taken();
        late.taken();
        assert!(!told.is_owed(second), "a late answer of the term before changes nothing");
        assert!(told.is_owed(None), "nobody leads");
    }
}
