//! One test for each warning and each note.

use super::{adapt_options, adapted, document, site};
use crate::adapt::{AdaptWarning, adapt};
use crate::adapt_options::AdaptOptions;
use twinsite_model::spec::{Balance, UpstreamProtocol};

/// Expects a warning at `line:column` that contains these words.
#[track_caller]
pub(super) fn assert_warning(text: &str, place: &str, words: &str) {
    assert_listed(&adapted(text).traps, &format!("{place}: warning"), words);
}

/// Expects a note at `line:column` that contains these words.
#[track_caller]
pub(super) fn assert_note(text: &str, place: &str, words: &str) {
    assert_listed(&adapted(text).notes, &format!("{place}: note"), words);
}

#[track_caller]
fn assert_listed(differences: &[AdaptWarning], begin: &str, words: &str) {
    let lines: Vec<_> = differences.iter().map(ToString::to_string).collect();
    let begin = format!("Caddyfile:{begin}: ");
    let is_reported = lines
        .iter()
        .any(|line| line.starts_with(&begin) && line.contains(words));
    assert!(is_reported, "expected {begin}…{words}…, found {lines:#?}");
}

/// Expects neither a warning nor a note with these words.
#[track_caller]
pub(super) fn assert_no_warning(text: &str, words: &str) {
    let adapted = adapted(text);
    let differences = adapted.traps.iter().chain(&adapted.notes);
    let lines: Vec<_> = differences.map(ToString::to_string).collect();
    assert!(!lines.iter().any(|line| line.contains(words)), "{lines:#?}");
}

#[test]
fn trusted_proxies_without_strict_are_warned_of() {
    let text = |strict| {
        format!(
            "{{\nservers {{\ntrusted_proxies static 192.0.2.1\n{strict}\n}}\n}}\n{}",
            site("reverse_proxy a:1")
        )
    };
    assert_warning(&text(""), "3:1", "right-most untrusted address");
    assert_no_warning(&text("trusted_proxies_strict"), "X-Forwarded-For");
}

#[test]
fn h2c() {
    let h2c = "reverse_proxy /a/* a:1 {\ntransport http {\nversions h2c 1.1\n}\n}";
    let text = site(h2c);
    assert_warning(&text, "4:10", "no HTTP/1.1");
    assert_warning(&text, "4:10", "it gets `protocol = \"h2c\"`");
    assert_eq!(adapted(&text).upstreams[0].protocol, UpstreamProtocol::H2c);

    let text = site(&format!("{h2c}\nreverse_proxy a:1"));
    assert_warning(
        &text,
        "4:10",
        "another route to this upstream does not use `h2c`",
    );
    assert_eq!(adapted(&text).upstreams[0].protocol, UpstreamProtocol::Http);
    assert_warning(&site("reverse_proxy h2c://a:1"), "2:15", "no HTTP/1.1");
}

#[test]
fn forwarding_headers_on_responses() {
    let text = site(
        "header {\n\
         X-Forwarded-Proto {scheme}\n\
         X-Real-IP {remote_host}\n\
         X-A b\n\
         }\n\
         reverse_proxy a:1",
    );
    assert_note(&text, "3:1", "`x-forwarded-proto` is set on answers");
    assert_note(&text, "4:1", "`x-real-ip` is set on answers");

    let edits = &adapted(&text).routes[0].response_headers;
    assert_eq!(
        (edits.set.len(), edits.remove.len(), edits.add.len()),
        (1, 0, 0)
    );
}

#[test]
fn ip_hash_on_socket_io() {
    let text = site("reverse_proxy /socket.io/* a:1 b:1 {\nlb_policy ip_hash\n}");
    assert_note(&text, "3:1", "`room_query = \"roomId\"`");
    assert_eq!(
        adapted(&text).routes[0].room_query.as_deref(),
        Some("roomId")
    );

    let kept = adapt(
        &document(&text),
        &AdaptOptions {
            keep_ip_hash: true,
            ..adapt_options()
        },
    )
    .unwrap();
    assert_eq!(
        (&kept.routes[0].room_query, kept.routes[0].balance),
        (&None, Balance::IpHash)
    );

    assert!(
        kept.traps
            .iter()
            .any(|trap| trap.what.contains("two people of one room"))
    );
    assert_warning(
        &site("reverse_proxy /socket.io/* a:1 b:1"),
        "2:1",
        "spread over all instances",
    );
    assert_no_warning(&site("reverse_proxy /socket.io/* a:1"), "room");

    let websockets = "@w {\n\
         path /socket.io/*\n\
         header Upgrade websocket\n\
         }\n\
         reverse_proxy @w a:1 b:1 {\n\
         lb_policy ip_hash\n\
         }";
    assert_warning(
        &site(websockets),
        "6:1",
        "begins with polls, which do not match here: they go to another route",
    );
}

#[test]
fn polls_beside_websockets() {
    let websockets = "@w {\n\
         path /socket.io/*\n\
         header Upgrade websocket\n\
         }\n\
         reverse_proxy @w a:1 b:1 {\n\
         lb_policy ip_hash\n\
         }\n";
    let text = site(&format!(
        "{websockets}reverse_proxy a:1 b:1 {{\nlb_policy first\n}}"
    ));
    assert_note(&text, "6:1", "go to route `rest`; it got `room_query");

    let routes = adapted(&text).routes;
    assert_eq!(
        (routes[1].room_query.as_deref(), routes[1].balance),
        (Some("roomId"), Balance::First)
    );

    let kept = adapt(
        &document(&text),
        &AdaptOptions {
            keep_ip_hash: true,
            ..adapt_options()
        },
    )
    .unwrap();
    assert_eq!(kept.routes[1].room_query, None);

    // Polls that reach only `a` and `c` cannot join a room on `b`.
    let text = site(&format!("{websockets}reverse_proxy a:1 c:1"));
    assert_warning(&text, "6:1", "their session is not known");
    assert_eq!(adapted(&text).routes[1].room_query, None);

    let text = site(&format!(
        "{websockets}reverse_proxy /socket.io/* a:1 b:1 {{\nlb_policy ip_hash\n}}"
    ));
    assert_no_warning(&text, "begins with polls");
}

#[test]
fn no_health_check() {
    assert_note(
        &site("reverse_proxy /socket.io/* a:1"),
        "2:1",
        "WebSockets to dead upstreams",
    );
    assert_note(
        &site("reverse_proxy a:1"),
        "2:1",
        "requests to dead upstreams",
    );
    assert_no_warning(&site("reverse_proxy a:1 {\nhealth_uri /x\n}"), "dead");
}

#[test]
fn plain_http_to_a_tls_port() {
    assert_warning(
        &site("reverse_proxy a:3443 b:3443"),
        "2:15",
        "`httpOnly: true`",
    );
    assert_warning(
        &site("reverse_proxy a:443"),
        "2:15",
        "port 443 is configured as cleartext",
    );

    assert_warning(
        &site("reverse_proxy a:8443"),
        "2:15",
        "port 8443 is configured as cleartext",
    );
    assert_no_warning(&site("reverse_proxy https://a:3443"), "cleartext");
    assert_no_warning(
        &site("reverse_proxy a:3443 {\ntransport http {\ntls\n}\n}"),
        "cleartext",
    );
}

#[test]
fn a_health_page_behind_the_session_store_is_replaced() {
    let text = site("reverse_proxy /socket.io/* a:1 {\nhealth_uri /health\n}");
    assert_note(&text, "3:1", "session store");
    assert_eq!(
        adapted(&text).health.unwrap().probe,
        twinsite_model::spec::ProbeKind::SocketIo
    );
    assert_no_warning(&text.replace("/health", "/well"), "session store");
    assert_no_warning(&text.replace("/socket.io/*", ""), "session store");
}

#[test]
fn each_service_keeps_its_own_probe() {
    let text = site(
        "reverse_proxy /a a:1 {\nhealth_uri /x?y=1\nhealth_status 401\n}\n\
         reverse_proxy b:1 {\nhealth_uri /up\nhealth_port 81\nhealth_headers {\nHost b.org\n}\n}",
    );
    assert_no_warning(&text, "sets a different");

    let probes: Vec<_> = adapted(&text)
        .upstreams
        .iter()
        .map(|upstream| toml::to_string(&upstream.health).unwrap())
        .collect();
    assert_eq!(
        probes,
        [
            "path = \"/x?y=1\"\nstatus = [401]\n",
            "path = \"/up\"\nhost = \"b.org\"\nport = 81\n"
        ]
    );
}

#[test]
fn https_without_a_certificate() {
    assert_note(
        "a.org {\nrespond x\n}",
        "1:1",
        "accepts the terms of service of Let's Encrypt",
    );
    assert_warning(
        "a.org {\ntls internal\nrespond x\n}",
        "1:1",
        "no certificate is ordered",
    );
    assert_no_warning("a.org {\ntls /c.pem /k.pem\nrespond x\n}", "certificate");
    assert_no_warning("http://a.org {\nrespond x\n}", "certificate");
}

#[test]
fn health_checks_that_differ() {
    let text = site(
        "handle /a {\n\
         reverse_proxy a:1 {\n\
         health_uri /x\n\
         }\n\
         }\n\
         reverse_proxy a:1 {\n\
         health_uri /y\n\
         health_timeout 2s\n\
         }",
    );
    assert_warning(&text, "8:1", "line 4 sets a different");

    let health = adapted(&text).health.unwrap();
    assert_eq!(
        (health.path.as_str(), health.timeout.to_string().as_str()),
        ("/x", "2s")
    );
    assert_warning(
        &site("reverse_proxy a:1 {\nhealth_uri /x\nhealth_interval 30s\n}"),
        "4:1",
        "found only after 1m 30s",
    );
    assert_note(
        &site("reverse_proxy a:1 {\nmax_fails 3\n}"),
        "3:1",
        "`fail_duration`",
    );
}

#[test]
fn only_a_probe_interval_that_finds_a_dead_upstream_soon_is_kept() {
    let interval = |written: &str| {
        let text = format!("reverse_proxy a:1 {{\nhealth_uri /x\nhealth_interval {written}\n}}");
        adapted(&site(&text)).health.unwrap().interval.to_string()
    };
    assert_eq!(interval("3s"), "3s");
    assert_eq!(interval("30s"), "1s");
}

#[test]
fn ignored_settings() {
    assert_warning(
        "{\nocsp_stapling off\n}\n:80 {\nrespond x\n}",
        "2:1",
        "no meaning here",
    );
    assert_note("{\ndebug\n}\n:80 {\nrespond x\n}", "2:1", "no meaning here");
    assert_note(
        &site("log_skip /health\nrespond x"),
        "2:1",
        "no meaning here",
    );
    assert_warning(&site("log\nrespond x"), "2:1", "`access_log`");

    let with = |line: &str| site(&format!("reverse_proxy a:1 {{\n{line}\n}}"));
    assert_warning(&with("stream_timeout 24h"), "3:1", "however old");
    let long_timeout = with("transport http {\nread_timeout 24h\n}");
    assert_warning(&long_timeout, "4:1", "at most an hour");

    for (line, words) in [
        ("lb_retries 3", "two other upstreams"),
        ("lb_try_duration 2s", "`retry_percent`"),
        ("flush_interval -1", "forwarded immediately"),
        ("stream_close_delay 5m", "removed upstreams"),
        ("lb_policy random", "one upstream after the other"),
        (
            "transport http {\nkeepalive_interval 30s\n}",
            "closes idle connections",
        ),
    ] {
        let place = match line {
            line if line.starts_with("transport") => "4:1",
            line if line.starts_with("lb_policy") => "3:11",
            _ => "3:1",
        };
        assert_note(&with(line), place, words);
    }
}

#[test]
fn differences_from_caddy() {
    assert_warning(
        "http://*.a.org {\nrespond x\n}",
        "1:1",
        "any number of them",
    );
    assert_warning(
        &site("reverse_proxy localhost:80"),
        "2:15",
        "different machine on each node",
    );
    assert_warning(
        &site("reverse_proxy :3000"),
        "2:15",
        "different machine on each node",
    );

    assert_note(&site("respond /a x"), "1:1", "empty 200");
    assert_no_warning(&site("respond x"), "empty 200");
    assert_note(&site("root /srv\nfile_server"), "3:1", "begin with a dot");
    assert_warning(
        &site("reverse_proxy a:1\nrespond x"),
        "2:1",
        "no request reaches this `reverse_proxy`",
    );

    assert_no_warning(
        &site("route {\nreverse_proxy /a a:1\nrespond x\n}"),
        "no request",
    );
    assert_note(
        "{\nservers {\nprotocols h1 h2 h3\n}\n}\n:80 {\nrespond x\n}",
        "3:17",
        "no HTTP/3",
    );
}

#[test]
fn a_warning_in_a_snippet_is_reported_once() {
    let text =
        "(s) {\nreverse_proxy a:443\n}\nhttp://a.org {\nimport s\n}\nhttp://b.org {\nimport s\n}";
    let traps = adapted(text).traps;
    assert_eq!(
        traps
            .iter()
            .filter(|trap| trap.what.contains("cleartext"))
            .count(),
        1,
        "{traps:#?}"
    );
}

#[test]
fn upgrades_keep_their_meaning_or_get_a_warning() {
    let text = site(
        "reverse_proxy a:1 {\n\
         header_up Upgrade {header.Upgrade}\n\
         transport http {\n\
         max_conns_per_host 9\n\
         }\n\
         }",
    );
    assert_note(&text, "3:11", "is not needed");
    assert_warning(&text, "5:1", "also counts WebSockets");
    assert_eq!(adapted(&text).routes[0].upgrades, ["*"]);
}
