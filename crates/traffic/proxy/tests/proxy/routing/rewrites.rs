//! Rewrites, normalised paths, and the other conditions and options that Caddyfiles use.

use super::routes::{header, with_routes};
use crate::fixture::{ask, get, read_until, scripted, upstream, websocket};
use futures_util::StreamExt;
use std::collections::BTreeSet;
use tokio::io::AsyncWriteExt;

#[tokio::test]
async fn only_a_normalised_route_ignores_case() {
    let routes = "{ name = 'closed', path = '/metrics', normalize_path = true, respond.status = \
         404 }, { name = 'literal', path = '/status', respond.status = 404 }, { name = 'rest' }";
    let proxy = with_routes(&[("one", upstream("one").await)], routes).await;
    for path in ["/metrics", "/METRICS", "/%6Detrics", "//metrics"] {
        assert!(
            ask(proxy.own, &get(path))
                .await
                .starts_with("HTTP/1.1 404 "),
            "{path}"
        );
    }

    assert!(
        ask(proxy.own, &get("//STATUS"))
            .await
            .contains("GET //STATUS HTTP/1.1")
    );
}

#[tokio::test]
async fn the_upstream_gets_the_rewritten_target() {
    let routes = "{ name = 'api', path = '/api/*', strip_prefix = '/api', rewrite = [{ to = \
         '/v2/{query.to}{path}' }], request_headers.set = { X-Was = '{original_uri}', X-Is = \
         '{path}' } }";
    let proxy = with_routes(&[("one", upstream("one").await)], routes).await;
    let answer = ask(proxy.own, &get("/api/a?to=%20HTTP/1.1%0d%0aX:%20y")).await;
    let path = "/v2/%20HTTP/1.1%0D%0AX:%20y/a";
    let query = "?to=%20HTTP/1.1%0d%0aX:%20y";
    assert!(
        answer.contains(&format!("one\nGET {path}{query} HTTP/1.1\r\n")),
        "{answer}"
    );
    assert!(
        answer.contains(&format!("x-was: /api/a{query}\r\n"))
            && answer.contains(&format!("x-is: {path}\r\n")),
        "{answer}"
    );

    assert!(
        ask(proxy.own, &get("/api/a?to=.."))
            .await
            .starts_with("HTTP/1.1 400 ")
    );
    assert_eq!(
        websocket(proxy.own, "/api/socket")
            .await
            .next()
            .await
            .unwrap()
            .unwrap()
            .to_text()
            .unwrap(),
        "one"
    );
}

#[tokio::test]
async fn each_condition_selects_its_requests() {
    let one = upstream("one").await;
    for (conditions, matching, other) in [
        ("paths = ['*.js', '/a/*/b']", "/A/x/b", "/a/x/y/b"),
        ("path_regex = '^/r/[0-9]+$'", "//r/%31", "/R/1"),
        (
            "not = [{ paths = ['/a/*'] }, { hosts = ['*.example.net'] }]",
            "/b",
            "//%61/",
        ),
        (
            "all = [{ after_rewrite = [{ strip_prefix = '/a' }], paths = ['/b'] }]",
            "/a/b",
            "/a/c",
        ),
        (
            "header_regex.Host = '^meet', client_ips = ['127.0.0.0/8'], not = [{ remote_ips = \
             ['127.0.0.0/8'], paths = ['/b'] }]",
            "/a",
            "/b",
        ),
    ] {
        let proxy = with_routes(
            &[("one", one)],
            &format!("{{ name = 'a', match = {{ {conditions} }}, respond.status = 204 }}"),
        )
        .await;
        assert!(
            ask(proxy.own, &get(matching))
                .await
                .starts_with("HTTP/1.1 204 "),
            "{conditions}"
        );
        assert!(
            ask(proxy.own, &get(other))
                .await
                .starts_with("HTTP/1.1 404 "),
            "{conditions}"
        );
    }
}

#[tokio::test]
async fn a_route_matches_by_port() {
    let mut proxy = with_routes(
        &[("one", upstream("one").await)],
        "{ name = 'a', respond.status = 204 }",
    )
    .await;
    let port = proxy.floating.port();
    proxy.change(|spec, _| spec.routes[0].matches.ports = vec![port]);
    assert!(
        ask(proxy.floating, &get("/"))
            .await
            .starts_with("HTTP/1.1 204 ")
    );
    assert!(ask(proxy.own, &get("/")).await.starts_with("HTTP/1.1 404 "));
}

#[tokio::test]
async fn a_captured_group_stays_a_path() {
    let routes = "{ name = 'a', match.path_regex = '(?s)^/old/(.*)', redirect.to = '/{re.1}' }";
    let proxy = with_routes(&[("one", upstream("one").await)], routes).await;
    assert_eq!(
        header(
            &ask(proxy.own, &get("/old//%5Ca%0d%0a%3F/b")).await,
            "location"
        ),
        ["/%5Ca%0D%0A%3F/b"]
    );
}

#[tokio::test]
async fn headers_name_the_upstream_of_the_last_attempt() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let dead = socket.local_addr().unwrap();
    let live = upstream("live").await;
    let routes = "{ name = 'a', balance = 'first', request_headers.set.Host = '{upstream}', \
         response_headers.set.X-By = 'at {upstream}' }";
    let proxy = with_routes(&[("dead", dead), ("live", live)], routes).await;
    let answer = ask(proxy.own, &get("/")).await;
    assert!(
        answer.contains(&format!("\r\nhost: {live}\r\n")),
        "{answer}"
    );
    assert_eq!(header(&answer, "x-by"), [format!("at {live}")]);
}

#[tokio::test]
async fn a_hash_key_replaces_the_address() {
    let upstreams = [
        ("one", upstream("one").await),
        ("two", upstream("two").await),
    ];
    let proxy = with_routes(&upstreams, "{ name = 'a', hash_key = '{query.doc}' }").await;
    let mut seen = BTreeSet::new();
    for doc in 0..40 {
        let is_one = async |path: &str| {
            ask(proxy.own, &get(&format!("{path}?doc={doc}")))
                .await
                .contains("one\nGET")
        };
        let first = is_one("/a").await;
        assert_eq!(is_one("/b").await, first);
        seen.insert(first);
    }
    assert_eq!(seen.len(), 2);
}

#[tokio::test]
async fn a_route_has_its_own_body_limit() {
    let routes = "{ name = 'small', path = '/small', body_bytes_max = 3 }, { name = 'any', \
         body_bytes_max = 0 }";
    let proxy = with_routes(&[("one", upstream("one").await)], routes).await;
    for (path, length, status) in [
        ("/small", 3, "200"),
        ("/small", 4, "413"),
        ("/any", 2_000, "200"),
    ] {
        let head = format!(
            "POST {path} HTTP/1.1\r\n\
             Host: x\r\n\
             Connection: close\r\n\
             Content-Length: {length}\r\n\
             \r\n"
        );
        assert_eq!(
            &ask(proxy.own, &(head + &"x".repeat(length))).await[9..12],
            status,
            "{path} {length}"
        );
    }
}

#[tokio::test]
async fn a_bad_status_or_a_slow_response_ejects() {
    let sick = scripted(|mut stream| async move {
        read_until(&mut stream, b"\r\n\r\n").await;
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        stream
            .write_all(b"HTTP/1.1 503 Busy\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
            .await
            .unwrap();
    });

    let upstreams = [("sick", sick.await), ("well", upstream("well").await)];
    for (keys, third) in [
        ("eject_status = ['5xx']", "200"),
        ("eject_latency = '10ms'", "200"),
        ("eject_status = ['500']", "503"),
    ] {
        let mut proxy = with_routes(
            &upstreams,
            &format!("{{ name = 'a', balance = 'first', {keys} }}"),
        )
        .await;
        proxy.change(|spec, _| {
            spec.health.eject_after = 2;
            spec.health.eject_for.0 = crate::fixture::SOON;
        });
        for status in ["503", "503", third] {
            assert_eq!(&ask(proxy.own, &get("/")).await[9..12], status, "{keys}");
        }
    }
}
