//! Passwords, error pages, and the connection settings of upstreams and listeners.

use super::{adapted, assert_error, site};
use twinsite_model::spec::{ErrorPageSpec, ProxyProtocol, UpstreamProtocol};

#[test]
fn each_route_keeps_its_protocol() {
    let adapted = adapted(&site("reverse_proxy /grpc/* h2c://a:1\nreverse_proxy a:1"));
    let protocols = adapted.routes.iter().map(|route| {
        adapted
            .upstreams
            .iter()
            .find(|it| it.name == route.upstreams[0])
            .unwrap()
            .protocol
    });
    assert_eq!(
        protocols.collect::<Vec<_>>(),
        [UpstreamProtocol::H2c, UpstreamProtocol::Http]
    );
}

#[test]
fn connection_settings_belong_to_the_upstream() {
    let text = "reverse_proxy unix//run/a.sock {\n\
         transport http {\n\
         keepalive 1s\n\
         max_conns_per_host 5\n\
         proxy_protocol v2\n\
         read_buffer 8KB\n\
         }\n\
         }";

    let upstream = adapted(&site(text)).upstreams.remove(0);
    assert_eq!(
        (&*upstream.address, upstream.connections_max),
        ("unix:/run/a.sock", Some(5))
    );
    assert_eq!(
        (
            upstream.keep_alive_timeout.unwrap().0.as_secs(),
            upstream.proxy_protocol
        ),
        (1, Some(ProxyProtocol::V2))
    );
}

#[test]
fn harmless_listener_options_are_warnings() {
    let adapted = adapted(
        "{\n\
         servers :443 {\n\
         protocols h1 h2 h2c\n\
         max_header_size 128KB\n\
         client_ip_headers X-Forwarded-For X-Real-IP\n\
         timeouts {\n}\n\
         }\n\
         }",
    );
    assert_eq!(
        (adapted.head_bytes_max, adapted.traps.len()),
        (Some(128_000), 3)
    );
}

#[test]
fn upstreams_are_counted_while_they_are_read() {
    let ranges: Vec<_> = (0..100)
        .map(|host| format!("to h{host}:1000-1999"))
        .collect();
    assert_error(
        &site(&format!("reverse_proxy {{\n{}\n}}", ranges.join("\n"))),
        "13:4",
        "more than 10000 upstreams",
    );
}

#[test]
fn a_password_protects_only_its_paths() {
    let auth = |path: &str, user: &str| {
        format!(
            "basic_auth {path} {{\n{user} $2a$04${}\n}}\n",
            "a".repeat(53)
        )
    };
    let routes = adapted(&site(
        &(auth("/board/*", "anna") + "reverse_proxy /live/* a:1\nreverse_proxy b:1"),
    ))
    .routes;

    let protected: Vec<_> = routes
        .iter()
        .map(|route| (&*route.path, route.basic_auth.is_some()))
        .collect();
    assert_eq!(
        protected,
        [("/board/*", true), ("/live/*", false), ("/*", false)]
    );
    assert_error(
        &site(&(auth("/a", "anna") + &auth("*", "ben"))),
        "5:1",
        "other users",
    );
}

#[test]
fn error_pages_are_chosen_by_status() {
    let text = "root * /srv\n\
         reverse_proxy a:1\n\
         handle_errors {\n\
         @missing expression {err.status_code} == 404\n\
         handle @missing {\n\
         rewrite * /{err.status_code}.html\n\
         file_server\n\
         }\n\
         respond {err.status_text}\n\
         }\n\
         handle_errors 502 504 {\n\
         header Retry-After 10\n\
         respond Soon 503\n\
         }";

    let wanted = [
        "on = ['502', '504']\nstatus = 503\nbody = 'Soon'\nheaders.Retry-After = '10'",
        "on = ['404']\nfile = '/srv/{status}.html'",
        "on = ['4xx', '5xx']\nbody = '{reason}'",
    ];
    assert_eq!(
        adapted(&site(text)).routes[0].error_pages,
        wanted.map(|page| toml::from_str::<ErrorPageSpec>(page).unwrap())
    );

    assert_error(
        &site("handle_errors {\nreverse_proxy a:1\n}"),
        "3:1",
        "not supported in `handle_errors`",
    );
    assert_error(
        &site("handle_errors {\nrespond /a b\n}"),
        "3:9",
        "matcher `/a`",
    );
}
