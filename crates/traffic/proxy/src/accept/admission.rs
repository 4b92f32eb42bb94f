//! Admission control: limits connections by the configured maximum and the available descriptors.
//! Some rejected clients get an overload response.
//!
//! A permit counts one connection or HTTP/2 request against a limit until it is dropped. At a full
//! node, a newcomer may get a *provisional* permit from a small reserve. Its first request then
//! closes a connection of a client that has many more.

use super::fair_share::{Applicant, ClientKey, FairShare, SharePermit};
use super::port_role::Service;
use crate::observe::guards::Guard;
use crate::observe::overload::{Limit, OverloadRecord};
use crate::runtime::descriptors::Descriptors;
use crate::runtime::memory::MemoryLedger;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Instant;
use twinsite_model::spec::ProxySpec;

/// Seconds between two warnings of the same kind, because one per connection would fill the disk.
const WARN_INTERVAL_SECONDS: u64 = 30;

/// The node's counts of open connections and streams, and their limits.
pub(crate) struct Admission {
    descriptors: Descriptors,
    connections: Arc<FairShare>,
    overload_responses: Arc<FairShare>,
    /// HTTP/2 requests in flight. One connection may carry many, and each needs its own upstream
    /// connection.
    streams: Arc<FairShare>,
    /// The connection limit at the time of the last accepted connection.
    max: AtomicU32,
    nodes: Mutex<BTreeSet<IpAddr>>,
    pub(crate) memory: MemoryLedger,
    pub(crate) overload: OverloadRecord,
    full_log: LogThrottle,
    accept_error_log: LogThrottle,
}

/// Counts one connection against its core and the node until dropped.
pub(crate) struct ConnectionPermit {
    core: Arc<AtomicU32>,
    pub(crate) share: SharePermit,
    is_for_rejection: bool,
}

/// Reasons for rejecting clients: `proxy.connections_max`, or too few descriptors.
const BY_SPECIFICATION: &str = "connections_max";
const BY_DESCRIPTORS: &str = "descriptors";

fn refusals(why: &'static str) -> metrics::Counter {
    metrics::counter!("twinsite_proxy_connections_refused_total", "why" => why)
}

fn evictions() -> metrics::Counter {
    metrics::counter!("twinsite_proxy_evictions_total")
}

impl Admission {
    pub(crate) fn new(descriptors: Descriptors) -> Arc<Self> {
        // Start at zero, because Prometheus sees no increase in a series that has just appeared.
        for why in [BY_SPECIFICATION, BY_DESCRIPTORS] {
            refusals(why).increment(0);
        }
        evictions().increment(0);

        Arc::new(Self {
            descriptors,
            connections: Arc::default(),
            overload_responses: Arc::default(),
            streams: Arc::default(),
            max: AtomicU32::new(descriptors.connections_max()),
            nodes: Mutex::default(),
            memory: MemoryLedger::default(),
            overload: OverloadRecord::default(),
            full_log: LogThrottle::new(),
            accept_error_log: LogThrottle::new(),
        })
    }

    /// Acquires a permit for a new connection. At the limit, a host of the cluster or a client with
    /// few connections gets a provisional permit.
    ///
    /// Any other client then gets a permit only for an overload response, if
    /// `allows_overload_response` is set. `None` means that the connection must be closed without a
    /// response.
    ///
    /// A provisional permit serves no request until [`Self::confirm`] has made room for it.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        core_connections: &Arc<AtomicU32>,
        stream: &impl AsRawFd,
        peer: IpAddr,
        service: Service,
        limits: &ProxySpec,
        allows_overload_response: bool,
    ) -> Option<ConnectionPermit> {
        // The methods `stream` and `is_nearly_full` get no specification, so the limit is stored
        // for them.
        let configured_max = limits.connections_max;
        self.max.store(
            configured_max.min(self.descriptors.connections_max()),
            Ordering::Relaxed,
        );

        // HTTP/2 requests need descriptors too, so they lower the limit for connections.
        let max = configured_max.min(self.descriptors.connections_beside(self.streams.open()));

        // Clients must not use up the descriptors that are reserved for the rest of the node.
        // The kernel assigns the lowest free number, so the socket's shows how many are in use.
        let leaves_reserve = self.descriptors.leaves_reserve(stream);
        let peer = peer.to_canonical();

        // The cause of a refusal decides the advice: raise `connections_max`, or add descriptors.
        let by_specification = leaves_reserve && max == configured_max;

        let mut serving_permit = None;
        if leaves_reserve {
            serving_permit = self
                .connections
                .take(max, service, || Some(ClientKey::of(peer)));
        }
        if serving_permit.is_none() {
            self.record_full(&self.connections, by_specification);

            // `confirm` later tests by this limit whether the node is still full. Without spare
            // descriptors it is zero, so that the node counts as full even with few connections.
            let max_at_confirmation = if leaves_reserve { max } else { 0 };
            serving_permit = self.take_provisional(peer, service, limits, max_at_confirmation);
        }

        let is_for_rejection = serving_permit.is_none();
        let share = match serving_permit {
            Some(permit) => permit,
            None => {
                self.record_refusal(configured_max, by_specification);
                Guard::NodeFull.record(Some(peer));
                if !allows_overload_response {
                    return None;
                }
                self.take_for_overload_response()?
            }
        };
        core_connections.fetch_add(1, Ordering::AcqRel);
        Some(ConnectionPermit {
            core: Arc::clone(core_connections),
            share,
            is_for_rejection,
        })
    }

    /// Takes one of the few permits for overload responses. They are attributed to no client.
    fn take_for_overload_response(&self) -> Option<SharePermit> {
        let responses_max = self.descriptors.overload_responses_max();
        self.overload_responses
            .take(responses_max, Service::Web, || None)
    }

    fn take_provisional(
        &self,
        peer: IpAddr,
        service: Service,
        limits: &ProxySpec,
        max: u32,
    ) -> Option<SharePermit> {
        let is_proxy = limits
            .trusted_proxies
            .iter()
            .chain(&limits.proxy_protocol_from)
            .any(|prefix| prefix.contains(peer));
        let applicant = Applicant {
            key: ClientKey::of(peer),
            service,
            is_proxy,
        };

        let reserve = self.descriptors.leaving_max();
        self.connections
            .take_provisional(applicant, self.is_node(peer), max, reserve)
    }

    /// Acquires a permit for an HTTP/2 request. The limit equals the connection limit.
    pub(crate) fn stream(&self, client: impl Fn() -> ClientKey) -> Option<SharePermit> {
        let allowed = self.max.load(Ordering::Relaxed);
        let max = allowed.min(self.descriptors.streams_beside(self.connections.open()));
        if let Some(permit) = self.streams.take(max, Service::Web, || Some(client())) {
            return Some(permit);
        }

        let by_specification = max == allowed && max < self.descriptors.connections_max();
        self.record_full(&self.streams, by_specification);

        // The request has already arrived, so its provisional permit is confirmed at once.
        let applicant = Applicant {
            key: client(),
            service: Service::Web,
            is_proxy: false,
        };
        let permit =
            self.streams
                .take_provisional(applicant, false, max, self.descriptors.leaving_max());
        permit.filter(|permit| self.confirm(permit))
    }

    /// Returns whether a permit may serve a request. For a provisional one, another connection
    /// gives way.
    #[inline]
    pub(crate) fn confirm(&self, permit: &SharePermit) -> bool {
        if !permit.is_provisional() {
            return true;
        }

        let Some(has_evicted) = permit.confirm(self.descriptors.leaving_max()) else {
            return false;
        };
        evictions().increment(has_evicted.into());
        true
    }

    /// Records the exhausted limit and any dominant client, for the overload alarm.
    #[cold]
    fn record_full(&self, share: &FairShare, by_specification: bool) {
        let limit = if by_specification {
            Limit::Connections
        } else {
            Limit::Descriptors
        };
        self.overload.record(limit, || share.dominant());
    }

    /// Whether an address belongs to a host of the cluster.
    pub(crate) fn is_node(&self, address: IpAddr) -> bool {
        self.nodes.lock().contains(&address.to_canonical())
    }

    /// Replaces the cluster's own addresses, whose probes always get a provisional permit.
    pub(crate) fn set_nodes(&self, nodes: BTreeSet<IpAddr>) {
        *self.nodes.lock() = nodes;
    }

    /// Records that a connection is closed because its client holds too much memory.
    pub(crate) fn record_memory_excess(&self, client: ClientKey) {
        self.overload.record(Limit::Memory, || Some(client));
        evictions().increment(1);
    }

    /// Whether the node is nearly full. Idle connections are then closed.
    pub(crate) fn is_nearly_full(&self) -> bool {
        let max = self.max.load(Ordering::Relaxed);
        self.connections.open() > max - max / 8
    }

    /// Whether nearly all permits for HTTP/2 requests are taken.
    pub(crate) fn has_few_streams_left(&self) -> bool {
        let max = self.max.load(Ordering::Relaxed);
        self.streams.open() > max - max / 8
    }

    fn record_refusal(&self, allowed: u32, by_specification: bool) {
        refusals(if by_specification {
            BY_SPECIFICATION
        } else {
            BY_DESCRIPTORS
        })
        .increment(1);
        if !self.full_log.should_log() {
            return;
        }

        let open = self.connections.open();
        if by_specification {
            tracing::warn!(
                open,
                "the node is full: rejecting new clients; if the upstreams can take more, raise \
                 proxy.connections_max"
            );
        } else {
            let advice = self.descriptors.shortage(allowed).unwrap_or_default();
            tracing::warn!(
                open,
                advice,
                "no descriptors left for clients: rejecting new connections"
            );
        }
    }

    /// Counts and logs a failed `accept`.
    pub(crate) fn cannot_accept(&self, error: &io::Error) {
        metrics::counter!("twinsite_accept_failures_total", "at" => "proxy").increment(1);
        if self.accept_error_log.should_log() {
            tracing::warn!(
                %error,
                "cannot accept; if too many files are open, raise LimitNOFILE of the node's unit"
            );
        }
    }
}

impl ConnectionPermit {
    /// Whether this permit is only for an overload response.
    pub(crate) fn is_for_rejection(&self) -> bool {
        self.is_for_rejection
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.core.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Limits the rate of a warning.
#[derive(Debug)]
pub(crate) struct LogThrottle {
    created_at: Instant,
    /// Earliest time of the next warning, in seconds since `created_at`.
    next: AtomicU64,
}

impl LogThrottle {
    pub(crate) fn new() -> Self {
        Self {
            created_at: Instant::now(),
            next: AtomicU64::new(0),
        }
    }

    pub(crate) fn should_log(&self) -> bool {
        let now = self.created_at.elapsed().as_secs();
        let next = self.next.load(Ordering::Relaxed);
        let later = now + WARN_INTERVAL_SECONDS;
        now >= next
            && self
                .next
                .compare_exchange(next, later, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }
}
