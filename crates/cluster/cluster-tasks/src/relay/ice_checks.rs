//! The newest connectivity check of each forwarded call. The next owner repeats them, so that the
//! calls continue immediately.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use twinsite_floating_ip::{Flow, IceCheck};
use twinsite_model::BootTime;

/// A call sends a check at least every 6 s (RFC 7675).
const LIFETIME: Duration = Duration::from_secs(10);
/// Maximum number of flows to one address. A participant has two.
const FLOWS_MAX: usize = 20_000;

/// Checks in the order of their arrival. An instance sends its media to the source of the last one
/// that nominates.
#[derive(Default)]
pub(super) struct IceChecks {
    by_number: BTreeMap<u64, (BootTime, IceCheck)>,
    numbers: BTreeMap<IpAddr, BTreeMap<Flow, u64>>,
    next_number: u64,
}

impl IceChecks {
    /// Replaces the check of a flow. At the limit a new flow is ignored, so that a flood displaces
    /// no running call.
    pub(super) fn insert(&mut self, check: IceCheck, now: BootTime) {
        self.expire(now);
        let numbers = self.numbers.entry(check.flow.address).or_default();
        if numbers.len() >= FLOWS_MAX && !numbers.contains_key(&check.flow) {
            return;
        }
        if let Some(former) = numbers.insert(check.flow, self.next_number) {
            self.by_number.remove(&former);
        }
        self.by_number.insert(self.next_number, (now, check));
        self.next_number += 1;
    }

    pub(super) fn expire(&mut self, now: BootTime) {
        while let Some(oldest) = self
            .by_number
            .first_entry()
            .filter(|it| now.since(it.get().0) > LIFETIME)
        {
            let flow = oldest.remove().1.flow;
            self.numbers.entry(flow.address).or_default().remove(&flow);
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.numbers
            .iter()
            .filter(|(_, flows)| !flows.is_empty())
            .map(|(address, _)| *address)
    }

    /// Returns the checks to an address from `cursor` on, and advances it.
    pub(super) fn since(&self, address: IpAddr, cursor: &mut u64) -> Vec<IceCheck> {
        let newer = self
            .by_number
            .range(std::mem::replace(cursor, self.next_number)..);
        newer
            .map(|(_, (_, check))| check)
            .filter(|check| check.flow.address == address)
            .cloned()
            .collect()
    }

    /// Returns the checks that have arrived since this time.
    pub(super) fn newer_than(&self, time: BootTime) -> impl Iterator<Item = &IceCheck> {
        self.by_number
            .values()
            .filter(move |(at, _)| *at >= time)
            .map(|(_, check)| check)
    }

    /// Removes the checks to an address.
    pub(super) fn take(&mut self, address: IpAddr) -> Vec<IceCheck> {
        let mut numbers: Vec<_> = self
            .numbers
            .remove(&address)
            .unwrap_or_default()
            .into_values()
            .collect();
        numbers.sort_unstable();
        numbers
            .iter()
            .filter_map(|number| Some(self.by_number.remove(number)?.1))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(port: u16, request: u8) -> IceCheck {
        let flow = Flow::new(
            ([198, 51, 100, 9], port).into(),
            ([192, 0, 2, 1], 40_000).into(),
        );
        IceCheck {
            flow,
            request: vec![request],
        }
    }

    #[test]
    fn a_flood_displaces_no_call_and_the_newest_check_comes_last() {
        let mut checks = IceChecks::default();
        let address = check(0, 0).flow.address;
        let mut cursor = 0;
        (0..30_000).for_each(|port| checks.insert(check(port, 0), BootTime::default()));
        assert_eq!(checks.since(address, &mut cursor).len(), FLOWS_MAX);

        for port in [2, 1, 29_999] {
            checks.insert(check(port, 1), BootTime(LIFETIME));
        }
        assert_eq!(
            checks.since(address, &mut cursor),
            [check(2, 1), check(1, 1)]
        );

        checks.expire(BootTime(2 * LIFETIME));
        assert_eq!(checks.take(address), [check(2, 1), check(1, 1)]);
        assert_eq!(checks.addresses().count(), 0);
    }
}
