//! Small Caddyfiles that look harmless, and that a literal translation would get wrong.

use super::{EmptyEnvironment, adapt_options, adapted, document, errors, site};
use crate::adapt::adapt;
use twinsite_model::spec::Sticky;

fn warnings(text: &str) -> String {
    adapted(text)
        .traps
        .iter()
        .map(|trap| format!("{trap}\n"))
        .collect::<Vec<_>>()
        .concat()
}

#[test]
fn ip_hash_for_a_whole_site_keeps_rooms_together() {
    let text = site(
        "reverse_proxy gra-1:3000 gra-2:3000 sbg-1:3000 {\nlb_policy ip_hash\nhealth_uri /ready\n}",
    );
    let route = &adapted(&text).routes[0];
    assert_eq!(
        (route.room_query.as_deref(), route.sticky),
        (Some("roomId"), Some(Sticky::Websocket))
    );
    assert!(
        warnings(&text).contains("3:1: warning: `ip_hash` puts two people"),
        "{}",
        warnings(&text)
    );

    for policy in ["round_robin", "cookie", "header X-A"] {
        assert!(
            warnings(&text.replace("ip_hash", policy)).contains("spreads the people of one room"),
            "{policy}"
        );
    }
    assert!(!warnings(&text.replace("ip_hash", "query roomId")).contains("room"));
}

#[test]
fn socket_io_is_known_in_each_spelling() {
    for path in [
        "/socket.io*",
        "/socket.io/",
        "/Socket.IO/*",
        "/meet/socket.io/*",
    ] {
        let text = site(&format!(
            "handle {path} {{\nreverse_proxy a:1 b:1 {{\nlb_policy ip_hash\n}}\n}}\nrespond 404"
        ));
        assert_eq!(
            adapted(&text).routes[0].room_query.as_deref(),
            Some("roomId"),
            "{path}"
        );
    }
}

#[test]
fn a_cookie_policy_beside_socket_io_is_kept() {
    let text = site(
        "reverse_proxy /socket.io/* a:1 b:1 {\n\
         lb_policy ip_hash\n\
         }\n\
         reverse_proxy a:1 b:1 {\n\
         lb_policy cookie\n\
         }",
    );
    assert_eq!(adapted(&text).routes[1].sticky, Some(Sticky::Cookie));
}

#[test]
fn a_closed_path_is_closed_in_each_spelling() {
    let routes = adapted(&site("respond /metrics 404\nreverse_proxy a:1")).routes;
    assert_eq!(
        (routes[0].normalize_path, routes[1].normalize_path),
        (true, false)
    );
}

#[test]
fn unset_variables_are_named_with_their_place() {
    let found = warnings(
        "{$MEET_DOMAIN}:443 {\n\treverse_proxy {$APP_HOST}:3000 {$EMPTY:} # {$COMMENT}\n}",
    );
    for (place, name) in [("1:1", "MEET_DOMAIN"), ("2:16", "APP_HOST")] {
        assert!(
            found.contains(&format!("{place}: warning: the variable {name} is not set")),
            "{found}"
        );
    }

    assert!(
        !found.contains("EMPTY") && !found.contains("COMMENT"),
        "{found}"
    );
    assert!(
        errors("{$MEET_DOMAIN} {\nreverse_proxy a:1\n}")[0]
            .starts_with("1:1: the variable MEET_DOMAIN")
    );

    let error =
        crate::read("Caddyfile", "a.org {\n}\n{$OTHER} {\n}", &EmptyEnvironment).unwrap_err();
    assert_eq!(error.unset_variables[0].name, "OTHER");
}

#[test]
fn each_service_gets_its_own_probe_path_and_host() {
    let adapted = adapted(
        "http://chat.org {\n\
         reverse_proxy chat:8065 {\n\
         health_uri /ping\n\
         }\n\
         }\n\
         http://app.org {\n\
         reverse_proxy web:3000 {\n\
         health_uri /up\n\
         health_headers {\n\
         Host app.org\n\
         }\n\
         }\n\
         }",
    );

    let probes = adapted
        .upstreams
        .iter()
        .map(|it| (it.health.path.as_deref(), it.health.host.as_deref()));
    assert_eq!(
        probes.collect::<Vec<_>>(),
        [(Some("/ping"), None), (Some("/up"), Some("app.org"))]
    );
    super::warnings::assert_note(&site("reverse_proxy a:1"), "2:1", "`/health`");
}

#[test]
fn a_dynamic_upstream_stands_for_all_its_addresses() {
    for dynamic in [
        "dynamic a {\nname app\nport 3000\nrefresh 5s\n}",
        "dynamic a app 3000",
    ] {
        let upstreams = adapted(&site(&format!(
            "reverse_proxy {{\n{dynamic}\nlb_policy round_robin\n}}"
        )))
        .upstreams;
        assert_eq!(
            (
                upstreams.len(),
                upstreams[0].address.as_str(),
                upstreams[0].dynamic
            ),
            (1, "app:3000", true)
        );
    }

    assert_eq!(
        errors(&site("reverse_proxy {\ndynamic srv app\n}")).len(),
        1
    );
}

#[test]
fn the_remedy_for_caddy_1_works() {
    let text = ":8080 {\n\
         reverse_proxy a:3000 b:3000 {\n\
         lb_policy cookie {\n\
         max_age 1h\n\
         }\n\
         transport http {\n\
         read_timeout 0\n\
         }\n\
         }\n\
         }\n\
         http://b.org {\n\
         @unused expression true\n\
         reverse_proxy https://api.net {\n\
         header_up Host {upstream_hostport}\n\
         }\n\
         }\n\
         http://c.org {\nOLD\n}";

    let errors = adapt(
        &document(&text.replace("OLD", "proxy / c:3000 {\nwebsocket\n}")),
        &adapt_options(),
    )
    .unwrap_err();
    let [error] = errors.as_slice() else {
        panic!("{errors:?}")
    };

    let remedy = error.remedy.split('`').nth(1).unwrap();
    assert_eq!(
        (
            remedy,
            adapted(&text.replace("OLD", remedy)).upstreams.len()
        ),
        ("reverse_proxy c:3000", 4)
    );
}
