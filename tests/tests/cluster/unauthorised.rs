//! Unauthorised clients on the nodes' network: no certificate, another cluster's, a user's on the
//! peer port, a replayed call, and a connection flood. All are rejected, and the cluster keeps
//! working.

use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_lab::layout::PEER_PORT;
use twinsite_model::{NodeId, PersonName, Role};
use twinsite_pki::CertificateAuthority;
use twinsite_tests::{TestCluster, all_are_reporting, owner, time_limit};

const SOON: Duration = Duration::from_secs(20);
const FLOOD: Duration = Duration::from_secs(6);

const OF_NODES: [&str; 2] = [
    "/twinsite.internal.v1.NodeService/Ping",
    "/twinsite.internal.v1.RaftService/Exchange",
];
const OF_PEOPLE: &str = "/twinsite.v1.ClusterService/GetState";

/// Calls a gRPC method with an empty message.
async fn ask(
    lab: &TestCluster,
    at: SocketAddr,
    who: Option<Identity>,
    what: &'static str,
) -> Result<(), Status> {
    let mut tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(lab.tls().ca))
        .domain_name(lab.domain());
    if let Some(who) = who {
        tls = tls.identity(who);
    }

    let endpoint = Endpoint::from_shared(format!("https://{at}"))
        .unwrap()
        .tls_config(tls)
        .unwrap();
    let channel = endpoint
        .timeout(SOON)
        .connect()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = tonic::client::Grpc::new(channel);
    client
        .ready()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;

    let codec = ProstCodec::<(), ()>::default();
    let response = client.unary(
        tonic::Request::new(()),
        PathAndQuery::from_static(what),
        codec,
    );
    response.await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthorised_clients_are_rejected_and_the_cluster_holds() {
    let lab = TestCluster::start(StoreChoice::Embedded).await;
    lab.settle_leader();
    foreign_certificates_get_no_answer(&lab).await;
    a_replayed_call_has_no_effect(&lab).await;
    a_flood_of_connections_keeps_no_operator_out(&lab).await;
    lab.stop().await;
}

async fn foreign_certificates_get_no_answer(lab: &TestCluster) {
    let node = lab.cluster.layout().nodes[0].clone();
    let api = lab.cluster.layout().api(&node);
    let peer = SocketAddr::new(node.ip, PEER_PORT);

    // The names are correct, but the CA is unknown.
    let outsider = CertificateAuthority::new(&lab.cluster.layout().cluster).unwrap();
    let identity =
        |made: twinsite_pki::IssuedCertificate| Identity::from_pem(made.certificate, made.key);
    let node_elsewhere = || identity(outsider.node(NodeId(1), &[node.ip]).unwrap());
    let admin_elsewhere = || {
        identity(
            outsider
                .person(Role::Admin, &PersonName::new("ada").unwrap())
                .unwrap(),
        )
    };

    for (at, what) in [(peer, OF_NODES[0]), (peer, OF_NODES[1]), (api, OF_PEOPLE)] {
        for who in [None, Some(node_elsewhere()), Some(admin_elsewhere())] {
            let refused = ask(lab, at, who, what).await.unwrap_err();
            // The handshake fails, so the service does not even send a rejection.
            assert!(
                ![Code::PermissionDenied, Code::InvalidArgument].contains(&refused.code()),
                "{what}: {refused:?}"
            );
        }
    }

    // A user's certificate is valid for the API, but not for the peer port.
    let tls = lab.tls();
    let person = || Some(Identity::from_pem(&tls.cert, &tls.key));
    ask(lab, api, person(), OF_PEOPLE).await.unwrap();
    for what in OF_NODES {
        let refused = ask(lab, peer, person(), what).await.unwrap_err();
        assert!(
            [Code::PermissionDenied, Code::InvalidArgument].contains(&refused.code()),
            "{what}: {refused:?}"
        );
    }
}

/// Relays one connection, and records the client's bytes.
async fn recording_relay(to: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let recording = Arc::new(Mutex::new(Vec::new()));
    let into = Arc::clone(&recording);
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        let mut server = TcpStream::connect(to).await.unwrap();
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = server.split();
        let up = async {
            let mut piece = [0; 4_096];
            while let Ok(count @ 1..) = from_client.read(&mut piece).await {
                into.lock().extend(&piece[..count]);
                to_server.write_all(&piece[..count]).await.unwrap();
            }
        };
        tokio::select! {
            () = up => {}
            _ended = tokio::io::copy(&mut from_server, &mut to_client) => {}
        }
    });
    (at, recording)
}

async fn a_replayed_call_has_no_effect(lab: &TestCluster) {
    let leader = lab.wait("somebody leads", SOON, |status| {
        status["leader"].is_string()
    });
    let leader = leader["leader"].as_str().unwrap().parse().unwrap();
    let api = lab
        .cluster
        .layout()
        .api(lab.cluster.layout().node(&leader).unwrap());
    let (relay, recording) = recording_relay(api).await;
    let client = lab.cluster.directory().join("overheard.toml");
    let text = std::fs::read_to_string(lab.cluster.directory().join("client.toml")).unwrap();
    let endpoints = text
        .lines()
        .find(|line| line.starts_with("endpoints"))
        .unwrap();
    std::fs::write(
        &client,
        text.replace(endpoints, &format!("endpoints = [\"{relay}\"]")),
    )
    .unwrap();
    let paused = twinsite_tests::run(&[
        "pause",
        "--for",
        "10m",
        "--client",
        client.to_str().unwrap(),
    ]);
    assert_eq!(paused.code, 0, "{paused:?}");
    assert_eq!(lab.ask(&["resume"]).code, 0);
    let before = lab.wait("it is over", SOON, |status| {
        status["paused_until_ms"].is_null()
    });

    let mut again = TcpStream::connect(api).await.unwrap();
    let words = recording.lock().clone();
    assert!(words.len() > 1_000, "{}", words.len());
    drop(again.write_all(&words).await); // the server may close the connection early
    let mut answer = Vec::new();
    drop(timeout(SOON, again.read_to_end(&mut answer)).await.unwrap());
    let after = lab.status().unwrap();
    assert_eq!(
        (&after["paused_until_ms"], owner(&after)),
        (&before["paused_until_ms"], owner(&before)),
        "{after:#}"
    );
}

/// Opens connections as fast as possible, sends junk on every second one, and keeps them open.
async fn flood(from: SocketAddr, to: Vec<SocketAddr>, until: Instant) -> usize {
    let mut kept = Vec::new();
    let mut opened = 0;
    while Instant::now() < until || (opened <= 1_000 && Instant::now() < until + SOON) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(from).unwrap();
        let connecting = timeout(
            Duration::from_millis(200),
            socket.connect(to[opened % to.len()]),
        );
        let Ok(Ok(mut stream)) = connecting.await else {
            continue;
        };

        opened += 1;
        if opened % 2 == 0 {
            drop(stream.write_all(&[0x16; 300]).await);
        }
        kept.push(stream);
        if kept.len() > 1_000 {
            kept.clear();
        }
    }
    opened
}

async fn a_flood_of_connections_keeps_no_operator_out(lab: &TestCluster) {
    let before = lab.wait("a node owns the address", SOON, |status| {
        owner(status).is_some()
    });
    let layout = lab.cluster.layout();
    let at = |port| {
        layout
            .nodes
            .iter()
            .map(move |node| SocketAddr::new(node.ip, port))
            .collect::<Vec<_>>()
    };

    let ports = [
        at(PEER_PORT),
        layout.nodes.iter().map(|node| layout.api(node)).collect(),
    ]
    .concat();

    let until = Instant::now() + FLOOD;
    let outsiders: Vec<_> = (1..=2)
        .map(|number| {
            tokio::spawn(flood(
                format!("127.99.0.{number}:0").parse().unwrap(),
                ports.clone(),
                until,
            ))
        })
        .collect();

    while Instant::now() < until {
        let began = Instant::now();
        let status = lab.status().expect("a quorum answers");
        assert_eq!(
            status["floating_ips"][0]["owner"]["token"],
            before["floating_ips"][0]["owner"]["token"]
        );
        assert!(
            began.elapsed() < time_limit(Duration::from_secs(5)),
            "{:?}",
            began.elapsed()
        );
    }

    for outsider in outsiders {
        let opened = outsider.await.unwrap();
        assert!(opened > 1_000, "that is no flood: {opened}");
    }
    lab.wait("all nodes reach each other", SOON, all_are_reporting);
}
