//! Quiet streams, and uploads that are refused early.

use crate::clients::http2::{HEADERS, PREFACE, SETTINGS, request};
use crate::fixture::{SOON, TestProxy, ask, get, read_until, scripted};
use bytes::Bytes;
use http::Method;
use http_body_util::Full;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use twinsite_model::Verdict;
use twinsite_model::spec::UpstreamProtocol;

/// A silence that is longer than the interval at which the proxy checks a stream.
const QUIET: Duration = Duration::from_secs(6);

pub(crate) async fn cleartext_http2(stream: TcpStream) -> SendRequest<Full<Bytes>> {
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    sender
}

#[tokio::test]
async fn a_quiet_grpc_call_gets_no_ping() {
    const PING: u8 = 6;

    let upstream = scripted(async |mut stream: TcpStream| {
        read_until(&mut stream, PREFACE).await;
        stream
            .write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0])
            .await
            .unwrap();

        let mut head = [0; 9];
        while let Ok(read) = timeout(QUIET, stream.read_exact(&mut head)).await {
            if read.is_err() || head[3] == PING {
                return;
            }
            stream
                .read_exact(&mut vec![0; u16::from_be_bytes([head[1], head[2]]).into()])
                .await
                .unwrap();
        }

        // Status 200, and the end of stream 1.
        stream
            .write_all(&[0, 0, 1, HEADERS, 5, 0, 0, 0, 1, 0x88])
            .await
            .unwrap();
        drop(stream.read_to_end(&mut Vec::new()).await);
    });

    let proxy = TestProxy::with(&[("one", upstream.await)], |spec| {
        spec.upstreams[0].protocol = UpstreamProtocol::H2c;
    })
    .await;
    let mut client = cleartext_http2(TcpStream::connect(proxy.floating).await.unwrap()).await;
    let mut call = request(Method::POST, "/web/", "a");
    call.headers_mut()
        .insert("content-type", "application/grpc".try_into().unwrap());

    assert_eq!(
        timeout(SOON, client.send_request(call))
            .await
            .unwrap()
            .unwrap()
            .status(),
        200
    );
}

#[tokio::test]
async fn a_quiet_event_stream_ends_only_with_its_upstream_or_the_timeout_of_its_route() {
    let upstream = scripted(async |mut stream: TcpStream| {
        read_until(&mut stream, b"\r\n\r\n").await;
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\nfirst")
            .await
            .unwrap();
        tokio::time::sleep(QUIET).await;
        drop(stream.write_all(b"second").await);
        drop(stream.read_u8().await);
    })
    .await;

    let usual = TestProxy::new(&[("one", upstream)]).await;
    let mut losing = TestProxy::new(&[("one", upstream)]).await;
    let strict = TestProxy::with(&[("one", upstream)], |spec| {
        spec.routes[1].body_idle_timeout.0 = QUIET / 60;
    })
    .await;

    let open = async |to| {
        let mut stream = TcpStream::connect(to).await.unwrap();
        stream.write_all(get("/web/").as_bytes()).await.unwrap();
        read_until(&mut stream, b"first").await;
        stream
    };
    let mut kept = open(usual.own).await;
    let mut lost = open(losing.own).await;
    losing.judge("one", Verdict::Unhealthy);

    let former = TestProxy::new(&[("one", upstream)]).await;
    let mut carried = open(former.own).await;
    let used: Vec<_> = former
        .proxy
        .upstream_silences()
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    former.proxy.set_lost(&used);
    assert!(ask(strict.own, &get("/web/")).await.ends_with("first\r\n"));

    read_until(&mut kept, b"second").await;
    for stream in [&mut lost, &mut carried] {
        timeout(SOON, stream.read_to_end(&mut Vec::new()))
            .await
            .unwrap()
            .unwrap();
    }
}

#[tokio::test]
async fn an_early_refusal_reaches_a_client_that_sends_its_whole_upload_first() {
    const BYTES: usize = 32 << 20;

    let upstream = scripted(async |mut stream: TcpStream| {
        read_until(&mut stream, b"\r\n\r\n").await;
        stream
            .write_all(b"HTTP/1.1 413 No\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
            .await
            .unwrap();
    })
    .await;

    let upload = format!(
        "PUT /web/ HTTP/1.1\r\nHost: a\r\nContent-Length: {BYTES}\r\n\r\n{}",
        "a".repeat(BYTES)
    );
    for max in [0, 1_000] {
        let proxy =
            TestProxy::with(&[("one", upstream)], |spec| spec.proxy.body_bytes_max = max).await;
        let response = ask(proxy.own, &upload).await;
        assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    }
}
