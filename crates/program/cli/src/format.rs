//! Formats API values with the product's terms.

use humantime::format_duration;
use std::time::{Duration, SystemTime};
use twinsite_api::v1;

/// Formats a token as `GENERATION.EPOCH`.
pub(crate) fn token(token: Option<&v1::Token>) -> String {
    token.map_or_else(String::new, |token| {
        twinsite_api::convert::token(*token).to_string()
    })
}

/// Returns the name of a verdict.
pub(crate) fn verdict(wire: v1::Verdict) -> &'static str {
    twinsite_api::convert::verdict(wire).map_or("?", twinsite_model::Verdict::as_str)
}

/// Returns the name of a kind of move.
pub(crate) fn kind(wire: v1::OperationKind) -> &'static str {
    twinsite_api::convert::kind(wire).map_or("?", twinsite_model::OperationKind::as_str)
}

pub(crate) fn reason(wire: v1::MoveReason) -> &'static str {
    twinsite_api::convert::reason(wire).map_or("?", twinsite_model::Reason::as_str)
}

/// Returns the name of a step.
pub(crate) fn step(wire: v1::Step) -> &'static str {
    twinsite_api::convert::step(wire).map_or("?", twinsite_model::Step::as_str)
}

pub(crate) fn trigger(wire: v1::MoveWay) -> &'static str {
    twinsite_api::convert::way(wire).map_or(
        "?",
        twinsite_model::state::failover_stats::MoveTrigger::as_str,
    )
}

/// Returns the name of a step's result; empty while the step runs.
pub(crate) fn result(wire: v1::StepResult) -> &'static str {
    twinsite_api::convert::result(wire).map_or("", twinsite_model::StepResult::as_str)
}

/// Returns the name of a move's outcome, or `running`.
pub(crate) fn outcome(wire: v1::Outcome) -> &'static str {
    twinsite_api::convert::outcome(wire).map_or("running", twinsite_model::Outcome::as_str)
}

/// Returns the name of the fencing method; empty before the owner is fenced.
pub(crate) fn fence(wire: v1::Fence) -> &'static str {
    twinsite_api::convert::fence(wire).map_or("", twinsite_model::Fence::as_str)
}

/// Formats a time as RFC 3339; empty for zero.
pub(crate) fn time(unix_ms: u64) -> String {
    if unix_ms == 0 {
        return String::new();
    }
    humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms))
        .to_string()
}

/// Formats the time elapsed since a timestamp, in whole seconds. The clocks of two machines may
/// differ.
pub(crate) fn ago(unix_ms: u64) -> String {
    if unix_ms == 0 {
        return String::new();
    }
    format_duration(Duration::from_secs(age(unix_ms).as_secs())).to_string()
}

/// Returns the time elapsed since a timestamp; zero if that lies in the future.
pub(crate) fn age(unix_ms: u64) -> Duration {
    now()
        .duration_since(SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms))
        .unwrap_or_default()
}

#[cfg(not(test))]
fn now() -> SystemTime {
    SystemTime::now()
}

/// The fixed time from which this crate's tests count ages.
#[cfg(test)]
pub(crate) const NOW_MS: u64 = 1_800_000_000_000;

#[cfg(test)]
pub(crate) fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(NOW_MS)
}
