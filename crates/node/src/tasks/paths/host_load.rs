//! Whether clients may be using up this host's bandwidth or processor. Lost probes are then no evidence against its path.

use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Bytes a second, in one direction of one interface, from which a link may be congested: half of 100 Mbit/s.
const BYTES_PER_SECOND_MIN: f64 = 6_250_000.0;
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
        let processor = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let bytes = interface_bytes(&std::fs::read_to_string("/proc/self/net/dev").unwrap_or_default());
        self.record(Counters { at: now, processor, bytes });
    }

    fn record(&mut self, now: Counters) {
        self.is_busy = self.last.as_ref().is_some_and(|last| {
            let seconds = (now.at - last.at).as_secs_f64();
            let pairs =
                now.bytes.iter().filter_map(|(name, bytes)| Some(bytes.iter().zip(last.bytes.get(name)?)));
            let most = pairs.flatten().map(|(now, last)| now.saturating_sub(*last)).max().unwrap_or_default();
            most as f64 >= BYTES_PER_SECOND_MIN * seconds
                || now.processor.saturating_sub(last.processor).as_secs_f64() >= CORE_SHARE_MIN * seconds
        });
        self.last = Some(now);
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.is_busy
    }
}

/// Parses `/proc/net/dev`, without the loopback interface.
fn interface_bytes(table: &str) -> BTreeMap<String, [u64; 2]> {
    let row = |line: &str| {
        let (name, numbers) = line.trim_start().split_once(':')?;
        let column = |index| numbers.split_whitespace().nth(index)?.parse().ok();
        Some((name.to_owned(), [column(0)?, column(8)?]))
    };
    table.lines().filter_map(row).filter(|(name, _)| name != "lo").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(local: u64, sent: u64) -> String {
        format!(
            "Inter-|   Receive |  Transmit\n face |bytes packets|bytes\n    lo: {local} 1 0 0 0 0 0 0 {local} 1 0 0 0 0 0 0\n  \
             eth0: 500 1 0 0 0 0 0 0 {sent} 1 0 0 0 0 0 0\n"
        )
    }

    #[test]
    fn traffic_on_a_link_or_a_busy_core_counts_as_load() {
        let (mut load, began) = (HostLoad::default(), Instant::now());
        let mut is_busy = |second, processor_ms, local, sent| {
            let (at, processor) = (began + Duration::from_secs(second), Duration::from_millis(processor_ms));
            load.record(Counters { at, processor, bytes: interface_bytes(&table(local, sent)) });
            load.is_busy()
        };
        assert!(!is_busy(0, 5_000, 0, 90_000_000), "the first reading has no rate");
        assert!(!is_busy(1, 5_100, 80_000_000, 91_000_000));
        assert!(is_busy(2, 5_200, 80_000_000, 99_000_000));
        assert!(is_busy(3, 6_100, 80_000_000, 99_000_000));
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        #[test]
        fn fuzz_interface_table(bytes in twinsite_fuzz::mutated(vec![table(1, 2).into_bytes()])) {
            proptest::prop_assert!(!interface_bytes(&String::from_utf8_lossy(&bytes)).contains_key("lo"));
        }
    }
}
