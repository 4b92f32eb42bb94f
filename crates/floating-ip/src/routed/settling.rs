//! Tracks this node's last call while the provider does not show its effect yet.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use twinsite_model::NodeId;

/// This node's last call that may still take effect. Some providers list a task late or never, so calling
/// again would only start a second task.
#[derive(Debug, Default)]
pub(super) struct Settling<T>(Mutex<Option<Call<T>>>);

/// One call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Call<T> {
    /// The target node of the call.
    pub(super) to: NodeId,
    /// Data from the provider's response.
    pub(super) told: T,
    until: Instant,
}

impl<T: Copy> Settling<T> {
    /// Records a call that is being sent or was answered. It may take effect during `within`.
    pub(super) fn begin(&self, to: NodeId, told: T, within: Duration) {
        self.put(Some(Call { to, told, until: Instant::now() + within }));
    }

    /// Clears the call, because it has failed or completed.
    pub(super) fn over(&self) {
        self.put(None);
    }

    /// Returns the call that may still take effect.
    pub(super) fn call(&self) -> Option<Call<T>> {
        let call = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        call.filter(|call| Instant::now() < call.until)
    }

    fn put(&self, call: Option<Call<T>>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = call;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_may_come_to_something_for_a_while() {
        let settling = Settling::default();
        assert!(settling.call().is_none());
        settling.begin(NodeId(2), 7, Duration::from_secs(10));
        assert_eq!(settling.call().map(|call| (call.to, call.told)), Some((NodeId(2), 7)));
        settling.begin(NodeId(2), 7, Duration::ZERO);
        assert!(settling.call().is_none());
        settling.begin(NodeId(2), 7, Duration::from_secs(10));
        settling.over();
        assert!(settling.call().is_none());
    }
}
