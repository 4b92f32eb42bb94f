//! The secrets from which all nodes derive the keys of TLS session tickets. A client can thus
//! resume its session with any owner of the address (RFC 8446 section 2.2).

use crate::time::WallTime;
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// Interval between key rotations.
pub const ROTATE_EVERY: Duration = Duration::from_hours(12);
/// Number of keys retained: the current one, and those whose tickets are still valid.
pub const KEYS_MAX: usize = 3;
/// Validity of a ticket. Its key is retained at least this long.
pub const TICKET_LIFETIME: Duration = Duration::from_hours(24);

/// A secret that all nodes share. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct TicketSecret([u8; 32]);

impl TicketSecret {
    /// Wraps a secret. The bytes must be random.
    pub const fn new(secret: [u8; 32]) -> Self {
        Self(secret)
    }

    /// Returns the bytes. Use them only for key derivation.
    pub const fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for TicketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketSecret(..)")
    }
}

/// A secret in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TicketKey {
    pub secret: TicketSecret,
    /// Time of the rotation.
    pub since: WallTime,
}

pub fn is_due(keys: &VecDeque<TicketKey>, now: WallTime) -> bool {
    keys.back()
        .is_none_or(|newest| now.since(newest.since) >= ROTATE_EVERY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_expire_before_their_key_is_dropped() {
        // A key is current for one period, and is retained for one more period per additional slot.
        let kept_after_use = ROTATE_EVERY * (KEYS_MAX as u32 - 1);
        assert!(TICKET_LIFETIME <= kept_after_use);
    }

    #[test]
    fn no_secret_is_shown() {
        assert_eq!(
            format!("{:?}", TicketSecret::new([7; 32])),
            "TicketSecret(..)"
        );
    }
}
