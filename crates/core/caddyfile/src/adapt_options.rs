//! Options of the conversion.

use std::collections::BTreeMap;
use twinsite_model::SiteName;

/// Settings from the operator that a Caddyfile does not contain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdaptOptions {
    /// Explicit sites of upstreams, by `host:port`.
    pub upstream_sites: BTreeMap<String, SiteName>,
    /// The cluster's sites. An upstream whose host name starts with a site's name belongs to that
    /// site.
    pub known_sites: Vec<SiteName>,
    /// The site of all other upstreams.
    pub site: Option<SiteName>,
    /// Keeps `ip_hash` on Socket.IO routes, although members of one room may then reach different
    /// instances.
    pub keep_ip_hash: bool,
    /// Whether the cluster serves HTTPS from certificate files alone. Automatic HTTPS then stays
    /// off.
    pub has_certificates: bool,
}
