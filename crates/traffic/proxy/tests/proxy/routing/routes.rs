//! Route matching, direct responses, header edits and compression.

use crate::fixture::{SOON, TestProxy, ask, get, read_until, reserved_address, scripted, upstream};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use twinsite_model::spec::{ClusterSpec, RouteSpec};

/// Starts a proxy with this route, given as TOML, before all others.
async fn with_route(upstreams: &[(&'static str, SocketAddr)], written: &str) -> TestProxy {
    let route: RouteSpec = toml::from_str(written).unwrap();
    TestProxy::with(upstreams, |spec: &mut ClusterSpec| {
        spec.routes.insert(0, route);
    })
    .await
}

/// Starts a proxy with only these routes, given as inline tables of TOML.
pub(crate) async fn with_routes(
    upstreams: &[(&'static str, SocketAddr)],
    tables: &str,
) -> TestProxy {
    let mut written: BTreeMap<String, Vec<RouteSpec>> =
        toml::from_str(&format!("routes = [{tables}]")).unwrap();
    TestProxy::with(upstreams, |spec| {
        spec.routes = written.remove("routes").unwrap();
    })
    .await
}

pub(crate) fn header<'a>(answer: &'a str, name: &str) -> Vec<&'a str> {
    let head = answer.split("\r\n\r\n").next().unwrap();
    let lines = head.lines().filter_map(|line| line.split_once(": "));
    lines
        .filter(|(found, _)| found.eq_ignore_ascii_case(name))
        .map(|(_, value)| value)
        .collect()
}

#[tokio::test]
async fn http_is_redirected_to_https() {
    let written = "name = \"to-tls\"\n\
         match.scheme = \"http\"\n\
         redirect.to = \"https://{host}{uri}\"\n\
         response_headers.set.Cache-Control = \"no-store\"\n";
    let bench = with_route(&[("one", upstream("one").await)], written).await;
    let answer = ask(
        bench.own,
        "GET /a%20b?c=d HTTP/1.1\r\nHost: meet.example.org:80\r\nConnection: close\r\n\r\n",
    )
    .await;
    assert!(answer.starts_with("HTTP/1.1 308 "), "{answer}");
    assert_eq!(
        header(&answer, "location"),
        ["https://meet.example.org/a%20b?c=d"]
    );
    assert_eq!(header(&answer, "cache-control"), ["no-store"]);
    assert!(answer.ends_with("\r\n\r\n"), "no body: {answer}");
}

#[tokio::test]
async fn a_route_can_respond_directly() {
    let written = "name = \"robots\"\npath = \"/robots.txt\"\nmatch.methods = [\"GET\", \"HEAD\"]\n\
                   respond = { status = 203, body = \"{method} {path} {header.X-Say}\" }\n";
    let bench = with_route(&[("one", upstream("one").await)], written).await;
    let request = |method| {
        format!(
            "{method} /robots.txt HTTP/1.1\r\nHost: x\r\nX-Say: <b>\r\nConnection: close\r\n\r\n"
        )
    };

    let answer = ask(bench.own, &request("GET")).await;
    assert!(
        answer.starts_with("HTTP/1.1 203 ") && answer.ends_with("\r\n\r\nGET /robots.txt <b>"),
        "{answer}"
    );
    assert_eq!(
        header(&answer, "content-type"),
        ["text/plain; charset=utf-8"]
    );
    assert_eq!(header(&answer, "x-content-type-options"), ["nosniff"]);

    let head = ask(bench.own, &request("HEAD")).await;
    assert!(
        head.starts_with("HTTP/1.1 203 ") && head.ends_with("\r\n\r\n"),
        "{head}"
    );

    let other = ask(bench.own, &request("DELETE")).await;
    assert!(
        other.starts_with("HTTP/1.1 404 "),
        "no route for it: {other}"
    );
}

#[tokio::test]
async fn headers_are_changed_in_both_directions() {
    let written = "name = \"edited\"\n\
         path = \"/web/*\"\n\
         request_headers.remove = [\"X-Secret\"]\n\
         request_headers.set = { X-Forwarded-For = \"{remote_ip}, 192.0.2.1\", X-Via = \
         \"{scheme} {port}\" }\n\
         response_headers.remove = [\"Server\"]\n\
         response_headers.set = { Cache-Control = \"public, max-age=31536000, immutable\" }\n\
         response_headers.add = { X-Served = \"{host}\" }\n";

    let bench = with_route(&[("one", upstream("one").await)], written).await;
    let request =
        "GET /web/x HTTP/1.1\r\nHost: meet.example.org\r\nX-Secret: 1\r\nConnection: close\r\n\r\n";
    let answer = ask(bench.own, request).await;
    let lower = answer.to_lowercase();
    assert!(
        lower.contains("x-forwarded-for: 127.0.0.1, 192.0.2.1\r\n"),
        "{answer}"
    );

    assert!(
        lower.contains(&format!("x-via: http {}\r\n", bench.own.port())),
        "{answer}"
    );
    assert!(!lower.contains("x-secret"), "{answer}");
    assert_eq!(
        header(&answer, "cache-control"),
        ["public, max-age=31536000, immutable"]
    );
    assert_eq!(header(&answer, "x-served"), ["meet.example.org"]);

    // The route's edits also apply to the node's own error responses.
    let nobody = reserved_address();
    let alone = with_route(&[("one", nobody)], written).await;
    let answer = ask(alone.own, &get("/web/")).await;
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    assert_eq!(header(&answer, "x-served").len(), 1, "{answer}");
}

#[tokio::test]
async fn request_and_response_share_one_request_id() {
    let written = "name = \"numbered\"\n\
         path = \"/web/*\"\n\
         request_headers.set.X-Request-Id = \"{request_id}\"\n\
         response_headers.set.X-Answer-To = \"{request_id}\"\n";

    let bench = with_route(&[("one", upstream("one").await)], written).await;
    let mut numbers = BTreeSet::new();
    for _ in 0..3 {
        let request =
            "GET /web/ HTTP/1.1\r\nHost: x\r\nX-Request-Id: mine\r\nConnection: close\r\n\r\n";
        let answer = ask(bench.own, request).await;
        let [number] = header(&answer, "x-answer-to")[..] else {
            panic!("{answer}")
        };

        assert!(
            number.len() == 32 && number.bytes().all(|digit| digit.is_ascii_hexdigit()),
            "{answer}"
        );

        let (_, seen) = answer.split_once("\r\n\r\n").unwrap();
        assert!(
            seen.to_lowercase()
                .contains(&format!("x-request-id: {number}\r\n")),
            "{answer}"
        );
        assert!(!seen.contains("mine"), "{answer}");
        numbers.insert(number.to_owned());
    }
    assert_eq!(numbers.len(), 3);
}

#[tokio::test]
async fn routes_match_on_headers_and_query() {
    let written = "name = \"beta\"\npath = \"/web/*\"\nmatch.headers = { X-Beta = \"y*\" }\n\
                   match.query = { room = \"a b\" }\nrespond.body = \"beta\"\n";
    let bench = with_route(&[("one", upstream("one").await)], written).await;
    let is_beta = async |path: &str, line: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n{line}Connection: close\r\n\r\n");
        ask(bench.own, &request).await.ends_with("beta")
    };
    assert!(is_beta("/web/?room=a+b", "X-Beta: Yes\r\n").await);
    assert!(!is_beta("/web/?room=a+b", "X-Beta: no\r\n").await);
    assert!(!is_beta("/web/?room=a", "X-Beta: yes\r\n").await);
    assert!(!is_beta("/web/?room=a+b", "").await);
    assert!(
        ask(bench.own, &get("/web/"))
            .await
            .starts_with("HTTP/1.1 200 ")
    );
}

/// Starts an upstream that sends this head and body, then closes.
async fn answering(head: &'static str, body: Vec<u8>) -> SocketAddr {
    scripted(move |mut stream| {
        let body = body.clone();
        async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            stream.write_all(head.as_bytes()).await.unwrap();
            stream.write_all(&body).await.unwrap();
        }
    })
    .await
}

#[tokio::test]
async fn text_is_compressed_if_the_client_accepts_it() {
    let text = "The same line, again and again.\n".repeat(2_000);
    let head =
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nETag: \"1\"\r\nConnection: close\r\n\r\n";
    let at = answering(head, text.clone().into_bytes()).await;
    let bench = with_route(
        &[("one", at)],
        "name = \"small\"\ncompress = [\"zstd\", \"gzip\"]\n",
    )
    .await;

    let fetch = async |accepts: &str| {
        let mut stream = TcpStream::connect(bench.own).await.unwrap();
        let request = format!("GET / HTTP/1.0\r\nHost: x\r\nAccept-Encoding: {accepts}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut all = Vec::new();
        stream.read_to_end(&mut all).await.unwrap();

        let end = all
            .windows(4)
            .position(|window| window == b"\r\n\r\n")
            .unwrap()
            + 4;
        (
            String::from_utf8(all[..end].to_vec()).unwrap(),
            all[end..].to_vec(),
        )
    };
    let (head, body) = fetch("gzip, br").await;
    assert_eq!(
        (header(&head, "content-encoding"), header(&head, "etag")),
        (vec!["gzip"], vec!["W/\"1\""]),
        "{head}"
    );

    let mut plain = String::new();
    flate2::read::GzDecoder::new(&body[..])
        .read_to_string(&mut plain)
        .unwrap();
    assert!(
        plain == text && body.len() < text.len() / 10,
        "{} bytes",
        body.len()
    );

    let (head, body) = fetch("zstd;q=1, gzip;q=0.5").await;
    assert_eq!(header(&head, "content-encoding"), ["zstd"], "{head}");
    assert_eq!(
        zstd::stream::decode_all(&body[..]).unwrap(),
        text.as_bytes()
    );

    let (head, body) = fetch("identity").await;
    assert!(
        header(&head, "content-encoding").is_empty() && body == text.as_bytes(),
        "{head}"
    );
    assert_eq!(header(&head, "vary"), ["accept-encoding"]);
}

/// Data from the upstream reaches the client immediately, even when compressed.
#[tokio::test]
async fn a_compressed_response_is_streamed() {
    let (sender, receiver) = tokio::sync::watch::channel(false);
    let at = scripted(move |mut stream| {
        let mut go_on = receiver.clone();
        async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            let head =
                "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n";
            stream
                .write_all(format!("{head}first ").as_bytes())
                .await
                .unwrap();
            go_on.wait_for(|go_on| *go_on).await.unwrap();
            stream.write_all(b"second").await.unwrap();
        }
    })
    .await;

    let bench = with_route(&[("one", at)], "name = \"small\"\ncompress = [\"gzip\"]\n").await;
    let mut stream = TcpStream::connect(bench.own).await.unwrap();
    stream
        .write_all(b"GET / HTTP/1.0\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut stream, b"\r\n\r\n").await;

    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    let mut chunk = [0; 1_024];
    while decoder.get_ref().as_slice() != b"first " {
        let count = tokio::time::timeout(SOON, stream.read(&mut chunk))
            .await
            .unwrap()
            .unwrap();
        assert!(count > 0, "{:?}", decoder.get_ref());
        decoder.write_all(&chunk[..count]).unwrap();
        decoder.flush().unwrap();
    }

    sender.send_replace(true);
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.unwrap();
    decoder.write_all(&rest).unwrap();
    assert_eq!(decoder.finish().unwrap(), b"first second");
}

#[tokio::test]
async fn a_value_stays_in_its_part_of_a_redirect() {
    for (to, path, wanted) in [
        ("{original_path}/", "//evil.example", "/evil.example/"),
        ("{uri}", "/old/\\evil.example", "/%5Cevil.example"),
        (
            "/login?l={query.a}",
            "/?a=de%26admin=1%23",
            "/login?l=de%26admin%3D1%23",
        ),
        ("/login?l={query.a}", "/?a=%C3%A9", "/login?l=%C3%A9"),
        ("/{query.a}", "/?a=/evil.example", "/evil.example"),
        (
            "{query.a}/b",
            "/?a=https://evil.example",
            "https%3A//evil.example/b",
        ),
        (
            "https://a.org{query.a}",
            "/?a=@evil.example",
            "https://a.org/@evil.example",
        ),
        (
            "https://{query.a}.a.org/",
            "/?a=evil.example/",
            "https://evil.example%2F.a.org/",
        ),
        ("//a.org{uri}", "/a%20b?c=d&e", "//a.org/a%20b?c=d&e"),
    ] {
        let route = format!("{{ name = 'a', strip_prefix = '/old', redirect.to = '{to}' }}");
        let proxy = with_routes(&[("one", upstream("one").await)], &route).await;
        assert_eq!(
            header(&ask(proxy.own, &get(path)).await, "location"),
            [wanted],
            "{to}"
        );
    }
}

#[tokio::test]
async fn the_work_for_a_long_target_is_limited() {
    let route = |n| {
        format!(
            "{{ name = 'a{n}', match.path_regex = '/old/(.*)x{n}?$', respond.status = 403 }}, \
             {{ name = 'b{n}', match.query.a = '{n}' }}, "
        )
    };
    let routes = (0..9).cycle().take(100).map(route).collect::<String>()
        + "{ name = 'rest', rewrite = [{ regex = '/new/(.)', replace = '/' }], respond.status \
             = 204 }";
    let proxy = with_routes(&[("one", upstream("one").await)], &routes).await;
    for (start, length, status) in [
        ("/", 60_000, "204"),
        ("/new/", 8_187, "204"),
        ("/new/", 8_188, "414"),
        ("/?a=", 60_000, "204"),
        ("/old/x", 500, "204"),
        ("/old/x", 8_000, "414"),
    ] {
        assert_eq!(
            &ask(proxy.own, &get(&format!("{start}{}", "a".repeat(length)))).await[9..12],
            status,
            "{start}"
        );
    }
}

#[tokio::test]
async fn a_response_for_shared_caches_has_no_affinity_cookie() {
    let route = "{ name = 'a', sticky = 'cookie', response_headers.set.Cache-Control = '{query}' }";
    let proxy = with_routes(&[("one", upstream("one").await)], route).await;
    for (path, cookies) in [("/?private", 1), ("/?max-age=9,public", 0)] {
        assert_eq!(
            header(&ask(proxy.own, &get(path)).await, "set-cookie").len(),
            cookies
        );
    }
}
