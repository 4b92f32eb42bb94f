//! The faults that real traffic shows, and the ejection of an upstream that never responds.

use crate::clients::tls::{Certificate, HOST};
use crate::fixture::{SOON, TestProxy, ask, get, name, read_until, scripted, upstream};
use crate::routing::routes::with_routes;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConnection;
use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use twinsite_model::spec::UpstreamProtocol;
use twinsite_test_support::until;

/// Starts an upstream that never responds.
async fn hung() -> SocketAddr {
    scripted(|mut stream| async move { drop(stream.read_to_end(&mut Vec::new()).await) }).await
}

async fn hung_http2() -> SocketAddr {
    scripted(|stream| async move {
        let service = service_fn(|_| pending::<Result<http::Response<String>, Infallible>>());
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        drop(server.serve_connection(TokioIo::new(stream), service).await);
    })
    .await
}

#[tokio::test]
async fn a_hung_upstream_is_ejected_when_the_latency_limit_passes() {
    for (protocol, hung) in [
        (UpstreamProtocol::Http, hung().await),
        (UpstreamProtocol::H2c, hung_http2().await),
    ] {
        let upstreams = [("hung", hung), ("well", upstream("well").await)];
        let mut proxy = with_routes(
            &upstreams,
            "{ name = 'a', balance = 'first', eject_latency = '50ms' }",
        )
        .await;
        proxy.change(|spec, _| {
            spec.health.eject_after = 2;
            spec.health.eject_for.0 = SOON;
            spec.upstreams[0].protocol = protocol;
        });

        let mut waiting = Vec::new();
        for _ in 0..2 {
            let mut client = TcpStream::connect(proxy.own).await.unwrap();
            client.write_all(get("/").as_bytes()).await.unwrap();
            waiting.push(client);
        }
        until("the ejection", || {
            proxy.proxy.ejected() == [name("hung")].into()
        })
        .await;
        assert!(ask(proxy.own, &get("/")).await.contains("well"));
    }
}

#[tokio::test]
async fn a_slow_upload_ejects_no_upstream() {
    let upstreams = [("one", upstream("one").await)];
    let mut proxy = with_routes(&upstreams, "{ name = 'a', eject_latency = '3s' }").await;
    proxy.change(|spec, _| spec.health.eject_after = 1);
    let mut client = TcpStream::connect(proxy.own).await.unwrap();
    client
        .write_all(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\na")
        .await
        .unwrap();
    sleep(Duration::from_millis(3_200)).await;
    client.write_all(b"b").await.unwrap();
    read_until(&mut client, b"200 OK").await;
    assert_eq!(proxy.proxy.ejected(), [].into());
}

/// Sends these bytes on a new connection, and leaves after two seconds.
async fn send_and_leave(to: SocketAddr, bytes: Vec<u8>) {
    let mut stream = TcpStream::connect(to).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    drop(timeout(Duration::from_secs(2), stream.read_to_end(&mut Vec::new())).await);
}

#[tokio::test]
async fn only_the_failures_of_real_clients_are_a_fault() {
    let broken = scripted(|mut stream| async move {
        read_until(&mut stream, b"\r\n\r\n").await;
        drop(
            stream
                .write_all(b"HTTP/1.1 500 Broken\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
                .await,
        );
    });

    let hung = scripted(|mut stream| async move {
        if read_until(&mut stream, b"\r\n\r\n")
            .await
            .starts_with(b"GET /chat?before")
        {
            drop(
                stream
                    .write_all(b"HTTP/1.1 204 Done\r\nconnection: close\r\n\r\n")
                    .await,
            );
        }
        drop(stream.read_to_end(&mut Vec::new()).await);
    });

    let upstreams = [("broken", broken.await), ("hung", hung.await)];
    let routes = "{ name = 'shop', path = '/shop', upstreams = ['broken'] }, \
                  { name = 'chat', path = '/chat', upstreams = ['hung'] }, \
                  { name = 'closed', path = '/closed', respond.status = 503 }";
    let certificate = Certificate::new("meet", HOST);
    let mut hello = Vec::new();
    let mut session =
        ClientConnection::new(certificate.trusted(&[]), HOST.try_into().unwrap()).unwrap();
    session.write_tls(&mut hello).unwrap();

    let request = |path| get(path).into_bytes();
    // The bytes that a client sends, whether to the TLS port, whether it is a node, and the fault.
    let cases = [
        (
            request("/shop"),
            false,
            false,
            Some("route shop get 5xx responses from upstream broken"),
        ),
        (
            request("/chat"),
            false,
            false,
            Some("route chat get no response from upstream hung"),
        ),
        (
            hello,
            true,
            false,
            Some("TLS handshakes with clients stall"),
        ),
        (request("/shop"), false, true, None),
        (request("/closed"), false, false, None),
        (
            request("/chat?EIO=4&transport=polling&sid=a"),
            false,
            false,
            None,
        ),
        (request("/shop"), true, false, None),
        (Vec::new(), true, false, None),
    ];

    let mut proxies: Vec<(TestProxy, Option<String>)> = Vec::new();
    for (_, _, is_node, _) in &cases {
        let mut proxy = with_routes(&upstreams, routes).await;
        proxy.enable_tls(&[&certificate]).await;
        let cluster = is_node.then_some(proxy.own.ip()).into_iter().collect();
        proxy.proxy.set_networks(twinsite_proxy::OwnNetworks {
            cluster,
            ..Default::default()
        });
        for _ in 0..10 {
            ask(proxy.own, &get("/chat?before")).await;
        }
        proxies.push((proxy, None));
    }

    // The route has been prompt for a whole sample, which each core passes on once a second.
    sleep(Duration::from_millis(1_500)).await;
    for (proxy, _) in &proxies {
        assert_eq!(proxy.proxy.review_requests(), None);
    }

    let mut clients = JoinSet::new();
    let mut rounds_left = 4;
    let sending = async {
        // The harmless cases get some more rounds than the faults have needed.
        while rounds_left > 0 {
            for ((bytes, is_tls, ..), (proxy, fault)) in cases.iter().zip(&mut proxies) {
                clients.spawn(send_and_leave(
                    if *is_tls { proxy.floating } else { proxy.own },
                    bytes.clone(),
                ));
                *fault = proxy.proxy.review_requests().or(fault.take());
            }

            let is_found = cases
                .iter()
                .zip(&proxies)
                .all(|(case, (_, fault))| case.3.is_none() || fault.is_some());
            rounds_left -= u32::from(is_found);
            sleep(Duration::from_millis(500)).await;
        }
    };
    drop(timeout(3 * SOON, sending).await);

    for (number, ((.., wanted), (_, fault))) in cases.iter().zip(&proxies).enumerate() {
        assert_eq!(
            fault.is_some(),
            wanted.is_some(),
            "case {number}: {fault:?}"
        );
        assert!(
            fault
                .iter()
                .zip(wanted)
                .all(|(fault, wanted)| fault.contains(wanted)),
            "{fault:?}"
        );
    }
}
