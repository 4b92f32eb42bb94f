//! Shares a limited number of permits among clients. At the limit, the largest holder gives way to
//! a smaller one.
//!
//! A newcomer first gets a provisional permit from a reserve, which costs nobody a connection. Only
//! its first request makes another connection give way, by the [rule](crate::closing).
//!
//! That connection belongs to the newcomer's own [`Service`], so that web visitors cannot evict a
//! database's pool. The exception is a client with more than half of all permits, which could
//! otherwise lock every other service out.

mod ledger;
#[cfg(test)]
mod tests;

use super::port_role::Service;
use crate::closing::Work;
use crate::runtime::latch::Latch;
use ledger::Ledger;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// The first permits, up to this fraction of the limit, belong to no client. An ordinary load
/// therefore takes no lock.
const UNTRACKED_FRACTION: u32 = 16;
/// A holder gives way only if it has a quarter and this many permits more than the applicant.
/// A browser thus never does, and equal clients do not break each other's requests.
const LEAD_MIN: usize = 16;

/// The unit that gets one share: an IPv4 address, or an IPv6 /64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClientKey(IpAddr);

impl ClientKey {
    pub(crate) fn of(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
            v4 @ IpAddr::V4(_) => v4,
        })
    }

    pub(crate) const fn address(self) -> IpAddr {
        self.0
    }
}

impl std::fmt::Display for ClientKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.0, if self.0.is_ipv6() { "/64" } else { "" })
    }
}

/// The sender of a new connection or request.
#[derive(Clone, Copy)]
pub(crate) struct Applicant {
    pub(crate) key: ClientKey,
    pub(crate) service: Service,
    /// Whether it is a proxy that has not named its client yet. That client may be a new one.
    pub(crate) is_proxy: bool,
}

/// The permits of one kind.
#[derive(Default)]
pub(crate) struct FairShare {
    /// Number of permits that are not provisional.
    open: AtomicU32,
    holders: Mutex<Holders>,
}

#[derive(Default)]
struct Holders {
    next_id: u64,
    /// The permits that are not revoked.
    permits: BTreeMap<u64, (ClientKey, Arc<Usage>)>,
    provisional: Ledger,
    services: BTreeMap<Service, ServiceHolders>,
    /// Number of permits that are revoked and not yet dropped.
    leaving: u32,
}

#[derive(Default)]
struct ServiceHolders {
    confirmed: Ledger,
    /// The confirmed permits that may have no work. A search removes the others, so that a request
    /// needs no lock.
    idle: Ledger,
}

/// The state of a permit that belongs to a client.
struct Usage {
    id: u64,
    service: Service,
    share: Arc<FairShare>,
    /// The limit at the time of the application.
    max: u32,
    revoked: Latch,
    /// Number of running requests and tunnels.
    running: AtomicU32,
    is_tunnel: AtomicBool,
    is_provisional: AtomicBool,
    is_listed_as_idle: AtomicBool,
}

/// One connection or request, counted until dropped.
pub(crate) struct SharePermit {
    share: Arc<FairShare>,
    tracked: Option<Arc<Usage>>,
}

/// Marks a permit as working until dropped.
pub(crate) struct WorkGuard(Arc<Usage>);

impl Usage {
    fn work(&self) -> Work {
        match (
            self.running.load(Ordering::SeqCst),
            self.is_tunnel.load(Ordering::Relaxed),
        ) {
            (0, _) => Work::None,
            (_, false) => Work::Request,
            (_, true) => Work::Tunnel,
        }
    }
}

impl Holders {
    fn insert(&mut self, client: ClientKey, usage: Arc<Usage>) {
        if usage.is_provisional.load(Ordering::Relaxed) {
            self.provisional.insert(client, usage.id);
        } else {
            usage.is_listed_as_idle.store(true, Ordering::SeqCst);
            let service = self.services.entry(usage.service).or_default();
            service.confirmed.insert(client, usage.id);
            service.idle.insert(client, usage.id);
        }
        self.permits.insert(usage.id, (client, usage));
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Usage>> {
        let (client, usage) = self.permits.remove(&id)?;
        self.provisional.remove(client, id);
        if let Some(service) = self.services.get_mut(&usage.service) {
            service.confirmed.remove(client, id);
            service.idle.remove(client, id);
        }
        Some(usage)
    }

    /// At most `leaving_max` revoked permits exceed the limit while they close.
    fn revoke(&mut self, id: u64, leaving_max: u32) -> Option<()> {
        if self.leaving >= leaving_max {
            return None;
        }

        self.remove(id)?.revoked.set();
        self.leaving += 1;
        Some(())
    }

    /// Returns the largest holder of each service, after its number of permits.
    fn largest_of_each(&self) -> impl Iterator<Item = (usize, ClientKey, Service)> {
        self.services.iter().filter_map(|(service, holders)| {
            let (count, client) = holders.confirmed.largest()?;
            Some((count, client, *service))
        })
    }

    /// Returns the largest holder that the applicant may evict, if it has clearly more than the
    /// applicant. `open` is the number of all permits.
    fn larger_than(&self, applicant: Applicant, open: u32) -> Option<(Service, ClientKey)> {
        let own = match self.services.get(&applicant.service) {
            Some(holders) if !applicant.is_proxy => holders.confirmed.count(applicant.key),
            _ => 0,
        };
        let (count, largest, service) = self
            .largest_of_each()
            .filter(|(count, _, service)| {
                *service == applicant.service || 2 * count > open as usize
            })
            .max()?;
        let has_clear_lead = count >= own + own / 4 + LEAD_MIN;
        (has_clear_lead && largest != applicant.key).then_some((service, largest))
    }

    /// Returns the oldest permit without work, of the client that has the most.
    fn idle_permit(&mut self, service: Service) -> Option<u64> {
        let idle = &mut self.services.get_mut(&service)?.idle;
        loop {
            let (_, client) = idle.largest()?;
            let id = idle.of(client).next()?;
            let (_, usage) = self.permits.get(&id)?;
            // In this order, a request that ends meanwhile lists its permit again.
            usage.is_listed_as_idle.store(false, Ordering::SeqCst);
            if usage.work() == Work::None {
                usage.is_listed_as_idle.store(true, Ordering::SeqCst);
                return Some(id);
            }
            idle.remove(client, id);
        }
    }

    /// Returns the permit that gives way to the applicant.
    fn victim(&mut self, applicant: Applicant, open: u32) -> Option<u64> {
        let (service, largest) = self.larger_than(applicant, open)?;
        if let Some(idle) = self.idle_permit(service) {
            return Some(idle);
        }

        // Among permits with equal work, the newest gives way.
        self.services
            .get(&service)?
            .confirmed
            .of(largest)
            .rev()
            .min_by_key(|id| self.permits.get(id).map(|(_, usage)| usage.work()))
    }
}

impl FairShare {
    pub(crate) fn open(&self) -> u32 {
        self.open.load(Ordering::Relaxed)
    }

    /// Counts one more permit if there is room, and returns the former count.
    fn count_below(&self, max: u32) -> Option<u32> {
        self.open
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |open| {
                (open < max).then(|| open + 1)
            })
            .ok()
    }

    fn track(
        self: &Arc<Self>,
        holders: &mut Holders,
        client: ClientKey,
        service: Service,
        max: u32,
        is_provisional: bool,
    ) -> SharePermit {
        holders.next_id += 1;
        let usage = Arc::new(Usage {
            id: holders.next_id,
            service,
            share: Arc::clone(self),
            max,
            revoked: Latch::default(),
            running: AtomicU32::new(0),
            is_tunnel: AtomicBool::new(false),
            is_provisional: AtomicBool::new(is_provisional),
            is_listed_as_idle: AtomicBool::new(false),
        });
        holders.insert(client, Arc::clone(&usage));

        SharePermit {
            share: Arc::clone(self),
            tracked: Some(usage),
        }
    }

    /// Takes a free permit.
    pub(crate) fn take(
        self: &Arc<Self>,
        max: u32,
        service: Service,
        client: impl FnOnce() -> Option<ClientKey>,
    ) -> Option<SharePermit> {
        let before = self.count_below(max)?;
        let is_tracked = before >= max / UNTRACKED_FRACTION;
        if is_tracked && let Some(client) = client() {
            return Some(self.track(&mut self.holders.lock(), client, service, max, false));
        }

        Some(SharePermit {
            share: Arc::clone(self),
            tracked: None,
        })
    }

    /// Takes one of `reserve` provisional permits, if the applicant is a node or a larger client
    /// could give way. If none is free, the client with the most of them loses its oldest.
    pub(crate) fn take_provisional(
        self: &Arc<Self>,
        applicant: Applicant,
        is_node: bool,
        max: u32,
        reserve: u32,
    ) -> Option<SharePermit> {
        let mut holders = self.holders.lock();
        if !is_node && holders.larger_than(applicant, self.open()).is_none() {
            return None;
        }

        if holders.provisional.len() >= reserve as usize {
            let (_, largest) = holders.provisional.largest()?;
            if largest == applicant.key {
                return None;
            }
            let oldest = holders.provisional.of(largest).next()?;
            holders.revoke(oldest, reserve)?;
        }

        Some(self.track(&mut holders, applicant.key, applicant.service, max, true))
    }

    /// Returns the largest holder, if it has a quarter of the permits.
    pub(crate) fn dominant(&self) -> Option<ClientKey> {
        let (count, client, _) = self.holders.lock().largest_of_each().max()?;
        (4 * count >= self.open() as usize).then_some(client)
    }
}

impl SharePermit {
    /// Counts the permit for the client that a proxy has named.
    pub(crate) fn assign(&self, client: ClientKey) {
        let Some(usage) = &self.tracked else { return };
        let mut holders = self.share.holders.lock();
        if let Some(usage) = holders.remove(usage.id) {
            holders.insert(client, usage);
        }
    }

    pub(crate) fn is_provisional(&self) -> bool {
        self.tracked
            .as_ref()
            .is_some_and(|usage| usage.is_provisional.load(Ordering::Relaxed))
    }

    /// Makes a provisional permit a real one. Returns whether another had to give way, or `None` if
    /// none can.
    pub(crate) fn confirm(&self, leaving_max: u32) -> Option<bool> {
        let usage = self.tracked.as_ref()?;
        let mut holders = self.share.holders.lock();
        let key = holders.permits.get(&usage.id)?.0;

        let is_full = self.share.count_below(usage.max).is_none();
        if is_full {
            let applicant = Applicant {
                key,
                service: usage.service,
                is_proxy: false,
            };
            let victim = holders.victim(applicant, self.share.open())?;
            holders.revoke(victim, leaving_max)?;
            self.share.open.fetch_add(1, Ordering::AcqRel);
        }

        holders.remove(usage.id);
        usage.is_provisional.store(false, Ordering::Relaxed);
        holders.insert(key, Arc::clone(usage));
        Some(is_full)
    }

    /// Records a request or a tunnel, which gives way only after the connections without one.
    pub(crate) fn begin(&self, work: Work) -> Option<WorkGuard> {
        let usage = self.tracked.as_ref()?;
        usage.running.fetch_add(1, Ordering::SeqCst);
        usage
            .is_tunnel
            .store(work == Work::Tunnel, Ordering::Relaxed);
        Some(WorkGuard(Arc::clone(usage)))
    }

    /// Completes when the holder must give way. Only one task at a time may wait.
    pub(crate) async fn revoked(&self) {
        match &self.tracked {
            Some(usage) => usage.revoked.wait().await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for WorkGuard {
    fn drop(&mut self) {
        let usage = &self.0;
        let was_last = usage.running.fetch_sub(1, Ordering::SeqCst) == 1;

        // A search took the permit off the idle list while it worked, so list it again.
        if was_last && !usage.is_listed_as_idle.load(Ordering::SeqCst) {
            let mut holders = usage.share.holders.lock();
            if let Some((client, usage)) = holders.permits.get(&usage.id).cloned() {
                holders.insert(client, usage);
            }
        }
    }
}

impl Drop for SharePermit {
    fn drop(&mut self) {
        if let Some(usage) = &self.tracked {
            let mut holders = self.share.holders.lock();
            let was_revoked = holders.remove(usage.id).is_none();
            if was_revoked {
                holders.leaving -= 1;
            }
        }
        if !self.is_provisional() {
            self.share.open.fetch_sub(1, Ordering::AcqRel);
        }
    }
}
