//! TCP routes: their ports, their conditions and their upstreams.
//!
//! A TCP route forwards whole connections, and is tried before the HTTP routes. At a TLS port it
//! can select them by server name and ALPN protocol; an empty list matches all. A route with
//! `primary_only` leads to a database, and relies on a probe that fails at the replicas.

use super::findings::{DAY, Findings, HOUR, MS, SECOND, key, unique};
use super::syntax::check_hosts;
use crate::spec::{ClusterSpec, ProbeKind, TcpRouteSpec, UpstreamSpec};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Maximum number of TCP routes. Each new connection searches them.
const TCP_ROUTES_MAX: usize = 100;
/// Maximum number of a route's `client_ips`. Each new connection searches them.
const CLIENT_IPS_MAX: usize = 256;
/// Maximum length of an ALPN protocol (RFC 7301 section 3.1).
const ALPN_BYTES_MAX: usize = 255;

/// A key, its problem, and the remedy.
type Problem = (&'static str, String, &'static str);

/// Checks each `[[tcp_route]]`, and that no HTTP route uses a TCP upstream.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    findings.count("tcp_route", spec.tcp_routes.len(), 0..=TCP_ROUTES_MAX);
    // The count has reported any routes beyond the limit, and they get no further checks.
    let routes = || spec.tcp_routes.iter().enumerate().take(TCP_ROUTES_MAX);
    let names =
        routes().map(|(index, route)| (&route.name, key("tcp_route", index, &route.name, "name")));
    unique(names, "give each route its own name", findings);

    for (index, route) in routes() {
        let key = |field| key("tcp_route", index, &route.name, field);
        check_hosts(&key("server_names"), &route.server_names, findings);
        findings.count(
            &key("client_ips"),
            route.client_ips.len(),
            0..=CLIENT_IPS_MAX,
        );
        findings.duration(key("connect_timeout"), route.connect_timeout, MS..=HOUR);
        findings.duration(key("idle_timeout"), route.idle_timeout, SECOND..=365 * DAY);

        let problems = [
            port_problem(spec, route),
            condition_problem(spec, index, route),
            upstream_problem(spec, route),
        ];
        for (field, problem, remedy) in problems.into_iter().flatten() {
            findings.add(key(field), problem, remedy);
        }
    }

    let tcp_upstreams: BTreeSet<_> = spec
        .upstreams
        .iter()
        .filter(|it| it.is_tcp())
        .map(|it| &it.name)
        .collect();

    for (index, route) in spec.routes.iter().enumerate() {
        if let Some(name) = route
            .upstreams
            .iter()
            .find(|name| tcp_upstreams.contains(name))
        {
            let remedy = "use it in a [[tcp_route]], or remove its `protocol`";
            findings.add(
                key("route", index, &route.name, "upstreams"),
                format!("`{name}` has the protocol `tcp`"),
                remedy,
            );
        }
    }
}

/// Returns for each listener at a port whether it uses TLS. A node listens at the floating IPs, and
/// at its own addresses in `http` and `https`.
fn listeners(spec: &ClusterSpec, port: u16) -> BTreeSet<bool> {
    let floating = spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| ip.ports.contains(&port));
    let has_port =
        |addresses: &[SocketAddr]| addresses.iter().any(|address| address.port() == port);
    let own = spec
        .nodes
        .iter()
        .flat_map(|node| [(&node.http, false), (&node.https, true)]);
    let own = own.filter_map(|(addresses, is_tls)| has_port(addresses).then_some(is_tls));
    floating
        .map(|ip| ip.tls_ports.contains(&port))
        .chain(own)
        .collect()
}

/// Returns why a route does not suit the listeners at its port, as field, problem and remedy. A
/// route opens no port itself, but uses those of the floating IPs and the nodes.
fn port_problem(spec: &ClusterSpec, route: &TcpRouteSpec) -> Option<Problem> {
    let port = route.port;
    let uses_tls = listeners(spec, port);
    let has_plain_listener = uses_tls.contains(&false);
    let has_tls_listener = uses_tls.contains(&true);

    // The cluster checks an address by HTTP at its first port without TLS. A TCP route there would
    // take those requests.
    let is_probed = spec
        .floating_ips
        .with_spares()
        .iter()
        .any(|ip| ip.probe_port() == Some(port))
        || spec.nodes.iter().any(|node| {
            node.http
                .first()
                .is_some_and(|address| address.port() == port)
        });

    let has_tls_keys =
        route.tls.is_some() || !route.server_names.is_empty() || !route.alpn.is_empty();

    Some(match (has_plain_listener, has_tls_listener) {
        (false, false) => (
            "port",
            format!("no node listens at port {port}"),
            "add it to `ports` of the [[floating_ip]]",
        ),
        // No route suits both: a TLS listener requires the key `tls`, and a plain one forbids it.
        (true, true) => (
            "port",
            format!("port {port} uses TLS at some addresses only"),
            "use it in one way, or choose another port",
        ),
        (true, false) if is_probed => (
            "port",
            format!(
                "{port} is the first port without TLS, at which the cluster verifies an \
                 address by HTTP"
            ),
            "write an HTTP port before it, as in `ports = [80, 5432]`",
        ),
        (true, false) if has_tls_keys => (
            "port",
            format!("port {port} does not use TLS, so the nodes read no server name there"),
            "add it to `tls_ports`, or remove `tls`, `server_names` and `alpn`",
        ),
        (false, true) if route.tls.is_none() => (
            "tls",
            format!("missing, and port {port} uses TLS"),
            "write `terminate` if the upstreams expect cleartext, or `pass` if they have \
             the certificate",
        ),
        _ => return None,
    })
}

/// Returns the first of these errors: a name that an HTTP route has, an invalid ALPN name, or an
/// earlier route that takes all its connections.
fn condition_problem(spec: &ClusterSpec, index: usize, route: &TcpRouteSpec) -> Option<Problem> {
    // An empty list matches every name. Names are compared as text, so a route that only a wildcard
    // hides is not reported.
    let includes = |wide: &[String], narrow: &[String]| {
        wide.is_empty() || (!narrow.is_empty() && narrow.iter().all(|name| wide.contains(name)))
    };
    let covers = |earlier: &&TcpRouteSpec| {
        earlier.port == route.port
            && includes(&earlier.server_names, &route.server_names)
            && includes(&earlier.alpn, &route.alpn)
    };

    // The access log identifies both kinds of route by name, in the same field.
    if spec.routes.iter().any(|other| other.name == route.name) {
        Some((
            "name",
            "a [[route]] has the same name".to_owned(),
            "give each route its own name",
        ))
    } else if route
        .alpn
        .iter()
        .any(|name| !(1..=ALPN_BYTES_MAX).contains(&name.len()))
    {
        Some((
            "alpn",
            "a protocol has 1 to 255 bytes".to_owned(),
            "write names such as `mqtt`",
        ))
    } else {
        let earlier = spec.tcp_routes[..index].iter().find(covers)?;
        let problem = format!("`{}` takes all its connections", earlier.name);
        Some((
            "port",
            problem,
            "choose another port, or write the narrower route first",
        ))
    }
}

fn upstream_problem(spec: &ClusterSpec, route: &TcpRouteSpec) -> Option<Problem> {
    const NAME_THEM: &str = "write names of [[upstream]] sections";

    if route.upstreams.is_empty() {
        return Some(("upstreams", "there are none".to_owned(), NAME_THEM));
    }

    let mut seen = BTreeSet::new();
    route.upstreams.iter().find_map(|name| {
        let (problem, remedy) = match spec.upstream(name) {
            None => (format!("there is no upstream `{name}`"), NAME_THEM),
            Some(_) if !seen.insert(name) => (
                format!("`{name}` is listed twice"),
                "write each upstream once",
            ),
            Some(upstream) if !upstream.is_tcp() => (
                format!("`{name}` is an HTTP upstream"),
                "write `protocol = \"tcp\"` at that upstream",
            ),
            Some(_) if !route.primary_only && spec.may_be_replica(name) => (
                format!(
                    "`{name}` also belongs to a route with `primary_only`, which closes its \
                     connections"
                ),
                "add a second [[upstream]] with the same address, and its own probe",
            ),
            Some(_) => return None,
        };
        Some(("upstreams", problem, remedy))
    })
}

/// Warns of TCP routes that may reach a replica or take the browsers' HTTPS connections, and of
/// unused TCP upstreams.
pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    for (index, route) in spec.tcp_routes.iter().enumerate() {
        let key = |field| key("tcp_route", index, &route.name, field);
        // A TCP upstream never inherits the kind of probe from `[health]`. `probe_overrides` fills
        // in `Tcp` if the upstream sets neither a kind nor a path.
        let only_connects =
            |upstream: &&UpstreamSpec| upstream.probe_overrides().probe == Some(ProbeKind::Tcp);
        let mut upstreams = route
            .upstreams
            .iter()
            .filter_map(|name| spec.upstream(name));

        if route.primary_only
            && let Some(upstream) = upstreams.find(only_connects)
        {
            findings.add(
                key("primary_only"),
                format!(
                    "the probe of `{}` only connects, which a replica allows too",
                    upstream.name
                ),
                "write a probe that only the primary passes, as in `health = { port = 8008, \
                 path = \"/primary\" }`",
            );
        }

        // A browser's connection goes to this route if both its server name and its ALPN protocol
        // match.
        let is_web_host =
            |name: &String| name == "*" || spec.routes.iter().any(|web| web.hosts.contains(name));
        let takes_web_host =
            route.server_names.is_empty() || route.server_names.iter().any(is_web_host);
        let takes_browsers = route.alpn.is_empty()
            || route
                .alpn
                .iter()
                .any(|name| name == "h2" || name == "http/1.1");

        if route.port == 443
            && route.tls.is_some()
            && takes_web_host
            && takes_browsers
            && !spec.routes.is_empty()
        {
            let remedy = "write a name of its own in `server_names`";
            findings.add(
                key("server_names"),
                "it also takes the HTTPS clients of the [[route]] sections",
                remedy,
            );
        }
    }

    for (index, upstream) in spec
        .upstreams
        .iter()
        .enumerate()
        .filter(|(_, upstream)| upstream.is_tcp())
    {
        let mut routes = spec.tcp_routes.iter();
        let has_route = routes.any(|route| route.upstreams.contains(&upstream.name));
        if !has_route && spec.users_of_media_node(&upstream.name).next().is_none() {
            let key = key("upstream", index, &upstream.name, "protocol");
            findings.add(
                key,
                "no [[tcp_route]] names this upstream, so it gets no clients",
                "add it to one",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{stored_from_toml, validate};

    const ROUTE: &str = "[[tcp_route]]\nname = 'db'\nport = 5432\nupstreams = ['pg']\n";

    /// Returns the errors and warnings about TCP routes.
    fn findings(routes: &str) -> String {
        let example = include_str!("../../../../../../deploy/example/cluster.toml");
        let upstream =
            "[[upstream]]\nname = 'pg'\nsite = 'gra'\naddress = '10.1.0.5:5432'\nprotocol = 'tcp'";
        let mut spec = stored_from_toml(&format!("{example}\n{upstream}\n{routes}")).unwrap();
        spec.floating_ips[0].ports = vec![80, 443, 5432];
        spec.floating_ips[0].tls_ports = vec![443];

        let all = validate::check(&spec)
            .into_iter()
            .chain(validate::warnings(&spec));
        let all = all
            .map(|finding| finding.to_string())
            .filter(|line| line.contains("tcp"));
        all.collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn a_database_may_run_at_the_witness_with_its_own_timings() {
        let mut spec = crate::samples::spec_with_database();
        assert_eq!(validate::check(&spec), []);

        spec.upstreams.last_mut().unwrap().health.fall = Some(0);
        spec.tcp_routes[0].client_ips = spec.tcp_routes[0].client_ips.repeat(257);
        let errors = format!("{:?}", validate::check(&spec));
        assert!(errors.contains("(two).health.fall"), "{errors}");
        assert!(errors.contains("(db).client_ips"), "{errors}");
    }

    #[test]
    fn each_wrong_combination_is_named() {
        let tls = ROUTE.replace("5432", "443");
        let other = ROUTE.replace("'db'", "'other'");
        assert_eq!(findings(ROUTE), "");
        assert_eq!(
            findings(&format!("{tls}tls = 'pass'\nalpn = ['stun.turn']")),
            ""
        );

        for (text, problem) in [
            (
                ROUTE.replace("5432", "5433"),
                "no node listens at port 5433",
            ),
            (ROUTE.replace("5432", "80"), "verifies an address by HTTP"),
            (
                format!("{ROUTE}server_names = ['db.example.org']"),
                "does not use TLS",
            ),
            (tls.clone(), "missing, and port 443 uses TLS"),
            (format!("{tls}tls = 'pass'"), "also takes the HTTPS clients"),
            (format!("{tls}tls = 'pass'\nalpn = ['']"), "1 to 255 bytes"),
            (format!("{ROUTE}{other}"), "`db` takes all its connections"),
            (ROUTE.replace("'pg'", ""), "there are none"),
            (ROUTE.replace("'pg'", "'gone'"), "no upstream `gone`"),
            (ROUTE.replace("'pg'", "'gra-meet-1'"), "is an HTTP upstream"),
            (
                format!("{ROUTE}primary_only = true"),
                "a replica allows too",
            ),
            (
                format!("{ROUTE}{other}primary_only = true"),
                "also belongs to a route with",
            ),
            (
                format!("{ROUTE}[[route]]\nname = 'web2'\nupstreams = ['pg']"),
                "has the protocol `tcp`",
            ),
            (String::new(), "gets no clients"),
        ] {
            assert!(
                findings(&text).contains(problem),
                "{problem}: {}",
                findings(&text)
            );
        }
    }
}
