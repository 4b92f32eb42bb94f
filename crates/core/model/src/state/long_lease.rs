//! The *long lease*: it lets an owner serve without a quorum, while no failover is possible anyway.
//!
//! The cluster grants it when every quorum needs a voter at the owner's site. These voters are the
//! *keepers*. Together they stand in for the quorum: while none of them has applied the end of the
//! lease, no other quorum can have acted on that end. So the owner gives itself the usual short
//! leases and permits for as long as all keepers confirm, and for [`LONG_LEASE`] at most.
//!
//! Only a running process renews a short lease. A release, a crash or a reboot thus ends a long lease
//! as quickly as a short one.

use super::State;
use crate::ids::{FloatingIpName, Incarnation, NodeId, Revision, Token};
use std::collections::BTreeSet;
use std::time::Duration;

/// Time for which the keepers may stand in after a quorum has last confirmed the lease. All
/// versions must agree on this value.
pub const LONG_LEASE: Duration = Duration::from_mins(15);

/// The long lease of one address. While the state has it, no other node gets the address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LongLease {
    /// The revision of the grant.
    pub id: Revision,
    /// The owner. After a forced recovery, the lost nodes that may be it.
    pub holders: BTreeSet<NodeId>,
    /// The owner's token; `None` after a forced recovery.
    pub token: Option<Token>,
    /// The voters that must confirm the lease, the owner included.
    pub keepers: BTreeSet<NodeId>,
    /// `None` while the cluster renews the lease.
    pub ending: Option<LongLeaseEnding>,
}

/// The countdown of a long lease that the cluster no longer renews.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongLeaseEnding {
    /// A keeper that has applied this revision never confirms the lease again.
    pub since: Revision,
    /// The time that a leader must wait after it has seen this value. Leaders record their progress,
    /// so that an election does not restart the wait.
    pub left: Duration,
}

/// A change to the long lease of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LongLeaseChange {
    /// Grants the lease to the owner with this token, or reduces its keepers.
    Grant {
        token: Token,
        keepers: BTreeSet<NodeId>,
    },
    /// Stops the renewals, or records how much of the wait is left.
    CountDown { id: Revision, left: Duration },
    /// Records that the owner no longer renews its short lease by itself.
    Forget { id: Revision },
    /// Records that one of these lost nodes may have a lease whose grant the survivor has missed.
    Assume {
        holders: BTreeSet<NodeId>,
        left: Duration,
    },
}

impl State {
    /// Returns the long leases that the cluster renews.
    pub fn standing_long_leases(&self) -> impl Iterator<Item = (&FloatingIpName, &LongLease)> {
        let leases = self.long_leases.iter();
        leases.filter(|(_, lease)| lease.ending.is_none())
    }

    /// Returns the standing long leases under which this process may serve.
    pub fn long_leases_of(
        &self,
        node: NodeId,
        incarnation: Incarnation,
    ) -> impl Iterator<Item = (&FloatingIpName, &LongLease)> {
        self.standing_long_leases().filter(move |(ip, lease)| {
            self.owner(ip).is_some_and(|owner| {
                let is_this_process = (owner.node, owner.incarnation) == (node, incarnation);
                is_this_process && !owner.revoked && lease.token == Some(owner.token)
            })
        })
    }
}
