//! An upstream that dies within a response: the client gets all that was sent, and sees that it is
//! incomplete.

use crate::clients::http2::{client, request};
use crate::clients::tls::{Certificate, HOST};
use crate::fixture::{SOON, TestProxy, get, read_until, scripted};
use crate::programs::curl;
use bytes::Bytes;
use http::{Method, Response};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use std::io::Read;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use twinsite_model::spec::Compression;

const CRASH: &str = "HTTP/1.1 500 Oops\r\nContent-Length: 100\r\n\r\nstack trace";

/// Starts a proxy whose upstream sends these bytes and closes.
pub(crate) async fn proxy_for(response: impl Into<Bytes>) -> TestProxy {
    let response = response.into();
    let upstream = scripted(move |mut stream| {
        let response = response.clone();
        async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            drop(stream.write_all(&response).await);
        }
    });
    TestProxy::with(&[("one", upstream.await)], |spec| {
        spec.routes[1].compress = vec![Compression::Gzip];
    })
    .await
}

/// Returns the decoded data of a body that must end with an error.
async fn data_before_error(response: Response<Incoming>) -> Vec<u8> {
    assert_eq!(response.status(), 500);
    let is_compressed = response.headers().contains_key("content-encoding");
    let mut body = response.into_body();
    let mut data = Vec::new();
    loop {
        let Some(frame) = timeout(SOON, body.frame()).await.unwrap() else {
            panic!("the body looks complete")
        };
        let Ok(frame) = frame else { break };
        data.extend_from_slice(frame.data_ref().unwrap());
    }

    if !is_compressed {
        return data;
    }

    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(&data[..])
        .read_to_end(&mut plain)
        .unwrap_err();
    plain
}

#[tokio::test]
async fn the_last_bytes_arrive_in_every_framing_and_version() {
    let certificate = Certificate::new("meet", HOST);
    // The long body exceeds the client's HTTP/2 window.
    for (kind, size, is_chunked) in [
        ("image/png", 0, false),
        ("image/png", 11, false),
        ("image/png", 20_000, true),
        ("image/png", 3_000_000, false),
        ("text/event-stream", 11, true),
        ("text/plain", 11, true),
        ("text/plain", 20_000, false),
    ] {
        let sent = "x".repeat(size);
        let rest = if is_chunked {
            format!("Transfer-Encoding: chunked\r\n\r\n{size:x}\r\n{sent}\r\n")
        } else {
            format!("Content-Length: {}\r\n\r\n{sent}", size + 1)
        };
        let mut bench = proxy_for(format!(
            "HTTP/1.1 500 Oops\r\nContent-Type: {kind}\r\n{rest}"
        ))
        .await;

        let mut http2 = client(&mut bench, &certificate).await;
        for _ in 0..5 {
            let io = TokioIo::new(TcpStream::connect(bench.own).await.unwrap());
            let (mut http1, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
            tokio::spawn(connection);
            let mut second = request(Method::GET, "/web/", "");
            second
                .headers_mut()
                .insert("accept-encoding", "gzip".parse().unwrap());

            let first = http::Request::get("/web/")
                .header("host", HOST)
                .header("accept-encoding", "gzip");
            let first = http1
                .send_request(first.body(Empty::<Bytes>::new()).unwrap())
                .await
                .unwrap();

            for response in [first, http2.send_request(second).await.unwrap()] {
                let version = response.version();
                assert_eq!(
                    response.headers().contains_key("content-encoding"),
                    kind == "text/plain"
                );
                let data = data_before_error(response).await;
                assert!(
                    data == sent.as_bytes(),
                    "{version:?}, {kind}: {} of {size} bytes",
                    data.len()
                );
            }
        }
    }
}

#[tokio::test]
async fn curl_sees_the_status_100_of_100_times() {
    let certificate = Certificate::new("meet", HOST);
    let mut bench = proxy_for(CRASH).await;
    bench.enable_tls(&[&certificate]).await;
    let plain = format!("http://{}", bench.own);
    let tls = format!("https://{}", bench.floating);

    // curl's exit codes: 18 is a partial transfer, and 92 a stream reset.
    for (base, version, codes) in [
        (&plain, "1.1", ["18", "18"]),
        (&tls, "1.1", ["18", "56"]),
        (&tls, "2", ["92", "18"]),
    ] {
        let Some(mut curl) = curl() else { return };
        curl.args([
            &format!("--http{version}"),
            "--write-out",
            " %{http_code} %{http_version} %{exitcode}\n",
        ]);

        let output = curl
            .arg(format!("{base}/web/[1-100]"))
            .output()
            .await
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let wanted = codes.map(|code| format!("stack trace 500 {version} {code}"));
        assert_eq!(
            text.lines()
                .filter(|line| wanted.iter().any(|one| one == line))
                .count(),
            100,
            "{text}"
        );
    }
}

#[tokio::test]
async fn the_access_log_reports_an_incomplete_response() {
    let bench = proxy_for(CRASH).await;
    assert!(
        crate::fixture::ask(bench.own, &get("/web/"))
            .await
            .ends_with("\r\n\r\nstack trace")
    );

    let line = &bench.access_log(1).await[0];
    assert_eq!(
        (&line["status"], &line["bytes_out"]),
        (&500.into(), &11.into())
    );
    assert_eq!(line["error"], "the response was cut off before its end");
}
