//! Options of the conversion.

use std::collections::BTreeMap;
use std::net::IpAddr;
use twinsite_model::SiteName;
use twinsite_model::spec::UpstreamSpec;

/// Settings from the operator that a Caddyfile does not contain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdaptOptions {
    /// Explicit sites of upstreams, by `host:port`.
    pub upstream_sites: BTreeMap<String, SiteName>,
    /// The cluster's sites. An upstream whose host name starts with a site's name belongs to that
    /// site.
    pub known_sites: Vec<SiteName>,
    /// The sites of the cluster's hosts. An upstream at such an address belongs to that site.
    pub host_sites: BTreeMap<IpAddr, SiteName>,
    /// The cluster's upstreams. One that the Caddyfile names too keeps its name and its site.
    pub known_upstreams: Vec<UpstreamSpec>,
    /// Addresses that take the place of the Caddyfile's upstreams, except for those in
    /// `upstream_sites`. Without any, the upstreams stay.
    pub replacements: Vec<String>,
    pub service: Service,
    /// The site of all other upstreams.
    pub site: Option<SiteName>,
    /// Keeps `ip_hash` on Socket.IO routes, although members of one room may then reach different
    /// instances.
    pub keep_ip_hash: bool,
    /// Whether the cluster serves HTTPS from certificate files alone. Automatic HTTPS then stays
    /// off.
    pub has_certificates: bool,
}

/// What the cluster's specification says about the service behind the Caddyfile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Service {
    #[default]
    Unknown,
    /// edumeet 3, with the configuration that twinsite generates.
    Edumeet,
    /// A service without meetings.
    Web,
}

impl AdaptOptions {
    pub(crate) fn is_edumeet(&self) -> bool {
        self.service == Service::Edumeet
    }
}
