//! Lets the responses of a floating IP reach their clients before the address closes.

use super::relay::HostRelay;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use twinsite_floating_ip::{OpenConnection, sending_connections};
use twinsite_model::spec::FloatingIpSpec;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A client that acknowledges no data for this long is gone or does not read. It delays no move.
const STALL_TIME: Duration = Duration::from_secs(3);

/// Starts a drain. The result completes when the running requests have ended, and their clients have all data. It does
/// not wait for the connections that a handover keeps.
pub(crate) fn drain_address(host: &HostRelay, ip: &FloatingIpSpec) -> impl Future<Output = ()> + use<> {
    let (proxy, name, address) = (host.proxy.clone(), ip.name.clone(), ip.address);
    tracing::debug!(ip = %name, load = ?proxy.in_flight(&name), "draining");
    proxy.drain_floating(&name);
    let prepared = host.relay.prepared(&name);
    async move {
        let keeps = prepared.await == Some(Ok(()));
        proxy.drained(&name, keeps).await;
        // For the proxy, a response ends when the kernel has it. A slow client needs seconds for the kernel's megabytes.
        let mut backlog = Backlog::of(&sending(address, keeps).await);
        while !backlog.0.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            backlog.update(&sending(address, keeps).await);
        }
        proxy.drained(&name, keeps).await;
    }
}

async fn sending(address: IpAddr, keeps: bool) -> Vec<OpenConnection> {
    let listed = tokio::task::spawn_blocking(move || sending_connections(address)).await;
    let mut listed = listed.unwrap_or_else(|error| Err(error.into())).unwrap_or_else(|error| {
        tracing::warn!(%address, %error, "listing the connections failed; the drain may end early");
        Vec::new()
    });
    listed.retain(|connection| !(keeps && connection.is_bound));
    listed
}

/// The number of bytes that each client must acknowledge. Later data does not count, because a tunnel may never pause.
#[derive(Debug)]
struct Backlog(BTreeMap<(SocketAddr, SocketAddr), u64>);

impl Backlog {
    fn of(connections: &[OpenConnection]) -> Self {
        let goal = |it: &OpenConnection| ((it.local, it.peer), it.bytes_acked + u64::from(it.bytes_queued));
        Self(connections.iter().filter(|it| it.last_ack_age < STALL_TIME).map(goal).collect())
    }

    fn update(&mut self, connections: &[OpenConnection]) {
        let remaining = connections.iter().filter(|it| it.last_ack_age < STALL_TIME).filter_map(|it| {
            self.0.remove_entry(&(it.local, it.peer)).filter(|(_, goal)| it.bytes_acked < *goal)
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
        let (slow, endless, dying, closed, dead, later) = (1, 2, 3, 4, 5, 6);
        let mut first = [slow, endless, dying, closed].map(|port| connection(port, 0, 0)).to_vec();
        first.push(connection(dead, 0, 3));
        let mut backlog = Backlog::of(&first);
        assert_eq!(backlog.0.len(), 4);
        backlog.update(&[
            connection(slow, 999, 0),
            connection(endless, 1_000, 0),
            connection(dying, 0, 3),
            connection(later, 0, 0),
        ]);
        assert_eq!(backlog.0.keys().map(|(_, peer)| peer.port()).collect::<Vec<_>>(), [slow]);
    }
}
