//! Limits on the connections and CPU time that clients can use.

use crate::fixture::{TestProxy, ask, get, read_until, upstream, websocket};
use futures_util::StreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use twinsite_test_support::until;

#[tokio::test]
async fn tunnels_count_towards_the_connection_limit() {
    let one = upstream("one").await;
    let bench = TestProxy::with(&[("one", one)], |spec| spec.proxy.connections_max = 3).await;
    let mut tunnels = Vec::new();
    for to in [bench.floating, bench.own] {
        let mut socket = websocket(to, "/rooms/?roomId=r").await;
        assert!(socket.next().await.unwrap().is_ok());
        tunnels.push(socket);
    }

    let mut kept = TcpStream::connect(bench.own).await.unwrap();
    kept.write_all(b"GET /web/ HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .unwrap();
    assert!(kept.read(&mut [0; 4_096]).await.unwrap() > 0);
    assert_eq!(
        (bench.proxy.load().connections, bench.proxy.load().tunnels),
        (3, 2)
    );

    for to in [bench.floating, bench.own] {
        let answer = ask(to, &get("/web/")).await;
        assert!(
            answer.starts_with("HTTP/1.1 503 "),
            "one too many: {answer}"
        );
        assert!(
            answer.contains("retry-after: 1\r\n") && answer.contains("connection: close\r\n"),
            "{answer}"
        );
    }

    drop(tunnels);
    until("the tunnels are forgotten", || {
        bench.proxy.load().connections == 1
    })
    .await;
    for to in [bench.floating, bench.own] {
        let answer = ask(to, &get("/web/")).await;
        assert!(
            answer.starts_with("HTTP/1.1 200 "),
            "there is room again: {answer}"
        );
    }
}

/// Idle keep-alive connections are closed to make room for new clients.
#[tokio::test]
async fn idle_connections_close_when_the_node_is_nearly_full() {
    let one = upstream("one").await;
    let bench = TestProxy::with(&[("one", one)], |spec| {
        spec.proxy.connections_max = 8;
        // A connection is first checked after this time.
        spec.proxy.head_timeout.0 = std::time::Duration::from_secs(4);
    })
    .await;

    let mut kept = Vec::new();
    for _ in 0..7 {
        let mut stream = TcpStream::connect(bench.own).await.unwrap();
        stream
            .write_all(b"GET /web/ HTTP/1.1\r\nHost: x\r\n\r\n")
            .await
            .unwrap();
        let head = read_until(&mut stream, b"\r\n\r\n").await;
        assert!(
            !String::from_utf8_lossy(&head).contains("connection: close"),
            "there is room"
        );
        kept.push(stream);
    }

    let last = "GET /web/ HTTP/1.1\r\nHost: x\r\n\r\n";
    let answer = ask(bench.own, last).await;
    assert!(
        answer.contains("connection: close\r\n"),
        "the last place is for one request: {answer}"
    );

    until("it is free again", || bench.proxy.load().connections == 7).await;
    let mut tunnel = websocket(bench.own, "/rooms/?roomId=r").await;
    assert!(tunnel.next().await.unwrap().is_ok());
    assert_eq!(bench.proxy.load().connections, 8);

    until("one that is idle made room", || {
        bench.proxy.load().connections < 8
    })
    .await;
}

/// The kernel assigns by hash. Without rebalancing, half of all new connections would go to the
/// busy core even after the other has emptied.
#[tokio::test]
async fn connections_are_spread_over_the_cores() {
    let bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    let enter = async || {
        let mut stream = TcpStream::connect(bench.own).await.unwrap();
        stream
            .write_all(b"GET /rooms/?roomId=r HTTP/1.1\r\nHost: x\r\n\r\n")
            .await
            .unwrap();
        read_until(&mut stream, b"\r\n\r\n").await;
        (bench.book.asked_by.lock().last().unwrap().clone(), stream)
    };
    let mut open = Vec::new();
    while open.len() < 40 {
        open.push(enter().await);
    }

    let on_first =
        |open: &[(String, TcpStream)]| open.iter().filter(|(core, _)| core == "proxy-0").count();
    let first = on_first(&open);
    assert!((17..=23).contains(&first), "{first} of 40");

    open.retain(|(core, _)| core != "proxy-0");
    until("they are gone", || {
        bench.proxy.load().connections as usize == open.len()
    })
    .await;
    while open.len() < 40 {
        open.push(enter().await);
    }

    let first = on_first(&open);
    assert!(
        (17..=23).contains(&first),
        "{first} of 40 once one core was empty"
    );
}

/// Lease renewal must not wait for client traffic.
#[tokio::test]
async fn workers_run_at_a_lower_priority() {
    let nice_of = |stat: &str| -> i32 {
        // `proc_pid_stat(5)`: the name is in brackets, and field 19 is the nice value.
        let (_, after_name) = stat.rsplit_once(") ").unwrap();
        after_name.split(' ').nth(16).unwrap().parse().unwrap()
    };
    let usual = nice_of(&std::fs::read_to_string("/proc/thread-self/stat").unwrap());
    let _bench = TestProxy::new(&[("one", upstream("one").await)]).await;

    // The first thread of this process is named after its program, `proxy-` and a hash.
    let is_core = |stat: &String| {
        let number = stat
            .split_once("(proxy-")
            .and_then(|(_, rest)| rest.split_once(") "));
        number.is_some_and(|(number, _)| number.parse::<u8>().is_ok())
    };
    let cores = || -> Vec<i32> {
        let threads = std::fs::read_dir("/proc/self/task").unwrap();
        let stats = threads
            .filter_map(|thread| std::fs::read_to_string(thread.unwrap().path().join("stat")).ok());
        stats.filter(is_core).map(|stat| nice_of(&stat)).collect()
    };

    let nicer = (usual + 5).min(19);
    until("every core is nicer", || {
        !cores().is_empty() && cores().iter().all(|nice| *nice == nicer)
    })
    .await;
    assert_eq!(
        nice_of(&std::fs::read_to_string("/proc/thread-self/stat").unwrap()),
        usual
    );
}
