//! Lets the responses of a floating IP reach their clients before the address closes.

use super::ClientTraffic;
use crate::runtime::NodeRuntime;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_floating_ip::OpenConnection;
use twinsite_model::FloatingIpName;
use twinsite_model::spec::FloatingIpSpec;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A client that acknowledges no data for this long is gone or does not read. It delays no move.
const STALL_TIME: Duration = Duration::from_secs(3);

impl ClientTraffic {
    /// Starts the drain of a planned move.
    pub(crate) fn drain_for_move<M: NodeRuntime>(
        &self,
        ip: &FloatingIpSpec,
    ) -> BoxFuture<'static, ()> {
        // The clients of a routed address would reconnect to this same node until the provider has
        // changed its routes.
        if ip.reach().is_routed() {
            self.handover_is_ready(&ip.name).map(drop).boxed()
        } else {
            self.drain::<M>(ip)
        }
    }

    /// Starts a drain. The result completes when the running requests have ended, and their clients
    /// have all data. It does not wait for the connections that a handover keeps.
    pub(super) fn drain<M: NodeRuntime>(&self, ip: &FloatingIpSpec) -> BoxFuture<'static, ()> {
        let connections = Arc::clone(&self.connections);
        let name = ip.name.clone();
        let ip = ip.clone();
        tracing::debug!(ip = %name, "draining");
        connections.set_draining(&name, true);

        let is_ready = self.handover_is_ready(&name);
        async move {
            let keeps = is_ready.await;
            connections.requests_ended(&name, keeps).await;
            let not_kept = |mut all: Vec<OpenConnection>| {
                all.retain(|connection| !(keeps && connection.is_bound));
                all
            };

            // For the proxy, a response ends when the kernel has it. A slow client needs seconds
            // for the kernel's megabytes.
            let mut backlog = Backlog::of(&not_kept(connections.sending(&ip).await));
            while !backlog.0.is_empty() {
                M::sleep(POLL_INTERVAL).await;
                backlog.update(&not_kept(connections.sending(&ip).await));
            }
            connections.requests_ended(&name, keeps).await;
        }
        .boxed()
    }

    /// Waits until a handover has bound the sockets of an address. Returns false if it has failed,
    /// or there is none.
    fn handover_is_ready(&self, ip: &FloatingIpName) -> BoxFuture<'static, bool> {
        match &self.relay {
            Ok(relay) => relay
                .prepared(ip)
                .map(|readiness| readiness == Some(Ok(())))
                .boxed(),
            Err(_) => std::future::ready(false).boxed(),
        }
    }
}

/// The number of bytes that each client must acknowledge. Later data does not count, because a
/// tunnel may never pause.
#[derive(Debug)]
struct Backlog(BTreeMap<(SocketAddr, SocketAddr), u64>);

impl Backlog {
    fn of(connections: &[OpenConnection]) -> Self {
        let goal = |it: &OpenConnection| {
            (
                (it.local, it.peer),
                it.bytes_acked + u64::from(it.bytes_queued),
            )
        };
        Self(
            connections
                .iter()
                .filter(|it| it.last_ack_age < STALL_TIME)
                .map(goal)
                .collect(),
        )
    }

    fn update(&mut self, connections: &[OpenConnection]) {
        let remaining = connections
            .iter()
            .filter(|it| it.last_ack_age < STALL_TIME)
            .filter_map(|it| {
                self.0
                    .remove_entry(&(it.local, it.peer))
                    .filter(|(_, goal)| it.bytes_acked < *goal)
            });
        self.0 = remaining.collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(port: u16, bytes_acked: u64, silent_seconds: u64) -> OpenConnection {
        OpenConnection {
            local: ([203, 0, 113, 10], 443).into(),
            peer: ([198, 51, 100, 9], port).into(),
            bytes_acked,
            bytes_queued: 1_000,
            is_bound: false,
            last_ack_age: Duration::from_secs(silent_seconds),
        }
    }

    #[test]
    fn endless_streams_and_silent_clients_delay_no_drain() {
        let slow = 1;
        let endless = 2;
        let dying = 3;
        let closed = 4;
        let dead = 5;
        let later = 6;
        let mut first = [slow, endless, dying, closed]
            .map(|port| connection(port, 0, 0))
            .to_vec();
        first.push(connection(dead, 0, 3));

        let mut backlog = Backlog::of(&first);
        assert_eq!(backlog.0.len(), 4);
        backlog.update(&[
            connection(slow, 999, 0),
            connection(endless, 1_000, 0),
            connection(dying, 0, 3),
            connection(later, 0, 0),
        ]);

        assert_eq!(
            backlog
                .0
                .keys()
                .map(|(_, peer)| peer.port())
                .collect::<Vec<_>>(),
            [slow]
        );
    }
}
