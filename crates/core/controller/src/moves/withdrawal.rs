//! Withdraws addresses that the specification changes or removes while a node may still serve them.
//! A move first fences the last token. The specification then takes effect: a changed address goes
//! to its target, and the move of a removed address is aborted.

use super::journal::{self, FenceProgress};
use super::next::NextAction;
use super::placement::{self, Preference};
use super::rules;
use crate::evidence::view::View;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::state::FloatingIpState;
use twinsite_model::{
    Command, FloatingIpName, Incarnation, NodeId, Operation, OperationKind, Outcome, Owner, Reason,
    Step, StepResult,
};

/// Change that the specification requires of a held address.
#[derive(Debug, Clone, Copy)]
enum RequiredChange<'a> {
    /// Removal: the specification does not name the address.
    Gone,
    /// The same name at another address, or by another provider.
    Changed(&'a FloatingIpSpec),
}

impl RequiredChange<'_> {
    const fn why(self) -> &'static str {
        match self {
            Self::Gone => "the specification does not name the address any more",
            Self::Changed(_) => "the specification changes the address",
        }
    }
}

/// Returns the change that the specification requires of an address, if the current owner blocks
/// it.
fn required_change<'a>(view: &View<'a>, ip: &FloatingIpName) -> Option<RequiredChange<'a>> {
    let Some(in_force) = view.ip(ip) else {
        return Some(RequiredChange::Gone);
    };
    let pending = view.state.pending_spec.as_ref()?;
    match pending.floating_ip(ip) {
        None => Some(RequiredChange::Gone),
        Some(new) => ((new.address, new.provider) != (in_force.address, in_force.provider))
            .then_some(RequiredChange::Changed(new)),
    }
}

/// Whether an address must be withdrawn from its owner because the specification changed.
pub(crate) fn concerns(view: &View<'_>, ip: &FloatingIpName) -> bool {
    let entry = view.state.floating_ips.get(ip);
    let in_use = entry.is_some_and(|entry| entry.owner.is_some() || entry.operation.is_some());
    in_use && required_change(view, ip).is_some()
}

/// Returns the addresses that must be withdrawn from their owners.
pub(crate) fn due<'a>(
    view: &View<'a>,
) -> impl Iterator<Item = (&'a FloatingIpName, &'a FloatingIpState)> {
    let view = *view;
    view.state
        .floating_ips
        .iter()
        .filter(move |(ip, _)| concerns(&view, ip))
}

/// Returns the next action for an address that is being withdrawn.
pub(crate) fn next(view: &View<'_>, ip: &FloatingIpName, entry: &FloatingIpState) -> NextAction {
    let Some(wanted) = required_change(view, ip) else {
        return NextAction::default();
    };
    match (&entry.operation, &entry.owner) {
        (Some(operation), _) => end(view, ip, operation, wanted),
        (None, Some(owner)) => begin(view, ip, owner, wanted),
        (None, None) => NextAction::default(),
    }
}

/// Begins the withdrawal by revoking the right to renew.
fn begin(
    view: &View<'_>,
    ip: &FloatingIpName,
    owner: &Owner,
    wanted: RequiredChange<'_>,
) -> NextAction {
    let target = match wanted {
        RequiredChange::Changed(new) => {
            successor(view, new, owner).or_else(|| placeholder_target(view, owner))
        }
        RequiredChange::Gone => placeholder_target(view, owner),
    };
    let Some((target, target_incarnation)) = target else {
        return NextAction::wait(None, "a running node to become available");
    };

    NextAction::propose([Command::BeginOperation {
        ip: ip.clone(),
        kind: OperationKind::Placement,
        reason: Reason::Reconfigured,
        evidence: vec![wanted.why().to_owned()],
        from: Some(owner.token),
        target,
        target_incarnation,
        detection: Duration::ZERO,
        is_attempt: false,
        overrides: Vec::new(),
    }])
}

/// Picks the owner of the changed address: the present owner, if it is eligible.
fn successor(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<(NodeId, Incarnation)> {
    let preference = Preference {
        near: view.site_of(owner.node),
        first: Some(owner.node),
        last: None,
        ..Preference::default()
    };
    let ranked = placement::ranked(view, ip, preference).into_iter();
    let mut there = ranked.filter(|node| rules::absent(view, node).is_none());
    there.find_map(|node| Some((node.id, view.state.nodes.get(&node.id)?.incarnation)))
}

/// Picks a placeholder target, because a move must name one. That node is never given the address.
fn placeholder_target(view: &View<'_>, owner: &Owner) -> Option<(NodeId, Incarnation)> {
    let owners = view.spec.nodes.iter().filter(|node| node.kind.may_own());
    let living =
        owners.filter_map(|node| Some((node.id, view.state.nodes.get(&node.id)?.incarnation)));
    living.min_by_key(|(node, _)| (*node != owner.node, *node))
}

/// Returns the next action that ends a running move, so that no node may serve the address. The
/// move skips ahead to the fence, and is aborted after it. A move that has issued a token is closed
/// instead, because the state machine rejects its abort.
fn end(
    view: &View<'_>,
    ip: &FloatingIpName,
    operation: &Operation,
    wanted: RequiredChange<'_>,
) -> NextAction {
    let id = operation.id;
    let why = wanted.why();
    let abort = || Command::AbortOperation {
        ip: ip.clone(),
        operation: id,
        detail: why.to_owned(),
    };

    let finish = |step| Command::FinishStep {
        ip: ip.clone(),
        operation: id,
        step,
        result: StepResult::Skipped,
        detail: why.to_owned(),
    };
    if operation.token.is_some() {
        // The target already has the address, so this move ends as unverified. `begin` then
        // withdraws the address from the target.
        let close = Command::CloseOperation {
            ip: ip.clone(),
            operation: id,
            outcome: Outcome::Unverified,
        };
        return NextAction::propose(
            operation
                .current()
                .map(finish)
                .into_iter()
                .chain([close])
                .collect::<Vec<_>>(),
        );
    }

    // The old owner is fenced and the target has no token, so the abort leaves no node that may
    // serve.
    if operation.fence.is_some() {
        return NextAction::propose([abort()]);
    }

    match operation.current() {
        Some(Step::Fence) => match journal::fenced(view, ip, operation) {
            FenceProgress::Complete(fence, detail) => {
                // Propose only the fence: an earlier abort would keep the owner, and restart the
                // withdrawal. The fence puts the pending change in force. A changed address then
                // continues as an ordinary move, and a removed one reaches the abort above.
                NextAction::propose([Command::CompleteFence {
                    ip: ip.clone(),
                    operation: id,
                    fence,
                    detail,
                }])
            }
            FenceProgress::Waiting(wait) => wait,
        },
        step => {
            let start = Command::StartStep {
                ip: ip.clone(),
                operation: id,
                step: Step::Fence,
            };
            NextAction::propose(
                step.map(finish)
                    .into_iter()
                    .chain([start])
                    .collect::<Vec<_>>(),
            )
        }
    }
}
