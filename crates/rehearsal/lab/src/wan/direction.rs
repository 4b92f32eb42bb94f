//! The current traffic shaping of one direction between two sites.

use parking_lot::Mutex;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use twinsite_drill::scenario::network_fault::LossPercent;

/// Maximum queueing time on a rate-limited link. Beyond it, packets are dropped.
const BUFFER: Duration = Duration::from_millis(500);

/// The traffic shaping of one direction. The default passes all traffic without delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkShape {
    /// Whether all traffic is dropped.
    pub cut: bool,
    /// The one-way delay.
    pub delay: Duration,
    /// Maximum additional delay, drawn for each chunk. The order is preserved.
    pub jitter: Duration,
    /// Bytes per second, all connections together; none for no limit.
    pub rate: Option<u64>,
    /// Packet loss. Lab only, because the TCP relay handles streams.
    pub loss: LossPercent,
}

impl fmt::Display for LinkShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let duration = |what: &str, duration: Duration| {
            (!duration.is_zero())
                .then(|| format!("{what} {}", humantime::format_duration(duration)))
        };
        let parts = [
            self.cut.then(|| "cut".to_owned()),
            duration("later by", self.delay),
            duration("and up to", self.jitter),
            self.rate.map(|rate| format!("{rate} bytes per second")),
            (self.loss != LossPercent::ZERO).then(|| format!("{} lost", self.loss)),
        ];
        let parts: Vec<_> = parts.into_iter().flatten().collect();
        f.write_str(if parts.is_empty() { "whole" } else { "" })?;
        f.write_str(&parts.join(", "))
    }
}

/// One direction, shared by all connections that use it.
#[derive(Debug)]
pub(crate) struct Direction {
    shape: watch::Sender<LinkShape>,
    /// Time at which the last accepted byte has left a rate-limited link.
    busy_until: Mutex<Option<Instant>>,
    /// Number of bytes sent so far.
    bytes: AtomicU64,
}

impl Default for Direction {
    fn default() -> Self {
        Self {
            shape: watch::Sender::new(LinkShape::default()),
            busy_until: Mutex::new(None),
            bytes: AtomicU64::new(0),
        }
    }
}

impl Direction {
    pub(crate) fn set(&self, shape: LinkShape) {
        let before = self.shape.send_replace(shape);
        if before.rate != shape.rate {
            // The backlog of the old rate does not carry over to the new one.
            *self.busy_until.lock() = None;
        }
    }

    pub(crate) fn shape(&self) -> LinkShape {
        *self.shape.borrow()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<LinkShape> {
        self.shape.subscribe()
    }

    /// Returns the arrival time of a packet that is sent now, or `None` if it is dropped.
    pub(crate) fn packet(&self, now: Instant, bytes: usize) -> Option<Instant> {
        let shape = self.shape();
        let busy_until = *self.busy_until.lock();
        let is_full = shape.rate.is_some() && busy_until.is_some_and(|busy| busy > now + BUFFER);
        let is_lost = shape.cut || is_full || shape.loss.hits();
        (!is_lost).then(|| self.arrival(&shape, now, bytes))
    }

    /// Returns the arrival time of a chunk that is sent now.
    pub(crate) fn arrival(&self, shape: &LinkShape, now: Instant, bytes: usize) -> Instant {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let sent = match shape.rate {
            None => now,
            Some(rate) => {
                let mut busy_until = self.busy_until.lock();
                let start = busy_until.map_or(now, |busy| busy.max(now));
                let takes = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
                *busy_until.insert(start + takes)
            }
        };

        let jitter = shape.jitter.mul_f64(if shape.jitter.is_zero() {
            0.0
        } else {
            fastrand::f64()
        });
        sent + shape.delay + jitter
    }
}
