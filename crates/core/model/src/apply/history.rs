//! Retention of finished moves.
//!
//! Under an older format the older rules apply, because members with older programs must compute
//! the same state.

use crate::ids::FloatingIpName;
use crate::operation::Operation;
use crate::state::{HISTORY_MAX, HISTORY_PER_ADDRESS, State};
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// Appends a finished move of a floating IP, and drops old moves beyond `HISTORY_MAX`. Each
    /// configured address keeps its newest `HISTORY_PER_ADDRESS` moves.
    /// The limit then rises to the sum of these shares, if that sum is greater.
    pub(super) fn remember_operation(&mut self, operation: Operation) {
        self.forget_old_rehearsal(&operation.ip);
        self.history.push_back(Arc::new(operation));

        let addresses = match &self.spec {
            Some(spec) if self.format.keeps_moves_of_each_address() => &spec.floating_ips,
            _ => {
                if self.history.len() > HISTORY_MAX {
                    self.history.pop_front();
                }
                return;
            }
        };

        // Failover decisions look up the move that gave an address to its owner, for example to see
        // whether that move was verified. Other addresses must not displace that move. `surplus`
        // counts each address's moves beyond its guaranteed share. Only those, and the moves of
        // removed addresses, are dropped.
        let mut surplus: BTreeMap<&FloatingIpName, isize> = addresses
            .with_spares()
            .iter()
            .map(|ip| (&ip.name, -HISTORY_PER_ADDRESS.cast_signed()))
            .collect();
        for operation in &self.history {
            if let Some(count) = surplus.get_mut(&operation.ip) {
                *count += 1;
            }
        }

        while self.history.len()
            > HISTORY_MAX.max(HISTORY_PER_ADDRESS * addresses.with_spares().len())
        {
            let is_surplus =
                |old: &Arc<Operation>| surplus.get(&old.ip).is_none_or(|count| *count > 0);
            // The history exceeds the sum of all shares, so a surplus move always exists.
            let oldest = self.history.iter().position(is_surplus).unwrap_or_default();
            if let Some(count) = self
                .history
                .remove(oldest)
                .and_then(|old| surplus.get_mut(&old.ip))
            {
                *count -= 1;
            }
        }
    }

    /// Makes room for another move of a spare within its share. Rehearsals are frequent, and would
    /// otherwise displace the real moves.
    fn forget_old_rehearsal(&mut self, ip: &FloatingIpName) {
        let is_own = |made: &Arc<Operation>| made.ip == *ip;
        let is_full =
            self.history.iter().filter(|made| is_own(made)).count() >= HISTORY_PER_ADDRESS;
        if self.is_spare(ip)
            && is_full
            && let Some(oldest) = self.history.iter().position(is_own)
        {
            self.history.remove(oldest);
        }
    }
}
