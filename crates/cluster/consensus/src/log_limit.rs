//! Bounds the log by size. openraft counts only entries, and a specification can have two
//! megabytes.

use crate::consensus::Consensus;
use crate::log_store::LogStore;
use futures_util::future::join;
use openraft::AsyncRuntime;

/// Size of all entries above which the log is replaced by a snapshot, in bytes.
pub(crate) const LOG_BYTES_MAX: usize = 16 << 20;

impl<RT: AsyncRuntime> Consensus<RT> {
    /// Takes a snapshot and purges the log up to it whenever the log is too large. Ends when the
    /// node stops.
    pub(crate) async fn limit_log(self, log: LogStore) {
        let mut instance = self.shared.instance.subscribe();
        while self.shared.published.stopped().is_none() {
            RT::select2(
                instance.changed(),
                join(self.limit_log_of_instance(&log), self.stopped()),
            )
            .await;
        }
    }

    /// Ends when a call to the instance fails.
    async fn limit_log_of_instance(&self, log: &LogStore) {
        let mut status = self.status();
        let mut purged = None;

        loop {
            let is_due =
                |now: &crate::RaftStatus| log.bytes() > LOG_BYTES_MAX && now.applied > purged;
            let due = status
                .wait_for(|now| now.stopped.is_some() || is_due(now))
                .await;
            let Ok(applied) = due.map(|now| now.applied) else {
                return;
            };

            // A snapshot that is being built absorbs the request, so repeat it until one is new
            // enough.
            loop {
                let (stopped, snapshot) = {
                    let now = status.borrow_and_update();
                    (now.stopped.is_some(), now.snapshot)
                };
                if !stopped && snapshot >= applied {
                    break;
                }
                if stopped || self.trigger_snapshot().await.is_err() {
                    return;
                }

                drop(
                    status
                        .wait_for(|now| now.stopped.is_some() || now.snapshot > snapshot)
                        .await,
                );
            }

            if self
                .raft()
                .trigger()
                .purge_log(applied.unwrap_or_default().0)
                .await
                .is_err()
            {
                return;
            }

            // Replication may delay the purge. The size stays above the limit until then.
            drop(
                status
                    .wait_for(|now| now.stopped.is_some() || now.purged >= applied)
                    .await,
            );
            purged = applied;
        }
    }
}
