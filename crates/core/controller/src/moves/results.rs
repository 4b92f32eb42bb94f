//! Decides what a move has shown about its target (see `twinsite_model::state::move_result`).

use super::{receivers, spare};
use crate::evidence::grade::Outside;
use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{Command, NodeId, Operation, Outcome, Step, StepResult};

/// Returns the record of a move whose clients have arrived.
pub(super) fn passed(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    operation: &Operation,
) -> Option<Command> {
    // A spare that returns to a restarted node has not been moved there again.
    let stays = operation
        .from
        .as_ref()
        .is_some_and(|from| from.node == operation.target);
    let result = view.state.move_result(&ip.name, operation.target);
    if ip.is_spare() && stays && result.is_some_and(|result| result.failure.is_none()) {
        return None;
    }

    if let Some(missed) = missed_node(view, ip, operation) {
        let why = format!(
            "no move to it could be tested, because the provider did not move {} away to {}",
            ip.name,
            view.name(missed)
        );
        return record(ip, operation.target, None, Some(why));
    }

    // After a failed move, the route may never have left this target.
    let has_changed_route = operation.from.as_ref().is_some_and(|from| {
        from.node != operation.target && view.state.move_failure(&ip.name, from.node).is_none()
    });

    // After an unverified move, this one may have waited for the provider's earlier task.
    let earlier = operation.from.as_ref();
    let earlier = earlier.and_then(|from| view.state.move_to(&ip.name, from)?.ended);
    let may_have_waited = earlier.is_some_and(|(_, outcome)| outcome != Outcome::Verified);

    let took = operation
        .step(Step::Move)
        .filter(|_| has_changed_route && !may_have_waited)
        .map(|assignment| view.wall().since(assignment.started));
    record(ip, operation.target, took, None)
}

/// Returns the node that a spare's route has failed to reach, if that route has thus stayed at the
/// target of this move all along.
fn missed_node(view: &View<'_>, ip: &FloatingIpSpec, operation: &Operation) -> Option<NodeId> {
    let missed = operation.from.as_ref().filter(|_| ip.is_spare())?;
    let has_no_route = |made: &&Operation| {
        missed_arrival(made).is_some() && view.state.move_failure(&ip.name, made.target).is_some()
    };

    let mut routed = missed;
    while let Some(made) = view.state.move_to(&ip.name, routed).filter(has_no_route) {
        routed = made.from.as_ref()?;
    }
    (routed.node == operation.target && missed.node != operation.target).then_some(missed.node)
}

/// Returns the detail of the wait for the provider's route, if that wait has timed out.
fn missed_arrival(operation: &Operation) -> Option<&str> {
    let step = operation.step(Step::Observe)?;
    matches!(step.finished, Some((_, StepResult::TimedOut))).then_some(&step.detail)
}

/// Returns the record of a move whose verification has timed out with this `detail`. A move
/// without an observer gets no record. Neither does a rehearsal while the real address fails too.
pub(super) fn failed(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    operation: &Operation,
    detail: &str,
) -> Option<Command> {
    let rehearsed = view.spec.rehearsed_by(ip);
    if rehearsed.is_some_and(|rehearsed| !spare::is_confirmed(view, rehearsed)) {
        return None;
    }

    let outside = Outside::of(view, ip);
    let why = match missed_arrival(operation) {
        Some(detail) => detail.to_owned(),
        None if outside.has_observers() => outside.outage().unwrap_or_else(|| detail.to_owned()),
        None => return None,
    };
    record(ip, operation.target, None, Some(why))
}

/// Returns the record that corrects a failure, if the clients have reached the owner since.
pub(crate) fn late_arrival(view: &View<'_>, ip: &FloatingIpSpec) -> Option<Command> {
    let ownership = view.owner(&ip.name)?;
    let owner = ownership.node;
    view.state.move_failure(&ip.name, owner)?;

    let made = view.state.move_to(&ip.name, ownership);
    let has_never_left = made.is_some_and(|made| missed_node(view, ip, made).is_some());
    if view.operation(&ip.name).is_some() || has_never_left {
        return None;
    }

    // A spare has no clients, and passes only with all its ports.
    let outside = Outside::of(view, ip);
    let is_reached = if ip.is_spare() {
        outside.verifier().is_some()
    } else {
        outside.is_reached()
    };
    let has_arrived = is_reached
        && receivers::by_route(view, ip) == [owner].into()
        && matches!(service::of(view, ip), Service::Served(_));
    if !has_arrived {
        return None;
    }
    record(ip, owner, None, None)
}

/// Describes the failure of the last move or rehearsal to a node, if there was one.
pub(crate) fn known_failure(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Option<String> {
    if let Some(why) = view.state.move_failure(&ip.name, node) {
        return Some(format!("the last move to it has failed: {why}"));
    }
    let spare = view.spec.spare_for(ip)?;
    let why = view.state.move_failure(&spare.name, node)?;
    Some(format!("its rehearsal has failed: {why}"))
}

fn record(
    ip: &FloatingIpSpec,
    node: NodeId,
    took: Option<Duration>,
    failure: Option<String>,
) -> Option<Command> {
    (!ip.is_fixed()).then(|| Command::RecordMoveResult {
        ip: ip.name.clone(),
        node,
        took,
        failure,
    })
}
