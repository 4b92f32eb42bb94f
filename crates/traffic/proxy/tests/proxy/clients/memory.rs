//! One address holds all the buffers that it can get.

use super::fair_share::{UPGRADE, send, status};
use crate::fixture::{
    SOON, TestProxy, get, read_until, reserved_address, scripted, upstream, websocket,
};
use crate::routing::routes::header;
use bytes::Bytes;
use h2::client::SendRequest;
use http::{Request, Response};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use twinsite_model::spec::{Compression, UpstreamProtocol};
use twinsite_test_support::until;

static ZEROS: [u8; 1 << 20] = [0; 1 << 20];

/// Starts a proxy with the lowest limit, 64 MiB. Its upstream reads only heads, and sends endless
/// text for a GET.
async fn proxy() -> TestProxy {
    let upstream = scripted(async |mut stream: TcpStream| {
        let head = read_until(&mut stream, b"\r\n\r\n").await;
        let start: &[u8] = if head.starts_with(b"GET /rooms/") {
            b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
        } else {
            b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n"
        };
        let mut written = stream.write_all(start).await;
        while written.is_ok() && !head.starts_with(b"GET /web/quiet") {
            written = stream.write_all(&ZEROS).await;
        }
        drop(stream.read_u8().await);
    });

    TestProxy::with(
        &[("one", upstream.await), ("full", reserved_address())],
        |spec| {
            spec.proxy.connections_max = 1_000;
            spec.proxy.body_bytes_max = 0;
            spec.upstreams[1].connections_max = Some(0);
            for route in &mut spec.routes {
                route.upstreams = vec!["one".parse().unwrap()];
                route.compress = vec![Compression::Zstd];
            }

            for route in [
                &format!(
                    "name = 'many'\npath = '/many'\nrespond.body = '{}'",
                    "{query}".repeat(560)
                ),
                "name = 'body'\npath = '/body'\nrespond.body = '{query}'",
                "name = 'wait'\npath = '/wait'\nupstreams = ['full']",
            ] {
                spec.routes.push(toml::from_str(route).unwrap());
            }
        },
    )
    .await
}

/// Connects by HTTP/2 from 127.0.0.2, with this window for each response.
async fn http2(to: SocketAddr, window: u32) -> SendRequest<Bytes> {
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(window)
        .initial_connection_window_size(1 << 30);
    let (sender, connection) = builder.handshake(send(2, to, "").await).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn request(path: &str) -> Request<()> {
    Request::get(format!("http://a{path}")).body(()).unwrap()
}

/// Repeats a misuse until the proxy names the client. Each round must hold about this many KiB.
async fn assert_limited<T>(kib: usize, misuse: impl AsyncFn(SocketAddr) -> T) {
    let proxy = proxy().await;
    let mut open = Vec::new();
    for round in 0..96 * 1_024 / kib {
        if proxy.proxy.overload().is_some() {
            assert!(
                round * kib > 32 * 1_024,
                "the limit came after {round} rounds"
            );
            break;
        }
        open.push(timeout(SOON, misuse(proxy.own)).await.unwrap());
    }

    until("the limit is reached", || proxy.proxy.overload().is_some()).await;
    assert!(
        proxy
            .proxy
            .overload()
            .unwrap()
            .contains("memory for one client is reached, and 127.0.0.2 ")
    );
    let large = get(&format!("/body?{}", "a".repeat(60_000)));
    assert_eq!(status(&mut send(3, proxy.own, &large).await).await, "200");
}

#[tokio::test]
async fn finished_but_unread_http2_responses_are_limited() {
    let path = format!("/many?{}", "a".repeat(100));
    assert_limited(5_500, async |to| {
        let mut client = http2(to, 1).await;
        let mut open = Vec::new();
        for _ in 0..100 {
            let Ok((response, _)) = client.send_request(request(&path), true) else {
                break;
            };
            open.push(response.await);
        }
        open
    })
    .await;
}

#[tokio::test]
async fn unread_http2_uploads_are_limited() {
    assert_limited(2_048, async |to| {
        let mut client = http2(to, 1).await;
        let (response, mut body) = client.send_request(request("/wait"), false).unwrap();
        body.send_data(Bytes::from_static(&ZEROS), false).unwrap();
        (response, body)
    })
    .await;
}

#[tokio::test]
async fn an_upload_that_had_to_wait_arrives_whole() {
    let proxy = TestProxy::with(&[("one", upstream("one").await)], |spec| {
        spec.proxy.body_bytes_max = 0;
        spec.upstreams[0].connections_max = Some(1);
    })
    .await;
    let occupant = websocket(proxy.own, "/web/").await;
    let text: String = (0..20_000)
        .flat_map(|number: u32| number.to_string().into_bytes())
        .map(char::from)
        .collect();
    let mut upload = request("/web/");
    upload
        .headers_mut()
        .insert("content-length", text.len().into());

    let mut client = http2(proxy.own, 1 << 20).await;
    let (response, mut body) = client.send_request(upload, false).unwrap();
    for part in text.as_bytes().chunks(3_000) {
        body.send_data(Bytes::copy_from_slice(part), false).unwrap();
        // This response shows that the proxy has read the part.
        client
            .send_request(request("/nowhere"), true)
            .unwrap()
            .0
            .await
            .unwrap();
    }

    body.send_data(Bytes::new(), true).unwrap();
    drop(occupant);
    let mut echo = timeout(SOON, response).await.unwrap().unwrap().into_body();
    let mut all = Vec::new();
    while let Some(data) = echo.data().await {
        all.extend(data.unwrap());
    }
    assert!(all.ends_with(text.as_bytes()));
}

#[tokio::test]
async fn large_heads_are_limited() {
    let head = format!("GET /web/ HTTP/1.1\r\nCookie: {}", "a".repeat(60_000));
    assert_limited(240, async |to| send(2, to, &head).await).await;
}

#[tokio::test]
async fn unread_responses_and_tunnels_slow_their_client_down_and_stay_open() {
    for text in [&get("/web/"), UPGRADE] {
        let proxy = proxy().await;
        let mut open = Vec::new();
        for _ in 0..400 {
            open.push(send(2, proxy.own, text).await);
            read_until(open.last_mut().unwrap(), b"\r\n\r\n").await;
        }

        let mut data = vec![0; 600_000];
        for stream in open.iter_mut().step_by(10) {
            timeout(SOON, stream.read_exact(&mut data))
                .await
                .unwrap()
                .unwrap();
        }

        assert_eq!(
            (proxy.proxy.overload(), proxy.proxy.load().connections),
            (None, 400)
        );
    }
}

#[tokio::test]
async fn a_finished_upload_counts_only_with_the_buffer_that_remains() {
    let proxy = TestProxy::with(&[("one", upstream("one").await)], |spec| {
        spec.proxy.connections_max = 1_000;
    })
    .await;
    let upload = format!(
        "POST /web/ HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n{}!",
        "a".repeat(99_999)
    );

    let mut idle = Vec::new();
    for _ in 0..300 {
        let mut stream = tokio::io::BufReader::new(send(2, proxy.own, &upload).await);
        tokio::io::AsyncBufReadExt::read_until(&mut stream, b'!', &mut Vec::new())
            .await
            .unwrap();
        idle.push(stream);
    }

    assert_eq!(
        (proxy.proxy.overload(), proxy.proxy.load().connections),
        (None, 300)
    );
}

#[tokio::test]
async fn compression_pauses_while_a_client_holds_much_memory() {
    let proxy = proxy().await;
    let mut open = Vec::new();
    let text = get("/web/quiet").replace("Host:", "Accept-Encoding: zstd\r\nHost:");
    let mut is_compressed = async |host| {
        let mut stream = send(host, proxy.own, &text).await;
        let head = String::from_utf8(read_until(&mut stream, b"\r\n\r\n").await).unwrap();
        open.push(stream);
        header(&head, "content-encoding") == ["zstd"]
    };
    for number in 0..12 {
        assert_eq!(is_compressed(2).await, number < 9, "{number}");
    }
    assert!(is_compressed(3).await);

    open.clear();
    until("the connections are closed", || {
        proxy.proxy.load().connections == 0
    })
    .await;

    let head = read_until(&mut send(2, proxy.own, &text).await, b"\r\n\r\n").await;
    assert!(String::from_utf8(head).unwrap().contains("zstd"));
    assert_eq!(proxy.proxy.overload(), None);
}

#[tokio::test]
async fn unread_responses_block_no_other_from_an_http2_upstream() {
    const UNREAD: usize = 20;

    let upstream = scripted(async |stream: TcpStream| {
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((_, mut reply))) = connection.accept().await {
            let mut body = reply.send_response(Response::new(()), false).unwrap();
            for is_last in [false, true] {
                body.send_data(Bytes::from_static(&ZEROS), is_last).unwrap();
            }
        }
    });
    let proxy = TestProxy::with(&[("one", upstream.await)], |spec| {
        spec.upstreams[0].protocol = UpstreamProtocol::H2c;
    })
    .await;

    // One client connection, because each core has its own connections to upstreams.
    let mut client = http2(proxy.own, 65_535).await;
    let mut bodies = Vec::new();
    let reading = async {
        for _ in 0..=UNREAD {
            bodies.push(
                client
                    .send_request(request("/web/"), true)
                    .unwrap()
                    .0
                    .await
                    .unwrap()
                    .into_body(),
            );
        }

        while let Some(data) = bodies[UNREAD].data().await {
            bodies[UNREAD]
                .flow_control()
                .release_capacity(data.unwrap().len())
                .unwrap();
        }
    };
    timeout(SOON, reading).await.unwrap();
}
