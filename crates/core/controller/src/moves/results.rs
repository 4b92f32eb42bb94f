//! Decides what a move has shown about its target (see `twinsite_model::state::move_result`).

use super::receivers;
use crate::evidence::grade::Outside;
use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{Command, Format, NodeId, Operation, Step, StepResult};

/// Returns the record of a move whose clients have arrived.
pub(super) fn passed(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    operation: &Operation,
) -> Option<Command> {
    // After a failed move, the route may never have left this target.
    let has_changed_route = operation.from.as_ref().is_some_and(|from| {
        from.node != operation.target && view.state.move_failure(&ip.name, from.node).is_none()
    });
    let took = operation
        .step(Step::Move)
        .filter(|_| has_changed_route)
        .map(|assignment| view.wall().since(assignment.started));
    record(view, ip, operation.target, took, None)
}

/// Returns the record of a move whose verification has timed out with this `detail`. A move
/// without an observer gets no record.
pub(super) fn failed(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    operation: &Operation,
    detail: &str,
) -> Option<Command> {
    let missed_arrival = operation
        .step(Step::Observe)
        .filter(|step| matches!(step.finished, Some((_, StepResult::TimedOut))));
    let why = match missed_arrival {
        Some(step) => &step.detail,
        None if Outside::of(view, ip).has_observers() => detail,
        None => return None,
    };
    record(view, ip, operation.target, None, Some(why.to_owned()))
}

/// Returns the record that corrects a failure, if the clients have reached the owner since.
pub(crate) fn late_arrival(view: &View<'_>, ip: &FloatingIpSpec) -> Option<Command> {
    let owner = view.owner(&ip.name)?.node;
    view.state.move_failure(&ip.name, owner)?;
    if view.operation(&ip.name).is_some() {
        return None;
    }

    let has_arrived = Outside::of(view, ip).is_reached()
        && receivers::of(view, ip) == [owner].into()
        && matches!(service::of(view, ip), Service::Served(_));
    if !has_arrived {
        return None;
    }
    record(view, ip, owner, None, None)
}

fn record(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    node: NodeId,
    took: Option<Duration>,
    failure: Option<String>,
) -> Option<Command> {
    let can_be_stored = view.state.format >= Format::MOVE_RESULTS;
    (can_be_stored && !ip.is_fixed()).then(|| Command::RecordMoveResult {
        ip: ip.name.clone(),
        node,
        took,
        failure,
    })
}
