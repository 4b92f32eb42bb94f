//! Lines that resemble a key of twinsite, and mean something else in Caddy 2.11.

use super::warnings::{assert_no_warning, assert_note, assert_warning};
use super::{adapted, assert_error, routes, site};

fn proxy(lines: &str) -> String {
    site(&format!("reverse_proxy a:1 {{\n{lines}\n}}"))
}

fn transport(lines: &str) -> String {
    proxy(&format!("transport http {{\n{lines}\n}}"))
}

/// Returns the timeouts for a response, a body and a tunnel.
fn timeouts(lines: &str) -> String {
    let route = adapted(&transport(lines)).routes.remove(0);
    format!(
        "{} {} {}",
        route.response_timeout, route.body_idle_timeout, route.tunnel_idle_timeout
    )
}

/// Returns the header edits of the first route.
fn edits(text: &str) -> String {
    routes(text)[0]
        .split_once("RoundRobin")
        .unwrap()
        .1
        .trim()
        .to_owned()
}

#[test]
fn a_read_timeout_limits_a_long_poll_too_and_a_write_timeout_no_silence() {
    assert_eq!(timeouts("read_timeout 5m"), "5m 5m 5m");
    assert_eq!(
        timeouts("read_timeout 5m\nresponse_header_timeout 10s"),
        "10s 5m 5m"
    );
    assert_eq!(
        timeouts("read_timeout 5s\nresponse_header_timeout 10s"),
        "5s 5s 5s"
    );
    assert_eq!(timeouts("read_timeout 0"), "1h 1h 7days");
    assert_eq!(timeouts("write_timeout 5s"), "1m 1m 10m");
    assert_note(&transport("write_timeout 5s"), "4:1", "was omitted");
}

#[test]
fn a_limit_that_caddy_lacks_is_named() {
    assert_warning(
        &site("reverse_proxy a:1"),
        "2:1",
        "long poll after 1m, on a quiet stream",
    );
    assert_warning(
        &transport("response_header_timeout 5m"),
        "2:1",
        "gives up on a quiet stream",
    );

    assert_no_warning(&transport("read_timeout 1h"), "gives up");
    assert_warning(
        &proxy("health_uri /up"),
        "2:1",
        "waits 5s for the health page, and twinsite 800ms",
    );
    assert_warning(&proxy("health_uri /up"), "2:1", "every 30s");
    assert_no_warning(
        &proxy("health_uri /up\nhealth_timeout 1s\nhealth_interval 2s"),
        "Caddy probes",
    );
    assert_warning(&proxy("max_fails 3\nfail_duration 30s"), "3:1", "in a row");
}

#[test]
fn zero_idle_connections_are_the_default_and_off_is_for_all() {
    let idle = |lines| adapted(&transport(lines)).idle_per_upstream_max;
    assert_eq!(idle("keepalive_idle_conns_per_host 0"), None);
    assert_eq!(
        idle("keepalive off\nkeepalive_idle_conns_per_host 5"),
        Some(0)
    );
    assert_warning(
        &transport("keepalive off"),
        "4:1",
        "applies to all upstreams",
    );
}

#[test]
fn an_upstream_with_tls() {
    assert_warning(&transport("tls"), "2:1", "the client's `Host`");
    assert_no_warning(
        &site("reverse_proxy https://a {\nheader_up Host {hostport}\n}"),
        "`Host`",
    );
    assert_warning(&transport("tls\nversions 2"), "5:10", "gRPC cannot pass");

    for pool in [
        "tls_trust_pool file /ca.pem",
        "tls_trust_pool file {\npem_file /ca.pem\n}",
    ] {
        assert_eq!(
            adapted(&transport(pool)).upstreams[0].tls.ca_file,
            Some("/ca.pem".into())
        );
    }
}

#[test]
fn a_request_header_that_only_resembles_ours_is_kept() {
    assert_eq!(edits(&proxy("header_up Host {host}")), ">host={host}");
    assert_eq!(
        edits(&proxy("header_up X-Real-IP {remote_host}")),
        ">x-real-ip={remote_ip}"
    );
    assert_eq!(
        edits(&proxy("header_up X-Forwarded-For {client_ip}")),
        ">x-forwarded-for={client_ip}"
    );

    assert_eq!(
        edits(&proxy("header_up -X-Forwarded-For")),
        ">-x-forwarded-for >-x-real-ip"
    );
    assert_eq!(
        edits(&proxy(
            "header_up -X-Forwarded-For\nheader_up X-Real-IP {client_ip}"
        )),
        ">-x-forwarded-for"
    );
}

#[test]
fn no_request_header_passes_that_caddy_removes() {
    let copy =
        "request_header -X-User\nreverse_proxy a:1 {\nheader_up Remote-User {header.X-User}\n}";
    assert_error(&site(copy), "3:1", "although line 2 changes that header");
    assert_error(&proxy("header_up -*"), "3:11", "several headers");
    assert_eq!(edits(&proxy("header_up -Host")), ">host={upstream}");
    assert_warning(
        &site("request_header X-Forwarded-Proto https\nreverse_proxy a:1"),
        "2:1",
        "overwrites it",
    );
}

#[test]
fn a_header_leaves_the_cookies_of_the_upstream() {
    let before = |line| site(&format!("header {line}\nreverse_proxy a:1"));
    assert_eq!(edits(&before("Set-Cookie a=b")), "<+set-cookie=a=b");
    assert_eq!(edits(&before(">Set-Cookie a=b")), "<set-cookie=a=b");
    assert_warning(&before("X-A b"), "2:1", "without `defer`");
    assert_no_warning(&before(">X-A b"), "without `defer`");
    assert_no_warning(&site("header X-A b\nrespond 200"), "without `defer`");
    assert_warning(
        &proxy("header_down Cache-Control max-age=99"),
        "2:1",
        "also on its own errors",
    );
}

#[test]
fn the_upstreams_cache_control_stays_unless_it_is_replaced_on_purpose() {
    let with = |sign| site(&format!("header {sign}Cache-Control a\nreverse_proxy a:1"));
    assert_eq!(edits(&with("")), "<+cache-control=a");
    assert_eq!(edits(&with("+")), "<+cache-control=a");
    assert_eq!(edits(&with(">")), "<cache-control=a");
    for sign in ["", "+", "?", ">"] {
        assert_no_warning(&with(sign), "without `defer`");
    }
}

#[test]
fn an_http_site_behind_a_proxy_gets_requests_that_began_as_https() {
    let text = format!(
        "{{\nservers {{\ntrusted_proxies static 192.0.2.1\n}}\n}}\n{}",
        site("respond 204")
    );
    assert_eq!(routes(&text), ["answer: any://a.org/* -> 204 \"\""]);
    assert_warning(&text, "3:1", "follow their headers");
}

#[test]
fn a_line_with_a_harmless_equivalent_loads_with_a_note_or_a_warning() {
    for (text, place, words) in [
        (site("abort /a\nrespond 200"), "2:1", "an empty 403"),
        (site("push\nrespond 200"), "2:1", "was omitted"),
        (site("respond 403 {\nclose\n}"), "3:1", "stays open"),
        (proxy("lb_policy random_choose 2"), "3:11", "least_conn"),
        (transport("max_response_header 1MB"), "4:1", "no meaning"),
    ] {
        assert_note(&text, place, words);
    }

    for (text, place, words) in [
        (site("header Server\nrespond 200"), "2:8", "empty value"),
        (
            proxy("header_up X-A 1\nheader_up X-A 2"),
            "4:11",
            "only the last value",
        ),
        (proxy("request_buffers 4KB"), "3:1", "in chunks"),
    ] {
        assert_warning(&text, place, words);
    }

    assert_eq!(edits(&proxy("header_up X-A 1\nheader_up X-A 2")), ">x-a=2");
    assert_eq!(
        routes(&site("respond 200\nabort /a"))[0],
        "a: http://a.org/a -> 403 \"\""
    );
    assert_eq!(
        routes(&format!(
            "{{\nhttp_port 80\nhttps_port 443\n}}\n{}",
            site("respond 200")
        ))
        .len(),
        1
    );
}

#[test]
fn a_header_matcher_keeps_the_case_of_its_value() {
    let regexes = |matcher: &str| {
        let text = site(&format!("@a header {matcher}\nrespond @a 200"));
        let route = adapted(&text).routes.remove(0);
        let regexes = route.matches.header_regex.into_values();
        regexes
            .map(|it| it.compiled().to_string())
            .collect::<Vec<_>>()
    };

    assert_eq!(regexes("X-Key Se.cret"), [r"^Se\.cret$"]);
    assert_eq!(regexes("User-Agent *Bot*"), ["Bot"]);
    assert!(regexes("Connection *Upgrade*").is_empty());
}
