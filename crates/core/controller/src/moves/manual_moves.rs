//! Moves requested by an operator: target selection and the reasons for a rejection.

use super::owner_state;
use super::placement::{self, Candidate, Preference};
use super::rules::{self, MoveUrgency};
use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use crate::operator::OperatorRefusal;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{
    Command, MoveKind, MoveRequest, MoveTarget, OperationKind, Owner, Reason, SafetyRule,
};

/// Result of the target selection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) kind: OperationKind,
    /// The best candidate, even if the rules forbid it.
    pub(crate) target: Option<Candidate>,
    pub(crate) refusal: Option<OperatorRefusal>,
}

pub(crate) fn begin(view: &View<'_>, request: &MoveRequest) -> Result<Command, OperatorRefusal> {
    let ip = idle_address(view, request)?;
    let choice = choose(view, ip, request)?;
    if let Some(refusal) = choice.refusal {
        return Err(refusal);
    }

    let target = choice
        .target
        .ok_or(OperatorRefusal::NoCandidate(Vec::new()))?;
    Ok(Command::BeginOperation {
        ip: ip.name.clone(),
        kind: choice.kind,
        reason: reason(request),
        evidence: vec!["a person asked for it".to_owned()],
        from: view.owner(&ip.name).map(|owner| owner.token),
        target: target.node,
        target_incarnation: target.incarnation,
        detection: Duration::ZERO,
        is_attempt: false,
        overrides: request.overrides.clone(),
    })
}

pub(crate) const fn reason(request: &MoveRequest) -> Reason {
    match request.kind {
        MoveKind::Forced { .. } => Reason::Recovery,
        _ if request.closes => Reason::OperatorClose,
        _ => Reason::Operator,
    }
}

/// Returns the requested address, unless a move of it is running or proposed.
fn idle_address<'a>(
    view: &View<'a>,
    request: &MoveRequest,
) -> Result<&'a FloatingIpSpec, OperatorRefusal> {
    let ip = view.ip(&request.ip);
    let ip = ip.ok_or_else(|| OperatorRefusal::UnknownFloatingIp(request.ip.clone()))?;
    if let Some(running) = view.operation(&ip.name) {
        return Err(OperatorRefusal::OperationRunning(running.id));
    }
    if view
        .leader_term
        .proposals
        .is_busy(&Subject::Journal(ip.name.clone()))
    {
        return Err(OperatorRefusal::Deciding(ip.name.clone()));
    }
    Ok(ip)
}

/// Selects the target and checks whether the move is allowed. Fails if the request names an invalid
/// target, or if first reports are missing. A forbidden move gives `Ok` with a `refusal`, which the
/// caller must check before it uses `target`.
pub(crate) fn choose(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    request: &MoveRequest,
) -> Result<Choice, OperatorRefusal> {
    let owner = view.owner(&ip.name);
    let wanted = matching_nodes(view, ip, request, owner)?;

    // A new leader first waits for every node's report, because the rules compare the candidates,
    // and use the probes and the provider credentials of all nodes.
    if view.awaits_first_reports(&view.spec.nodes).is_some() {
        return Err(OperatorRefusal::LeaderYoung);
    }

    let is_unserved = owner.is_none_or(|owner| owner_state::of(view, ip, owner).is_gone());
    let kind = match request.kind {
        MoveKind::Switchover => OperationKind::Switchover,
        MoveKind::Failover => OperationKind::Failover,
        MoveKind::Forced { .. } => OperationKind::Forced,
    };

    // A refusal of this kind of move comes before any reason against a target. The search still
    // runs, because a dry run (`--plan`) shows the target of a refused move too.
    let kind_refusal = forbidden(view, owner, request.kind);
    // The limits on automatic moves do not apply. For an unserved address, neither do the rules
    // that are only precautions.
    let urgency = MoveUrgency {
        automatic: false,
        unserved: is_unserved,
        reason: Reason::Operator,
    };

    // The first node that passes all rules is the target. Otherwise the refusal describes the best
    // node.
    let mut best_forbidden: Option<Candidate> = None;
    let mut unfit = Vec::new();
    for node in wanted {
        let ignores_readiness = request.overrides.contains(&SafetyRule::TargetReady);
        // Any running node is better than an owner that is gone.
        let obstacle = if is_unserved {
            rules::absent(view, node)
        } else {
            rules::unfit(view, ip, node)
        };
        if !ignores_readiness && let Some(why) = obstacle {
            unfit.push(why);
            continue;
        }

        let candidate = placement::candidate(view, ip, node, kind, urgency, &request.overrides);
        let Some(candidate) = candidate else {
            unfit.push(format!("{} has never reported", node.name));
            continue;
        };
        if candidate.passes() {
            return Ok(Choice {
                kind,
                target: Some(candidate),
                refusal: kind_refusal,
            });
        }
        best_forbidden.get_or_insert(candidate);
    }

    // No node has matched the request at all, and the refusal still needs a reason.
    if unfit.is_empty() && best_forbidden.is_none() {
        let holder = owner.map_or_else(String::new, |owner| {
            format!("{} owns it already, and ", view.name(owner.node))
        });
        unfit.push(format!(
            "{holder}no other node may own it there; name another site with `--to`"
        ));
    }

    let refusal = kind_refusal.unwrap_or_else(|| match &best_forbidden {
        Some(best) => OperatorRefusal::RulesFailed(best.rules.clone()),
        None => OperatorRefusal::NoCandidate(unfit),
    });
    Ok(Choice {
        kind,
        target: best_forbidden,
        refusal: Some(refusal),
    })
}

/// Returns the nodes that match the requested target, best first. The owner is never included.
/// `UnknownSite` also stands for an existing site that may not own this address.
fn matching_nodes<'a>(
    view: &View<'a>,
    ip: &FloatingIpSpec,
    request: &MoveRequest,
    owner: Option<&Owner>,
) -> Result<Vec<&'a NodeSpec>, OperatorRefusal> {
    if ip.is_fixed() {
        return Err(OperatorRefusal::Fixed(ip.name.clone()));
    }

    if ip.is_spare() {
        return Err(OperatorRefusal::Spare(ip.name.clone()));
    }

    let sites = view.spec.owner_sites(ip);
    let owner = owner.map(|owner| owner.node);
    // `last` only lowers the owner's rank, so the owner must still be filtered out.
    let ranked = placement::ranked(
        view,
        ip,
        Preference {
            last: owner,
            ..Preference::default()
        },
    );

    let others = ranked.into_iter().filter(|node| Some(node.id) != owner);
    match &request.to {
        MoveTarget::Node(id) => {
            let node = view.node(*id).ok_or(OperatorRefusal::UnknownNode(*id))?;
            if Some(*id) == owner {
                return Err(OperatorRefusal::AlreadyOwner(*id));
            }
            if !sites.contains(&&node.site) {
                return Err(OperatorRefusal::UnknownSite(node.site.clone()));
            }
            Ok(vec![node])
        }
        MoveTarget::Site(site) if sites.contains(&site) => {
            Ok(others.filter(|node| node.site == *site).collect())
        }
        MoveTarget::Site(site) => Err(OperatorRefusal::UnknownSite(site.clone())),
        MoveTarget::Best => {
            // Without an explicit target, prefer another site.
            let site = owner.and_then(|owner| view.site_of(owner));
            let (here, away): (Vec<_>, Vec<_>) = others.partition(|node| Some(&node.site) == site);
            Ok(away.into_iter().chain(here).collect())
        }
    }
}

/// Returns the reason that forbids a move of this kind to any target.
fn forbidden(view: &View<'_>, owner: Option<&Owner>, kind: MoveKind) -> Option<OperatorRefusal> {
    let owner = owner?;
    let heard = view.contact(owner.node).is_heard();
    match kind {
        MoveKind::Switchover => (!heard).then_some(OperatorRefusal::OwnerNotHeard(owner.node)),
        MoveKind::Forced { .. } if owner.token.generation >= view.state.generation => {
            Some(OperatorRefusal::NotRecovered)
        }
        MoveKind::Forced { attested: true } if heard => {
            Some(OperatorRefusal::AttestedNodeHeard(owner.node))
        }
        MoveKind::Failover | MoveKind::Forced { .. } => None,
    }
}
