//! The lease clock, and the lease deadline that the data path checks.

use crate::pause;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use twinsite_model::{BootTime, Token};

/// Returns the current time of `CLOCK_BOOTTIME`, which keeps counting during suspend.
pub fn boot_now() -> BootTime {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u32::try_from(now.tv_nsec).unwrap_or(0);
    BootTime(Duration::new(seconds, nanos))
}

/// The lease for one token, shared by all code that answers under it. One atomic load and one clock
/// read decide whether a byte may be sent. A frozen process that resumes finds its lease expired.
#[derive(Debug, Clone)]
pub struct Lease(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    token: Token,
    /// Deadline in nanoseconds of `CLOCK_BOOTTIME`; zero once ended permanently.
    until: AtomicU64,
    /// The time of the last sign that another node has the address, in the same unit.
    doubted_at: AtomicU64,
    /// The latest time at which the lease is known to have been valid, in the same unit.
    confirmed_at: AtomicU64,
}

impl Lease {
    /// Creates a lease that expires at `until`.
    pub fn new(token: Token, until: BootTime) -> Self {
        Self(Arc::new(Inner {
            token,
            until: AtomicU64::new(nanos(until)),
            doubted_at: AtomicU64::new(0),
            confirmed_at: AtomicU64::new(nanos(boot_now())),
        }))
    }

    pub fn token(&self) -> Token {
        self.0.token
    }

    /// Extends the deadline. An ended lease stays ended.
    pub fn extend(&self, until: BootTime) {
        let until = nanos(until);
        let _extended = self
            .0
            .until
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |known| match known {
                0 => None,
                known => Some(known.max(until)),
            });
        // `Err` means that the lease was ended, which takes precedence.
    }

    /// Ends the lease permanently.
    pub fn end(&self) {
        self.0.until.store(0, Ordering::Release);
    }

    /// Whether the lease is still valid.
    pub fn holds(&self) -> bool {
        let until = self.0.until.load(Ordering::Acquire);
        until != 0 && nanos(boot_now()) < until
    }

    /// Notes a sign that this host's clock has missed the end of the lease.
    pub(crate) fn doubt(&self) {
        let now = nanos(boot_now());
        self.0.doubted_at.fetch_max(now, Ordering::AcqRel);
    }

    /// Notes that a renewal was granted which was sent at this time.
    pub(crate) fn confirm(&self, sent_at: BootTime) {
        self.0
            .confirmed_at
            .fetch_max(nanos(sent_at), Ordering::AcqRel);
    }

    /// Whether no renewal since the last sign of a successor or a pause has been granted. The
    /// address must then be blocked, but its connections stay, because the sign may be false.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let claimed_at = self.0.doubted_at.load(Ordering::Acquire);
        let paused_at = pause::last_sign().map_or(0, nanos);
        claimed_at.max(paused_at) > self.0.confirmed_at.load(Ordering::Acquire)
    }

    /// The deadline.
    pub fn until(&self) -> BootTime {
        BootTime(Duration::from_nanos(self.0.until.load(Ordering::Acquire)))
    }
}

fn nanos(at: BootTime) -> u64 {
    u64::try_from(at.0.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_runs_out_and_never_comes_back_once_ended() {
        let lease = Lease::new(Token::new(1, 1), boot_now() + Duration::from_secs(60));
        assert!(lease.holds());
        lease.end();
        assert!(!lease.holds());
        lease.extend(boot_now() + Duration::from_secs(60));
        assert!(!lease.holds());

        let short = Lease::new(Token::new(1, 1), boot_now() - Duration::from_nanos(1));
        assert!(!short.holds());
        short.extend(boot_now() + Duration::from_secs(60));
        assert!(short.holds());
        let end = short.until();
        short.extend(boot_now());
        assert_eq!(short.until(), end);
    }
}
