//! Chooses the address that a site's meeting instances should announce.

use std::net::IpAddr;
use twinsite_model::SessionToken;
use twinsite_model::spec::AnnounceMode;

/// Where a floating IP was observed to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservedLocation {
    /// A node of this site answers for it.
    Here,
    /// A node of another site answers for it.
    Elsewhere,
    /// No node answers, or only under an older token than the committed one.
    Nowhere {
        /// Whether the committed owner is at this site, so that it may answer at any moment.
        expected_here: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FloatingIpObservation {
    pub address: IpAddr,
    pub seen: ObservedLocation,
}

/// An address to announce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Announcement {
    pub address: IpAddr,
    /// The session token behind this decision, because the tokens of two addresses are not
    /// comparable. An announcement with an older one never replaces this one.
    pub token: SessionToken,
}

/// Returns the address to announce. `None` if the observations allow no decision, so the current
/// announcement stays.
///
/// With `mode = site` this is always the site's own address. With `mode = floating` it is the first
/// floating IP that this site was recently seen to answer for. If the site answers for none, it is
/// the site's own address.
pub fn decide(
    mode: AnnounceMode,
    site_address: Option<IpAddr>,
    observed: &[FloatingIpObservation],
) -> Option<IpAddr> {
    if mode == AnnounceMode::Site {
        return site_address;
    }

    for floating in observed {
        match floating.seen {
            ObservedLocation::Here => return Some(floating.address),
            // Announcing another address while this one is silent would change the announcement on
            // every short outage.
            ObservedLocation::Nowhere {
                expected_here: true,
            } => return None,
            ObservedLocation::Elsewhere | ObservedLocation::Nowhere { .. } => {}
        }
    }

    observed
        .iter()
        .any(|floating| floating.seen == ObservedLocation::Elsewhere)
        .then_some(site_address)
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    fn seen(last: u8, seen: ObservedLocation) -> FloatingIpObservation {
        FloatingIpObservation {
            address: address(last),
            seen,
        }
    }

    const SILENT: ObservedLocation = ObservedLocation::Nowhere {
        expected_here: false,
    };
    const SILENT_HERE: ObservedLocation = ObservedLocation::Nowhere {
        expected_here: true,
    };

    #[test]
    fn site_mode_always_announces_the_site_address() {
        let own = Some(address(1));
        for observed in [
            &[][..],
            &[seen(10, ObservedLocation::Here)],
            &[seen(10, ObservedLocation::Elsewhere)],
            &[seen(10, SILENT)],
        ] {
            assert_eq!(decide(AnnounceMode::Site, own, observed), own);
        }

        assert_eq!(
            decide(
                AnnounceMode::Site,
                None,
                &[seen(10, ObservedLocation::Here)]
            ),
            None
        );
    }

    #[test]
    fn floating_address_is_announced_only_while_observed_here() {
        let own = Some(address(1));
        let of = |observed: &[FloatingIpObservation]| decide(AnnounceMode::Floating, own, observed);
        assert_eq!(of(&[seen(10, ObservedLocation::Here)]), Some(address(10)));
        assert_eq!(of(&[seen(10, ObservedLocation::Elsewhere)]), own);
        assert_eq!(of(&[seen(10, SILENT)]), None, "silence allows no decision");
        assert_eq!(of(&[seen(10, SILENT_HERE)]), None);
        assert_eq!(of(&[]), None);
        assert_eq!(
            decide(
                AnnounceMode::Floating,
                None,
                &[seen(10, ObservedLocation::Elsewhere)]
            ),
            None
        );
    }

    #[test]
    fn first_local_address_wins_and_brief_silence_is_ignored() {
        let own = Some(address(1));
        let of = |one, other| {
            decide(
                AnnounceMode::Floating,
                own,
                &[seen(10, one), seen(11, other)],
            )
        };
        assert_eq!(
            of(ObservedLocation::Here, ObservedLocation::Here),
            Some(address(10))
        );
        assert_eq!(
            of(ObservedLocation::Elsewhere, ObservedLocation::Here),
            Some(address(11))
        );

        assert_eq!(
            of(ObservedLocation::Elsewhere, ObservedLocation::Elsewhere),
            own
        );
        assert_eq!(
            of(SILENT_HERE, ObservedLocation::Elsewhere),
            None,
            "it answers again any moment"
        );

        assert_eq!(of(SILENT_HERE, ObservedLocation::Here), None);
        assert_eq!(
            of(SILENT, ObservedLocation::Here),
            Some(address(11)),
            "no site waits for the address of another site"
        );
        assert_eq!(of(SILENT, ObservedLocation::Elsewhere), own);
        assert_eq!(of(SILENT, SILENT), None);
    }
}
