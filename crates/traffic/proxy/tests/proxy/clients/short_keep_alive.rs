//! The early close of unused HTTP/2 connections at a service with two entrances.

use super::http2::{client, connected, request};
use super::tls::{Certificate, HOST};
use crate::fixture::{SOON, TestProxy, public, read_until, scripted};
use bytes::Bytes;
use http::{Method, Request, header};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use twinsite_model::ClusterSpec;

/// Longer than the short keep-alive.
const PAUSE: Duration = Duration::from_millis(2_500);

fn from_browser<B>(mut request: Request<B>) -> Request<B> {
    request
        .headers_mut()
        .insert(header::USER_AGENT, "Mozilla/5.0".parse().unwrap());
    request
}

/// Starts a proxy with two entrances. Its upstream responds after `delay`.
async fn two_entrances(delay: Duration) -> TestProxy {
    let upstream = scripted(move |mut stream| async move {
        read_until(&mut stream, b"\r\n\r\n").await;
        sleep(delay).await;
        let response = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\nwhole";
        stream.write_all(response).await.unwrap();
    });

    let mut proxy = TestProxy::new(&[("one", upstream.await)]).await;
    proxy.change(|spec, _| {
        let mut second = spec.floating_ips[0].clone();
        second.name = "second".parse().unwrap();
        second.address = "2001:db8::1".parse().ok();
        second.joins = Some(public());
        spec.floating_ips.push(second);
    });
    proxy
}

#[tokio::test]
async fn a_connection_that_never_had_a_request_ends() {
    let mut proxy = two_entrances(Duration::ZERO).await;
    proxy.change(|spec, _| spec.proxy.head_timeout.0 = 2 * SOON);
    let stream = connected(&mut proxy, &Certificate::new("meet", HOST)).await;

    let (_sender, connection) = h2::client::handshake(stream).await.unwrap();
    drop(timeout(SOON, connection).await.unwrap());
}

#[tokio::test]
async fn a_slow_reader_gets_its_whole_response_before_the_close() {
    let mut proxy = two_entrances(Duration::ZERO).await;
    let stream = connected(&mut proxy, &Certificate::new("meet", HOST)).await;
    let handshake = h2::client::Builder::new()
        .initial_window_size(1)
        .handshake::<_, Bytes>(stream);
    let (mut sender, connection) = handshake.await.unwrap();
    let connection = tokio::spawn(connection);

    let get = from_browser(request(Method::GET, "/web/", "")).map(drop);
    let (response, _) = sender.send_request(get, true).unwrap();
    let mut body = response.await.unwrap().into_body();
    sleep(PAUSE).await;

    let mut received = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        received.extend(data);
    }
    assert_eq!(received, b"whole");
    drop(timeout(SOON, connection).await.unwrap());
}

#[tokio::test]
async fn a_long_request_keeps_its_connection_open() {
    let mut proxy = two_entrances(PAUSE).await;
    let mut sender = client(&mut proxy, &Certificate::new("meet", HOST)).await;

    for _ in 0..2 {
        let response = sender.send_request(from_browser(request(Method::GET, "/web/", "")));
        assert_eq!(response.await.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn one_entrance_or_a_chosen_timeout_keeps_an_idle_connection() {
    let changes: [fn(&mut ClusterSpec); 2] = [
        |spec| spec.floating_ips[1].joins = None,
        |spec| spec.proxy.keep_alive_timeout.0 = Duration::from_mins(1),
    ];

    for change in changes {
        let mut proxy = two_entrances(Duration::ZERO).await;
        proxy.change(|spec, _| change(spec));
        let mut sender = client(&mut proxy, &Certificate::new("meet", HOST)).await;

        sleep(PAUSE).await;
        let response = sender.send_request(request(Method::GET, "/web/", ""));
        assert_eq!(response.await.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn an_idle_connection_of_http1_stays_open() {
    let proxy = two_entrances(Duration::ZERO).await;
    let mut stream = TcpStream::connect(proxy.floating).await.unwrap();

    for pause in [Duration::ZERO, PAUSE] {
        sleep(pause).await;
        let get = b"GET /web/ HTTP/1.1\r\nHost: meet\r\n\r\n";
        stream.write_all(get).await.unwrap();
        assert!(read_until(&mut stream, b"whole").await.ends_with(b"whole"));
    }
}

#[tokio::test]
async fn an_idle_connection_of_another_program_stays_open() {
    let mut proxy = two_entrances(Duration::ZERO).await;
    let mut sender = client(&mut proxy, &Certificate::new("meet", HOST)).await;

    for pause in [Duration::ZERO, PAUSE] {
        sleep(pause).await;
        let response = sender.send_request(request(Method::GET, "/web/", ""));
        assert_eq!(response.await.unwrap().status(), 200);
    }
}
