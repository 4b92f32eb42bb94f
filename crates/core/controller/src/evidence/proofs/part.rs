//! The list of the parts of a client's path.

use super::{Candidate, Finding, Proof, likeness, media};
use crate::evidence::grade::{Evidence, Flaw, Impact};
use crate::evidence::routes::{self, LISTED_ROUTES_MAX};
use crate::report::PathFault;
use std::collections::BTreeSet;
use std::fmt;
use strum::IntoStaticStr;
use twinsite_model::RouteId;
use twinsite_model::spec::ProviderKind;

/// Something that must work for a client to be served, in the order in which a client meets it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Part {
    /// The host has the interface, free ports and a certificate.
    Host,
    /// The address can be brought to a standby.
    Move,
    /// The host is in the address's own network.
    Link,
    /// The host's replies reach a client beyond the router.
    WayBack,
    Port(u16),
    /// The certificate for this host name.
    Name(String),
    Route(RouteId),
    /// The static files below this directory.
    Files(String),
    /// The upstreams at the candidate's own site.
    Upstreams,
    Redis,
    /// The secret that signs the cookies of the site's instances.
    Cookies,
    /// The media ports at the site's announced address.
    Media,
}

impl Part {
    /// Returns the name of the kind in the API.
    pub fn kind(&self) -> &'static str {
        self.into()
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => f.write_str("the host"),
            Self::Move => f.write_str("the move of the address"),
            Self::Link => f.write_str("the link in the address's network"),
            Self::WayBack => f.write_str("the way back to clients"),
            Self::Port(port) => write!(f, "port {port}"),
            Self::Name(name) => write!(f, "the certificate for {name}"),
            Self::Route(route) => route.fmt(f),
            Self::Files(root) => write!(f, "the files in {root}"),
            Self::Upstreams => f.write_str("the site's upstreams"),
            Self::Redis => f.write_str("Redis"),
            Self::Cookies => f.write_str("the cookie secret"),
            Self::Media => f.write_str("the media ports"),
        }
    }
}

/// Returns the parts that the specification gives a candidate.
pub(super) fn list(candidate: &Candidate<'_>) -> BTreeSet<Part> {
    let Candidate { view, ip, .. } = candidate;
    let is_owner = candidate.is_owner();
    let mut parts = BTreeSet::from([Part::Host]);

    // A loopback address has no way through a network.
    let has_network = ip.provider != ProviderKind::Loopback;
    if has_network {
        parts.insert(Part::WayBack);
        parts.extend((!ip.reach().is_routed()).then_some(Part::Link));
        parts.extend((!is_owner && !ip.is_fixed()).then_some(Part::Move));
    }
    if has_network || is_owner {
        parts.extend(ip.ports.iter().copied().map(Part::Port));
    }

    parts.extend(likeness::names(candidate).into_iter().map(Part::Name));
    parts.extend(listed_routes(candidate).map(Part::Route));

    // A second entrance only forwards to the service of the first.
    if ip.joins.is_some() {
        return parts;
    }

    let spec = view.spec;
    let roots = spec.routes.iter().filter_map(|it| it.files.as_ref());
    parts.extend(roots.map(|files| Part::Files(files.root.display().to_string())));

    let site = view.site_of(candidate.node());
    let has_upstreams = site.is_some_and(|site| view.health(site).upstreams > 0);
    parts.extend(has_upstreams.then_some(Part::Upstreams));

    let redis = &spec.redis;
    let has_redis = !redis.servers.is_empty() || redis.url.is_some() || redis.sentinel.is_some();
    parts.extend(has_redis.then_some(Part::Redis));

    if has_network && has_upstreams {
        parts.extend(spec.media.server.map(|_| Part::Cookies));
        parts.extend(media::is_part(candidate).then_some(Part::Media));
    }
    parts
}

/// Returns the troubled routes, and the first ones of all. There may be thousands.
fn listed_routes(candidate: &Candidate<'_>) -> impl Iterator<Item = RouteId> {
    let Candidate { view, ip, report } = candidate;
    let first = view.index.routes.routes_at(ip).take(LISTED_ROUTES_MAX);

    let at_node = routes::at(view, &ip.name, report.node);
    let troubled = at_node.into_iter().flat_map(|it| &it.troubled);
    let has_program = report.load.has_program && ip.joins.is_none();

    first
        .chain(troubled.map(|(route, _)| route))
        .cloned()
        .chain(has_program.then_some(RouteId::Program))
}

/// Returns the parts that a flaw shows to fail, at least one. `proofs` has the results of the tests.
pub(super) fn failed_by(candidate: &Candidate<'_>, flaw: &Flaw, proofs: &[Proof]) -> Vec<Part> {
    let Candidate { view, ip, report } = candidate;
    let unproved = |is_kind: fn(&Part) -> bool| {
        let of_kind = proofs.iter().filter(|it| is_kind(&it.part));
        of_kind
            .filter(|it| !matches!(it.finding, Finding::Proved(_)))
            .map(|it| it.part.clone())
            .collect()
    };

    let parts: Vec<_> = match (flaw.evidence, flaw.impact) {
        (Evidence::Unable, _) => vec![Part::Host],
        (Evidence::Site, _) => vec![Part::Upstreams],
        (Evidence::Path(PathFault::NoCarrier), _) if !ip.reach().is_routed() => vec![Part::Link],
        (Evidence::Path(_), _) => vec![Part::WayBack],
        (Evidence::Silence | Evidence::UnlocatedSilence, Impact::PortSilent(port)) => {
            vec![Part::Port(port)]
        }
        (Evidence::Silence | Evidence::UnlocatedSilence, _) => {
            unproved(|part| matches!(part, Part::Port(_)))
        }
        (Evidence::Loss, _) => ip.ports.iter().copied().map(Part::Port).collect(),
        (Evidence::Program, _) => vec![Part::Route(RouteId::Program)],
        (Evidence::Upstreams | Evidence::Route | Evidence::Files, _) => {
            unproved(|part| matches!(part, Part::Route(_)))
        }
        (Evidence::Takeover | Evidence::Warning, _) => {
            let failures = view.leader_term.proofs.failures(view, ip, report.node);
            let same = failures.filter(|(_, known)| *known == flaw);
            same.map(|(part, _)| part.clone()).collect()
        }
    };

    if parts.is_empty() {
        vec![Part::Host]
    } else {
        parts
    }
}
