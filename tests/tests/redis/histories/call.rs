//! A recorded call, and what a single Redis does with its command.

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, SystemTime};

pub(super) const INCREMENT_SCRIPT: &str = "return redis.call('INCR', KEYS[1])";
pub(super) const INCREMENT_DIGEST: &str = "61636018f4e6b5817b89791bbed242f93fa089e3";

/// Returns the time since the Unix epoch, in which the cluster reports its changes too.
pub(super) fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap()
}

/// Formats a time of day as the logs do.
pub(super) fn time_of_day(time: Duration) -> String {
    let seconds = time.as_secs();
    format!(
        "{:02}:{:02}:{:02}.{:06}",
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60,
        time.subsec_micros()
    )
}

/// The content of a key. A register or a counter has at most one element.
pub(super) type Content = VecDeque<u64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Get,
    Set(u64),
    Delete,
    Increment,
    /// An increment by a Lua script, which the client calls by its digest.
    ScriptIncrement,
    /// `WATCH`, a `GET` that has returned `read`, and a transaction that sets `value`.
    Swap {
        read: Option<u64>,
        value: u64,
    },
    Push(u64),
    Pop,
    BlockingPop,
}

impl Command {
    pub(super) fn text(self, key: &str) -> String {
        match self {
            Self::Get => format!("GET {key}"),
            Self::Set(value) => format!("SET {key} {value}"),
            Self::Delete => format!("DEL {key}"),
            Self::Increment => format!("INCR {key}"),
            Self::ScriptIncrement => format!("EVALSHA {INCREMENT_DIGEST} 1 {key}"),
            Self::Swap { read, value } => format!("SET {key} {value}, after watching {read:?}"),
            Self::Push(job) => format!("RPUSH {key} {job}"),
            Self::Pop => format!("LPOP {key}"),
            Self::BlockingPop => format!("BLPOP {key} 1"),
        }
    }

    /// Executes the command, and returns the number in its reply.
    pub(super) fn apply(self, content: &mut Content) -> Option<u64> {
        match self {
            Self::Get => content.front().copied(),
            Self::Set(value) => {
                *content = [value].into();
                None
            }
            Self::Delete => Some(content.drain(..).count() as u64),
            Self::Swap { read, value } => {
                let is_unchanged = content.front() == read.as_ref();
                if is_unchanged {
                    *content = [value].into();
                }
                is_unchanged.then_some(1)
            }
            Self::Increment | Self::ScriptIncrement => {
                let count = content.pop_front().unwrap_or(0) + 1;
                content.push_back(count);
                Some(count)
            }
            Self::Push(job) => {
                content.push_back(job);
                Some(content.len() as u64)
            }
            Self::Pop | Self::BlockingPop => content.pop_front(),
        }
    }

    /// Whether this is a write that the endpoint sends again after the loss of a server.
    pub(super) fn is_repeatable(self) -> bool {
        matches!(self, Self::Set(_) | Self::Delete)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The number in the reply; `None` for nil and `OK`.
    Reply(Option<u64>),
    /// A transaction has not run, because another client is said to have written its key.
    Conflict,
    /// An error which promises that the command had no effect.
    Refused(String),
    /// An error after which the command may have run once.
    Unknown(String),
}

#[derive(Debug, Clone)]
pub(super) struct Call {
    pub client: String,
    pub key: &'static str,
    pub command: Command,
    pub outcome: Outcome,
    pub began: Duration,
    /// The last moment at which the command may take effect.
    pub ended: Duration,
}

impl Call {
    pub(super) fn is_answered(&self) -> bool {
        matches!(self.outcome, Outcome::Reply(_) | Outcome::Conflict)
    }

    /// Whether the call may have changed its key.
    pub(super) fn may_have_written(&self) -> bool {
        let has_run = matches!(self.outcome, Outcome::Reply(_) | Outcome::Unknown(_));
        has_run && self.command != Command::Get
    }

    pub(super) fn is_unknown(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown(_))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [began, ended] = [self.began, self.ended].map(time_of_day);
        write!(
            f,
            "{began} to {ended}  {}  {} -> ",
            self.client,
            self.command.text(self.key)
        )?;
        match (&self.outcome, self.command) {
            (Outcome::Reply(None), Command::Set(_)) => write!(f, "OK"),
            (Outcome::Reply(None), _) => write!(f, "nil"),
            (Outcome::Reply(Some(number)), _) => write!(f, "{number}"),
            (Outcome::Conflict, _) => write!(f, "conflict"),
            (Outcome::Refused(error), _) => write!(f, "refused ({error})"),
            (Outcome::Unknown(error), _) => write!(f, "unknown ({error})"),
        }
    }
}
