//! Shares a limited number of permits among clients. At the limit, the largest holder gives way to a smaller one.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio_util::sync::CancellationToken;

/// The first permits, up to this fraction of the limit, belong to no client. An ordinary load therefore takes no lock.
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
    /// Whether it is a proxy that has not named its client yet. That client may be a new one.
    pub(crate) is_proxy: bool,
}

/// The permits of one kind.
#[derive(Default)]
pub(crate) struct FairShare {
    open: AtomicU32,
    holders: Mutex<Holders>,
}

#[derive(Default)]
struct Holders {
    next_id: u64,
    owners: BTreeMap<u64, ClientKey>,
    permits: BTreeMap<ClientKey, BTreeMap<u64, CancellationToken>>,
    by_count: BTreeSet<(usize, ClientKey)>,
    /// Number of permits that are revoked and not yet dropped.
    leaving: u32,
}

/// One connection or request, counted until dropped.
pub(crate) struct SharePermit {
    share: Arc<FairShare>,
    tracked: Option<(u64, CancellationToken)>,
}

impl Holders {
    fn insert(&mut self, client: ClientKey, id: u64, revoked: CancellationToken) {
        let own = self.permits.entry(client).or_default();
        self.by_count.remove(&(own.len(), client));
        own.insert(id, revoked);
        self.by_count.insert((own.len(), client));
        self.owners.insert(id, client);
    }

    fn remove(&mut self, id: u64) -> Option<CancellationToken> {
        let client = self.owners.remove(&id)?;
        let own = self.permits.get_mut(&client)?;
        self.by_count.remove(&(own.len(), client));
        let revoked = own.remove(&id);
        if own.is_empty() {
            self.permits.remove(&client);
        } else {
            self.by_count.insert((own.len(), client));
        }
        revoked
    }

    fn track(&mut self, client: ClientKey) -> (u64, CancellationToken) {
        let revoked = CancellationToken::new();
        self.next_id += 1;
        self.insert(client, self.next_id, revoked.clone());
        (self.next_id, revoked)
    }
}

impl FairShare {
    fn holders(&self) -> MutexGuard<'_, Holders> {
        self.holders.lock()
    }

    pub(crate) fn open(&self) -> u32 {
        self.open.load(Ordering::Relaxed)
    }

    /// Takes a free permit.
    pub(crate) fn take(
        self: &Arc<Self>,
        max: u32,
        client: impl FnOnce() -> Option<ClientKey>,
    ) -> Option<SharePermit> {
        let raise = |open| (open < max).then(|| open + 1);
        let before = self.open.fetch_update(Ordering::AcqRel, Ordering::Acquire, raise).ok()?;
        let client = (before >= max / UNTRACKED_FRACTION).then(client).flatten();
        Some(SharePermit {
            share: Arc::clone(self),
            tracked: client.map(|client| self.holders().track(client)),
        })
    }

    /// Takes over the newest permit of the largest holder, if that one has clearly more than the applicant.
    /// At most `leaving_max` revoked permits exceed the limit while they close.
    pub(crate) fn take_over(self: &Arc<Self>, applicant: Applicant, leaving_max: u32) -> Option<SharePermit> {
        let mut holders = self.holders();
        let own =
            holders.permits.get(&applicant.key).filter(|_| !applicant.is_proxy).map_or(0, BTreeMap::len);
        let (count, largest) = *holders.by_count.last()?;
        if count < own + own / 4 + LEAD_MIN || largest == applicant.key || holders.leaving >= leaving_max {
            return None;
        }
        let newest = *holders.permits.get(&largest)?.last_key_value()?.0;
        holders.remove(newest)?.cancel();
        holders.leaving += 1;
        self.open.fetch_add(1, Ordering::AcqRel);
        Some(SharePermit { share: Arc::clone(self), tracked: Some(holders.track(applicant.key)) })
    }

    /// Returns the largest holder, if it has a quarter of the permits.
    pub(crate) fn dominant(&self) -> Option<ClientKey> {
        let (count, client) = *self.holders().by_count.last()?;
        (4 * count >= self.open() as usize).then_some(client)
    }
}

impl SharePermit {
    /// Counts the permit for the client that a proxy has named.
    pub(crate) fn assign(&self, client: ClientKey) {
        let Some((id, _)) = self.tracked else { return };
        let mut holders = self.share.holders();
        if let Some(revoked) = holders.remove(id) {
            holders.insert(client, id, revoked);
        }
    }

    /// Completes when the holder must give way.
    pub(crate) async fn revoked(&self) {
        match &self.tracked {
            Some((_, revoked)) => revoked.cancelled().await,
            None => std::future::pending().await,
        }
    }

    #[cfg(test)]
    fn is_revoked(&self) -> bool {
        self.tracked.as_ref().is_some_and(|(_, revoked)| revoked.is_cancelled())
    }
}

impl Drop for SharePermit {
    fn drop(&mut self) {
        if let Some((id, _)) = self.tracked {
            let mut holders = self.share.holders();
            if holders.remove(id).is_none() {
                holders.leaving -= 1;
            }
        }
        self.share.open.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets these addresses apply for 30 permits in turn. Returns the positions of those that hold one in the end.
    fn holders(addresses: impl Iterator<Item = String>) -> Vec<usize> {
        let (share, mut held) = (Arc::<FairShare>::default(), BTreeMap::new());
        for (position, address) in addresses.enumerate() {
            let key = ClientKey::of(address.parse().unwrap());
            let permit = share
                .take(30, || Some(key))
                .or_else(|| share.take_over(Applicant { key, is_proxy: false }, 1));
            held.extend(permit.map(|permit| (position, permit)));
            held.retain(|_, permit| !permit.is_revoked());
        }
        let positions = held.into_keys().collect();
        assert!(share.open() == 0 && share.dominant().is_none());
        positions
    }

    #[test]
    fn the_largest_network_loses_its_newest_permits() {
        let network = |number| (0..40).map(move |host| format!("fd00:0:0:{number}::{host}"));
        assert_eq!(
            holders(network(1).chain(network(2)).chain(network(1))),
            (0..23).chain(40..47).collect::<Vec<_>>()
        );
    }

    #[test]
    fn ordinary_clients_never_give_way() {
        assert_eq!(holders((0..60).map(|n| format!("::ffff:10.0.0.{}", n / 6))), (0..30).collect::<Vec<_>>());
    }
}
