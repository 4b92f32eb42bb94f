//! The Redis that meeting servers share, where the cluster decides which of its servers is primary.
//!
//! Every node runs an endpoint, and endpoints use a primary only by a permit: the state, as a quorum knows it, named the primary
//! a moment ago. So when the state names none any more, all permits have ended after a known time, and the next primary can be
//! named. Nobody has to be asked, and nobody who is cut off can be in the way.

use crate::ids::{Epoch, NodeId, Token};
use crate::time::WallTime;
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// Changes of the primary that the state remembers.
pub const REDIS_MOVES_MAX: usize = 20;

/// One life of a server's process: it begins with what its disk had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RedisLife(pub u64);

/// Whether a write waits for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RedisMode {
    /// The primary takes writes only while a replica follows it closely.
    Paired,
    /// It takes them alone, because the cluster agreed that there is no other.
    Solo,
}

impl RedisMode {
    /// The word for people and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Paired => "paired",
            Self::Solo => "solo",
        }
    }
}

/// What is agreed about the servers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RedisState {
    /// The highest epoch given out.
    pub epoch: Epoch,
    /// The server that is, or was last, used.
    pub primary: Option<RedisPrimary>,
    /// While another is being chosen, nobody uses any.
    pub switch: Option<RedisSwitch>,
    /// Earlier changes, the newest last.
    pub moves: VecDeque<RedisMove>,
}

impl RedisState {
    /// The primary that may be used now.
    pub fn usable(&self) -> Option<&RedisPrimary> {
        self.primary.as_ref().filter(|_| self.switch.is_none())
    }

    /// The token of the last primary.
    pub fn token(&self) -> Option<Token> {
        self.primary.as_ref().map(|primary| primary.token)
    }
}

/// A server in its part as primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisPrimary {
    /// The node beside which it runs.
    pub node: NodeId,
    /// Its life. Another one has other data, and is not this primary.
    pub life: RedisLife,
    /// By which it is used.
    pub token: Token,
    /// Since when.
    pub since: WallTime,
    /// Whether writes wait for a replica.
    pub mode: RedisMode,
    /// How long a permit for it lasts, from before the quorum was asked. Kept with it, for it is what has to be waited out.
    pub permit: Duration,
}

/// Another primary is being chosen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisSwitch {
    /// Which server shall be primary. None: whichever has the most, for the last one is lost.
    pub to: Option<NodeId>,
    /// Why.
    pub why: String,
    /// Who wanted it.
    pub by: String,
    /// Since when.
    pub since: WallTime,
    /// Whether nobody can use the last one any more.
    pub fenced: bool,
}

/// A change of the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisMove {
    /// The new token.
    pub token: Token,
    /// The primary before.
    pub from: Option<NodeId>,
    /// The primary after.
    pub to: NodeId,
    /// Why.
    pub why: String,
    /// Who wanted it.
    pub by: String,
    /// When the last one was given up.
    pub began: WallTime,
    /// When there was a new one.
    pub ended: WallTime,
    /// What may be lost; none if nothing can be.
    pub loss: Option<RedisLoss>,
}

/// What a new primary may not have. Redis answers before a replica has a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisLoss {
    /// What the one before was told in its last moments, which were so long. None: nobody can tell, it may lack anything.
    pub last: Option<Duration>,
    /// And so many bytes of its history before them.
    pub bytes: u64,
}

impl fmt::Display for RedisLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.last, self.bytes) {
            (None, _) => f.write_str("anything"),
            (Some(last), 0) => write!(f, "the last {} ms", last.as_millis()),
            (Some(last), bytes) => write!(f, "the last {} ms, and {bytes} bytes before", last.as_millis()),
        }
    }
}

/// What the cluster decides about its servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RedisCommand {
    /// Nobody may use the primary any more.
    Begin {
        /// Its token; refused if it has another one by now.
        from: Option<Token>,
        /// Which server shall be primary; none: whichever has the most.
        to: Option<NodeId>,
        /// Why.
        why: String,
    },
    /// Nobody can.
    Fence {
        /// The token that has ended.
        token: Token,
    },
    /// Names the primary.
    Appoint {
        /// The token of the one before; refused if there was another one since.
        after: Option<Token>,
        /// The node beside which the server runs.
        node: NodeId,
        /// The server's life.
        life: RedisLife,
        /// Whether writes wait for a replica.
        mode: RedisMode,
        /// How long a permit for it lasts.
        permit: Duration,
        /// What may be lost.
        loss: Option<RedisLoss>,
    },
    /// Writes wait for a replica, or not any more.
    SetMode {
        /// The primary's token.
        token: Token,
        /// The mode.
        mode: RedisMode,
    },
}
