//! The guardian's state for one node process: its addresses, and when it must be killed.

use super::{HeldAddress, LeasedAddress};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::{BootTime, FloatingIpName, Token};

/// Time for which a live holder may be late in taking an address off its interface. The packet
/// filter blocks the address meanwhile.
///
/// That step waits for the kernel's lock over all interfaces, which the removal of containers can
/// hold for long. A kill would not help, because the guardian needs the same lock.
const INTERFACE_DELAY_MAX: Duration = Duration::from_secs(2);

/// The addresses that a process holds, and the time of its last heartbeat.
#[derive(Debug, Default)]
pub(super) struct WatchedProcess {
    held: BTreeMap<FloatingIpName, LeaseEntry>,
    alive_at: BootTime,
    /// End of the grace period in which the process may reconnect to a restarted guardian.
    grace_until: BootTime,
    /// Deadline for reconnecting. After it the process is killed in any case, because the record
    /// may lack some of its addresses.
    reconnect_by: Option<BootTime>,
    /// Addresses reported on the current connection, until the list is complete.
    reported: Option<BTreeSet<FloatingIpName>>,
}

#[derive(Debug)]
struct LeaseEntry {
    holding: HeldAddress,
    until: BootTime,
    slack: Duration,
}

impl LeaseEntry {
    /// Returns the time at which even a live holder is killed.
    fn overdue_at(&self) -> BootTime {
        match self.holding.interface {
            Some(_) => self.until + INTERFACE_DELAY_MAX,
            None => self.until + self.slack / 2,
        }
    }
}

impl WatchedProcess {
    /// Restores the state that an earlier guardian recorded, for a process that has not reconnected
    /// yet.
    pub(super) fn recorded(
        held: Vec<LeasedAddress>,
        now: BootTime,
        grace_period: Duration,
        timeout: Duration,
    ) -> Self {
        let reconnect_by = Some(now + timeout);
        let mut watched = Self {
            alive_at: now,
            grace_until: now + grace_period,
            reconnect_by,
            ..Self::default()
        };
        for (holding, until, slack) in held {
            watched.holding(holding, until, slack);
        }
        watched
    }

    /// Notes a new connection, on which the process first reports its addresses.
    pub(super) fn reconnected(&mut self) {
        self.reconnect_by = None;
        self.reported = Some(BTreeSet::new());
    }

    /// Notes that the list is complete. Addresses missing from it were released while no guardian
    /// was connected.
    pub(super) fn complete(&mut self) {
        if let Some(reported) = self.reported.take() {
            self.held.retain(|ip, _| reported.contains(ip));
        }
        self.grace_until = BootTime::default();
    }

    /// Records a heartbeat.
    pub(super) fn alive(&mut self, now: BootTime) {
        self.alive_at = now;
    }

    pub(super) fn is_silent_for(&self, time: Duration, now: BootTime) -> bool {
        now.since(self.alive_at) >= time
    }

    /// Whether there are addresses, and the kernel can block them all. Any other is free only when
    /// its sockets are closed.
    pub(super) fn can_be_blocked(&self) -> bool {
        !self.held.is_empty()
            && self
                .held
                .values()
                .all(|held| held.holding.interface.is_some())
    }

    /// Whether the process is known to hold exactly this address.
    pub(super) fn has(&self, holding: &HeldAddress) -> bool {
        self.held
            .get(&holding.ip)
            .is_some_and(|held| held.holding == *holding)
    }

    /// Records that an address is held until `until`. For the same token and connection, only a
    /// later deadline counts.
    pub(super) fn holding(&mut self, holding: HeldAddress, until: BootTime, slack: Duration) {
        if let Some(reported) = &mut self.reported {
            reported.insert(holding.ip.clone());
        }

        match self.held.get_mut(&holding.ip) {
            Some(held) if held.holding.token == holding.token => {
                held.holding.addresses = holding.addresses;
                // A reconnecting process may have released the address and taken it again, with an
                // earlier deadline.
                let is_reconnecting = self.reported.is_some();
                held.until = if is_reconnecting {
                    until
                } else {
                    held.until.max(until)
                };
                held.slack = slack;
            }
            Some(held) if held.holding.token > holding.token => {}
            _ => drop(self.held.insert(
                holding.ip.clone(),
                LeaseEntry {
                    holding,
                    until,
                    slack,
                },
            )),
        }
    }

    /// Records that an address was released.
    pub(super) fn released(&mut self, ip: &FloatingIpName, token: Token) {
        self.held
            .retain(|name, held| name != ip || held.holding.token > token);
    }

    /// Whether the process must be killed now: it is silent shortly before its lease expires, or
    /// still holds the address after that.
    pub(super) fn must_kill(&self, now: BootTime) -> bool {
        if self.reconnect_by.is_some_and(|deadline| now >= deadline) {
            return true;
        }
        if now < self.grace_until {
            return false;
        }

        self.held.values().any(|held| {
            let is_silent = now.since(self.alive_at) >= held.slack / 2;
            let is_expiring = now + held.slack >= held.until;
            let is_overdue = now >= held.overdue_at();
            (is_silent && is_expiring) || is_overdue
        })
    }

    /// Time until the next check; `None` if no check is pending.
    pub(super) fn next_check_in(&self, now: BootTime) -> Option<Duration> {
        let until_check = |held: &LeaseEntry| {
            let to_ending = held.until.since(now + held.slack);
            // Near the deadline, check the heartbeat frequently.
            if to_ending.is_zero() {
                held.slack / 8
            } else {
                to_ending.min(held.slack)
            }
        };
        let until_reconnect = self
            .reconnect_by
            .map(|by| by.since(now).max(Duration::from_millis(1)));
        self.held
            .values()
            .map(until_check)
            .chain(until_reconnect)
            .min()
    }

    /// Returns the held addresses with their deadlines.
    pub(super) fn held(&self) -> Vec<LeasedAddress> {
        self.held
            .values()
            .map(|held| (held.holding.clone(), held.until, held.slack))
            .collect()
    }

    /// Returns the addresses held at exit.
    pub(super) fn into_held(self) -> Vec<HeldAddress> {
        self.held.into_values().map(|held| held.holding).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> BootTime {
        BootTime(Duration::from_millis(millis))
    }

    fn holding(epoch: u64) -> HeldAddress {
        HeldAddress {
            ip: FloatingIpName::new("public").unwrap(),
            addresses: Vec::new(),
            interface: None,
            token: Token::new(1, epoch),
        }
    }

    const SLACK: Duration = Duration::from_millis(20);

    #[test]
    fn only_a_silent_holder_is_killed_before_lease_expiry() {
        let mut watched = WatchedProcess::default();
        watched.holding(holding(1), at(1_000), SLACK);
        watched.alive(at(900));
        assert!(
            !watched.must_kill(at(979)),
            "silent for long, but the lease runs"
        );
        assert!(watched.must_kill(at(980)));

        watched.alive(at(975));
        assert!(!watched.must_kill(at(980)));
        watched.alive(at(1_005));
        assert!(!watched.must_kill(at(1_009)));
        assert!(
            watched.must_kill(at(1_010)),
            "half a slack after the end, no holder is excused"
        );
    }

    #[test]
    fn a_live_holder_may_wait_for_the_lock_over_the_interfaces() {
        let on_interface = HeldAddress {
            interface: Some("eth0".parse().unwrap()),
            ..holding(1)
        };
        let mut watched = WatchedProcess::default();
        watched.holding(on_interface, at(1_000), SLACK);

        watched.alive(at(1_500));
        assert!(!watched.must_kill(at(1_509)));
        assert!(watched.must_kill(at(1_510)), "it has frozen meanwhile");

        watched.alive(at(2_995));
        assert!(!watched.must_kill(at(2_999)));
        assert!(watched.must_kill(at(3_000)), "its release hangs");
    }

    #[test]
    fn renewal_extends_the_deadline_and_release_ends_the_watch() {
        let mut watched = WatchedProcess::default();
        watched.holding(holding(2), at(1_000), SLACK);
        watched.holding(holding(2), at(1_500), SLACK);
        watched.holding(holding(2), at(900), SLACK);
        watched.holding(holding(1), at(100), SLACK);
        assert!(
            !watched.must_kill(at(1_400)),
            "neither an older end nor an older token counts"
        );

        watched.released(&holding(1).ip, Token::new(1, 1));
        assert!(
            watched.must_kill(at(1_600)),
            "the release of an older token does not let the newer go"
        );

        watched.released(&holding(2).ip, Token::new(1, 2));
        assert!(!watched.must_kill(at(1_600)));
        assert_eq!(watched.next_check_in(at(1_600)), None);
    }

    #[test]
    fn a_recorded_process_gets_a_grace_period_to_reconnect() {
        let held = vec![(holding(2), at(100), SLACK)];
        let recorded = |held| {
            WatchedProcess::recorded(
                held,
                at(1_000),
                Duration::from_millis(200),
                Duration::from_secs(1),
            )
        };
        let mut watched = recorded(held.clone());
        assert!(!watched.must_kill(at(1_199)));
        assert!(watched.must_kill(at(1_200)));
        watched.reconnected();
        watched.complete();
        assert!(
            !watched.must_kill(at(1_200)),
            "it released while no guardian listened"
        );

        let mut watched = recorded(held);
        watched.reconnected();
        watched.holding(holding(2), at(2_000), SLACK);
        watched.complete();
        assert!(!watched.must_kill(at(1_900)));
        assert!(watched.must_kill(at(2_010)));
        assert_eq!(watched.held(), [(holding(2), at(2_000), SLACK)]);

        let until_reconnect = recorded(Vec::new());
        assert!(!until_reconnect.must_kill(at(1_999)));
        assert!(
            until_reconnect.must_kill(at(2_000)),
            "it hangs, and its addresses may be unknown"
        );
        assert_eq!(
            until_reconnect.next_check_in(at(1_400)),
            Some(Duration::from_millis(600))
        );
    }

    #[test]
    fn the_deadline_of_a_reconnecting_process_replaces_a_later_one() {
        let mut watched = WatchedProcess::default();
        watched.holding(holding(2), at(3_000), SLACK);

        watched.reconnected();
        watched.holding(holding(2), at(1_500), SLACK);
        watched.complete();

        assert!(watched.must_kill(at(1_510)));
    }

    #[test]
    fn checks_are_frequent_near_the_deadline() {
        let mut watched = WatchedProcess::default();
        watched.holding(holding(1), at(1_000), SLACK);
        assert_eq!(watched.next_check_in(at(0)), Some(SLACK));
        assert_eq!(
            watched.next_check_in(at(975)),
            Some(Duration::from_millis(5))
        );
        assert!(watched.next_check_in(at(985)).unwrap() < Duration::from_millis(5));
    }
}
