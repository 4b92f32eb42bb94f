//! This node's part in synchronous replication, which `twinsite_model::redis` explains. It reports a
//! stalled endpoint and a replica that has caught up. As a deputy, it may go alone.

use super::control::RedisControl;
use super::server::RedisRoleReconciler;
use crate::peer::quorum::wait_while_state;
use crate::runtime::NodeRuntime;
use crate::timing::timing;
use std::collections::BTreeSet;
use twinsite_controller::report::{BarrierView, DeputyWord};
use twinsite_model::{BootTime, NodeId, RedisBarrier, RedisPrimary, ReplicaStage, Revision, State};

impl<M: NodeRuntime, C: RedisControl> RedisRoleReconciler<M, C> {
    /// Keeps this node's view of the barrier current. Never returns.
    pub(super) async fn follow_barrier(&self) {
        let (_, mut changes) = self.raft.subscribe();
        let mut first_seen = None;
        loop {
            let state = self.raft.state();
            let view = self.view_barrier(&state, &mut first_seen).await;
            if self
                .status
                .record_barrier(self.control.supports_barrier(), view)
            {
                self.changed.notify_one();
            }

            let is_redis_unchanged = |newest: &State| newest.redis == state.redis;
            tokio::select! {
                biased;
                () = wait_while_state(&self.raft, &mut changes, is_redis_unchanged) => {}
                () = M::sleep(self.inspection_interval()) => {}
            }
        }
    }

    /// `first_seen` keeps the newest version, with the time at which this node first saw it.
    async fn view_barrier(
        &self,
        state: &State,
        first_seen: &mut Option<(Revision, BootTime)>,
    ) -> Option<BarrierView> {
        let primary = state.redis.primary.as_ref()?;
        let barrier = primary.barrier.as_ref()?;
        first_seen.take_if(|(version, _)| *version != barrier.version);
        let (version, since) = *first_seen.get_or_insert((barrier.version, M::boot_now()));

        let stalled = self.stalled_replicas(state, barrier);
        Some(BarrierView {
            version,
            has_caught_up: self.has_caught_up(primary, barrier, since),
            word: self
                .act_as_deputy(state, barrier, !stalled.is_empty())
                .await,
            stalled,
        })
    }

    fn stalled_replicas(&self, state: &State, barrier: &RedisBarrier) -> BTreeSet<NodeId> {
        let stall = self.control.stall();
        let is_stalled = |node: &NodeId| {
            let server = state.spec.as_ref().and_then(|it| it.redis_server(*node));
            stall.version == barrier.version.0
                && server.is_some_and(|server| stall.replicas.contains(&server.address))
        };
        barrier
            .replicas
            .keys()
            .copied()
            .filter(is_stalled)
            .collect()
    }

    /// Whether the local replica has everything that the primary had when the last permit without
    /// that replica expired. All permits that were requested after `since` name the replica.
    fn has_caught_up(
        &self,
        primary: &RedisPrimary,
        barrier: &RedisBarrier,
        since: BootTime,
    ) -> bool {
        let (Some(replica), Some(seen)) =
            (barrier.replicas.get(&self.me), self.status.latest::<M>())
        else {
            return false;
        };

        let expired_at = since + timing(&self.raft).outlast(primary.permit);
        let has_writes = seen.condition.progress.is_some_and(|progress| {
            progress.token == primary.token
                && M::boot_now() >= expired_at + progress.behind + seen.age
        });
        replica.stage == ReplicaStage::CatchingUp
            && replica.incarnation == seen.incarnation
            && has_writes
    }

    /// Goes alone if writes would otherwise wait for a quorum, and returns this deputy's word.
    ///
    /// One task does both, so no decision can follow the word that there was none.
    async fn act_as_deputy(
        &self,
        state: &State,
        barrier: &RedisBarrier,
        is_stalled: bool,
    ) -> Option<DeputyWord> {
        let lease = *barrier.deputies.get(&self.me)?;
        let long_leases = &self.quorum.long_leases;
        let period = barrier.period;

        let mut standing = state.standing_long_leases();
        let may_go_alone = state.redis.switch.is_none() && standing.any(|(_, it)| it.id == lease);
        let must_go_alone = may_go_alone
            && !barrier.replicas.is_empty()
            && (is_stalled || self.quorum.decides_alone::<M>(&timing(&self.raft)));

        if !long_leases.is_alone_in(period) {
            let is_recorded = self.control.has_gone_alone(period).await
                || (must_go_alone && self.control.record_going_alone(period).await);
            if !is_recorded {
                return (!may_go_alone).then_some(DeputyWord::Waited);
            }

            tracing::warn!("under the long lease, writes to Redis no longer wait for the replica");
            long_leases.go_alone_in(period);
        }
        Some(DeputyWord::WentAlone)
    }
}
