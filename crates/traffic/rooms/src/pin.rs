//! Pins, and the gossip messages that carry them.

use crate::runtime::RuntimeInstant;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use twinsite_model::{NodeId, RoomKey, SessionToken, UpstreamName};

/// Maximum number of pins in one gossip message or one store write.
pub const PIN_BATCH_MAX: usize = 512;

/// Maximum number of rooms in one node's connection counts. The busiest are kept.
pub(crate) const CONNECTION_ROOMS_MAX: usize = 4_096;

/// Version of a placement decided without the store. Every placement by a store has a higher
/// version, so it outranks the guess of a partitioned node.
pub(crate) const VERSION_PROVISIONAL: u64 = 1;

/// The recorded placement of a room.
///
/// Pins of one room are ordered by `version`, then by `token`, then by upstream (the smaller name
/// wins). Nodes that exchange pins therefore converge in any delivery order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoomPin {
    pub upstream: UpstreamName,
    /// Increases whenever the room moves. Redis uses its clock in milliseconds, and at least the
    /// previous version plus one. The embedded store uses the state's revision. 1 means decided
    /// without a store.
    pub version: u64,
    /// The session token under which it was written.
    pub token: SessionToken,
}

impl RoomPin {
    /// Whether this pin supersedes `other`, a pin of the same room.
    pub fn outranks(&self, other: &Self) -> bool {
        let ours = (self.version, self.token);
        let theirs = (other.version, other.token);
        ours > theirs || (ours == theirs && self.upstream < other.upstream)
    }
}

/// The format of a pin in Redis: `VERSION TOKEN UPSTREAM`.
impl fmt::Display for RoomPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {}",
            self.version,
            sortable(self.token),
            self.upstream
        )
    }
}

impl FromStr for RoomPin {
    type Err = ();
    fn from_str(s: &str) -> Result<Self, ()> {
        let mut parts = s.splitn(3, ' ');
        let mut next = || parts.next().ok_or(());
        let version = next()?.parse().map_err(|_| ())?;
        let token = next()?.parse().map_err(|_| ())?;
        let upstream = UpstreamName::new(next()?).map_err(|_| ())?;
        Ok(Self {
            upstream,
            version,
            token,
        })
    }
}

/// Formats a token so that text order equals token order. Scripts compare the text, because a Lua
/// number would lose digits.
pub(crate) fn sortable(token: SessionToken) -> String {
    format!("{:020}.{:020}", token.generation.0, token.epoch.0)
}

/// A room with its pin, as sent between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinUpdate {
    pub room: RoomKey,
    pub pin: RoomPin,
}

/// A node's connection counts. They are sent in full and often, and expire if the node goes silent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeConnections {
    /// Open tunnels of each room, at most `CONNECTION_ROOMS_MAX` rooms.
    pub rooms: BTreeMap<RoomKey, u32>,
    /// Open connections to each upstream.
    pub upstreams: BTreeMap<UpstreamName, u32>,
}

/// A gossip message: pins that are new or still in use, and the sender's connection counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gossip {
    /// The sender.
    pub from: NodeId,
    /// At most [`PIN_BATCH_MAX`].
    pub pins: Vec<PinUpdate>,
    /// The sender's connection counts; `None` if the message only carries pins.
    pub connections: Option<NodeConnections>,
}

/// A pin change that the proxy must handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PinEvent {
    /// The room is now on this upstream. Its tunnels to other upstreams must be closed, so that
    /// their clients reconnect to this one.
    Changed {
        room: RoomKey,
        /// The room's upstream.
        upstream: UpstreamName,
    },
    /// This node dropped the room, because its TTL expired or it was evicted.
    Removed { room: RoomKey },
    /// The subscriber lagged and lost events. It must restart from [`crate::Sessions::snapshot`].
    Resync,
}

/// A peer's connection counts, with their expiry.
#[derive(Debug, Clone)]
pub(crate) struct PeerConnectionCounts {
    pub counts: NodeConnections,
    pub expires: RuntimeInstant,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pin(upstream: &str, version: u64, epoch: u64) -> RoomPin {
        RoomPin {
            upstream: UpstreamName::new(upstream).unwrap(),
            version,
            token: SessionToken::new(1, epoch),
        }
    }

    #[test]
    fn of_two_different_pins_exactly_one_outranks_the_other() {
        let all = [
            pin("a", 1, 1),
            pin("b", 1, 1),
            pin("a", 2, 1),
            pin("a", 1, 2),
            pin("c", 7, 0),
        ];
        for (i, x) in all.iter().enumerate() {
            assert!(!x.outranks(x));
            for y in &all[i + 1..] {
                assert_ne!(x.outranks(y), y.outranks(x), "{x} against {y}");
            }
        }
    }

    #[test]
    fn pins_round_trip_and_malformed_text_is_rejected() {
        let one = pin("gra-meet-1", 1_790_000_000_000, 12);
        assert_eq!(one.to_string().parse(), Ok(one));
        for bad in ["", "1", "1 1.1", "x 1.1 a", "1 1.1 A b", "1 11 a"] {
            assert!(bad.parse::<RoomPin>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn text_of_tokens_sorts_as_tokens_do() {
        let tokens = [
            SessionToken::new(1, 9),
            SessionToken::new(1, 10),
            SessionToken::new(1, u64::MAX),
            SessionToken::new(2, 0),
            SessionToken::new(10, 0),
        ];
        for pair in tokens.windows(2) {
            assert!(sortable(pair[0]) < sortable(pair[1]));
        }
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Redis may contain arbitrary data. Parsing either fails or gives a pin that round-trips.
        #[test]
        fn fuzz_pin(bytes in twinsite_fuzz::mutated(vec![b"7 1.9 gra-meet-1".to_vec(), format!("3 {} a", sortable(SessionToken::new(2, 5))).into()])) {
            if let Ok(pin) = String::from_utf8_lossy(&bytes).parse::<RoomPin>() {
                proptest::prop_assert_eq!(pin.to_string().parse(), Ok(pin));
            }
        }
    }
}
