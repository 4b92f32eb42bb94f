//! Names and ids. Each has its own type, so that they cannot be confused.

use data_encoding::HEXLOWER_PERMISSIVE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Maximum length of any name in the cluster, in bytes.
pub const NAME_LENGTH_MAX: usize = 48;

/// Why a string is not a name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{given}` is not a name: use 1 to {NAME_LENGTH_MAX} of a-z, 0-9 and `-`, beginning with a \
     letter or digit"
)]
pub struct NameError {
    /// The input, truncated to a printable length.
    pub given: String,
}

fn check_name(given: &str) -> Result<(), NameError> {
    let bytes = given.as_bytes();
    let well_formed = !bytes.is_empty()
        && bytes.len() <= NAME_LENGTH_MAX
        && bytes[0] != b'-'
        && bytes
            .iter()
            .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-');
    if well_formed {
        Ok(())
    } else {
        Err(NameError {
            given: given.chars().take(NAME_LENGTH_MAX + 1).collect(),
        })
    }
}

macro_rules! name_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            /// Checks and wraps a name: 1 to 48 of `a-z`, `0-9` and `-`, beginning with a letter or
            /// digit.
            pub fn new(name: impl Into<String>) -> Result<Self, NameError> {
                let name = name.into();
                check_name(&name)?;
                Ok(Self(name))
            }

            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.0)
            }
        }

        impl FromStr for $name {
            type Err = NameError;
            fn from_str(s: &str) -> Result<Self, NameError> {
                Self::new(s)
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;
            fn try_from(s: String) -> Result<Self, NameError> {
                Self::new(s)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0
            }
        }
    };
}

name_type! {
    /// The cluster's name. It is part of every certificate and of every message between nodes.
    ClusterName
}
name_type! {
    /// A failure domain with a short name, such as `gra` or `sbg`.
    SiteName
}
name_type! {
    /// A node's human-readable name, such as `gra-1`. Programs use [`NodeId`].
    NodeName
}
name_type! {
    /// The name of one instance of the meeting server.
    UpstreamName
}
name_type! {
    /// The name of a floating IP.
    FloatingIpName
}
name_type! {
    /// The name of a route.
    RouteName
}
name_type! {
    /// The name of a certificate.
    CertificateName
}

name_type! {
    /// The name of a person or program that uses the API.
    PersonName
}

/// The longest name of a network interface, in bytes (`IFNAMSIZ` without its final zero).
pub const INTERFACE_NAME_LENGTH_MAX: usize = 15;

/// Why a string is not the name of a network interface.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{given}` is not the name of a network interface: 1 to {INTERFACE_NAME_LENGTH_MAX} \
     printable characters without `/`, `:` and spaces (`ip link` lists them)"
)]
pub struct InterfaceNameError {
    /// The input, truncated to a printable length.
    pub given: String,
}

/// An Ethernet MAC address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HardwareAddress(pub [u8; 6]);

impl fmt::Display for HardwareAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// The name of a network interface of a host, as the kernel allows it (`dev_valid_name` in
/// `net/core/dev.c`; narrower: printable ASCII only).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct InterfaceName(String);

impl InterfaceName {
    /// Checks and wraps a name.
    pub fn new(name: impl Into<String>) -> Result<Self, InterfaceNameError> {
        let name = name.into();
        let well_formed = !name.is_empty()
            && name.len() <= INTERFACE_NAME_LENGTH_MAX
            && name != "."
            && name != ".."
            && name
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && byte != b'/' && byte != b':');
        if well_formed {
            Ok(Self(name))
        } else {
            Err(InterfaceNameError {
                given: name.chars().take(INTERFACE_NAME_LENGTH_MAX + 1).collect(),
            })
        }
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for InterfaceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl TryFrom<String> for InterfaceName {
    type Error = InterfaceNameError;
    fn try_from(name: String) -> Result<Self, InterfaceNameError> {
        Self::new(name)
    }
}

impl FromStr for InterfaceName {
    type Err = InterfaceNameError;
    fn from_str(name: &str) -> Result<Self, InterfaceNameError> {
        Self::new(name)
    }
}

impl From<InterfaceName> for String {
    fn from(name: InterfaceName) -> String {
        name.0
    }
}

macro_rules! number_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default,
            Serialize, Deserialize, JsonSchema,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number_type! {
    /// A node's Raft id. It is never reused: a new disk needs a new id.
    NodeId
}
number_type! {
    /// The number that grows by one with every change of a floating IP's owner. Zero: never owned.
    Epoch
}
number_type! {
    /// The number that grows with every forced recovery. A cluster begins with generation 1.
    Generation
}
number_type! {
    /// The version of the replicated state: the log index of the last command that changed it.
    Revision
}
number_type! {
    /// A failover or switchover: the revision at which it began.
    OperationId
}
number_type! {
    /// Sequence number of a provider call, per floating IP. Zero: no call yet.
    ProviderCallId
}
number_type! {
    /// A drill on the live cluster: the revision at which it began.
    DrillId
}

/// Identifies one start of a process. The upper half counts the starts on one disk, so later
/// incarnations are larger. The lower half is random, so that a restored copy of a disk differs
/// from the original.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A fencing token: `(generation, epoch)`, compared in that order, everywhere.
///
/// A plain *token* identifies one ownership of a floating IP, so that others can reject an old
/// owner. [`SessionToken`] and [`PrimaryToken`] have the same form, and count other changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Token {
    /// Compared first: a forced recovery outranks every epoch before it.
    pub generation: Generation,
    /// Compared second.
    pub epoch: Epoch,
}

impl Token {
    /// A token from its two numbers.
    pub const fn new(generation: u64, epoch: u64) -> Self {
        Self {
            generation: Generation(generation),
            epoch: Epoch(epoch),
        }
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.generation, self.epoch)
    }
}

/// A *session token* counts the changes of owner of all floating IPs. The session store and the
/// announcements reject a node that has missed such a change.
pub type SessionToken = Token;

/// A *primary token* identifies one appointment of the primary Redis. A permit holds for only one.
pub type PrimaryToken = Token;

/// Why a string is not a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a token: write GENERATION.EPOCH, two whole numbers, as in `1.7`")]
pub struct TokenError(String);

impl FromStr for Token {
    type Err = TokenError;
    fn from_str(s: &str) -> Result<Self, TokenError> {
        let bad = || TokenError(s.chars().take(40).collect());
        let (generation, epoch) = s.split_once('.').ok_or_else(bad)?;
        Ok(Self::new(
            generation.parse().map_err(|_| bad())?,
            epoch.parse().map_err(|_| bad())?,
        ))
    }
}

/// The hash of a room name. Room names may be secret, so they never leave the process in clear
/// text. See `docs/explanation/how-it-works.md`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoomKey(pub [u8; 16]);

impl RoomKey {
    /// The key of a room, the same on every node of the cluster, different in every cluster.
    pub fn of(cluster: &ClusterName, room: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("twinsite room key v1");
        hasher.update(cluster.as_str().as_bytes());
        hasher.update(&[0]);
        hasher.update(room.as_bytes());
        let mut key = [0; 16];
        key.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Self(key)
    }
}

impl fmt::Display for RoomKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER_PERMISSIVE.encode_write(&self.0, f)
    }
}

impl fmt::Debug for RoomKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RoomKey({self})")
    }
}

/// Why a string is not a room key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a room key is 32 hexadecimal digits")]
pub struct RoomKeyError;

impl FromStr for RoomKey {
    type Err = RoomKeyError;
    fn from_str(s: &str) -> Result<Self, RoomKeyError> {
        let bytes = HEXLOWER_PERMISSIVE.decode(s.as_bytes());
        let key = bytes.ok().and_then(|bytes| bytes.try_into().ok());
        key.map(Self).ok_or(RoomKeyError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert!(SiteName::new("gra").is_ok());
        assert!(NodeName::new("gra-1").is_ok());
        for bad in ["", "-a", "Gra", "a b", "ä", &"x".repeat(49)] {
            assert!(SiteName::new(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_token_of_a_later_generation_outranks_every_epoch() {
        assert!(Token::new(2, 0) > Token::new(1, u64::MAX));
        assert!(Token::new(1, 8) > Token::new(1, 7));
        assert_eq!("3.9".parse(), Ok(Token::new(3, 9)));
        assert!("3".parse::<Token>().is_err());
        assert!("3.x".parse::<Token>().is_err());
    }

    #[test]
    fn a_room_key_hides_the_name_and_reads_back() {
        let demo = ClusterName::new("demo").unwrap();
        let other = ClusterName::new("other").unwrap();
        let key = RoomKey::of(&demo, "board meeting");
        assert_eq!(key, RoomKey::of(&demo, "board meeting"));
        assert_ne!(key, RoomKey::of(&other, "board meeting"));
        assert_eq!(key.to_string().parse(), Ok(key));
        assert!("zz".parse::<RoomKey>().is_err());
    }
}
