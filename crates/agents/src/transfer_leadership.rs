//! Transfers the leadership and the primary Redis before a node stops.

use crate::machine::NodeRuntime;
use crate::quorum::wait_for_change;
use crate::timing::timing;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_consensus::Consensus;
use twinsite_model::{NodeId, RedisMode, State};

/// Time that two Redis servers need to swap roles after the fence. A replica acknowledges at least once a second.
const ROLE_SWAP: Duration = Duration::from_millis(1_500);

/// Transfers the leadership to another voter, so that the cluster is not leaderless during an election.
pub async fn transfer_leadership<M: NodeRuntime>(me: NodeId, raft: &Consensus<M>) {
    let status = raft.status().borrow().clone();
    if !status.is_leader {
        return;
    }
    let state = raft.state();
    let owner_sites: BTreeSet<_> =
        state.floating_ips.keys().filter_map(|ip| state.owner_site(ip).cloned()).collect();
    let site = |node: &NodeId| state.spec.as_ref().and_then(|spec| Some(spec.node(*node)?.site.clone()));
    let is_leaving = |node: &NodeId| state.retired_nodes.contains(node);
    let mut successors: Vec<_> = status.voters().filter(|node| *node != me && !is_leaving(node)).collect();
    successors.sort_by_key(|node| {
        let lag = status.members.get(node).and_then(|member| member.matched).map(|index| index.0);
        (std::cmp::Reverse(lag), site(node).is_some_and(|site| owner_sites.contains(&site)), *node)
    });
    for heir in successors {
        if raft.transfer_leadership(heir).await.is_ok() {
            return;
        }
    }
}

/// Waits until no planned change of the primary Redis needs this node. The leader starts one when the primary's node reports that
/// it is stopping. Without this node, the change would be a failover, which may lose writes.
pub async fn wait_for_redis_handover<M: NodeRuntime>(me: NodeId, raft: &Consensus<M>) {
    let is_needed = |state: &State| match (&state.redis.switch, &state.redis.primary) {
        (Some(switch), _) => switch.to.is_some(),
        (None, Some(primary)) => {
            primary.node == me && primary.mode == RedisMode::Paired && state.pause.is_none()
        }
        (None, None) => false,
    };
    let (timing, (_, mut changes)) = (timing(raft), raft.subscribe());
    let timeout = timing.outlast(timing.permit()) + ROLE_SWAP;
    if is_needed(&raft.state())
        && M::timeout(timeout, wait_for_change(raft, &mut changes, is_needed)).await.is_err()
    {
        tracing::warn!("handover of the primary Redis timed out");
    }
}
