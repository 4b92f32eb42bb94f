//! The background loop: advances tasks, routes addresses, and starts and ends faults.

use crate::clock::ScaledInstant;
use crate::routing;
use crate::shared::{SimulatorContext, State};
use crate::world::{EngineAction, RouteOrder};
use std::sync::Arc;
use tokio::time::timeout_at;
use twinsite_model::spec::ServerName;
use twinsite_provider_faults::faults::ApiFault;

/// Runs until dropped. Routes one address at a time, so that the last order determines the final
/// route.
pub(crate) async fn run(shared: Arc<SimulatorContext>) {
    loop {
        let next = next(&mut shared.state(), shared.clock.now());
        shared.notify_waiters();
        match next {
            EngineAction::Route(order) => route(order, &shared).await,
            EngineAction::Wait(None) => shared.wait_for_change().await,
            EngineAction::Wait(Some(until)) => {
                drop(timeout_at(shared.clock.instant(until), shared.wait_for_change()).await);
            }
        }
    }
}

fn next(state: &mut State, now: ScaledInstant) -> EngineAction {
    for fault in state.schedule.due(now) {
        if let ApiFault::MoveByHand { address, to } = fault {
            state.world.move_unannounced(address, to, now);
        }
    }
    match state.world.next(now) {
        EngineAction::Wait(until) => {
            EngineAction::Wait(until.into_iter().chain(state.schedule.changes(now)).min())
        }
        route @ EngineAction::Route(_) => route,
    }
}

async fn route(order: RouteOrder, shared: &SimulatorContext) {
    let outcome = routing::apply(&order, &shared.config).await;
    let address = order.block;
    let to = order.to.as_ref().map_or("nowhere", ServerName::as_str);
    match &outcome {
        Ok(()) => tracing::info!(%address, to, "address routed"),
        Err(why) => tracing::error!(%address, to, %why, "routing an address failed"),
    }
    shared
        .state()
        .world
        .routed(order, outcome, shared.clock.now());
}
