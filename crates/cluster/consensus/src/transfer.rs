//! Leadership transfer, with a bound on the leaderless period after a failure.
//!
//! Once a transfer starts, the old leader accepts no commands and sends no heartbeats. If the
//! target never stands for election, the voters' lease expires after one `election_max` without a
//! heartbeat. The next node in the election order then stands (`elections/schedule.rs`). To make
//! this rare, the target is probed first, and must respond quickly and have the whole log.

use crate::consensus::Consensus;
use crate::error::TransferError;
use crate::raft_types::{LogId, Types};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, Instant, RaftMetrics, ServerState};
use std::time::Duration;
use twinsite_model::NodeId;

/// Round trips that must fit into `election_min`. The transfer request, the votes and the first
/// heartbeat take two, and a third allows for jitter. If a voter's timer expires earlier, two
/// candidates compete.
const ROUND_TRIPS: u32 = 3;

impl<RT: AsyncRuntime> Consensus<RT> {
    /// Transfers the leadership to a voter that has caught up and currently responds quickly.
    pub async fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        self.transfer(to, self.options().timing.election_min / ROUND_TRIPS)
            .await
    }

    /// Transfers the leadership also to a distant voter. That may end in an election, so it is only
    /// for a leader that leaves.
    pub async fn transfer_leadership_to_distant(&self, to: NodeId) -> Result<(), TransferError> {
        // A leader keeps its quorum with round trips of up to the voters' lease.
        self.transfer(to, 2 * self.options().timing.election_max)
            .await
    }

    /// `timeout` is the longest time until the target's response.
    async fn transfer(&self, to: NodeId, timeout: Duration) -> Result<(), TransferError> {
        let timing = self.options().timing;
        // A round trip takes up to one heartbeat, and a message may wait for the response to the
        // one before it.
        let response_timeout = timeout.max(timing.election_min).max(2 * timing.heartbeat);
        self.check_transfer(to)?;
        if to == self.node() {
            return Ok(());
        }

        let asked_at = RT::Instant::now();
        self.raft()
            .trigger()
            .heartbeat()
            .await
            .map_err(|fatal| self.stop_reason(&fatal))?;
        let answers = |metrics: &RaftMetrics<Types<RT>>| {
            let acked = metrics
                .heartbeat
                .as_ref()
                .and_then(|all| all.get(&to.0).copied().flatten());
            acked.is_some_and(|acked| *acked >= asked_at)
        };
        if !self.wait_for_metrics(response_timeout, answers).await {
            return Err(TransferError::Unreachable(to));
        }
        if RT::Instant::now() - asked_at > timeout {
            return Err(TransferError::TooSlow { node: to, timeout });
        }

        // The target itself waits for later entries. A busy leader would always have some in flight.
        let last_index = self.raft().metrics().borrow_watched().last_log_index;
        let complete = |metrics: &RaftMetrics<Types<RT>>| {
            let matched: Option<LogId> = metrics
                .replication
                .as_ref()
                .and_then(|all| all.get(&to.0).copied().flatten());
            matched.map(|id| id.index) >= last_index
        };
        if !self.wait_for_metrics(response_timeout, complete).await {
            return Err(TransferError::NotCaughtUp {
                node: to,
                behind: self.behind(to),
            });
        }
        self.give_up_leadership(to).await
    }

    /// Gives up the leadership in favour of a voter, without probing it. On bad links each probe
    /// may fail. If the voter does not get the request, an election follows.
    pub async fn give_up_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        let term = self.check_transfer(to)?;
        self.raft()
            .trigger()
            .transfer_leader(to.0)
            .await
            .map_err(|fatal| self.stop_reason(&fatal))?;
        let done = |metrics: &RaftMetrics<Types<RT>>| {
            metrics.current_term > term && metrics.current_leader.is_some()
        };
        let timeout = self.options().timing.election_max;
        if self.wait_for_metrics(timeout, done).await {
            let leader = self.raft().metrics().borrow_watched().current_leader;
            return if leader == Some(to.0) {
                Ok(())
            } else {
                Err(TransferError::Failed(to))
            };
        }
        // The next voter in the election order will stand.
        Err(TransferError::Failed(to))
    }

    /// Checks that `to` may take over, and returns this leader's term.
    fn check_transfer(&self, to: NodeId) -> Result<u64, TransferError> {
        if let Some(reason) = self.shared.published.stopped() {
            return Err(reason.into());
        }

        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            let leader = metrics
                .current_leader
                .map(NodeId)
                .filter(|leader| *leader != self.node());
            return Err(TransferError::NotLeader { leader });
        }

        if !metrics
            .membership_config
            .membership()
            .voter_ids()
            .any(|voter| voter == to.0)
        {
            return Err(TransferError::NotVoter(to));
        }

        Ok(metrics.current_term)
    }

    async fn wait_for_metrics(
        &self,
        timeout: Duration,
        wanted: impl Fn(&RaftMetrics<Types<RT>>) -> bool + Send + Sync,
    ) -> bool {
        let mut metrics = self.raft().metrics();
        let becoming = async {
            loop {
                if wanted(&metrics.borrow_watched()) {
                    return true;
                }
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
        };
        RT::timeout(timeout, becoming).await.unwrap_or(false)
    }
}
