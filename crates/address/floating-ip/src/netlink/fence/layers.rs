//! The layers of the dead-man switch, which block an address when its holder fails to.

use crate::clock::{Lease, boot_now};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Minimum remaining lease for unblocking, because a kernel tick lasts up to ten milliseconds.
const REMAINING_LEASE_MIN: Duration = Duration::from_millis(20);
/// Longest time by which the kernel removes an expired address late, on a processor that is awake.
/// It checks at most once a second, so the change of another address can postpone the check
/// (`check_lifetime`, `addrconf_verify_rtnl`).
const EXPIRY_DELAY_MAX: Duration = Duration::from_millis(1_100);
/// Longest lifetime in seconds. The kernel's timers are coarser for longer ones.
const LIFETIME_MAX: u32 = 10;
/// A wall-clock deadline that never passes.
const NEVER: u64 = u64::MAX;
/// Longest window for which an address is unblocked. A frozen holder's kernel keeps answering for
/// this long.
pub const UNBLOCK_WINDOW_MAX: Duration = Duration::from_millis(160);

/// One layer of the dead-man switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layer {
    /// The timeout of the element in the packet filter's set.
    Element,
    /// The deadline on the wall clock.
    Deadline,
    /// The lifetime of the address.
    Lifetime,
    /// A copy of the element, in a table that no other program can remove.
    SecondGate,
}

/// The enabled layers: all of them, except in the tests of single layers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "the layers are independent")]
pub(crate) struct Layers {
    element: bool,
    deadline: bool,
    lifetime: bool,
    pub(crate) second_gate: bool,
}

impl Layers {
    pub(crate) const ALL: Self = Self {
        element: true,
        deadline: true,
        lifetime: true,
        second_gate: true,
    };

    pub(crate) fn only(layers: &[Layer]) -> Self {
        let has = |layer| layers.contains(&layer);
        Self {
            element: has(Layer::Element),
            deadline: has(Layer::Deadline),
            lifetime: has(Layer::Lifetime),
            second_gate: has(Layer::SecondGate),
        }
    }

    /// Returns the window for which the address may be unblocked now; `None` if the lease has
    /// expired, is about to, or is in doubt.
    pub(crate) fn window(self, lease: &Lease) -> Option<UnblockWindow> {
        // Read the wall clock first, so that a stall between the two reads makes the deadline
        // earlier.
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let rest = remaining(lease);
        if rest < REMAINING_LEASE_MIN || lease.is_in_doubt() {
            return None;
        }

        let deadline_after = |time: Duration| {
            if !self.deadline {
                return NEVER;
            }
            u64::try_from((wall + time).as_nanos()).unwrap_or(NEVER)
        };
        let timeout = self.element.then_some(rest.min(UNBLOCK_WINDOW_MAX));
        Some(UnblockWindow {
            timeout,
            deadline: deadline_after(rest),
            deadline_min: deadline_after(timeout.unwrap_or(rest)),
        })
    }

    /// Returns the longest lifetime, in seconds, with which the address is gone before the lease
    /// ends; `None` for an infinite one. A short rest gets the kernel's minimum of one second, so
    /// that the whole lease can be used.
    pub(crate) fn lifetime(self, rest: Duration) -> Option<u32> {
        let seconds =
            u32::try_from(rest.saturating_sub(EXPIRY_DELAY_MAX).as_secs()).unwrap_or(u32::MAX);
        self.lifetime.then_some(seconds.clamp(1, LIFETIME_MAX))
    }
}

/// The window for which an address is unblocked.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnblockWindow {
    /// Timeout on the kernel's monotonic clock, counted from the write; `None` for no timeout.
    pub(crate) timeout: Option<Duration>,
    /// Deadline on the wall clock, in nanoseconds since 1970.
    pub(crate) deadline: u64,
    /// An earlier deadline in the rules may stay if it is at least this one, because the timeout
    /// comes first.
    pub(crate) deadline_min: u64,
}

pub(crate) fn remaining(lease: &Lease) -> Duration {
    if lease.holds() {
        lease.until().since(boot_now())
    } else {
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::boot_now;
    use twinsite_model::Token;

    #[test]
    fn a_late_expiry_still_precedes_the_end_of_the_lease() {
        let lifetime = |millis| Layers::ALL.lifetime(Duration::from_millis(millis)).unwrap();
        assert_eq!(
            [20, 300, 2_100, 3_000, 3_100, 6_000, 600_000].map(lifetime),
            [1, 1, 1, 1, 2, 4, 10]
        );
    }

    #[test]
    fn each_layer_ends_with_the_lease_and_the_element_sooner() {
        let lease = Lease::new(Token::new(1, 1), boot_now() + Duration::from_secs(60));
        let now = u64::try_from(
            SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap()
                .as_nanos(),
        )
        .unwrap();
        let moment = Layers::ALL.window(&lease).unwrap();
        assert_eq!(moment.timeout, Some(UNBLOCK_WINDOW_MAX));
        assert!(
            (now..=now + 60_100_000_000).contains(&moment.deadline),
            "{}",
            moment.deadline - now
        );
        assert!((now + 160_000_000..moment.deadline).contains(&moment.deadline_min));

        let one = |layer| Layers::only(&[layer]).window(&lease).unwrap();
        assert_eq!(
            (one(Layer::Element).timeout, one(Layer::Element).deadline),
            (Some(UNBLOCK_WINDOW_MAX), NEVER)
        );
        assert!(one(Layer::Deadline).deadline < NEVER && one(Layer::Deadline).timeout.is_none());
        assert_eq!(
            (one(Layer::Lifetime).timeout, one(Layer::Lifetime).deadline),
            (None, NEVER)
        );
        assert_eq!(
            Layers::only(&[Layer::Element, Layer::Deadline]).lifetime(REMAINING_LEASE_MIN),
            None
        );

        lease.end();
        assert!(Layers::ALL.window(&lease).is_none());
    }
}
