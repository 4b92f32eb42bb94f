//! Finds the most urgent reason to move an address, with its evidence.

use super::is_first_placement;
use crate::evidence::grade::{Evidence, Impact};
use crate::evidence::view::View;
use crate::moves::difference::{self, Difference};
use crate::moves::owner_state::{self, OwnerState};
use crate::moves::rules::{self};
use crate::report::report_interval;
use std::time::Duration;
use twinsite_model::spec::{Failback, FloatingIpSpec};
use twinsite_model::{BootTime, Owner, Reason};

/// A reason to move, with its evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cause {
    pub(crate) reason: Reason,
    pub(crate) evidence: Vec<String>,
    /// Whether the address is unserved, or soon will be.
    pub(crate) unserved: bool,
    /// The fault of a running owner, with the only candidates that may replace it.
    pub(super) difference: Option<Difference>,
}

impl Cause {
    /// A reason to move an unserved address.
    pub(super) fn unserved(reason: Reason, line: String) -> Self {
        Self {
            reason,
            evidence: vec![line],
            unserved: true,
            difference: None,
        }
    }

    /// A reason to move an address from an owner that serves.
    fn served(reason: Reason, line: String) -> Self {
        Self {
            reason,
            evidence: vec![line],
            unserved: false,
            difference: None,
        }
    }

    /// Whether only probes from outside show the fault, so that a move may not help.
    pub(super) fn is_attempt(&self) -> bool {
        let found = self.difference.as_ref();
        found.is_some_and(|found| found.flaw.evidence.is_from_observers())
    }

    /// Whether the address, or one of its ports or routes, serves no client.
    pub(super) fn is_outage(&self) -> bool {
        let impact = self.difference.as_ref().map(|found| found.flaw.impact);
        self.unserved
            || impact.is_some_and(|impact| impact.is_outage() || impact == Impact::RouteDown)
    }
}

/// Whether an address needs a move.
pub(super) enum MoveNeed {
    Now(Cause),
    /// No reason to move can arise before this time without new input.
    NotBefore(BootTime),
}

/// Finds the most urgent reason to move an address.
pub(super) fn move_need(view: &View<'_>, ip: &FloatingIpSpec, owner: Option<&Owner>) -> MoveNeed {
    let Some(owner) = owner else {
        let is_recovered = view.state.generation.0 > 1 && is_first_placement(view, ip);
        let reason = if is_recovered {
            Reason::Recovery
        } else {
            Reason::NoOwner
        };
        let line = "nobody owns the address".to_owned();
        return MoveNeed::Now(Cause::unserved(reason, line));
    };

    let silent_at = match owner_state::of(view, ip, owner) {
        OwnerState::Gone(loss) => match serves_without_lease(view, ip, owner, loss.reason) {
            Some(until) => until,
            None => return MoveNeed::Now(Cause::unserved(loss.reason, loss.evidence)),
        },
        OwnerState::Alive { silent_at } => silent_at,
    };

    let cause = owner_ineligible(view, ip, owner)
        .or_else(|| broken_owner(view, ip, owner))
        .or_else(|| failback(view, ip, owner));
    if let Some(cause) = cause {
        return MoveNeed::Now(cause);
    }

    match view.leader_term.placement.unattached.get(&ip.name) {
        Some((_, since)) => MoveNeed::NotBefore(silent_at.min(*since + unattached_limit(view))),
        None => MoveNeed::NotBefore(silent_at),
    }
}

/// Returns the time of the next check, if the owner of a routed address has lost its lease but
/// still reports. Its host serves without a lease. The leader may be the one that loses packets, so
/// it gets the time to find that out and to give way.
fn serves_without_lease(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    reason: Reason,
) -> Option<BootTime> {
    let has_only_lost_its_lease =
        reason == Reason::OwnerSilent && !owner.revoked && view.contact(owner.node).is_heard();
    if !ip.reach().is_routed() || !has_only_lost_its_lease {
        return None;
    }

    let deadline = view.silent_at(&ip.name, owner) + view.timing.detection_time();
    let next_report = view.now + report_interval(view.timing);
    (view.now < deadline).then(|| deadline.min(next_report))
}

/// Time for which an owner may have a lease without holding the address before it is replaced.
pub(crate) fn unattached_limit(view: &View<'_>) -> Duration {
    5 * view.timing.lease
}

fn owner_ineligible(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<Cause> {
    let name = view.name(owner.node);
    if !view.spec.is_candidate(ip, owner.node) {
        let line = format!("the specification does not let {name} own the address");
        return Some(Cause::served(Reason::OwnerIneligible, line));
    }

    let (_, since) = view.leader_term.placement.unattached.get(&ip.name)?;
    (view.now >= *since + unattached_limit(view)).then(|| {
        Cause::unserved(
            Reason::OwnerIneligible,
            format!("{name} holds the lease and not the address"),
        )
    })
}

/// Returns a cause if the owner has been worse than another candidate for long enough.
fn broken_owner(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<Cause> {
    let difference = difference::due(view, ip)?;
    let is_from_observers = difference.flaw.evidence.is_from_observers();

    let name = view.name(owner.node);
    let why = &difference.flaw.why;
    let mut cause = match difference.flaw.evidence {
        Evidence::Site => Cause::served(Reason::SiteUnhealthy, why.clone()),
        _ => Cause::served(
            Reason::Unreachable,
            format!("{name} holds the address and cannot serve it: {why}"),
        ),
    };
    if is_from_observers {
        let caveat = "only probes from outside show this fault";
        cause.evidence.push(caveat.to_owned());
    }

    Some(Cause {
        difference: Some(difference),
        ..cause
    })
}

/// Returns the cause for a move back to the address's first site, once that site has been fully
/// healthy for the configured time. This uses the wall clock, because safety does not depend on it.
fn failback(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<Cause> {
    let Failback::After(stable) = ip.failback else {
        return None;
    };

    let preferred = *view.spec.owner_sites(ip).first()?;
    if view.site_of(owner.node)? == preferred {
        return None;
    }

    let long_ago = |since| view.wall().since(since) >= stable.0;

    // The owner, the site's verdicts and the run of one fit node there must all be that old. So the
    // address does not return to a site that keeps failing.
    if !long_ago(owner.since) {
        return None;
    }

    let health = view.health(preferred);
    let well = health.healthy == health.upstreams && long_ago(health.changed);
    let mut nodes = view
        .spec
        .nodes
        .iter()
        .filter(|node| node.site == *preferred && node.kind.may_own());
    let node_well = nodes.any(|node| {
        rules::unfit(view, ip, node).is_none()
            && view
                .state
                .nodes
                .get(&node.id)
                .is_some_and(|incarnation| long_ago(incarnation.since))
    });

    (well && node_well).then(|| {
        Cause::served(
            Reason::Preference,
            format!("the preferred site {preferred} has been well for {stable}"),
        )
    })
}
