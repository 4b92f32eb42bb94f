//! The time by which this process checks the certificates of its cluster.
//!
//! With a wrong clock, every certificate looks expired or not yet valid, and the node would lose
//! each connection that it opens again. A node that a majority of the voters contradicts therefore
//! uses their time. That majority controls the cluster anyway.
#![allow(
    clippy::disallowed_methods,
    reason = "the real transport: real sockets have real time"
)]

use parking_lot::Mutex;
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use std::time::{Duration, Instant};

/// The majority's time since the Unix epoch, and the moment of that reading. Like the clock, it is
/// one for the process.
static MAJORITY_TIME: Mutex<Option<(Duration, Instant)>> = Mutex::new(None);

/// The host's clock, unless a majority of the voters contradicts it.
#[derive(Debug, Clone, Copy)]
pub struct CertificateClock;

impl CertificateClock {
    /// Sets the majority's current time since the Unix epoch. `None` returns to the host's clock.
    pub fn set_majority_time(time: Option<Duration>) {
        *MAJORITY_TIME.lock() = time.map(|time| (time, Instant::now()));
    }

    /// Returns the current time.
    pub fn now() -> UnixTime {
        let majority = *MAJORITY_TIME.lock();
        majority.map_or_else(UnixTime::now, |(time, at)| {
            UnixTime::since_unix_epoch(time.saturating_add(at.elapsed()))
        })
    }
}

impl TimeProvider for CertificateClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(Self::now())
    }
}
