//! Contract tests for both stores, and fault tests against a real Redis.
#![allow(clippy::disallowed_methods, reason = "tests live by the real clock")]
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod access;
mod admin;
mod contract;
mod embedded;
mod redis_faults;
mod redis_server;
mod script_model;

use std::time::Duration;
use tokio::time::timeout;
use twinsite_model::{RoomKey, SessionToken, UpstreamName};
use twinsite_rooms::{PinStore, PlaceRequest, StoreStatus};
use twinsite_test_support::eventually;

/// Timeout for every wait in these tests.
const TIMEOUT: Duration = Duration::from_secs(20);
const ROOM_TTL: Duration = Duration::from_hours(1);

fn room(number: u8) -> RoomKey {
    RoomKey([number; 16])
}

fn name(upstream: &str) -> UpstreamName {
    UpstreamName::new(upstream).unwrap()
}

fn place_request(number: u8, proposal: &str, token: SessionToken) -> PlaceRequest {
    PlaceRequest {
        room: room(number),
        proposal: name(proposal),
        replace: None,
        token,
        ttl: ROOM_TTL,
        peers_asked: true,
    }
}

/// Waits until the store's status is as wanted.
async fn status(store: &dyn PinStore, wanted: impl FnMut(&StoreStatus) -> bool) -> StoreStatus {
    let mut status = store.status();
    let last = store.status();
    let reached = timeout(TIMEOUT, status.wait_for(wanted)).await;
    let Ok(reached) = reached else {
        panic!("the status stays {:?}", *last.borrow())
    };
    *reached.unwrap()
}

async fn up(store: &dyn PinStore) {
    status(store, StoreStatus::is_up).await;
}
