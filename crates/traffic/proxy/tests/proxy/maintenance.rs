//! The deadline of an upstream's drain, and changes of the node's own addresses.

use crate::fixture::{
    Client, SOON, TestProxy, ask, get, name, read_until, reserved_address, scripted, upstream,
    websocket,
};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::protocol::Message;
use twinsite_model::state::Drain;
use twinsite_model::{Verdict, WallTime};

const DEADLINE: WallTime = WallTime(1_000);
const ROOM: &str = "/rooms/?roomId=a";

async fn next_text(socket: &mut Client) -> Option<String> {
    match timeout(SOON, socket.next()).await.unwrap() {
        Some(Ok(Message::Text(text))) => Some(text.to_string()),
        _ => None,
    }
}

async fn is_open(socket: &mut Client) -> bool {
    socket.send(Message::text("ping")).await.is_ok() && next_text(socket).await.is_some()
}

fn drain_one(bench: &mut TestProxy) {
    let drain = Drain {
        since: WallTime(0),
        by: "eva".to_owned(),
        deadline: Some(DEADLINE),
    };
    bench.change(|_, state| drop(state.drains.insert(name("one"), drain)));
}

#[tokio::test]
async fn a_deadline_moves_a_room_but_only_to_a_healthy_upstream() {
    let upstreams = [
        ("one", upstream("one").await),
        ("two", upstream("two").await),
    ];
    let mut bench = TestProxy::new(&upstreams).await;
    bench.set_verdict("two", Verdict::Unhealthy);
    let mut socket = websocket(bench.floating, ROOM).await;
    assert_eq!(next_text(&mut socket).await.unwrap(), "one");

    drain_one(&mut bench);
    bench.proxy.review_drains(DEADLINE);
    assert!(is_open(&mut socket).await, "no other upstream is healthy");

    bench.proxy.review_drains(WallTime(DEADLINE.0 - 1));
    bench.set_verdict("two", Verdict::Healthy);
    assert!(is_open(&mut socket).await, "the deadline has not come");

    bench.proxy.review_drains(DEADLINE);
    assert_eq!(next_text(&mut socket).await, None);
    let mut socket = websocket(bench.floating, ROOM).await;
    assert_eq!(next_text(&mut socket).await.unwrap(), "two");

    // After the drain, the upstream carries tunnels again.
    bench.change(|_, state| drop(state.drains.remove(&name("one"))));
    bench.proxy.review_drains(DEADLINE);
    bench.judge("two", Verdict::Unhealthy);
    let mut socket = websocket(bench.floating, ROOM).await;
    assert_eq!(next_text(&mut socket).await.unwrap(), "one");
    assert!(is_open(&mut socket).await);
}

#[tokio::test]
async fn only_an_empty_room_leaves_a_server_without_media() {
    let upstreams = [
        ("one", upstream("one").await),
        ("two", upstream("two").await),
        ("media", upstream("media").await),
    ];
    let mut bench = TestProxy::new(&upstreams).await;
    bench.change(|spec, _| spec.upstreams[0].media_nodes = vec![name("media")]);
    bench.set_verdict("two", Verdict::Unhealthy);
    bench.set_verdict("media", Verdict::Unhealthy);
    let mut first = websocket(bench.floating, ROOM).await;
    assert_eq!(next_text(&mut first).await.unwrap(), "one");

    bench.set_verdict("two", Verdict::Healthy);
    let mut second = websocket(bench.floating, ROOM).await;
    assert_eq!(next_text(&mut second).await.unwrap(), "one");
    assert!(is_open(&mut first).await);

    drop((first, second));
    let emptied = async {
        while !bench.proxy.live_rooms().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, emptied).await.unwrap();
    let mut next_meeting = websocket(bench.floating, ROOM).await;
    assert_eq!(next_text(&mut next_meeting).await.unwrap(), "two");
}

#[tokio::test]
async fn a_deadline_ends_an_event_stream() {
    let endless = scripted(async |mut stream: TcpStream| {
        read_until(&mut stream, b"\r\n\r\n").await;
        let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: first\n\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        std::future::pending::<()>().await;
    });
    let upstreams = [("one", endless.await), ("two", upstream("two").await)];
    let mut bench = TestProxy::new(&upstreams).await;
    bench.set_verdict("two", Verdict::Unhealthy);

    let mut client = TcpStream::connect(bench.floating).await.unwrap();
    client.write_all(get("/web/").as_bytes()).await.unwrap();
    read_until(&mut client, b"data: first").await;

    bench.set_verdict("two", Verdict::Healthy);
    drain_one(&mut bench);
    bench.proxy.review_drains(DEADLINE);
    let ended = timeout(SOON, client.read_to_end(&mut Vec::new())).await;
    assert!(ended.is_ok(), "the stream is still open");
}

#[tokio::test]
async fn own_addresses_change_and_their_connections_stay() {
    let bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    let mut socket = websocket(bench.own, ROOM).await;
    next_text(&mut socket).await.unwrap();

    let other_program = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other_program.local_addr().unwrap();
    let new = reserved_address();
    let error = bench.proxy.listen_at(&[taken, new], &[]).await.unwrap_err();
    assert!(error.to_string().contains(&taken.to_string()), "{error}");

    assert!(ask(new, &get("/web/")).await.starts_with("HTTP/1.1 200 "));
    assert!(TcpStream::connect(bench.own).await.is_err());
    assert!(is_open(&mut socket).await);

    drop(other_program);
    bench.proxy.listen_at(&[taken, new], &[]).await.unwrap();
    assert!(ask(taken, &get("/web/")).await.starts_with("HTTP/1.1 200 "));
}
