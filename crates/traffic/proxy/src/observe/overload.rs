//! Remembers the limit at which the node rejects clients, for the alarm.

use crate::accept::fair_share::ClientKey;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long the alarm outlasts the last rejection. Its text changes at most this often.
const ALARM_HOLD_TIME: Duration = Duration::from_secs(15);

/// A limit of the node.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    Connections,
    Descriptors,
    Memory,
    NewRooms,
}

#[derive(Clone, Copy)]
struct Overload {
    limit: Limit,
    client: Option<ClientKey>,
    noted_at: Instant,
    last_at: Instant,
}

/// The latest overload.
#[derive(Default)]
pub(crate) struct OverloadRecord(Mutex<Option<Overload>>);

impl OverloadRecord {
    /// Records a rejection. `client` returns the client that uses much of the limit, if there is
    /// one.
    pub(crate) fn record(&self, limit: Limit, client: impl FnOnce() -> Option<ClientKey>) {
        let now = Instant::now();
        match &mut *self.0.lock() {
            Some(known) if now < known.noted_at + ALARM_HOLD_TIME => known.last_at = now,
            known => {
                *known = Some(Overload {
                    limit,
                    client: client(),
                    noted_at: now,
                    last_at: now,
                });
            }
        }
    }

    /// Returns one line with cause and remedy while the overload lasts.
    pub(crate) fn describe(&self) -> Option<String> {
        let known = *self.0.lock();
        let Overload { limit, client, .. } =
            known.filter(|known| known.last_at.elapsed() < ALARM_HOLD_TIME)?;
        let (what, remedy) = match limit {
            Limit::Connections => ("connections", "raise proxy.connections_max"),
            Limit::Descriptors => ("open files", "raise LimitNOFILE of the node's unit"),
            Limit::Memory => ("memory for one client", "raise proxy.connections_max"),
            Limit::NewRooms => ("new rooms", "let it create rooms more slowly"),
        };

        Some(match client {
            Some(client) => format!(
                "the limit of {what} is reached, and {client} exceeds its share; block that \
                 client, or {remedy}"
            ),
            None => format!("the limit of {what} is reached by many clients; {remedy}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_alarm_ends_after_the_last_rejection() {
        let record = OverloadRecord::default();
        for _ in 0..3 {
            record.record(Limit::Connections, || None);
            tokio::time::advance(ALARM_HOLD_TIME * 2 / 3).await;
            assert!(record.describe().unwrap().contains("many clients"));
        }
        tokio::time::advance(ALARM_HOLD_TIME / 3).await;
        assert_eq!(record.describe(), None);
    }
}
