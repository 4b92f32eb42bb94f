//! Ambiguous requests and request smuggling. The upstream accepts only strict RFC 9112.
//!
//! For any client input, the upstream must receive only clean requests, and no more of them than
//! the client gets responses.

use crate::fixture::{SOON, TestProxy, scripted};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The requests and violations that the strict server received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ReceivedRequests {
    requests: Vec<(String, Vec<u8>)>,
    violations: Vec<String>,
}

async fn strict_server(got: Arc<Mutex<ReceivedRequests>>) -> SocketAddr {
    scripted(move |mut stream| {
        let got = Arc::clone(&got);
        async move {
            loop {
                match strict_request(&mut stream).await {
                    Ok(Some(request)) => got.lock().requests.push(request),
                    Ok(None) => return,
                    Err(violation) => return got.lock().violations.push(violation),
                }

                if stream
                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }
    })
    .await
}

/// Reads one request. Returns `None` at the end of the connection or if the body is cut off.
async fn strict_request(stream: &mut TcpStream) -> Result<Option<(String, Vec<u8>)>, String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) => head.push(byte),
            Err(_) if head.is_empty() => return Ok(None),
            Err(_) => return Err(format!("half a head: {:?}", String::from_utf8_lossy(&head))),
        }
    }

    let text = String::from_utf8(head).map_err(|error| format!("not text: {error}"))?;
    let clean = text.replace("\r\n", "");
    if clean.contains(['\r', '\n', '\0']) {
        return Err(format!("control characters: {text:?}"));
    }

    let mut lines = text.trim_end_matches("\r\n").split("\r\n");
    let first: Vec<_> = lines.next().unwrap_or_default().split(' ').collect();
    if first.len() != 3 || first[2] != "HTTP/1.1" || !first[1].starts_with('/') {
        return Err(format!("request line: {first:?}"));
    }

    let mut lengths = Vec::new();
    let mut codings = Vec::new();
    let mut hosts = 0;
    for line in lines {
        let Some((name, value)) = line.split_once(':') else {
            return Err(format!("line: {line:?}"));
        };
        if name.is_empty() || name.contains([' ', '\t']) {
            return Err(format!("name: {name:?}"));
        }

        match name.to_ascii_lowercase().as_str() {
            "content-length" => lengths.push(value.trim().to_owned()),
            "transfer-encoding" => codings.push(value.trim().to_ascii_lowercase()),
            "host" => hosts += 1,
            _ => {}
        }
    }

    if hosts != 1 || lengths.len() + codings.len() > 1 {
        return Err(format!(
            "{hosts} hosts, lengths {lengths:?}, codings {codings:?}"
        ));
    }

    let mut body = Vec::new();
    if let Some(length) = lengths.first() {
        if !length.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(format!("length {length:?}"));
        }
        body = vec![0; length.parse().map_err(|_| format!("length {length:?}"))?];
        if stream.read_exact(&mut body).await.is_err() {
            return Ok(None);
        }
    }

    if let Some(coding) = codings.first() {
        if coding != "chunked" {
            return Err(format!("coding {coding:?}"));
        }

        loop {
            let Ok(size) = line(stream).await else {
                return Ok(None);
            };

            let count =
                usize::from_str_radix(&size, 16).map_err(|_| format!("chunk size {size:?}"))?;
            let mut chunk = vec![0; count];
            if stream.read_exact(&mut chunk).await.is_err() {
                return Ok(None);
            }

            body.extend(chunk);
            let Ok(end) = line(stream).await else {
                return Ok(None);
            };
            if !end.is_empty() {
                return Err(format!("after a chunk: {end:?}"));
            }
            if count == 0 {
                break;
            }
        }
    }

    Ok(Some((text, body)))
}

async fn line(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        line.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&line[..line.len() - 2]).into_owned())
}

/// Sends these bytes and returns all data received until the connection closes.
async fn send_raw(to: SocketAddr, what: &[u8]) -> String {
    let mut stream = TcpStream::connect(to).await.unwrap();
    stream.write_all(what).await.unwrap();
    let mut answer = Vec::new();
    let closed = timeout(SOON, stream.read_to_end(&mut answer)).await;
    assert!(
        closed.is_ok(),
        "not closed after {:?}",
        String::from_utf8_lossy(what)
    );
    String::from_utf8_lossy(&answer).into_owned()
}

fn statuses(answers: &str) -> Vec<u16> {
    let heads = answers.match_indices("HTTP/1.1 ");
    heads
        .filter_map(|(at, _)| answers.get(at + 9..at + 12)?.parse().ok())
        .collect()
}

async fn bench() -> (TestProxy, Arc<Mutex<ReceivedRequests>>) {
    let got = Arc::default();
    let bench = TestProxy::new(&[("strict", strict_server(Arc::clone(&got)).await)]).await;
    (bench, got)
}

/// Builds a request with these extra header lines and this body.
fn request(lines: &str, body: &str) -> Vec<u8> {
    format!("POST /web/ HTTP/1.1\r\nHost: meet.example.org\r\n{lines}\r\n{body}").into_bytes()
}

/// A second request that a client tries to smuggle past the proxy.
const HIDDEN: &str = "GET /web/hidden HTTP/1.1\r\nHost: meet.example.org\r\n\r\n";

#[tokio::test]
async fn ambiguous_requests_are_rejected_and_the_connection_closed() {
    let (bench, got) = bench().await;
    let cases: Vec<(&str, Vec<u8>)> = vec![
        (
            "two lengths",
            request("Content-Length: 5\r\nContent-Length: 6\r\n", "hello"),
        ),
        (
            "two lengths in a line",
            request("Content-Length: 5, 6\r\n", "hello"),
        ),
        (
            "a signed length",
            request("Content-Length: +5\r\n", "hello"),
        ),
        (
            "a negative length",
            request("Content-Length: -5\r\n", "hello"),
        ),
        (
            "a hexadecimal length",
            request("Content-Length: 0x5\r\n", "hello"),
        ),
        ("an empty length", request("Content-Length: \r\n", "hello")),
        (
            "a length beyond all numbers",
            request("Content-Length: 99999999999999999999999\r\n", "hello"),
        ),
        (
            "an unknown coding",
            request("Transfer-Encoding: xchunked\r\n", "5\r\nhello\r\n0\r\n\r\n"),
        ),
        (
            "chunked, and then another coding",
            request(
                "Transfer-Encoding: chunked, identity\r\n",
                "5\r\nhello\r\n0\r\n\r\n",
            ),
        ),
        (
            "a space before the colon",
            request("Content-Length : 5\r\n", "hello"),
        ),
        (
            "a tab before the colon",
            request("Transfer-Encoding\t: chunked\r\n", "0\r\n\r\n"),
        ),
        ("a line that goes on", request("X-A: b\r\n c: d\r\n", "")),
        ("NUL in a value", request("X-A: a\0b\r\n", "")),
        ("CR in a value", request("X-A: a\rb\r\n", "")),
        (
            "a name with a control character",
            request("X\x01A: b\r\n", ""),
        ),
        ("no name", request(": b\r\n", "")),
        ("two hosts", request("Host: other.example\r\n", "")),
        ("no host", b"GET /web/ HTTP/1.1\r\n\r\n".to_vec()),
        (
            "a host with a user",
            b"GET /web/ HTTP/1.1\r\nHost: a@b\r\n\r\n".to_vec(),
        ),
        (
            "a space in the target",
            b"GET /web/ a HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        ),
        (
            "an unknown version",
            b"GET /web/ HTTP/3.7\r\nHost: x\r\n\r\n".to_vec(),
        ),
        (
            "CONNECT",
            b"CONNECT meet.example.org:443 HTTP/1.1\r\nHost: meet.example.org:443\r\n\r\n".to_vec(),
        ),
    ];

    for (what, raw) in cases {
        // Any bytes parsed as a second request would get a response too.
        let answers = send_raw(bench.own, &[&raw[..], HIDDEN.as_bytes()].concat()).await;
        let got = std::mem::take(&mut *got.lock());
        assert_eq!(got, ReceivedRequests::default(), "{what}: it came through");
        let statuses = statuses(&answers);
        assert!(
            statuses.len() <= 1 && statuses.iter().all(|status| (400..500).contains(status)),
            "{what}: {answers}"
        );
    }
}

#[tokio::test]
async fn malformed_bodies_never_become_requests() {
    let (bench, got) = bench().await;
    let chunked = |body: &str| request("Transfer-Encoding: chunked\r\n", body);

    for (what, raw) in [
        ("a signed chunk size", chunked("+5\r\nhello\r\n0\r\n\r\n")),
        ("an empty chunk size", chunked("\r\nhello\r\n0\r\n\r\n")),
        (
            "a chunk size in another base",
            chunked("0x5\r\nhello\r\n0\r\n\r\n"),
        ),
        (
            "a chunk size beyond all numbers",
            chunked("fffffffffffffffff\r\nhello\r\n0\r\n\r\n"),
        ),
        (
            "a chunk longer than its size",
            chunked("2\r\nhello\r\n0\r\n\r\n"),
        ),
        (
            "a chunk that ends with LF",
            chunked("5\r\nhello\n0\r\n\r\n"),
        ),
        (
            "an endless extension",
            chunked(&format!("5;{}\r\nhello\r\n0\r\n\r\n", "x".repeat(100_000))),
        ),
    ] {
        let answers = send_raw(bench.own, &[&raw[..], HIDDEN.as_bytes()].concat()).await;
        let got = std::mem::take(&mut *got.lock());
        assert_eq!(got.violations, Vec::<String>::new(), "{what}");
        assert!(got.requests.is_empty(), "{what}: {got:?}");
        assert!(
            statuses(&answers)
                .iter()
                .all(|status| (400..500).contains(status)),
            "{what}: {answers}"
        );
    }
}

#[tokio::test]
async fn unambiguous_requests_are_normalised() {
    let (bench, got) = bench().await;
    let close = "Connection: close\r\n";

    for (what, raw, body) in [
        // RFC 9112 section 6.1: the transfer coding wins, and the length is not forwarded.
        (
            "a coding beside a length",
            request(
                &format!("Content-Length: 3\r\nTransfer-Encoding: chunked\r\n{close}"),
                "5\r\nhello\r\n0\r\n\r\n",
            ),
            "hello",
        ),
        (
            "the same length twice",
            request(
                &format!("Content-Length: 5\r\nContent-Length: 5\r\n{close}"),
                "hello",
            ),
            "hello",
        ),
        (
            "an extension of a chunk",
            request(
                &format!("Transfer-Encoding: chunked\r\n{close}"),
                "5;a=b\r\nhello\r\n0\r\n\r\n",
            ),
            "hello",
        ),
        (
            "lines that end with LF",
            b"POST /web/ HTTP/1.1\n\
             Host: meet.example.org\n\
             Connection: close\n\
             Content-Length: 5\n\n\
             hello"
                .to_vec(),
            "hello",
        ),
        (
            "an absolute target",
            b"GET http://meet.example.org/web/ HTTP/1.1\r\n\
             Host: other.example\r\n\
             Connection: close\r\n\
             \r\n"
                .to_vec(),
            "",
        ),
        (
            "a header that the client calls its connection's",
            request(
                "Connection: close, X-Forwarded-For, Host, X-Secret\r\n\
                 X-Secret: 1\r\n\
                 X-Forwarded-For: 9.9.9.9\r\n",
                "",
            ),
            "",
        ),
        (
            "an upgrade to HTTP/2",
            request(
                "Connection: Upgrade, HTTP2-Settings, close\r\n\
                 Upgrade: h2c\r\n\
                 HTTP2-Settings: AAMAAABkAAQAAP__\r\n",
                "",
            ),
            "",
        ),
        (
            "an upgrade with a body",
            request(
                "Upgrade: websocket\r\nConnection: Upgrade\r\nContent-Length: 5\r\n",
                "hello",
            ),
            "hello",
        ),
    ] {
        let mut stream = TcpStream::connect(bench.own).await.unwrap();
        stream.write_all(&raw).await.unwrap();
        let mut answer = vec![0; 4_096];
        let count = timeout(SOON, stream.read(&mut answer))
            .await
            .unwrap()
            .unwrap();
        let answer = String::from_utf8_lossy(&answer[..count]).into_owned();
        let got = std::mem::take(&mut *got.lock());
        assert_eq!(got.violations, Vec::<String>::new(), "{what}");
        assert!(answer.starts_with("HTTP/1.1 200 "), "{what}: {answer}");
        assert_eq!(got.requests.len(), 1, "{what}");

        let (head, came) = &got.requests[0];
        assert_eq!(String::from_utf8_lossy(came), body, "{what}");
        let head = head.to_ascii_lowercase();
        assert!(
            head.contains("host: meet.example.org\r\n"),
            "{what}: {head}"
        );
        assert!(
            head.contains("x-forwarded-for: 127.0.0.1\r\n"),
            "{what}: {head}"
        );

        for hop in ["upgrade:", "http2-settings:", "x-secret:"] {
            assert!(!head.contains(hop), "{what}: {head}");
        }
    }
}

/// Bytes after an upgrade that the upstream refuses must not be passed through unparsed.
#[tokio::test]
async fn the_proxy_parses_bytes_after_a_refused_upgrade() {
    let (bench, got) = bench().await;
    let upgrade = "GET /web/ HTTP/1.1\r\n\
         Host: meet.example.org\r\n\
         Upgrade: websocket\r\n\
         Connection: Upgrade\r\n\
         Sec-WebSocket-Version: 777\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         \r\n";

    let smuggled = "GET /nowhere HTTP/1.1\r\nHost: meet.example.org\r\nConnection: close\r\n\r\n";
    let answers = send_raw(bench.own, format!("{upgrade}{smuggled}").as_bytes()).await;
    let got = std::mem::take(&mut *got.lock());
    assert_eq!(
        (got.requests.len(), got.violations.len()),
        (1, 0),
        "{got:?}"
    );
    assert_eq!(statuses(&answers), [200, 404], "{answers}");
}

#[tokio::test]
async fn oversized_requests_are_rejected() {
    let (bench, got) = bench().await;
    let long = "x".repeat(100_000);

    let many = "X-A: b\r\n".repeat(2_000);
    for (what, raw, expected) in [
        (
            "a long target",
            format!("GET /web/{long} HTTP/1.1\r\nHost: x\r\n\r\n"),
            &[414, 431][..],
        ),
        (
            "a long header",
            format!("GET /web/ HTTP/1.1\r\nHost: x\r\nX-A: {long}\r\n\r\n"),
            &[431],
        ),
        (
            "many headers",
            format!("GET /web/ HTTP/1.1\r\nHost: x\r\n{many}\r\n"),
            &[431],
        ),
        (
            "a long body",
            "POST /web/ HTTP/1.1\r\nHost: x\r\nContent-Length: 5000\r\nConnection: close\r\n\r\n"
                .to_owned(),
            &[413],
        ),
    ] {
        let answers = send_raw(bench.own, raw.as_bytes()).await;
        let statuses = statuses(&answers);
        assert!(
            statuses.len() == 1 && expected.contains(&statuses[0]),
            "{what}: {answers}"
        );
    }
    assert_eq!(*got.lock(), ReceivedRequests::default());
}

#[tokio::test]
async fn a_slowly_sent_head_times_out() {
    let (mut bench, got) = bench().await;
    bench.change(|spec, _| spec.proxy.head_timeout.0 = Duration::from_secs(1));
    let mut stream = TcpStream::connect(bench.own).await.unwrap();
    let drip = async {
        for byte in b"GET /web/ HTTP/1.1\r\nX-A: "
            .iter()
            .chain(std::iter::repeat_n(&b'a', 10_000))
        {
            if stream.write_all(&[*byte]).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("it may drip without a limit");
    };
    timeout(SOON, drip).await.unwrap();
    assert_eq!(*got.lock(), ReceivedRequests::default());
}
