//! Tracks this node's last call while the provider does not show its effect yet.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_model::NodeId;

/// This node's last call that may still take effect. Some providers list a task late or never, so
/// calling again would only start a second task.
#[derive(Debug, Default)]
pub(super) struct PendingCall<T>(Mutex<Option<Call<T>>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Call<T> {
    /// The target node of the call.
    pub(super) to: NodeId,
    /// Data from the provider's response.
    pub(super) response: T,
    until: Instant,
}

impl<T: Copy> PendingCall<T> {
    /// Records a call that is being sent or was answered. It may take effect during `timeout`.
    pub(super) fn begin(&self, to: NodeId, response: T, timeout: Duration) {
        self.put(Some(Call {
            to,
            response,
            until: Instant::now() + timeout,
        }));
    }

    /// Clears the call, because it has failed or completed.
    pub(super) fn clear(&self) {
        self.put(None);
    }

    /// Returns the call that may still take effect.
    pub(super) fn call(&self) -> Option<Call<T>> {
        let call = *self.0.lock();
        call.filter(|call| Instant::now() < call.until)
    }

    fn put(&self, call: Option<Call<T>>) {
        *self.0.lock() = call;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_pending_until_cleared_or_timed_out() {
        let settling = PendingCall::default();
        assert!(settling.call().is_none());
        settling.begin(NodeId(2), 7, Duration::from_secs(10));
        assert_eq!(
            settling.call().map(|call| (call.to, call.response)),
            Some((NodeId(2), 7))
        );

        settling.begin(NodeId(2), 7, Duration::ZERO);
        assert!(settling.call().is_none());
        settling.begin(NodeId(2), 7, Duration::from_secs(10));
        settling.clear();
        assert!(settling.call().is_none());
    }
}
