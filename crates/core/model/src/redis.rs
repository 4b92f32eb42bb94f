//! The managed Redis that the upstreams share. The cluster selects its primary.
//!
//! Every node runs an endpoint, which uses a primary only under a permit. A permit proves that a
//! quorum named that primary a moment ago. Once the state names no primary, all permits expire
//! within a known time, and the next primary can be appointed. The switch needs no
//! acknowledgements, so a partitioned node cannot block it.

mod barrier;

pub use barrier::{BarrierReplica, BarrierStall, BarrierTerms, RedisBarrier, ReplicaStage};

use crate::ids::{Epoch, NodeId, PrimaryToken, Revision};
use crate::time::WallTime;
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// Maximum number of primary changes that the state retains.
pub const REDIS_MOVES_MAX: usize = 20;

/// Identifies one start of a Redis process, which begins with the data on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RedisIncarnation(pub u64);

/// Whether a write needs a replica. With a [`RedisBarrier`], the mode follows from that barrier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RedisMode {
    /// The primary accepts writes only while a replica is closely in sync.
    Paired,
    /// The primary accepts writes alone, because the cluster agreed that no replica is available.
    Solo,
    /// The primary needs its replica until its own node sees that the replica is lost. Under a long
    /// lease, no quorum may be left to agree on that.
    Followed,
}

impl RedisMode {
    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Paired | Self::Followed => "paired",
            Self::Solo => "solo",
        }
    }
}

/// The replicated state of the managed Redis.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RedisState {
    /// The highest epoch issued.
    pub epoch: Epoch,
    /// The current or most recent primary.
    pub primary: Option<RedisPrimary>,
    /// The switch in progress. No primary may be used during a switch.
    pub switch: Option<RedisSwitch>,
    /// Earlier changes, the newest last.
    pub moves: VecDeque<RedisMove>,
}

impl RedisState {
    /// The primary that may be used now.
    pub fn usable(&self) -> Option<&RedisPrimary> {
        if self.switch.is_some() {
            return None;
        }
        self.primary.as_ref()
    }

    /// The token of the last primary.
    pub fn token(&self) -> Option<PrimaryToken> {
        self.primary.as_ref().map(|primary| primary.token)
    }
}

/// A Redis server that was appointed primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisPrimary {
    /// The node on whose host the server runs.
    pub node: NodeId,
    /// The server's incarnation. After a restart the server has different data, and is no longer
    /// this primary.
    pub incarnation: RedisIncarnation,
    /// The token under which endpoints use the primary.
    pub token: PrimaryToken,
    /// Time of the appointment.
    pub since: WallTime,
    /// Whether writes wait for a replica.
    pub mode: RedisMode,
    /// Validity of a permit, counted from before the quorum request. It is stored here because a
    /// switch must wait it out.
    pub permit: Duration,
    /// `None` with asynchronous replication.
    pub barrier: Option<RedisBarrier>,
}

/// The kind of a switch of the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisSwitchKind {
    Ordinary,
    /// A replica replaces a primary that runs, but cannot serve.
    Takeover,
    /// An operator permits the loss of a silent server's data.
    Discard,
}

/// A switch of the primary that is in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisSwitch {
    /// The node of the next primary. `None` selects the server with the most data, because the last
    /// primary is lost.
    pub to: Option<NodeId>,
    pub kind: RedisSwitchKind,
    pub why: String,
    /// The requester.
    pub by: String,
    /// Start time.
    pub since: WallTime,
    /// Whether endpoints can no longer use the last primary.
    pub fenced: bool,
}

/// A change of the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisMove {
    pub token: PrimaryToken,
    /// The previous primary.
    pub from: Option<NodeId>,
    /// The new primary.
    pub to: NodeId,
    pub kind: RedisSwitchKind,
    /// The reason for the change.
    pub why: String,
    /// The requester.
    pub by: String,
    /// Time at which the switch began.
    pub began: WallTime,
    /// Time at which the new primary was appointed.
    pub ended: WallTime,
    /// The possible data loss; `None` if no loss is possible.
    pub loss: Option<RedisLoss>,
}

/// The acknowledged writes that a new primary may lack, because they did not wait for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisLoss {
    /// Length of the old primary's final interval, whose writes may be lost. `None` if unknown: any
    /// data may be missing.
    pub last: Option<Duration>,
    /// Number of additional bytes of replication history that may be missing before that interval.
    pub bytes: u64,
}

impl fmt::Display for RedisLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.last, self.bytes) {
            (None, _) => f.write_str("an unknown number of writes"),
            (Some(last), 0) => write!(f, "the last {} ms", last.as_millis()),
            (Some(last), bytes) => write!(
                f,
                "the last {} ms, and {bytes} bytes before",
                last.as_millis()
            ),
        }
    }
}

/// A change to the state of the managed Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RedisCommand {
    /// Begins a switch. Endpoints may no longer use the primary.
    Begin {
        /// The primary's token. The command is rejected if the token has changed.
        from: Option<PrimaryToken>,
        /// The node of the next primary; `None` selects the server with the most data.
        to: Option<NodeId>,
        kind: RedisSwitchKind,
        /// The reason for the switch.
        why: String,
    },
    /// Records that endpoints can no longer use the old primary.
    Fence {
        /// The fenced token.
        token: PrimaryToken,
    },
    /// Appoints the primary.
    Appoint {
        /// The previous primary's token. The command is rejected if the token has changed.
        after: Option<PrimaryToken>,
        /// The node on whose host the server runs.
        node: NodeId,
        /// The server's incarnation.
        incarnation: RedisIncarnation,
        /// Whether writes wait for a replica.
        mode: RedisMode,
        /// Validity of a permit for this primary.
        permit: Duration,
        /// The possible data loss.
        loss: Option<RedisLoss>,
        barrier: Option<RedisBarrier>,
    },
    /// Replaces the barrier of synchronous replication.
    SetBarrier {
        /// The primary's token.
        token: PrimaryToken,
        /// The present barrier's version. The command is rejected if that has changed.
        after: Option<Revision>,
        barrier: Option<RedisBarrier>,
    },
    /// Sets whether writes wait for a replica.
    SetMode {
        /// The primary's token.
        token: PrimaryToken,
        mode: RedisMode,
    },
}
