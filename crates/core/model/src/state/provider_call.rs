//! A provider call: one API request that changes where a provider routes a floating IP.
//!
//! Providers have no compare-and-swap, so the last call wins even if it is stale. Calls are
//! therefore journaled. The leader orders one node to make the call. That node confirms through a
//! quorum that the order is still valid, makes the call, and reports the outcome. Each address has
//! at most one call in progress.
//!
//! A call without a reported outcome is first recalled, so that every later confirmation fails, and
//! then waited out. A node calls only for [`ProviderCall::timeout`] on its own clock, counted from
//! before its confirmation.

use crate::ids::{Incarnation, NodeId, ProviderCallId, Token};
use crate::time::WallTime;
use std::time::Duration;
use strum::IntoStaticStr;

/// A provider call that one node has been ordered to make, or is making.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProviderCall {
    /// Sequence number of the call for this address; never reused.
    pub id: ProviderCallId,
    /// The node that makes the call.
    pub by: NodeId,
    /// That node's incarnation. A restarted node does not know the call.
    pub incarnation: Incarnation,
    /// The owner's token under which the call is made.
    pub token: Token,
    /// The node to route the address to.
    pub to: NodeId,
    /// Timeout of the call, on the calling node's clock.
    pub timeout: Duration,
    /// Time of the order.
    pub since: WallTime,
    /// Whether the call may no longer start. A call that has already started ends within its
    /// timeout.
    pub recalled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum ProviderCallOutcome {
    /// The provider accepted the call. The route changes later, and is observed separately.
    Accepted,
    /// The provider rejected the call.
    Refused,
    /// No response arrived, so it is unknown whether the provider accepted the call.
    Unanswered,
    /// The node skipped the call, because the order was no longer valid.
    NotMade,
    /// The node reported no outcome, and the call's timeout has passed.
    WaitedOut,
}

impl ProviderCallOutcome {
    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}
