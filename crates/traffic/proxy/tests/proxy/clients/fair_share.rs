//! One address takes all that it can get, and another is still served.

use super::http2::request;
use crate::fixture::{SOON, TestProxy, get, read_until, scripted, serve};
use crate::streams::cleartext_http2;
use http::Method;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use twinsite_model::spec::ProxySpec;
use twinsite_test_support::until;

const MAX: u32 = 32;
pub(crate) const UPGRADE: &str = "GET /rooms/?roomId=r HTTP/1.1\r\n\
     Host: a\r\n\
     Connection: upgrade\r\n\
     Upgrade: websocket\r\n\
     Sec-WebSocket-Version: 13\r\n\
     Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
     \r\n";

/// Connects from `127.0.0.HOST`, and sends a text.
pub(crate) async fn send(host: u8, to: SocketAddr, text: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    let mut stream = socket.connect(to).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

pub(crate) async fn status(stream: &mut (impl AsyncRead + Unpin)) -> String {
    String::from_utf8_lossy(&read_until(stream, b"\r\n").await[9..12]).into_owned()
}

/// Starts a proxy whose upstream never responds to a POST, and sends an endless body for a PUT.
async fn proxy(change: impl FnOnce(&mut ProxySpec)) -> TestProxy {
    let upstream = scripted(async |mut stream: TcpStream| {
        let mut start = [0; 2];
        drop(stream.peek(&mut start).await);
        match &start {
            b"PO" => drop(stream.read_to_end(&mut Vec::new()).await),
            b"PU" => {
                let mut response = b"HTTP/1.1 200 OK\r\n\r\n".chain(tokio::io::repeat(0));
                drop(tokio::io::copy(&mut response, &mut stream).await);
            }
            _ => serve("one", stream).await,
        }
    });

    TestProxy::with(&[("one", upstream.await)], |spec| {
        spec.proxy.connections_max = MAX;
        spec.proxy.idle_per_upstream_max = 0;
        change(&mut spec.proxy);
    })
    .await
}

#[tokio::test]
async fn the_largest_client_gives_way_in_every_state() {
    let upload = "POST /web/ HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\na";
    for text in [
        "",
        "GET /web/ HT",
        upload,
        "PUT /web/ HTTP/1.1\r\nHost: a\r\n\r\n",
        UPGRADE,
    ] {
        let proxy = proxy(|_| ()).await;
        let mut open = Vec::new();
        for _ in 0..MAX {
            open.push(send(2, proxy.floating, text).await);
        }

        let is_full = || proxy.proxy.load().connections == MAX;
        until("the node is full", || {
            is_full() && (text != UPGRADE || proxy.proxy.load().tunnels == MAX)
        })
        .await;
        assert_eq!(
            proxy.proxy.overload(),
            None,
            "one address may use all the room"
        );

        for to in [proxy.floating, proxy.own] {
            assert_eq!(status(&mut send(2, to, &get("/web/")).await).await, "503");
            let mut other = send(3, to, UPGRADE).await;
            assert_eq!(status(&mut other).await, "101", "{text}");
            open.push(other);
            until("one connection has given way", is_full).await;
        }

        assert!(
            proxy
                .proxy
                .overload()
                .unwrap()
                .contains("127.0.0.2 exceeds its share")
        );
    }
}

#[tokio::test]
async fn calls_give_way_neither_to_silent_connections_nor_to_probes() {
    let proxy = proxy(|_| ()).await;
    let mut open = Vec::new();
    for _ in 0..MAX {
        open.push(send(2, proxy.floating, UPGRADE).await);
    }
    until("the node is full", || proxy.proxy.load().tunnels == MAX).await;
    for host in 3..20 {
        open.push(send(host, proxy.floating, "").await);
        assert_eq!(
            status(&mut send(host, proxy.floating, &get("/.well-known/twinsite")).await).await,
            "200"
        );
    }
    assert_eq!(proxy.proxy.load().tunnels, MAX);
}

#[tokio::test]
async fn a_proxy_in_front_counts_by_its_clients() {
    for has_header in [false, true] {
        let front = vec!["127.0.0.2/32".parse().unwrap()];
        let proxy = proxy(|it| {
            if has_header {
                it.proxy_protocol_from = front;
            } else {
                it.trusted_proxies = front;
            }
        })
        .await;

        let mut open = Vec::new();
        for client in (0..MAX).map(|_| "192.0.2.1").chain(["192.0.2.2"]) {
            let text = if has_header {
                format!("PROXY TCP4 {client} 192.0.2.9 1 80\r\n{UPGRADE}")
            } else {
                UPGRADE.replace("Host:", &format!("X-Forwarded-For: {client}\r\nHost:"))
            };
            let mut stream = send(2, proxy.floating, &text).await;
            assert_eq!(status(&mut stream).await, "101");
            open.push(stream);
        }

        assert!(
            proxy
                .proxy
                .overload()
                .unwrap()
                .contains("192.0.2.1 exceeds its share")
        );
    }
}

#[tokio::test]
async fn the_client_with_the_most_http2_requests_gives_way() {
    let proxy = proxy(|_| ()).await;
    let mut large = cleartext_http2(send(2, proxy.own, "").await).await;
    let mut small = cleartext_http2(send(3, proxy.own, "").await).await;
    let open: Vec<_> = (0..MAX)
        .map(|_| Box::pin(large.send_request(request(Method::POST, "/web/", "a"))))
        .collect();
    until("the node is full", || proxy.proxy.load().requests == MAX).await;
    assert_eq!(
        large
            .send_request(request(Method::GET, "/web/", ""))
            .await
            .unwrap()
            .status(),
        503
    );

    assert_eq!(
        small
            .send_request(request(Method::GET, "/web/", ""))
            .await
            .unwrap()
            .status(),
        200
    );
    assert!(
        tokio::time::timeout(SOON, futures_util::future::select_all(open))
            .await
            .unwrap()
            .0
            .is_err()
    );
}
