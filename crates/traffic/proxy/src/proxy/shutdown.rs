//! Graceful shutdown.

use super::Proxy;
use super::floating::CLOSE_TIMEOUT;
use crate::accept::group::{CloseMode, Phase};
use std::time::Duration;
use tokio::time::timeout;

impl Proxy {
    /// Sets whether responses at this node's own addresses ask clients to reconnect.
    pub fn set_draining(&self, draining: bool) {
        let phase = if draining {
            Phase::Draining(Some(Duration::from_secs(1)))
        } else {
            Phase::Open
        };
        self.inner.own.set_phase(phase);
    }

    /// Stops accepting connections, then closes the existing ones within `grace`.
    pub async fn shutdown(&self, grace: Duration) {
        self.stop_accepting().await;

        let own = &self.inner.own;
        own.set_phase(Phase::Draining(Some(grace.min(Duration::from_secs(1)))));
        let quiet = async {
            while own.load().requests > 0 || own.load().tunnels > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let _late = timeout(grace, quiet).await;

        own.set_phase(Phase::Closed(CloseMode::Planned));
        let _slow = timeout(CLOSE_TIMEOUT, own.empty()).await;
        self.inner.stop.cancel();
    }
}
