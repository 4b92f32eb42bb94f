//! Translates a Caddyfile: sites become routes, backends become upstreams, and differences from
//! Caddy become warnings.
//!
//! ```text
//!  Document ── options.rs (global options) ── address.rs (sites) ── directive.rs (directives, sorted by order.rs)
//!           ── walk.rs (each branch through a site's directives is a route) ── rooms.rs ── check.rs ──► Adapted
//! ```
//!
//! No setting is dropped silently. An unsupported setting is an error, and one run reports all
//! errors. A supported setting with surprising behaviour is a [`AdaptWarning`].

mod acme;
mod branch;
mod check;
mod condition;
mod diagnostics;
mod directive;
mod directives;
mod matcher;
mod merge;
mod names;
mod options;
mod order;
mod proxy;
mod route;
mod site;
#[cfg(test)]
mod tests;
mod tls;
mod unsupported;
mod values;
mod walk;

pub use diagnostics::{AdaptError, AdaptWarning};

use crate::adapt_options::AdaptOptions;
use crate::document::Document;
use diagnostics::Diagnostics;
use site::Sites;
use std::collections::BTreeMap;
use twinsite_model::spec::validate::ROUTES_MAX;
use twinsite_model::spec::{
    AcmeSpec, CertificateSpec, Cidr, HealthSpec, ProbeKind, RouteSpec, Scheme, UpstreamSpec,
};

/// Maximum number of site blocks. Equal sites can share a route, so it exceeds the limit on routes.
const SITES_MAX: usize = 4 * ROUTES_MAX;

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
    /// Automatic HTTPS, if Caddy orders a certificate.
    pub acme: Option<AcmeSpec>,
    /// The ports of sites, other than 80 and 443.
    pub ports: BTreeMap<u16, Scheme>,
    /// Proxies that are trusted to report the client address.
    pub trusted_proxies: Vec<Cidr>,
    /// Limit on idle connections per upstream, if the Caddyfile sets one.
    pub idle_per_upstream_max: Option<u32>,
    /// Limit on the size of a head, if the Caddyfile sets one.
    pub head_bytes_max: Option<u32>,
    /// The differences from Caddy that need a decision, in source order.
    pub traps: Vec<AdaptWarning>,
    /// The other differences, in source order.
    pub notes: Vec<AdaptWarning>,
}

/// Translates a document, or returns all errors that prevent the translation.
pub fn adapt(
    document: &Document,
    adapt_options: &AdaptOptions,
) -> Result<AdaptedConfig, Vec<AdaptError>> {
    let mut notes = Diagnostics::default();
    let options = options::read(&document.options, adapt_options, &mut notes);

    // The translation compares all sites with each other, so it must not begin with too many.
    let beyond_limit = document.sites.get(SITES_MAX);
    if let Some(address) = beyond_limit.and_then(|site| site.addresses.first()) {
        let what = format!("there are more than {SITES_MAX} sites");
        let remedy =
            format!("give similar sites one block; a cluster has at most {ROUTES_MAX} routes");
        notes.error::<()>(&address.place, what, remedy);
        return Err(notes.into_parts().0);
    }

    let mut backends = proxy::Backends {
        replacement: proxy::replacement::Replacement::new(adapt_options),
        ..proxy::Backends::default()
    };
    let sites = Sites::read(document, &options, &mut backends, &mut notes);
    backends.health.drop_slow_interval(&mut notes);
    let mut health = backends.health.spec();
    let idle_per_upstream_max = backends.idle.map(|(idle, _)| idle);
    let upstreams = proxy::upstream::named(&backends.pool, adapt_options, &mut notes);
    let mut routes = walk::routes(&sites, &upstreams, adapt_options, &mut notes);
    proxy::rooms::keep_polls_with_websockets(&mut routes, &mut notes);
    proxy::rooms::keep_together_on_whole_sites(&mut routes, adapt_options, &mut notes);
    proxy::rooms::keep_logins_with_rooms(&mut routes);

    let socket_io = proxy::rooms::socket_io_upstreams(&routes, adapt_options);
    if upstreams.iter().any(|upstream| upstream.probe.is_active()) {
        health.get_or_insert_default();
    }

    let with_probes = upstreams.into_iter().filter_map(|upstream| {
        let health = upstream
            .probe
            .overrides(socket_io.contains(&upstream.name), &mut notes);
        Some(UpstreamSpec {
            health,
            ..upstream.spec?
        })
    });
    let mut upstreams: Vec<_> = with_probes.collect();
    let is_meeting = |it: &UpstreamSpec| it.health.probe == Some(ProbeKind::SocketIo);
    let is_only_meeting = upstreams.iter().all(is_meeting);
    notes.settle(is_only_meeting);

    // edumeet has no private files, and its own `max-age=0` would undo the route's lifetime.
    if !is_only_meeting {
        routes
            .iter_mut()
            .for_each(route::Route::keep_upstreams_caching);
    }

    if let Some(health) = &mut health {
        proxy::probe::hoist(&mut upstreams, health);
    }

    let mut adapted = AdaptedConfig {
        upstreams,
        routes: routes.iter().map(|route| route.spec.clone()).collect(),
        health,
        certificates: sites
            .certificates
            .list
            .iter()
            .map(|(certificate, _)| certificate.clone())
            .collect(),
        acme: sites.certificates.orders.spec(&mut notes),
        ports: sites
            .ports
            .iter()
            .map(|(port, (scheme, _))| (*port, *scheme))
            .collect(),
        trusted_proxies: options.trusted_proxies,
        idle_per_upstream_max,
        head_bytes_max: options.head_bytes_max,
        traps: Vec::new(),
        notes: Vec::new(),
    };
    adapted.shorten_acme();

    if notes.errors.is_empty() {
        let places = check::SourceMap {
            routes: &routes,
            pool: &backends.pool,
            sites: &sites,
            health: &backends.health,
        };
        check::check(&adapted, &places, &mut notes);
    }

    let has_failed = !notes.errors.is_empty();
    for variable in &document.unset_variables {
        // An empty value may be intended, but it may also be the cause of the errors.
        if has_failed {
            notes.error::<()>(&variable.place, variable.problem(), variable.remedy());
        } else {
            notes.warn(&variable.place, variable.problem(), variable.remedy());
        }
    }

    let (errors, differences) = notes.into_parts();
    if !errors.is_empty() {
        return Err(errors);
    }

    let (traps, notes) = differences.into_iter().partition(|it| it.needs_decision);
    Ok(AdaptedConfig {
        traps,
        notes,
        ..adapted
    })
}
