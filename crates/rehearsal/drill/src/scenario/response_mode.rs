//! The ways in which a sample meeting instance can respond.

use serde::Deserialize;
use std::fmt;

/// How an instance responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResponseMode {
    /// Normal responses.
    #[default]
    Well,
    /// Normal responses, delayed by 1.5 s.
    Slow,
    /// Status 500.
    Errors,
    /// Status 200, with a body that reports an error.
    Wrong,
    /// Status 200, without the body's last byte. The meeting service does this while its Redis
    /// hangs.
    Truncated,
}

pub const WORDS: [(ResponseMode, &str); 5] = [
    (ResponseMode::Well, "well"),
    (ResponseMode::Slow, "slow"),
    (ResponseMode::Errors, "errors"),
    (ResponseMode::Wrong, "wrong"),
    (ResponseMode::Truncated, "truncated"),
];

impl fmt::Display for ResponseMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = WORDS.iter().find(|(answers, _)| answers == self);
        f.write_str(known.map_or("", |(_, word)| word))
    }
}
