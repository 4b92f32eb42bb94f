//! One core's outcomes of the current second, in a hash table of fixed size.
//!
//! Counting takes no lock, allocation or clock read. A client that finds no free slot is left out
//! for this second, regardless of its outcomes, so the sample keeps their shares.

use super::{Outcome, OutcomeCounts, OutcomeKey, OutcomeMonitor, OutcomeSample, OutcomeScope};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

const SLOTS: usize = 1_024;
/// Number of slots at which the clients of one scope begin their search. A busy route thus leaves
/// room for the others.
const SLOTS_OF_SCOPE: u64 = 32;
/// Number of slots that one search examines.
const SEARCH_LENGTH: usize = 4;
/// Number of clients with tunnels in a sample. The judgement only asks whether there are others.
const TUNNEL_CLIENTS_MAX: usize = 8;
/// Multiplier of Fibonacci hashing.
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

type Slot = Option<(OutcomeKey, OutcomeCounts)>;
type TunnelCounts = Rc<RefCell<BTreeMap<IpAddr, u32>>>;

/// The counters of one core.
pub(crate) struct OutcomeCounters {
    slots: RefCell<Box<[Slot]>>,
    tunnels: TunnelCounts,
    /// The metric for each of [`Outcome::FAILURES`].
    failures: [metrics::Counter; Outcome::FAILURES.len()],
}

/// Counts a client as served until dropped.
pub(crate) struct TunnelClient {
    tunnels: TunnelCounts,
    client: IpAddr,
}

impl OutcomeCounters {
    pub(crate) fn new() -> Self {
        let metric = |why| metrics::counter!("twinsite_proxy_failures_total", "why" => why);
        Self {
            slots: RefCell::new(vec![None; SLOTS].into()),
            tunnels: Rc::default(),
            failures: ["status", "unavailable", "late", "unanswered"].map(metric),
        }
    }

    pub(crate) fn record(&self, key: OutcomeKey, outcome: Outcome) {
        if let Some(failure) = Outcome::FAILURES
            .iter()
            .position(|failure| *failure == outcome)
        {
            self.failures[failure].increment(1);
        }

        let mut slots = self.slots.borrow_mut();
        let first = first_slot(key);
        for index in first..first + SEARCH_LENGTH {
            let (known, counts) =
                slots[index % SLOTS].get_or_insert_with(|| (key, OutcomeCounts::default()));
            if *known == key {
                counts[outcome] += 1;
                return;
            }
        }
    }

    pub(crate) fn open_tunnel(&self, client: IpAddr) -> TunnelClient {
        *self.tunnels.borrow_mut().entry(client).or_default() += 1;
        TunnelClient {
            tunnels: Rc::clone(&self.tunnels),
            client,
        }
    }

    /// Passes the sample on, and begins the next one. Call it once a second.
    pub(crate) fn flush(&self, monitor: &OutcomeMonitor) {
        monitor.add(self.take_sample());
    }

    fn take_sample(&self) -> OutcomeSample {
        let mut served = OutcomeCounts::default();
        served[Outcome::Served] = 1;
        let tunnels = self.tunnels.borrow();
        let mut slots = self.slots.borrow_mut();
        let clients = tunnels.keys().take(TUNNEL_CLIENTS_MAX);
        let open = clients.map(|client| {
            (
                OutcomeKey {
                    scope: OutcomeScope::Tunnels,
                    client: *client,
                },
                served,
            )
        });
        open.chain(slots.iter_mut().filter_map(Option::take))
            .collect()
    }
}

impl Drop for TunnelClient {
    fn drop(&mut self) {
        let mut tunnels = self.tunnels.borrow_mut();
        match tunnels.get_mut(&self.client) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(tunnels.remove(&self.client)),
        }
    }
}

fn first_slot(OutcomeKey { scope, client }: OutcomeKey) -> usize {
    let scope = match scope {
        OutcomeScope::Requests { route, upstream } => route.rotate_left(1) ^ upstream.unwrap_or(0),
        OutcomeScope::Handshakes | OutcomeScope::Tunnels => 0,
    };
    let client = match client {
        IpAddr::V4(address) => u64::from(address.to_bits()),
        IpAddr::V6(address) => (address.to_bits() >> 64) as u64 ^ address.to_bits() as u64,
    };
    let hash = |value: u64| value.wrapping_mul(HASH_MULTIPLIER) >> 48;
    (hash(scope) + hash(client) % SLOTS_OF_SCOPE) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    fn key(route: u64, client: u32) -> OutcomeKey {
        let scope = OutcomeScope::Requests {
            route,
            upstream: Some(7),
        };
        OutcomeKey {
            scope,
            client: Ipv4Addr::from_bits(client).into(),
        }
    }

    #[test]
    fn a_busy_route_leaves_room_for_a_quiet_one() {
        let counters = OutcomeCounters::new();
        (0..100_000).for_each(|client| counters.record(key(1, client), Outcome::Served));
        for outcome in [Outcome::Late, Outcome::Served, Outcome::Late] {
            counters.record(key(2, 5), outcome);
        }

        let sample = counters.take_sample();
        assert!((32..=36).contains(&sample.len()), "{}", sample.len());
        let (_, quiet) = sample
            .iter()
            .find(|(known, _)| *known == key(2, 5))
            .unwrap();
        assert_eq!((quiet[Outcome::Served], quiet[Outcome::Late]), (1, 2));
        assert_eq!(counters.take_sample(), []);
    }

    #[test]
    fn a_client_counts_as_served_until_its_last_tunnel_ends() {
        let counters = OutcomeCounters::new();
        let [first, second] = [(); 2].map(|()| counters.open_tunnel(key(0, 5).client));
        drop(first);
        assert_eq!(counters.take_sample().len(), 1);
        drop(second);
        assert_eq!(counters.take_sample(), []);
    }
}
