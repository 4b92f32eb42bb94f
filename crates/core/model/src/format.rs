//! Versions of the stored format.

/// The version of the encoding and meaning of commands that a cluster has agreed to use.
///
/// This program works in two formats, so that a cluster can be upgraded one node at a time. It only
/// replays the data of older ones: see `apply/old_rules.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Format(pub u32);

impl Format {
    /// The format of an empty log.
    pub const FIRST: Self = Self(1);
    /// The format of the previous release, beside which this program runs during an upgrade.
    pub const PREVIOUS: Self = Self(Self::NEWEST.0 - 1);
    /// The newest format that this program reads and writes.
    pub const NEWEST: Self = Self(20);

    /// Returns the newest format that a version of the program reads: 20 for `0.20.2`.
    pub fn of_version(version: &str) -> Option<Self> {
        let (minor, _) = version.strip_prefix("0.")?.split_once('.')?;
        Some(Self(minor.parse().ok()?))
    }
}
