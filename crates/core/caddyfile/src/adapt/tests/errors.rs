//! Each unsupported setting is rejected with a one-line error and its source location.

use super::{assert_error, errors, site};

#[track_caller]
fn in_site(directives: &str, place: &str, words: &str) {
    assert_error(&site(directives), place, words);
}

#[track_caller]
fn in_proxy(line: &str, place: &str, words: &str) {
    in_site(
        &format!("reverse_proxy a:1 b:1 {{\n{line}\n}}"),
        place,
        words,
    );
}

#[track_caller]
fn in_transport(line: &str, place: &str, words: &str) {
    in_proxy(&format!("transport http {{\n{line}\n}}"), place, words);
}

#[test]
fn addresses_of_sites() {
    assert_error("a.org:0 {\n}", "1:1", "port is not a number");
    assert_error("http://a.org:443 {\n}", "1:1", "scheme and port conflict");
    assert_error("ftp://a.org {\n}", "1:1", "scheme is not supported");
    assert_error("a.org/x {\n}", "1:1", "no path");
    assert_error("http://a.org b..org {\n}", "1:14", "not a host");
    assert_error("{http.request.host} {\n}", "1:1", "not a host");
    assert_error(
        "http://a.org {\n}\na.org:80 {\n}",
        "3:1",
        "already a site at line 1",
    );
}

#[test]
fn options() {
    assert_error(
        "{\nhttp_port 8080\n}",
        "2:1",
        "`http_port` is not supported",
    );
    assert_error("{\norder encode first\n}", "2:1", "order of directives");
    assert_error("{\nnonsense\n}", "2:1", "option `nonsense`");
    assert_error("{\nauto_https maybe\n}", "2:12", "value `maybe`");
    assert_error(
        "{\nservers {\ntrusted_proxies cloudflare\n}\n}",
        "3:17",
        "source `cloudflare`",
    );

    assert_error(
        "{\nservers {\ntrusted_proxies static x\n}\n}",
        "3:24",
        "not a range",
    );
    assert_error(
        "{\nservers {\nclient_ip_headers X-Client\n}\n}",
        "3:19",
        "`X-Client`",
    );
    assert_error("{\nservers {\nprotocols h4\n}\n}", "3:11", "protocol `h4`");
}

#[test]
fn unsupported_directives() {
    for name in [
        "forward_auth",
        "php_fastcgi",
        "bind",
        "vars",
        "nonsense",
        "intercept",
    ] {
        in_site(
            &format!(" {name} x"),
            "2:2",
            &format!("directive `{name}` is not supported"),
        );
    }
    in_site("handle {\ntls /a /b\n}", "3:1", "directive `tls`");
}

#[test]
fn rewrites_and_files() {
    in_site("rewrite", "2:1", "wrong number");
    in_site("uri query +a b", "2:5", "operation `query`");
    in_site("uri strip_prefix /a/*", "2:18", "literally");
    in_site("uri strip_prefix {path}", "2:18", "only fixed text");
    in_site("uri replace a b many", "2:17", "not a number");
    in_site("uri path_regexp ( a", "2:17", "regular expression");
    in_site("@x path /a\nhandle_path @x {\n}", "3:1", "needs a path");
    in_site("root * dist", "2:8", "is relative to");
    in_site("root * /srv/{host}", "2:8", "only fixed text");
    in_site("file_server", "2:1", "no `root`");

    in_site("try_files {path}", "2:1", "no `root`");
    in_site("@x not file\nrespond @x y", "3:1", "no `root`");
    in_site("file_server browse", "2:13", "option `browse`");
    in_site("file_server {\nhide a/b\n}", "3:6", "is relative to");
    in_site("try_files /a/*.js", "2:11", "one file");
    in_site("request_body {\nmax_size much\n}", "3:10", "not a size");
    in_site(
        "@x header_regexp a A (.*)\nrespond @x {re.a.1}",
        "3:1",
        "exactly one `path_regexp`",
    );
}

#[test]
fn matchers() {
    let in_matcher =
        |matcher: &str, place, words| in_site(&format!("@x{matcher}\nrespond @x y"), place, words);
    in_site("respond @x y", "2:9", "no matcher `@x`");
    in_site("@x path /a\n@x path /b", "3:1", "defined twice");
    in_site("respond /a/*/[bc] x", "2:9", "only wildcard");
    in_matcher(" not", "2:4", "is empty");
    in_matcher(" {\nnot {\nvars a b\n}\n}", "4:1", "matcher `vars`");
    in_matcher(" not not not not path /a", "2:16", "nested");
    in_matcher(" not path /a//b", "2:13", "no `//`");
    in_matcher(" path_regexp \\pL", "2:16", "regular expression");
    in_matcher(" remote_ip here", "2:14", "not a range");

    in_matcher(" `path('/a')`", "2:4", "matcher `path(");
    in_matcher("", "2:1", "is empty");
    in_matcher(" path", "2:4", "`path` has no value");
    in_matcher(" path a.png", "2:9", "begins with `/`");
    in_matcher(" header X-A", "2:4", "a name and a value");
    in_matcher(" header !X-A x", "2:11", "absent header");
    in_matcher(" header X-A a*b", "2:15", "beginning and at the end");
    in_matcher(" header X-A {host}", "2:15", "placeholder");
    in_matcher(" query a", "2:10", "not a parameter");
    in_matcher(" query a=b*", "2:10", "not a parameter");
    in_matcher(" protocol grpc", "2:13", "protocol `grpc`");
    in_matcher(" host a..b", "2:9", "not a host name");
}

#[test]
fn headers() {
    in_site("header X-A b c d", "2:16", "too many values");
    in_site("header -X-A b", "2:13", "takes no value");
    in_site("header -X-*", "2:8", "several headers");
    in_site("header Connection close", "2:8", "single connection");
    in_site("header \"X A\" b", "2:8", "not the name of a header");
    in_site("header", "2:1", "headers are missing");
    in_site("header X-A b {\nX-B c\n}", "2:1", "unsupported form");
    in_site(
        "header {\nmatch status 200\nX-A b\n}",
        "3:1",
        "tests the response",
    );

    in_site(
        "header +X-A a\nheader +X-A b\nrespond x",
        "3:1",
        "more values",
    );

    in_site("request_header ?X-A b", "2:16", "a default value");
    in_site(
        "header X-A {nonsense}",
        "2:12",
        "no placeholder `{nonsense}`",
    );
    in_site(
        "header X-A {http.request.cookie.a}",
        "2:12",
        "no placeholder",
    );
}

#[test]
fn answers() {
    in_site("redir /a", "2:1", "read as a matcher");
    in_site(
        "redir https://a.org html",
        "2:21",
        "`html` is not a supported redirect",
    );

    in_site("redir https://{nonsense}", "2:7", "no placeholder");
    in_site("redir a b c d", "2:1", "wrong number");
    in_site("respond a 999", "2:11", "not the status");
    in_site("respond a b c", "2:13", "too many arguments");
    in_site("respond x 204", "2:9", "has no body");
    in_site("respond x {\nopen\n}", "3:1", "option `open`");
    in_site("redir \"a\nb\"", "2:7", "control character");
    in_site("encode br", "2:8", "encoding `br`");
    in_site("encode {\ngzip 9\n}", "3:6", "twinsite chooses");
    in_site("encode {\nminimum_length 1\n}", "3:1", "512 bytes");
    in_site("handle", "2:1", "needs a block");
    in_site("handle x {\n}", "2:1", "needs a block");
}

#[test]
fn upstreams() {
    in_site("reverse_proxy", "2:1", "has no upstreams");
    in_site("reverse_proxy udp/a:1", "2:15", "only TCP");
    in_site("reverse_proxy ftp://a", "2:15", "scheme is not supported");
    in_site("reverse_proxy {env.A}:1", "2:15", "placeholder");
    in_site("reverse_proxy a:0", "2:15", "port is not a number");
    in_site("reverse_proxy a:2-1", "2:15", "range of ports");
    in_site("reverse_proxy a_/b:1", "2:15", "only TCP");
    in_site("reverse_proxy a:1 a:1", "2:19", "second time");
    in_site(
        "reverse_proxy /x a:1\nreverse_proxy https://a:1",
        "3:15",
        "TLS and cleartext",
    );
}

#[test]
fn proxies() {
    in_proxy("lb_policy fastest", "3:11", "policy `fastest`");
    in_proxy("lb_policy ip_hash x", "3:19", "has no options");
    in_proxy(
        "lb_policy weighted_round_robin 1",
        "3:1",
        "1 weights for 2 upstreams",
    );

    in_proxy("lb_policy weighted_round_robin 1 0", "3:34", "not a weight");
    in_proxy(
        "lb_retry_match path /a",
        "3:1",
        "subdirective `lb_retry_match`",
    );
    in_proxy("dynamic a x 80", "2:15", "only while the lookup");
    in_proxy(
        "handle_response {\n}",
        "3:1",
        "subdirective `handle_response`",
    );

    in_proxy("@x status 200", "3:1", "subdirective `@x`");
    in_proxy("rewrite /a", "3:1", "subdirective `rewrite`");
    in_proxy("health_port 0", "3:1", "out of bounds");
    in_proxy("unhealthy_status 9xx", "3:18", "status `9xx`");
    in_proxy("health_uri x", "3:12", "begins with `/`");
    in_proxy("health_uri /a?<b>", "3:12", "percent-encoded");
    in_proxy("health_interval soon", "3:17", "not a duration");
    in_proxy("health_interval 1ms", "3:17", "out of bounds");
    in_proxy("health_status 99", "3:15", "not a status");

    in_proxy("health_fails 0", "3:1", "out of bounds");
    in_proxy("max_fails many", "3:11", "not a whole number");
    in_proxy("header_up", "3:1", "wrong number of arguments");
    in_proxy("header_up TE x", "3:11", "single connection");
    in_site(
        "basic_auth {\n{env.ADMIN} x\n}",
        "3:1",
        "replaces this placeholder",
    );

    in_proxy(
        "header_up Host {env.HOST}",
        "3:16",
        "no placeholder `{env.HOST}`",
    );
    in_proxy(
        "trusted_proxies private_ranges",
        "3:1",
        "subdirective `trusted_proxies`",
    );
}

#[test]
fn transports() {
    in_proxy("transport fastcgi", "3:11", "transport `fastcgi`");
    in_proxy("transport http\ntransport http", "4:1", "appears twice");
    in_transport("versions 3", "4:10", "version `3`");
    in_transport("tls\nversions h2c", "5:10", "HTTP/2 without TLS");
    in_transport("tls_trusted_ca_certs ca.pem", "4:22", "is relative to");
    in_transport("tls_server_name {host}", "4:17", "not the name of a host");
    in_transport("dial_timeout 2h", "4:14", "out of bounds");
    in_transport("compression on", "4:13", "only if the client does");

    in_transport("keepalive_idle_conns 20000", "4:1", "out of bounds");
    in_transport("resolvers 1.1.1.1", "4:1", "option `resolvers`");
    in_transport("tls_trust_pool system", "4:1", "wrong number of arguments");
    in_site(
        "reverse_proxy http://a:1 {\ntransport http {\ntls\n}\n}",
        "2:15",
        "protocol of `transport`",
    );
}

#[test]
fn certificates() {
    assert_error(
        "a.org {\ntls c.pem /k.pem\nrespond x\n}",
        "2:5",
        "is relative to",
    );
    assert_error(
        "a.org {\ntls {\non_demand\n}\nrespond x\n}",
        "3:1",
        "option `on_demand`",
    );
    assert_error("a.org {\ntls a b c\nrespond x\n}", "2:1", "wrong number");
}

#[test]
fn size_limits() {
    let edits: Vec<_> = (0..7)
        .map(|n| format!("@m{n} header A{n} a\nheader @m{n} A{n} a"))
        .collect();
    in_site(
        &format!("{}\nrespond x", edits.join("\n")),
        "15:1",
        "more than 6 directives",
    );

    let paths: Vec<_> = (0..70).map(|n| format!("/{n}")).collect();
    in_site(
        &format!("@x path {}\nrespond @x y", paths.join(" ")),
        "2:1",
        "more than 64 routes",
    );

    let many: Vec<_> = (0..1_001).map(|n| format!("respond /{n} x")).collect();
    in_site(&many.join("\n"), "1002:1", "more than 1000 directives");
    let handles: Vec<_> = (0..600)
        .map(|n| format!("handle /{n} {{\nrespond x\n}}"))
        .collect();
    let twice = format!("@m method POST\nheader @m A a\n{}", handles.join("\n"));
    assert_error(&site(&twice), "1:1", "more routes");

    let hosts: Vec<_> = (0..101).map(|n| format!("http://h{n}.org")).collect();
    assert_error(
        &format!("{} {{\nrespond x\n}}", hosts.join(" ")),
        "2:1",
        "more than 100 hosts",
    );
}

#[test]
fn one_run_reports_all_errors() {
    let text = site("root x\nreverse_proxy a:1 {\nnonsense\n}\nredir\nrespond @x y");
    assert_eq!(errors(&text).len(), 4, "{:#?}", errors(&text));
}
