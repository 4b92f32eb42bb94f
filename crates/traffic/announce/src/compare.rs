//! Compares the stored announcement with the wanted one.

use crate::decide::Announcement;
use std::net::IpAddr;
use twinsite_model::{DisabledRule, SessionToken};

/// The announcement stored for an instance. A field that cannot be parsed is `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoredAnnouncement {
    pub address: Option<IpAddr>,
    /// The session token stored beside the address.
    pub token: Option<SessionToken>,
}

/// Fields to write, token first. After a crash between the writes, the next pass writes the
/// address, and the token already keeps older announcements out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnnouncementDiff {
    /// Whether the token must be written.
    pub token: bool,
    /// Whether the address must be written.
    pub address: bool,
}

/// The stored announcement has a newer session token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the file was written with token {written}, which is newer than {given}")]
pub struct StaleToken {
    /// The stored token.
    pub written: SessionToken,
    /// The rejected token.
    pub given: SessionToken,
}

/// Returns the fields of the stored announcement that differ from the wanted one.
pub fn compare(
    there: StoredAnnouncement,
    wanted: &Announcement,
) -> Result<AnnouncementDiff, StaleToken> {
    let newer_token = there.token.filter(|written| *written > wanted.token);
    let newer_token = DisabledRule::OlderAnnouncementReplaces.hook(newer_token, None);
    if let Some(written) = newer_token {
        return Err(StaleToken {
            written,
            given: wanted.token,
        });
    }

    Ok(AnnouncementDiff {
        token: there.token != Some(wanted.token),
        address: there.address != Some(wanted.address),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_only_differences_and_rejects_older_tokens() {
        let address = |last| IpAddr::from([192, 0, 2, last]);
        let wanted = Announcement {
            address: address(1),
            token: SessionToken::new(1, 5),
        };
        let of = |address, token| compare(StoredAnnouncement { address, token }, &wanted);
        let older = SessionToken::new(1, 4);
        let newer = SessionToken::new(2, 1);
        assert_eq!(
            of(None, None),
            Ok(AnnouncementDiff {
                token: true,
                address: true
            })
        );

        assert_eq!(
            of(Some(address(1)), Some(wanted.token)),
            Ok(AnnouncementDiff {
                token: false,
                address: false
            })
        );
        assert_eq!(
            of(Some(address(2)), Some(wanted.token)),
            Ok(AnnouncementDiff {
                token: false,
                address: true
            })
        );
        assert_eq!(
            of(Some(address(1)), Some(older)),
            Ok(AnnouncementDiff {
                token: true,
                address: false
            })
        );

        for there in [Some(address(1)), Some(address(2)), None] {
            assert_eq!(
                of(there, Some(newer)),
                Err(StaleToken {
                    written: newer,
                    given: wanted.token
                })
            );
        }
    }
}
