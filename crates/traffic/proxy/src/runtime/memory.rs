//! Limits the memory that the connections of one client hold in buffers.
//!
//! Each large buffer has a [`Charge`] with an estimate of its size. From a quarter of the limit on,
//! the client's connections pass data in small steps, and so hold little. Above the limit, they
//! give way by the [rule](crate::closing).

use super::latch::Latch;
use crate::accept::admission::Admission;
use crate::accept::fair_share::ClientKey;
use crate::closing::Work;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use twinsite_model::spec::ProxySpec;

/// Maximum number of bytes per read for a client that is slowed down.
pub(crate) const SLOW_READ_BYTES: usize = 8 * 1024;
/// A client's limit for each connection that the node allows, and the lowest limit.
const BYTES_PER_CONNECTION: usize = 50 * 1024;
const LIMIT_MIN: usize = 64 << 20;
/// A connection counts in whole steps, so that a small request takes no lock that cores share.
const STEP_BYTES: usize = 16 * 1024;
/// Size of the queue entry that a charge stands for. h2's queues never shrink, so the largest
/// number counts.
const ENTRY_BYTES: usize = 512;

/// Number of clients that are slowed down, in all ledgers. While there is none, a read takes no
/// lock.
static SLOWED_CLIENTS: AtomicUsize = AtomicUsize::new(0);

/// The bytes that each client holds.
#[derive(Default)]
pub(crate) struct MemoryLedger {
    clients: Mutex<BTreeMap<ClientKey, ClientMemory>>,
}

#[derive(Default)]
struct ClientMemory {
    /// The sum over `connections`.
    bytes: usize,
    is_slowed: bool,
    /// The connections that hold memory and are not closing, by the address of their state.
    connections: BTreeMap<usize, (usize, Arc<ConnectionState>)>,
}

/// The part of a connection that the other connections of its client see.
#[derive(Default)]
pub(crate) struct ConnectionState {
    pub(crate) has_request: AtomicBool,
    /// Whether output waits for the client, also after the end of its request.
    pub(crate) is_stalled: AtomicBool,
    pub(crate) is_tunnel: AtomicBool,
    must_close: Latch,
}

impl ConnectionState {
    fn work(&self) -> Work {
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        if is_set(&self.is_tunnel) {
            Work::Tunnel
        } else if is_set(&self.has_request) || is_set(&self.is_stalled) {
            Work::Request
        } else {
            Work::None
        }
    }
}

impl ClientMemory {
    /// Closes the connection with the least work, and among those the largest.
    fn close_one(&mut self) -> Option<()> {
        let rank = |(bytes, state): &(usize, Arc<ConnectionState>)| {
            (state.work(), std::cmp::Reverse(*bytes))
        };
        let key = *self
            .connections
            .iter()
            .min_by_key(|(_, connection)| rank(connection))?
            .0;
        let (bytes, state) = self.connections.remove(&key)?;
        self.bytes -= bytes;
        state.must_close.set();
        Some(())
    }
}

impl MemoryLedger {
    /// Replaces one connection's part of its client's bytes.
    fn set(&self, owner: &Owner, bytes: usize) {
        let mut clients = self.clients.lock();
        let client = clients.entry(owner.client).or_default();
        let key = Arc::as_ptr(&owner.state).addr();

        // A closing connection no longer counts, so that no further one closes for its bytes.
        client.bytes -= client.connections.remove(&key).map_or(0, |(old, _)| old);
        if bytes > 0 && !owner.state.must_close.is_set() {
            client
                .connections
                .insert(key, (bytes, Arc::clone(&owner.state)));
            client.bytes += bytes;
        }

        while client.bytes > owner.limit && client.close_one().is_some() {}

        let is_slowed = client.bytes >= owner.limit / 4;
        let was_slowed = std::mem::replace(&mut client.is_slowed, is_slowed);
        if is_slowed && !was_slowed {
            SLOWED_CLIENTS.fetch_add(1, Ordering::Relaxed);
        } else if was_slowed && !is_slowed {
            SLOWED_CLIENTS.fetch_sub(1, Ordering::Relaxed);
        }

        if client.bytes == 0 {
            clients.remove(&owner.client);
        }
    }

    /// Whether a client holds at least this fraction of its limit, which must be a quarter or more.
    fn holds(&self, owner: &Owner, fraction: usize) -> bool {
        self.clients
            .lock()
            .get(&owner.client)
            .is_some_and(|client| client.bytes >= owner.limit / fraction)
    }
}

/// The charges of one connection. Only its own core uses it, but the buffers of h2 must be `Send`.
#[derive(Default)]
pub(crate) struct MemoryAccount {
    balance: Mutex<Balance>,
    pub(crate) state: Arc<ConnectionState>,
}

#[derive(Default)]
struct Balance {
    /// `None` until the handshake has named the client.
    owner: Option<Owner>,
    bytes: usize,
    charges: usize,
    charges_peak: usize,
}

/// A connection's entry in the ledger.
struct Owner {
    admission: Arc<Admission>,
    client: ClientKey,
    state: Arc<ConnectionState>,
    limit: usize,
    bytes: usize,
}

impl Drop for Owner {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.admission.memory.set(self, 0);
        }
    }
}

impl std::fmt::Debug for MemoryAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MemoryAccount")
    }
}

impl MemoryAccount {
    fn balance(&self) -> MutexGuard<'_, Balance> {
        self.balance.lock()
    }

    /// Counts the connection for this client from now on.
    pub(crate) fn assign(&self, admission: &Arc<Admission>, client: ClientKey, limits: &ProxySpec) {
        let limit = (limits.connections_max as usize)
            .saturating_mul(BYTES_PER_CONNECTION)
            .max(LIMIT_MIN);
        let owner = Owner {
            admission: Arc::clone(admission),
            client,
            state: Arc::clone(&self.state),
            limit,
            bytes: 0,
        };
        self.update(|balance| balance.owner = Some(owner));
    }

    /// Counts this many bytes until the result is dropped.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.update(|balance| {
            balance.bytes += bytes;
            balance.charges += 1;
            balance.charges_peak = balance.charges_peak.max(balance.charges);
        });
        Charge {
            account: Arc::clone(self),
            bytes,
        }
    }

    /// Whether the client holds less than half of its limit, so that optional buffers are allowed.
    pub(crate) fn has_room(&self) -> bool {
        !self.holds(2)
    }

    /// Returns the maximum number of bytes per read, if the client is slowed down.
    #[inline]
    pub(crate) fn read_limit(&self) -> Option<usize> {
        self.holds(4).then_some(SLOW_READ_BYTES)
    }

    #[inline]
    fn holds(&self, fraction: usize) -> bool {
        SLOWED_CLIENTS.load(Ordering::Relaxed) > 0
            && self
                .balance()
                .owner
                .as_ref()
                .is_some_and(|owner| owner.admission.memory.holds(owner, fraction))
    }

    /// Completes when the connection must be closed. Only one task at a time may wait.
    pub(crate) async fn exceeded(&self) {
        self.state.must_close.wait().await;
        let balance = self.balance();
        if let Some(owner) = &balance.owner {
            owner.admission.record_memory_excess(owner.client);
        }
    }

    fn update(&self, change: impl FnOnce(&mut Balance)) {
        let mut balance = self.balance();
        change(&mut balance);
        let new = (balance.bytes + balance.charges_peak * ENTRY_BYTES) / STEP_BYTES * STEP_BYTES;
        if let Some(owner) = &mut balance.owner
            && owner.bytes != new
        {
            owner.bytes = new;
            owner.admission.memory.set(owner, new);
        }
    }
}

/// Bytes that count for a connection until dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    account: Arc<MemoryAccount>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn account(&self) -> &MemoryAccount {
        &self.account
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let old = std::mem::replace(&mut self.bytes, bytes);
            self.account
                .update(|balance| balance.bytes = balance.bytes + bytes - old);
        }
    }

    /// Raises the charge to at least this size, for a buffer that never shrinks.
    #[inline]
    pub(crate) fn raise(&mut self, bytes: usize) {
        self.set(self.bytes.max(bytes));
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.update(|balance| {
            balance.bytes -= self.bytes;
            balance.charges -= 1;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::descriptors::Descriptors;

    #[test]
    fn a_client_is_slowed_down_then_loses_idle_connections_and_its_calls_last() {
        let admission = Admission::new(Descriptors::now());
        let limits = ProxySpec {
            connections_max: 1,
            ..ProxySpec::default()
        };
        let open = |work, mebibytes: usize| {
            let account = Arc::<MemoryAccount>::default();
            account.assign(&admission, ClientKey::of([10, 0, 0, 1].into()), &limits);
            account
                .state
                .has_request
                .store(work == Work::Request, Ordering::Relaxed);
            account
                .state
                .is_tunnel
                .store(work == Work::Tunnel, Ordering::Relaxed);
            account.charge(mebibytes << 20)
        };
        let mut call = open(Work::Tunnel, 15);
        assert_eq!(call.account.read_limit(), None);

        let request = open(Work::Request, 20);
        let idle = open(Work::None, 10);
        assert_eq!(call.account.read_limit(), Some(SLOW_READ_BYTES));

        for (mebibytes, closed) in [
            (34, [false; 3]),
            (35, [true, false, false]),
            (45, [true, true, false]),
            (65, [true; 3]),
        ] {
            call.set(mebibytes << 20);
            assert_eq!(
                [&idle, &request, &call].map(|it| it.account.state.must_close.is_set()),
                closed
            );
        }
        assert!(admission.memory.clients.lock().is_empty() && call.account.read_limit().is_none());
    }
}
