//! A set of permits by client, which knows its largest client.

use super::ClientKey;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Ledger {
    permits: BTreeMap<ClientKey, BTreeSet<u64>>,
    by_count: BTreeSet<(usize, ClientKey)>,
    len: usize,
}

impl Ledger {
    pub(super) fn insert(&mut self, client: ClientKey, id: u64) {
        let own = self.permits.entry(client).or_default();
        if own.insert(id) {
            self.by_count.remove(&(own.len() - 1, client));
            self.by_count.insert((own.len(), client));
            self.len += 1;
        }
    }

    pub(super) fn remove(&mut self, client: ClientKey, id: u64) {
        let Some(own) = self
            .permits
            .get_mut(&client)
            .filter(|own| own.contains(&id))
        else {
            return;
        };

        self.by_count.remove(&(own.len(), client));
        own.remove(&id);
        self.len -= 1;
        if own.is_empty() {
            self.permits.remove(&client);
        } else {
            self.by_count.insert((own.len(), client));
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn count(&self, client: ClientKey) -> usize {
        self.permits.get(&client).map_or(0, BTreeSet::len)
    }

    /// Returns a client's permits, the oldest first.
    pub(super) fn of(&self, client: ClientKey) -> impl DoubleEndedIterator<Item = u64> {
        self.permits.get(&client).into_iter().flatten().copied()
    }

    pub(super) fn largest(&self) -> Option<(usize, ClientKey)> {
        self.by_count.last().copied()
    }
}
