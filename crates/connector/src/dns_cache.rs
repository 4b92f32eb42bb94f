//! DNS cache. Every WebSocket needs its own connection, which must not wait for a slow resolver or fail
//! because of a broken one.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout};

/// Time until a result is looked up again.
const FRESH: Duration = Duration::from_secs(5);
/// How long the last good result is used while lookups fail.
const KEPT: Duration = Duration::from_hours(1);
/// Timeout of a lookup.
const LOOKUP: Duration = Duration::from_secs(2);
/// Maximum number of addresses that are tried for one name.
const ADDRESSES_MAX: usize = 8;

#[derive(Debug)]
struct CacheEntry {
    addresses: Arc<[SocketAddr]>,
    /// When it was last confirmed.
    since: Instant,
    /// Time of the next lookup.
    again: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct DnsCache {
    answers: Mutex<HashMap<String, CacheEntry>>,
    is_persistent: bool,
}

impl DnsCache {
    /// A cache whose last good results never expire.
    pub(crate) fn persistent() -> Self {
        Self { is_persistent: true, ..Self::default() }
    }

    /// The addresses of `host:port`.
    pub(crate) async fn addresses(&self, name: &str) -> Result<Arc<[SocketAddr]>, String> {
        if let Ok(address) = name.parse() {
            return Ok(Arc::from([address]));
        }
        {
            let mut known = self.known();
            let now = Instant::now();
            if let Some(known) = known.get_mut(name) {
                if now < known.again {
                    return Ok(Arc::clone(&known.addresses));
                }
                known.again = now + LOOKUP; // one caller refreshes; the others use the cache
            }
        }
        let found = match timeout(LOOKUP, lookup_host(name)).await {
            Ok(Ok(found)) => {
                interleave_families(found.collect()).into_iter().take(ADDRESSES_MAX).collect::<Arc<[_]>>()
            }
            Ok(Err(error)) => return self.last_good(name, error.to_string()),
            Err(_) => return self.last_good(name, format!("no answer within {} s", LOOKUP.as_secs())),
        };
        if found.is_empty() {
            return self.last_good(name, "it has no address".to_owned());
        }
        let now = Instant::now();
        let answer = CacheEntry { addresses: Arc::clone(&found), since: now, again: now + FRESH };
        self.known().insert(name.to_owned(), answer);
        Ok(found)
    }

    /// Returns the last good result unless it has expired. Delays the next lookup, so that not every connection retries it.
    fn last_good(&self, name: &str, why: String) -> Result<Arc<[SocketAddr]>, String> {
        let mut known = self.known();
        let now = Instant::now();
        let answer =
            known.get_mut(name).filter(|answer| self.keeps(answer, now)).ok_or_else(|| why.clone())?;
        if answer.again <= now {
            tracing::warn!(name, why, "DNS lookup ended without an answer; using the last good addresses");
            answer.again = now + FRESH;
        }
        Ok(Arc::clone(&answer.addresses))
    }

    /// Forces a new lookup, because no address of the name responds and the host may have moved.
    pub(crate) fn invalidate(&self, name: &str) {
        if let Some(answer) = self.known().get_mut(name) {
            answer.again = Instant::now();
        }
    }

    fn keeps(&self, answer: &CacheEntry, now: Instant) -> bool {
        self.is_persistent || now < answer.since + KEPT
    }

    fn known(&self) -> MutexGuard<'_, HashMap<String, CacheEntry>> {
        let mut known = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if known.len() > 64 {
            known.retain(|_, answer| self.keeps(answer, now));
        }
        known
    }
}

/// Interleaves IPv4 and IPv6 addresses, because one family may be unreachable. Starts with the family that
/// the system prefers.
fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == first);
    let (mut preferred, mut others) = (preferred.into_iter(), others.into_iter());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_is_cached_until_it_is_invalidated() {
        let names = DnsCache::default();
        let first = names.addresses("localhost:80").await.unwrap();
        assert!(first.iter().all(|address| address.ip().is_loopback()));
        let second = names.addresses("localhost:80").await.unwrap();
        assert!(Arc::ptr_eq(&first, &second), "the resolver was asked again");
        names.invalidate("localhost:80");
        let third = names.addresses("localhost:80").await.unwrap();
        assert!(!Arc::ptr_eq(&first, &third));
        assert_eq!(first, third);
    }

    #[tokio::test]
    async fn a_failed_lookup_uses_the_last_good_result() {
        let names = DnsCache::default();
        let now = Instant::now();
        let addresses: Arc<[SocketAddr]> = Arc::from(["192.0.2.1:80".parse().unwrap()]);
        let known = |since| CacheEntry { addresses: Arc::clone(&addresses), since, again: now };
        names.known().insert("gone.invalid:80".to_owned(), known(now));
        assert_eq!(names.addresses("gone.invalid:80").await, Ok(addresses.clone()));
        names.known().insert("gone.invalid:80".to_owned(), known(now.checked_sub(KEPT).unwrap_or(now)));
        if now.checked_sub(KEPT).is_some() {
            assert!(names.addresses("gone.invalid:80").await.is_err(), "too old");
        }
        assert!(names.addresses("never.invalid:80").await.is_err());
    }

    #[tokio::test]
    async fn an_address_needs_no_resolver() {
        let names = DnsCache::default();
        assert_eq!(names.addresses("[::1]:80").await.unwrap()[0], "[::1]:80".parse().unwrap());
        assert!(names.known().is_empty());
    }

    #[test]
    fn persistent_addresses_outlast_a_long_resolver_outage() {
        let (expiring, persistent) = (DnsCache::default(), DnsCache::persistent());
        let answer = CacheEntry { addresses: Arc::from([]), since: Instant::now(), again: Instant::now() };
        assert!(expiring.keeps(&answer, answer.since + KEPT / 2));
        assert!(!expiring.keeps(&answer, answer.since + 2 * KEPT));
        assert!(persistent.keeps(&answer, answer.since + 2 * KEPT));
    }

    #[test]
    fn address_families_are_interleaved() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let (six, seven) = (address("[::6]:1"), address("[::7]:1"));
        let (four, five) = (address("0.0.0.4:1"), address("0.0.0.5:1"));
        assert_eq!(interleave_families(vec![six, seven, four, five]), [six, four, seven, five]);
        assert_eq!(interleave_families(vec![four, six]), [four, six]);
        assert_eq!(interleave_families(vec![four, five]), [four, five]);
        assert_eq!(interleave_families(Vec::new()), []);
    }
}
