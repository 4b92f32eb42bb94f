//! Translation of rewrites, static files, and the matchers and options that come with them.

use super::{adapted, assert_error, site};
use twinsite_model::spec::RouteSpec;

/// Compares the first route of a site with these keys. Keys that they leave out must have their
/// defaults.
#[track_caller]
fn assert_route(directives: &str, keys: &str) {
    let mut route = adapted(&site(directives)).routes.remove(0);
    let mut expected: RouteSpec =
        toml::from_str(&format!("name = '{}'\n{keys}", route.name)).unwrap();
    if !route.upstreams.is_empty() {
        expected.upgrades = vec!["*".to_owned()];
    }
    route.hosts = Vec::new();
    route.upstreams = Vec::new();
    route.matches.scheme = None;
    expected.normalize_path = expected.path != "/*";

    if !keys.contains("balance") {
        expected.balance = route.balance;
    }
    assert_eq!(
        toml::to_string(&route).unwrap(),
        toml::to_string(&expected).unwrap(),
        "{directives}"
    );
}

#[track_caller]
fn assert_proxied(directives: &str, keys: &str) {
    assert_route(&format!("{directives}\nreverse_proxy a:1"), keys);
}

#[track_caller]
fn assert_match(matcher: &str, keys: &str) {
    assert_route(
        &format!("root * /srv\n@x {matcher}\nreverse_proxy @x a:1"),
        &format!("[match]\n{keys}"),
    );
}

#[test]
fn each_rewrite_loads_alone() {
    assert_route(
        "handle_path /api/* {\nreverse_proxy a:1\n}",
        "path = '/api/*'\nstrip_prefix = '/api'",
    );
    assert_route("handle_path /* {\nreverse_proxy a:1\n}", "");
    assert_proxied("uri strip_prefix api", "strip_prefix = '/api'");
    assert_proxied(
        "uri strip_suffix .php",
        "rewrite = [{ strip_suffix = '.php' }]",
    );

    assert_proxied(
        "uri replace a b 2",
        "rewrite = [{ find = 'a', replace = 'b', limit = 2 }]",
    );
    assert_proxied(
        "uri path_regexp /{2,}(a) /${1}",
        "rewrite = [{ regex = '/{2,}(a)', replace = '/${1}' }]",
    );
    assert_proxied("rewrite * /v2{uri}", "rewrite = [{ to = '/v2{uri}' }]");
    assert_proxied(
        "@x path_regexp room ^/r/(.+)\nrewrite @x /?room={re.room.1}",
        "match.path_regex = '^/r/(.+)'\nrewrite = [{ to = '/?room={re.1}' }]",
    );
}

#[test]
fn a_matcher_after_a_rewrite_sees_the_new_path() {
    let inner = "{\nrespond /metrics 404\nreverse_proxy a:1\n}";
    assert_route(
        &format!("handle_path /api/* {inner}"),
        "path = '/api/metrics'\nrespond.status = 404",
    );
    assert_route(
        &format!("handle_path /api* {inner}"),
        "path = '/api*'\n\
         respond.status = 404\n\
         match.all = [{ paths = ['/metrics'], after_rewrite = [{ strip_prefix = '/api' }] }]",
    );
    assert_proxied(
        "rewrite /a /b\nrespond /b 404",
        "path = '/a'\nrespond.status = 404",
    );
}

#[test]
fn a_header_before_a_rewrite_keeps_the_former_path() {
    assert_proxied(
        "header X-A {uri}\nrequest_header X-B {uri}\nuri strip_prefix /a",
        "strip_prefix = '/a'\n\
         response_headers.set.x-a = '{original_uri}'\n\
         request_headers.set.x-b = '{uri}'",
    );
    assert_error(
        &site("handle_path /a/* {\nheader X-A {uri}\nrewrite * /b\n}"),
        "3:1",
        "a later rewrite",
    );
}

#[test]
fn static_files() {
    let files = "[files]\nroot = '/srv'\nindex = ['index.html', 'index.txt']\nhide = ['Caddyfile']";
    assert_route("root * /srv\nfile_server", files);
    assert_route(
        "file_server\ntry_files {path} /index.html\nroot /srv",
        &format!("{files}\ntry_files = ['{{path}}', '/index.html']"),
    );
    assert_route(
        "file_server {\n\
         root /srv\n\
         index a.htm\n\
         hide .git /srv/private /etc\n\
         precompressed br gzip\n\
         }",
        "files = { root = '/srv', index = ['a.htm'], hide = ['Caddyfile', '.git', '/private'], \
         precompressed = ['br', 'gzip'] }",
    );

    assert_route(
        "root * /srv\nfile_server {\npass_thru\n}",
        &format!(
            "match.file = {{ root = '/srv', try_files = ['{{path}}', '{{path}}/index.html', \
             '{{path}}/index.txt'] }}\n\
             {files}"
        ),
    );

    assert_route(
        "root * /srv\ntry_files {path} =410\nfile_server",
        "respond.status = 410\nmatch.not = [{ file = { root = '/srv', try_files = ['{path}'] } }]",
    );
    assert_route(
        "root * /other\nroot /a/* /srv\nfile_server",
        &format!("path = '/a/*'\n{files}"),
    );
}

#[test]
fn each_matcher_loads_alone() {
    assert_match(
        "not path /api/* /b",
        "not = [{ paths = ['/api/*'] }, { paths = ['/b'] }]",
    );
    assert_match(
        "not {\nmethod GET\nnot query a=b\n}",
        "not = [{ methods = ['GET'], not = [{ query.a = 'b' }] }]",
    );
    assert_match("header !X-A", "not = [{ headers.x-a = '*' }]");
    assert_match("path *.js /a/*/b /c", "paths = ['*.js', '/a/*/b', '/c']");
    assert_match("path_regexp ^/a{2}", "path_regex = '^/a{2}'");
    assert_match(
        "header_regexp ua User-Agent ^curl",
        "header_regex.user-agent = '^curl'",
    );

    assert_match(
        "remote_ip 10.1.2.3/8 ::1",
        "remote_ips = ['10.0.0.0/8', '::1/128']",
    );
    assert_match("client_ip 192.0.2.1", "client_ips = ['192.0.2.1/32']");
    assert_match("file", "file = { root = '/srv', try_files = ['{path}'] }");
    assert_match(
        "file {\nroot /a\ntry_files {path}.html\n}",
        "file = { root = '/a', try_files = ['{path}.html'] }",
    );
}

#[test]
fn a_matcher_and_its_negation_leave_no_request() {
    let text = site("@x not path /api/*\nhandle @x {\nrespond a\n}\nhandle /api/* {\nrespond b\n}");
    assert_eq!(
        (adapted(&text).routes.len(), adapted(&text).traps.len()),
        (2, 0)
    );
}

#[test]
fn contradictory_patterns_give_no_route() {
    let text = site(
        "@a path *.js\n\
         @b not path *.js /api/*\n\
         header @a A a\n\
         header @b B b\n\
         respond /api/* api\n\
         respond rest",
    );

    let routes = adapted(&text).routes;
    let edits = |route: &RouteSpec| {
        route
            .response_headers
            .set
            .keys()
            .map(ToString::to_string)
            .collect::<String>()
    };
    let found: Vec<_> = routes
        .iter()
        .map(|route| format!("{} {}", route.path, edits(route)))
        .collect();
    assert_eq!(found[..4], ["/api/* a", "/* a", "/* b", "/api/* "]);
}

#[test]
fn bodies_and_headers() {
    assert_proxied(
        "request_body {\nmax_size 1.5MB\n}",
        "body_bytes_max = 1500000",
    );
    assert_proxied(
        "header ?Cache-Control no-store",
        "response_headers.default.cache-control = 'no-store'",
    );
    assert_proxied(
        "header >Location ^http://(.*) https://$1",
        "response_headers.replace = [{ name = 'location', regex = '^http://(.*)', replace = \
         'https://$1' }]",
    );
    assert_route("error gone 410", "respond.status = 410");
}

#[test]
fn each_proxy_option_loads_alone() {
    for (lines, keys) in [
        (
            "lb_policy cookie",
            "sticky = 'cookie'\nbalance = 'round_robin'",
        ),
        (
            "lb_policy cookie lb secret {\nfallback first\nmax_age 1h\n}",
            "sticky = 'cookie'\nbalance = 'first'",
        ),
        (
            "lb_policy header X-User",
            "hash_key = '{header.x-user}'\nbalance = 'ip_hash'",
        ),
        (
            "lb_policy query doc",
            "hash_key = '{query.doc}'\nbalance = 'ip_hash'",
        ),
        ("lb_policy query roomId", "room_query = 'roomId'"),
        ("lb_policy uri_hash", "hash_key = '{uri}'"),
        (
            "fail_duration 5s\nunhealthy_status 5xx 429\nunhealthy_latency 2s",
            "eject_status = ['5xx', '429']\neject_latency = '2s'",
        ),
        ("unhealthy_status 5xx", ""),
        (
            "header_up Host {upstream_hostport}",
            "request_headers.set.host = '{upstream}'",
        ),
        (
            "transport http {\nread_timeout 0\ndial_timeout 0s\n}",
            "response_timeout = '1h'\nbody_idle_timeout = '1h'\ntunnel_idle_timeout = '7days'",
        ),
    ] {
        assert_route(&format!("reverse_proxy a:1 {{\n{lines}\n}}"), keys);
    }
}
