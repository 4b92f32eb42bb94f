//! Connects the probes and the proxy with the task that follows the writers of TCP routes.

use crate::tasks::address::relay::HostRelay;
use crate::tasks::shared::NodeShared;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;
use tokio::time::Instant;
use twinsite_cluster_tasks::{RoleClaim, WriterHost, follow_writers};
use twinsite_health::{FailureStreak, HealthStatuses};
use twinsite_model::UpstreamName;
use twinsite_model::state::writer::{WRITER_PATIENCE, WriterOrders};

struct LocalHost {
    relay: HostRelay,
    shared: Arc<NodeShared>,
    statuses: watch::Receiver<HealthStatuses>,
    started_at: Instant,
}

/// Never returns.
pub(crate) async fn run(relay: HostRelay, shared: Arc<NodeShared>) {
    let context = Arc::clone(&shared.node);
    let host = LocalHost {
        relay,
        statuses: shared.probes.opinions(),
        shared,
        started_at: Instant::now(),
    };
    follow_writers(context, host).await;
}

impl WriterHost for LocalHost {
    fn claim(&self, upstream: &UpstreamName) -> RoleClaim {
        let statuses = self.statuses.borrow();
        statuses
            .get(upstream)
            .map_or(RoleClaim::Unprobed, |status| {
                claim(status.streak, Instant::now())
            })
    }

    fn enforce(&self, orders: WriterOrders) {
        self.relay.proxy.set_writers(orders);
    }

    fn may_use_deposed(&self) -> bool {
        let spec_changed = self.shared.node.raft.state().spec_changed();
        let has_old_table = self.shared.published.load(Ordering::Acquire) < spec_changed.0;

        // Soon after a reload, the proxy may not have adopted the former process's connections.
        let has_just_reloaded = self.started_at.elapsed() < WRITER_PATIENCE
            && !self.relay.predecessors.lock().is_empty();

        has_old_table || has_just_reloaded || self.relay.proxy.uses_deposed()
    }
}

fn claim(streak: Option<FailureStreak>, now: Instant) -> RoleClaim {
    match streak {
        None => RoleClaim::Primary,
        Some(it) if it.is_denied && it.ends_with_denial => RoleClaim::Denied,
        Some(it) if it.is_denied || now >= it.since + WRITER_PATIENCE.max(it.patience) => {
            RoleClaim::Lost
        }
        Some(it) if it.denials > 0 => RoleClaim::Doubtful,
        Some(_) => RoleClaim::Missing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_a_missing_response_gets_ten_seconds() {
        let since = Instant::now();
        for (seconds, denials, ends_with_denial, expected) in [
            (9, 0, false, RoleClaim::Missing),
            (10, 0, false, RoleClaim::Lost),
            (0, 1, true, RoleClaim::Doubtful),
            (0, 3, true, RoleClaim::Denied),
            (1, 3, false, RoleClaim::Lost),
        ] {
            let streak = FailureStreak {
                since,
                denials,
                is_denied: denials == 3,
                ends_with_denial,
                patience: Duration::ZERO,
            };
            assert_eq!(
                claim(Some(streak), since + Duration::from_secs(seconds)),
                expected
            );

            let patient = FailureStreak {
                patience: Duration::from_secs(20),
                ..streak
            };
            let later = claim(Some(patient), since + Duration::from_secs(19));
            assert_eq!(later == RoleClaim::Missing, denials == 0);
        }
    }
}
