//! The layers of the dead-man switch, which block an address when its holder fails to.

use super::LIT_AT_MOST;
use super::firewall::UnblockWindow;
use super::interface_address::remaining;
use crate::clock::Lease;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Minimum remaining lease for unblocking, because a kernel tick lasts up to ten milliseconds.
const LAST: Duration = Duration::from_millis(20);
/// A wall-clock deadline that never passes.
const NEVER: u64 = u64::MAX;

/// One layer of the dead-man switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layer {
    /// The timeout of the element in the packet filter's set.
    Element,
    /// The deadline on the wall clock.
    Deadline,
    /// The lifetime of the address.
    Lifetime,
}

/// The enabled layers: all of them, except in the tests of single layers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Layers {
    element: bool,
    deadline: bool,
    lifetime: bool,
}

impl Layers {
    pub(super) const ALL: Self = Self { element: true, deadline: true, lifetime: true };

    pub(super) fn only(layers: &[Layer]) -> Self {
        let has = |layer| layers.contains(&layer);
        Self { element: has(Layer::Element), deadline: has(Layer::Deadline), lifetime: has(Layer::Lifetime) }
    }

    /// Returns the window for which the address may be unblocked now; `None` if the lease has expired or is about to.
    pub(super) fn window(self, lease: &Lease) -> Option<UnblockWindow> {
        // Read the wall clock first, so that a stall between the two reads makes the deadline earlier.
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let rest = remaining(lease);
        let after = |time: Duration| {
            u64::try_from((wall + time).as_nanos()).ok().filter(|_| self.deadline).unwrap_or(NEVER)
        };
        (rest >= LAST).then(|| UnblockWindow {
            timeout: self.element.then_some(rest.min(LIT_AT_MOST)),
            deadline: after(rest),
            deadline_min: after(if self.element { rest.min(LIT_AT_MOST) } else { rest }),
        })
    }

    /// Returns the address's lifetime for the remaining lease; `None` for an infinite one.
    pub(super) fn lifetime(self, rest: Duration) -> Option<Duration> {
        self.lifetime.then_some(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::boot_now;
    use twinsite_model::Token;

    #[test]
    fn each_layer_ends_with_the_lease_and_the_element_sooner() {
        let lease = Lease::new(Token::new(1, 1), boot_now() + Duration::from_secs(2));
        let now = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos()).unwrap();
        let moment = Layers::ALL.window(&lease).unwrap();
        assert_eq!(moment.timeout, Some(LIT_AT_MOST));
        assert!((now..=now + 2_100_000_000).contains(&moment.deadline), "{}", moment.deadline - now);
        assert!((now + 160_000_000..moment.deadline).contains(&moment.deadline_min));
        assert_eq!(Layers::ALL.lifetime(LAST), Some(LAST));

        let one = |layer| Layers::only(&[layer]).window(&lease).unwrap();
        assert_eq!((one(Layer::Element).timeout, one(Layer::Element).deadline), (Some(LIT_AT_MOST), NEVER));
        assert!(one(Layer::Deadline).deadline < NEVER && one(Layer::Deadline).timeout.is_none());
        assert_eq!((one(Layer::Lifetime).timeout, one(Layer::Lifetime).deadline), (None, NEVER));
        assert_eq!(Layers::only(&[Layer::Element, Layer::Deadline]).lifetime(LAST), None);

        lease.end();
        assert!(Layers::ALL.window(&lease).is_none());
    }
}
