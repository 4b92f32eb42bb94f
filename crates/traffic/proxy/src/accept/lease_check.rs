//! The lease check for traffic at a floating IP.

use twinsite_model::{FloatingIpName, Token};

/// Checks the lease before every read from and write to a client of a floating IP. A lost lease is
/// never regained.
pub trait LeaseCheck: Send + Sync + 'static {
    fn ip(&self) -> &FloatingIpName;
    fn token(&self) -> Token;
    /// Whether the lease is still held, by a clock that keeps running during suspend.
    fn holds(&self) -> bool;
}
