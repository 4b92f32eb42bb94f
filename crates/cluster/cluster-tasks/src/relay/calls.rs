//! Finds the participants whose forwarded media does not follow a move. They must reconnect, or
//! would stay silent.
//!
//! Media follows only if a repeated check nominates the new path. Firefox's checks do not, and the
//! instance keeps answering them, so the browser never notices. A check and a tunnel share no name
//! but the client's address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use twinsite_floating_ip::IceCheck;

/// Time from the opening of a tunnel until its call has certainly sent a check that this host has
/// seen.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(10);

/// The addresses from which one instance gets forwarded media.
#[derive(Debug, Default)]
pub struct CallClients {
    following: BTreeSet<IpAddr>,
    stranded: BTreeSet<IpAddr>,
}

/// A tunnel of a room. That of a former process has no known client.
#[derive(Debug, Clone, Copy)]
pub struct CallTunnel {
    pub client: Option<IpAddr>,
    pub age: Duration,
}

impl CallClients {
    /// A transport may check several paths. It follows if the check of one of them nominates.
    pub fn of<'a>(checks: impl Iterator<Item = &'a IceCheck>) -> Self {
        let mut transports = BTreeMap::<_, Vec<_>>::new();
        for check in checks {
            transports
                .entry((check.flow.tuple.port, check.username()))
                .or_default()
                .push(check);
        }

        let mut this = Self::default();
        for checks in transports.into_values() {
            let clients = if checks.iter().any(|check| check.nominates()) {
                &mut this.following
            } else {
                &mut this.stranded
            };
            clients.extend(checks.iter().map(|check| check.flow.tuple.client));
        }

        this
    }

    /// Returns for each tunnel to the instance whether it must close. In doubt it does.
    pub fn must_reconnect(&self, tunnels: &[CallTunnel]) -> Vec<bool> {
        // Media may come through a TURN server, or from the client's address in the other family.
        let known: BTreeSet<_> = tunnels.iter().filter_map(|tunnel| tunnel.client).collect();
        let has_stranger = !self.stranded.is_subset(&known);

        // Following calls from other addresses explain the tunnels without a check, if there are
        // enough of them.
        let are_explained =
            self.following.difference(&known).count() >= known.difference(&self.following).count();
        let may_be_unseen = |tunnel: &CallTunnel| tunnel.age < FIRST_CHECK_DELAY && !are_explained;
        let must_close = |tunnel: &CallTunnel| match tunnel.client {
            None => !self.stranded.is_empty(),
            Some(client) if self.stranded.contains(&client) => true,
            Some(client) => {
                !self.following.contains(&client) && (has_stranger || may_be_unseen(tunnel))
            }
        };
        tunnels.iter().map(must_close).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_floating_ip::Flow;

    fn address(host: u8) -> IpAddr {
        [198, 51, 100, host].into()
    }

    fn check(host: u8, transport: u8, nominates: bool) -> IceCheck {
        let mut request = [&[0; 20][..], &[0, 6, 0, 4], &[transport; 4]].concat();
        if nominates {
            request.extend([0, 0x25, 0, 0]);
        }
        IceCheck {
            flow: Flow::new(
                (address(host), 5_000).into(),
                ([192, 0, 2, 1], 40_000).into(),
            ),
            request,
        }
    }

    /// Returns the verdicts on tunnels from three addresses, on a new one from a fourth, and on a
    /// former process's.
    fn verdicts(checks: &[IceCheck]) -> Vec<bool> {
        let tunnel = |(host, seconds): (Option<u8>, u64)| CallTunnel {
            client: host.map(address),
            age: Duration::from_secs(seconds),
        };
        let tunnels = [
            (Some(1), 60),
            (Some(2), 60),
            (Some(3), 60),
            (Some(4), 5),
            (None, 0),
        ]
        .map(tunnel);
        CallClients::of(checks.iter()).must_reconnect(&tunnels)
    }

    #[test]
    fn only_participants_whose_media_may_not_follow_reconnect() {
        let chromium = check(1, 1, true);
        let spare_path = check(9, 1, false);
        assert_eq!(
            verdicts(&[chromium.clone(), spare_path]),
            [false, false, false, true, false]
        );
        assert_eq!(
            verdicts(&[check(4, 4, true)]),
            [false; 5],
            "a new call whose check is known"
        );

        let elsewhere = [1, 2, 3, 9].map(|host| check(host, host, true));
        assert_eq!(
            verdicts(&elsewhere),
            [false; 5],
            "a new call from its client's other address"
        );
        assert_eq!(
            verdicts(&[chromium.clone(), check(2, 2, false)]),
            [false, true, false, true, true]
        );

        assert_eq!(
            verdicts(&[chromium.clone(), check(1, 2, false)]),
            [true, false, false, true, true],
            "one address"
        );
        assert_eq!(
            verdicts(&[chromium, check(9, 2, false)]),
            [false, true, true, true, true],
            "through TURN"
        );
    }
}
