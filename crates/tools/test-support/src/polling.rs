//! Waits for a condition in an asynchronous test. The waits follow tokio's clock, so they also work
//! while it is paused.

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time after which a condition fails its test, also on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_millis(2);

/// Polls until `ask` returns a value.
///
/// # Panics
/// If it times out.
pub async fn eventually<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = ask().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out: {what}");
        sleep(INTERVAL).await;
    }
}

/// Polls until the condition holds.
///
/// # Panics
/// If it times out.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        sleep(INTERVAL).await;
    }
}
