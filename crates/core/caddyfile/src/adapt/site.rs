//! Site blocks: their addresses and directives.

use super::diagnostics::{Diagnostics, shown};
use super::directive::{self, Item, Level};
use super::matcher::NamedMatchers;
use super::options::Options;
use super::proxy::Backends;
use super::tls::Certificates;
use super::values::address::{self, Address};
use crate::document::{Document, Site as Written};
use crate::location::SourceLocation;
use std::collections::BTreeMap;
use twinsite_model::spec::Scheme;

/// Hosts that have only an HTTPS site, and the source location of the first, by the port of that
/// site.
pub(super) type Redirects = BTreeMap<Option<u16>, (Vec<String>, SourceLocation)>;

/// All sites of a file.
#[derive(Debug)]
pub(super) struct Sites<'d> {
    pub(super) list: Vec<Site<'d>>,
    pub(super) redirected: Redirects,
    /// The ports other than 80 and 443, each with its scheme and its first site.
    pub(super) ports: BTreeMap<u16, (Scheme, &'d SourceLocation)>,
    pub(super) certificates: Certificates,
    /// Whether a proxy in front may report another scheme than that of a port.
    pub(super) is_behind_proxy: bool,
}

/// One site block.
#[derive(Debug)]
pub(super) struct Site<'d> {
    pub(super) place: &'d SourceLocation,
    /// The site's addresses, grouped by scheme, port and rank.
    pub(super) targets: Vec<HostGroup>,
    pub(super) items: Vec<Item<'d>>,
}

/// A group of site addresses with the same scheme, port and rank.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HostGroup {
    pub(super) scheme: Scheme,
    pub(super) port: Option<u16>,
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

/// A site address that was already seen, and its source location.
type KnownAddress<'d> = (Address, &'d SourceLocation);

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
            list.extend(read_site(
                site,
                &mut known,
                &mut certificates,
                options,
                backends,
                notes,
            ));
        }

        let redirected = if options.redirects {
            redirected(&known)
        } else {
            BTreeMap::new()
        };
        let is_behind_proxy = !options.trusted_proxies.is_empty();
        Self {
            list,
            redirected,
            ports: ports(&known, notes),
            certificates,
            is_behind_proxy,
        }
    }
}

fn read_site<'d>(
    site: &'d Written,
    known: &mut Vec<KnownAddress<'d>>,
    certificates: &mut Certificates,
    options: &Options,
    backends: &mut Backends,
    notes: &mut Diagnostics,
) -> Option<Site<'d>> {
    let place = &site.addresses.first()?.place;
    let mut targets: Vec<HostGroup> = Vec::new();
    let mut https_hosts = Vec::new();
    let has_tls = site
        .directives
        .iter()
        .any(|directive| directive.name.text == "tls");

    for word in &site.addresses {
        let Some(address) = address::read(word, has_tls, notes) else {
            continue;
        };
        if let Some((_, other)) = known.iter().find(|(other, _)| *other == address) {
            let what = format!(
                "`{}` is already a site at line {}",
                shown(&word.text),
                other.line
            );
            notes.error::<()>(&word.place, what, "put both into one site");
            continue;
        }

        known.push((address.clone(), &word.place));
        if address
            .host
            .as_ref()
            .is_some_and(|host| host.starts_with('*'))
        {
            let what = format!(
                "`{}`: the wildcard matches one label in Caddy, but any number of them in twinsite",
                word.text
            );
            notes.warn(
                &word.place,
                what,
                "list the hosts individually if that is not intended",
            );
        }

        if address.scheme == Scheme::Https {
            https_hosts.push((address.host.clone(), &word.place));
        }

        let rank = rank(address.host.as_deref());
        match targets.iter_mut().find(|target| {
            (target.scheme, target.port, target.rank) == (address.scheme, address.port, rank)
        }) {
            Some(target) => target.hosts.extend(address.host),
            None => {
                targets.push(HostGroup {
                    scheme: address.scheme,
                    port: address.port,
                    hosts: address.host.into_iter().collect(),
                    rank,
                });
            }
        }
    }

    certificates.add_site(&site.directives, &https_hosts, options, notes);
    for directive in site
        .directives
        .iter()
        .filter(|directive| directive.name.text == "log")
    {
        let remedy =
            "remove it; `access_log` in the node.toml of each node writes a line for each request";
        notes.warn(&directive.name.place, "`log` has no meaning here", remedy);
    }

    let items = directive::block(
        &site.directives,
        &NamedMatchers::new(),
        Level::Site,
        backends,
        notes,
    );
    Some(Site {
        place,
        targets,
        items,
    })
}

/// Returns the ports other than 80 and 443.
fn ports<'d>(
    known: &[KnownAddress<'d>],
    notes: &mut Diagnostics,
) -> BTreeMap<u16, (Scheme, &'d SourceLocation)> {
    let mut ports = BTreeMap::new();
    for (address, place) in known {
        let Some(port) = address.port else { continue };
        let (scheme, first) = *ports.entry(port).or_insert((address.scheme, *place));
        if scheme == address.scheme {
            let keys = if scheme == Scheme::Https {
                "`ports` and `tls_ports`"
            } else {
                "`ports`"
            };
            let remedy = format!(
                "add it to {keys} of the [[floating_ip]] (`--cluster` does), and to your firewall"
            );
            notes.warn(
                first,
                format!("the cluster must listen at port {port} for this site"),
                remedy,
            );
        } else {
            let what = format!(
                "port {port} serves both HTTP and HTTPS, here and at line {}",
                first.line
            );
            notes.error::<()>(place, what, "write the same scheme before both addresses");
        }
    }
    ports
}

/// Returns the hosts that are redirected from HTTP to HTTPS. A host with several ports goes to the
/// lowest, or to 443.
fn redirected(known: &[KnownAddress<'_>]) -> Redirects {
    let mut by_port = BTreeMap::new();
    for (address, place) in known {
        let Address {
            scheme: Scheme::Https,
            host: Some(host),
            port,
        } = address
        else {
            continue;
        };

        let has_priority = |other: &Address| match other.scheme {
            Scheme::Http => other.port.is_none(),
            Scheme::Https => other.port < *port,
        };
        if !known
            .iter()
            .any(|(other, _)| other.host == address.host && has_priority(other))
        {
            by_port
                .entry(*port)
                .or_insert_with(|| (Vec::new(), (*place).clone()))
                .0
                .push(host.clone());
        }
    }
    by_port
}
