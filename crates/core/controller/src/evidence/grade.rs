//! One grade for each candidate of an address. Moves, ranking, readiness, alarms and the headline
//! read it, and judge no evidence themselves. See `docs/explanation/partial-failures.md`.
//!
//! A dead or impaired owner yields to a better candidate.

pub(crate) mod entrance;
pub(crate) mod flaw;
mod observer;
mod outside;
mod private_ports;

pub use flaw::Grade;
pub(crate) use flaw::{Evidence, Flaw, Impact};
pub(crate) use observer::can_probe;
pub(crate) use outside::Outside;

use super::application;
use super::contact::Contact;
use super::routes;
use super::site_health;
use super::view::View;
use crate::report::{FaultKind, NodeReport, PathFault, PathView};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, NodeId};

/// Returns the grade of a candidate, and its start.
pub(crate) fn of(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> (Grade, BootTime) {
    let grade = flaws(view, ip, node)
        .first()
        .map_or(Grade::Good, |flaw| flaw.grade);
    let known = view
        .leader_term
        .placement
        .grades
        .get(&(ip.name.clone(), node));
    known
        .copied()
        .filter(|(known, _)| *known == grade)
        .unwrap_or((grade, view.now))
}

/// Returns the worst fault of a node itself.
pub(crate) fn fault(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Option<Flaw> {
    flaws(view, ip, node).into_iter().find(Flaw::is_node_fault)
}

/// Returns the worst fault that another candidate does not share. Only that is a reason to avoid a
/// node.
pub(crate) fn drawback(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Option<Flaw> {
    flaws(view, ip, node)
        .into_iter()
        .filter(Flaw::is_node_fault)
        .find(|own| {
            let is_as_bad =
                |other: &Flaw| other.evidence.is_like(own.evidence) && other.grade <= own.grade;
            own.evidence == Evidence::Unable
                || others(view, ip, node).any(|other| !flaws(view, ip, other).iter().any(is_as_bad))
        })
}

/// Returns the worst effect on the clients of an address.
pub(crate) fn impact(view: &View<'_>, ip: &FloatingIpSpec) -> Impact {
    if view.refuses_probes(&ip.name) {
        return Impact::Served;
    }
    let Some(owner) = view.owner(&ip.name) else {
        return Impact::NotServed;
    };
    flaws(view, ip, owner.node)
        .iter()
        .map(|flaw| flaw.impact)
        .min()
        .unwrap_or(Impact::Served)
}

/// Returns the other candidates that report.
pub(crate) fn others<'v>(
    view: &'v View<'_>,
    ip: &'v FloatingIpSpec,
    node: NodeId,
) -> impl Iterator<Item = NodeId> + 'v {
    let all = view.spec.candidates(ip).map(|candidate| candidate.id);
    all.filter(move |other| *other != node && view.contact(*other).is_heard())
}

/// Returns all flaws of a candidate, the worst first.
pub(crate) fn flaws(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Vec<Flaw> {
    let mut found = match view.contact(node) {
        Contact::Heard(report) => own_flaws(view, ip, report),
        Contact::Awaited { .. } => vec![Flaw::unknown("it has not reported to the new leader yet")],
        Contact::Silent => vec![Flaw::unknown("it does not report")],
    };
    found.retain(|flaw| !flaw.evidence.is_disabled());

    let is_of_upstreams =
        |flaw: &Flaw| matches!(flaw.evidence, Evidence::Upstreams | Evidence::Route);
    if found.iter().any(is_of_upstreams) && probes_through_lossy_owner(view, ip, node) {
        found.retain(|flaw| !is_of_upstreams(flaw));
    }

    // The delay for failing probes begins when the carrier is back. A closed entrance refuses them
    // on purpose.
    let has_carrier = found
        .iter()
        .all(|flaw| flaw.evidence != Evidence::Path(PathFault::NoCarrier));
    if has_carrier && !view.refuses_probes(&ip.name) {
        let from_outside = Outside::of(view, ip).flaws(node);
        found.extend(
            from_outside
                .into_iter()
                .filter(|flaw| !flaw.evidence.is_disabled()),
        );
    }
    // A test of a part may only repeat what the faster evidence says better.
    let is_tested = |flaw: &Flaw| matches!(flaw.evidence, Evidence::Takeover | Evidence::Warning);
    found.sort_by_key(|flaw| (flaw.grade, is_tested(flaw)));
    found
}

/// Whether a standby misses an application with `policy.one_site` because the owner's site loses
/// packets. As the owner, it would move the application to a site that it reaches.
fn probes_through_lossy_owner(view: &View<'_>, ip: &FloatingIpSpec, standby: NodeId) -> bool {
    let Some(owner) = view.owner(&ip.name).filter(|owner| owner.node != standby) else {
        return false;
    };
    let is_at_owner = view.state.application_site.as_ref() == view.site_of(owner.node);
    if !is_at_owner || application::better_site(view, standby).is_none() {
        return false;
    }

    // A lossy path passes some probes in a row, and the timer of that fault runs on meanwhile.
    let timers = view.leader_term.placement.differences.get(&ip.name);
    let is_loss = |flaw: &Flaw| flaw.evidence == Evidence::Loss && flaw.grade.is_impaired_or_dead();
    timers.is_some_and(|it| it.token == owner.token && it.is_about(Evidence::Loss))
        || Outside::of(view, ip).flaws(owner.node).iter().any(is_loss)
}

fn own_flaws(view: &View<'_>, ip: &FloatingIpSpec, report: &NodeReport) -> Vec<Flaw> {
    let mut found = Vec::new();

    let seen = report.floating_ips.get(&ip.name);
    if let Some(why) = seen.and_then(|seen| seen.unable.as_ref()) {
        found.push(Flaw::new(
            Grade::Dead,
            Evidence::Unable,
            Impact::NotServed,
            why,
        ));
    }
    found.extend(own_path(view, ip, report.node));
    found.extend(failing_probes(view, ip, report.node));

    // These faults of the host itself take down a route each, and their texts have the remedy.
    for (kind, evidence) in [
        (FaultKind::Files, Evidence::Files),
        (FaultKind::Program, Evidence::Program),
    ] {
        if let Some(why) = report.faults.get(&kind) {
            found.push(Flaw::new(Grade::Impaired, evidence, Impact::RouteDown, why));
        }
    }

    if let Some(why) = site_health::fault(view, ip, report.node) {
        found.push(Flaw::new(
            Grade::Impaired,
            Evidence::Site,
            Impact::Served,
            why,
        ));
    }

    let tested = view.leader_term.proofs.failures(view, ip, report.node);
    found.extend(tested.map(|(_, flaw)| flaw.clone()));
    found
}

/// Grades a node by the routes whose upstreams fail its probes. A single route that fails at every
/// candidate lowers no grade: no move repairs that route, and a lower grade would hide the
/// differences that a move does repair.
fn failing_probes(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Option<Flaw> {
    let routes = routes::at(view, &ip.name, node)?;
    let command = "`twinsite upstream list`";
    if routes.are_all_down {
        let why = format!("its own probes find no working upstream; {command} has their errors");
        return Some(Flaw::new(
            Grade::Dead,
            Evidence::Upstreams,
            Impact::NotServed,
            why,
        ));
    }

    let (route, state) = routes.better_elsewhere.as_ref()?;
    let impact = if state.fault().is_some() {
        Impact::RouteDown
    } else {
        Impact::Served
    };
    let why =
        format!("its own probes find no working upstream of {route}; {command} has their errors");
    Some(Flaw::new(Grade::Impaired, Evidence::Route, impact, why))
}

/// Judges a host's own facts about carrier, route, gateway and probe target. Returns `None` if
/// nothing counts against the node.
fn own_path(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Option<Flaw> {
    use PathFault::{GatewaySilent, LostRoute, NoCarrier, NoRoute, TargetSilent};

    let path = |node| view.observed(node, &ip.name).map(|seen| &seen.path);
    let owner = view.owner(&ip.name).map(|owner| owner.node);
    let is_owner = owner == Some(node);
    let (fault, why) = match path(node) {
        Some(PathView::Broken { fault, why }) => (*fault, why),
        Some(PathView::Good) => return None,
        // Without a measurement a standby is unproven. The owner is still judged by its clients and
        // by the probes of the floating IP.
        _ => return (!is_owner).then(|| Flaw::unknown("its path to clients is not measured")),
    };

    let lacks_router = |node| {
        matches!(
            path(node),
            Some(PathView::Broken {
                fault: LostRoute | NoRoute | GatewaySilent,
                ..
            })
        )
    };

    let another_path_works =
        others(view, ip, node).any(|other| path(other) == Some(&PathView::Good));
    let grade = match fault {
        // Only a lost carrier at the address's own interface is certain. For a routed address, the
        // host checks the interface of its route instead.
        NoCarrier if !ip.reach().is_routed() => Grade::Dead,
        // A probe or a client that arrives through the router refutes the host's own check.
        _ if is_owner && Outside::of(view, ip).passes_router() => return None,
        // A standby that lacks the router like the owner shares the owner's grade, or has no
        // flaw if the owner has none. Only the owner has traffic that shows whether the fault
        // matters.
        _ if !is_owner && lacks_router(node) && owner.is_some_and(lacks_router) => {
            own_path(view, ip, owner?)?.grade
        }
        // Nothing refutes these faults, and each cuts the host off from clients beyond the router.
        NoCarrier | LostRoute => Grade::Dead,
        GatewaySilent if is_owner => Grade::Dead,
        // The remaining faults can be harmless: a closed network has no route, a probe target can
        // die, and a router may ignore a standby. So they count only if another candidate's path
        // works.
        _ if !another_path_works => return None,
        // Load lowers no grade, because the clients would follow the address. An exhausted node may
        // fail to connect to a working target.
        TargetSilent if view.contact(node).heard().is_some_and(is_exhausted) => return None,
        NoRoute if is_owner => Grade::Dead,
        NoRoute | GatewaySilent | TargetSilent => Grade::Impaired,
    };

    Some(Flaw::new(
        grade,
        Evidence::Path(fault),
        Impact::NotServed,
        why,
    ))
}

/// Whether clients may have used up a resource that the node's own probes need.
fn is_exhausted(report: &NodeReport) -> bool {
    let lacks = |kind| report.faults.contains_key(&kind);
    report.load.is_full
        || report.load.is_busy
        || lacks(FaultKind::Ports)
        || lacks(FaultKind::Descriptors)
}
