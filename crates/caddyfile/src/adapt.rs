//! Translates a Caddyfile: sites become routes, backends become upstreams, and differences from Caddy become warnings.
//!
//! ```text
//!  Document ── options.rs (global options) ── address.rs (sites) ── directive.rs (directives, sorted by order.rs)
//!           ── walk.rs (each branch through a site's directives is a route) ── check.rs ──► Adapted
//! ```
//!
//! No setting is dropped silently. An unsupported setting is an error, and one run reports all errors. A
//! supported setting with surprising behaviour is a [`AdaptWarning`].

mod address;
mod check;
mod condition;
mod diagnostics;
mod directive;
mod duration;
mod headers;
mod health;
mod host;
mod line;
mod matcher;
mod merge;
mod names;
mod options;
mod order;
mod path;
mod probe;
mod proxy;
mod response;
mod route;
mod site;
mod template;
#[cfg(test)]
mod tests;
mod tls;
mod transport;
mod upstream;
mod walk;

pub use diagnostics::{AdaptError, AdaptWarning};

use crate::adapt_options::AdaptOptions;
use crate::document::Document;
use diagnostics::Diagnostics;
use site::Sites;
use twinsite_model::spec::{CertificateSpec, Cidr, HealthSpec, RouteSpec, UpstreamSpec};

/// The cluster settings that a Caddyfile translates to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdaptedConfig {
    /// The backends, without duplicates.
    pub upstreams: Vec<UpstreamSpec>,
    /// The routes of all sites, most specific first.
    pub routes: Vec<RouteSpec>,
    /// Health check settings, if the Caddyfile has any.
    pub health: Option<HealthSpec>,
    /// The certificate files that the Caddyfile names.
    pub certificates: Vec<CertificateSpec>,
    /// Proxies that are trusted to report the client address.
    pub trusted_proxies: Vec<Cidr>,
    /// Limit on idle connections per upstream, if the Caddyfile sets one.
    pub idle_per_upstream_max: Option<u32>,
    /// Warnings about surprising behaviour, in source order.
    pub traps: Vec<AdaptWarning>,
}

/// Translates a document, or returns all errors that prevent the translation.
pub fn adapt(document: &Document, adapt_options: &AdaptOptions) -> Result<AdaptedConfig, Vec<AdaptError>> {
    let mut notes = Diagnostics::default();
    let options = options::read(&document.options, &mut notes);
    let mut backends = proxy::Backends::default();
    let sites = Sites::read(document, &options, &mut backends, &mut notes);
    let mut health = backends.health.spec();
    let idle_per_upstream_max = backends.idle.map(|(idle, _)| idle);
    let upstreams = upstream::named(&backends.pool, adapt_options, &mut notes);
    let mut routes = walk::routes(&sites, &upstreams, adapt_options, &mut notes);
    route::keep_logins_with_rooms(&mut routes);
    let socket_io = route::socket_io_upstreams(&routes);
    if upstreams.iter().any(|upstream| upstream.probe.is_active()) {
        health.get_or_insert_default();
    }
    let with_probes = upstreams.into_iter().filter_map(|upstream| {
        let health = upstream.probe.overrides(socket_io.contains(&upstream.name), &mut notes);
        Some(UpstreamSpec { health, ..upstream.spec? })
    });
    let mut upstreams: Vec<_> = with_probes.collect();
    if let Some(health) = &mut health {
        probe::hoist(&mut upstreams, health);
    }
    let adapted = AdaptedConfig {
        upstreams,
        routes: routes.iter().map(|route| route.spec.clone()).collect(),
        health,
        certificates: sites.certificates.iter().map(|(certificate, _)| certificate.clone()).collect(),
        trusted_proxies: options.trusted_proxies,
        idle_per_upstream_max,
        traps: Vec::new(),
    };
    if notes.errors.is_empty() {
        let places = check::SourceMap {
            routes: &routes,
            pool: &backends.pool,
            sites: &sites,
            health: &backends.health,
        };
        check::check(&adapted, &places, &mut notes);
    }
    let (errors, traps) = notes.into_parts();
    if errors.is_empty() { Ok(AdaptedConfig { traps, ..adapted }) } else { Err(errors) }
}
