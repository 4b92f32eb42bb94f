//! The connection settings of an upstream: its socket, its limit, reuse and the PROXY header.

use crate::fixture::{
    TestProxy, ask, get, read_until, reserved_address, scripted, upstream, websocket,
};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UnixListener};
use twinsite_model::spec::{HumanDuration, ProxyProtocol};
use twinsite_test_support::until;

#[tokio::test]
async fn an_idle_connection_is_not_reused_near_its_timeout() {
    let pause = Duration::from_millis(600);
    for (line, own, is_reused) in [
        ("timeout=60", pause * 100, true),
        ("max=9, timeout=1", pause * 100, false),
        ("max=9", pause / 2, false),
    ] {
        let upstream = scripted(move |mut stream| async move {
            let response = format!(
                "HTTP/1.1 204 {}\r\nKeep-Alive: {line}\r\n\r\n",
                stream.peer_addr().unwrap()
            );
            let (reader, mut writer) = stream.split();
            let mut lines = BufReader::new(reader).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if line.is_empty() {
                    writer.write_all(response.as_bytes()).await.unwrap();
                }
            }
        });

        let proxy = TestProxy::with(&[("one", upstream.await)], |spec| {
            spec.upstreams[0].keep_alive_timeout = Some(HumanDuration(own));
        })
        .await;
        let mut client = TcpStream::connect(proxy.own).await.unwrap();
        let mut source = async || {
            client
                .write_all(b"GET /web/ HTTP/1.1\r\nHost: a\r\n\r\n")
                .await
                .unwrap();
            let status = read_until(&mut client, b"\r\n").await;
            read_until(&mut client, b"\r\n\r\n").await;
            status
        };
        let first = source().await;
        tokio::time::sleep(pause).await;
        assert_eq!(source().await == first, is_reused, "{line}");
    }
}

#[tokio::test]
async fn each_client_gets_its_own_proxy_header_on_a_unix_socket() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let proxy = TestProxy::with(&[("one", reserved_address())], |spec| {
        spec.upstreams[0].address = format!("unix:{}", path.display());
        spec.upstreams[0].proxy_protocol = Some(ProxyProtocol::V1);
    })
    .await;

    let mut open = Vec::new();
    for _ in 0..3 {
        let mut client = TcpStream::connect(proxy.own).await.unwrap();
        client.write_all(get("/web/").as_bytes()).await.unwrap();
        let mut server = tokio::time::timeout(crate::fixture::SOON, listener.accept())
            .await
            .unwrap()
            .unwrap()
            .0;

        let wanted = format!(
            "PROXY TCP4 127.0.0.1 127.0.0.1 {} {}\r\nGET /web/",
            client.local_addr().unwrap().port(),
            proxy.own.port()
        );
        assert!(
            read_until(&mut server, b"\r\n\r\n")
                .await
                .starts_with(wanted.as_bytes())
        );

        server
            .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            .await
            .unwrap();
        read_until(&mut client, b"204").await;
        open.push(server);
    }
}

#[tokio::test]
async fn requests_pass_over_a_full_upstream_and_wait_if_all_are_full() {
    let upstreams = [
        ("one", upstream("one").await),
        ("two", upstream("two").await),
    ];
    let mut proxy = TestProxy::with(&upstreams, |spec| {
        spec.upstreams
            .iter_mut()
            .for_each(|it| it.connections_max = Some(1));
    })
    .await;
    let to = proxy.own;
    let first = websocket(proxy.own, "/web/").await;
    let _second = websocket(to, "/web/").await;
    assert_eq!(proxy.proxy.connections().len(), 2);

    until("the handshakes have ended", || {
        proxy.proxy.load().requests == 0
    })
    .await;

    let waiting = tokio::spawn(async move { ask(to, &get("/web/")).await });
    until("a request waits", || proxy.proxy.load().requests == 1).await;
    proxy.change(|spec, _| spec.routes[1].response_timeout.0 = Duration::from_millis(50));
    assert!(
        ask(to, &get("/web/"))
            .await
            .contains("at its limit of connections")
    );
    drop(first);
    assert!(waiting.await.unwrap().starts_with("HTTP/1.1 200 "));
}
