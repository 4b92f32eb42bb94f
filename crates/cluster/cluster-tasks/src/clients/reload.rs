//! Admits a reload only if it harms no client, and hands the connections to the relay. The former
//! process releases its addresses, so a reload may move them.

use super::ClientTraffic;
use crate::context::NodeContext;
use crate::peer::peers::PeerRpc;
use crate::relay::{HandoverError, can_keep};
use crate::runtime::NodeRuntime;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{FloatingIpName, NodeId, State};

/// Time for which a reload waits for the end of a move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a reload waits until the addresses of the previous process are assigned again.
const SUCCESSION_TIMEOUT: Duration = Duration::from_secs(10);
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a node does not reload.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReloadRefusal {
    #[error("the quorum needs this node, because {missing} does not respond; repair that first")]
    QuorumNeedsNode { missing: String },
    #[error("floating IP `{0}` is moving; try again when it has moved")]
    Moving(FloatingIpName),
    #[error(
        "the connections of floating IP `{ip}` cannot be kept ({why}): nothing has changed; a \
         restart works, but closes the connections"
    )]
    NotKept { ip: FloatingIpName, why: String },
}

/// Admits a reload, and hands the connections to the relay. Refuses if the quorum needs this node,
/// an address is still moving after `MOVE_TIMEOUT`, or a handover fails. Returns the checked state.
pub async fn admit_reload<M: NodeRuntime, P: PeerRpc>(
    context: &NodeContext<M, P>,
    traffic: Option<&ClientTraffic>,
) -> Result<Arc<State>, ReloadRefusal> {
    // If this process stopped just as it inherits a routed address, the leader would give the
    // address to another host. A timeout is no refusal, because the reload may repair this node.
    let deadline = M::boot_now() + SUCCESSION_TIMEOUT;
    while previous_process_is_owner(context) && M::boot_now() < deadline {
        M::sleep(MOVE_POLL_INTERVAL).await;
    }

    // The handovers depend on which addresses this node owns, and a move may change that.
    let deadline = M::boot_now() + MOVE_TIMEOUT;
    while moving_address(&context.raft.state()).is_some() && M::boot_now() < deadline {
        M::sleep(MOVE_POLL_INTERVAL).await;
    }

    let state = context.raft.state();
    let reachable = context.reachable_nodes();
    let voters: Vec<_> = context.raft.status().borrow().voters().collect();
    // This node casts no vote until its successor runs, so the others must form a quorum alone.
    if quorum_needs(context.me, &voters, |node| reachable.contains(&node)) {
        let missing = voters
            .iter()
            .filter(|node| !reachable.contains(node))
            .map(|node| state.node_name(*node));
        return Err(ReloadRefusal::QuorumNeedsNode {
            missing: missing.collect::<Vec<_>>().join(", "),
        });
    }

    if let Some(ip) = moving_address(&state) {
        return Err(ReloadRefusal::Moving(ip.clone()));
    }

    // A node without a proxy has no connections to hand over.
    if let Some(traffic) = traffic {
        let others: Vec<_> = reachable
            .into_iter()
            .filter(|node| *node != context.me)
            .collect();
        traffic
            .hand_over_all::<M>(&state, context.me, &others)
            .await?;
    }

    Ok(state)
}

/// Whether an address is still assigned to an earlier process of this node.
fn previous_process_is_owner<M: NodeRuntime, P: PeerRpc>(context: &NodeContext<M, P>) -> bool {
    let state = context.raft.state();
    let mut owners = state.service_ips().filter_map(|(_, ip)| ip.owner.as_ref());
    owners.any(|owner| owner.node == context.me && owner.incarnation < context.incarnation)
}

fn moving_address(state: &State) -> Option<&FloatingIpName> {
    state
        .service_ips()
        .find_map(|(ip, entry)| entry.operation.as_ref().map(|_| ip))
}

impl ClientTraffic {
    /// Hands the connections of all own addresses to the relay, so that they survive the reload.
    /// `others` lists the reachable peers. Each possible next owner among them must confirm that it
    /// will pass the packets back here. One failure cancels all handovers.
    async fn hand_over_all<M: NodeRuntime>(
        &self,
        state: &State,
        me: NodeId,
        others: &[NodeId],
    ) -> Result<(), ReloadRefusal> {
        let Some(spec) = &state.spec else {
            return Ok(());
        };

        let is_own =
            |ip: &&FloatingIpSpec| state.owner(&ip.name).is_some_and(|owner| owner.node == me);
        let addresses = spec.service_ips().filter(|ip| ip.reach().needs_relay());
        let owned: Vec<_> = addresses.filter(is_own).collect();
        let not_kept = |ip: &FloatingIpSpec, why: &str| ReloadRefusal::NotKept {
            ip: ip.name.clone(),
            why: why.to_owned(),
        };
        // The relay does not support loopback addresses, which serve a cluster on one machine.
        if let Some(ip) = owned.iter().find(|ip| !can_keep(ip)) {
            return Err(not_kept(ip, "it is a loopback address"));
        }

        // A node that owns no address may reload even without a working relay.
        let Some(first) = owned.first() else {
            return Ok(());
        };

        let relay = self.relay.as_ref().map_err(|why| not_kept(first, why))?;

        // All handovers begin before the first wait, so that they run concurrently.
        for ip in &owned {
            let targets = spec
                .candidates(ip)
                .map(|node| node.id)
                .filter(|node| others.contains(node));
            relay.begin_handover::<M>(ip, targets.collect());
        }

        for ip in &owned {
            let why = match relay.prepared(&ip.name).await {
                Some(Ok(())) => continue,
                Some(Err(HandoverError::Refused(node))) => {
                    format!(
                        "{} does not relay; upgrade it, or run `twinsite check` there",
                        state.node_name(node)
                    )
                }
                Some(Err(error)) => error.to_string(),
                // The handover was removed meanwhile, which happens when the address leaves.
                None => "a move has begun".to_owned(),
            };
            relay.cancel_handovers();
            return Err(not_kept(ip, &why));
        }

        Ok(())
    }
}

/// Whether the other voters lack a quorum, although they would have one if all of them responded.
fn quorum_needs(me: NodeId, voters: &[NodeId], responds: impl Fn(NodeId) -> bool) -> bool {
    let others = || voters.iter().filter(|voter| **voter != me);
    let needed = voters.len() / 2 + 1;
    voters.contains(&me)
        && others().count() >= needed
        && others().filter(|voter| responds(**voter)).count() < needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_avoidable_loss_of_the_quorum_blocks_a_reload() {
        let needs = |voters: u64, responding: u64| {
            quorum_needs(
                NodeId(1),
                &(1..=voters).map(NodeId).collect::<Vec<_>>(),
                |node| node.0 <= responding,
            )
        };
        assert_eq!(
            [needs(3, 3), needs(3, 2), needs(5, 4), needs(5, 3)],
            [false, true, false, true]
        );
        assert!(!needs(1, 1), "a single node has no better time");
        assert!(
            !quorum_needs(NodeId(9), &[1, 2, 3].map(NodeId), |_| false),
            "an edge node has no vote"
        );
    }
}
