//! Validates each `[[route]]`.

use super::findings::{DAY, Findings, HOUR, MS, ROUTES_MAX, SECOND, key, unique};
use super::syntax::{EDITS_MAX, check_hosts, is_http_name, path_pattern};
use super::{conditions, rewrites};
use crate::ids::UpstreamName;
use crate::spec::{Balance, ClusterSpec, PathGlob, RouteSpec, Sticky, Template, Variable};
use std::collections::BTreeSet;

pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    findings.count("route", spec.routes.len(), 0..=ROUTES_MAX);
    unique(
        spec.routes
            .iter()
            .enumerate()
            .map(|(index, route)| (&route.name, key("route", index, &route.name, "name"))),
        "give each route its own name",
        findings,
    );

    let known: BTreeSet<_> = spec
        .upstreams
        .iter()
        .map(|upstream| &upstream.name)
        .collect();
    for (index, route) in spec.routes.iter().enumerate() {
        check_route(index, route, &known, findings);
    }
}

/// Reports the errors of one `[[route]]`: conditions, destination, passwords, error pages, header
/// changes, compression, rooms and timeouts.
fn check_route(
    index: usize,
    route: &RouteSpec,
    upstream_names: &BTreeSet<&UpstreamName>,
    findings: &mut Findings,
) {
    let key = |field: &str| key("route", index, &route.name, field);
    check_hosts(&key("hosts"), &route.hosts, findings);
    if let Err(problem) = path_pattern(&route.path) {
        findings.add(
            key("path"),
            format!("`{}`: {problem}", route.path.escape_debug()),
            "write a path as in `/health`, or a prefix as in `/socket.io/*`",
        );
    }

    let mut seen = BTreeSet::new();
    for upstream in &route.upstreams {
        if !upstream_names.contains(upstream) {
            findings.add(
                key("upstreams"),
                format!("there is no upstream `{upstream}`"),
                "write names of [[upstream]] sections",
            );
        } else if !seen.insert(upstream) {
            findings.add(
                key("upstreams"),
                format!("`{upstream}` is listed twice"),
                "write each upstream once",
            );
        }
    }

    conditions::check(&key("match"), &route.matches, findings);
    check_path_handling(&key, route, findings);
    check_forwarding(&key, route, findings);
    check_variables(&key, route, findings);
    if let Some(auth) = &route.basic_auth {
        super::basic_auth::check(&key("basic_auth"), auth, findings);
    }
    super::error_pages::check(&key("error_pages"), &route.error_pages, findings);
    check_direct_response(&key, route, findings);

    // All kinds of edit share one limit per direction.
    for (field, edits) in [
        ("request_headers", &route.request_headers),
        ("response_headers", &route.response_headers),
    ] {
        let count = edits.remove.len()
            + edits.set.len()
            + edits.add.len()
            + edits.default.len()
            + edits.replace.len();
        if count > EDITS_MAX {
            findings.add(
                key(field),
                format!("{count} headers are changed, at most {EDITS_MAX} are allowed"),
                "change fewer headers",
            );
        }
    }

    // There are only two encodings, so a third entry repeats one.
    if route.compress.len() > 2
        || route
            .compress
            .first()
            .is_some_and(|first| route.compress[1..].contains(first))
    {
        findings.add(
            key("compress"),
            "an encoding is listed twice",
            "write `zstd`, `gzip`, or both, once each",
        );
    }

    // The allowed characters are those that need no percent-encoding (RFC 3986 section 2.3).
    if let Some(parameter) = &route.room_query {
        let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'~');
        if !(1..=64).contains(&parameter.len()) || !parameter.bytes().all(plain) {
            findings.add(
                key("room_query"),
                format!(
                    "`{}` is not the name of a query parameter",
                    parameter.escape_debug()
                ),
                "write 1 to 64 letters, digits, `-`, `_`, `.` or `~`, as in `roomId`",
            );
        }
    }

    check_room_path(&key("room_path"), route, findings);

    findings.duration(
        key("connect_timeout"),
        route.connect_timeout,
        10 * MS..=HOUR,
    );
    findings.duration(
        key("response_timeout"),
        route.response_timeout,
        10 * MS..=HOUR,
    );
    findings.duration(
        key("body_idle_timeout"),
        route.body_idle_timeout,
        10 * MS..=HOUR,
    );
    findings.duration(
        key("tunnel_idle_timeout"),
        route.tunnel_idle_timeout,
        SECOND..=7 * DAY,
    );
}

fn check_room_path(key: &str, route: &RouteSpec, findings: &mut Findings) {
    let Some(written) = &route.room_path else {
        return;
    };

    let is_valid = |prefix: &&str| {
        prefix.ends_with('/') && !prefix.contains('{') && path_pattern(prefix).is_ok()
    };
    let Some(prefix) = route.room_path_prefix().filter(is_valid) else {
        let problem = format!(
            "`{}` is not a path that ends with `/{{room}}`",
            written.escape_debug()
        );
        return findings.add(key, problem, "write it as in `/doc/{room}`");
    };

    let covers = route
        .path
        .strip_suffix('*')
        .is_some_and(|start| prefix.starts_with(start));
    if !covers && !route.path.starts_with(prefix) {
        findings.add(
            key,
            "no request of this route has such a path",
            format!("write `path = \"{prefix}*\"`"),
        );
    }
}

/// Checks the keys that change or serve a path.
fn check_path_handling(key: &impl Fn(&str) -> String, route: &RouteSpec, findings: &mut Findings) {
    if route.normalize_path
        && path_pattern(&route.path).is_ok()
        && let Err(problem) = PathGlob::try_from(route.path.clone())
    {
        let problem = format!("`{}`: {problem}", route.path);
        findings.add(
            key("path"),
            problem,
            "write the path in its plain form, or remove `normalize_path`",
        );
    }

    if let Some(prefix) = &route.strip_prefix {
        rewrites::check_prefix(&key("strip_prefix"), prefix, findings);
    }
    rewrites::check_rewrites(&key("rewrite"), &route.rewrite, findings);
    let Some(files) = &route.files else { return };

    rewrites::check_files(&key("files"), files, findings);
    let forwards = !route.upstreams.is_empty() || route.has_rooms() || route.sticky.is_some();
    if forwards || route.redirect.is_some() || route.respond.is_some() {
        findings.add(
            key("files"),
            "the route also has upstreams, a redirect or a fixed response",
            "write a route for each; `match.file` selects the requests for which a file exists",
        );
    }
}

/// Checks that the route gives a value to each of its variables. Only `{upstream}` and `{re.N}`
/// depend on the route. A misplaced `{upstream}` is reported at `name`, because the templates do
/// not know their keys.
fn check_variables(key: &impl Fn(&str) -> String, route: &RouteSpec, findings: &mut Findings) {
    if route
        .templates_outside_headers()
        .flat_map(Template::variables)
        .any(|it| *it == Variable::Upstream)
    {
        let remedy = "use it only in `request_headers` and `response_headers`";
        findings.add(
            key("name"),
            "`{upstream}` has no value before an upstream is chosen",
            remedy,
        );
    }

    // `{re.N}` needs a group of a `path_regex` that has matched. `captures_len` includes group 0,
    // the whole match.
    let regexes = route
        .matches
        .required_tables()
        .into_iter()
        .filter_map(|table| table.path_regex.as_ref());
    let groups = regexes
        .map(|regex| regex.compiled().captures_len())
        .max()
        .unwrap_or(0);

    let is_missing =
        |it: &&Variable| matches!(it, Variable::Capture(group) if usize::from(*group) >= groups);
    if let Some(variable) = route
        .templates()
        .flat_map(Template::variables)
        .find(is_missing)
    {
        let remedy = "write a regular expression with that group, as in `^/old/(.*)`";
        findings.add(
            key("match.path_regex"),
            format!("it has no group for `{{{variable}}}`"),
            remedy,
        );
    }
}

/// Checks the protocols to which clients may upgrade, the text that `ip_hash` hashes in place of
/// the client's address, and the criteria for ejection.
///
/// The lists here reuse `EDITS_MAX`, the limit for header changes.
fn check_forwarding(key: &impl Fn(&str) -> String, route: &RouteSpec, findings: &mut Findings) {
    findings.count(&key("upgrades"), route.upgrades.len(), 0..=EDITS_MAX);
    for protocol in &route.upgrades {
        // A protocol is `name` or `name/version` (RFC 9110 section 7.8). The "1" only lets a
        // missing version pass the check. `*` is a valid name, and so needs no case of its own.
        let (name, version) = protocol.split_once('/').unwrap_or((protocol, "1"));
        if !is_http_name(name) || !is_http_name(version) {
            let problem = format!(
                "`{}` is not the name of a protocol",
                protocol.escape_debug()
            );
            findings.add(
                key("upgrades"),
                problem,
                "write it as in `tcp` or `SPDY/3.1`, or `*` for any",
            );
        } else if name.eq_ignore_ascii_case("h2c") {
            findings.add(
                key("upgrades"),
                "after an upgrade to `h2c`, a client's requests would bypass all routes",
                "remove it; `protocol = \"h2c\"` at an [[upstream]] forwards requests by HTTP/2",
            );
        }
    }

    if route.hash_key.is_some() && route.balance != Balance::IpHash {
        findings.add(
            key("hash_key"),
            "this `balance` uses no hash",
            "remove one of the two keys",
        );
    }

    findings.count(
        &key("eject_status"),
        route.eject_status.len(),
        0..=EDITS_MAX,
    );
    if let Some(latency) = route.eject_latency {
        findings.duration(key("eject_latency"), latency, MS..=HOUR);
    }
}

/// Checks the status and the text of a redirect or a fixed response. A route may have only one of
/// the two, and then no upstreams.
fn check_direct_response(
    key: &impl Fn(&str) -> String,
    route: &RouteSpec,
    findings: &mut Findings,
) {
    let redirect = route.redirect.as_ref();
    let respond = route.respond.as_ref();
    if let Some(redirect) = redirect {
        if !matches!(redirect.status, 301 | 302 | 303 | 307 | 308) {
            findings.add(
                key("redirect.status"),
                format!("{} is not a supported redirect status", redirect.status),
                "write 301, 302, 303, 307 or 308",
            );
        }

        if redirect.to.parts().is_empty() {
            findings.add(
                key("redirect.to"),
                "it is empty",
                "write the target, as in `https://{host}{uri}`",
            );
        }
    }

    if let Some(respond) = respond {
        findings.number(key("respond.status"), respond.status.into(), 200..=599);
        // RFC 9110 sections 15.3.5, 15.3.6 and 15.4.5.
        if matches!(respond.status, 204 | 205 | 304) && !respond.body.parts().is_empty() {
            findings.add(
                key("respond.body"),
                format!("an answer of status {} has no body", respond.status),
                "remove it, or write another status",
            );
        }
    }

    if redirect.is_some() && respond.is_some() {
        findings.add(
            key("respond"),
            "the route has a redirect too",
            "write one of them, and another route for the other",
        );
    }

    let responds_directly = redirect.is_some() || respond.is_some();

    // Rooms and stickiness only choose among upstreams, so they would have no effect either.
    if responds_directly
        && (!route.upstreams.is_empty() || route.has_rooms() || route.sticky.is_some())
    {
        findings.add(
            key("upstreams"),
            "the route responds directly and uses no upstream",
            "remove `upstreams`, `room_query`, `room_path` and `sticky`, or remove `redirect` \
             or `respond`",
        );
    }
}

/// Warns of routes that are valid but probably do not work as intended, such as one that an earlier
/// route hides.
pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    // A cluster with only `tcp_routes` serves other protocols, and needs no HTTP route.
    if spec.routes.is_empty() && spec.tcp_routes.is_empty() {
        findings.add(
            "route",
            "there are none: every request gets a 404",
            "add a [[route]]",
        );
    }

    for (index, route) in spec.routes.iter().enumerate() {
        let has_nginx_variable = |to: String| {
            ["$host", "$request_uri", "$scheme", "$uri"]
                .iter()
                .any(|name| to.contains(name))
        };

        if route
            .redirect
            .as_ref()
            .is_some_and(|redirect| has_nginx_variable(redirect.to.to_string()))
        {
            findings.add(
                key("route", index, &route.name, "redirect.to"),
                "variables of nginx are sent as plain text",
                "write variables in braces, as in `https://{host}{uri}`",
            );
        }

        warn_of_idle_keys(
            spec,
            &|field| key("route", index, &route.name, field),
            route,
            findings,
        );

        // A route with `sticky = "websocket"` follows a client to its room's upstream by a cookie.
        // The room's route sets that cookie only with the same setting.
        let follows = |other: &&RouteSpec| {
            other.sticky == Some(Sticky::Websocket) && other.upstreams == route.upstreams
        };
        if route.has_rooms()
            && route.sticky != Some(Sticky::Websocket)
            && let Some(follower) = spec.routes.iter().find(follows)
        {
            findings.add(
                key("route", index, &route.name, "sticky"),
                format!(
                    "this route sets no cookie, so route `{}` cannot follow its WebSockets",
                    follower.name
                ),
                "write `sticky = \"websocket\"` here too",
            );
        }

        let Some(earlier) = spec.routes[..index]
            .iter()
            .find(|earlier| covers(earlier, route))
        else {
            continue;
        };

        findings.add(
            key("route", index, &route.name, "path"),
            format!(
                "route `{}` comes first and matches all its requests",
                earlier.name
            ),
            "put the narrower route first",
        );
    }

    warn_of_split_clients(spec, findings);
}

/// Warns once of all routes that need `sticky`, because they share cause and remedy.
fn warn_of_split_clients(spec: &ClusterSpec, findings: &mut Findings) {
    let routes = spec.routes.iter().enumerate();
    let mut splitting = routes.filter(|(_, route)| splits_clients(spec, route));
    let Some((index, first)) = splitting.next() else {
        return;
    };

    let others = match splitting.count() {
        0 => String::new(),
        1 => " here and in 1 later route".to_owned(),
        count => format!(" here and in {count} later routes"),
    };
    findings.add(
        key("route", index, &first.name, "sticky"),
        format!(
            "missing{others}, so a client reaches another upstream after a move, a reload or a \
             change of its IP version"
        ),
        "write `sticky = \"cookie\"`, or `balance = \"round_robin\"` if the upstreams keep no state",
    );
}

/// Whether only its address binds a client to an upstream, at a web service or with two entrances.
/// The hash chooses within the active site, and a client has another address at each entrance.
fn splits_clients(spec: &ClusterSpec, route: &RouteSpec) -> bool {
    let forwards = route.files.is_none() && route.redirect.is_none() && route.respond.is_none();
    let is_by_address = route.balance == Balance::IpHash
        && route.hash_key.is_none()
        && route.sticky.is_none()
        && !route.has_rooms();
    let has_two_entrances = spec
        .floating_ips
        .with_spares()
        .iter()
        .any(|ip| ip.joins.is_some());
    let needs_affinity = !spec.media.enabled || has_two_entrances;
    if !(forwards && is_by_address && needs_affinity) {
        return false;
    }

    let mut upstreams = spec.upstreams.iter().filter(|upstream| {
        let is_listed = route.upstreams.is_empty() || route.upstreams.contains(&upstream.name);
        is_listed && !upstream.is_tcp()
    });
    upstreams.next().is_some_and(|first| first.dynamic) || upstreams.next().is_some()
}

/// Warns of keys that have no effect: a port in `match.ports` without a listener, and criteria for
/// ejection while `health.eject_after` is 0, which disables ejection.
fn warn_of_idle_keys(
    spec: &ClusterSpec,
    key: &impl Fn(&str) -> String,
    route: &RouteSpec,
    findings: &mut Findings,
) {
    // `ports` includes `tls_ports`.
    let is_served = |port: u16| {
        spec.floating_ips
            .with_spares()
            .iter()
            .any(|ip| ip.ports.contains(&port))
            || spec
                .nodes
                .iter()
                .flat_map(|node| node.http.iter().chain(&node.https))
                .any(|at| at.port() == port)
    };

    // A condition on a port without a listener never matches. The exception is a trusted proxy in
    // front, which may report any port as the client's.
    for port in route
        .matches
        .ports
        .iter()
        .filter(|port| !is_served(**port) && spec.proxy.trusted_proxies.is_empty())
    {
        let remedy = "add it to `ports` of the [[floating_ip]], and for HTTPS to `tls_ports` too";
        findings.add(
            key("match.ports"),
            format!("no node listens at port {port}"),
            remedy,
        );
    }

    if spec.health.eject_after == 0
        && (!route.eject_status.is_empty() || route.eject_latency.is_some())
    {
        let field = if route.eject_status.is_empty() {
            "eject_latency"
        } else {
            "eject_status"
        };
        findings.add(
            key(field),
            "ejection is disabled",
            "set `eject_after` under [health]",
        );
    }
}

/// Whether every request of the later route matches the earlier one.
fn covers(earlier: &RouteSpec, later: &RouteSpec) -> bool {
    let takes_any_host =
        |route: &RouteSpec| route.hosts.is_empty() || route.hosts.iter().any(|host| host == "*");
    let covers_hosts = takes_any_host(earlier)
        || (!takes_any_host(later) && later.hosts.iter().all(|host| earlier.hosts.contains(host)));
    let covers_path = match earlier.path.strip_suffix('*') {
        Some(beginning) => later.path.starts_with(beginning),
        None => later.path == earlier.path,
    };
    // A route that normalises paths also matches other spellings of its path.
    let covers_spellings = earlier.normalize_path || !later.normalize_path || earlier.path == "/*";

    covers_hosts && covers_path && covers_spellings && earlier.matches.is_any()
}
