//! Decides whether an unhealthy upstream is *lost*: this node also finds it gone or hung. Only the
//! tunnels to a lost upstream are closed.
//!
//! A full accept queue looks like a dead host to a new connection. So while probes cannot connect,
//! the kernel sends keep-alives on the open ones. The node reads whether they are acknowledged.
//!
//! A lost upstream has *vanished* if its whole host is silent. Only then do the running requests
//! end. A server that shuts down gracefully refuses new connections, and still answers those
//! requests.

use crate::exchange::streams::watch_closely;
use crate::route::table::UpstreamLoad;
use crate::runtime::timers::{IdleTimeout, coarse_now};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use twinsite_connector::Stream;

/// Time without any activity after which an upstream counts as hung. Socket.IO 4 clients give up
/// after 45 s.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// Resolution of the last-byte time, in milliseconds. It keeps the cores from writing a shared
/// cache line for every message.
const RESOLUTION_MS: u64 = 100;
/// Time for which a request that cannot be repeated waits for a vanished host to return.
const RETURN_WAIT: Duration = Duration::from_secs(10);

/// This node's probe results for an upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reachability {
    /// Whether several probes in a row could not connect.
    pub gone: bool,
    /// Whether the host has not even refused the last probe.
    pub is_host_silent: bool,
    /// Time since a probe last got a response.
    pub silence: Duration,
}

/// Activity of one upstream.
#[derive(Debug, Default)]
pub(crate) struct LossDetector {
    /// Time of the last byte from it on any tunnel, in milliseconds of [`coarse_now`].
    last_byte: AtomicU64,
    lost: AtomicBool,
    vanished: AtomicBool,
    /// While probes cannot connect: the local and the remote address of each connection that sends
    /// keep-alives.
    doubt: Mutex<Option<Vec<(SocketAddr, SocketAddr)>>>,
}

/// Watches the upstream of a response that keeps its client waiting. The connection gives evidence,
/// as a tunnel does.
pub(crate) struct StreamWatcher {
    load: Arc<UpstreamLoad>,
    change: Pin<Box<dyn Future<Output = watch::Receiver<bool>>>>,
    /// Runs while the upstream has vanished.
    patience: IdleTimeout,
}

impl StreamWatcher {
    pub(crate) fn new(load: &Arc<UpstreamLoad>, is_repeatable: bool) -> Self {
        let patience = if is_repeatable {
            Duration::ZERO
        } else {
            RETURN_WAIT
        };
        let mut changes = load.given_up.subscribe();
        if load.loss.doubt.lock().is_some() {
            changes.mark_changed();
        }
        Self {
            load: Arc::clone(load),
            change: Box::pin(next_change(changes)),
            patience: IdleTimeout::new(patience),
        }
    }

    /// Ready once the upstream has vanished for long enough. `stream` is `None` for a shared HTTP/2
    /// connection.
    pub(crate) fn poll_vanished(
        &mut self,
        cx: &mut Context<'_>,
        stream: Option<&Stream>,
    ) -> Poll<()> {
        while let Poll::Ready(changes) = self.change.as_mut().poll(cx) {
            if let Some(stream) = stream {
                self.load.loss.follow_doubt(stream);
            }
            self.change = Box::pin(next_change(changes));
        }

        if self.load.ends_requests() {
            self.patience.poll_expired(cx)
        } else {
            self.patience.reset();
            Poll::Pending
        }
    }
}

async fn next_change(mut changes: watch::Receiver<bool>) -> watch::Receiver<bool> {
    changes.changed().await.ok(); // the watcher keeps the sender alive
    changes
}

impl LossDetector {
    /// Begins or ends a doubt. Returns whether that is a change, which the open connections must
    /// then follow.
    pub(crate) fn set_doubt(&self, is_doubted: bool) -> bool {
        let mut doubt = self.doubt.lock();
        let is_change = doubt.is_some() != is_doubted;
        if is_change {
            *doubt = is_doubted.then(Vec::new);
        }
        is_change
    }

    /// Starts or stops the keep-alives on a connection to the upstream.
    pub(crate) fn follow_doubt(&self, stream: &Stream) {
        let is_doubted = self.doubt.lock().is_some();
        if let Some(ends) = watch_closely(stream, is_doubted)
            && let Some(watched) = self.doubt.lock().as_mut()
        {
            watched.push(ends);
        }
    }

    /// Returns some of the connections that send keep-alives. Each call returns others, because
    /// some may have ended.
    pub(crate) fn watched(&self, count: usize) -> Vec<(SocketAddr, SocketAddr)> {
        match self.doubt.lock().as_ref() {
            Some(watched) => fastrand::choose_multiple(watched.iter().copied(), count),
            None => Vec::new(),
        }
    }

    /// Records that a tunnel received data from the upstream.
    pub(crate) fn received(&self, now: Duration) {
        let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        if now.saturating_sub(self.last_byte.load(Ordering::Relaxed)) >= RESOLUTION_MS {
            self.last_byte.store(now, Ordering::Relaxed);
        }
    }

    /// Returns the time since a tunnel last received data.
    pub(crate) fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(Duration::from_millis(
            self.last_byte.load(Ordering::Relaxed),
        ))
    }

    /// Takes the verdict of this node's present process, after a reload.
    pub(crate) fn set_lost(&self, is_lost: bool) {
        self.lost.store(is_lost, Ordering::Relaxed);
    }

    /// Re-evaluates the upstream. Without probe results it is not lost.
    pub(crate) fn review(&self, probes: Option<Reachability>) {
        self.review_at(coarse_now(), probes);
    }

    fn review_at(&self, now: Duration, probes: Option<Reachability>) {
        let tunnel_silence = self.silence(now);
        let lost = probes.is_some_and(|probes| {
            let is_hung = probes.silence.min(tunnel_silence) >= SILENCE_MAX;
            probes.gone || is_hung
        });
        self.lost.store(lost, Ordering::Relaxed);

        let vanished = probes.is_some_and(|probes| probes.gone && probes.is_host_silent);
        self.vanished.store(vanished, Ordering::Relaxed);
    }

    pub(crate) fn has_vanished(&self) -> bool {
        self.vanished.load(Ordering::Relaxed)
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reachable_upstream_is_lost_after_a_minute_of_silence_on_probes_and_tunnels() {
        let seconds = Duration::from_secs;
        let detector = LossDetector::default();
        detector.received(seconds(1_000));
        let is_lost = |now, gone, silence| {
            detector.review_at(
                seconds(now),
                Some(Reachability {
                    gone,
                    is_host_silent: false,
                    silence: seconds(silence),
                }),
            );
            detector.is_lost()
        };
        assert!(is_lost(1_000, true, 0));
        assert!(!is_lost(1_059, false, 600), "a tunnel received data");
        assert!(!is_lost(1_600, false, 59), "a probe got a response");
        assert!(is_lost(1_060, false, 60));
    }
}
