//! The destination of commands, and its validity period.

use std::fmt;
use std::sync::Arc;
use twinsite_model::{BootTime, Token};
use twinsite_rooms::RedisServer;

/// The current destination of commands.
#[derive(Clone)]
pub enum Route {
    /// No server is available, so commands wait.
    Nowhere {
        /// The reason, in one line.
        why: String,
    },
    /// Commands go to a server.
    To {
        /// Connection settings of the server.
        server: Arc<RedisServer>,
        /// The permit to use the server, if the cluster decides which one is primary.
        under: Option<Permit>,
    },
}

/// The right to use a server as the primary. A reply that arrives after the permit expires is
/// discarded, because another server may be primary by then. The expiry is checked on the reply,
/// not just on sending, so that a process that stalls in between stays safe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permit {
    /// Token of the committed choice of primary.
    pub token: Token,
    /// Expiry time, on this machine's clock.
    pub until: BootTime,
}

impl Route {
    /// Whether both routes can share a connection, because they differ at most in the permit's
    /// expiry.
    pub(crate) fn is_same_target(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::To { server, under },
                Self::To {
                    server: other,
                    under: other_permit,
                },
            ) => {
                Arc::ptr_eq(server, other)
                    && under.map(|permit| permit.token) == other_permit.map(|permit| permit.token)
            }
            _ => false,
        }
    }

    /// Returns why the route cannot be used, assuming that it cannot.
    pub(crate) fn unavailable_reason(&self) -> String {
        match self {
            Self::Nowhere { why } => why.clone(),
            Self::To { .. } => "no quorum has recently confirmed which Redis is primary".to_owned(),
        }
    }

    /// Whether a reply received over `used` is valid now.
    pub(crate) fn permits(&self, used: &Self, clock: fn() -> BootTime) -> bool {
        let until = match self {
            Self::To { under, .. } => under.map(|permit| permit.until),
            Self::Nowhere { .. } => None,
        };
        self.is_same_target(used) && until.is_none_or(|until| clock() < until)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nowhere { why } => write!(f, "nowhere: {why}"),
            Self::To {
                server,
                under: None,
            } => write!(f, "{server}"),
            Self::To {
                server,
                under: Some(permit),
            } => write!(f, "{server} (token {})", permit.token),
        }
    }
}
