//! Where commands go, and for how long that may be relied on.

use std::fmt;
use std::sync::Arc;
use twinsite_model::{BootTime, Token};
use twinsite_sessions::RedisServer;

/// Where commands go now.
#[derive(Clone)]
pub enum Route {
    /// To nobody; they wait.
    Nowhere {
        /// One line: why.
        why: String,
    },
    /// To a server.
    To {
        /// The way to it.
        server: Arc<RedisServer>,
        /// By what right, if the cluster decides which server is primary.
        under: Option<Permit>,
    },
}

/// The right to use a server as the primary. An answer that comes after its end does not count: by then another server may
/// have taken its place. That is why the end is looked at when an answer comes, not when a command goes: a process that stood
/// still in between has then done nothing wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permit {
    /// Which agreement on the primary it follows from.
    pub token: Token,
    /// Its end, on this machine's clock.
    pub until: BootTime,
}

impl Route {
    /// Whether a connection for the one is good for the other: only the end of the permit differs.
    pub(crate) fn is_same_way(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::To { server, under }, Self::To { server: other, under: right }) => {
                Arc::ptr_eq(server, other)
                    && under.map(|permit| permit.token) == right.map(|permit| permit.token)
            }
            _ => false,
        }
    }

    /// Why nobody may be asked, if that is so.
    pub(crate) fn why_not(&self) -> String {
        match self {
            Self::Nowhere { why } => why.clone(),
            Self::To { .. } => "no quorum has confirmed which Redis is primary for a while".to_owned(),
        }
    }

    /// Whether an answer that came this way counts now.
    pub(crate) fn permits(&self, way: &Self, clock: fn() -> BootTime) -> bool {
        let until = match self {
            Self::To { under, .. } => under.map(|permit| permit.until),
            Self::Nowhere { .. } => None,
        };
        self.is_same_way(way) && until.is_none_or(|until| clock() < until)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nowhere { why } => write!(f, "nowhere: {why}"),
            Self::To { server, under: None } => write!(f, "{server}"),
            Self::To { server, under: Some(permit) } => write!(f, "{server} (token {})", permit.token),
        }
    }
}
