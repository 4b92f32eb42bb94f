//! The *application site*: with `policy.one_site`, the one site whose upstreams get HTTP clients.
//!
//! It is independent of the floating IPs. A move of an address leaves the application where it is,
//! because the application may keep its state in memory.

use crate::ids::SiteName;
use crate::time::WallTime;

/// Number of the application's moves that the state retains.
pub const APPLICATION_MOVES_MAX: usize = 32;

/// A change of the application site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplicationMove {
    pub at: WallTime,
    pub to: SiteName,
    /// The reason, in one line.
    pub why: String,
}

/// Returns the site that serves a route, given the sites of the route's upstreams in their order.
///
/// A route without an upstream at the application site uses the site of its first upstream. So no
/// route ever uses two sites.
pub fn site_of_route<'a>(
    application_site: &'a SiteName,
    mut upstream_sites: impl Iterator<Item = &'a SiteName> + Clone,
) -> &'a SiteName {
    let first = upstream_sites.clone().next();
    if upstream_sites.any(|site| site == application_site) {
        return application_site;
    }
    first.unwrap_or(application_site)
}
