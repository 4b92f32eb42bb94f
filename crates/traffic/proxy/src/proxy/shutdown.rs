//! Graceful shutdown.

use super::Proxy;
use super::floating::CLOSE_TIMEOUT;
use crate::accept::group::{CloseMode, Phase};
use socket2::SockRef;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::time::timeout;

/// An interface index that does not exist, because the kernel counts up from one.
const NO_INTERFACE: Option<NonZeroU32> = NonZeroU32::new(i32::MAX.unsigned_abs());
/// Time for TCP handshakes in progress to complete. A more distant client fails to connect and
/// retries.
const HANDSHAKE_WAIT: Duration = Duration::from_millis(2);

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

    /// Makes the kernel refuse new connections at the node's own addresses. Queued connections can
    /// still be accepted, whereas closing the listeners would reset them.
    ///
    /// The listeners are bound to a non-existent interface, so a SYN matches none (`compute_score`
    /// in `net/ipv4/inet_hashtables.c`). All cores' listeners change together, because the kernel
    /// picks one listener of an address before it checks the interface.
    async fn refuse(&self) {
        let address_listeners = std::mem::take(&mut *self.inner.address_listeners.lock());
        for listener in &address_listeners {
            if let Err(error) = SockRef::from(listener).bind_device_by_index_v4(NO_INTERFACE) {
                // Before Linux 5.7 this needs CAP_NET_RAW. Without it, only connections in the next
                // microseconds are reset.
                tracing::debug!(
                    %error,
                    "cannot make the listener refuse connections before it closes"
                );
            }
        }
        drop(address_listeners);
        tokio::time::sleep(HANDSHAKE_WAIT).await;
    }

    pub(super) async fn stop_accepting(&self) {
        self.refuse().await;
        self.inner.accept_stop.cancel();
        self.inner.open.close();
        // Wait for the listeners first, so that their last accepted connections are drained too.
        let _slow = timeout(CLOSE_TIMEOUT, self.inner.open.wait()).await;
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
