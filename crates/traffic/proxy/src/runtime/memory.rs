//! Limits the memory that the connections of one client hold in buffers.
//!
//! Each large buffer has a [`Charge`] with an estimate of its size. A connection whose charges raise its
//! client above the limit is closed.

use crate::accept::admission::Admission;
use crate::accept::fair_share::ClientKey;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use twinsite_model::spec::ProxySpec;

/// A client's limit for each connection that the node allows, and the lowest limit.
const BYTES_PER_CONNECTION: usize = 50 * 1024;
const LIMIT_MIN: usize = 64 << 20;
/// A connection counts in whole steps, so that a small request takes no lock that cores share.
const STEP_BYTES: usize = 16 * 1024;
/// Size of the queue entry that a charge stands for. h2's queues never shrink, so the largest number counts.
const ENTRY_BYTES: usize = 512;

/// The bytes that each client holds.
#[derive(Default)]
pub(crate) struct MemoryLedger(Mutex<BTreeMap<ClientKey, usize>>);

impl MemoryLedger {
    /// Replaces one connection's part of a client's bytes, and returns their new sum.
    fn replace(&self, client: ClientKey, old: usize, new: usize) -> usize {
        let mut clients = self.0.lock();
        let sum = clients.remove(&client).unwrap_or(0) + new - old;
        if sum > 0 {
            clients.insert(client, sum);
        }
        sum
    }
}

/// The charges of one connection. Only its own core uses it, but hyper and h2 require `Send`.
#[derive(Default)]
pub(crate) struct MemoryAccount {
    balance: Mutex<Balance>,
    exceeded: Notify,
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
    limit: usize,
    bytes: usize,
}

impl Drop for Owner {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.admission.memory.replace(self.client, self.bytes, 0);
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
        let limit = (limits.connections_max as usize).saturating_mul(BYTES_PER_CONNECTION).max(LIMIT_MIN);
        let owner = Owner { admission: Arc::clone(admission), client, limit, bytes: 0 };
        self.update(|balance| balance.owner = Some(owner));
    }

    /// Counts this many bytes until the result is dropped.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.update(|balance| {
            balance.bytes += bytes;
            balance.charges += 1;
            balance.charges_peak = balance.charges_peak.max(balance.charges);
        });
        Charge { account: Arc::clone(self), bytes }
    }

    /// Whether the client holds less than half of its limit, so that optional buffers are allowed.
    pub(crate) fn has_room(&self) -> bool {
        let balance = self.balance();
        balance.owner.as_ref().is_none_or(|it| it.admission.memory.replace(it.client, 0, 0) < it.limit / 2)
    }

    /// Completes when the connection must be closed.
    pub(crate) async fn exceeded(&self) {
        self.exceeded.notified().await;
        let balance = self.balance();
        if let Some(owner) = &balance.owner {
            owner.admission.record_memory_excess(owner.client);
        }
    }

    fn update(&self, change: impl FnOnce(&mut Balance)) {
        let mut balance = self.balance();
        change(&mut balance);
        let new = (balance.bytes + balance.charges_peak * ENTRY_BYTES) / STEP_BYTES * STEP_BYTES;
        if let Some(owner) = balance.owner.as_mut().filter(|owner| owner.bytes != new) {
            let old = std::mem::replace(&mut owner.bytes, new);
            if owner.admission.memory.replace(owner.client, old, new) > owner.limit && new > old {
                self.exceeded.notify_one();
            }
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
    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let old = std::mem::replace(&mut self.bytes, bytes);
            self.account.update(|balance| balance.bytes = balance.bytes + bytes - old);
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
