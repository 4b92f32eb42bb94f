//! A link between a carrier and a forwarder: its messages, and the queue of each end.

use crate::runtime::NodeRuntime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use twinsite_floating_ip::{Flow, IceCheck};

/// Interval between messages on a link without traffic.
const HEARTBEAT: Duration = Duration::from_millis(200);
/// Above this size, a queue drops the packets of connections that have more than their share in it.
const FAIR_BYTES: usize = 256 << 10;
const SHARE_PACKETS: u32 = 8;
/// Above this size, a queue drops all packets.
const QUEUE_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RelayMessage {
    /// From a carrier: the changes of its list, in order. They apply before the packets.
    pub changes: Vec<(Flow, FlowChange)>,
    /// From a carrier: the version of its list after these changes.
    pub version: Option<u64>,
    pub status: Option<ForwarderStatus>,
    /// Whole IP packets.
    pub packets: Vec<Vec<u8>>,
    /// From an owner during a handover, oldest first.
    pub ice_checks: Vec<IceCheck>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowChange {
    Added,
    /// The connection has ended, and its client knows that.
    Closed,
    /// The carrier has given the connection up. The owner must reset its client.
    Aborted,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForwarderStatus {
    /// The version of the carrier's list that the kernel diverts.
    pub confirmed: u64,
    /// The addresses of that list which this node holds.
    pub held: BTreeSet<IpAddr>,
    /// Whether a new process or a new certificate replaces this one. The carrier should open a new link.
    pub is_retiring: bool,
}

/// One end of a connection for relay messages. It keeps their order, and closes when either end is dropped.
pub struct RelayChannel {
    pub sender: mpsc::Sender<RelayMessage>,
    pub receiver: mpsc::Receiver<RelayMessage>,
}

impl RelayChannel {
    /// Returns both ends. They buffer one message, so that packets wait in the fair queue.
    pub fn pair() -> (Self, Self) {
        let (there, back) = (mpsc::channel(1), mpsc::channel(1));
        (Self { sender: there.0, receiver: back.1 }, Self { sender: back.0, receiver: there.1 })
    }

    /// Exchanges messages until the channel closes, the other end is silent for `timeout`, or `receive` returns false.
    pub(super) async fn run<M: NodeRuntime>(
        mut self,
        outbox: &Outbox,
        timeout: Duration,
        mut receive: impl FnMut(RelayMessage) -> bool,
    ) {
        let sending = async {
            while let Ok(permit) = self.sender.reserve().await {
                let _heartbeat_is_due = M::timeout(HEARTBEAT, outbox.filled.notified()).await;
                permit.send(outbox.take());
            }
        };
        let receiving = async {
            while let Ok(Some(message)) = M::timeout(timeout, self.receiver.recv()).await {
                if !receive(message) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = receiving => {}
            () = sending => {}
        }
    }
}

/// The content of a link's next message.
#[derive(Default)]
pub(super) struct Outbox {
    next: Mutex<(RelayMessage, PacketQueue)>,
    filled: Notify,
}

impl Outbox {
    pub(super) fn write(&self, edit: impl FnOnce(&mut RelayMessage)) {
        edit(&mut self.next.lock().0);
        self.filled.notify_one();
    }

    pub(super) fn push(&self, flow: Flow, packet: Vec<u8>) {
        self.next.lock().1.push(flow, packet);
        self.filled.notify_one();
    }

    pub(super) fn take(&self) -> RelayMessage {
        let (message, queue) = std::mem::take(&mut *self.next.lock());
        RelayMessage { packets: queue.into_packets().map(|(_, packet)| packet).collect(), ..message }
    }
}

/// A bounded queue. A download fills it first and loses packets first, so that it slows down and others do not wait.
#[derive(Default)]
pub(super) struct PacketQueue {
    packets: Vec<(Flow, Vec<u8>)>,
    bytes: usize,
    /// The packets of each connection, counted from the moment at which the queue exceeded its fair size.
    shares: BTreeMap<Flow, u32>,
}

impl PacketQueue {
    pub(super) fn push(&mut self, flow: Flow, packet: Vec<u8>) {
        if self.bytes >= FAIR_BYTES {
            let share = self.shares.entry(flow).or_default();
            *share = share.saturating_add(1);
            if *share > SHARE_PACKETS || self.bytes >= QUEUE_BYTES_MAX {
                return metrics::counter!("twinsite_relay_dropped_packets_total").increment(1);
            }
        }
        self.bytes += packet.len();
        self.packets.push((flow, packet));
    }

    pub(super) fn into_packets(self) -> impl Iterator<Item = (Flow, Vec<u8>)> {
        self.packets.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow(port: u16) -> Flow {
        Flow::new(([198, 51, 100, 9], port).into(), ([192, 0, 2, 1], 443).into())
    }

    #[test]
    fn a_download_displaces_no_other_packet() {
        let mut queue = PacketQueue::default();
        for port in 1..=1_000 {
            (0..10).for_each(|_| queue.push(flow(0), vec![0; 1_280]));
            queue.push(flow(port), vec![0; 100]);
        }
        let (download, others): (Vec<_>, Vec<_>) = queue.into_packets().partition(|(it, _)| *it == flow(0));
        assert_eq!(others.len(), 1_000);
        assert!((200..220).contains(&download.len()), "{}", download.len());
    }

    #[test]
    fn many_connections_cannot_exceed_the_limit() {
        let mut queue = PacketQueue::default();
        (0..20_000).for_each(|port| queue.push(flow(port), vec![0; 1_280]));
        assert!((QUEUE_BYTES_MAX..QUEUE_BYTES_MAX + 1_280).contains(&queue.bytes));
    }
}
