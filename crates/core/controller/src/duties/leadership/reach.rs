//! Transfers to a voter that reaches an owner or a standby which the leader does not reach, or
//! that the other voters can call.

use super::{Transfer, can_take_over, leader_cost};
use crate::evidence::grade::{self, Evidence, Outside};
use crate::evidence::view::View;
use crate::evidence::{callers, links, partial_partition};
use twinsite_model::NodeId;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};

/// Returns a transfer to a voter that cannot call this leader, if no majority can. Such a voter sends
/// no report, so nothing more is known of it than that it answers.
pub(super) fn to_locked_out_voter(view: &View<'_>) -> Option<Transfer> {
    if !callers::is_leader_uncallable(view) {
        return None;
    }

    let voters = callers::proven_locked_out(view).filter_map(|voter| view.node(voter));
    let best = voters.min_by_key(|voter| leader_cost(view, voter))?;
    let leader = view.node(view.leader)?;
    Some(Transfer {
        to: best.id,
        why: format!(
            "{} steps down: no majority reaches its peer port {}",
            leader.name, leader.peer
        ),
        is_urgent: true,
    })
}

/// Returns a transfer to a voter that has a sound link to an owner, while the leader has none. The
/// successor reaches more owners than the leader, so these transfers cannot go in circles.
pub(super) fn towards_owner(view: &View<'_>) -> Option<Transfer> {
    owners(view).find_map(|owner| {
        let mut bridges = bridges_to_owner(view, owner.id)?;
        bridges.retain(|bridge| reaches_owners_of_leader(view, *bridge));
        through_bridge(view, &bridges, owner)
    })
}

/// Returns a transfer to a voter that reaches a further candidate, if clients fail and none of the
/// candidates that report could serve them.
pub(super) fn towards_standby(view: &View<'_>) -> Option<Transfer> {
    let is_stuck = |ip: &FloatingIpSpec| {
        let can_serve = |node: &NodeSpec| {
            view.contact(node.id).is_heard() && grade::fault(view, ip, node.id).is_none()
        };
        grade::impact(view, ip).affects_clients() && !view.spec.candidates(ip).any(can_serve)
    };

    let silent = view.voters().filter(|it| view.contact(it.id).is_silent());
    silent.into_iter().find_map(|standby| {
        let bridges = partial_partition::bridges_to(view, standby.id);
        let transfer = through_bridge(view, &bridges, standby)?;
        let mut ips = view.spec.service_ips();
        ips.any(|ip| view.spec.is_candidate(ip, standby.id) && is_stuck(ip))
            .then_some(transfer)
    })
}

/// Whether a further report may show a bridge to an owner.
pub(super) fn suspects_partition(view: &View<'_>) -> bool {
    owners(view).any(|owner| partial_partition::around(view, owner.id).is_some())
}

/// Whether a voter has a sound link to each owner to which the leader has one.
pub(super) fn reaches_owners_of_leader(view: &View<'_>, voter: NodeId) -> bool {
    let leader_reaches = |owner: NodeId| {
        view.contact(owner).is_heard() && links::fault(view, view.leader, owner).is_none()
    };
    owners(view).all(|owner| !leader_reaches(owner.id) || links::reaches(view, voter, owner.id))
}

/// Returns the number of owners to which a voter has no sound link.
pub(super) fn owners_out_of_reach(view: &View<'_>, voter: NodeId) -> usize {
    owners(view)
        .filter(|owner| !links::reaches(view, voter, owner.id))
        .count()
}

/// Returns the voters with a sound link to an owner; `None` if the leader need not give way.
fn bridges_to_owner(view: &View<'_>, owner: NodeId) -> Option<Vec<NodeId>> {
    // The owner itself loses packets, and a new leader would begin to time that again.
    let differences = &view.leader_term.placement.differences;
    let mut timers =
        partial_partition::owned_addresses(view, owner).filter_map(|ip| differences.get(&ip.name));
    if timers.any(|it| it.is_about(Evidence::Loss)) {
        return None;
    }

    if let Some(partition) = partial_partition::around(view, owner) {
        return Some(partition.bridges);
    }

    // The owner's reports still arrive, on a link that is slow, lossy or cut in one direction.
    view.contact(owner).heard()?;
    links::fault(view, view.leader, owner)?;

    // A voter whose probes fail too has probably only been luckier with its pings.
    let sees_loss = |voter: NodeId| {
        let mut owned = partial_partition::owned_addresses(view, owner);
        owned.any(|ip| Outside::of(view, ip).is_doubted_by(voter))
    };
    let voters = view.voters().map(|voter| voter.id);
    let mut bridges: Vec<_> = voters
        .filter(|it| links::reaches(view, *it, owner) && !sees_loss(*it))
        .collect();

    // The owner always reaches itself. As the leader, it would carry its loss into every commit.
    let mut owned = partial_partition::owned_addresses(view, owner);
    let may_lose_packets = owned.any(|ip| Outside::of(view, ip).shows_some_loss());
    if may_lose_packets || bridges == [owner] {
        bridges.retain(|bridge| *bridge != owner);
    }
    Some(bridges)
}

/// Returns the transfer to the best of the bridges to a node.
fn through_bridge(view: &View<'_>, bridges: &[NodeId], node: &NodeSpec) -> Option<Transfer> {
    let voters_out_of_reach = |bridge: NodeId| {
        let voters = view.voters();
        voters
            .filter(|it| !links::reaches(view, bridge, it.id))
            .count()
    };
    let best = view
        .voters()
        .filter(|voter| bridges.contains(&voter.id) && can_take_over(view, voter.id))
        .min_by_key(|voter| (voters_out_of_reach(voter.id), leader_cost(view, voter)))?;

    let leader = view.name(view.leader);
    Some(Transfer {
        to: best.id,
        why: format!("{} reaches {}, and {leader} does not", best.name, node.name),
        is_urgent: true,
    })
}

fn owners<'a>(view: &View<'a>) -> impl Iterator<Item = &'a NodeSpec> + use<'a> {
    let view = *view;
    view.voters().filter(move |node| {
        let mut owned = partial_partition::owned_addresses(&view, node.id);
        owned.next().is_some()
    })
}
