//! The packets that wait for a link. Small ones go first, and the connections with large ones take
//! turns.

use std::collections::{BTreeMap, VecDeque};
use twinsite_floating_ip::Flow;

/// The size up to which a packet is small: an acknowledgement, or a usual message of a WebSocket.
const SMALL_BYTES: usize = 512;
/// The small packets of one connection that may go first. A flood of them takes turns.
const SMALL_SHARE_PACKETS: usize = 64;
/// While the backlogs exceed this size, a queue drops the packets of connections that have more
/// than their share in them.
const FAIR_BYTES: usize = 256 << 10;
const SHARE_PACKETS: usize = 8;
/// Above this size, a queue drops all packets.
const QUEUE_BYTES_MAX: usize = 8 << 20;

/// A bounded queue. A download fills it first and loses packets first, so that it slows down and
/// others do not wait.
#[derive(Default)]
pub(in crate::relay) struct PacketQueue {
    small: VecDeque<(Flow, Vec<u8>)>,
    /// The number of each connection's packets in `small`.
    small_counts: BTreeMap<Flow, usize>,
    /// Large packets, and the later ones of the same connection.
    backlogs: BTreeMap<Flow, VecDeque<Vec<u8>>>,
    /// The keys of `backlogs`, in the order of their turns.
    turns: VecDeque<Flow>,
    bytes: usize,
    /// The part of `bytes` that is in `backlogs`.
    backlog_bytes: usize,
}

impl PacketQueue {
    pub(in crate::relay) fn push(&mut self, flow: Flow, packet: Vec<u8>) {
        let waiting = self.backlogs.get(&flow).map_or(0, VecDeque::len);
        let is_crowded = self.backlog_bytes >= FAIR_BYTES;
        if self.bytes >= QUEUE_BYTES_MAX || (is_crowded && waiting >= SHARE_PACKETS) {
            return metrics::counter!("twinsite_relay_dropped_packets_total").increment(1);
        }

        self.bytes += packet.len();
        if waiting == 0 && packet.len() <= SMALL_BYTES {
            let count = self.small_counts.entry(flow).or_default();
            if *count < SMALL_SHARE_PACKETS {
                *count += 1;
                return self.small.push_back((flow, packet));
            }
        }

        self.backlog_bytes += packet.len();
        if waiting == 0 {
            self.turns.push_back(flow);
        }
        self.backlogs.entry(flow).or_default().push_back(packet);
    }

    pub(super) fn has_small(&self) -> bool {
        !self.small.is_empty()
    }

    pub(super) fn has_large(&self) -> bool {
        !self.turns.is_empty()
    }

    pub(super) fn pop_small(&mut self) -> Option<(Flow, Vec<u8>)> {
        let (flow, packet) = self.small.pop_front()?;
        if let Some(count) = self.small_counts.remove(&flow).filter(|count| *count > 1) {
            self.small_counts.insert(flow, count - 1);
        }
        self.bytes -= packet.len();
        Some((flow, packet))
    }

    /// It may overtake a small packet of its connection, unless all those have left.
    pub(super) fn pop_large(&mut self) -> Option<(Flow, Vec<u8>)> {
        let flow = self.turns.pop_front()?;
        let backlog = self.backlogs.get_mut(&flow)?;
        let packet = backlog.pop_front()?;
        if backlog.is_empty() {
            self.backlogs.remove(&flow);
        } else {
            self.turns.push_back(flow);
        }
        self.bytes -= packet.len();
        self.backlog_bytes -= packet.len();
        Some((flow, packet))
    }

    pub(in crate::relay) fn into_packets(mut self) -> impl Iterator<Item = (Flow, Vec<u8>)> {
        std::iter::from_fn(move || self.pop_small().or_else(|| self.pop_large()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::tests::flow;

    #[test]
    fn a_download_delays_and_displaces_no_small_packet() {
        let mut queue = PacketQueue::default();
        for port in 1..=1_000 {
            (0..10).for_each(|_| queue.push(flow(0), vec![0; 1_280]));
            queue.push(flow(port), vec![0; 100]);
        }

        let flows: Vec<_> = queue.into_packets().map(|(flow, _)| flow).collect();
        assert_eq!(flows[..1_000], (1..=1_000).map(flow).collect::<Vec<_>>());
        assert!(
            (200..220).contains(&flows[1_000..].len()),
            "{}",
            flows.len()
        );
    }

    #[test]
    fn connections_take_turns_and_keep_their_order() {
        let mut queue = PacketQueue::default();
        for (port, bytes) in [
            (1, 60),
            (1, 1_200),
            (1, 1_201),
            (1, 61),
            (2, 1_202),
            (3, 62),
        ] {
            queue.push(flow(port), vec![0; bytes]);
        }

        let sizes: Vec<_> = queue
            .into_packets()
            .map(|(_, packet)| packet.len())
            .collect();
        assert_eq!(sizes, [60, 62, 1_200, 1_202, 1_201, 61]);
    }

    #[test]
    fn small_packets_of_many_connections_cost_an_upload_neither_packets_nor_its_turn() {
        let mut queue = PacketQueue::default();
        (1..=20_000).for_each(|port| queue.push(flow(port), vec![0; 100]));
        (0..100).for_each(|_| queue.push(flow(0), vec![0; 1_280]));
        let large: Vec<_> = std::iter::from_fn(|| queue.pop_large())
            .map(|(flow, _)| flow)
            .collect();
        assert!(large == [flow(0); 100], "{} packets", large.len());
    }

    #[test]
    fn one_flood_of_small_packets_hardly_delays_another_connection() {
        let mut queue = PacketQueue::default();
        (0..10_000).for_each(|_| queue.push(flow(0), vec![0; 100]));
        queue.push(flow(1), vec![0; 100]);
        let ahead = queue
            .into_packets()
            .take_while(|(from, _)| *from == flow(0))
            .count();
        assert!(ahead < 100, "{ahead}");
    }

    #[test]
    fn many_connections_cannot_exceed_the_limit() {
        let mut queue = PacketQueue::default();
        (0..20_000).for_each(|port| queue.push(flow(port), vec![0; 1_280]));
        assert!((QUEUE_BYTES_MAX..QUEUE_BYTES_MAX + 1_280).contains(&queue.bytes));
    }
}
