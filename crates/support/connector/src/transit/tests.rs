//! Both ends of transit connections. The links have no TLS here; the end-to-end tests cover that.

use super::client::RESTART_TIME;
use super::protocol::Request;
use super::*;
use crate::{ConnectError, Connector, LocalShortage, Purpose};
use futures_util::FutureExt;
use proptest::prelude::*;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

const SOON: Duration = Duration::from_secs(10);

struct WithoutTls;

impl LinkSecurer for WithoutTls {
    fn secure(&self, _: NodeId, stream: TcpStream) -> BoxFuture<'_, io::Result<Link>> {
        std::future::ready(Ok(Link::new(stream, |it| it))).boxed()
    }
}

/// Returns a socket that refuses connections until it listens.
fn closed_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Starts a node that admits one target.
fn start_node(socket: TcpSocket, admitted: SocketAddr) {
    let listener = socket.listen(16).unwrap();
    tokio::spawn(async move {
        loop {
            let (mut link, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                assert_eq!(link.read_u8().await.unwrap(), FIRST_BYTE);
                let admits = |address: &str| address == admitted.to_string();
                let served = serve(Link::new(link, |it| it), &Connector::default(), admits).await;
                if let Ok(Some((link, target))) = served {
                    join(link, target).await;
                }
            });
        }
    });
}

fn route(peers: &[SocketAddr], target: SocketAddr) -> Route {
    let mut plan = TransitPlan::default();
    plan.peers = (1..).map(NodeId).zip(peers.iter().copied()).collect();

    let transit = Transit {
        nodes: plan.peers.keys().copied().collect(),
        is_same_host: true,
    };
    let settings = Settings {
        plan: Arc::new(plan),
        former_plan: Arc::default(),
        securer: Arc::new(WithoutTls),
        dial: DialMap::default(),
        down_since: Mutex::default(),
    };
    Route {
        settings: Arc::new(settings),
        transit,
        address: target.to_string(),
    }
}

/// Returns a target, and the way to it through a running node.
async fn target_behind_node() -> (TcpListener, Route) {
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = target.local_addr().unwrap();
    let (node, peer) = closed_port();
    start_node(node, address);
    (target, route(&[peer], address))
}

fn kind_of(result: Result<Link, ConnectError>) -> ErrorKind {
    match result {
        Err(ConnectError::Refused(error)) => error.kind(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_target_responds_after_a_half_close() {
    let (target, route) = target_behind_node().await;
    let mut near = connect(&route, SOON).await.unwrap();
    near.write_all(b"question").await.unwrap();
    near.shutdown().await.unwrap();

    let (mut far, _) = target.accept().await.unwrap();
    let mut text = String::new();
    far.read_to_string(&mut text).await.unwrap();
    far.write_all(b" and answer").await.unwrap();
    drop(far);

    near.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "question and answer");
}

#[tokio::test]
async fn a_reset_of_the_caller_reaches_the_target_as_a_reset() {
    let (target, route) = target_behind_node().await;
    let near = connect(&route, SOON).await.unwrap();
    let (mut far, _) = target.accept().await.unwrap();

    near.tcp().set_zero_linger().unwrap();
    drop(near);
    let error = far.read_u8().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

/// A stream of TLS that ends without its closing message.
struct Truncated(TcpStream);

impl tokio::io::AsyncRead for Truncated {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(Err(ErrorKind::UnexpectedEof.into()))
    }
}

#[tokio::test]
async fn a_link_without_a_closing_message_is_a_reset_for_the_caller() {
    let (target, route) = target_behind_node().await;
    let stream = TcpStream::connect(target.local_addr().unwrap())
        .await
        .unwrap();
    let stream = tokio::io::join(Truncated(stream), tokio::io::sink());

    let mut near = connect(&route, SOON).await.unwrap();
    near.secured = Link::new(stream, |it| &it.reader().0).secured;
    assert_eq!(
        near.read_u8().await.unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
}

#[tokio::test]
async fn a_stranded_target_gets_no_connection() {
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let route = route(&[], target.local_addr().unwrap());
    assert_eq!(
        kind_of(connect(&route, SOON).await),
        ErrorKind::PermissionDenied
    );
    assert!(target.accept().now_or_never().is_none());
}

#[tokio::test]
async fn the_caller_learns_of_a_dead_and_of_a_foreign_target() {
    let (target, mut route) = target_behind_node().await;
    drop(target);
    let dead = connect(&route, SOON).await;
    assert_eq!(kind_of(dead), ErrorKind::ConnectionRefused);

    let foreign = TcpListener::bind("127.0.0.2:0").await.unwrap();
    route.address = foreign.local_addr().unwrap().to_string();
    let denied = connect(&route, SOON).await;
    assert_eq!(kind_of(denied), ErrorKind::PermissionDenied);
    assert!(foreign.accept().now_or_never().is_none());
}

#[tokio::test]
async fn a_request_waits_for_a_restarting_node_and_a_probe_blames_nobody() {
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = target.local_addr().unwrap();
    let (node, peer) = closed_port();
    let route = route(&[peer], address);

    let prober = TransitClient::new(Patience::GivesUp);
    let probe = prober.connect(&route, Purpose::Probe, SOON).await;
    assert_eq!(probe.unwrap_err().shortage(), Some(LocalShortage::Transit));

    let client = TransitClient::new(Patience::Waits);
    let restart = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        start_node(node, address);
    };
    let (request, ()) = tokio::join!(client.connect(&route, Purpose::Tunnel, SOON), restart);
    request.unwrap();
}

#[tokio::test]
async fn a_node_that_stays_down_makes_its_target_unreachable() {
    let (_node, peer) = closed_port();
    let route = route(&[peer], peer);
    let prober = TransitClient::new(Patience::GivesUp);
    prober
        .connect(&route, Purpose::Probe, SOON)
        .await
        .unwrap_err();

    tokio::time::pause();
    tokio::time::advance(RESTART_TIME).await;
    tokio::time::resume();
    let probe = prober.connect(&route, Purpose::Probe, SOON).await;
    assert_eq!(kind_of(probe), ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn a_probe_ends_the_outage_that_another_client_has_seen() {
    let (node, peer) = closed_port();
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = target.local_addr().unwrap();
    let route = route(&[peer], address);
    connect(&route, SOON).await.unwrap_err();
    assert_eq!(route.settings.down_since.lock().len(), 1);

    start_node(node, address);
    let prober = TransitClient::new(Patience::GivesUp);
    prober.connect(&route, Purpose::Probe, SOON).await.unwrap();
    assert!(route.settings.down_since.lock().is_empty());
}

#[tokio::test]
async fn any_node_of_the_site_carries_the_connection() {
    let (target, working) = target_behind_node().await;
    let (_dead, dead_peer) = closed_port();
    let peers = [dead_peer, working.settings.plan.peers[&NodeId(1)]];
    let route = route(&peers, target.local_addr().unwrap());
    connect(&route, SOON).await.unwrap();
}

fn requests() -> Vec<Vec<u8>> {
    let examples = [
        (Purpose::Requests, "192.0.2.1:80"),
        (Purpose::Probe, "[2001:db8::1]:6380"),
        (Purpose::Tunnel, "db.example.org:5432"),
    ];
    let encode = |(purpose, address): (_, &str)| {
        let address = address.to_owned();
        Request { purpose, address }.encode()
    };
    examples.map(encode).into()
}

proptest! {
    #![proptest_config(twinsite_fuzz::config())]

    #[test]
    fn fuzz_a_request_is_read_exactly_or_refused(bytes in twinsite_fuzz::mutated(requests())) {
        let mut unread = bytes.as_slice();
        if let Ok(request) = Request::read(&mut unread).now_or_never().unwrap() {
            prop_assert_eq!([request.encode(), unread.to_vec()].concat(), bytes);
        }
    }
}
