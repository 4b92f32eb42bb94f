//! Tracks whether a quorum is known to exist, either confirmed to this node or reported by the
//! leader. See `docs/explanation/safety.md`.

use super::peers::PeerRpc;
use super::quorum_gaps::QuorumGaps;
use crate::address::long_lease::LongLeaseWatch;
use crate::runtime::NodeRuntime;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use twinsite_consensus::{Consensus, StateSubscription};
use twinsite_controller::QuorumGap;
use twinsite_model::{BootTime, NodeId, State, Timing};
use twinsite_rooms::{ClusterView, Quorum};

/// Tracks the time of the last known quorum. Clones share it.
#[derive(Clone, Default)]
pub struct QuorumWatch {
    /// Time at which a quorum last confirmed a leader, in milliseconds of the boot clock; 0 for
    /// never.
    heard: Arc<AtomicU64>,
    /// End of this node's latest lease for any address, in the same unit.
    lease_end: Arc<AtomicU64>,
    view: watch::Sender<ClusterView>,
    gaps: Arc<Mutex<QuorumGaps>>,
    /// What stands in for the quorum at an owner with a long lease.
    pub long_leases: LongLeaseWatch,
}

impl QuorumWatch {
    /// Subscribes to the cluster view that session placement uses.
    pub fn view(&self) -> watch::Receiver<ClusterView> {
        self.view.subscribe()
    }

    /// Records that a quorum confirmed the leader this long ago.
    pub fn record_quorum<M: NodeRuntime>(&self, age: Duration) {
        let at = millis(M::boot_now())
            .saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        self.heard.fetch_max(at, Ordering::Relaxed);
    }

    /// Records that this node may serve an address until this time.
    pub(crate) fn record_lease(&self, until: BootTime) {
        self.lease_end.fetch_max(millis(until), Ordering::Relaxed);
    }

    /// Returns the time since a quorum was last known, or `None` if this incarnation has seen none.
    pub fn age<M: NodeRuntime>(&self) -> Option<Duration> {
        let heard = self.heard.load(Ordering::Relaxed);
        (heard > 0).then(|| Duration::from_millis(millis(M::boot_now()).saturating_sub(heard)))
    }

    /// Whether a quorum is known to exist now.
    pub fn is_known<M: NodeRuntime>(&self, timing: &Timing) -> bool {
        self.age::<M>()
            .is_some_and(|age| age < quorum_timeout(timing))
    }

    /// Whether this node serves under a long lease, and no quorum can decide anything for it.
    pub fn decides_alone<M: NodeRuntime>(&self, timing: &Timing) -> bool {
        self.long_leases.is_held(M::boot_now(), timing) && !self.is_known::<M>(timing)
    }

    /// Returns this node's running or recent time without a quorum. Serving an address without one
    /// does not count.
    pub(crate) fn gap<M: NodeRuntime>(
        &self,
        timing: &Timing,
        serves_anyway: bool,
    ) -> Option<QuorumGap> {
        let now = M::boot_now();
        let heard = Some(self.heard.load(Ordering::Relaxed)).filter(|heard| *heard > 0);
        let active = if serves_anyway || self.long_leases.is_held(now, timing) {
            Some(now)
        } else {
            heard.map(|heard| BootTime(Duration::from_millis(heard)))
        };
        self.gaps.lock().observe(now, active, timing.lease)
    }

    /// Returns the last time at which this process knew of a quorum, or served an address without
    /// one.
    pub fn active_at(&self) -> Option<BootTime> {
        self.gaps.lock().active_at()
    }

    /// Sets the time that has passed since [`Self::active_at`] of this host's former process.
    pub fn set_inactive_before_start(&self, time: Duration) {
        self.gaps.lock().set_before_start(time);
    }

    /// Updates the view from this node's own leadership and the current time.
    pub fn refresh<M: NodeRuntime>(&self, raft: &Consensus<M>, timing: &Timing) {
        if raft.status().borrow().is_leader
            && let Some(age) = confirmed_ago(raft).filter(|age| *age < quorum_timeout(timing))
        {
            self.record_quorum::<M>(age);
        }

        // An owner with a lease may place the rooms of its clients. It can have one without hearing
        // from a leader: under a long lease, or while a slow disk delays its vote.
        let has_lease = millis(M::boot_now()) < self.lease_end.load(Ordering::Relaxed);
        let quorum = if self.is_known::<M>(timing) || has_lease {
            Quorum::Known
        } else {
            Quorum::Unknown
        };
        self.view.send_if_modified(|view| {
            let changed = view.quorum != quorum;
            view.quorum = quorum;
            changed
        });
    }

    /// Updates the view from a newly applied state.
    pub fn applied(&self, state: &State) {
        let token = state.session_token();
        self.view.send_if_modified(|view| {
            let changed = view.token != token;
            view.token = token;
            changed
        });
    }
}

/// Waits as long as `condition` holds for the replicated state.
pub(crate) async fn wait_while_state<M: NodeRuntime>(
    raft: &Consensus<M>,
    changes: &mut StateSubscription,
    condition: impl Fn(&State) -> bool,
) {
    while condition(&raft.state()) {
        if changes.next().await.is_err() {
            *changes = raft.subscribe().1;
        }
        if raft.status().borrow().stopped.is_some() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the state after a fresh quorum round (a linearizable read), or `None` on failure or
/// timeout.
pub async fn confirmed_state<M: NodeRuntime, P: PeerRpc>(
    raft: &Consensus<M>,
    peers: &P,
    me: NodeId,
    timeout: Duration,
) -> Option<Arc<State>> {
    let until = M::boot_now() + timeout;
    let rest = || until.since(M::boot_now());
    let leader = raft.status().borrow().leader?;
    let index = if leader == me {
        M::timeout(rest(), raft.read_index()).await.ok()?.ok()?
    } else {
        peers.read_index(leader, rest()).await.ok()?
    };
    raft.wait_applied(index, rest()).await.ok()?;
    Some(raft.state())
}

/// Returns the time since a quorum last confirmed this leader. A sole voter, such as the survivor
/// of a forced recovery, is its own quorum and receives no acknowledgements.
pub(crate) fn confirmed_ago<M: NodeRuntime>(raft: &Consensus<M>) -> Option<Duration> {
    let alone = {
        let status = raft.status();
        let status = status.borrow();
        status.voters().eq([status.node])
    };
    if alone {
        Some(Duration::ZERO)
    } else {
        raft.quorum_ack_age()
    }
}

/// Time after which the quorum counts as lost. A normal election fits within it.
fn quorum_timeout(timing: &Timing) -> Duration {
    2 * timing.lease + timing.election_max
}

fn millis(at: BootTime) -> u64 {
    u64::try_from(at.0.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::single_node::SingleNode;
    use twinsite_consensus::TokioRuntime;
    use twinsite_model::{Incarnation, Profile};

    #[tokio::test(start_paused = true)]
    async fn a_sole_voter_has_a_quorum_while_it_leads() {
        let lead = SingleNode::start(Incarnation(1), |_| {}).await;
        let timing = Timing::of(Profile::Lan);
        // No proposal is made meanwhile, so no acknowledgement refreshes the quorum.
        tokio::time::sleep(quorum_timeout(&timing) + Duration::from_millis(100)).await;
        let quorum = QuorumWatch::default();
        assert!(!quorum.is_known::<TokioRuntime>(&timing));
        quorum.refresh(&lead.raft, &timing);
        assert!(quorum.is_known::<TokioRuntime>(&timing));
    }
}
