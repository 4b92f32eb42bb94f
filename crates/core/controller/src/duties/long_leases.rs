//! Grants an owner the long lease while no failover is possible, and ends it as soon as one is.
//! `twinsite_model::state::long_lease` explains that lease.

use crate::evidence::long_leases::{due_at, ends_at, keepers, needed_sites};
use crate::evidence::view::View;
use crate::moves::owner_state;
use crate::operator::OperatorRefusal;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    Command, DisabledRule, FloatingIpName, LongLease, LongLeaseChange, LongLeaseEnding, NodeId,
    NodeName, Owner,
};

/// Interval at which a leader records its countdown. An election loses at most this time.
const COUNTDOWN_STEP: Duration = Duration::from_secs(10);

/// Returns the changes that are due. Every report repeats this evaluation.
pub(crate) fn commands(view: &View<'_>) -> Vec<Command> {
    let command = |ip: &FloatingIpName, change| Command::ChangeLongLease {
        ip: ip.clone(),
        change,
    };

    let leases = view.state.long_leases.iter();
    let mut commands: Vec<_> = leases
        .filter_map(|(ip, lease)| Some(command(ip, change(view, ip, lease)?)))
        .collect();

    // A second entrance cannot replace the first, and closes when it is cut off.
    if !view.leader_term.placement.needed_sites.is_empty() {
        let addresses = view.spec.first_entrances();
        let without = addresses.filter(|ip| !view.state.long_leases.contains_key(&ip.name));
        commands.extend(without.filter_map(|ip| Some(command(&ip.name, grant(view, ip)?))));
    }

    commands.retain(|command| command.required_format() <= view.state.format);
    commands
}

fn grant(view: &View<'_>, ip: &FloatingIpSpec) -> Option<LongLeaseChange> {
    let owner = view.owner(&ip.name)?;
    let is_due = view.now >= due_at(view, owner.node)?;
    let is_due = DisabledRule::NoLongLease.hook(is_due, false);
    if !is_due || !may_keep(view, ip, owner) {
        return None;
    }

    Some(LongLeaseChange::Grant {
        token: owner.token,
        keepers: keepers(view, owner.node)?,
    })
}

/// Whether an owner runs, and nothing waits for the end of the permits that it could give itself.
fn may_keep(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> bool {
    let is_gone = owner.revoked
        || view.contact(owner.node).is_silent()
        || owner_state::of(view, ip, owner).is_gone();

    let switch = view.state.redis.switch.as_ref();
    let redis_waits = switch.is_some_and(|switch| !switch.fenced);
    let writer_waits = view.state.writers.values().any(|writer| !writer.is_active);
    !is_gone && !redis_waits && !writer_waits
}

fn change(view: &View<'_>, ip: &FloatingIpName, lease: &LongLease) -> Option<LongLeaseChange> {
    if is_over(view, ip, lease) {
        return Some(LongLeaseChange::Forget { id: lease.id });
    }

    let left = ends_at(view, ip, lease).since(view.now);
    let count_down = LongLeaseChange::CountDown { id: lease.id, left };
    if let Some(ending) = lease.ending {
        let is_due = left + COUNTDOWN_STEP <= ending.left;
        let is_due = DisabledRule::ElectionRestartsLongLease.hook(is_due, false);
        return is_due.then_some(count_down);
    }

    let (Some(ip), Some(owner)) = (view.ip(ip), view.owner(ip)) else {
        return Some(count_down);
    };
    if !may_keep(view, ip, owner) {
        return Some(count_down);
    }

    // The lease stays as it is while the leader cannot tell which voters are there.
    needed_sites(view)?;
    match keepers(view, owner.node) {
        Some(keepers) if keepers == lease.keepers => None,
        Some(keepers) if keepers.is_subset(&lease.keepers) => Some(LongLeaseChange::Grant {
            token: owner.token,
            keepers,
        }),
        Some(_) | None => Some(count_down),
    }
}

/// Whether the owner can no longer renew its short lease by itself.
fn is_over(view: &View<'_>, ip: &FloatingIpName, lease: &LongLease) -> bool {
    let holder = view.owner(ip).filter(|it| Some(it.token) == lease.token);
    let has_stopped = holder.is_some_and(|owner| {
        view.leader_term.lease_manager.is_released(ip, owner)
            || owner_state::has_successor(view, owner)
    });

    let is_known_to_a_keeper = |ending: LongLeaseEnding| {
        let keepers = lease.keepers.iter();
        let mut reports = keepers.filter_map(|keeper| view.contact(*keeper).heard());
        reports.any(|report| report.applied >= ending.since)
    };
    has_stopped
        || lease.ending.is_some_and(is_known_to_a_keeper)
        || view.now >= ends_at(view, ip, lease)
}

/// Returns the command for an operator's word that these hosts are powered off.
pub(crate) fn attestation(view: &View<'_>, names: &[NodeName]) -> Result<Command, OperatorRefusal> {
    if view.awaits_first_reports(&view.spec.nodes).is_some() {
        return Err(OperatorRefusal::LeaderYoung);
    }

    // The name of a lost node may belong to its replacement too.
    let is_named = |node: &NodeId| {
        let name = view.state.node_name(*node);
        names.iter().any(|it| it.as_str() == name)
    };
    let leases = view.state.long_leases.values();
    let ended = leases.filter(|lease| lease.holders.iter().all(is_named));
    let nodes: BTreeSet<_> = ended.flat_map(|it| &it.holders).copied().collect();
    if nodes.is_empty() {
        return Err(OperatorRefusal::NoLongLease);
    }

    let is_running = |node: &&NodeId| {
        let mut reports = view.heard_reports();
        reports.any(|report| report.node == **node || report.peers_heard.contains(node))
    };
    match nodes.iter().find(is_running) {
        Some(node) => Err(OperatorRefusal::AttestedNodeHeard(*node)),
        None => Ok(Command::AttestPowerOff { nodes }),
    }
}
