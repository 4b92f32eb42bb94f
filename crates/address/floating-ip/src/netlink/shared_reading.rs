//! One recent reading of an interface, which its floating IPs share.
//!
//! Each address reads its interface whenever it refreshes its lifetime. That reading costs more
//! than the refresh itself.

use super::address::Interface;
use super::kernel::socket::network_namespace;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Age up to which a reading is used. It is a tenth of the time between two refreshes, so a single
/// address always reads for itself.
const AGE_MAX: Duration = Duration::from_millis(25);

/// The readings in use, by network namespace and name of the interface.
static READINGS: Mutex<BTreeMap<(u64, String), Weak<SharedReading>>> = Mutex::new(BTreeMap::new());

/// The last reading of one interface, and the time at which it began.
#[derive(Default)]
pub(super) struct SharedReading(Mutex<Option<(Instant, Interface)>>);

impl SharedReading {
    /// Returns the reading of an interface in the calling thread's network namespace.
    pub(super) fn of(interface: &str) -> Arc<Self> {
        let key = (network_namespace(), interface.to_owned());
        let mut readings = READINGS.lock();
        readings.retain(|_, reading| reading.strong_count() > 0);

        let known = readings.entry(key).or_default();
        let reading = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&reading);
        reading
    }

    /// Returns a recent reading in which the interface is up with this index, or else calls `read`.
    /// So an outdated reading never causes the removal of an address.
    pub(super) fn recent_or(
        &self,
        now: Instant,
        index: u32,
        read: impl FnOnce() -> io::Result<Interface>,
    ) -> io::Result<Interface> {
        if let Some((read_at, interface)) = &*self.0.lock()
            && now.saturating_duration_since(*read_at) < AGE_MAX
            && interface.is_up
            && interface.index == index
        {
            return Ok(interface.clone());
        }

        // The lock is free meanwhile, because the kernel may keep this thread waiting.
        let interface = read()?;
        *self.0.lock() = Some((now, interface.clone()));
        Ok(interface)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: Interface = Interface {
        name: String::new(),
        index: 2,
        hardware: None,
        is_up: true,
        has_carrier: true,
        carrier_changes: 0,
    };

    /// Whether an address on [`UP`] uses this reading of another address, at this age.
    fn is_used(earlier: Interface, age: Duration) -> bool {
        let reading = SharedReading::default();
        let read_at = Instant::now();
        reading
            .recent_or(read_at, earlier.index, || Ok(earlier))
            .unwrap();

        let unreadable = || Err(io::ErrorKind::Other.into());
        reading
            .recent_or(read_at + age, UP.index, unreadable)
            .is_ok()
    }

    #[test]
    fn only_a_recent_reading_is_shared() {
        assert!(is_used(UP, AGE_MAX / 2));
        assert!(!is_used(UP, AGE_MAX));
    }

    #[test]
    fn a_reading_that_would_remove_the_address_is_repeated() {
        assert!(!is_used(Interface { is_up: false, ..UP }, Duration::ZERO));
        assert!(!is_used(Interface { index: 3, ..UP }, Duration::ZERO));
    }
}
