//! Rooms stay with their tunnels, and sticky clients stay with their upstreams.

use crate::fixture::{
    Client, SOON, TestProxy, ask, get, name, read_until, reserved_address, scripted, upstream,
    websocket,
};
use futures_util::{SinkExt, StreamExt};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use twinsite_model::Verdict;
use twinsite_model::spec::{Balance, Sticky};
use twinsite_test_support::until;

const ROOM: &str = "/rooms/?roomId=a";

type Pair = [(&'static str, SocketAddr); 2];

async fn pair() -> Pair {
    [
        ("one", upstream("one").await),
        ("two", upstream("two").await),
    ]
}

/// A node that alternates between the upstreams unless a client sticks.
async fn node(upstreams: &Pair, sticky: Option<Sticky>) -> TestProxy {
    TestProxy::with(upstreams, |spec| {
        for route in &mut spec.routes {
            route.balance = Balance::RoundRobin;
            route.sticky = sticky;
        }
    })
    .await
}

async fn next_text(socket: &mut Client) -> String {
    timeout(SOON, socket.next())
        .await
        .unwrap()
        .unwrap()
        .unwrap()
        .into_text()
        .unwrap()
        .to_string()
}

/// Opens a tunnel, and returns the name of its upstream. A byte has passed the tunnel in each
/// direction.
async fn join(bench: &TestProxy, path: &str) -> (Client, String) {
    let mut socket = websocket(bench.own, path).await;
    let upstream = next_text(&mut socket).await;
    assert_open(&mut socket).await;
    (socket, upstream)
}

async fn assert_open(socket: &mut Client) {
    socket.send(Message::text("ping")).await.unwrap();
    assert_eq!(next_text(socket).await, "ping");
}

/// The first line of the response body, and the cookie that the response sets.
async fn visit(bench: &TestProxy, path: &str, cookie: &str) -> (String, Option<String>) {
    let response = ask(
        bench.own,
        &get(path).replace("Host:", &format!("Cookie: {cookie}\r\nHost:")),
    )
    .await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let cookie = head
        .to_lowercase()
        .split("set-cookie: ")
        .nth(1)
        .map(pair_of);
    (body.lines().next().unwrap().to_owned(), cookie)
}

fn pair_of(set_cookie: &str) -> String {
    set_cookie.split(';').next().unwrap().to_owned()
}

async fn assert_sticks(bench: &TestProxy, path: &str, cookie: &str, upstream: &str) {
    for _ in 0..6 {
        assert_eq!(
            visit(bench, path, cookie).await,
            (upstream.to_owned(), None)
        );
    }
}

fn other(upstream: &str) -> &'static str {
    if upstream == "one" { "two" } else { "one" }
}

#[tokio::test]
async fn a_room_stays_at_a_late_upstream_until_its_last_client_leaves() {
    let mut bench = node(&pair().await, None).await;
    let (mut socket, home) = join(&bench, ROOM).await;
    bench.judge_late(&home);
    assert_sticks(&bench, ROOM, "", &home).await;
    bench.book.clear();
    assert_sticks(&bench, ROOM, "", &home).await;
    for room in 0..8 {
        assert_eq!(
            visit(&bench, &format!("/rooms/?roomId=new{room}"), "")
                .await
                .0,
            other(&home)
        );
    }
    assert_open(&mut socket).await;

    drop(socket);
    until("the tunnel ends", || bench.proxy.live_rooms().is_empty()).await;
    assert_sticks(&bench, ROOM, "", other(&home)).await;
}

#[tokio::test]
async fn another_node_does_not_move_a_room_with_tunnels() {
    let upstreams = pair().await;
    let keeper = node(&upstreams, None).await;
    let mut entry = node(&upstreams, None).await;
    *entry.book.peer.lock() = Some(keeper.proxy.clone());
    let (_socket, home) = join(&keeper, ROOM).await;
    assert_sticks(&entry, ROOM, "", &home).await;
    entry.set_verdict(&home, Verdict::Unhealthy);
    assert_sticks(&entry, ROOM, "", &home).await;
    entry.judge(&home, Verdict::Unhealthy);
    assert_sticks(&entry, ROOM, "", other(&home)).await;
}

#[tokio::test]
async fn a_request_that_waits_at_a_hung_upstream_follows_its_room() {
    let received = Arc::new(Notify::new());
    let receiver = Arc::clone(&received);
    let hung = scripted(move |stream| {
        let receiver = Arc::clone(&receiver);
        async move {
            let mut start = [0; 32];
            stream.peek(&mut start).await.unwrap();
            if start.starts_with(b"GET /rooms/wait") {
                receiver.notify_one();
                std::future::pending::<()>().await;
            }
            crate::fixture::serve("one", stream).await;
        }
    });
    let mut bench = node(&[("one", hung.await), ("two", upstream("two").await)], None).await;

    // A plain request would leave a pooled connection, on which the upstream does not hang.
    drop(join(&bench, ROOM).await);
    bench.book.move_all(&name("one"));
    let _tunnel = join(&bench, ROOM).await;
    bench.judge_late("one");

    let address = bench.own;
    let request = get("/rooms/wait?roomId=a");
    let (response, ()) = tokio::join!(ask(address, &request), async {
        timeout(SOON, received.notified()).await.unwrap();
        bench.judge("one", Verdict::Unhealthy);
    });
    assert!(response.contains("\r\n\r\ntwo\n"), "{response}");
}

#[tokio::test]
async fn a_request_for_a_room_on_a_dead_upstream_waits_for_the_verdict() {
    let mut bench = node(&pair().await, None).await;
    visit(&bench, ROOM, "").await;
    bench.book.move_all(&name("one"));
    let closed = reserved_address();
    bench.change(|spec, _| spec.upstreams[0].address = closed.to_string());

    let address = bench.own;
    let request = get(ROOM);
    let mut failures = bench.proxy.upstream_failures();
    let (response, ()) = tokio::join!(ask(address, &request), async {
        timeout(SOON, failures.recv()).await.unwrap().unwrap();
        bench.judge("one", Verdict::Unhealthy);
    });
    assert!(response.contains("\r\n\r\ntwo\n"), "{response}");
}

#[tokio::test]
async fn a_path_names_a_room() {
    let mut bench = node(&pair().await, None).await;
    bench.change(|spec, _| spec.routes[0].room_path = Some("/rooms/{room}".to_owned()));
    let mut used = BTreeSet::new();
    for document in 0..24 {
        let (_socket, home) = join(&bench, &format!("/rooms/a{document}")).await;
        assert_sticks(&bench, &format!("/rooms/%61{document}/history"), "", &home).await;
        used.insert(home);
    }
    assert_eq!(used.len(), 2);
}

#[tokio::test]
async fn requests_follow_the_room_of_the_websocket() {
    let bench = node(&pair().await, Some(Sticky::Websocket)).await;
    assert_eq!(
        visit(&bench, "/web/", "").await.1,
        None,
        "a client without a WebSocket gets no cookie"
    );

    let (mut socket, response) =
        tokio_tungstenite::connect_async(format!("ws://{}{ROOM}", bench.own))
            .await
            .unwrap();
    let home = next_text(&mut socket).await;
    let cookie = pair_of(response.headers()["set-cookie"].to_str().unwrap());
    assert_sticks(&bench, "/web/callback", &cookie, &home).await;
    assert_eq!(
        visit(&bench, "/rooms/?roomId=b&EIO=4&sid=x", &cookie)
            .await
            .1,
        None,
        "a poll of another tab"
    );
    bench.book.move_all(&name(other(&home)));
    assert_sticks(&bench, "/web/callback", &cookie, other(&home)).await;
}

#[tokio::test]
async fn a_cookie_is_valid_at_every_node_until_its_upstream_is_unhealthy() {
    let upstreams = pair().await;
    let first = node(&upstreams, Some(Sticky::Cookie)).await;
    let mut second = node(&upstreams, Some(Sticky::Cookie)).await;
    let (home, cookie) = visit(&first, "/web/", "twinsite-upstream=junk").await;
    let cookie = cookie.unwrap();
    assert_sticks(&second, "/web/", &cookie, &home).await;
    second.set_verdict(&home, Verdict::Unhealthy);
    let replacement = visit(&second, "/web/", &cookie).await.1.unwrap();
    assert_sticks(&first, "/web/", &replacement, other(&home)).await;
}

#[tokio::test]
async fn a_cookie_reaches_no_upstream_outside_the_route() {
    let mut bench = node(&pair().await, Some(Sticky::Cookie)).await;
    let (home, cookie) = visit(&bench, "/web/", "").await;
    bench.change(|spec, _| spec.routes[1].upstreams = vec![name(other(&home))]);
    assert_eq!(
        visit(&bench, "/web/", &cookie.unwrap()).await.0,
        other(&home)
    );
}

#[tokio::test]
async fn a_sid_is_valid_at_every_node() {
    let engine = |name: &'static str| {
        scripted(move |mut stream| async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            let response = format!(
                "HTTP/1.1 200 OK\r\n\
                 content-length: 18\r\n\
                 connection: close\r\n\
                 \r\n\
                 {name}\n\
                 0{{\"sid\":\"{name}\"}}"
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        })
    };
    let upstreams = [("one", engine("one").await), ("two", engine("two").await)];
    let first = node(&upstreams, Some(Sticky::Sid)).await;
    let second = node(&upstreams, Some(Sticky::Sid)).await;
    *second.book.peer.lock() = Some(first.proxy.clone());

    let (home, _) = visit(&first, "/web/?EIO=4&transport=polling", "").await;
    for bench in [&first, &second] {
        assert_sticks(bench, &format!("/web/?EIO=4&sid={home}"), "", &home).await;
    }
}

#[tokio::test]
async fn a_session_stays_with_its_issuer_whatever_the_cookie_says() {
    let issuer = async |name: &'static str| {
        let respond = move |mut stream: tokio::net::TcpStream| async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            let response = format!(
                "HTTP/1.1 200 OK\r\n\
                 Connection: close\r\n\
                 Content-Length: 14\r\n\
                 \r\n\
                 0{{\"sid\":\"{name}\"}}"
            );
            drop(stream.write_all(response.as_bytes()).await);
        };
        (name, scripted(respond).await)
    };
    let bench = node(
        &[issuer("one").await, issuer("two").await],
        Some(Sticky::Websocket),
    )
    .await;

    let opened = visit(&bench, "/web/?EIO=4", "").await.0;
    let mut cookie = String::new();
    for room in 0..12 {
        cookie = visit(&bench, &format!("/rooms/?roomId={room}"), &cookie)
            .await
            .1
            .unwrap();
        assert_eq!(
            visit(
                &bench,
                &format!("/web/?EIO=4&sid={}", &opened[9..12]),
                &cookie
            )
            .await
            .0,
            opened
        );
    }
}

#[tokio::test]
async fn a_doubt_about_an_upstream_makes_its_tunnels_witnesses_and_closes_none() {
    let upstreams = pair().await;
    let bench = node(&upstreams, None).await;
    let (mut socket, upstream) = join(&bench, ROOM).await;
    let witnesses = |is_doubted| bench.proxy.doubt_upstream(&name(&upstream), is_doubted);
    until("the tunnel sends keep-alives", || {
        !witnesses(true).is_empty()
    })
    .await;
    assert!(
        upstreams
            .iter()
            .any(|(name, address)| *name == upstream && *address == witnesses(true)[0].1)
    );
    assert_eq!(witnesses(false), []);
    assert_open(&mut socket).await;
}
