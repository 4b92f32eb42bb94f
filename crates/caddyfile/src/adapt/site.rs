//! Site blocks: their addresses and directives.

use super::address;
use super::diagnostics::{Diagnostics, shown};
use super::directive::{self, Item, Level};
use super::matcher::NamedMatchers;
use super::options::Options;
use super::proxy::Backends;
use super::tls::Certificates;
use crate::document::{Document, Site as Written};
use crate::location::SourceLocation;
use twinsite_model::spec::{CertificateSpec, Scheme};

/// All sites of a file.
#[derive(Debug)]
pub(super) struct Sites<'d> {
    pub(super) list: Vec<Site<'d>>,
    /// Hosts that have only an HTTPS site, and the source location of the first.
    pub(super) redirected: Option<(Vec<String>, SourceLocation)>,
    pub(super) certificates: Vec<(CertificateSpec, SourceLocation)>,
}

/// One site block.
#[derive(Debug)]
pub(super) struct Site<'d> {
    pub(super) place: &'d SourceLocation,
    /// The site's addresses, grouped by scheme and rank.
    pub(super) targets: Vec<HostGroup>,
    pub(super) items: Vec<Item<'d>>,
}

/// A group of site addresses with the same scheme and rank.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HostGroup {
    pub(super) scheme: Scheme,
    /// Empty for a site that matches any host.
    pub(super) hosts: Vec<String>,
    /// Lower ranks match first: exact hosts, then wildcards with the longest first, then any host.
    pub(super) rank: usize,
}

/// Rank of a site that matches any host.
const RANK_OF_ANY: usize = usize::MAX;

impl HostGroup {
    /// Whether the site matches any host.
    pub(super) fn is_any(&self) -> bool {
        self.rank == RANK_OF_ANY
    }
}

fn rank(host: Option<&str>) -> usize {
    match host {
        None => RANK_OF_ANY,
        Some(host) if host.starts_with('*') => RANK_OF_ANY / 2 - host.split('.').count(),
        Some(_) => 0,
    }
}

/// The scheme, host and source location of a site address that was already seen.
type KnownAddress<'d> = (Scheme, Option<String>, &'d SourceLocation);

impl<'d> Sites<'d> {
    /// Parses all sites of a document.
    pub(super) fn read(
        document: &'d Document,
        options: &Options,
        backends: &mut Backends,
        notes: &mut Diagnostics,
    ) -> Self {
        let mut known: Vec<KnownAddress<'d>> = Vec::new();
        let mut certificates = Certificates::default();
        let mut list = Vec::new();
        for site in &document.sites {
            list.extend(read_site(site, &mut known, &mut certificates, backends, notes));
        }
        let redirected = if options.redirects { redirected(&known) } else { None };
        Self { list, redirected, certificates: certificates.list }
    }
}

fn read_site<'d>(
    site: &'d Written,
    known: &mut Vec<KnownAddress<'d>>,
    certificates: &mut Certificates,
    backends: &mut Backends,
    notes: &mut Diagnostics,
) -> Option<Site<'d>> {
    let place = &site.addresses.first()?.place;
    let mut targets: Vec<HostGroup> = Vec::new();
    let mut first_host = None;
    for word in &site.addresses {
        let Some(address) = address::read(word, notes) else { continue };
        let is_same =
            |(scheme, host, _): &&KnownAddress<'d>| *scheme == address.scheme && *host == address.host;
        if let Some((_, _, other)) = known.iter().find(is_same) {
            let what = format!("`{}` is already a site at line {}", shown(&word.text), other.line);
            notes.error::<()>(&word.place, what, "put both into one site");
            continue;
        }
        known.push((address.scheme, address.host.clone(), &word.place));
        if address.host.as_ref().is_some_and(|host| host.starts_with('*')) {
            let what = format!(
                "`{}`: the wildcard matches one label in Caddy, but any number of them in twinsite",
                word.text
            );
            notes.warn(&word.place, what, "list the hosts individually if that is not intended");
        }
        first_host = first_host.or_else(|| address.host.clone());
        let rank = rank(address.host.as_deref());
        match targets.iter_mut().find(|target| target.scheme == address.scheme && target.rank == rank) {
            Some(target) => target.hosts.extend(address.host),
            None => {
                targets.push(HostGroup {
                    scheme: address.scheme,
                    hosts: address.host.into_iter().collect(),
                    rank,
                });
            }
        }
    }
    let mut has_files = false;
    for directive in &site.directives {
        let place = &directive.name.place;
        match directive.name.text.as_str() {
            "tls" => {
                has_files |= certificates.read(directive, first_host.as_deref().unwrap_or_default(), notes);
            }
            "log" => notes.warn(
                place,
                "`log` has no meaning here",
                "remove it; `access_log` in the node.toml of each node writes a line for each request",
            ),
            _ => {}
        }
    }
    if !has_files && targets.iter().any(|target| target.scheme == Scheme::Https) {
        let what = "this HTTPS site names no certificate, and twinsite does not obtain one automatically yet (no ACME)";
        let remedy = "write `tls /CERTIFICATE.pem /KEY.pem` here, or a [[certificate]] in cluster.toml, and `tls_ports` at the \
                      [[floating_ip]]";
        notes.warn(place, what, remedy);
    }
    let items = directive::block(&site.directives, &NamedMatchers::new(), Level::Site, backends, notes);
    Some(Site { place, targets, items })
}

/// Returns the hosts that are redirected from HTTP to HTTPS.
fn redirected(known: &[KnownAddress<'_>]) -> Option<(Vec<String>, SourceLocation)> {
    let is_in_clear = |host: &String| {
        known.iter().any(|(scheme, other, _)| *scheme == Scheme::Http && other.as_ref() == Some(host))
    };
    let mut hosts = Vec::new();
    let mut first = None;
    for (scheme, host, place) in known {
        if let (Scheme::Https, Some(host)) = (scheme, host)
            && !is_in_clear(host)
        {
            first = first.or(Some(*place));
            hosts.push(host.clone());
        }
    }
    first.map(|place| (hosts, place.clone()))
}
