//! Conversions of times for reports.

use std::time::{Duration, Instant, SystemTime};
use twinsite_model::WallTime;

pub fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Milliseconds since the fault.
pub fn since(fault: Instant, at: Instant) -> i64 {
    match at.checked_duration_since(fault) {
        Some(after) => whole_ms(after).cast_signed(),
        None => -whole_ms(fault.duration_since(at)).cast_signed(),
    }
}

/// Reads the clock that tokio's timers use. It differs from the system's only in a test that pauses
/// it.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

pub fn wall_now() -> WallTime {
    let since = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    WallTime(whole_ms(since))
}
