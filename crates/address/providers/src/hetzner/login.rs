//! Keeps a wrong password from blocking the host. Robot blocks an IP address for ten minutes after
//! three failed logins.

use std::time::Duration;
use tokio::time::Instant;
use twinsite_model::WallTime;

/// Duration of a block, and the period in which failed logins are assumed to count.
const BLOCK_DURATION: Duration = Duration::from_mins(10);
/// Number of failed logins per period that is still safe.
const FAILURES_MAX: usize = 2;

/// Identifies one version of the password file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PasswordVersion {
    pub(super) digest: Vec<u8>,
    pub(super) modified: Option<WallTime>,
}

/// The results of this process's logins.
#[derive(Debug, Default)]
pub(super) struct LoginHistory {
    accepted: Option<PasswordVersion>,
    rejected: Option<PasswordVersion>,
    failures: Vec<Instant>,
}

/// Why no login is attempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoginHold {
    /// Robot has rejected this password.
    Rejected,
    /// Another failure within this time would block the host.
    Wait(Duration),
}

impl LoginHistory {
    /// Checks that a password may be sent. Returns whether it has worked before.
    pub(super) fn admit(
        &mut self,
        password: &PasswordVersion,
        now: Instant,
    ) -> Result<bool, LoginHold> {
        if self.rejected.as_ref() == Some(password) {
            return Err(LoginHold::Rejected);
        }
        if self.accepted.as_ref() == Some(password) {
            return Ok(true);
        }

        self.failures.retain(|at| now < *at + BLOCK_DURATION);
        if self.failures.len() >= FAILURES_MAX {
            return Err(LoginHold::Wait(self.failures[0] + BLOCK_DURATION - now));
        }
        Ok(false)
    }

    /// Records the result of a login.
    pub(super) fn record(&mut self, password: PasswordVersion, is_accepted: bool, now: Instant) {
        if is_accepted {
            self.accepted = Some(password);
        } else {
            self.accepted = None;
            self.rejected = Some(password);
            self.failures.push(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_wrong_password_waits_until_it_cannot_block_the_host() {
        let version = |number| PasswordVersion {
            digest: vec![number],
            modified: None,
        };
        let mut history = LoginHistory::default();
        let start = Instant::now();
        for number in [1, 2] {
            assert_eq!(history.admit(&version(number), start), Ok(false));
            history.record(version(number), false, start);
            assert_eq!(
                history.admit(&version(number), start),
                Err(LoginHold::Rejected)
            );
        }

        assert_eq!(
            history.admit(&version(3), start + BLOCK_DURATION / 2),
            Err(LoginHold::Wait(BLOCK_DURATION / 2))
        );
        assert_eq!(
            history.admit(&version(3), start + BLOCK_DURATION),
            Ok(false)
        );
        history.record(version(3), true, start + BLOCK_DURATION);
        assert_eq!(history.admit(&version(3), start + BLOCK_DURATION), Ok(true));
    }
}
