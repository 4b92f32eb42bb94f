//! TCP routes: by port, and on a TLS port beside HTTPS.

use crate::clients::tls::{Certificate, HOST, tls_handshake};
use crate::fixture::{
    SOON, TestProxy, ask, get, public, read_until, reserved_address, scripted, upstream,
};
use rustls::ClientConnection;
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use twinsite_model::spec::{HumanDuration, ProxyProtocol, UpstreamProtocol};
use twinsite_model::state::writer::{NewClients, WriterOrder};
use twinsite_model::{BootTime, ClusterSpec, Verdict};
use twinsite_proxy::{CloseMode, RouteTraffic};
use twinsite_test_support::until;

/// Starts a server that speaks first. After the client's last byte, it returns all that it has got.
async fn server(name: &'static str) -> SocketAddr {
    scripted(move |mut stream| async move {
        let mut received = Vec::new();
        stream.write_all(format!("{name}\n").as_bytes()).await.ok();
        if stream.read_to_end(&mut received).await.is_ok() {
            stream.write_all(&received).await.ok();
        }
    })
    .await
}

/// Returns a proxy with these routes at its floating address. The upstream `web` speaks HTTP.
async fn proxy_with(upstreams: &[(&str, SocketAddr)], routes: &[Value]) -> TestProxy {
    let mut proxy = TestProxy::new(&[upstreams, &[("web", upstream("web").await)]].concat()).await;
    let port = proxy.floating.port();
    proxy.change(|spec, _| {
        spec.upstreams[..upstreams.len()]
            .iter_mut()
            .for_each(|it| it.protocol = UpstreamProtocol::Tcp);
        for (number, route) in routes.iter().enumerate() {
            let mut all = json!({
                "name": format!("tcp{number}"),
                "port": port,
                "balance": "first",
                "connect_timeout": "1m",
            });
            all.as_object_mut()
                .unwrap()
                .extend(route.as_object().unwrap().clone());
            spec.tcp_routes.push(serde_json::from_value(all).unwrap());
        }
    });
    proxy
}

async fn connect(proxy: &TestProxy, greeting: &str) -> TcpStream {
    let mut stream = TcpStream::connect(proxy.floating).await.unwrap();
    assert_eq!(
        read_until(&mut stream, b"\n").await,
        format!("{greeting}\n").as_bytes()
    );
    stream
}

async fn rest(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, ErrorKind> {
    let mut bytes = Vec::new();
    timeout(SOON, stream.read_to_end(&mut bytes))
        .await
        .unwrap()
        .map(|_| bytes)
        .map_err(|error| error.kind())
}

async fn is_reset(proxy: &TestProxy) -> bool {
    let Ok(mut stream) = TcpStream::connect(proxy.floating).await else {
        return true;
    };
    rest(&mut stream).await == Err(ErrorKind::ConnectionReset)
}

#[tokio::test]
async fn a_server_speaks_first_and_responds_after_a_half_close() {
    let upstreams = [("dead", reserved_address()), ("one", server("one").await)];
    let proxy = proxy_with(&upstreams, &[json!({ "upstreams": ["dead", "one"] })]).await;
    let mut stream = connect(&proxy, "one").await;
    let sent = vec![7; 3_000_000];
    assert_eq!(proxy.proxy.load().tunnels, 1);

    stream.write_all(&sent).await.unwrap();
    stream.shutdown().await.unwrap();
    assert!(rest(&mut stream).await == Ok(sent));

    let line = &proxy.access_log(1).await[0];
    assert_eq!(
        json!([
            line["route"],
            line["upstream"],
            line["bytes_in"],
            line["bytes_out"]
        ]),
        json!(["tcp0", "one", 3_000_000, 3_000_004])
    );
    assert_eq!(proxy.proxy.request_totals()[0]["tcp0"].requests, 1);

    // A route that names no upstreams takes only those that speak HTTP.
    assert!(
        ask(proxy.own, &get("/web/"))
            .await
            .contains("\r\n\r\nweb\n")
    );
}

#[tokio::test]
async fn an_upstream_learns_the_client_by_the_proxy_protocol() {
    let mut proxy = proxy_with(
        &[("one", server("one").await)],
        &[json!({ "upstreams": ["one"] })],
    )
    .await;
    proxy.change(|spec, _| spec.upstreams[0].proxy_protocol = Some(ProxyProtocol::V1));

    let mut stream = connect(&proxy, "one").await;
    stream.shutdown().await.unwrap();
    let ports = (stream.local_addr().unwrap().port(), proxy.floating.port());
    assert_eq!(
        rest(&mut stream).await.unwrap(),
        format!("PROXY TCP4 127.0.0.1 127.0.0.1 {} {}\r\n", ports.0, ports.1).as_bytes()
    );
}

async fn assert_works(mut stream: TcpStream) {
    stream.write_all(b"works").await.unwrap();
    stream.shutdown().await.unwrap();
    assert_eq!(rest(&mut stream).await.unwrap(), b"works");
}

/// Returns a proxy with one route to the servers `one` and `two`.
async fn two_servers(primary_only: bool) -> TestProxy {
    let upstreams = [("one", server("one").await), ("two", server("two").await)];
    let route = json!({ "upstreams": ["one", "two"], "primary_only": primary_only });
    let mut proxy = proxy_with(&upstreams, &[route]).await;
    proxy.change(|spec, _| spec.floating_ips[0].ports.push(spec.tcp_routes[0].port));
    proxy
}

/// Sends new clients to a server until a time of the boot clock, and deposes the others.
fn set_writer(proxy: &TestProxy, writer: &str, until: Duration) {
    let all = &proxy.state.spec.as_ref().unwrap().upstreams;
    let others = all.iter().filter(|it| it.name.as_str() != writer);
    let order = WriterOrder {
        new_clients: NewClients::Connect {
            upstream: writer.parse().unwrap(),
            until: BootTime(until),
        },
        deposed: others.map(|it| it.address.clone()).collect(),
    };
    proxy
        .proxy
        .set_writers([("tcp0".parse().unwrap(), order)].into());
}

#[tokio::test]
async fn an_ordinary_route_keeps_working_connections_and_fails_open() {
    let mut proxy = two_servers(false).await;
    let early = connect(&proxy, "one").await;
    proxy.set_verdict("one", Verdict::Unhealthy);
    connect(&proxy, "two").await;

    proxy.set_verdict("two", Verdict::Unhealthy);
    connect(&proxy, "one").await;
    assert_works(early).await;
}

#[tokio::test]
async fn only_the_orders_give_a_writer_clients_and_take_them() {
    let mut proxy = two_servers(true).await;
    set_writer(&proxy, "two", Duration::MAX);
    let mut deposed = connect(&proxy, "two").await;

    set_writer(&proxy, "one", Duration::MAX);
    assert_eq!(rest(&mut deposed).await, Err(ErrorKind::ConnectionReset));
    let kept = connect(&proxy, "one").await;

    proxy.judge("one", Verdict::Unhealthy);
    set_writer(&proxy, "one", Duration::ZERO);
    assert!(is_reset(&proxy).await);
    assert_works(kept).await;
}

#[tokio::test]
async fn a_former_process_counts_until_it_has_left_a_deposed_or_removed_server() {
    let mut proxy = two_servers(true).await;
    let adopted = proxy.proxy.adopt_tunnel(&("one".parse().unwrap(), None));
    set_writer(&proxy, "one", Duration::MAX);
    assert!(!proxy.proxy.uses_deposed());

    set_writer(&proxy, "two", Duration::MAX);
    assert!(proxy.proxy.uses_deposed());
    proxy.change(|spec, _| drop(spec.tcp_routes[0].upstreams.remove(0)));
    assert!(proxy.proxy.uses_deposed());

    drop(adopted);
    assert!(!proxy.proxy.uses_deposed());
}

#[tokio::test]
async fn a_session_ends_when_any_of_its_parts_leaves_the_specification() {
    let edits: [fn(&mut ClusterSpec); 6] = [
        |spec| spec.upstreams[0].address = reserved_address().to_string(),
        |spec| drop(spec.tcp_routes[0].upstreams.remove(0)),
        |spec| spec.tcp_routes.clear(),
        |spec| spec.tcp_routes[0].port = 1,
        |spec| spec.floating_ips[0].ports = vec![1],
        |spec| spec.tcp_routes[0].client_ips = vec!["10.0.0.0/8".parse().unwrap()],
    ];
    for edit in edits {
        let mut proxy = two_servers(false).await;
        let mut session = connect(&proxy, "one").await;
        proxy.change(|spec, _| edit(spec));
        assert_eq!(rest(&mut session).await, Err(ErrorKind::ConnectionReset));
    }
}

#[tokio::test]
async fn a_session_outlasts_a_new_name_of_its_server() {
    let mut proxy = two_servers(false).await;
    let session = connect(&proxy, "one").await;
    proxy.change(|spec, _| {
        spec.upstreams[0].name = "new".parse().unwrap();
        spec.tcp_routes[0].upstreams[0] = "new".parse().unwrap();
    });
    assert_works(session).await;
}

#[tokio::test]
async fn a_client_outside_client_ips_reaches_no_server() {
    let mut proxy = two_servers(false).await;
    proxy.change(|spec, _| spec.tcp_routes[0].client_ips = vec!["10.0.0.0/8".parse().unwrap()]);
    assert!(is_reset(&proxy).await);

    proxy.change(|spec, _| {
        spec.tcp_routes[0]
            .client_ips
            .push("127.0.0.0/8".parse().unwrap());
    });
    connect(&proxy, "one").await;
    assert_eq!(proxy.proxy.request_totals()[0]["tcp0"].requests, 1);
}

#[tokio::test]
async fn a_reset_or_the_end_of_the_lease_never_looks_like_the_end_of_the_data() {
    let breaking = scripted(|mut stream| async move {
        stream.write_all(b"one\n").await.unwrap();
        stream.read_u8().await.ok();
        stream.set_zero_linger().unwrap();
    });
    let proxy = proxy_with(
        &[("one", breaking.await)],
        &[json!({ "upstreams": ["one"] })],
    )
    .await;
    let mut first = connect(&proxy, "one").await;
    let mut second = connect(&proxy, "one").await;
    first.write_u8(0).await.unwrap();
    assert_eq!(rest(&mut first).await, Err(ErrorKind::ConnectionReset));

    proxy
        .proxy
        .close_floating(&public(), CloseMode::Planned, SOON)
        .await;
    assert_eq!(rest(&mut second).await, Err(ErrorKind::ConnectionReset));
    assert_eq!(proxy.proxy.load().connections, 0);
}

async fn shared_port(certificate: &Certificate) -> TestProxy {
    let upstreams = [
        ("passed", server("passed").await),
        ("ended", server("ended").await),
    ];
    let routes = [
        json!({ "upstreams": ["passed"], "tls": "pass", "server_names": ["*.pass.example"] }),
        json!({ "upstreams": ["ended"], "tls": "terminate", "alpn": ["stun.turn"] }),
    ];
    let mut proxy = proxy_with(&upstreams, &routes).await;
    proxy.enable_tls(&[certificate]).await;
    proxy
}

/// Returns a `ClientHello` that these ALPN protocols of 200 bytes make larger.
fn client_hello(certificate: &Certificate, protocols: usize) -> Vec<u8> {
    let mut config = Arc::unwrap_or_clone(certificate.trusted(&vec![&[b'x'; 200][..]; protocols]));
    config.max_fragment_size = Some(500);
    let mut client =
        ClientConnection::new(Arc::new(config), "DB.pass.example".try_into().unwrap()).unwrap();
    let mut bytes = Vec::new();
    while client.write_tls(&mut bytes).unwrap() > 0 {}
    bytes
}

#[tokio::test]
async fn https_shares_its_port_by_name_and_by_protocol() {
    let certificate = Certificate::new("meet", HOST);
    let proxy = shared_port(&certificate).await;
    let mut web = tls_handshake(proxy.floating, &certificate.trusted(&[b"http/1.1"]), HOST)
        .await
        .unwrap();
    web.write_all(get("/web/").as_bytes()).await.unwrap();
    assert!(rest(&mut web).await.unwrap().starts_with(b"HTTP/1.1 200"));

    let mut turn = tls_handshake(
        proxy.floating,
        &certificate.trusted(&[b"h2", b"stun.turn"]),
        HOST,
    )
    .await
    .unwrap();
    assert_eq!(turn.get_ref().1.alpn_protocol(), Some(&b"stun.turn"[..]));
    turn.write_all(b"allocate").await.unwrap();
    turn.shutdown().await.unwrap();
    assert_eq!(rest(&mut turn).await.unwrap(), b"ended\nallocate");

    for (protocols, part) in [(0, 1), (100, 1_400), (100, 64_000)] {
        let hello = client_hello(&certificate, protocols);
        let mut stream = TcpStream::connect(proxy.floating).await.unwrap();
        stream.set_nodelay(true).unwrap();
        for bytes in hello.chunks(part) {
            stream.write_all(bytes).await.unwrap();
            tokio::task::yield_now().await;
        }
        stream.shutdown().await.unwrap();
        assert!(
            rest(&mut stream).await.unwrap() == [b"passed\n", &hello[..]].concat(),
            "{protocols}, {part}"
        );
    }
}

#[tokio::test]
async fn a_client_without_a_usable_hello_is_closed() {
    let certificate = Certificate::new("meet", HOST);
    let mut proxy = shared_port(&certificate).await;
    let is_closed = async |to, bytes: &[u8]| {
        let mut stream = TcpStream::connect(to).await.unwrap();
        stream.write_all(bytes).await.ok();
        rest(&mut stream).await.unwrap_or_default().is_empty()
    };
    assert!(is_closed(proxy.floating, b"SSH-2.0-OpenSSH\r\n").await);
    assert!(is_closed(proxy.floating, &client_hello(&certificate, 250)).await);

    proxy.change(|spec, _| spec.proxy.head_timeout = HumanDuration(Duration::from_millis(100)));
    for length in [0, 100] {
        assert!(is_closed(proxy.floating, &client_hello(&certificate, 0)[..length]).await);
    }
    until("no connection is left", || {
        proxy.proxy.load().connections == 0
    })
    .await;
}

#[tokio::test]
async fn a_healthy_upstream_that_refuses_its_clients_is_a_fault() {
    let proxy = proxy_with(
        &[("dead", reserved_address())],
        &[json!({ "upstreams": ["dead"] })],
    )
    .await;
    let clients = async {
        loop {
            assert!(is_reset(&proxy).await);
            tokio::time::sleep(Duration::from_millis(400)).await;
            if let Some(fault) = proxy.proxy.review_requests() {
                return fault;
            }
        }
    };
    let fault = timeout(3 * SOON, clients).await.unwrap();
    assert!(
        fault.contains("route tcp0 do not reach upstream dead"),
        "{fault}"
    );

    // The fault ends when the probes have seen the failure and its repair.
    proxy.proxy.review_routes(&|_| true);
    proxy.proxy.review_routes(&|_| false);
    assert_eq!(proxy.proxy.review_requests(), None);
}

#[tokio::test]
async fn a_full_upstream_that_resets_every_client_fails_its_route() {
    let route = json!({ "upstreams": ["one"] });
    let mut proxy = proxy_with(&[("one", server("one").await)], &[route]).await;
    proxy.change(|spec, _| spec.upstreams[0].connections_max = Some(1));
    let _held = connect(&proxy, "one").await;
    proxy.change(|spec, _| {
        spec.tcp_routes[0].connect_timeout = HumanDuration(Duration::from_millis(400));
    });

    let clients = async {
        loop {
            assert!(is_reset(&proxy).await);
            if let Some(fault) = proxy.proxy.review_requests() {
                return fault;
            }
        }
    };
    let fault = timeout(3 * SOON, clients).await.unwrap();
    assert!(fault.contains("find upstream one full"), "{fault}");

    let routes = proxy.proxy.review_routes(&|_| false);
    assert!(
        matches!(routes[..], [(_, RouteTraffic::Failing { .. })]),
        "{routes:?}"
    );
}

#[tokio::test]
async fn the_only_server_gets_a_second_attempt_after_a_lost_packet() {
    async fn greet(mut stream: TcpStream) {
        drop(stream.write_all(b"one\n").await);
    }

    let server = crate::upstream_habits::losing_first_packet(greet).await;
    let route = json!({ "upstreams": ["one"], "connect_timeout": "900ms" });

    let proxy = proxy_with(&[("one", server)], &[route]).await;
    connect(&proxy, "one").await;
}
