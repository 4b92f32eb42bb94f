//! Messages of the lease protocol between an owner and the leader.

use std::time::Duration;
use twinsite_model::{FloatingIpName, Incarnation, NodeId, Token};

/// An owner's request to renew its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewal {
    pub ip: FloatingIpName,
    /// The owner.
    pub node: NodeId,
    /// The owner's incarnation.
    pub incarnation: Incarnation,
    /// The owner's token.
    pub token: Token,
    /// Sequence number within this incarnation. The response repeats it, so that the owner can look
    /// up the send time.
    pub seq: u64,
    /// Whether the owner has a valid lease when it sends this. If that stays false, the responses
    /// are not reaching it.
    pub holding: bool,
}

/// The leader's response to a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalAnswer {
    /// The owner may serve for this long, *counted from the time it sent the renewal*.
    Granted {
        /// The renewal's sequence number.
        seq: u64,
        /// The lease duration `L`.
        lease: Duration,
    },
    /// Not granted.
    Refused {
        /// The renewal's sequence number.
        seq: u64,
        /// The reason for the rejection.
        why: RenewalRefusal,
    },
}

/// Reason why a renewal was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RenewalRefusal {
    /// Another node is the leader; retry there.
    #[error("this node is not the leader")]
    NotLeader,
    /// No quorum confirmed the leader.
    #[error("no quorum confirmed the leader")]
    NoQuorum,
    /// A move of the address has been proposed, and its outcome is not known yet.
    #[error("a move of the address is in progress")]
    MoveProposed,
    /// The leader has too many renewals waiting.
    #[error("the leader is busy")]
    Busy,
    /// A quorum confirms that this incarnation does not own the address under this token.
    #[error("another node or incarnation is the owner")]
    NotOwner,
    /// A quorum confirms that the right to renew was revoked.
    #[error("the token is revoked")]
    Revoked,
    /// The token was released, which is final.
    #[error("the token was released")]
    Released,
}

impl RenewalRefusal {
    /// Whether this token will never be granted again, so that the caller must stop. Otherwise it
    /// may serve until its lease ends, and retry.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::NotOwner | Self::Revoked | Self::Released)
    }

    /// Whether a retry, here or at the leader, may succeed.
    pub const fn retryable(self) -> bool {
        !self.is_final()
    }
}

/// Notice that an owner, or its guardian after the process exited, has released the address. No
/// socket, address or element is left. A release is final for its token, and is repeated until the
/// state shows another owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    pub ip: FloatingIpName,
    pub node: NodeId,
    /// The incarnation that held the address.
    pub incarnation: Incarnation,
    pub token: Token,
    /// The sender of the release.
    pub by: ReleaseSource,
}

/// Sender of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReleaseSource {
    /// The owner itself.
    Holder,
    /// The owner, whose successor is about to start.
    ReloadingHolder,
    /// Its guardian, after the process had ended.
    Guardian,
}
