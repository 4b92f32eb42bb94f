//! Transfers the leadership, and waits for the transfer of the primary Redis before a node stops.

use super::controller_task::ControllerHandle;
use crate::peer::peers::PeerRpc;
use crate::peer::quorum::wait_while_state;
use crate::redis::LocalRedisStatus;
use crate::runtime::NodeRuntime;
use crate::timing::timing;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_consensus::{Consensus, TransferError};
use twinsite_controller::report::REDIS_BUSY_MAX;
use twinsite_model::{NodeId, RedisMode, State};

/// Time that two Redis servers need to swap roles after the fence. A replica acknowledges at least
/// once a second.
const ROLE_SWAP_TIME: Duration = Duration::from_millis(1_500);

/// Transfers the leadership of a node that could keep it. The target must first exchange a large
/// message, because heartbeats also pass a path that drops log entries and TLS handshakes.
pub async fn transfer_leadership_to<M: NodeRuntime, P: PeerRpc>(
    raft: &Consensus<M>,
    peers: &P,
    to: NodeId,
) -> Result<(), TransferError> {
    peers
        .ping_large(to, timing(raft).election_max)
        .await
        .map_err(|_| TransferError::Unreachable(to))?;
    raft.transfer_leadership(to).await
}

/// Transfers the leadership of a leaving node, so that the cluster is not leaderless during an
/// election. Tries the other voters in turn, and those with a fault last. Does nothing on a
/// follower. If all attempts fail, the caller gets no error, and this node may still lead.
pub async fn transfer_leadership<M: NodeRuntime>(
    me: NodeId,
    raft: &Consensus<M>,
    controller: &ControllerHandle,
) {
    let status = raft.status().borrow().clone();
    if !status.is_leader {
        return;
    }

    let faulty = faulty_nodes(raft, controller).await;
    let state = raft.state();
    let owner_sites: BTreeSet<_> = state
        .service_ips()
        .filter_map(|(ip, _)| state.owner_site(ip).cloned())
        .collect();
    let site = |node: &NodeId| {
        state
            .spec
            .as_ref()
            .and_then(|spec| Some(spec.node(*node)?.site.clone()))
    };

    // A retired node is excluded for good, but Raft may still list it as a voter.
    let is_leaving = |node: &NodeId| state.retired_nodes.contains(node);
    let mut successors: Vec<_> = status
        .voters()
        .filter(|node| *node != me && !is_leaving(node))
        .collect();

    // Among the voters without a fault, the one with the longest log can take over soonest. Next,
    // prefer a site that owns no floating IP, so that one site's loss does not take both leader and
    // owner.
    successors.sort_by_key(|node| {
        let matched_index = status
            .members
            .get(node)
            .and_then(|member| member.matched)
            .map(|index| index.0);
        let is_near_owner = site(node).is_some_and(|site| owner_sites.contains(&site));
        (
            faulty.contains(node),
            std::cmp::Reverse(matched_index),
            is_near_owner,
            *node,
        )
    });

    // `TooSlow` means that the voter responds, but others would start an election before it takes
    // over.
    let mut first_too_slow = None;
    for successor in successors {
        match raft.transfer_leadership(successor).await {
            Ok(()) => return,
            Err(TransferError::TooSlow { .. }) => {
                first_too_slow = first_too_slow.or(Some(successor));
            }
            Err(_) => {}
        }
    }

    // The last resort accepts a longer round trip, and so risks an election. Leaving without a
    // transfer makes an election certain. Over such distances, an election can take longer than the
    // owner's lease.
    if let Some(successor) = first_too_slow
        && let Err(error) = raft.transfer_leadership_to_distant(successor).await
    {
        tracing::warn!(%error, "transfer of the leadership failed");
    }
}

/// Returns the nodes that report a fault which hinders a leader.
async fn faulty_nodes<M: NodeRuntime>(
    raft: &Consensus<M>,
    controller: &ControllerHandle,
) -> Vec<NodeId> {
    let state = raft.state();
    let reports = controller
        .inspect(move |controller| controller.reports(M::boot_now(), M::wall_now(), &state));
    let Ok(Ok(reports)) = M::timeout(timing(raft).election_min, reports).await else {
        return Vec::new();
    };

    let faulty = reports
        .into_iter()
        .filter(|report| report.leader_fault().is_some());
    faulty.map(|report| report.node).collect()
}

/// Waits until no planned change of the primary Redis needs this node. The leader starts one when
/// the primary's node reports that it is stopping. Without this node, the change would be a
/// failover, which may lose writes.
pub async fn wait_for_redis_handover<M: NodeRuntime>(
    me: NodeId,
    raft: &Consensus<M>,
    status: &LocalRedisStatus,
) {
    // After a slow command, a primary briefly takes its replica for silent.
    let state = raft.state();
    let primary = state.redis.primary.as_ref();
    let barrier = primary.and_then(|primary| primary.barrier.as_ref());
    let had_replica = primary.is_some_and(|primary| primary.mode != RedisMode::Solo)
        || barrier.is_some_and(|barrier| !barrier.replicas.is_empty())
        || status.was_busy::<M>(M::boot_now() - ROLE_SWAP_TIME);
    let is_needed = |state: &State| match (&state.redis.switch, &state.redis.primary) {
        (Some(switch), _) => switch.to.is_some(),
        (None, Some(primary)) => primary.node == me && had_replica && state.pause.is_none(),
        (None, None) => false,
    };

    let timing = timing(raft);
    let (_, mut changes) = raft.subscribe();
    let timeout = timing.outlast(timing.permit()) + ROLE_SWAP_TIME;
    let deadline = M::boot_now() + REDIS_BUSY_MAX;
    while is_needed(&raft.state()) {
        let began = M::boot_now();
        let waited = M::timeout(timeout, wait_while_state(raft, &mut changes, is_needed)).await;

        // A busy server could not use that time.
        let may_retry = status.was_busy::<M>(began) && M::boot_now() < deadline;
        match waited {
            Ok(()) => return,
            Err(_) if may_retry => {}
            Err(_) => {
                tracing::warn!("handover of the primary Redis timed out");
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::single_node::{NoPeers, SingleNode};
    use twinsite_model::Incarnation;

    #[tokio::test(start_paused = true)]
    async fn no_transfer_begins_without_a_large_message() {
        let node = SingleNode::start(Incarnation(1), |_| {}).await;
        let to = node.raft.node();
        assert_eq!(node.raft.transfer_leadership(to).await, Ok(()));
        assert_eq!(
            transfer_leadership_to(&node.raft, &NoPeers, to).await,
            Err(TransferError::Unreachable(to))
        );
    }
}
