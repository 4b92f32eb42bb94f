//! Random streams with every kind of ending pass through each kind of tunnel.
//!
//! A sender ends only after the proxy has acknowledged all its bytes. A direct connection would
//! deliver those bytes, so the tunnel must deliver them too.

use crate::clients::fair_share::UPGRADE;
use crate::clients::tls::{Certificate, HOST};
use crate::fixture::{SOON, TestProxy, read_until};
use proptest::prelude::*;
use serde_json::json;
use socket2::SockRef;
use std::io;
use std::net::Shutdown;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use twinsite_model::spec::UpstreamProtocol;
use twinsite_test_support::until;

const SWITCHED: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\n\
    Connection: upgrade\r\n\
    Upgrade: websocket\r\n\
    Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\
    \r\n";

type Peer = Either<TcpStream, TlsStream<TcpStream>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// Closes the writing half, with the `close_notify` of TLS.
    HalfClose,
    /// Closes the writing half without `close_notify`.
    Fin,
    /// Closes both halves, so that a reset answers further data.
    Close,
    Reset,
    /// Sends a record that TLS cannot decrypt.
    BadRecord,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    is_websocket: bool,
    has_tls: bool,
    is_upload: bool,
    is_reader_slow: bool,
    /// Whether the receiver sends data all the time, which the sender never reads.
    receiver_talks: bool,
    length: usize,
    seed: u64,
}

/// Returns a socket with a small buffer, so that unread data waits in the proxy.
fn small_socket() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 * 1024).unwrap();
    socket.set_nodelay(true).unwrap();
    SockRef::from(&socket).set_tcp_mss(4_000).unwrap();
    socket
}

struct Setup {
    case: Case,
    proxy: TestProxy,
    upstream: TcpListener,
    certificate: Certificate,
}

impl Setup {
    async fn new(case: Case) -> Self {
        let socket = small_socket();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let upstream = socket.listen(8).unwrap();
        let mut proxy = TestProxy::new(&[("one", upstream.local_addr().unwrap())]).await;

        if !case.is_websocket {
            let route = json!({
                "name": "tcp",
                "port": proxy.floating.port(),
                "upstreams": ["one"],
                "tls": case.has_tls.then_some("terminate"),
                "connect_timeout": "1m",
            });
            proxy.change(|spec, _| {
                spec.upstreams[0].protocol = UpstreamProtocol::Tcp;
                spec.tcp_routes.push(serde_json::from_value(route).unwrap());
            });
        }

        let certificate = Certificate::new("meet", HOST);
        if case.has_tls {
            proxy.enable_tls(&[&certificate]).await;
        }
        Self {
            case,
            proxy,
            upstream,
            certificate,
        }
    }

    /// Opens a tunnel, and returns its sender and its receiver.
    async fn open(&self) -> (Peer, Peer) {
        let stream = small_socket().connect(self.proxy.floating).await.unwrap();
        let mut client = if self.case.has_tls {
            let connector = TlsConnector::from(self.certificate.trusted(&[]));
            let name = HOST.try_into().unwrap();
            Peer::Right(connector.connect(name, stream).await.unwrap())
        } else {
            Peer::Left(stream)
        };

        // A TCP route copies this exchange like any other.
        client.write_all(UPGRADE.as_bytes()).await.unwrap();
        let mut server = Peer::Left(self.upstream.accept().await.unwrap().0);
        read_until(&mut server, b"\r\n\r\n").await;
        server.write_all(SWITCHED).await.unwrap();
        read_until(&mut client, b"\r\n\r\n").await;

        if self.case.is_upload {
            (client, server)
        } else {
            (server, client)
        }
    }

    async fn check(&self, ending: Ending) {
        let case = self.case;
        let mut sent = vec![0; case.length];
        fastrand::Rng::with_seed(case.seed).fill(&mut sent);

        let (sender, receiver) = self.open().await;
        let (mut reader, mut writer) = tokio::io::split(receiver);
        let talk = async {
            while case.receiver_talks && writer.write_all(&[0; 100]).await.is_ok() {
                sleep(Duration::from_millis(1)).await;
            }
            std::future::pending().await
        };
        let transfer = async {
            tokio::join!(
                send(sender, &sent, ending),
                receive(&mut reader, case.is_reader_slow)
            )
        };
        let (_sender, (received, end)) = tokio::select! {
            outcome = transfer => outcome,
            never = talk => never,
        };

        assert_eq!(received.len(), sent.len(), "{ending:?}: {end:?}");
        assert!(received == sent, "{ending:?}");
        match ending {
            Ending::HalfClose | Ending::Fin => assert!(end.is_ok(), "{ending:?}: {end:?}"),
            // The receiver's own write may get the error.
            _ if case.receiver_talks => {}
            Ending::Close => assert!(end.is_ok(), "{end:?}"),
            // A WebSocket shows a failure by the lack of a close frame.
            Ending::Reset | Ending::BadRecord => assert!(end.is_err() || case.is_websocket),
        }
    }
}

fn tcp_of(peer: &mut Peer) -> &mut TcpStream {
    match peer {
        Peer::Left(stream) => stream,
        Peer::Right(tls) => tls.get_mut().0,
    }
}

/// Waits until the proxy's kernel has acknowledged all written bytes.
async fn acknowledged(stream: &TcpStream) {
    let local = stream.local_addr().unwrap().port();
    let peer = stream.peer_addr().unwrap().port();
    // The two ends, the state "established", and the length of the send queue.
    let line = format!("0100007F:{local:04X} 0100007F:{peer:04X} 01 00000000:");
    while !std::fs::read_to_string("/proc/net/tcp")
        .unwrap()
        .contains(&line)
    {
        sleep(Duration::from_millis(1)).await;
    }
}

/// Returns the sender, if its socket stays open.
async fn send(mut sender: Peer, bytes: &[u8], ending: Ending) -> Option<Peer> {
    sender.write_all(bytes).await.unwrap();
    sender.flush().await.unwrap();

    let tcp = tcp_of(&mut sender);
    match ending {
        Ending::HalfClose => sender.shutdown().await.unwrap(),
        Ending::Fin => SockRef::from(&*tcp).shutdown(Shutdown::Write).unwrap(),
        Ending::BadRecord => tcp.write_all(b"\x17\x03\x03\x00\x03bad").await.unwrap(),
        Ending::Close | Ending::Reset => {
            acknowledged(tcp).await;
            if ending == Ending::Reset {
                tcp.set_zero_linger().unwrap();
            }
            return None;
        }
    }
    Some(sender)
}

async fn receive(
    reader: &mut (impl AsyncRead + Unpin),
    is_slow: bool,
) -> (Vec<u8>, io::Result<()>) {
    let mut received = Vec::new();
    let mut buffer = vec![0; 16 * 1024];
    loop {
        if is_slow {
            sleep(Duration::from_millis(2)).await;
        }
        match reader.read(&mut buffer).await {
            Ok(0) => return (received, Ok(())),
            Ok(count) => received.extend_from_slice(&buffer[..count]),
            Err(error) => return (received, Err(error)),
        }
    }
}

async fn check_every_ending(case: Case) {
    let setup = Setup::new(case).await;
    let mut endings = vec![Ending::HalfClose, Ending::Fin, Ending::Close, Ending::Reset];
    if case.has_tls && case.is_upload {
        endings.push(Ending::BadRecord);
    }

    for ending in endings {
        timeout(2 * SOON, Box::pin(setup.check(ending)))
            .await
            .unwrap();
    }
    until("no connection is left", || {
        setup.proxy.proxy.load().connections == 0
    })
    .await;
    setup.proxy.proxy.shutdown(Duration::ZERO).await;
}

prop_compose! {
    fn cases()(
        choices in any::<[bool; 5]>(),
        length in prop_oneof![1 => 0..200_usize, 3 => 0..400_000_usize],
        seed in any::<u64>(),
    ) -> Case {
        let [is_websocket, has_tls, is_upload, is_reader_slow, receiver_talks] = choices;
        Case { is_websocket, has_tls, is_upload, is_reader_slow, receiver_talks, length, seed }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, max_shrink_iters: 8, ..Default::default() })]

    #[test]
    fn every_accepted_byte_arrives_before_any_ending(case in cases()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(check_every_ending(case));
    }
}

#[tokio::test]
async fn a_client_that_reads_only_after_its_upload_gets_the_refusal() {
    let case = Case {
        is_websocket: false,
        has_tls: false,
        is_upload: false,
        is_reader_slow: false,
        receiver_talks: true,
        length: 100_000,
        seed: 0,
    };
    let setup = Setup::new(case).await;
    let (server, mut client) = setup.open().await;
    send(server, &vec![7; case.length], Ending::Reset).await;

    client.write_all(&vec![0; 20_000_000]).await.unwrap();
    let (received, end) = receive(&mut client, false).await;
    assert_eq!(received.len(), case.length);
    assert!(end.is_err());
}
