//! The *application site*: with `policy.one_site`, the one site whose upstreams get HTTP clients.
//!
//! It is independent of the floating IPs. A move of an address leaves the application where it is,
//! because the application may keep its state in memory.

use crate::ids::SiteName;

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
