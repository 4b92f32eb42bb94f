//! Upgrades to other protocols than WebSocket.

use crate::dying_upstreams::proxy_for;
use crate::fixture::{SOON, TestProxy, ask, public, read_until, scripted};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use twinsite_test_support::until;

/// Starts a proxy whose upstream accepts every upgrade and then echoes, beginning with the request
/// body.
async fn allowing(protocols: &[&str]) -> TestProxy {
    let one = scripted(|mut stream| async move {
        let head = String::from_utf8(read_until(&mut stream, b"\r\n\r\n").await).unwrap();
        let Some(line) = head.lines().find(|line| line.starts_with("upgrade: ")) else {
            return stream
                .write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
                .await
                .unwrap();
        };
        let response = format!("HTTP/1.1 101 UPGRADED\r\nconnection: upgrade\r\n{line}\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
        let (mut from, mut to) = stream.split();
        drop(tokio::io::copy(&mut from, &mut to).await);
    });

    let protocols = protocols
        .iter()
        .map(|protocol| (*protocol).to_owned())
        .collect();
    TestProxy::with(&[("one", one.await)], |spec| {
        spec.routes[1].upgrades = protocols;
    })
    .await
}

fn upgrade(protocol: &str, body: &str) -> String {
    let lines = format!(
        "Connection: Upgrade\r\nUpgrade: {protocol}\r\nContent-Length: {}\r\n",
        body.len()
    );
    format!("POST /web/ HTTP/1.1\r\nHost: x\r\n{lines}\r\n{body}")
}

#[tokio::test]
async fn an_allowed_protocol_becomes_a_byte_tunnel() {
    for (allowed, protocol, body) in [
        ("tcp", "tcp", "{\"Tty\":true}"),
        ("spdy/3.1", "SPDY/3.1", ""),
        ("*", "x", ""),
    ] {
        let bench = allowing(&[allowed]).await;
        let mut stream = TcpStream::connect(bench.own).await.unwrap();
        stream
            .write_all((upgrade(protocol, body) + "cat <early> ").as_bytes())
            .await
            .unwrap();

        let head = String::from_utf8(read_until(&mut stream, b"\r\n\r\n").await).unwrap();
        assert!(
            head.starts_with("HTTP/1.1 101 ") && head.contains(&format!("upgrade: {protocol}\r\n")),
            "{head}"
        );

        stream.write_all(b"late").await.unwrap();
        stream.shutdown().await.unwrap();
        let mut echo = String::new();
        timeout(SOON, stream.read_to_string(&mut echo))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(echo, format!("{body}cat <early> late"));
    }
}

#[tokio::test]
async fn the_tunnel_of_an_early_switch_begins_after_the_whole_body() {
    let bench = allowing(&["tcp"]).await;
    let mut stream = TcpStream::connect(bench.own).await.unwrap();
    let request = upgrade("tcp", "first second");
    let (start, rest) = request.split_at(request.len() - "second".len());

    stream.write_all(start.as_bytes()).await.unwrap();
    let mut echo = Vec::new();
    let early = timeout(Duration::from_millis(100), stream.read_buf(&mut echo)).await;
    assert!(early.is_err(), "{early:?}");

    stream.write_all(rest.as_bytes()).await.unwrap();
    let head = read_until(&mut stream, b"\r\n\r\n").await;
    assert!(head.starts_with(b"HTTP/1.1 101 "));
    stream.write_all(b" third").await.unwrap();
    assert_eq!(
        read_until(&mut stream, b"third").await,
        b"first second third"
    );
}

#[tokio::test]
async fn other_upgrades_are_ignored() {
    let old = upgrade("websocket", "").replace("POST /web/ HTTP/1.1", "GET /web/ HTTP/1.0");
    let any = ["h2c", "H2C", "tcp, h2c", "tcp\r\nUpgrade: h2c", "HTTP/2.0"]
        .map(|name| ("*", upgrade(name, "")));
    for (allowed, request) in any
        .into_iter()
        .chain([("tcp", upgrade("SPDY/3.1", "")), ("*", old)])
    {
        let bench = allowing(&[allowed]).await;
        let mut stream = TcpStream::connect(bench.own).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        assert_eq!(
            &read_until(&mut stream, b"\r\n").await[9..12],
            b"204",
            "{request}"
        );
    }
}

#[tokio::test]
async fn a_switch_to_another_protocol_is_rejected() {
    let mut bench = proxy_for("HTTP/1.1 101 \r\nconnection: upgrade\r\nupgrade: h2c\r\n\r\n").await;
    bench.change(|spec, _| spec.routes[1].upgrades = vec!["*".to_owned()]);
    let answer = ask(
        bench.own,
        &upgrade("tcp", "").replace("Upgrade\r\n", "Upgrade, close\r\n"),
    )
    .await;
    assert!(
        answer.starts_with("HTTP/1.1 502 ") && answer.contains("did not request"),
        "{answer}"
    );
}

#[tokio::test]
async fn a_move_adds_no_close_frame_to_a_byte_tunnel() {
    let bench = allowing(&["tcp"]).await;
    let mut stream = TcpStream::connect(bench.floating).await.unwrap();
    stream
        .write_all(upgrade("tcp", "").as_bytes())
        .await
        .unwrap();
    read_until(&mut stream, b"\r\n\r\n").await;
    bench
        .proxy
        .close_floating(&public(), twinsite_proxy::CloseMode::Planned, SOON)
        .await;

    let mut rest = Vec::new();
    timeout(SOON, stream.read_to_end(&mut rest))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(rest, b"");

    until("the tunnel has ended", || {
        bench.proxy.load().connections == 0
    })
    .await;
}
