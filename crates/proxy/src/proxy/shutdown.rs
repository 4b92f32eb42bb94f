//! Graceful shutdown.

use super::Proxy;
use super::floating::CLOSE_WITHIN;
use crate::group::{Closing, Phase};
use socket2::SockRef;
use std::num::NonZeroU32;
use std::sync::PoisonError;
use std::time::Duration;
use tokio::time::timeout;

/// An index that no interface has: the kernel counts them up from one.
const NO_INTERFACE: Option<NonZeroU32> = NonZeroU32::new(i32::MAX.unsigned_abs());
/// How long handshakes that had begun may take to end; a client that is farther away finds nobody and tries again.
const HANDSHAKES_END: Duration = Duration::from_millis(2);

impl Proxy {
    /// Whether answers at this node's own addresses tell clients to connect anew.
    pub fn set_draining(&self, draining: bool) {
        let phase = if draining { Phase::Draining(Duration::from_secs(1)) } else { Phase::Open };
        self.inner.own.set_phase(phase);
    }

    /// Has the kernel refuse new connections at the node's own addresses, while those that it has completed are still
    /// accepted; closing the listeners at once would reset them. A SYN finds no listener on the interface that it came in
    /// at (`compute_score` in `net/ipv4/inet_hashtables.c`). All cores' at once: the kernel chooses among those of one
    /// address before it looks.
    async fn refuse(&self) {
        let doors = std::mem::take(&mut *self.inner.doors.lock().unwrap_or_else(PoisonError::into_inner));
        for door in &doors {
            if let Err(error) = SockRef::from(door).bind_device_by_index_v4(NO_INTERFACE) {
                // Before Linux 5.7 it takes CAP_NET_RAW. Only who comes in the next microseconds is reset.
                tracing::debug!(%error, "a listener cannot refuse before it closes");
            }
        }
        drop(doors);
        tokio::time::sleep(HANDSHAKES_END).await;
    }

    /// Ends everything: no new connections, then those that there are, within `grace`.
    pub async fn shutdown(&self, grace: Duration) {
        self.refuse().await;
        self.inner.no_more.cancel();
        self.inner.open.close();
        // Whom the listeners still let in counts among those that are waited for.
        let _slow = timeout(CLOSE_WITHIN, self.inner.open.wait()).await;
        let own = &self.inner.own;
        own.set_phase(Phase::Draining(grace.min(Duration::from_secs(1))));
        let quiet = async {
            while own.load().requests > 0 || own.load().tunnels > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let _late = timeout(grace, quiet).await;
        own.set_phase(Phase::Closed(Closing::Planned));
        let _slow = timeout(CLOSE_WITHIN, own.empty()).await;
        self.inner.stop.cancel();
    }
}
