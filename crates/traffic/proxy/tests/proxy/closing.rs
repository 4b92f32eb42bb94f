//! Closing of connections when an upstream is given up, or an address is drained or closed.

use crate::fixture::{
    Client, SOON, TestProxy, ask, get, name, public, read_until, scripted, upstream, websocket,
};
use futures_util::{SinkExt, StreamExt};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::protocol::Message;
use twinsite_model::Verdict;
use twinsite_proxy::{CloseMode, LeaseCheck};
use twinsite_test_support::until;

const UPGRADE: &[u8] =
    b"GET /web/ HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n";
const SWITCHING: &[u8] =
    b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n";
const GOING_AWAY: &[u8] = &[0x88, 0x02, 0x03, 0xe9];

async fn assert_open(socket: &mut Client) {
    socket.send(Message::text("still there?")).await.unwrap();
    let answer = timeout(SOON, socket.next())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(answer.is_text(), "{answer:?}");
}

async fn assert_close_frame(socket: &mut Client, status: u16) {
    let close = timeout(SOON, socket.next())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(
        matches!(&close, Message::Close(Some(frame)) if u16::from(frame.code) == status),
        "{close:?}"
    );
}

#[tokio::test]
async fn the_only_upstream_of_a_route_keeps_its_tunnels() {
    let one = upstream("one").await;
    let two = upstream("two").await;
    let mut bench = TestProxy::with(&[("one", one), ("two", two)], |spec| {
        spec.routes[0].upstreams = vec![name("one")];
        spec.routes[1].upstreams = vec![name("two")];
    })
    .await;
    let mut socket = websocket(bench.own, "/rooms/?roomId=a").await;
    assert!(socket.next().await.unwrap().is_ok());

    // The route's only upstream is unhealthy, so the route fails open.
    for _ in 0..3 {
        bench.judge("one", Verdict::Unhealthy);
        assert_open(&mut socket).await;
    }

    let answer = ask(bench.own, &get("/rooms/?roomId=a")).await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    bench.judge("one", Verdict::Healthy);
    assert_open(&mut socket).await;
}

#[tokio::test]
async fn an_upstream_is_given_up_once_its_route_has_another() {
    let one = upstream("one").await;
    let two = upstream("two").await;
    let mut bench = TestProxy::new(&[("one", one), ("two", two)]).await;
    bench.judge("one", Verdict::Unhealthy);
    bench.judge("two", Verdict::Unhealthy);

    let mut socket = websocket(bench.own, "/web/").await;
    assert_eq!(
        socket
            .next()
            .await
            .unwrap()
            .unwrap()
            .into_text()
            .unwrap()
            .as_str(),
        "one"
    );
    assert_open(&mut socket).await;
    bench.judge("two", Verdict::Healthy);
    assert_close_frame(&mut socket, 1001).await;
}

/// Sends a request to the upstream `slow`, which sends `first`, and `last` after a pause. `judge`
/// runs in that pause. Returns all that the client gets.
async fn response_under(
    judge: fn(&mut TestProxy),
    method: &str,
    [first, last]: [&'static str; 2],
) -> String {
    let request_arrived = Arc::new(Notify::new());
    let notify = Arc::clone(&request_arrived);
    let slow = scripted(move |mut stream| {
        let notify = Arc::clone(&notify);
        async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            stream.write_all(first.as_bytes()).await.unwrap();
            notify.notify_one();

            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(stream.write_all(last.as_bytes()).await);
            drop(stream.read_to_end(&mut Vec::new()).await);
        }
    })
    .await;

    let mut bench = TestProxy::new(&[("slow", slow), ("two", upstream("two").await)]).await;
    let mut client = TcpStream::connect(bench.own).await.unwrap();
    let request = format!("{method} /web/ HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    timeout(SOON, request_arrived.notified()).await.unwrap();
    judge(&mut bench);

    let mut response = Vec::new();
    drop(
        timeout(SOON, client.read_to_end(&mut response))
            .await
            .unwrap(),
    );
    String::from_utf8(response).unwrap()
}

#[tokio::test]
async fn requests_to_a_vanished_host_end_and_only_safe_ones_are_repeated() {
    let vanish = |bench: &mut TestProxy| bench.judge_vanished("slow");
    let repeated = response_under(vanish, "GET", ["", ""]).await;
    assert!(repeated.starts_with("HTTP/1.1 200 "), "{repeated}");

    let begun = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf";
    let (failed, cut) = tokio::join!(
        response_under(vanish, "POST", ["", ""]),
        response_under(vanish, "GET", [begun, ""])
    );
    assert!(failed.starts_with("HTTP/1.1 502 "), "{failed}");
    assert!(cut.ends_with("half"), "{cut}");
}

#[tokio::test]
async fn requests_outlast_a_graceful_shutdown_and_a_silence_that_no_repetition_can_avoid() {
    let refuses: fn(&mut TestProxy) = |bench| bench.judge("slow", Verdict::Unhealthy);
    let all_vanish: fn(&mut TestProxy) = |bench| {
        bench.judge_vanished("two");
        bench.judge_vanished("slow");
    };

    let vanishes: fn(&mut TestProxy) = |bench| bench.judge_vanished("slow");

    for (judge, method) in [(refuses, "GET"), (all_vanish, "GET"), (vanishes, "POST")] {
        let response = response_under(judge, method, ["", "HTTP/1.1 204 No Content\r\n\r\n"]).await;
        assert!(response.starts_with("HTTP/1.1 204 "), "{response}");
    }
}

#[tokio::test]
async fn a_handshake_that_outlasts_its_upstream_is_ended() {
    let request_arrived = Arc::new(Notify::new());
    let given_up = Arc::new(Notify::new());
    let notify = Arc::clone(&request_arrived);
    let wait = Arc::clone(&given_up);
    let slow = scripted(move |mut stream| {
        let notify = Arc::clone(&notify);
        let wait = Arc::clone(&wait);
        async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            notify.notify_one();
            wait.notified().await;
            stream.write_all(SWITCHING).await.unwrap();
            drop(stream.read_to_end(&mut Vec::new()).await);
        }
    })
    .await;

    let mut bench = TestProxy::new(&[("slow", slow), ("two", upstream("two").await)]).await;
    let mut client = TcpStream::connect(bench.own).await.unwrap();
    client.write_all(UPGRADE).await.unwrap();
    timeout(SOON, request_arrived.notified()).await.unwrap();
    bench.judge("slow", Verdict::Unhealthy);
    given_up.notify_one();
    read_until(&mut client, GOING_AWAY).await;
}

#[tokio::test]
async fn a_kept_connection_answers_one_more_request_or_closes_later() {
    const REQUEST: &[u8] = b"HEAD /web/ HTTP/1.1\r\nHost: x\r\n\r\n";

    for is_reload in [false, true] {
        let bench = TestProxy::new(&[("one", upstream("one").await)]).await;
        let connect = async || {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            // clients at the address itself are not kept
            socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
            let mut client = socket.connect(bench.floating).await.unwrap();
            client.write_all(REQUEST).await.unwrap();
            read_until(&mut client, b"\r\n\r\n").await;
            client
        };
        let mut active = connect().await;
        let mut idle = connect().await;
        for it in bench.proxy.unbound_sockets(&public()) {
            it.socket.bind(|_| Ok(())).unwrap();
        }
        assert!(bench.proxy.keep_floating(&public()));
        bench.proxy.close_kept_idle(Duration::from_hours(1));
        assert!(
            timeout(Duration::from_millis(100), idle.read_u8())
                .await
                .is_err(),
            "it stays open"
        );

        active.write_all(REQUEST).await.unwrap();
        let mut response = String::new();
        timeout(SOON, active.read_to_string(&mut response))
            .await
            .unwrap()
            .unwrap();
        assert!(
            response.to_lowercase().contains("connection: close"),
            "{response}"
        );
        if is_reload {
            bench.proxy.retire().await;
        } else {
            bench.proxy.close_kept_idle(Duration::ZERO);
        }
        assert_eq!(
            timeout(SOON, idle.read(&mut [0])).await.unwrap().unwrap(),
            0
        );
    }
}

/// A former process has old routes and no rooms.
#[tokio::test]
async fn a_response_that_spans_a_reload_is_the_last_on_its_connection() {
    let finish = Arc::new(Notify::new());
    let finished = Arc::clone(&finish);
    let slow = scripted(move |mut stream: TcpStream| {
        let finished = Arc::clone(&finished);
        async move {
            read_until(&mut stream, b"\r\n\r\n").await;
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nfirst")
                .await
                .unwrap();
            finished.notified().await;
            stream.write_all(b"last").await.unwrap();
        }
    });

    let bench = TestProxy::new(&[("one", slow.await)]).await;
    let mut client = TcpStream::connect(bench.own).await.unwrap();
    client
        .write_all(b"GET /web/ HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut client, b"first").await;
    bench.proxy.retire().await;
    finish.notify_one();

    let mut rest = String::new();
    timeout(SOON, client.read_to_string(&mut rest))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(rest, "last");
}

#[tokio::test]
async fn the_data_of_a_former_process_shows_that_a_late_upstream_lives() {
    let mut bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    assert!(!bench.proxy.adopt_activity(&name("one"), Duration::ZERO));
    bench.judge_late("one");
    assert!(!bench.proxy.adopt_activity(&name("one"), Duration::ZERO));
    bench.judge("one", Verdict::Unhealthy);
    assert!(
        bench.proxy.adopt_activity(&name("one"), Duration::ZERO),
        "its host is gone"
    );
}

#[tokio::test]
async fn a_client_in_a_container_of_the_host_is_not_kept() {
    let bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    let inner = vec!["127.0.0.3/32".parse().unwrap()];
    bench.proxy.set_networks(twinsite_proxy::OwnNetworks {
        inner,
        ..Default::default()
    });

    let mut clients = Vec::new();
    for host in [2, 3] {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        let mut client = socket.connect(bench.floating).await.unwrap();
        client
            .write_all(b"HEAD /web/ HTTP/1.1\r\nHost: x\r\n\r\n")
            .await
            .unwrap();
        read_until(&mut client, b"\r\n\r\n").await;
        clients.push(client);
    }

    let kept: Vec<_> = bench
        .proxy
        .unbound_sockets(&public())
        .iter()
        .map(|it| it.client)
        .collect();
    assert_eq!(kept, [clients[0].local_addr().unwrap()]);
}

#[tokio::test]
async fn a_drain_applies_to_an_address_without_connections() {
    let bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    bench.proxy.drain_floating(&public());
    let answer = ask(bench.floating, "GET /web/ HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .to_lowercase();
    assert!(
        answer.starts_with("http/1.1 200 ") && answer.contains("connection: close"),
        "{answer}"
    );
    // A tunnel that opens during the drain stays until the close, and the drain does not wait for
    // it.
    let mut socket = websocket(bench.floating, "/rooms/?roomId=a").await;
    assert!(socket.next().await.unwrap().is_ok());
    timeout(SOON, bench.proxy.drained(&public(), false))
        .await
        .unwrap();
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_millis(50)).await; // longer than the drain
        socket.send(Message::text("still here")).await.unwrap();
        assert!(socket.next().await.unwrap().unwrap().is_text());
    }
    let ip = public();
    tokio::join!(
        bench.proxy.close_floating(&ip, CloseMode::Planned, SOON),
        assert_close_frame(&mut socket, 1012)
    );

    bench.proxy.undrain_floating(&public());
    let mut kept = TcpStream::connect(bench.floating).await.unwrap();
    for _ in 0..2 {
        kept.write_all(b"GET /web/ HTTP/1.1\r\nHost: x\r\n\r\n")
            .await
            .unwrap();
        let head = String::from_utf8(read_until(&mut kept, b"\r\n\r\n").await)
            .unwrap()
            .to_lowercase();
        assert!(!head.contains("connection: close"), "{head}");
        read_until(&mut kept, b"\r\n\r\n").await;
    }
}

/// Whether the peer has already closed the connection. Does not wait.
fn is_closed(stream: TcpStream) -> bool {
    let mut stream = stream.into_std().unwrap();
    loop {
        match stream.read(&mut [0; 4_096]) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() != ErrorKind::WouldBlock,
        }
    }
}

/// An upstream that begins a frame and never ends it.
async fn unfinished() -> SocketAddr {
    scripted(|mut stream| async move {
        read_until(&mut stream, b"\r\n\r\n").await;
        stream.write_all(SWITCHING).await.unwrap();
        stream
            .write_all(&[0x82, 126, 0xff, 0xff, b'x'])
            .await
            .unwrap();
        drop(stream.read_to_end(&mut Vec::new()).await);
    })
    .await
}

#[tokio::test]
async fn closing_returns_only_after_all_sockets_are_closed() {
    for (closing, close_timeout) in [
        (CloseMode::Planned, SOON),
        (CloseMode::Planned, Duration::from_millis(5)),
        (CloseMode::Planned, Duration::ZERO),
        (CloseMode::Involuntary, SOON),
        (CloseMode::Involuntary, Duration::ZERO),
    ] {
        let web = upstream("web").await;
        let tunnels = unfinished().await;
        let bench = TestProxy::with(&[("web", web), ("tunnels", tunnels)], |spec| {
            spec.routes[0].upstreams = vec![name("web")];
            spec.routes[1].upstreams = vec![name("tunnels")];
        })
        .await;

        let mut clients = Vec::new();
        for _ in 0..6 {
            let mut idle = TcpStream::connect(bench.floating).await.unwrap();
            idle.write_all(b"GET /rooms/ HTTP/1.1\r\nHost: x\r\n\r\n")
                .await
                .unwrap();
            read_until(&mut idle, b"\r\n\r\n").await;
            read_until(&mut idle, b"\r\n\r\n").await;

            let mut tunnel = TcpStream::connect(bench.floating).await.unwrap();
            tunnel.write_all(UPGRADE).await.unwrap();
            read_until(&mut tunnel, &[0xff, 0xff, b'x']).await;
            let mut begun = TcpStream::connect(bench.floating).await.unwrap();
            begun.write_all(b"GET /rooms/ HTTP/1.1\r\n").await.unwrap();
            clients.extend([idle, tunnel, begun]);
        }

        until("all have come in", || {
            bench.proxy.in_flight(&public()).connections == 18
        })
        .await;
        assert_eq!(bench.proxy.in_flight(&public()).tunnels, 6);

        let ip = public();
        timeout(
            SOON,
            bench.proxy.close_floating(&ip, closing, close_timeout),
        )
        .await
        .unwrap();
        assert_eq!(bench.proxy.in_flight(&public()).connections, 0);

        let open = clients
            .into_iter()
            .filter_map(|client| (!is_closed(client)).then_some(()))
            .count();
        assert_eq!(open, 0, "of 18 after {closing:?} within {close_timeout:?}");
    }
}

#[tokio::test]
async fn a_connection_accepted_just_before_closing_is_closed() {
    let bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();

    for round in 0..50 {
        let client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (accepted, peer) = listener.accept().unwrap();
        accepted.set_nonblocking(true).unwrap();

        let authority = Arc::clone(&bench.authority) as Arc<dyn LeaseCheck>;
        bench
            .proxy
            .accept_floating(accepted, peer, listener.local_addr().unwrap(), &authority);

        let closing = if round % 2 == 0 {
            CloseMode::Planned
        } else {
            CloseMode::Involuntary
        };
        timeout(
            SOON,
            bench
                .proxy
                .close_floating(&public(), closing, Duration::from_millis(200)),
        )
        .await
        .unwrap();
        assert!(is_closed(client), "in round {round}");
    }
}

/// Connections stay tracked, so that the next owner can notify clients that this node could not.
#[tokio::test]
async fn a_connection_is_tracked_until_its_client_is_notified() {
    let bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    let noted = || {
        let changed = bench.proxy.changed_connections();
        assert!(
            changed
                .iter()
                .all(|one| one.ip == public() && one.token == bench.authority.token())
        );
        changed
            .into_iter()
            .flat_map(|one| one.connections)
            .collect::<Vec<_>>()
    };
    let mut socket = websocket(bench.floating, "/rooms/?roomId=a").await;
    assert!(socket.next().await.unwrap().is_ok());
    let kept = noted();
    let [((client, port), true)] = kept[..] else {
        panic!("{kept:?}")
    };
    assert_eq!(
        (client.ip(), port),
        (bench.floating.ip(), bench.floating.port())
    );
    assert_eq!(bench.proxy.served(), [(public(), bench.authority.token())]);

    ask(bench.floating, &get("/web/")).await;
    until("the short one has ended", || {
        bench.proxy.in_flight(&public()).connections == 1
    })
    .await;
    let short = noted();
    assert!(
        short.is_empty(),
        "it began and ended between two looks: {short:?}"
    );

    drop(socket);
    until("the client has gone", || {
        bench.proxy.in_flight(&public()).connections == 0
    })
    .await;
    assert_eq!(noted(), [((client, port), false)]);

    let mut socket = websocket(bench.floating, "/rooms/?roomId=a").await;
    assert!(socket.next().await.unwrap().is_ok());
    assert_eq!(noted().len(), 1);
    bench.authority.holds.store(false, Ordering::Relaxed);
    bench
        .proxy
        .close_floating(&public(), CloseMode::Involuntary, Duration::ZERO)
        .await;
    assert_eq!(noted(), [], "this client was not informed");
}

/// Runs ten times, because the cores race with the closing of the listeners.
#[tokio::test]
async fn clients_connected_before_shutdown_get_a_response() {
    let one = upstream("one").await;
    for _ in 0..10 {
        let bench = TestProxy::new(&[("one", one)]).await;
        let connect = || {
            let mut client = std::net::TcpStream::connect(bench.own).unwrap();
            client.write_all(get("/web/").as_bytes()).unwrap();
            client
        };
        let clients: Vec<_> = (0..50).map(|_| connect()).collect();
        bench.proxy.shutdown(SOON).await;
        for mut client in clients {
            let mut answer = [0; 12];
            client.read_exact(&mut answer).unwrap();
            assert_eq!(&answer, b"HTTP/1.1 200");
        }
    }
}

/// A connection can complete between the last `accept` and the close of a listener. The close would
/// reset it.
#[tokio::test]
async fn clients_connecting_during_shutdown_are_served_or_refused() {
    let one = upstream("one").await;
    for round in 0..30 {
        let bench = TestProxy::new(&[("one", one)]).await;
        let own = bench.own;
        let crowds: Vec<_> = (0..3)
            .map(|_| std::thread::spawn(move || ask_until_refused(own)))
            .collect();
        tokio::time::sleep(Duration::from_millis(5)).await;
        bench.proxy.shutdown(SOON).await;
        for crowd in crowds {
            if let Err(error) = crowd.join().unwrap() {
                panic!("round {round}: {error}");
            }
        }
    }
}

/// Sends requests, each on a new connection, until a connection is refused.
fn ask_until_refused(address: SocketAddr) -> std::io::Result<()> {
    loop {
        let Ok(mut client) = std::net::TcpStream::connect(address) else {
            return Ok(());
        };
        client.set_read_timeout(Some(SOON))?;
        client.write_all(get("/web/").as_bytes())?;
        let mut answer = [0; 12];
        client.read_exact(&mut answer)?;
        assert_eq!(&answer, b"HTTP/1.1 200");
    }
}
