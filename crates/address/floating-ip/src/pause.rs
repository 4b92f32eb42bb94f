//! Notices that a hypervisor has paused this machine.
//!
//! The kernel's clocks may stop during a pause, so a lease would seem valid while another host
//! already answers. The hardware clock keeps running, because the hypervisor emulates it from its
//! own time. That clock can also be set, so a jump is only a reason for doubt.

use crate::clock::boot_now;
use parking_lot::Mutex;
use std::fs;
use std::sync::LazyLock;
use std::time::Duration;
use twinsite_model::BootTime;

const HARDWARE_CLOCK: &str = "/sys/class/rtc/rtc0/since_epoch";
/// The hardware clock counts whole seconds, so it can gain almost one between two readings.
const GAIN_MAX: Duration = Duration::from_millis(1_100);
/// An older reading is from an earlier lease. The clock may have been set or have drifted since.
const READING_AGE_MAX: Duration = Duration::from_secs(5);

/// No other machine is paused, and reading a real hardware clock can take milliseconds.
static IS_GUEST: LazyLock<bool> = LazyLock::new(|| runs_under_hypervisor() == Some(true));
static LAST_READING: Mutex<Option<Reading>> = Mutex::new(None);
static LAST_SIGN: Mutex<Option<BootTime>> = Mutex::new(None);

/// Whether the processor reports a hypervisor. `None` if it has no such flag, as on ARM.
pub(crate) fn runs_under_hypervisor() -> Option<bool> {
    let processors = fs::read_to_string("/proc/cpuinfo").ok()?;
    let flags = processors.lines().find(|line| line.starts_with("flags"))?;
    Some(flags.split_whitespace().any(|flag| flag == "hypervisor"))
}

/// Whether this host is a virtual machine, or cannot rule that out.
pub fn may_be_paused() -> bool {
    runs_under_hypervisor() != Some(false)
}

/// The hardware clock, between two readings of the kernel's clock.
#[derive(Debug, Clone, Copy)]
struct Reading {
    before: BootTime,
    hardware: Duration,
    after: BootTime,
}

impl Reading {
    fn take() -> Option<Self> {
        let before = boot_now();
        let seconds = fs::read_to_string(HARDWARE_CLOCK).ok()?;
        Some(Self {
            before,
            hardware: Duration::from_secs(seconds.trim().parse().ok()?),
            after: boot_now(),
        })
    }

    /// Whether the hardware clock has counted time since `earlier` that the kernel has missed.
    fn shows_pause_since(self, earlier: Self) -> bool {
        let counted_by_kernel = self.after.since(earlier.before);
        let counted_by_hardware = self.hardware.saturating_sub(earlier.hardware);
        counted_by_kernel <= READING_AGE_MAX && counted_by_hardware > counted_by_kernel + GAIN_MAX
    }
}

/// Reads the hardware clock of a virtual machine. If it shows a pause, all leases are in doubt when
/// the call returns. Frequent calls notice every pause of two seconds or more.
pub(crate) fn look_for_pause() {
    if !*IS_GUEST {
        return;
    }

    let mut last = LAST_READING.lock();
    let Some(reading) = Reading::take() else {
        return;
    };
    let earlier = last.replace(reading);
    if earlier.is_some_and(|earlier| reading.shows_pause_since(earlier)) {
        *LAST_SIGN.lock() = Some(reading.after);
    }
}

/// Returns the time at which the last pause was noticed.
pub(crate) fn last_sign() -> Option<BootTime> {
    *LAST_SIGN.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads both clocks at a true time in milliseconds, of which the kernel has missed `paused`.
    fn reading(time: u64, paused: u64) -> Reading {
        let kernel = BootTime(Duration::from_millis(time - paused));
        Reading {
            before: kernel,
            hardware: Duration::from_secs(time / 1_000),
            after: kernel,
        }
    }

    #[test]
    fn a_pause_of_two_seconds_shows_at_every_phase_and_a_stall_never() {
        for start in 10_000..11_000 {
            let shows = |passed, paused| {
                reading(start + passed, paused).shows_pause_since(reading(start, 0))
            };

            assert!(shows(2_040, 2_000) && shows(600_040, 600_000), "{start}");
            assert!(!shows(1, 0) && !shows(40, 0) && !shows(4_000, 0), "{start}");
            assert!(!shows(60_000, 3_000), "the earlier reading is too old");
        }
    }
}
