//! Unusual requests and responses, judged by the RFCs and by other proxies.

use super::http2::{HEADERS, PREFACE, SETTINGS, client, connected, frame, request};
use super::tls::{Certificate, HOST, tls_handshake};
use crate::dying_upstreams::proxy_for;
use crate::fixture::{SOON, TestProxy, ask, get, name, read_until, scripted, upstream};
use http::{Method, Request};
use http_body_util::BodyExt;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use twinsite_model::spec::UpstreamProtocol;

async fn echoing() -> TestProxy {
    TestProxy::new(&[("one", upstream("one").await)]).await
}

/// Sends an HTTP/2 `GET` with `host` and without `:authority`. Returns the body; `None` after a
/// reset.
async fn get_http2(bench: &mut TestProxy, path: &str) -> Option<String> {
    let certificate = Certificate::new("meet", HOST);
    let mut stream = connected(bench, &certificate).await;
    let length = u8::try_from(path.len()).unwrap();
    let head = [
        &[0x82, 0x87, 0x04, length],
        path.as_bytes(),
        b"\x00\x04host\x01x",
    ]
    .concat();

    let request = [
        PREFACE,
        &frame(SETTINGS, 0, 0, &[]),
        &frame(HEADERS, 0x05, 1, &head),
    ]
    .concat();
    stream.write_all(&request).await.unwrap();

    loop {
        let mut header = [0; 9];
        timeout(SOON, stream.read_exact(&mut header))
            .await
            .unwrap()
            .unwrap();

        let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
        stream.read_exact(&mut payload).await.unwrap();
        match header[3] {
            0 => return Some(String::from_utf8(payload).unwrap()),
            3 => return None,
            _ => {}
        }
    }
}

#[tokio::test]
async fn http2_takes_the_host_header_without_an_authority() {
    let answer = get_http2(&mut echoing().await, "/web/").await.unwrap();
    assert!(
        answer.contains("GET /web/ HTTP/1.1\r\nhost: x\r\n"),
        "{answer}"
    );
}

#[tokio::test]
async fn raw_characters_pass_in_targets_and_bodies_stay_unchanged() {
    let body = "GET /<a> HTTP/1.1\r\n\r\n";
    let post = format!(
        "POST /web/<`> HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let answers = ask(
        echoing().await.own,
        &(post + &get(r#"/web/?f={"a":"<#f00>"}"#)),
    )
    .await;

    for wanted in [
        "POST /web/%3C%60%3E HTTP/1.1",
        body,
        "GET /web/?f={%22a%22:%22%3C%23f00%3E%22} HTTP/1.1",
    ] {
        assert!(answers.contains(wanted), "{wanted}: {answers}");
    }
}

#[tokio::test]
async fn rejected_requests_are_counted_and_logged() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new()
        .install_recorder()
        .unwrap();
    let mut bench = echoing().await;
    bench.change(|spec, _| spec.proxy.head_bytes_max = 100_000);

    let cases = [
        (get("/web/ a"), 400),
        (get(&format!("/{}", "x".repeat(66_000))), 414),
        (
            format!("GET / HTTP/1.1\r\n{}\r\n", "A: b\r\n".repeat(101)),
            431,
        ),
        ("GET /web/ HTTP/1.1\r\n\r\n".to_owned(), 400),
        (get("/nowhere"), 404),
    ];

    for (number, (request, status)) in cases.iter().enumerate() {
        assert!(
            ask(bench.own, request)
                .await
                .starts_with(&format!("HTTP/1.1 {status} ")),
            "{status}"
        );
        let line = &bench.access_log(number + 1).await[number];
        assert!(
            line["status"] == *status && line["client"] == "127.0.0.1" && line["error"].is_string(),
            "{line}"
        );
    }

    assert_eq!(get_http2(&mut bench, "/web/?a=\"").await, None);
    let line = &bench.access_log(cases.len() + 1).await[cases.len()];
    assert!(line["status"] == 400 && line["version"] == "2", "{line}");

    let text = recorder.render();
    // Under `cargo test`, other tests add to the same counters.
    for (status, least) in [(400, 2), (414, 1), (431, 1)] {
        let name = format!("twinsite_proxy_requests_malformed_total{{status=\"{status}\"}} ");
        let count: u32 = text
            .lines()
            .find_map(|line| line.strip_prefix(&name))
            .unwrap()
            .parse()
            .unwrap();
        assert!(count >= least, "{text}");
    }
}

const HINTS: &str = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n";
const FINAL: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok";

#[tokio::test]
async fn early_hints_arrive_before_the_upstream_responds() {
    let go = Arc::new(Semaphore::new(0));
    let gate = Arc::clone(&go);
    let one = scripted(move |mut stream| {
        let gate = Arc::clone(&gate);
        async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            stream.write_all(HINTS.as_bytes()).await.unwrap();
            gate.acquire().await.unwrap().forget();
            stream.write_all(FINAL.as_bytes()).await.unwrap();
        }
    });
    let mut bench = TestProxy::new(&[("one", one.await)]).await;
    let mut stream = TcpStream::connect(bench.own).await.unwrap();
    stream.write_all(get("/web/").as_bytes()).await.unwrap();
    assert_eq!(read_until(&mut stream, b"\r\n\r\n").await, HINTS.as_bytes());
    go.add_permits(1);
    assert!(
        read_until(&mut stream, b"\r\n\r\nok")
            .await
            .starts_with(b"HTTP/1.1 200 ")
    );

    let certificate = Certificate::new("meet", HOST);
    bench.enable_tls(&[&certificate]).await;
    let stream = tls_handshake(bench.floating, &certificate.trusted(&[b"h2"]), HOST)
        .await
        .unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let (mut response, _) = sender
        .send_request(Request::get("https://x/web/").body(()).unwrap(), true)
        .unwrap();
    let hints = timeout(
        SOON,
        std::future::poll_fn(|cx| response.poll_informational(cx)),
    )
    .await;
    let hints = hints.unwrap().unwrap().unwrap();
    assert!(
        hints.status() == 103 && hints.headers()["link"] == "</a.css>",
        "{hints:?}"
    );
    go.add_permits(1);
    let response = response.await.unwrap();
    assert!(
        response.status() == 200 && response.headers().contains_key("date"),
        "{response:?}"
    );
}

#[tokio::test]
async fn interim_responses_keep_their_order_and_skip_http_1_0() {
    let bench = proxy_for(format!("HTTP/1.1 102 Processing\r\n\r\n{HINTS}{FINAL}")).await;
    let answers = ask(
        bench.own,
        &format!("GET /web/ HTTP/1.1\r\nHost: x\r\n\r\n{}", get("/web/")),
    )
    .await;
    let statuses: Vec<_> = answers
        .split("HTTP/1.1 ")
        .skip(1)
        .map(|rest| &rest[..3])
        .collect();
    assert_eq!(
        statuses,
        ["102", "103", "200", "102", "103", "200"],
        "{answers}"
    );
    assert!(
        ask(bench.own, "GET /web/ HTTP/1.0\r\n\r\n")
            .await
            .starts_with("HTTP/1.0 200 ")
    );
}

#[tokio::test]
async fn forwarding_headers_with_underscores_are_dropped() {
    let names = [
        "X_Forwarded_For",
        "X-Forwarded_Proto",
        "x_forwarded-host",
        "X_Real_IP",
    ];

    let lines = names.map(|name| format!("{name}: forged\r\n")).concat();
    let answer = ask(
        echoing().await.own,
        &get("/web/").replace("Host", &format!("{lines}X_Own: 1\r\nHost")),
    )
    .await;
    assert!(
        answer.contains("x_own: 1\r\n") && !answer.contains("forged"),
        "{answer}"
    );
}

#[tokio::test]
async fn bad_chunks_get_400_and_unknown_codings_501() {
    let bench = echoing().await;
    for (coding, body, status) in [
        ("chunked", "ZZ\r\n", 400),
        ("chunked", "2\r\nhello\r\n", 400),
        ("chunked", "fffffffffffffffff\r\n", 400),
        ("gzip, chunked", "0\r\n\r\n", 501),
        ("gzip\r\nTransfer-Encoding: chunked", "0\r\n\r\n", 501),
        ("chunked, chunked", "0\r\n\r\n", 400),
        (",chunked", "0\r\n\r\n", 400),
        ("chunked\r\nTransfer-Encoding: chunked", "0\r\n\r\n", 400),
    ] {
        let request =
            format!("POST /web/ HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: {coding}\r\n\r\n{body}");
        let answer = ask(bench.own, &request).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")),
            "{coding}, {body}: {answer}"
        );
    }
}

#[tokio::test]
async fn an_empty_path_is_a_slash_only_in_absolute_targets() {
    let mut bench = echoing().await;
    bench.change(|spec, _| spec.routes[1].path = "/*".to_owned());
    let answer = ask(bench.own, &get("http://a?x=1")).await;
    assert!(
        answer.contains("GET /?x=1 HTTP/1.1\r\nhost: a\r\n"),
        "{answer}"
    );

    assert!(
        ask(bench.own, &get("?x=1"))
            .await
            .starts_with("HTTP/1.1 400 ")
    );
    assert_eq!(
        get_http2(&mut bench, "?x=1").await.unwrap(),
        "the request target does not begin with a slash\n"
    );
}

#[tokio::test]
async fn a_rejected_response_is_explained() {
    for (lines, reason) in [
        ("nonsense\r\n", "invalid name"),
        ("A: b\r\n c\r\n", "folded"),
        ("A: \x01\r\n", "control character"),
        (
            "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n",
            "length is ambiguous",
        ),
    ] {
        let bench = proxy_for(format!("HTTP/1.1 200 OK\r\n{lines}\r\n")).await;
        let answer = ask(bench.own, &get("/web/")).await;
        assert!(
            answer.starts_with("HTTP/1.1 502 ") && answer.contains(reason),
            "{answer}"
        );
        assert!(
            bench.access_log(1).await[0]["error"]
                .as_str()
                .unwrap()
                .contains(reason)
        );
    }
}

#[tokio::test]
async fn only_the_head_limit_restricts_large_response_heads() {
    let lines = format!("Set-Cookie: {}\r\n", "x".repeat(500)).repeat(200);
    let mut bench = proxy_for(format!("HTTP/1.1 200 OK\r\n{lines}\r\n")).await;
    assert!(
        ask(bench.own, &get("/web/"))
            .await
            .contains("larger than proxy.head_bytes_max")
    );

    bench.change(|spec, _| spec.proxy.head_bytes_max = 262_144);
    assert_eq!(
        ask(bench.own, &get("/web/"))
            .await
            .matches("set-cookie: ")
            .count(),
        200
    );
}

#[tokio::test]
async fn response_trailers_reach_a_client_that_accepts_them() {
    let head = "HTTP/1.1 200 OK\r\nTrailer: X-Sum\r\nTransfer-Encoding: chunked\r\n\r\n";
    let bench = proxy_for(format!("{head}2\r\nok\r\n0\r\nX-Sum: 7\r\n\r\n")).await;
    let answer = ask(
        bench.own,
        &get("/web/").replace("Host", "TE: trailers\r\nHost"),
    )
    .await;
    assert!(answer.ends_with("ok\r\n0\r\nx-sum: 7\r\n\r\n"), "{answer}");
}

#[tokio::test]
async fn the_head_limit_applies_to_http2_upstreams() {
    let one = scripted(|stream| async move {
        let Ok(mut connection) = h2::server::handshake(stream).await else {
            return;
        };
        while let Some(Ok((_, mut reply))) = connection.accept().await {
            let response = http::Response::builder().header("x-long", "x".repeat(30_000));
            drop(reply.send_response(response.body(()).unwrap(), true));
        }
    })
    .await;

    for (limit, wanted) in [
        (65_536, "HTTP/1.1 200 "),
        (20_000, "larger than proxy.head_bytes_max"),
    ] {
        let bench = TestProxy::with(&[("one", one)], |spec| {
            spec.upstreams[0].protocol = UpstreamProtocol::H2c;
            spec.proxy.head_bytes_max = limit;
        })
        .await;
        let answer = ask(bench.own, &get("/web/")).await;
        assert!(answer.contains(wanted), "{answer:.300}");
    }
}

#[tokio::test]
async fn rejected_responses_cause_one_warning() {
    let log = tempfile::NamedTempFile::new().unwrap();
    tracing_subscriber::fmt()
        .with_writer(Arc::new(log.reopen().unwrap()))
        .init();

    let mut bench = proxy_for("HTTP/1.1 200 OK\r\nnonsense\r\n\r\n").await;
    bench.change(|spec, _| spec.upstreams[0].name = name("garbled"));
    for _ in 0..3 {
        assert!(
            ask(bench.own, &get("/web/"))
                .await
                .starts_with("HTTP/1.1 502 ")
        );
    }

    let text = std::fs::read_to_string(log.path()).unwrap();
    let warnings = text
        .lines()
        .filter(|line| line.contains("garbled") && line.contains("invalid name"));
    assert_eq!(warnings.count(), 1, "{text}");
}

#[tokio::test]
async fn an_http2_head_request_gets_the_length_without_the_body() {
    let mut bench = echoing().await;
    let mut sender = client(&mut bench, &Certificate::new("meet", HOST)).await;
    let response = sender
        .send_request(request(Method::HEAD, "/nowhere", ""))
        .await
        .unwrap();
    assert_ne!(response.headers()["content-length"], "0");
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "");
}

#[tokio::test]
async fn http2_carries_response_trailers() {
    let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    let mut bench = proxy_for(format!("{head}2\r\nok\r\n0\r\nGrpc-Status: 0\r\n\r\n")).await;
    let mut sender = client(&mut bench, &Certificate::new("meet", HOST)).await;
    let response = sender
        .send_request(request(Method::GET, "/web/", ""))
        .await
        .unwrap();
    assert_eq!(
        response
            .into_body()
            .collect()
            .await
            .unwrap()
            .trailers()
            .unwrap()["grpc-status"],
        "0"
    );
}
