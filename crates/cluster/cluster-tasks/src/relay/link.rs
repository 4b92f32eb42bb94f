//! A link between a keeper and a forwarder: its messages, and the outbox of each end.
//!
//! A *small* packet has at most 512 bytes, such as a TCP acknowledgement. The queue treats it as
//! large if its connection has large packets waiting, or too many small ones.

mod queue;
mod window;

pub(super) use queue::PacketQueue;

use super::delivery::RelayEnd;
use crate::runtime::NodeRuntime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use twinsite_floating_ip::{Flow, IceCheck};
use twinsite_model::BootTime;
use window::{ACKNOWLEDGED_BYTES, Window};

/// Interval between messages on a link without traffic.
const HEARTBEAT: Duration = Duration::from_millis(200);
/// Time for which a forwarder keeps the connections of a link that was reset, so that their keeper
/// can open another.
const REDIAL_TIME: Duration = Duration::from_secs(1);
/// The most bytes of large packets in one message. A small packet waits for the messages ahead of
/// it.
const MESSAGE_BYTES_MAX: usize = 32 << 10;
/// The most small packets in one message. Its receiver reads no packet and runs no timer until it
/// has passed them all.
const MESSAGE_PACKETS_MAX: usize = 128;
/// The bytes by which small packets may exceed the window.
const SMALL_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RelayMessage {
    /// From a keeper: the changes of its list, in order. They apply before the packets.
    pub changes: Vec<(Flow, FlowChange)>,
    /// From a keeper: the version of its list after these changes.
    pub version: Option<u64>,
    pub status: Option<ForwarderStatus>,
    /// Whole IP packets.
    pub packets: Vec<Vec<u8>>,
    /// From an owner during a handover, oldest first.
    pub ice_checks: Vec<IceCheck>,
    /// The bytes of all packets that the sender has received on this link. A message that the
    /// transport has made lacks it.
    pub received_bytes: Option<u64>,
    /// When the sender has found out: whether packets pass each end.
    pub delivers: BTreeMap<RelayEnd, bool>,
    /// From the transport, as its last message: the connection was reset, so the other process may
    /// still run.
    pub is_reset: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowChange {
    Added,
    /// The connection has ended, and its client knows that.
    Closed,
    /// The keeper has given the connection up. The owner must reset its client.
    Aborted,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForwarderStatus {
    /// The version of the keeper's list that the kernel diverts.
    pub confirmed: u64,
    /// The addresses of that list which this node holds.
    pub held: BTreeSet<IpAddr>,
    /// Whether a new process or a new certificate replaces this one. The keeper should open a new
    /// link.
    pub is_retiring: bool,
}

/// One end of a connection for relay messages. It keeps their order, and closes when either end is
/// dropped.
pub struct RelayChannel {
    pub sender: mpsc::Sender<RelayMessage>,
    pub receiver: mpsc::Receiver<RelayMessage>,
}

impl RelayChannel {
    /// Returns both ends. They buffer one message, so that packets wait in the fair queue.
    pub fn pair() -> (Self, Self) {
        let there = mpsc::channel(1);
        let back = mpsc::channel(1);
        (
            Self {
                sender: there.0,
                receiver: back.1,
            },
            Self {
                sender: back.0,
                receiver: there.1,
            },
        )
    }

    /// Exchanges messages until the channel closes, the other end is silent for `timeout`, or
    /// `receive` returns false. Returns the time until which another link may take its place.
    pub(super) async fn run<M: NodeRuntime>(
        mut self,
        outbox: &Outbox,
        timeout: impl Fn() -> Duration,
        mut receive: impl FnMut(RelayMessage) -> bool,
    ) -> BootTime {
        let sending = async {
            while let Ok(permit) = self.sender.reserve().await {
                let _heartbeat_is_due = M::timeout(HEARTBEAT, outbox.filled()).await;
                permit.send(outbox.take(M::boot_now()));
            }
        };

        let mut is_reset = false;
        let receiving = async {
            while let Ok(Some(message)) = M::timeout(timeout(), self.receiver.recv()).await {
                outbox.acknowledge(&message, M::boot_now());
                is_reset = message.is_reset;
                if is_reset || !receive(message) {
                    return;
                }
            }
        };

        tokio::select! {
            biased;
            () = receiving => {}
            () = sending => {}
        }

        let now = M::boot_now();
        if is_reset { now + REDIAL_TIME } else { now }
    }
}

/// The content of a link's next messages.
#[derive(Default)]
pub(super) struct Outbox {
    content: Mutex<Outgoing>,
    changed: Notify,
}

#[derive(Default)]
struct Outgoing {
    /// The control fields of the next message, which the window never delays.
    message: RelayMessage,
    packets: PacketQueue,
    window: Window,
    received_bytes: u64,
    /// The part of `received_bytes` that the other end has been told of.
    acknowledged_bytes: u64,
    /// Time since which each message has left packets in the queue.
    congested_since: Option<BootTime>,
    /// The bytes that large packets may send beyond the window. They get as many as the small ones
    /// that overtake them.
    large_credit: isize,
}

impl Outgoing {
    fn is_due(&self) -> bool {
        (self.packets.has_small() && self.window.has_room(SMALL_BYTES_MAX))
            || (self.packets.has_large() && self.window.has_room(0))
            || self.received_bytes - self.acknowledged_bytes >= ACKNOWLEDGED_BYTES as u64
            || self.message != RelayMessage::default()
    }
}

impl Outbox {
    pub(super) fn write(&self, edit: impl FnOnce(&mut RelayMessage)) {
        edit(&mut self.content.lock().message);
        self.changed.notify_one();
    }

    pub(super) fn push(&self, flow: Flow, packet: Vec<u8>) {
        self.content.lock().packets.push(flow, packet);
        self.changed.notify_one();
    }

    /// Whether a message has been on its way for this long, or packets have waited for the link.
    /// Senders then repeat their segments, which shows no fault.
    pub(super) fn is_late(&self, now: BootTime, time: Duration) -> bool {
        let content = self.content.lock();
        content
            .window
            .oldest()
            .into_iter()
            .chain(content.congested_since)
            .any(|at| now.since(at) > time)
    }

    /// Records the acknowledgement in a message of the other end, and the size of its packets.
    pub(super) fn acknowledge(&self, message: &RelayMessage, now: BootTime) {
        let mut content = self.content.lock();
        content.received_bytes += message
            .packets
            .iter()
            .map(|packet| packet.len() as u64)
            .sum::<u64>();
        if let Some(bytes) = message.received_bytes {
            content.window.acknowledge(bytes, now);
        }
        self.changed.notify_one();
    }

    async fn filled(&self) {
        while !self.content.lock().is_due() {
            self.changed.notified().await;
        }
    }

    /// Returns the next message. Small packets come first, and large ones as far as the window or
    /// their credit allows.
    pub(super) fn take(&self, now: BootTime) -> RelayMessage {
        let Outgoing {
            message,
            packets: queue,
            window,
            received_bytes,
            acknowledged_bytes,
            congested_since,
            large_credit,
        } = &mut *self.content.lock();
        let mut packets = Vec::new();
        let mut large_bytes = 0;
        let mut send = |window: &mut Window, packet: Vec<u8>| {
            window.add(packet.len());
            packets.push(packet);
        };

        // Small packets may exceed the window by `SMALL_BYTES_MAX`, so they can pass a download
        // that fills it.
        for _ in 0..MESSAGE_PACKETS_MAX {
            if !window.has_room(SMALL_BYTES_MAX) {
                break;
            }
            let Some((_, packet)) = queue.pop_small() else {
                break;
            };
            *large_credit += packet.len().cast_signed();
            send(window, packet);
        }

        // Each small packet has earned the large ones its size as credit. So a stream of small
        // packets that fills the window cannot starve a download.
        while ((window.has_room(0) && large_bytes < MESSAGE_BYTES_MAX) || *large_credit > 0)
            && let Some((_, packet)) = queue.pop_large()
        {
            if *large_credit > 0 {
                *large_credit -= packet.len().cast_signed();
            }
            large_bytes += packet.len();
            send(window, packet);
        }

        // Unused credit is not saved, or a later download would flood the line. A debt remains if
        // the last packet was larger than the credit.
        *large_credit = (*large_credit).min(0);
        window.end_message(now);

        if queue.has_small() || queue.has_large() {
            congested_since.get_or_insert(now);
        } else {
            *congested_since = None;
        }

        // Every message acknowledges the bytes received so far, which opens the other end's window.
        *acknowledged_bytes = *received_bytes;
        RelayMessage {
            packets,
            received_bytes: Some(*received_bytes),
            ..std::mem::take(message)
        }
    }
}

#[cfg(test)]
mod tests;
