//! The background loop: advances tasks, routes addresses, and starts and ends faults.

use crate::clock::Moment;
use crate::road;
use crate::shared::{Shared, State};
use crate::trouble::Trouble;
use crate::world::{Next, Order};
use std::sync::Arc;
use tokio::time::timeout_at;
use twinsite_model::spec::ServerName;

/// Runs until dropped. Routes one address at a time, so that the last order determines the final route.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        let next = next(&mut shared.state(), shared.clock.now());
        shared.tell();
        match next {
            Next::Route(order) => route(order, &shared).await,
            Next::Wait(None) => shared.asked().await,
            Next::Wait(Some(until)) => drop(timeout_at(shared.clock.instant(until), shared.asked()).await),
        }
    }
}

fn next(state: &mut State, now: Moment) -> Next {
    for trouble in state.schedule.due(now) {
        if let Trouble::MoveByHand { address, to } = trouble {
            state.world.move_unannounced(address, to, now);
        }
    }
    match state.world.next(now) {
        Next::Wait(until) => Next::Wait(until.into_iter().chain(state.schedule.changes(now)).min()),
        route @ Next::Route(_) => route,
    }
}

async fn route(order: Order, shared: &Shared) {
    let outcome = road::follow(&order, &shared.config).await;
    let (address, to) = (order.block, order.to.as_ref().map_or("nowhere", ServerName::as_str));
    match &outcome {
        Ok(()) => tracing::info!(%address, to, "address routed"),
        Err(why) => tracing::error!(%address, to, %why, "routing an address failed"),
    }
    shared.state().world.routed(order, outcome, shared.clock.now());
}
