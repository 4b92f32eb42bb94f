//! Plain HTTP requests, and waiting for a condition.

use crate::time_limit;
use std::fmt::Display;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Sends a GET on a new connection. Returns head and body of the response, or `None` if the request
/// fails.
pub fn http_get(address: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}

/// Whether a GET returns status 200.
pub fn http_ok(address: SocketAddr, path: &str) -> bool {
    http_get(address, path).is_some_and(|response| response.starts_with("HTTP/1.1 200"))
}

/// Repeats an attempt until it succeeds. The pauses grow with the time waited, because many
/// attempts start a process. A loaded machine gets a longer timeout, see [`time_limit`].
///
/// # Panics
/// If it times out. The message has the last error.
#[track_caller]
pub fn retry<T, E: Display>(
    description: &str,
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> T {
    let start = Instant::now();
    let timeout = time_limit(timeout);
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => {
                assert!(
                    start.elapsed() < timeout,
                    "{description}: not within {timeout:?}: {error}"
                );
            }
        }
        std::thread::sleep((start.elapsed() / 4).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// Polls a condition until it holds.
///
/// # Panics
/// If it times out.
#[track_caller]
pub fn wait_until(description: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    retry(description, timeout, || {
        condition().then_some(()).ok_or("the condition is false")
    });
}
