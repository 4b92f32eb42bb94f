//! Finds out when clients beyond the router last acknowledged data, and whether their handshakes
//! stall. The kernel counts both, so the proxy has no further work.

use parking_lot::{Mutex, MutexGuard};
use rustix::time::{ClockId, clock_gettime};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use twinsite_floating_ip::{open_connections, stalled_handshakes};
use twinsite_proxy::OwnNetworks;

/// Shortest pause between two readings.
const PAUSE_MIN: Duration = Duration::from_millis(400);
/// Ratio of the pause to the processor time of a reading. Many connections lengthen the pause, and
/// do not raise the load.
const PAUSE_FACTOR: u32 = 200;
/// Number of readings of the connections for each one of the handshakes.
const READINGS_PER_HANDSHAKE_COUNT: u32 = 12;
/// Number of stalled handshakes that port scans alone rarely reach. The kernel keeps each for a
/// minute.
const STALLED_HANDSHAKES_MIN: usize = 8;

/// A lower bound on the time of the last traffic at each port of the floating IPs. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct LastTraffic(Arc<Mutex<BTreeMap<SocketAddr, Instant>>>);

impl LastTraffic {
    /// Returns the time since the last traffic at each port, at any of its addresses.
    pub(in crate::tasks) fn ages(&self, ports: &[SocketAddr]) -> BTreeMap<u16, Duration> {
        let times = self.times();
        let mut ages = BTreeMap::new();
        for at in ports {
            let Some(age) = times.get(at).map(Instant::elapsed) else {
                continue;
            };
            let youngest = ages.entry(at.port()).or_insert(age);
            *youngest = age.min(*youngest);
        }
        ages
    }

    fn times(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Instant>> {
        self.0.lock()
    }
}

/// The acknowledged bytes of each connection, by its local and its remote end.
type Counts = HashMap<(SocketAddr, SocketAddr), u64>;

/// Compares each reading of the connections with the one before.
#[derive(Default)]
pub(super) struct TrafficMeter {
    pub(super) last: LastTraffic,
    pub(super) networks: OwnNetworks,
    previous: Option<(Instant, Counts)>,
    pause: Duration,
    readings: u32,
    /// The local end of each stalled handshake with a client beyond the router.
    stalled: Vec<SocketAddr>,
}

impl TrafficMeter {
    /// Reads the connections of these ports, if that is due. It blocks.
    pub(super) fn measure(&mut self, ports: &BTreeSet<SocketAddr>, now: Instant) {
        if ports.is_empty() {
            self.previous = None;
            self.stalled.clear();
            return;
        }
        if let Some((read_at, _)) = &self.previous
            && now < *read_at + self.pause
        {
            return;
        }

        let processor_time =
            || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let before = processor_time();
        let open =
            open_connections(&ports.iter().map(SocketAddr::ip).collect()).unwrap_or_else(|error| {
                tracing::debug!(%error, "reading the open connections failed");
                Vec::new()
            });

        let clients = open.into_iter().filter(|it| ports.contains(&it.local));
        self.record(
            now,
            clients
                .map(|it| ((it.local, it.peer), it.bytes_acked))
                .collect(),
        );
        self.pause = PAUSE_MIN.max(processor_time().saturating_sub(before) * PAUSE_FACTOR);

        self.readings = self.readings.wrapping_add(1);
        if self.readings.is_multiple_of(READINGS_PER_HANDSHAKE_COUNT) {
            self.count_handshakes(ports);
        }
    }

    fn count_handshakes(&mut self, ports: &BTreeSet<SocketAddr>) {
        let addresses = ports.iter().map(SocketAddr::ip).collect();
        let stalled = stalled_handshakes(&addresses)
            .unwrap_or_default()
            .into_iter();
        let of_clients = stalled.filter(|(_, client)| self.is_routed(*client));
        self.stalled = of_clients.map(|(local, _)| local).collect();
    }

    /// Whether many clients have got no further than their handshake at these ports.
    pub(super) fn has_stalled_handshakes(&self, ports: &[SocketAddr]) -> bool {
        let stalled = self.stalled.iter().filter(|local| ports.contains(local));
        stalled.count() >= STALLED_HANDSHAKES_MIN
    }

    /// Notes the ports with new acknowledgements. Those came at some time after the former reading.
    fn record(&mut self, now: Instant, counts: Counts) {
        if let Some((since, before)) = &self.previous {
            let grown = counts
                .iter()
                .filter(|(ends, bytes)| before.get(ends).is_some_and(|old| old < bytes));
            let ports: BTreeSet<_> = grown
                .filter(|((_, peer), _)| self.is_routed(peer.ip()))
                .map(|((local, _), _)| *local)
                .collect();
            self.last
                .times()
                .extend(ports.into_iter().map(|port| (port, *since)));
        }
        self.previous = Some((now, counts));
    }

    fn is_routed(&self, client: IpAddr) -> bool {
        !self.networks.cluster.contains(&client)
            && !self.networks.segments.iter().any(|it| it.contains(client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_data_of_a_client_beyond_the_router_counts() {
        let witness = [198, 51, 100, 3];
        let neighbour = [192, 0, 2, 7];
        let client = [198, 51, 100, 7];
        let networks = OwnNetworks {
            cluster: [witness.into()].into(),
            segments: vec!["192.0.2.0/24".parse().unwrap()],
            inner: Vec::new(),
        };
        let mut meter = TrafficMeter {
            networks,
            ..TrafficMeter::default()
        };

        let began = Instant::now();
        let local = |port| SocketAddr::from(([192, 0, 2, 10], port));
        for (now, bytes) in [(began, 10), (began + PAUSE_MIN, 20)] {
            let open = [
                (1, witness, bytes),
                (2, neighbour, bytes),
                (3, client, 10),
                (4, client, bytes),
            ];
            meter.record(
                now,
                open.map(|(port, peer, bytes)| ((local(port), (peer, 5_000).into()), bytes))
                    .into(),
            );
        }
        assert_eq!(*meter.last.times(), [(local(4), began)].into());
    }
}
