//! Leader placement. The Raft leader should be outside the owner's site, so that the owner's failure needs no election.

use crate::difference;
use crate::view::View;
use std::time::Duration;
use twinsite_model::spec::{NodeKind, NodeSpec};
use twinsite_model::{BootTime, NodeId, State};

/// Returns the order in which voters stand for election. Nodes with the same state compute the same order,
/// which only affects speed. Empty without a specification.
pub fn election_order(state: &State) -> Vec<NodeId> {
    let Some(spec) = &state.spec else { return Vec::new() };
    let owned = |node: &NodeSpec| {
        let sites = spec.floating_ips.iter().filter_map(|ip| state.owner_site(&ip.name));
        sites.filter(|site| **site == node.site).count()
    };
    let mut voters: Vec<_> = spec.nodes.iter().filter(|node| node.kind.votes()).collect();
    // A witness comes last, because it would transfer the leadership immediately.
    voters.sort_by_key(|node| (node.kind == NodeKind::Witness, owned(node), node.id));
    voters.iter().map(|voter| voter.id).collect()
}

/// Minimum age of a term before a transfer, and minimum time between attempts. A failed transfer costs an election.
pub(crate) fn transfer_interval(view: &View<'_>) -> Duration {
    (5 * view.timing.lease).max(Duration::from_secs(5))
}

/// A better leader, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    pub(crate) why: String,
}

/// Returns a node's cost as leader; lower is better. It compares the number of addresses owned at its site,
/// then whether it is a witness.
fn leader_cost(view: &View<'_>, node: &NodeSpec) -> (u32, bool) {
    (view.index.owned(&node.site), node.kind == NodeKind::Witness)
}

/// Returns the node that should take over the leadership now. Otherwise returns the time of the next check, if any.
pub(crate) fn transfer(
    view: &View<'_>,
    me: NodeId,
    tried: Option<BootTime>,
) -> Result<Transfer, Option<BootTime>> {
    let timing = view.timing;
    // A failed transfer leaves the cluster leaderless for up to two elections, which must fit into a lease.
    let worst_hole = 2 * timing.election_max + timing.renew + timing.slack;
    if worst_hole >= timing.lease {
        return Err(None);
    }
    let since = tried.map_or(view.leader_term.elected_at, |tried| tried.max(view.leader_term.elected_at));
    if view.now < since + transfer_interval(view) {
        return Err(Some(since + transfer_interval(view)));
    }
    let mine = leader_cost(view, view.node(me).ok_or(None)?);
    if !view.leader_term.is_idle() || !owners_are_healthy(view) {
        return Err(None);
    }
    let others = view.spec.nodes.iter().filter(|node| node.id != me && node.kind.votes());
    let better = others.filter(|node| leader_cost(view, node) < mine && can_lead(view, me, node.id));
    let best = better.min_by_key(|node| (leader_cost(view, node), node.id)).ok_or(None)?;
    let why = format!(
        "{} addresses are owned at the leader's site, {} at the site of {}",
        mine.0,
        leader_cost(view, best).0,
        best.name
    );
    Ok(Transfer { to: best.id, why })
}

/// Whether every owner has a fresh grant, no address is moving, and no difference is being timed. A new
/// leader would restart that timer. Addresses removed from the specification are skipped, because their
/// owners do not renew.
fn owners_are_healthy(view: &View<'_>) -> bool {
    if difference::is_timing(view) {
        return false;
    }
    let named = view.spec.floating_ips.iter().map(|ip| &ip.name);
    named.filter_map(|ip| Some((ip, view.state.floating_ips.get(ip)?))).all(|(ip, entry)| {
        let recently = |owner: &twinsite_model::Owner| {
            let last = view.leader_term.lease_manager.last_grant(ip, owner.token);
            last.is_some_and(|last| view.now.since(last) < 4 * view.timing.renew)
        };
        entry.operation.is_none() && entry.owner.as_ref().is_none_or(recently)
    })
}

/// Whether a node is live, caught up, and reaches a quorum and every voter that this leader reaches. In a
/// partial partition, a leader that reaches fewer nodes would consider the others dead.
fn can_lead(view: &View<'_>, me: NodeId, node: NodeId) -> bool {
    let Some(report) = view.fresh_report(node) else { return false };
    let hears = |other: NodeId| other == node || report.peers_heard.contains(&other);
    let mut voters = view.spec.nodes.iter().filter(|node| node.kind.votes());
    let of = voters.clone().count();
    let heard = voters.clone().filter(|voter| hears(voter.id)).count();
    let heard_here = |other: &NodeSpec| other.id == me || view.fresh_report(other.id).is_some();
    let hears_no_less = voters.all(|voter| !heard_here(voter) || hears(voter.id));
    !report.draining && report.applied >= view.state.revision && heard > of / 2 && hears_no_less
}
