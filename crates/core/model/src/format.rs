//! Versions of the stored format.

/// The version of the encoding and meaning of commands that a cluster has agreed to use. A leader
/// raises it only when every member that has started can read it, so that a cluster of mixed
/// versions can be upgraded one node at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Format(pub u32);

impl Format {
    /// The initial format of a new cluster.
    pub const FIRST: Self = Self(1);
    /// Adds journaled calls to providers that route addresses.
    pub const PROVIDER_CALLS: Self = Self(2);
    /// Adds drills on the live cluster, and `[drills]` in the specification.
    pub const DRILLS: Self = Self(3);
    /// Adds the revision at which each room was placed.
    pub const PLACES: Self = Self(4);
    /// Adds routes with finer matching, direct responses or header changes, and
    /// `proxy.trusted_proxies`.
    pub const ROUTES: Self = Self(5);
    /// Adds TLS to clients and upstreams, finer load balancing, and the history of specifications.
    pub const EDGE: Self = Self(6);
    /// Adds providers that route addresses, media ports, and names for the addresses that sites
    /// announce.
    pub const TWO_SITES: Self = Self(7);
    /// Adds the managed Redis that meeting servers share, and the selection of its primary.
    pub const REDIS: Self = Self(8);
    /// Adds failover regardless of the breaker when the owner is gone, and changes to held
    /// addresses.
    pub const AVAILABILITY: Self = Self(9);
    /// Adds per-upstream probe settings, sticky routes and rooms by path. Any node may grant a
    /// Redis permit.
    pub const MEETINGS: Self = Self(10);
    /// Adds automatic HTTPS, dynamic upstreams, and routes that rewrite requests or serve files.
    pub const WEB: Self = Self(11);
    /// Binds a request id to its call, and adds the revisions of objects and response bodies of
    /// several lines.
    pub const API: Self = Self(12);
    /// Keeps the last moves of every address and the last specification of any size, and allows
    /// more than 100 nodes. Reports carry only changed votes.
    pub const SCALE: Self = Self(13);
    /// Adds corrections of the cluster's time, and a floating IP's prefix and gateway. Every member
    /// compares foundings.
    pub const FOUNDING: Self = Self(14);
    /// Adds passwords and error pages of routes, and Unix sockets, limits and the PROXY protocol of
    /// upstreams.
    pub const GATEWAY: Self = Self(15);
    /// Adds services without media, the names of removed nodes, and the time that the detection of
    /// a fault took.
    pub const RECORDS: Self = Self(16);
    /// Replaces the secrets that a removed or withdrawn node knew. A node that never started holds
    /// back no format. A switchover can close the connections. Adds the record of outages, trials,
    /// second entrances and TCP routes. Adds the profile `region`, and ends the wait for the leases
    /// of earlier specifications.
    pub const EXCLUSIONS: Self = Self(17);
    /// Adds the outages of single routes, and trials that need a confirmation. A trial outlasts
    /// later changes, and goes back to the last specification that was not on trial. A closed
    /// entrance can keep its connections, and the node of a fixed entrance can be removed. Adds the
    /// writers of TCP routes, `all_sites`, `client_ips`, the probe timings of one upstream, and
    /// upstreams at a witness site. The records of a TCP upstream follow its address.
    pub const ROUTE_OUTAGES: Self = Self(18);
    /// Adds the result of the last move of each address to each node, spare addresses, failover by
    /// DNS, `media_nodes`, the text that a probe expects, and connect timeouts above a minute.
    pub const MOVE_RESULTS: Self = Self(19);
    /// Adds applications that run at one site at a time, `media.server`, and the record of upstreams
    /// that have not been started yet.
    pub const ONE_SITE: Self = Self(20);
    /// The newest format that this program reads and writes.
    pub const NEWEST: Self = Self::ONE_SITE;
    /// The format of the previous release, beside which this program runs during an upgrade.
    pub const PREVIOUS: Self = Self(Self::NEWEST.0 - 1);

    /// Returns the newest format that a version of the program reads: 18 for `0.18.2`. Returns
    /// `None` for a version whose number does not tell.
    pub fn of_version(version: &str) -> Option<Self> {
        let (minor, _) = version.strip_prefix("0.")?.split_once('.')?;
        Some(Self(minor.parse().ok()?)).filter(|format| *format >= Self::FOUNDING)
    }
}
