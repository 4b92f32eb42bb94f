//! What a node and the Redis endpoint of its host tell each other: lines of JSON, over a socket in the node's folder. The endpoint
//! is a process of its own because meeting servers end when their connection to Redis does, and a node is updated now and then.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_agents::Guidance;
use twinsite_model::{BootTime, Token};
use twinsite_redis_endpoint::Counts;

/// How often the endpoint says how it stands.
pub(crate) const TOLD_EVERY: Duration = Duration::from_secs(1);
/// The longest line, in bytes.
pub(crate) const LINE_BYTES_MAX: u64 = 4_096;

/// Where the node listens, and the endpoint finds it.
pub(crate) fn socket(data: &Path) -> PathBuf {
    data.join("redis.sock")
}

/// From the node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Guide {
    /// Use nobody, and no primary up to this one ever again.
    Stop { upto: Option<WireToken> },
    /// Use this server until then, on the machine's clock that counts through suspend.
    Use { server: SocketAddr, token: WireToken, until_ns: u64 },
}

/// From the endpoint. One of an earlier version leaves out what it does not know, and so does the node.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Said {
    /// It uses no primary up to this one, and will not.
    pub upto: Option<WireToken>,
    /// How it stands; told every second.
    pub counts: Option<Counts>,
}

/// A token: generation and epoch.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct WireToken(u64, u64);

impl From<Token> for WireToken {
    fn from(token: Token) -> Self {
        Self(token.generation.0, token.epoch.0)
    }
}

impl From<WireToken> for Token {
    fn from(WireToken(generation, epoch): WireToken) -> Self {
        Self::new(generation, epoch)
    }
}

impl From<&Guidance> for Guide {
    fn from(guidance: &Guidance) -> Self {
        match guidance {
            Guidance::Stop { upto } => Self::Stop { upto: upto.map(WireToken::from) },
            Guidance::Use { server, token, until } => Self::Use {
                server: *server,
                token: (*token).into(),
                until_ns: u64::try_from(until.0.as_nanos()).unwrap_or(u64::MAX),
            },
        }
    }
}

impl From<Guide> for Guidance {
    fn from(guide: Guide) -> Self {
        match guide {
            Guide::Stop { upto } => Self::Stop { upto: upto.map(Token::from) },
            Guide::Use { server, token, until_ns } => {
                Self::Use { server, token: token.into(), until: BootTime(Duration::from_nanos(until_ns)) }
            }
        }
    }
}
