//! Admission control: limits connections by the configured maximum and the available descriptors. Some
//! rejected clients get an overload response.

use crate::descriptors::Descriptors;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Instant;

/// Seconds between two warnings of the same kind, because one per connection would fill the disk.
const WARN_EVERY: u64 = 30;

/// The node's counts of open connections and streams, and their limits.
pub(crate) struct Admission {
    descriptors: Descriptors,
    connections: AtomicU32,
    goodbyes: AtomicU32,
    /// HTTP/2 requests in flight. One connection may carry many, and each needs its own upstream connection.
    streams: AtomicU32,
    /// The connection limit at the time of the last accepted connection.
    max: AtomicU32,
    full: LogThrottle,
    exhausted: LogThrottle,
}

/// Holds one unit of an admission counter until dropped.
pub(crate) struct AdmissionGuard {
    admission: Arc<Admission>,
    what: PermitKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PermitKind {
    Connection,
    Goodbye,
    Stream,
}

/// Counts one connection against its core and the node until dropped.
pub(crate) struct ConnectionPermit {
    core: Arc<AtomicU32>,
    taken: AdmissionGuard,
}

/// Reasons for rejecting clients: `proxy.connections_max`, or too few descriptors.
const BY_SPECIFICATION: &str = "connections_max";
const BY_DESCRIPTORS: &str = "descriptors";

fn refusals(why: &'static str) -> metrics::Counter {
    metrics::counter!("twinsite_proxy_connections_refused_total", "why" => why)
}

impl Admission {
    pub(crate) fn new(descriptors: Descriptors) -> Arc<Self> {
        // Start at zero, because Prometheus sees no increase in a series that has just appeared.
        for why in [BY_SPECIFICATION, BY_DESCRIPTORS] {
            refusals(why).increment(0);
        }
        Arc::new(Self {
            descriptors,
            connections: AtomicU32::new(0),
            goodbyes: AtomicU32::new(0),
            streams: AtomicU32::new(0),
            max: AtomicU32::new(descriptors.connections_max()),
            full: LogThrottle::new(),
            exhausted: LogThrottle::new(),
        })
    }

    /// Acquires a permit for a new connection. `allowed` is the limit from the specification.
    ///
    /// If the node is full, the permit is only for an overload response, provided that the last argument
    /// allows one. `None` means that the connection must be closed without a response.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        core: &Arc<AtomicU32>,
        stream: &impl AsRawFd,
        allowed: u32,
        allows_overload_response: bool,
    ) -> Option<ConnectionPermit> {
        let max = allowed.min(self.descriptors.connections_max());
        self.max.store(max, Ordering::Relaxed);
        let enough = self.descriptors.leaves_reserve(stream);
        let taken = enough.then(|| self.take(PermitKind::Connection, max)).flatten();
        let taken = taken.or_else(|| {
            self.refused(allowed, enough && max == allowed);
            allows_overload_response
                .then(|| self.take(PermitKind::Goodbye, self.descriptors.overload_responses_max()))
                .flatten()
        })?;
        core.fetch_add(1, Ordering::AcqRel);
        Some(ConnectionPermit { core: Arc::clone(core), taken })
    }

    /// Acquires a permit for an HTTP/2 request. The limit equals the connection limit.
    pub(crate) fn stream(self: &Arc<Self>) -> Option<AdmissionGuard> {
        self.take(PermitKind::Stream, self.max.load(Ordering::Relaxed))
    }

    /// Whether the node is nearly full. Idle connections are then closed.
    pub(crate) fn is_nearly_full(&self) -> bool {
        let max = self.max.load(Ordering::Relaxed);
        self.connections.load(Ordering::Relaxed) > max - max / 8
    }

    /// Whether nearly all permits for HTTP/2 requests are taken.
    pub(crate) fn has_few_streams_left(&self) -> bool {
        let max = self.max.load(Ordering::Relaxed);
        self.streams.load(Ordering::Relaxed) > max - max / 8
    }

    fn take(self: &Arc<Self>, what: PermitKind, max: u32) -> Option<AdmissionGuard> {
        let counter = self.counter(what);
        let taken = counter
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |taken| (taken < max).then(|| taken + 1));
        taken.ok().map(|_| AdmissionGuard { admission: Arc::clone(self), what })
    }

    const fn counter(&self, what: PermitKind) -> &AtomicU32 {
        match what {
            PermitKind::Connection => &self.connections,
            PermitKind::Goodbye => &self.goodbyes,
            PermitKind::Stream => &self.streams,
        }
    }

    fn refused(&self, allowed: u32, by_specification: bool) {
        refusals(if by_specification { BY_SPECIFICATION } else { BY_DESCRIPTORS }).increment(1);
        if !self.full.should_log() {
            return;
        }
        let open = self.connections.load(Ordering::Relaxed);
        if by_specification {
            tracing::warn!(
                open,
                "the node is full: rejecting new clients; if the upstreams can take more, raise proxy.connections_max"
            );
        } else {
            let advice = self.descriptors.shortage(allowed).unwrap_or_default();
            tracing::warn!(open, advice, "no descriptors left for clients: rejecting new connections");
        }
    }

    /// Counts and logs a failed `accept`.
    pub(crate) fn cannot_accept(&self, error: &io::Error) {
        metrics::counter!("twinsite_accept_failures_total", "at" => "proxy").increment(1);
        if self.exhausted.should_log() {
            tracing::warn!(%error, "cannot accept; if too many files are open, raise LimitNOFILE of the node's unit");
        }
    }
}

impl ConnectionPermit {
    /// Whether this permit is only for an overload response.
    pub(crate) fn is_for_rejection(&self) -> bool {
        self.taken.what == PermitKind::Goodbye
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.core.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Drop for AdmissionGuard {
    fn drop(&mut self) {
        self.admission.counter(self.what).fetch_sub(1, Ordering::AcqRel);
    }
}

/// Limits the rate of a warning.
#[derive(Debug)]
pub(crate) struct LogThrottle {
    born: Instant,
    /// Earliest time of the next warning, in seconds since `born`.
    next: AtomicU64,
}

impl LogThrottle {
    pub(crate) fn new() -> Self {
        Self { born: Instant::now(), next: AtomicU64::new(0) }
    }

    pub(crate) fn should_log(&self) -> bool {
        let (now, next) = (self.born.elapsed().as_secs(), self.next.load(Ordering::Relaxed));
        let later = now + WARN_EVERY;
        now >= next && self.next.compare_exchange(next, later, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }
}
