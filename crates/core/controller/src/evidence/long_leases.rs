//! Judges when an owner needs a long lease, and for how long one keeps a successor waiting.
//! `twinsite_model::state::long_lease` explains that lease.

use super::view::View;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{
    BootTime, DisabledRule, FloatingIpName, LONG_LEASE, LongLease, NodeId, Owner, SiteName,
};

/// Time for which every quorum must have needed the owner's site. A restart of a voter is shorter.
pub(super) const NEEDED_FOR: Duration = Duration::from_secs(30);

/// Returns the voters that any node is in contact with. Each of them may take part in a failover.
fn present_voters<'a>(view: &View<'a>) -> Vec<&'a NodeSpec> {
    let is_present = |voter: &&NodeSpec| {
        let mut reports = view.heard_reports();
        !view.contact(voter.id).is_silent()
            || reports.any(|report| report.peers_heard.contains(&voter.id))
    };
    view.voters().filter(is_present).collect()
}

/// Returns the least number of voters of which every quorum has one. Returns `None` if so many are a
/// quorum themselves, and if there is no quorum.
fn keeper_count(view: &View<'_>, present: &[&NodeSpec]) -> Option<usize> {
    let majority = view.voters().count() / 2 + 1;
    let count = present.len().checked_sub(majority)? + 1;
    (count < majority).then_some(count)
}

/// Returns the sites that every quorum needs. Returns `None` while the leader cannot tell.
pub(crate) fn needed_sites(view: &View<'_>) -> Option<BTreeSet<SiteName>> {
    let present = present_voters(view);
    let has_quorum = present.len() > view.voters().count() / 2;
    if !has_quorum || view.awaits_first_reports(view.voters()).is_some() {
        return None;
    }

    let Some(count) = keeper_count(view, &present) else {
        return Some(BTreeSet::new());
    };
    let sites = present.iter().map(|voter| &voter.site);
    let is_needed = |site: &&SiteName| sites.clone().filter(|it| it == site).count() >= count;
    Some(sites.clone().filter(is_needed).cloned().collect())
}

/// Returns the keepers that an owner needs now: itself, and as few voters of its site as possible.
pub(crate) fn keepers(view: &View<'_>, owner: NodeId) -> Option<BTreeSet<NodeId>> {
    let present = present_voters(view);
    let count = keeper_count(view, &present)?;

    let site = view.site_of(owner)?;
    let neighbours = present.iter().filter(|voter| voter.site == *site);
    let mut keepers: Vec<_> = neighbours.map(|voter| voter.id).collect();
    keepers.sort_by_key(|voter| *voter != owner);

    let keepers = keepers.get(..count)?;
    (keepers[0] == owner).then(|| keepers.iter().copied().collect())
}

/// Returns the time from which an owner gets a long lease, unless a voter returns.
pub(crate) fn due_at(view: &View<'_>, owner: NodeId) -> Option<BootTime> {
    let needed_sites = &view.leader_term.placement.needed_sites;
    needed_sites.get(view.site_of(owner)?).copied()
}

/// Returns the sites of the owners whose long lease stands.
pub(crate) fn leased_sites(view: &View<'_>) -> BTreeSet<SiteName> {
    let leases = view.state.standing_long_leases();
    let holders = leases.flat_map(|(_, lease)| &lease.holders);
    let sites = holders.filter_map(|holder| view.site_of(*holder));
    sites.cloned().collect()
}

/// Returns the time from which the owner can no longer renew its short lease by itself. For a
/// standing lease, that supposes that the countdown begins now.
pub(crate) fn ends_at(view: &View<'_>, ip: &FloatingIpName, lease: &LongLease) -> BootTime {
    let Some(ending) = lease.ending else {
        return view.now + view.timing.outlast(LONG_LEASE);
    };

    let seen_at = view.leader_term.timeline.countdown_seen(ip, ending);
    seen_at.unwrap_or(view.now) + ending.left
}

/// Returns the long lease of an address, if its holder cannot be asked to give it up.
pub(crate) fn of_silent_holder<'a>(view: &View<'a>, ip: &FloatingIpName) -> Option<&'a LongLease> {
    let lease = view.state.long_leases.get(ip)?;
    let is_silent = |holder: &NodeId| view.report_of_any_incarnation(*holder).is_none();
    let is_awaited = |holder: &NodeId| view.contact(*holder).awaited_until().is_some();

    let mut holders = lease.holders.iter();
    let is_lost = lease.token.is_none() || holders.all(|it| is_silent(it) && !is_awaited(it));
    is_lost.then_some(lease)
}

/// Whether an owner reports that it serves, with a short lease that it may have given itself. After
/// a cut, such a report can arrive before the first renewal.
pub(crate) fn serves_on_own_lease(view: &View<'_>, ip: &FloatingIpName, owner: &Owner) -> bool {
    let may_last = last_renewal(view, ip).is_some_and(|at| view.now < at + view.timing.lease);
    let report = view.contact(owner.node).heard();
    let held = report.and_then(|report| report.floating_ips.get(ip)?.held);
    may_last && held == Some(owner.token)
}

/// Whether all clients may be with silent owners. The others' probes then say nothing about the
/// upstreams that these clients use.
pub(crate) fn may_hide_all_clients(view: &View<'_>) -> bool {
    let is_hidden = |ip: &FloatingIpSpec| {
        of_silent_holder(view, &ip.name).is_some_and(|lease| lease.token.is_some())
    };
    !view.state.long_leases.is_empty() && view.spec.service_ips().all(is_hidden)
}

/// Whether a silent owner may be using a primary Redis of which the leader sees nothing.
pub(crate) fn may_hide_redis(view: &View<'_>) -> bool {
    let mut addresses = view.state.long_leases.keys();
    let may_hide = addresses.any(|ip| of_silent_holder(view, ip).is_some());
    DisabledRule::RedisIgnoresLongLease.hook(may_hide, false)
}

/// Returns the last time at which an owner may give itself a short lease for this address.
pub(crate) fn last_renewal(view: &View<'_>, ip: &FloatingIpName) -> Option<BootTime> {
    if DisabledRule::LongLeaseNotWaitedFor.is_seeded() {
        return None;
    }

    if let Some(lease) = view.state.long_leases.get(ip) {
        // The state has a lease until the leader has removed it, even if its time is up.
        return Some(ends_at(view, ip, lease).max(view.now));
    }
    let ended_at = view.leader_term.timeline.long_lease_ended_at(ip);
    DisabledRule::LastRenewalNotWaitedFor.hook(ended_at, None)
}

/// Returns the last time at which any owner may give itself a permit.
pub(crate) fn last_permit(view: &View<'_>) -> Option<BootTime> {
    let ended = view.leader_term.timeline.addresses_with_ended_long_lease();
    let addresses = view.state.long_leases.keys().chain(ended);
    addresses.filter_map(|ip| last_renewal(view, ip)).max()
}
