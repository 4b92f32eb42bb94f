//! Whether clients may be using up this host's bandwidth or processor. Lost probes are then no
//! evidence against its path.

use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Share of a link's speed, in one direction, from which it may be congested.
const LINK_SHARE_MIN: f64 = 0.5;
/// Speed of a link that reports none, in Mbit/s.
const SPEED_DEFAULT: u32 = 1_000;
/// Bytes a second in one Mbit/s. The speed of a link with less traffic is not read.
const MEGABIT: f64 = 125_000.0;
/// Share of one core from which the node may respond late.
const CORE_SHARE_MIN: f64 = 0.8;

/// The load between the last two measurements.
#[derive(Debug, Default)]
pub(super) struct HostLoad {
    last: Option<Counters>,
    is_busy: bool,
}

#[derive(Debug)]
struct Counters {
    at: Instant,
    processor: Duration,
    /// Received and sent bytes of each interface.
    bytes: BTreeMap<String, [u64; 2]>,
}

impl HostLoad {
    pub(super) fn measure(&mut self, now: Instant) {
        let processor =
            Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let bytes =
            interface_bytes(&std::fs::read_to_string("/proc/self/net/dev").unwrap_or_default());
        self.record(
            Counters {
                at: now,
                processor,
                bytes,
            },
            link_speed,
        );
    }

    fn record(&mut self, now: Counters, speed: impl Fn(&str) -> Option<u32>) {
        let Some(last) = &self.last else {
            self.is_busy = false;
            self.last = Some(now);
            return;
        };

        let seconds = (now.at - last.at).as_secs_f64();
        let is_congested = |(name, bytes): (&String, &[u64; 2])| {
            let pairs = bytes.iter().zip(last.bytes.get(name).unwrap_or(bytes));
            let most = pairs
                .map(|(now, last)| now.saturating_sub(*last))
                .max()
                .unwrap_or_default();
            let megabits = most as f64 / MEGABIT / seconds;
            megabits >= 1.0
                && megabits >= LINK_SHARE_MIN * f64::from(speed(name).unwrap_or(SPEED_DEFAULT))
        };
        let processor_time = now.processor.saturating_sub(last.processor);
        let is_core_busy = processor_time.as_secs_f64() >= CORE_SHARE_MIN * seconds;

        self.is_busy = now.bytes.iter().any(is_congested) || is_core_busy;
        self.last = Some(now);
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.is_busy
    }
}

/// Returns the speed of an interface in Mbit/s. A virtual one may report -1.
fn link_speed(name: &str) -> Option<u32> {
    let text = std::fs::read_to_string(format!("/sys/class/net/{name}/speed")).ok()?;
    text.trim().parse().ok().filter(|speed| *speed > 0)
}

/// Parses `/proc/net/dev`, without the loopback interface.
fn interface_bytes(table: &str) -> BTreeMap<String, [u64; 2]> {
    let row = |line: &str| {
        let (name, numbers) = line.trim_start().split_once(':')?;
        let column = |index| numbers.split_whitespace().nth(index)?.parse().ok();
        Some((name.to_owned(), [column(0)?, column(8)?]))
    };
    table
        .lines()
        .filter_map(row)
        .filter(|(name, _)| name != "lo")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(local: u64, sent: u64) -> String {
        format!(
            "Inter-|   Receive |  Transmit\n face |bytes packets|bytes\n    lo: {local} 1 0 0 0 \
             0 0 0 {local} 1 0 0 0 0 0 0\n  eth0: 500 1 0 0 0 0 0 0 {sent} 1 0 0 0 0 0 0\n"
        )
    }

    #[test]
    fn traffic_on_a_link_or_a_busy_core_counts_as_load() {
        let mut load = HostLoad::default();
        let began = Instant::now();
        let mut is_busy = |second, processor_ms, local, sent| {
            let at = began + Duration::from_secs(second);
            let processor = Duration::from_millis(processor_ms);
            load.record(
                Counters {
                    at,
                    processor,
                    bytes: interface_bytes(&table(local, sent)),
                },
                |_| (second < 4).then_some(100),
            );
            load.is_busy()
        };
        assert!(
            !is_busy(0, 5_000, 0, 90_000_000),
            "the first reading has no rate"
        );

        assert!(!is_busy(1, 5_100, 80_000_000, 91_000_000));
        assert!(is_busy(2, 5_200, 80_000_000, 99_000_000));
        assert!(is_busy(3, 6_100, 80_000_000, 99_000_000));
        assert!(
            !is_busy(4, 6_200, 80_000_000, 124_000_000),
            "200 Mbit/s are normal on a faster link"
        );
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        #[test]
        fn fuzz_interface_table(bytes in twinsite_fuzz::mutated(vec![table(1, 2).into_bytes()])) {
            proptest::prop_assert!(
                !interface_bytes(&String::from_utf8_lossy(&bytes)).contains_key("lo")
            );
        }
    }
}
