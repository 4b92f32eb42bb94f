//! With `policy.one_site`, no client stays at a site that the application has left.

use crate::fixture::{SOON, TestProxy, ask, get, read_until, scripted, upstream, websocket};
use futures_util::StreamExt;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use twinsite_model::Verdict;
use twinsite_model::spec::Sticky;

/// Starts a proxy whose application runs on `one` at gra, with `two` at sbg as its standby.
async fn at_gra(one: SocketAddr) -> TestProxy {
    let upstreams = [("one", one), ("two", upstream("two").await)];
    let mut bench = TestProxy::with(&upstreams, |spec| {
        spec.policy.one_site = true;
        spec.upstreams[0].site = "gra".parse().unwrap();
        spec.upstreams[1].site = "sbg".parse().unwrap();
        spec.routes[1].sticky = Some(Sticky::Cookie);
    })
    .await;
    move_application(&mut bench, "gra");
    bench
}

fn move_application(bench: &mut TestProxy, site: &str) {
    bench.state.application_site = Some(site.parse().unwrap());
    bench.proxy.publish(&bench.state);
}

#[tokio::test]
async fn a_cookie_a_room_and_a_websocket_follow_the_application() {
    let mut bench = at_gra(upstream("one").await).await;
    let first = ask(bench.own, &get("/web/")).await;
    let cookie = first.lines().find_map(|it| it.strip_prefix("set-cookie: "));
    let cookie = cookie.unwrap().split(';').next().unwrap();
    let with_cookie = get("/web/").replace("Host:", &format!("Cookie: {cookie}\r\nHost:"));

    for (site, name) in [("sbg", "two"), ("gra", "one")] {
        let mut socket = websocket(bench.own, "/rooms/?roomId=a").await;
        socket.next().await.unwrap().unwrap();
        move_application(&mut bench, site);

        let end = timeout(SOON, socket.next()).await.unwrap();
        assert!(end.unwrap().unwrap().is_close());

        let mut socket = websocket(bench.own, "/rooms/?roomId=a").await;
        let greeting = socket.next().await.unwrap().unwrap();
        assert_eq!(greeting.into_text().unwrap(), name);

        let answer = ask(bench.own, &with_cookie).await;
        assert!(answer.contains(&format!("\r\n\r\n{name}")), "{answer}");
    }
}

#[tokio::test]
async fn no_retry_and_no_verdict_leads_to_the_other_site() {
    let mut bench = at_gra(crate::fixture::reserved_address()).await;
    for verdict in [Verdict::Healthy, Verdict::Unhealthy] {
        bench.judge("one", verdict);
        let answer = ask(bench.own, &get("/web/")).await;
        assert!(answer.starts_with("HTTP/1.1 502"), "{answer}");
    }
}

#[tokio::test]
async fn a_busy_event_stream_ends_with_the_move() {
    let events = scripted(async |mut stream: TcpStream| {
        read_until(&mut stream, b"\r\n\r\n").await;
        let head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n";
        stream.write_all(head).await.unwrap();
        while stream.write_all(b"tick").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });

    let mut bench = at_gra(events.await).await;
    let mut stream = TcpStream::connect(bench.own).await.unwrap();
    stream.write_all(get("/web/").as_bytes()).await.unwrap();
    read_until(&mut stream, b"tick").await;

    // A download would get ten seconds to finish, which are 500 ticks.
    move_application(&mut bench, "sbg");
    let mut rest = String::new();
    drop(
        timeout(SOON, stream.read_to_string(&mut rest))
            .await
            .unwrap(),
    );
    assert!(rest.matches("tick").count() < 100, "{rest}");
}

#[tokio::test]
async fn a_starting_node_holds_requests_until_it_knows_the_site() {
    let mut bench = at_gra(upstream("one").await).await;
    bench.proxy.set_state_in_doubt(true);
    let request = get("/web/");
    let mut answer = std::pin::pin!(ask(bench.own, &request));
    assert!(
        timeout(Duration::from_millis(200), &mut answer)
            .await
            .is_err()
    );

    move_application(&mut bench, "sbg");
    bench.proxy.set_state_in_doubt(false);
    let answer = answer.await;
    assert!(answer.contains("\r\n\r\ntwo"), "{answer}");
}
