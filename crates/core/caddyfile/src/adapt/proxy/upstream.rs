//! Backends: their addresses, and their combined settings from all routes.

use super::probe::Probe;
use super::transport::Transport;
use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::names::Names;
use crate::adapt::values::line;
use crate::adapt_options::AdaptOptions;
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use twinsite_model::spec::validate::{UPSTREAMS_MAX, host_and_port};
use twinsite_model::spec::{
    HumanDuration, ProxyProtocol, UpstreamProtocol, UpstreamSpec, UpstreamTlsSpec,
};
use twinsite_model::{SiteName, UpstreamName};

/// Maximum number of ports in a range.
const RANGE_MAX: u16 = 1_000;
/// Ports that usually serve TLS.
const PORTS_OF_TLS: [u16; 3] = [443, MEETING_PORT, 8_443];
/// The usual port of the meeting service.
const MEETING_PORT: u16 = 3_443;

/// The protocol for an upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackendProtocol {
    Http,
    H2c,
    Https,
}

/// A parsed backend address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    /// `None` if the address has no scheme.
    pub(crate) speaks: Option<BackendProtocol>,
    host: String,
    /// `None` for a Unix socket, whose path is in `host`.
    port: Option<u16>,
}

impl Address {
    /// Returns the address as the specification writes it.
    pub(crate) fn text(&self) -> String {
        address_text(&self.host, self.port)
    }
}

fn address_text(host: &str, port: Option<u16>) -> String {
    match port {
        Some(port) => format!("{host}:{port}"),
        None => format!("unix:{host}"),
    }
}

/// Parses a backend address. A port range gives several addresses.
pub(crate) fn addresses(word: &Word, notes: &mut Diagnostics) -> Option<Vec<Address>> {
    let wrong = |what: &str, notes: &mut Diagnostics| {
        let remedy = "write `host:port`, `http://host:port`, `https://host:port`, \
             `h2c://host:port` or `host:3443-3445`";
        notes.error(
            &word.place,
            format!("`{}`: {what}", shown(&word.text)),
            remedy,
        )
    };

    let (speaks, rest) = match word.text.split_once("://") {
        None => (None, word.text.as_str()),
        Some(("http", rest)) => (Some(BackendProtocol::Http), rest),
        Some(("https", rest)) => (Some(BackendProtocol::Https), rest),
        Some(("h2c", rest)) => (Some(BackendProtocol::H2c), rest),
        Some(_) => return wrong("the scheme is not supported", notes),
    };
    if rest.contains('{') {
        return wrong(
            "an upstream needs a fixed address, not a placeholder",
            notes,
        );
    }

    if let Some((network @ ("unix" | "unix+h2c"), path)) = rest.split_once('/') {
        let path = line::absolute_path(
            &Word {
                text: path.to_owned(),
                ..word.clone()
            },
            notes,
        )?;

        let speaks = if network == "unix" {
            speaks
        } else {
            Some(BackendProtocol::H2c)
        };
        return Some(vec![Address {
            speaks,
            host: path.display().to_string(),
            port: None,
        }]);
    }

    if rest.contains('/') {
        return wrong(
            "only TCP and Unix sockets are supported, and no path",
            notes,
        );
    }

    let usual = if speaks == Some(BackendProtocol::Https) {
        "443"
    } else {
        "80"
    };

    // The last colon, unless it is one within an IPv6 address.
    let (host, ports) = match rest.rsplit_once(':') {
        Some((host, ports)) if !ports.ends_with(']') => (host, ports),
        _ => (rest, usual),
    };
    let host = if host.is_empty() { "localhost" } else { host };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse::<u16>()) else {
        return wrong("the port is not a number from 1 to 65535", notes);
    };

    if first > last || last - first >= RANGE_MAX {
        return wrong("the range of ports is empty, or too long", notes);
    }

    for port in first..=last {
        if let Err(problem) = host_and_port(&format!("{host}:{port}")) {
            return wrong(problem, notes);
        }
    }

    Some(
        (first..=last)
            .map(|port| Address {
                speaks,
                host: host.to_owned(),
                port: Some(port),
            })
            .collect(),
    )
}

/// Parses `dynamic a [NAME [PORT]] { ... }`, and returns its `NAME:PORT`.
pub(crate) fn dynamic(directive: &Directive, notes: &mut Diagnostics) -> Option<Word> {
    const FORM: &str = "dynamic a NAME PORT";

    let (mut name, mut port) = match directive.arguments.as_slice() {
        [source, ..] if source.text != "a" => {
            return line::unknown(
                "source",
                source,
                "write `dynamic a NAME PORT`, or list the upstreams",
                notes,
            );
        }
        [_, rest @ ..] if rest.len() <= 2 => (rest.first(), rest.get(1)),
        _ => return line::usage_error(directive, FORM, notes),
    };

    for one in directive.block.iter().flatten() {
        match one.name.text.as_str() {
            "name" => name = Some(line::one(one, "name HOST", notes)?),
            "port" => port = Some(line::one(one, "port PORT", notes)?),
            option @ ("refresh"
            | "resolvers"
            | "dial_timeout"
            | "dial_fallback_delay"
            | "versions") => {
                let what = format!(
                    "`{option}` has no meaning here: a node asks its host's resolver every few \
                     seconds"
                );
                notes.warn(
                    &one.name.place,
                    what,
                    "remove it, and check that the nodes can resolve the name",
                );
            }
            _ => {
                return line::unknown(
                    "option",
                    &one.name,
                    "remove it; only `name` and `port` are needed",
                    notes,
                );
            }
        }
    }

    let name = name.or_else(|| line::usage_error(directive, FORM, notes))?;
    Some(Word {
        text: format!("{}:{}", name.text, port.map_or("80", |port| &port.text)),
        ..name.clone()
    })
}

/// A backend and its settings.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) place: SourceLocation,
    host: String,
    /// `None` for a Unix socket, whose path is in `host`.
    port: Option<u16>,
    /// The protocol from each `reverse_proxy` that uses this backend.
    speaks: Vec<(BackendProtocol, SourceLocation)>,
    tls: Option<UpstreamTlsSpec>,
    weight: Option<u32>,
    is_dynamic: bool,
    /// Whether its routes allow only `h2c`. Other routes to the same address have a backend of
    /// their own.
    needs_http2: bool,
    keep_alive_timeout: Option<HumanDuration>,
    connections_max: Option<u32>,
    proxy_protocol: Option<ProxyProtocol>,
    probe: Probe,
}

impl Backend {
    fn address(&self) -> String {
        address_text(&self.host, self.port)
    }

    /// Returns its host, if that is an IP address.
    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }

    /// Returns the cluster's upstream at the same address.
    fn known<'o>(&self, adapt_options: &'o AdaptOptions) -> Option<&'o UpstreamSpec> {
        let address = self.address();
        let mut known = adapt_options.known_upstreams.iter();
        known.find(|upstream| upstream.address == address && !upstream.is_tcp())
    }

    /// Adds the connection settings of one `reverse_proxy`. The lowest limits apply to all routes.
    fn merge_limits(
        &mut self,
        transport: &Transport,
        at: &SourceLocation,
        notes: &mut Diagnostics,
    ) {
        if self.proxy_protocol != transport.proxy_protocol {
            let what = "another route to this upstream has another `proxy_protocol`";
            notes.error::<()>(at, what, "write the same value for all routes");
        }

        if !self.speaks.is_empty() && self.connections_max.or(transport.connections_max).is_some() {
            let what = "all routes to this upstream share the lowest `max_conns_per_host`";
            notes.warn(at, what, "check `connections_max` of the [[upstream]]");
        }
        self.connections_max = self
            .connections_max
            .into_iter()
            .chain(transport.connections_max)
            .min();
        self.keep_alive_timeout = self
            .keep_alive_timeout
            .into_iter()
            .chain(transport.keep_alive_timeout)
            .min();
    }

    /// Returns the protocol that all its routes agree on, or else HTTP/1.1.
    fn protocol(&self) -> UpstreamProtocol {
        let all = |wanted| self.speaks.iter().all(|(speaks, _)| *speaks == wanted);
        if all(BackendProtocol::Https) {
            UpstreamProtocol::Https
        } else if all(BackendProtocol::H2c) {
            UpstreamProtocol::H2c
        } else {
            UpstreamProtocol::Http
        }
    }
}

/// All backends, without duplicates.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    list: Vec<Backend>,
    /// The index of each backend by its host, port and `needs_http2`.
    indices: BTreeMap<(String, Option<u16>, bool), usize>,
}

impl Pool {
    /// Returns the source location of the backend at this index.
    pub(crate) fn place(&self, index: usize) -> Option<&SourceLocation> {
        self.list.get(index).map(|backend| &backend.place)
    }

    /// Whether the backend at this index uses TLS.
    pub(crate) fn has_tls(&self, index: usize) -> bool {
        self.list
            .get(index)
            .is_some_and(|backend| backend.tls.is_some())
    }

    /// Merges the settings of one `reverse_proxy` into a backend, and returns the backend's index.
    pub(crate) fn add(
        &mut self,
        address: &Address,
        at: &SourceLocation,
        (speaks, declared_at): (BackendProtocol, &SourceLocation),
        transport: &Transport,
        notes: &mut Diagnostics,
    ) -> Option<usize> {
        let needs_http2 = speaks == BackendProtocol::H2c && !transport.allows_http1;
        let key = (address.host.clone(), address.port, needs_http2);
        if !self.indices.contains_key(&key) && self.list.len() == UPSTREAMS_MAX {
            return notes.error(
                at,
                format!("there are more than {UPSTREAMS_MAX} upstreams"),
                "use shorter ranges of ports",
            );
        }

        let index = *self.indices.entry(key).or_insert_with(|| {
            self.list.push(Backend {
                place: at.clone(),
                host: address.host.clone(),
                port: address.port,
                speaks: Vec::new(),
                tls: None,
                weight: None,
                is_dynamic: false,
                probe: Probe::default(),
                needs_http2,
                keep_alive_timeout: None,
                connections_max: None,
                proxy_protocol: transport.proxy_protocol,
            });
            self.list.len() - 1
        });
        let backend = self.list.get_mut(index)?;
        let tls = &transport.tls;
        backend.merge_limits(transport, at, notes);

        let is_other = |(other, _): &&(BackendProtocol, SourceLocation)| {
            (*other == BackendProtocol::Https) != (speaks == BackendProtocol::Https)
        };
        if let Some((_, other)) = backend.speaks.iter().find(is_other) {
            let what = format!(
                "`{}` has conflicting TLS and cleartext settings here and at line {}",
                backend.address(),
                other.line
            );
            notes.error::<()>(declared_at, what, "use one of them for all routes");
        }

        backend.speaks.push((speaks, declared_at.clone()));
        if speaks == BackendProtocol::Https {
            if backend.tls.as_ref().is_some_and(|other| other != tls) {
                let what = format!(
                    "the certificate of `{}` has conflicting verification settings",
                    backend.address()
                );
                notes.error::<()>(
                    declared_at,
                    what,
                    "write the same `tls_...` lines in every route to this upstream",
                );
            }
            backend.tls = Some(tls.clone());
        }

        Some(index)
    }

    /// Adds the probe of one `reverse_proxy` to a backend.
    pub(crate) fn add_probe(&mut self, index: usize, probe: &Probe, notes: &mut Diagnostics) {
        if let Some(backend) = self.list.get_mut(index) {
            backend.probe.merge(probe, notes);
        }
    }

    /// Makes each address of a backend's name an upstream.
    pub(crate) fn make_dynamic(&mut self, index: usize) {
        if let Some(backend) = self.list.get_mut(index) {
            backend.is_dynamic = true;
        }
    }

    /// Sets the weight of a backend. All routes must give it the same weight.
    pub(crate) fn weigh(
        &mut self,
        index: usize,
        weight: u32,
        at: &SourceLocation,
        notes: &mut Diagnostics,
    ) {
        let Some(backend) = self.list.get_mut(index) else {
            return;
        };
        if backend.weight.is_some_and(|other| other != weight) {
            let what = format!(
                "`{}` has a different weight elsewhere, but an upstream has only one",
                backend.address()
            );
            notes.error::<()>(at, what, "write the same weight for all routes");
        }
        backend.weight = Some(weight);
    }
}

/// A named upstream. `spec` is `None` if its site is unknown.
#[derive(Debug)]
pub(crate) struct Upstream {
    pub(crate) name: UpstreamName,
    pub(crate) spec: Option<UpstreamSpec>,
    pub(crate) probe: Probe,
}

/// Converts every backend into a named upstream.
pub(crate) fn named(
    pool: &Pool,
    adapt_options: &AdaptOptions,
    notes: &mut Diagnostics,
) -> Vec<Upstream> {
    let mut names = Names::default();
    let mut upstreams = Vec::new();

    // The generated configuration lets edumeet speak the protocol of its upstream.
    let mut warned_ports = BTreeSet::from_iter(adapt_options.is_edumeet().then_some(MEETING_PORT));
    for backend in &pool.list {
        let key = |port, needs_http2| (backend.host.clone(), port, needs_http2);
        let is_alone = pool
            .indices
            .range(key(None, false)..=key(Some(u16::MAX), true))
            .all(|(other, _)| other.1 == backend.port);

        let has_twin = pool
            .indices
            .contains_key(&key(backend.port, !backend.needs_http2));
        let mut like = match backend.known(adapt_options) {
            Some(known) => known.name.to_string(),
            None if is_alone => backend.host.clone(),
            None => backend.address(),
        };
        if has_twin && backend.needs_http2 {
            like += "-h2c";
        }

        let protocol = match backend.protocol() {
            UpstreamProtocol::H2c if has_twin && !backend.needs_http2 => UpstreamProtocol::Http,
            protocol => protocol,
        };
        let Ok(name) = UpstreamName::new(names.free(&like, "upstream")) else {
            continue;
        };

        warn(backend, protocol, &mut warned_ports, notes);
        let spec = site(backend, adapt_options, notes).map(|site| UpstreamSpec {
            protocol,
            keep_alive_timeout: backend.keep_alive_timeout,
            connections_max: backend.connections_max,
            proxy_protocol: backend.proxy_protocol,
            tls: backend.tls.clone().unwrap_or_default(),
            dynamic: backend.is_dynamic,
            weight: backend.weight.unwrap_or(1),
            ..UpstreamSpec::new(name.clone(), site, backend.address())
        });

        upstreams.push(Upstream {
            name,
            spec,
            probe: backend.probe.clone(),
        });
    }
    upstreams
}

/// Determines the site of a backend.
fn site(
    backend: &Backend,
    adapt_options: &AdaptOptions,
    notes: &mut Diagnostics,
) -> Option<SiteName> {
    let address = backend.address();
    let begins = |site: &&SiteName| {
        let after = backend.host.strip_prefix(site.as_str());
        // `gra-1`, `gra1` and `gra.example.org`, but not `grafana`.
        after.is_some_and(|after| !after.starts_with(|c: char| c.is_ascii_alphabetic()))
    };
    let like = adapt_options
        .known_sites
        .iter()
        .filter(begins)
        .max_by_key(|site| site.as_str().len());

    let site = adapt_options
        .upstream_sites
        .get(&address)
        .or_else(|| Some(&backend.known(adapt_options)?.site))
        .or_else(|| adapt_options.host_sites.get(&backend.ip()?))
        .or(like)
        .or(adapt_options.site.as_ref());
    if site.is_none() {
        let remedy = format!(
            "use `--upstream-site {address}=SITE`; `init` can also replace all upstreams with \
             `--instance`, and `adapt` can put them all at one `--site`"
        );
        return notes.error(
            &backend.place,
            format!("the site of `{address}` is unknown"),
            remedy,
        );
    }
    site.cloned()
}

fn warn(
    backend: &Backend,
    protocol: UpstreamProtocol,
    warned_ports: &mut BTreeSet<u16>,
    notes: &mut Diagnostics,
) {
    for (_, place) in backend
        .speaks
        .iter()
        .filter(|(speaks, _)| *speaks == BackendProtocol::H2c)
    {
        let what = "with `h2c` Caddy uses only HTTP/2 and no HTTP/1.1, which WebSockets and Node's \
             servers need; twinsite always uses HTTP/1.1 for WebSockets";
        if protocol == UpstreamProtocol::H2c {
            let remedy = "this route has an upstream for `h2c`, and it gets `protocol = \"h2c\"`; \
                 remove `h2c` if it is a Node server";
            notes.warn(place, what, remedy);
        } else {
            let remedy = "another route to this upstream does not use `h2c`, so twinsite uses \
                 HTTP/1.1 for it; for gRPC, remove `1.1` from `versions`";
            notes.warn_unless_meeting(place, what, remedy);
        }
    }

    let is_clear = protocol != UpstreamProtocol::Https;
    let Some(port) = backend.port else {
        let remedy =
            "run the service on every serving host, and let the user `twinsite` open its socket";
        return notes.warn(
            &backend.place,
            "each node opens this socket on its own host",
            remedy,
        );
    };

    if is_clear && PORTS_OF_TLS.contains(&port) && warned_ports.insert(port) {
        let what = format!("port {port} is configured as cleartext, but usually serves TLS");
        let remedy = if port == MEETING_PORT {
            "write `https://` before it, unless multiparty-meeting has `httpOnly: true` in its \
             configuration"
        } else {
            "write `https://` before it, unless the upstream really speaks HTTP there"
        };
        notes.warn(&backend.place, what, remedy);
    }

    if backend.host == "localhost" || backend.ip().is_some_and(|ip| ip.is_loopback()) {
        let what = format!(
            "`{}` refers to a different machine on each node",
            backend.address()
        );
        notes.warn(
            &backend.place,
            what,
            "write the address at which all nodes reach the upstream",
        );
    }
}
