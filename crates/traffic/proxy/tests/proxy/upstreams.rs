//! Upstream protocols, weights, ejection and retries.

use crate::fixture::{
    SOON, TestProxy, ask, get, name, reserved_address, scripted, serve, upstream, websocket,
};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_tungstenite::tungstenite::protocol::Message;
use tokio_util::task::TaskTracker;
use twinsite_model::Verdict;
use twinsite_model::spec::{Balance, HumanDuration, UpstreamProtocol};

/// Starts an upstream that serves cleartext HTTP/2, and also HTTP/1.1 with `WebSockets`. It counts
/// the HTTP/2 connections with requests of clients.
async fn http2_upstream(connections: Arc<AtomicUsize>) -> SocketAddr {
    scripted(move |stream| {
        let connections = Arc::clone(&connections);
        async move {
            let mut first = [0; 3];
            let is_http2 = timeout(SOON, stream.peek(&mut first)).await.is_ok() && first == *b"PRI";
            if !is_http2 {
                return serve("h1", stream).await;
            }

            let is_counted = std::sync::Once::new();
            let service = service_fn(|request: Request<Incoming>| {
                if request.uri().path().starts_with("/web/") {
                    is_counted.call_once(|| {
                        connections.fetch_add(1, Ordering::Relaxed);
                    });
                }

                async move {
                    let echo = format!(
                        "{:?} {} {:?}",
                        request.version(),
                        request.uri(),
                        request.headers()
                    );
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    let echo = [echo.as_bytes(), b"\n", &body].concat();
                    Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(echo))))
                }
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            drop(server.serve_connection(TokioIo::new(stream), service).await);
        }
    })
    .await
}

fn speaks(protocol: UpstreamProtocol) -> impl FnOnce(&mut twinsite_model::ClusterSpec) {
    move |spec| spec.upstreams[0].protocol = protocol
}

#[tokio::test]
async fn h2c_carries_requests_and_http1_carries_websockets() {
    let connections = Arc::new(AtomicUsize::new(0));
    let one = http2_upstream(Arc::clone(&connections)).await;
    let bench = TestProxy::with(&[("one", one)], speaks(UpstreamProtocol::H2c)).await;
    let requests = (0..40).map(|_| {
        let request = "POST /web/a?b=c HTTP/1.1\r\n\
             Host: meet.example.org\r\n\
             Connection: close\r\n\
             Content-Length: 4\r\n\
             \r\n\
             body";
        ask(bench.own, request)
    });
    for answer in futures_util::future::join_all(requests).await {
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert!(
            answer.contains("HTTP/2.0 http://meet.example.org/web/a?b=c"),
            "{answer}"
        );
        assert!(
            answer.contains("\"x-forwarded-for\": \"127.0.0.1\"") && answer.ends_with("body"),
            "{answer}"
        );
    }
    // Each of the two cores has its own connection.
    let made = connections.load(Ordering::Relaxed);
    assert!((1..=2).contains(&made), "{made} connections");
    for _ in 0..20 {
        assert!(ask(bench.own, &get("/web/")).await.contains("HTTP/2.0"));
    }
    assert!(
        connections.load(Ordering::Relaxed) <= 2,
        "connections are not shared"
    );

    let mut socket = websocket(bench.own, "/rooms/?roomId=a").await;
    assert_eq!(
        socket
            .next()
            .await
            .unwrap()
            .unwrap()
            .into_text()
            .unwrap()
            .as_str(),
        "h1"
    );
    socket.send(Message::text("hello")).await.unwrap();
    assert_eq!(
        socket
            .next()
            .await
            .unwrap()
            .unwrap()
            .into_text()
            .unwrap()
            .as_str(),
        "hello"
    );
}

/// A pitfall in the meeting service's own configuration: Node's `http` server does not support
/// HTTP/2.
#[tokio::test]
async fn an_upstream_without_http2_falls_back_to_http1() {
    let one = upstream("one").await;
    let bench = TestProxy::with(&[("one", one)], speaks(UpstreamProtocol::H2c)).await;
    for _ in 0..5 {
        let answer = ask(bench.own, &get("/web/")).await;
        assert!(
            answer.starts_with("HTTP/1.1 200 ") && answer.contains("GET /web/ HTTP/1.1"),
            "{answer}"
        );
    }
}

#[tokio::test]
async fn grpc_never_falls_back_to_http1() {
    let one = upstream("one").await;
    let bench = TestProxy::with(&[("one", one)], speaks(UpstreamProtocol::H2c)).await;
    let call =
        |kind: &str| get("/web/").replace("Host:", &format!("Content-Type: {kind}\r\nHost:"));

    // The first call leaves an HTTP/1.1 connection in the pool.
    for _ in 0..5 {
        let answer = ask(bench.own, &call("application/grpc-web")).await;
        assert!(answer.contains("GET /web/ HTTP/1.1"), "{answer}");

        let answer = ask(bench.own, &call("application/grpc")).await;
        assert!(!answer.contains("GET /web/ HTTP/1.1"), "{answer}");
    }
}

#[tokio::test]
async fn a_tls_upstream_is_used_and_verified() {
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(["meet.internal".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
    let provider = Arc::new(twinsite_connector::crypto_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    // A TLS terminator in front of a plain server.
    let plain = upstream("one").await;
    let connections = AtomicUsize::new(0);
    let one = scripted(move |stream| {
        let acceptor = acceptor.clone();
        let is_first = connections.fetch_add(1, Ordering::Relaxed) == 0;
        async move {
            // Longer than the response timeout, because connecting has its own limit.
            if is_first {
                tokio::time::sleep(Duration::from_millis(3_200)).await;
            }
            let Ok(mut stream) = acceptor.accept(stream).await else {
                return;
            };
            let mut inner = TcpStream::connect(plain).await.unwrap();
            drop(tokio::io::copy_bidirectional(&mut stream, &mut inner).await);
            drop(stream.shutdown().await);
        }
    })
    .await;
    let folder = tempfile::tempdir().unwrap();
    let authorities = folder.path().join("ca.pem");
    std::fs::write(&authorities, cert.pem()).unwrap();
    let mut bench = TestProxy::with(&[("one", one)], |spec| {
        spec.upstreams[0].protocol = UpstreamProtocol::Https;
        spec.upstreams[0].tls.name = Some("meet.internal".to_owned());
        spec.upstreams[0].tls.ca_file = Some(authorities);
        for route in &mut spec.routes {
            route.connect_timeout = HumanDuration(SOON);
            route.response_timeout = HumanDuration(Duration::from_secs(3));
        }
    })
    .await;
    assert!(
        ask(bench.own, &get("/web/"))
            .await
            .starts_with("HTTP/1.1 200 ")
    );
    let mut socket = websocket(bench.own, "/rooms/?roomId=a").await;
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
    let long = "x".repeat(2_000_000);
    socket.send(Message::text(long.clone())).await.unwrap();
    assert!(
        timeout(SOON, socket.next())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            .into_text()
            .unwrap()
            .as_str()
            == long
    );

    bench.change(|spec, _| spec.upstreams[0].tls.name = Some("other.internal".to_owned()));
    assert!(
        ask(bench.own, &get("/web/"))
            .await
            .starts_with("HTTP/1.1 502 ")
    );
}

async fn count_responders(bench: &TestProxy, times: usize) -> BTreeMap<String, usize> {
    let mut answers = BTreeMap::new();
    for _ in 0..times {
        let answer = ask(bench.own, &get("/web/")).await;
        let body = answer.split("\r\n\r\n").nth(1).unwrap_or_default();
        *answers
            .entry(body.lines().next().unwrap_or_default().to_owned())
            .or_default() += 1;
    }
    answers
}

#[tokio::test]
async fn a_heavier_upstream_gets_more() {
    let bench = TestProxy::with(
        &[
            ("one", upstream("one").await),
            ("two", upstream("two").await),
        ],
        |spec| {
            spec.upstreams[0].weight = 3;
            spec.routes[1].balance = Balance::RoundRobin;
        },
    )
    .await;
    let answers = count_responders(&bench, 80).await;
    assert!(answers["one"].abs_diff(60) <= 4, "{answers:?}");
}

#[tokio::test]
async fn a_failing_upstream_is_ejected_on_this_node() {
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&attempts);
    let bad = scripted(move |stream| {
        counted.fetch_add(1, Ordering::Relaxed);
        async move { drop(stream) }
    })
    .await;
    let bench = TestProxy::with(&[("bad", bad), ("good", upstream("good").await)], |spec| {
        spec.routes[1].balance = Balance::First;
        spec.health.eject_after = 2;
        spec.health.eject_for = HumanDuration(Duration::from_secs(60));
    })
    .await;
    let request = get("/web/");
    drop(futures_util::future::join_all((0..40).map(|_| ask(bench.own, &request))).await);

    let before = attempts.load(Ordering::Relaxed);
    assert!(before >= 2);
    assert_eq!(
        count_responders(&bench, 20).await,
        BTreeMap::from([("good".to_owned(), 20)])
    );
    assert_eq!(
        attempts.load(Ordering::Relaxed),
        before,
        "it was asked again"
    );
}

#[tokio::test]
async fn a_recovered_upstream_starts_slowly() {
    let mut bench = TestProxy::with(
        &[
            ("one", upstream("one").await),
            ("two", upstream("two").await),
        ],
        |spec| {
            spec.routes[1].balance = Balance::RoundRobin;
            spec.health.slow_start = HumanDuration(Duration::from_secs(3_600));
        },
    )
    .await;

    // Each core has its own round-robin counter.
    assert!(count_responders(&bench, 20).await["one"].abs_diff(10) <= 2);
    bench.judge("one", Verdict::Unhealthy);
    assert!(!count_responders(&bench, 10).await.contains_key("one"));

    bench.judge("one", Verdict::Healthy);
    let answers = count_responders(&bench, 60).await;
    assert!(
        answers.get("one").is_none_or(|count| *count <= 6),
        "{answers:?}"
    );

    bench.change(|spec, _| {
        spec.routes[1].balance = Balance::First;
        spec.routes[1].upstreams = vec![name("one")];
    });
    assert_eq!(
        count_responders(&bench, 5).await["one"],
        5,
        "where there is no other it is given all"
    );
}

#[tokio::test]
async fn retries_are_bounded() {
    let bench = TestProxy::with(
        &["one", "two", "three"].map(|name| (name, reserved_address())),
        |spec| {
            spec.proxy.retry_percent = 0;
            spec.routes[1].balance = Balance::RoundRobin;
        },
    )
    .await;
    for _ in 0..200 {
        assert!(
            ask(bench.own, &get("/web/"))
                .await
                .starts_with("HTTP/1.1 502 ")
        );
    }

    let mut page = twinsite_proxy::MetricsPage::default();
    bench.proxy.write_metrics(&mut page);
    let text = page.text();
    let failed = text
        .lines()
        .find(|line| line.starts_with("twinsite_route_answers_total{route=\"web\",class=\"5xx\"}"));
    assert!(failed.is_some_and(|line| line.ends_with(" 200")), "{text}");
}

/// Starts an upstream that responds after a short delay. Aborting its tasks kills it.
async fn killable_upstream(tasks: &mut JoinSet<()>, connections: TaskTracker) -> SocketAddr {
    let listener = TcpListener::bind(reserved_address()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tasks.spawn(async move {
        let mut serving = JoinSet::new();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            serving.spawn(connections.track_future(async move {
                while stream
                    .read(&mut [0; 4_096])
                    .await
                    .is_ok_and(|count| count > 0)
                {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    stream
                        .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                        .await
                        .ok();
                }
            }));
        }
    });
    address
}

/// Sends 40 requests on one connection. Returns the time at which the last failed request was sent.
async fn client(to: SocketAddr, answers: watch::Sender<usize>) -> Option<Instant> {
    let mut stream = TcpStream::connect(to).await.unwrap();
    let mut answer = vec![0; 4_096];
    let mut failed = None;
    for _ in 0..40 {
        let sent = Instant::now();
        stream
            .write_all(b"GET /web/ HTTP/1.1\r\nHost: meet.example.org\r\n\r\n")
            .await
            .unwrap();

        let count = timeout(SOON, stream.read(&mut answer))
            .await
            .unwrap()
            .unwrap();
        let text = String::from_utf8_lossy(&answer[..count]);
        assert!(
            text.starts_with("HTTP/1.1 200 ") || text.starts_with("HTTP/1.1 502 "),
            "{text}"
        );
        failed = text.starts_with("HTTP/1.1 502 ").then_some(sent).or(failed);
        answers.send_modify(|answers| *answers += 1);
    }
    failed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_an_upstream_fails_only_requests_in_flight() {
    let mut victim = JoinSet::new();
    let mut survivor = JoinSet::new();
    let connections = TaskTracker::new();
    let upstreams = [
        (
            "mortal",
            killable_upstream(&mut victim, connections.clone()).await,
        ),
        (
            "other",
            killable_upstream(&mut survivor, TaskTracker::new()).await,
        ),
    ];

    let bench = TestProxy::with(&upstreams, |spec| {
        spec.routes[1].balance = Balance::RoundRobin;
        spec.health.eject_after = 5;
        spec.proxy.retry_percent = 100;
    })
    .await;
    let (answers, mut progress) = watch::channel(0);
    let clients: JoinSet<_> = (0..100)
        .map(|_| client(bench.own, answers.clone()))
        .collect();
    progress.wait_for(|answers| *answers >= 500).await.unwrap();
    victim.shutdown().await;
    connections.close();
    connections.wait().await;

    let killed = Instant::now();
    assert!(
        *progress.borrow() < 3_900,
        "the clients ended before the kill"
    );

    let late = clients
        .join_all()
        .await
        .into_iter()
        .flatten()
        .filter(|sent| *sent > killed);
    assert_eq!(
        late.count(),
        0,
        "clients with a failed request after the kill"
    );
}

#[tokio::test]
async fn only_idempotent_requests_are_retried_after_a_reset() {
    // Closing with unread bytes sends a reset.
    for (method, bytes_read, status) in
        [("GET", 1, "200"), ("POST", 1, "502"), ("GET", 4_096, "502")]
    {
        let bad =
            scripted(
                move |mut stream| async move { drop(stream.read(&mut vec![0; bytes_read]).await) },
            );
        let upstreams = [("bad", bad.await), ("good", upstream("good").await)];
        let bench =
            TestProxy::with(&upstreams, |spec| spec.routes[1].balance = Balance::First).await;
        let answer = ask(bench.own, &get("/web/").replace("GET", method)).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")),
            "{method}, {bytes_read}: {answer}"
        );
    }
}
