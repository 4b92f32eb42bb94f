//! The grant and the end of long leases. A change that is outdated has no effect.

use super::Effect;
use crate::event::Event;
use crate::ids::{FloatingIpName, NodeId, Revision, Token};
use crate::state::State;
use crate::state::long_lease::{LongLease, LongLeaseChange, LongLeaseEnding};
use std::collections::BTreeSet;

impl State {
    pub(super) fn change_long_lease(
        &mut self,
        revision: Revision,
        ip: &FloatingIpName,
        change: &LongLeaseChange,
    ) -> (Effect, Vec<Event>) {
        let before = self.long_leases.get(ip).cloned();
        let after = match change {
            LongLeaseChange::Grant { token, keepers } => {
                let granted = self.granted_long_lease(revision, ip, *token, keepers);
                granted.or_else(|| before.clone())
            }
            LongLeaseChange::CountDown { id, left } => before.clone().map(|mut lease| {
                if lease.id == *id {
                    let ending = lease.ending.get_or_insert(LongLeaseEnding {
                        since: revision,
                        left: *left,
                    });
                    ending.left = ending.left.min(*left);
                }
                lease
            }),
            LongLeaseChange::Forget { id } => before.clone().filter(|lease| lease.id != *id),
            LongLeaseChange::Assume { holders, left } => Some(LongLease {
                id: revision,
                holders: holders.clone(),
                token: None,
                keepers: BTreeSet::new(),
                ending: Some(LongLeaseEnding {
                    since: revision,
                    left: *left,
                }),
            }),
        };
        if after == before {
            return (Effect::Unchanged, Vec::new());
        }

        match after {
            Some(lease) => self.long_leases.insert(ip.clone(), lease),
            None => self.long_leases.remove(ip),
        };
        (Effect::Done, Vec::new())
    }

    /// Returns the lease that a grant leaves, unless the grant is outdated.
    fn granted_long_lease(
        &self,
        revision: Revision,
        ip: &FloatingIpName,
        token: Token,
        keepers: &BTreeSet<NodeId>,
    ) -> Option<LongLease> {
        let entry = self.floating_ips.get(ip)?;
        let owner = entry.owner.as_ref()?;
        if owner.token != token || owner.revoked || !keepers.contains(&owner.node) {
            return None;
        }

        // The owner may not know of a further keeper, and would not ask that one to confirm.
        let id = match self.long_leases.get(ip) {
            None => revision,
            Some(lease) if lease.ending.is_none() && keepers.is_subset(&lease.keepers) => lease.id,
            Some(_) => return None,
        };
        Some(LongLease {
            id,
            holders: [owner.node].into(),
            token: Some(token),
            keepers: keepers.clone(),
            ending: None,
        })
    }

    /// Ends each long lease that only these nodes can hold.
    pub(super) fn attest_power_off(&mut self, nodes: &BTreeSet<NodeId>) -> (Effect, Vec<Event>) {
        let before = self.long_leases.len();
        self.long_leases
            .retain(|_, lease| !lease.holders.is_subset(nodes));

        if self.long_leases.len() == before {
            return (Effect::Unchanged, Vec::new());
        }
        (Effect::Done, Vec::new())
    }
}
