//! Versions of the stored format.

/// The version of the encoding and meaning of commands that a cluster has agreed to use. A leader raises it only
/// when every member can read it, so that a cluster of mixed versions can be upgraded one node at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Format(pub u32);

impl Format {
    /// What a new cluster begins with.
    pub const FIRST: Self = Self(1);
    /// Knows errands: journaled calls at a provider that routes an address.
    pub const ERRANDS: Self = Self(2);
    /// Knows drills on the live cluster, and `[drills]` in the specification.
    pub const DRILLS: Self = Self(3);
    /// Remembers with each room at which revision it got its place.
    pub const PLACES: Self = Self(4);
    /// Knows routes that look closer, answer by themselves or change headers, and `proxy.trusted_proxies`.
    pub const ROUTES: Self = Self(5);
    /// Knows TLS towards clients and upstreams, what balances them more finely, and remembers earlier specifications.
    pub const EDGE: Self = Self(6);
    /// Knows providers that route addresses, ports for media, and names of the addresses that sites announce.
    pub const TWO_SITES: Self = Self(7);
    /// Knows the Redis that meeting servers share, and decides which of its servers is primary.
    pub const REDIS: Self = Self(8);
    /// Moves an address regardless of the breaker when its owner is gone, and changes addresses that are held.
    pub const AVAILABILITY: Self = Self(9);
    /// Knows probe settings for each upstream, sticky routes and rooms by path. Any node may grant a Redis permit.
    pub const MEETINGS: Self = Self(10);
    /// The newest format that this program reads and writes.
    pub const NEWEST: Self = Self::MEETINGS;
}
