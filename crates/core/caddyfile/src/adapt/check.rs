//! Final validation: the limits of the specification that were not checked while reading the
//! directives.

use super::AdaptedConfig;
use super::diagnostics::Diagnostics;
use super::proxy::health::Health;
use super::proxy::upstream::Pool;
use super::route::Route;
use super::site::Sites;
use crate::location::SourceLocation;
use twinsite_model::spec::validate::{self, Finding};

/// Source locations of the generated items.
pub(super) struct SourceMap<'a> {
    pub(super) routes: &'a [Route],
    pub(super) pool: &'a Pool,
    pub(super) sites: &'a Sites<'a>,
    pub(super) health: &'a Health,
}

/// Validates the result as a specification and records each finding as an error.
pub(super) fn check(adapted: &AdaptedConfig, places: &SourceMap<'_>, notes: &mut Diagnostics) {
    let Some(spec) = adapted.minimal_spec() else {
        return;
    };

    for finding in validate::check(&spec) {
        if let Some(place) = places.locate(&finding) {
            notes.error::<()>(
                place,
                format!("{}: {}", finding.key, finding.problem),
                finding.remedy,
            );
        }
    }
}

impl SourceMap<'_> {
    /// Returns the source location of a finding; `None` if the finding concerns a setting outside
    /// the Caddyfile.
    fn locate(&self, finding: &Finding) -> Option<&SourceLocation> {
        let first = || self.sites.list.first().map(|site| site.place);
        let (list, index) =
            finding
                .key
                .split_once('[')
                .map_or((finding.key.as_str(), None), |(list, rest)| {
                    let number = rest
                        .split_once(']')
                        .and_then(|(number, _)| number.parse::<usize>().ok());
                    (list, number.and_then(|number| number.checked_sub(1)))
                });

        match (list, index) {
            ("route", Some(index)) => self.routes.get(index).map(|route| &route.place),
            ("upstream", Some(index)) => self.pool.place(index),
            ("certificate", Some(index)) => self
                .sites
                .certificates
                .list
                .get(index)
                .map(|(_, place)| place),
            ("route" | "upstream" | "certificate", None) => first(),
            (key, _) if key.starts_with("health.") => self.health.place().or_else(first),
            (key, _) if key.starts_with("acme") => self.sites.certificates.orders.place(),
            (key, _) if key.starts_with("proxy.") => first(),
            _ => None,
        }
    }
}
