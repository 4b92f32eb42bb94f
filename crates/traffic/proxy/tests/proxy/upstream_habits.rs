//! Upstreams that differ from what a proxy may assume.

use crate::fixture::{SOON, TestProxy, ask, get, read_until, scripted, serve};
use crate::routing::routes::{header, with_routes};
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Barrier, Notify};
use tokio::time::{sleep, timeout};
use twinsite_model::spec::{HumanDuration, UpstreamProtocol};

/// Starts a server that authenticates connections. It responds with 200 after both steps of a login.
async fn windows_server() -> SocketAddr {
    scripted(async |mut stream: TcpStream| {
        let (reader, mut writer) = stream.split();
        let mut lines = BufReader::new(reader).lines();
        let mut steps = 0;
        while let Ok(Some(line)) = lines.next_line().await {
            steps += u32::from(line.ends_with(&format!(" step-{steps}")));
            if line.is_empty() {
                let status = if steps == 2 { 200 } else { 401 };
                let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
                writer.write_all(response.as_bytes()).await.unwrap();
            }
        }
    })
    .await
}

async fn status(client: &mut TcpStream, lines: &str) -> String {
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{lines}\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    String::from_utf8_lossy(&read_until(client, b"\r\n\r\n").await[9..12]).into_owned()
}

#[tokio::test]
async fn a_login_of_a_connection_serves_only_its_client() {
    let servers = [
        ("one", windows_server().await),
        ("two", windows_server().await),
    ];
    let proxy = with_routes(&servers, "{ name = 'all', balance = 'round_robin' }").await;

    for scheme in ["NTLM", "negotiate"] {
        let mut anna = TcpStream::connect(proxy.own).await.unwrap();
        let step = |number| format!("Authorization: {scheme} step-{number}\r\n");
        assert_eq!(status(&mut anna, &step(0)).await, "401");
        assert_eq!(status(&mut anna, &step(1)).await, "200");

        for _ in 0..20 {
            let mut stranger = TcpStream::connect(proxy.own).await.unwrap();
            assert_eq!(status(&mut stranger, "").await, "401");
            assert_eq!(status(&mut anna, "").await, "200");
        }
    }
}

#[tokio::test]
async fn a_login_outlasts_the_idle_timeout_of_the_pool() {
    let idle_timeout = Duration::from_millis(100);
    let proxy = TestProxy::with(&[("one", windows_server().await)], |spec| {
        spec.upstreams[0].keep_alive_timeout = Some(HumanDuration(idle_timeout));
        spec.routes.truncate(1);
        spec.routes[0].path = "/*".to_owned();
    })
    .await;

    let mut anna = TcpStream::connect(proxy.own).await.unwrap();
    assert_eq!(
        status(&mut anna, "Authorization: NTLM step-0\r\n").await,
        "401"
    );
    sleep(2 * idle_timeout).await;
    assert_eq!(
        status(&mut anna, "Authorization: NTLM step-1\r\n").await,
        "200"
    );
}

/// Number of messages of one byte. They exceed the small frames that h2 queues for a connection.
const SMALL_MESSAGES: usize = 200_000;

/// Returns HTTP/2's frames for a body of such messages on the first stream.
fn small_messages() -> Vec<u8> {
    let mut frames = [0, 0, 1, 0, 0, 0, 0, 0, 1, b'x'].repeat(SMALL_MESSAGES);
    frames.extend([0, 0, 0, 0, 1, 0, 0, 0, 1]);
    frames
}

/// Reads frames up to one of this type, and returns its payload.
async fn frame_of_type(stream: &mut TcpStream, wanted: u8) -> std::io::Result<Vec<u8>> {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        stream.read_exact(&mut payload).await?;

        if head[3] == wanted {
            return Ok(payload);
        }
    }
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const SETTINGS_ACK: [u8; 9] = [0, 0, 0, 4, 1, 0, 0, 0, 0];
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
/// The encoded header `:status: 200`.
const OK: u8 = 0x88;

/// Sends the head of a response to the first request. Fails on the proxy's first connection, which
/// only asks for the protocol.
async fn accept_request(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.read_exact(&mut [0; PREFACE.len()]).await?;
    stream.write_all(&[SETTINGS, SETTINGS_ACK].concat()).await?;
    frame_of_type(stream, HEADERS).await?;
    stream
        .write_all(&[0, 0, 1, HEADERS, 4, 0, 0, 0, 1, OK])
        .await
}

/// Returns when the proxy has read all messages, which its response to a ping shows.
async fn send_small_messages(stream: &mut TcpStream) {
    let ping = [&[0, 0, 8, PING][..], &[0; 13]].concat();
    stream
        .write_all(&[small_messages(), ping].concat())
        .await
        .unwrap();
    frame_of_type(stream, PING).await.unwrap();
}

#[tokio::test]
async fn a_burst_of_small_messages_waits_for_a_slow_client() {
    static HAS_ARRIVED: Notify = Notify::const_new();
    let upstream = scripted(async |mut stream: TcpStream| {
        if accept_request(&mut stream).await.is_err() {
            return;
        }
        send_small_messages(&mut stream).await;
        HAS_ARRIVED.notify_one();
        std::future::pending::<()>().await;
    });
    let proxy = TestProxy::with(&[("one", upstream.await)], |spec| {
        spec.upstreams[0].protocol = UpstreamProtocol::H2c;
    })
    .await;

    let stream = TcpStream::connect(proxy.own).await.unwrap();
    let mut builder = h2::client::Builder::new();
    let handshake = builder.data_frame_budget(usize::MAX).handshake(stream);
    let (mut client, connection): (h2::client::SendRequest<bytes::Bytes>, _) =
        handshake.await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::get("http://a/web/").body(()).unwrap();
    let (response, _) = client.send_request(request, true).unwrap();
    timeout(SOON, HAS_ARRIVED.notified()).await.unwrap();

    let mut body = response.await.unwrap().into_body();
    let mut received = 0;
    while let Some(data) = body.data().await {
        let bytes = data.unwrap().len();
        body.flow_control().release_capacity(bytes).unwrap();
        received += bytes;
    }
    assert_eq!(received, SMALL_MESSAGES);
}

#[tokio::test]
async fn messages_in_flight_after_a_cancellation_close_no_connection() {
    static IS_STILL_OPEN: Notify = Notify::const_new();
    let upstream = scripted(async |mut stream: TcpStream| {
        if accept_request(&mut stream).await.is_err() {
            return;
        }
        frame_of_type(&mut stream, RST_STREAM).await.unwrap();

        send_small_messages(&mut stream).await;
        IS_STILL_OPEN.notify_one();
    });
    let proxy = TestProxy::with(&[("one", upstream.await)], |spec| {
        spec.upstreams[0].protocol = UpstreamProtocol::H2c;
    })
    .await;

    let mut client = TcpStream::connect(proxy.own).await.unwrap();
    client.write_all(get("/web/").as_bytes()).await.unwrap();
    read_until(&mut client, b"\r\n\r\n").await;
    drop(client);
    timeout(SOON, IS_STILL_OPEN.notified()).await.unwrap();
}

#[tokio::test]
async fn a_burst_of_small_messages_from_a_client_is_no_flood() {
    let upstream = scripted(async |mut stream: TcpStream| {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n0\r\n\r\n") {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
        }
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        stream.write_all(response).await.unwrap();
    });
    let route = "{ name = 'all', body_bytes_max = 0 }";
    let proxy = with_routes(&[("one", upstream.await)], route).await;

    let mut client = TcpStream::connect(proxy.own).await.unwrap();
    client
        .write_all(&[PREFACE, &SETTINGS].concat())
        .await
        .unwrap();
    frame_of_type(&mut client, SETTINGS[3]).await.unwrap();

    // `POST http://a/`
    let head = [
        0, 0, 6, HEADERS, 4, 0, 0, 0, 1, 0x83, 0x86, 0x84, 1, 1, b'a',
    ];
    let request = [&SETTINGS_ACK[..], &head, &small_messages()].concat();
    client.write_all(&request).await.unwrap();
    let response = timeout(SOON, frame_of_type(&mut client, HEADERS)).await;
    assert!(response.unwrap().unwrap().contains(&OK));
}

#[tokio::test]
async fn a_server_with_few_streams_gets_more_connections() {
    const CALLS: usize = 30;

    // No call ends before all have arrived.
    let arrived = Arc::new(Barrier::new(CALLS));
    let upstream = scripted(move |stream| {
        let arrived = Arc::clone(&arrived);
        async move {
            let mut builder = h2::server::Builder::new();
            let handshake = builder.max_concurrent_streams(2).handshake(stream);
            let Ok(mut connection): Result<h2::server::Connection<_, bytes::Bytes>, _> =
                handshake.await
            else {
                return;
            };
            while let Some(Ok((_, mut reply))) = connection.accept().await {
                let arrived = Arc::clone(&arrived);
                tokio::spawn(async move {
                    arrived.wait().await;
                    reply.send_response(http::Response::new(()), true).unwrap();
                });
            }
        }
    });
    let proxy = TestProxy::with(&[("one", upstream.await)], |spec| {
        spec.upstreams[0].protocol = UpstreamProtocol::H2c;
    })
    .await;

    let request = get("/web/");
    for response in join_all((0..CALLS).map(|_| ask(proxy.own, &request))).await {
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}

/// Starts a server whose kernel drops the connection attempts of the next 500 ms.
pub(crate) async fn losing_first_packet<S: Future<Output = ()> + Send + 'static>(
    script: fn(TcpStream) -> S,
) -> SocketAddr {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap();

    let mut queued = Vec::new();
    while let Ok(stream) = timeout(Duration::from_millis(200), TcpStream::connect(address)).await {
        queued.push(stream);
    }
    tokio::spawn(async move {
        sleep(Duration::from_millis(500)).await;
        while let Ok(Ok((stream, _))) = timeout(SOON, listener.accept()).await {
            tokio::spawn(script(stream));
        }
        drop(queued);
    });
    address
}

#[tokio::test]
async fn the_only_upstream_gets_a_second_attempt_after_a_lost_packet() {
    let upstream = losing_first_packet(|stream| serve("one", stream)).await;
    let route = "{ name = 'all', connect_timeout = '900ms' }";
    let proxy = with_routes(&[("one", upstream)], route).await;

    let response = ask(proxy.own, &get("/")).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

/// Starts a server that sends one response head, without a body.
async fn responding(head: &'static str) -> SocketAddr {
    scripted(move |mut stream| async move {
        read_until(&mut stream, b"\r\n\r\n").await;
        let response = format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
    })
    .await
}

#[tokio::test]
async fn only_a_trusted_proxy_gets_an_internal_redirect() {
    let upstream = responding("200 OK\r\nX-Accel-Redirect: /files/a").await;
    let mut proxy = TestProxy::new(&[("one", upstream)]).await;
    let response = ask(proxy.own, &get("/web/")).await;
    assert!(response.starts_with("HTTP/1.1 502") && !response.contains("/files/a"));

    proxy.change(|spec, _| spec.proxy.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()]);
    let response = ask(proxy.own, &get("/web/")).await;
    assert_eq!(header(&response, "x-accel-redirect"), ["/files/a"]);
}

#[tokio::test]
async fn only_its_author_gives_an_error_a_lifetime() {
    const YEAR: &str = "max-age=31536000";

    let upstreams = [
        ("good", responding("200 OK").await),
        (
            "missing",
            responding("404 X\r\nCache-Control: max-age=5").await,
        ),
        ("dead", crate::fixture::reserved_address()),
    ];
    let cors = "response_headers.set.Access-Control-Allow-Origin = '*'";
    let lasting = format!("{cors}, response_headers.set.Cache-Control = '{YEAR}'");

    for (keys, headers, expected) in [
        ("upstreams = ['good']", &*lasting, YEAR),
        ("upstreams = ['dead']", &lasting, "no-store"),
        ("upstreams = ['missing']", &lasting, "no-store"),
        ("upstreams = ['missing']", cors, "max-age=5"),
        (
            "upstreams = ['dead'], error_pages = [{ status = 200, body = 'sorry' }]",
            &lasting,
            "no-store",
        ),
        ("files.root = '/nonexistent'", &lasting, "no-store"),
        ("respond.status = 410", &lasting, YEAR),
    ] {
        let route = format!("{{ name = 'all', {keys}, {headers} }}");
        let proxy = with_routes(&upstreams, &route).await;

        let response = ask(proxy.own, &get("/a.js")).await;
        assert_eq!(header(&response, "cache-control"), [expected], "{route}");
        assert_eq!(header(&response, "access-control-allow-origin"), ["*"]);
    }
}
