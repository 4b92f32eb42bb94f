//! Reports what real traffic shows on this node: failing requests and ejected upstreams.
//!
//! Any client can cause these, so they go into faults and into the text of votes, and never into a vote itself.

use super::shared::NodeShared;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use twinsite_controller::FaultKind;
use twinsite_proxy::Proxy;

/// The proxy takes the time between two reviews for one second.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the fault `Requests` up to date until cancelled.
pub(super) async fn run(shared: Arc<NodeShared>, proxy: Proxy, stop: CancellationToken) {
    let mut reviews = interval(REVIEW_INTERVAL);
    reviews.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(reviews.tick()).await.is_some() {
        shared.faults.set(FaultKind::Requests, proxy.review_requests());
        shared.probes.show_ejected(proxy.ejected());
    }
}
