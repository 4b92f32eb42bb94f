//! Configuration changes under up to 2,000 busy `WebSockets`. Only those to a removed upstream
//! close, and no message is lost or reordered.

use crate::clients::tls::{Certificate, HOST, tls_handshake};
use crate::fixture::{SOON, TestProxy, name, upstream};
use futures_util::{SinkExt, StreamExt};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Message;
use twinsite_model::spec::{Balance, HumanDuration, RouteSpec, UpstreamSpec};
use twinsite_test_support::is_strict;
use twinsite_test_support::until;

const CHANGES: u32 = 50;

trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

type Socket = WebSocketStream<Box<dyn Transport>>;

/// How a socket's traffic ended.
#[derive(Debug, PartialEq, Eq)]
enum TrafficOutcome {
    /// The test stopped it.
    WhenTold,
    /// The proxy closed it.
    Closed,
    /// A message was lost or reordered.
    Wrong(String),
}

/// Sends numbers in small batches and expects them back in order.
async fn traffic(
    mut socket: Socket,
    stop: Arc<AtomicBool>,
    passed: Arc<AtomicU64>,
) -> TrafficOutcome {
    let mut number = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        for ahead in 0..3 {
            if socket
                .send(Message::text((number + ahead).to_string()))
                .await
                .is_err()
            {
                return TrafficOutcome::Closed;
            }
        }

        for ahead in 0..3 {
            match timeout(SOON, socket.next()).await {
                Ok(Some(Ok(Message::Text(text))))
                    if text.as_str() == (number + ahead).to_string() => {}
                Ok(Some(Ok(Message::Close(_)) | Err(_)) | None) => return TrafficOutcome::Closed,
                other => return TrafficOutcome::Wrong(format!("{other:?} for {}", number + ahead)),
            }
        }

        number += 3;
        passed.fetch_add(3, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    TrafficOutcome::WhenTold
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configuration_changes_leave_unrelated_websockets_alone() {
    let count: usize = if is_strict() { 2_000 } else { 100 };
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        rustix::process::Rlimit {
            current: limit.maximum,
            ..limit
        },
    )
    .unwrap();
    let mut certificate = Certificate::new("meet", HOST);
    let upstreams = [
        ("one", upstream("one").await),
        ("two", upstream("two").await),
    ];
    let later = upstream("later").await;
    let mut bench = TestProxy::with(&upstreams, |spec| {
        spec.routes[1].balance = Balance::RoundRobin;
    })
    .await;
    bench.enable_tls(&[&certificate]).await;
    let stop = Arc::new(AtomicBool::new(false));
    let passed = Arc::new(AtomicU64::new(0));
    let config = certificate.trusted(&[]);
    let mut clients = Vec::new();
    let mut at_two = 0;
    for number in 0..count {
        let wire: Box<dyn Transport> = if number % 4 == 0 {
            Box::new(tls_handshake(bench.floating, &config, HOST).await.unwrap())
        } else {
            Box::new(TcpStream::connect(bench.own).await.unwrap())
        };
        let url = format!("ws://{HOST}/web/");
        let (mut socket, _) = timeout(SOON, tokio_tungstenite::client_async(url, wire))
            .await
            .unwrap()
            .unwrap();

        let from = socket
            .next()
            .await
            .unwrap()
            .unwrap()
            .into_text()
            .unwrap()
            .to_string();
        at_two += usize::from(from == "two");
        let traffic = traffic(socket, Arc::clone(&stop), Arc::clone(&passed));
        clients.push(async move { (from, traffic.await) });
    }
    // Traffic starts only now, because each handshake would queue behind it.
    let mut sockets: JoinSet<_> = clients.into_iter().collect();

    for change in 0..CHANGES {
        bench.change(|spec, _| {
            // Add a route in front and change the limits.
            let mut route = RouteSpec::new(format!("extra-{change}").parse().unwrap());
            route.path = format!("/extra-{change}/*");
            spec.routes
                .retain(|route| !route.name.as_str().starts_with("extra-"));
            spec.routes.insert(0, route);

            let web = spec.routes.iter_mut().find(|route| route.path == "/web/*");
            if let Some(web) = web {
                web.response_timeout = HumanDuration(Duration::from_secs(1 + u64::from(change)));
            }
            spec.proxy.head_bytes_max = 16 * 1024 + change;

            match change {
                10 => spec.upstreams.push(UpstreamSpec::new(
                    name("later"),
                    "gra".parse().unwrap(),
                    later.to_string(),
                )),
                20 => spec
                    .upstreams
                    .retain(|upstream| upstream.name != name("later")),
                _ => {}
            }
        });

        if change == 30 {
            certificate.renew(HOST);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let trusted = certificate.trusted(&[]);
    let renewed = async {
        while tls_handshake(bench.floating, &trusted, HOST).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(SOON, renewed)
        .await
        .expect("the new certificate is not in force");
    assert!(
        sockets.try_join_next().is_none(),
        "a socket ended that no change concerned"
    );
    assert_eq!(bench.proxy.load().tunnels as usize, count);

    // Now remove an upstream that has clients. Only those clients are disconnected.
    bench.change(|spec, _| {
        spec.upstreams
            .retain(|upstream| upstream.name != name("two"));
    });
    let mut ended = Vec::new();
    let of_two = async {
        while ended.len() < at_two {
            ended.push(sockets.join_next().await.unwrap().unwrap());
        }
    };
    timeout(SOON, of_two)
        .await
        .expect("the clients of the removed upstream are not informed");
    assert!(
        ended
            .iter()
            .all(|(from, how)| from == "two" && *how == TrafficOutcome::Closed),
        "{:?}",
        &ended[..10]
    );
    let before = passed.load(Ordering::Relaxed);
    until("hardly any traffic", || {
        passed.load(Ordering::Relaxed) > before + 3 * count as u64
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    while let Some(left) = sockets.join_next().await {
        assert_eq!(left.unwrap(), ("one".to_owned(), TrafficOutcome::WhenTold));
    }
    assert!(
        passed.load(Ordering::Relaxed) > 10 * count as u64,
        "hardly any traffic"
    );
    assert!(
        at_two.abs_diff(count / 2) < count / 10,
        "{at_two} of {count}"
    );
}
