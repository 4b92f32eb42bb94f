//! The DNS cache of the whole process. A slow or silent resolver never delays a name that is in
//! use.
//!
//! The system's resolver blocks, cannot be cancelled, and may wait 5 s for each dead name server.
//! So lookups run on threads of their own, one at a time for each host, and their result is stored
//! however late it is.

#[cfg(test)]
mod tests;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Time after a lookup until the next use of the name starts another.
const FRESH: Duration = Duration::from_secs(5);
/// The same time for a host that has no address, or whose addresses do not respond.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Time without a lookup after which a name is no longer in use. Its addresses may then be months
/// old.
const IDLE_AFTER: Duration = Duration::from_secs(15);
/// Maximum wait for newer addresses of such a name. The wait also takes at most a quarter of the
/// caller's timeout.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long the last addresses are used while the resolver reports that the name does not exist.
const KEPT: Duration = Duration::from_hours(1);
/// The shortest time for which the system's resolver can wait for a name server.
const RESOLVER_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Maximum number of addresses that are tried for one name.
const ADDRESSES_MAX: usize = 8;
/// Maximum number of threads for each queue of lookups.
const THREADS_MAX: usize = 16;
/// Number of hosts from which the cache drops those that have been unused for [`KEPT`].
const HOSTS_KEPT: usize = 1_024;

static CACHE: LazyLock<Arc<DnsCache>> =
    LazyLock::new(|| DnsCache::new(Box::new(ask_system), Box::new(Instant::now)));

/// Returns the addresses of an external service at `host:port`, in the order in which to try them.
/// Only a name without known addresses can take the whole `timeout`.
pub async fn resolve(name: &str, timeout: Duration) -> Result<Vec<SocketAddr>, String> {
    CACHE.resolve(name, Retention::Unlimited, timeout).await
}

/// Returns all addresses that the next completed lookup of `host:port` finds, however long it
/// takes.
pub async fn look_up(name: &str) -> Result<Vec<SocketAddr>, String> {
    CACHE.look_up(name).await
}

/// Starts a lookup of `host:port` unless one has just ended, and does not wait for it.
pub fn refresh(name: &str) {
    CACHE.refresh(name);
}

/// How long addresses outlast the resolver's response that their name does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Retention {
    /// For [`KEPT`].
    #[default]
    Limited,
    /// Until a lookup finds other addresses.
    Unlimited,
}

type LookupResult = Result<Arc<[SocketAddr]>, String>;
type PendingLookup = watch::Receiver<Option<LookupResult>>;
type HostResolver = Box<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;
type Clock = Box<dyn Fn() -> Instant + Send + Sync>;

pub(crate) struct DnsCache {
    resolver: HostResolver,
    clock: Clock,
    state: Mutex<CacheState>,
}

#[derive(Default)]
struct CacheState {
    hosts: HashMap<String, HostEntry>,
    /// Lookups of hosts without and with addresses. Callers wait for the first kind, so it has its
    /// own threads.
    queues: [LookupQueue; 2],
}

#[derive(Default)]
struct LookupQueue {
    waiting: VecDeque<String>,
    threads: usize,
}

#[derive(Default)]
struct HostEntry {
    /// The last addresses that a lookup found, without ports.
    addresses: Option<Arc<[SocketAddr]>>,
    /// End of the last lookup.
    ended: Option<Instant>,
    /// The error of the last lookup.
    error: Option<String>,
    /// Time since which the resolver has been reporting that the name does not exist.
    missing_since: Option<Instant>,
    /// Start and result of the lookup that is queued or running.
    lookup: Option<(Instant, watch::Sender<Option<LookupResult>>)>,
}

impl HostEntry {
    fn usable(&self, retention: Retention, now: Instant) -> Option<Arc<[SocketAddr]>> {
        let is_expired = self.missing_since.is_some_and(|since| now >= since + KEPT);
        if retention == Retention::Unlimited || !is_expired {
            self.addresses.clone()
        } else {
            None
        }
    }

    fn is_due(&self, interval: Duration, now: Instant) -> bool {
        self.ended.is_none_or(|ended| now >= ended + interval)
    }

    /// Stores the result of the lookup, and passes it to the waiting callers. Returns whether
    /// success has changed.
    fn complete(&mut self, found: io::Result<Vec<SocketAddr>>, now: Instant) -> bool {
        let found = found.and_then(|found| {
            if found.is_empty() {
                Err(io::Error::other("it has no address"))
            } else {
                Ok(found)
            }
        });

        let result: LookupResult = match found {
            Ok(found) => {
                self.missing_since = None;
                Ok(Arc::clone(
                    self.addresses.insert(interleave_families(found).into()),
                ))
            }
            Err(error) => {
                // If `nsswitch.conf` has a source after `dns`, that source's "not known" hides a
                // silent server.
                let is_late = self
                    .lookup
                    .as_ref()
                    .is_some_and(|(began, _)| now >= *began + RESOLVER_TIMEOUT_MIN);
                if is_late || is_temporary(&error) {
                    self.missing_since = None;
                } else {
                    self.missing_since.get_or_insert(now);
                }
                Err(error.to_string())
            }
        };
        let has_changed = self.error.is_some() != result.is_err();
        self.ended = Some(now);
        self.error = result.clone().err();

        if let Some((_, sender)) = self.lookup.take() {
            sender.send_replace(Some(result));
        }
        has_changed
    }
}

impl DnsCache {
    fn new(resolver: HostResolver, clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            resolver,
            clock,
            state: Mutex::default(),
        })
    }

    /// Returns the cache of this process.
    pub(crate) fn shared() -> &'static Arc<Self> {
        &CACHE
    }

    pub(crate) async fn resolve(
        self: &Arc<Self>,
        name: &str,
        retention: Retention,
        timeout: Duration,
    ) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }

        let (host, port) = host_and_port(name)?;
        let (known, pending, wait) = {
            let mut state = self.state();
            let now = (self.clock)();
            let known = state
                .hosts
                .get(host)
                .and_then(|entry| entry.usable(retention, now));

            let interval = if known.is_some() { FRESH } else { RETRY_AFTER };
            let entry = self.start_if_due(&mut state, host, interval, now);
            let wait = match (&known, &entry.lookup) {
                (Some(_), Some((began, _))) if entry.is_due(IDLE_AFTER, *began) => {
                    IDLE_WAIT_MAX.min(timeout / 4).saturating_sub(now - *began)
                }
                (None, Some(_)) => timeout,
                _ => Duration::ZERO,
            };
            let pending = if wait.is_zero() {
                None
            } else {
                entry.lookup.as_ref()
            };
            let known = known.ok_or_else(|| entry.error.clone());
            (known, pending.map(|(_, sender)| sender.subscribe()), wait)
        };

        let found = match pending {
            Some(pending) => tokio::time::timeout(wait, result_of(pending)).await.ok(),
            None => None,
        };
        let addresses = match (found, known) {
            (Some(Ok(addresses)), _) | (_, Ok(addresses)) => addresses,
            (Some(Err(error)), _) | (None, Err(Some(error))) => return Err(error),
            (None, Err(None)) => return Err(format!("no response from DNS within {timeout:?}")),
        };
        Ok(with_port(
            &addresses[..addresses.len().min(ADDRESSES_MAX)],
            port,
        ))
    }

    async fn look_up(self: &Arc<Self>, name: &str) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let (host, port) = host_and_port(name)?;
        let pending = {
            let mut state = self.state();
            let entry = self.start_if_due(&mut state, host, Duration::ZERO, (self.clock)());
            let pending = entry.lookup.as_ref().map(|(_, sender)| sender.subscribe());
            pending.ok_or_else(|| entry.error.clone().unwrap_or_default())?
        };
        Ok(with_port(&result_of(pending).await?, port))
    }

    fn refresh(self: &Arc<Self>, name: &str) {
        if name.parse::<SocketAddr>().is_err()
            && let Ok((host, _)) = host_and_port(name)
        {
            self.start_if_due(&mut self.state(), host, RETRY_AFTER, (self.clock)());
        }
    }

    /// Queues a lookup, unless one is pending or has ended within `interval`.
    fn start_if_due<'a>(
        self: &Arc<Self>,
        state: &'a mut CacheState,
        host: &str,
        interval: Duration,
        now: Instant,
    ) -> &'a mut HostEntry {
        // Only a map that is about to grow is searched, so the cost for each host is constant.
        let is_full = state.hosts.len() >= HOSTS_KEPT.max(state.hosts.capacity());
        if is_full && !state.hosts.contains_key(host) {
            state
                .hosts
                .retain(|_, entry| entry.lookup.is_some() || !entry.is_due(KEPT, now));
        }

        let entry = state.hosts.entry(host.to_owned()).or_default();
        if entry.lookup.is_some() || !entry.is_due(interval, now) {
            return entry;
        }

        let index = usize::from(entry.addresses.is_some());
        let queue = &mut state.queues[index];
        if queue.threads < THREADS_MAX {
            let cache = Arc::clone(self);
            match std::thread::Builder::new()
                .name("dns".to_owned())
                .spawn(move || cache.run_queue(index))
            {
                Ok(_) => queue.threads += 1,
                Err(error) if queue.threads == 0 => {
                    entry.complete(Err(error), now);
                    return entry;
                }
                Err(_) => {} // a running thread takes the lookup
            }
        }

        queue.waiting.push_back(host.to_owned());
        entry.lookup = Some((now, watch::Sender::new(None)));
        entry
    }

    /// Runs the lookups of a queue until it is empty.
    fn run_queue(&self, index: usize) {
        while let Some(host) = self.next_host(index) {
            let found = (self.resolver)(&host);
            let error = found.as_ref().err().map(ToString::to_string);
            let has_changed = self
                .state()
                .hosts
                .get_mut(&host)
                .is_some_and(|entry| entry.complete(found, (self.clock)()));

            match error {
                _ if !has_changed => {}
                Some(error) => {
                    tracing::warn!(
                        host,
                        error,
                        "DNS lookup failed; any known addresses stay in use"
                    );
                }
                None => tracing::info!(host, "DNS lookup works again"),
            }
        }
    }

    fn next_host(&self, index: usize) -> Option<String> {
        let queue = &mut self.state().queues[index];
        let host = queue.waiting.pop_front();
        queue.threads -= usize::from(host.is_none());
        host
    }

    fn state(&self) -> MutexGuard<'_, CacheState> {
        self.state.lock()
    }
}

async fn result_of(mut pending: PendingLookup) -> LookupResult {
    let result = pending
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|result| result.clone());
    result.unwrap_or_else(|| Err("the lookup was abandoned".to_owned()))
}

/// Asks the system's resolver. The standard library cannot tell `EAI_AGAIN` from an unknown name, so
/// this reports it as `TimedOut`.
fn ask_system(host: &str) -> io::Result<Vec<SocketAddr>> {
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    let found = getaddrinfo(Some(host), None, Some(hints)).map_err(|error| match error.kind() {
        LookupErrorKind::Again => io::Error::new(io::ErrorKind::TimedOut, error),
        _ => error.into(),
    })?;
    found.map(|entry| Ok(entry?.sockaddr)).collect()
}

/// Whether the resolver gave no information about the name.
fn is_temporary(error: &io::Error) -> bool {
    error.raw_os_error().is_some() || error.kind() == io::ErrorKind::TimedOut
}

fn host_and_port(name: &str) -> Result<(&str, u16), String> {
    let parts = name
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| "the address has no valid port".to_owned())?;
    Ok((host.trim_matches(['[', ']']), port))
}

fn with_port(addresses: &[SocketAddr], port: u16) -> Vec<SocketAddr> {
    let mut addresses = addresses.to_vec();
    for address in &mut addresses {
        address.set_port(port);
    }
    addresses
}

/// Interleaves IPv4 and IPv6 addresses, because one family may be unreachable. Starts with the
/// family that the system prefers.
fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) = addresses
        .into_iter()
        .partition(|address| address.is_ipv6() == first);
    let mut preferred = preferred.into_iter();
    let mut others = others.into_iter();
    let mut all = Vec::new();
    loop {
        let before = all.len();
        all.extend(preferred.next());
        all.extend(others.next());
        if all.len() == before {
            return all;
        }
    }
}
