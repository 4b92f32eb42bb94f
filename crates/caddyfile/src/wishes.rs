//! Options of the conversion.

use std::collections::BTreeMap;
use twinsite_model::SiteName;

/// What the Caddyfile does not know and whoever adapts it does.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wishes {
    /// The site of each upstream that is named here by its `host:port`.
    pub upstream_sites: BTreeMap<String, SiteName>,
    /// The sites that there are; an upstream whose host begins with the name of one is at that one.
    pub known_sites: Vec<SiteName>,
    /// The site of all other upstreams.
    pub site: Option<SiteName>,
    /// Leaves Socket.IO to the client's address where the Caddyfile does, although people in one room may then be on
    /// different instances.
    pub keep_ip_hash: bool,
}
