//! Whether the clients of an address are served now. The status headline, the record of outages and
//! the trial of a new specification read this. An address is served while any of its routes is;
//! `routes` judges each route.
//!
//! For a routed address, the provider brings the packets to one node, the *receiver*. That may
//! still be a former owner. Any other address is served only while its owner holds it under the
//! current token.

use super::contact::Contact;
use super::grade::{self, Grade, Impact, Outside};
use super::long_leases;
use super::view::View;
use crate::feedback::certificates;
use crate::moves::{names, owner_state, provider_calls};
use crate::report::OutsideView;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, NodeId, Owner};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Service {
    /// The time is that of the last sign of life of the serving node.
    Served(BootTime),
    Down(Failure),
    Unknown,
}

/// Why an address is not served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// No running node has the address. This one had it last.
    Vacant(Option<NodeId>),
    /// The node that has the address cannot serve it.
    Broken {
        node: NodeId,
        why: String,
    },
    NoCertificate,
    /// DNS caches may still have the address of this former owner, which does not serve.
    Cached(NodeId),
}

/// Judges an address. The address is down without a running holder, without a certificate, or with
/// a fault that stops clients. The result `Served` needs positive evidence.
pub(crate) fn of(view: &View<'_>, ip: &FloatingIpSpec) -> Service {
    let service = for_new_clients(view, ip);
    if !matches!(service, Service::Served(_)) {
        return service;
    }

    // The outage of a name lasts until the caches have dropped every address that does not serve.
    for node in names::cached_nodes(view, ip) {
        match at_former_owner(view, ip, node) {
            Service::Served(_) => {}
            Service::Unknown => return Service::Unknown,
            Service::Down(_) => return Service::Down(Failure::Cached(node)),
        }
    }

    if names::points_elsewhere(view, ip) {
        return Service::Unknown;
    }
    service
}

/// Judges an address for the clients that have nothing cached.
fn for_new_clients(view: &View<'_>, ip: &FloatingIpSpec) -> Service {
    // The entrance is closed, or has only just opened. The clients of a closed entrance take the
    // first entrance, which has its own judgement.
    if view.refuses_probes(&ip.name) {
        return Service::Served(view.now);
    }
    let Some(owner) = view.owner(&ip.name) else {
        return Service::Down(Failure::Vacant(None));
    };

    let is_gone = owner.revoked || owner_state::of(view, ip, owner).is_gone();
    let receiver = provider_calls::receiver(view, ip).unwrap_or(owner.node);
    if ip.reach().is_cached() && receiver != owner.node {
        return at_former_owner(view, ip, receiver);
    }
    // The probes may miss the short time between a crash and the restart.
    if receiver == owner.node && owner_state::has_crashed(view, ip, owner) {
        return Service::Down(Failure::Vacant(Some(owner.node)));
    }
    if ip.reach().is_routed() && (is_gone || receiver != owner.node) {
        return through_provider(view, ip, receiver);
    }

    // An owner that is cut off from the other nodes may still serve under its long lease.
    if is_gone && long_leases::of_silent_holder(view, &ip.name).is_some() {
        match responds(view, ip) {
            Some(true) => return Service::Served(view.now),
            Some(false) => {}
            None => return Service::Unknown,
        }
    }

    // A move leaves the address vacant until the new owner holds it. A routed address has no such
    // gap, because its receiver serves in any case.
    let moving_from = view
        .operation(&ip.name)
        .and_then(|operation| Some(operation.from.as_ref()?.node));
    let is_held = holds(view, ip, owner);
    if is_gone || (!is_held && moving_from.is_some() && !ip.reach().is_routed()) {
        return Service::Down(Failure::Vacant(moving_from.or(Some(owner.node))));
    }
    if !ip.tls_ports.is_empty() && certificates::are_missing(view) {
        return Service::Down(Failure::NoCertificate);
    }

    // The worst impact sorts first. Among equals the flaws that the node itself has found win,
    // because they name the cause of a silence.
    let flaws = grade::flaws(view, ip, owner.node).into_iter();
    let worst = flaws.min_by_key(|it| (it.impact, it.evidence.is_from_observers()));

    if let Some(worst) = worst
        && worst.impact.is_outage()
    {
        // During a move, the failed probes are older than the new owner, and so do not show that it
        // is broken.
        if moving_from.is_some() && worst.evidence.is_from_observers() {
            return Service::Down(Failure::Vacant(moving_from));
        }
        return Service::Down(Failure::Broken {
            node: owner.node,
            why: worst.why,
        });
    }

    // No fault is known. That proves no service before the owner holds the address and has probed
    // its upstreams, or while nobody reaches it.
    let has_probed_upstreams =
        view.spec.upstreams.is_empty() || view.leader_term.health_votes.has_votes(owner.node);
    if !is_held || !has_probed_upstreams {
        return Service::Unknown;
    }

    let is_unreached = responds(view, ip) == Some(false) && !Outside::of(view, ip).is_reached();
    if is_unreached {
        return Service::Unknown;
    }

    served_by(view, ip, owner.node)
}

/// Whether an owner reports that it holds the address.
pub(crate) fn holds(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> bool {
    view.observed(owner.node, &ip.name)
        .is_some_and(|seen| seen.held == Some(owner.token))
}

/// Judges a routed address by the node that gets its packets. That node serves whether it owns the
/// address or not.
fn through_provider(view: &View<'_>, ip: &FloatingIpSpec, receiver: NodeId) -> Service {
    let own = grade::flaws(view, ip, receiver).into_iter();
    let mut own =
        own.filter(|it| it.impact == Impact::NotServed && !it.evidence.is_from_observers());
    match (own.next(), responds(view, ip)) {
        (Some(it), _) => Service::Down(Failure::Broken {
            node: receiver,
            why: it.why,
        }),
        (None, Some(true)) => Service::Served(view.now),
        (None, Some(false)) => Service::Down(Failure::Vacant(Some(receiver))),
        (None, None) => match view.contact(receiver) {
            Contact::Heard(_) => served_by(view, ip, receiver),
            Contact::Awaited { .. } => Service::Unknown,
            Contact::Silent => Service::Down(Failure::Vacant(Some(receiver))),
        },
    }
}

/// Judges a node that gets clients of a name without owning it. Only the probes of a standby reach
/// that node.
fn at_former_owner(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Service {
    match view.contact(node) {
        Contact::Awaited { .. } => Service::Unknown,
        Contact::Silent => Service::Down(Failure::Vacant(Some(node))),
        Contact::Heard(_) => {
            // After a change of the owner, the probes have no results for a moment.
            let flaws = grade::flaws(view, ip, node);
            let is_untested = flaws.iter().any(|it| it.grade == Grade::Unknown);

            let mut flaws = flaws.into_iter();
            match flaws.find(|it| it.grade.is_impaired_or_dead() && it.impact == Impact::NotServed)
            {
                Some(flaw) => Service::Down(Failure::Broken {
                    node,
                    why: flaw.why,
                }),
                None if is_untested => Service::Unknown,
                None => served_by(view, ip, node),
            }
        }
    }
}

/// Whether any node responds to the probes from outside; `None` if there are none.
fn responds(view: &View<'_>, ip: &FloatingIpSpec) -> Option<bool> {
    let observers = view
        .spec
        .nodes
        .iter()
        .filter(|node| grade::can_probe(view, ip, node));
    let results = observers.filter_map(|node| view.observed(node.id, &ip.name)?.outside.as_ref());
    results
        .map(|result| matches!(result, OutsideView::Answered { .. }))
        .max()
}

fn served_by(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Service {
    let owner = view.owner(&ip.name).filter(|owner| owner.node == node);
    let renewed = owner.and_then(|owner| {
        view.leader_term
            .lease_manager
            .last_grant(&ip.name, owner.token)
    });
    let reported = view.leader_term.reports.latest(node).map(|(at, _)| at);
    renewed
        .max(reported)
        .map_or(Service::Unknown, Service::Served)
}
