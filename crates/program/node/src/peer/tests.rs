//! Tests peer authorisation over real connections, with certificates from one CA.

use super::client::PeerError;
use super::{PeerClient, PeerServerDeps, serve};
use crate::tasks::{DrillCoordinator, Raft};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use twinsite_acme::{KeyStore, PrivateKey};
use twinsite_cluster_tasks::{
    ConnectionSync as _, Connections, ControllerHandle, PIECE_MAX, PeerRequestHandler,
    PeerRpc as _, Supervisor, SyncChunk, SyncMessage,
};
use twinsite_consensus::grpc::{GrpcTransport, PeerTls};
use twinsite_consensus::{Consensus, MemoryDisk, RaftOptions, TokioRuntime};
use twinsite_controller::{Release, ReleaseSource, Renewal, RenewalAnswer};
use twinsite_floating_ip::ConnectionTuple;
use twinsite_model::dial::DialMap;
use twinsite_model::{
    ApplyResult, ClusterSpec, Command, FloatingIpName, Incarnation, NodeId, Profile, Proposal,
    RoomKey, State, Timing, Token, WallTime,
};
use twinsite_rooms::{
    BoxFuture, ClusterView, EmbeddedStore, Gossip, PeerGossip, PeersAnswer, PinProposalError,
    Proposer, Sessions, SessionsOptions,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A certificate authority for tests.
pub(crate) struct TestCa(CertifiedIssuer<'static, KeyPair>);

impl TestCa {
    /// Creates a CA with a new key.
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(
            CertifiedIssuer::self_signed(
                params,
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            )
            .unwrap(),
        )
    }

    fn tls(&self, uri: &str) -> PeerTls {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap().pem();
        PeerTls::from_pem(
            self.0.pem().as_bytes(),
            certificate.as_bytes(),
            key.serialize_pem().as_bytes(),
        )
        .unwrap()
    }

    /// A node's certificate.
    pub(crate) fn node(&self, spec: &ClusterSpec, node: NodeId) -> PeerTls {
        self.tls(&twinsite_model::Principal::Node(node).uri(&spec.cluster))
    }
}

struct StubCluster(Raft);

impl Proposer for StubCluster {
    fn propose(&self, _: Command) -> BoxFuture<'_, Result<ApplyResult, PinProposalError>> {
        Box::pin(async { Err(PinProposalError::NoLeader) })
    }

    fn state(&self) -> Arc<State> {
        self.0.state()
    }
}

impl PeerGossip for StubCluster {
    fn broadcast(&self, _: Gossip) {}

    fn ask_peers(&self, _: RoomKey, _: Duration) -> BoxFuture<'_, PeersAnswer> {
        Box::pin(async {
            PeersAnswer {
                pin: None,
                complete: true,
            }
        })
    }
}

/// A cluster's first node, running alone as leader, with the data that clients need to reach it.
struct PeerServerFixture {
    authority: TestCa,
    spec: ClusterSpec,
    raft: Raft,
    connections: Connections,
    _data: tempfile::TempDir,
    _stop: tokio_util::sync::DropGuard,
}

impl PeerServerFixture {
    async fn start() -> Self {
        let text = include_str!("../../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(text).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // All nodes share this one address, so the first node receives every call.
        let address: SocketAddr = listener.local_addr().unwrap();
        for node in &mut spec.nodes {
            node.peer = address;
        }
        let authority = TestCa::new();
        let me = spec.nodes[0].id;

        let options = RaftOptions::new(spec.cluster.clone(), me, Timing::of(Profile::Lan));
        let transport = GrpcTransport::new(spec.cluster.clone(), DialMap::default(), None);
        let disk = Arc::new(MemoryDisk::new(1));
        let raft = Consensus::<TokioRuntime>::start(options, disk, transport)
            .await
            .unwrap();
        raft.initialize(&[(me, address.to_string())].into())
            .await
            .unwrap();
        let mut status = raft.status();
        let leading = status.wait_for(|status| status.is_leader);
        tokio::time::timeout(TIMEOUT, leading)
            .await
            .unwrap()
            .unwrap();

        let stop = CancellationToken::new();
        let peers = PeerClient::new(me, &spec, authority.node(&spec, me), DialMap::default());
        let controller_task = ControllerHandle::start(
            me,
            raft.clone(),
            peers.clone(),
            &Supervisor::new::<TokioRuntime>(stop.clone()),
            stop.clone(),
        );
        let store = Arc::new(EmbeddedStore::new(StubCluster(raft.clone())));
        let view = tokio::sync::watch::Sender::new(ClusterView::default());
        let sessions = Sessions::start(
            SessionsOptions::new(me),
            store,
            Arc::new(StubCluster(raft.clone())),
            view.subscribe(),
        );
        let alarm_tracker = crate::tasks::SharedAlarmTracker::default();
        alarm_tracker
            .lock()
            .set_term(Some(7), twinsite_model::BootTime::default());
        let cluster = spec.cluster.clone();
        let connections = Connections::default();
        let data = tempfile::tempdir().unwrap();
        let server = Server::builder()
            .tls_config(authority.node(&spec, me).server())
            .unwrap()
            .add_service(serve(PeerServerDeps {
                cluster,
                drills: DrillCoordinator::new(me, controller_task.clone(), raft.clone()),
                request_handler: PeerRequestHandler {
                    me,
                    incarnation: Incarnation(1),
                    quorum: twinsite_cluster_tasks::QuorumWatch::default(),
                    margins: twinsite_cluster_tasks::Margins::default(),
                    peers,
                    controller_task,
                    raft: raft.clone(),
                },
                sessions,
                proxy: None,
                certificates: super::CertificateDeps {
                    keys: Some(KeyStore::new(data.path())),
                    ..Default::default()
                },
                connections: connections.clone(),
                alarm_tracker: alarm_tracker.clone(),
                targets: twinsite_notify::LocalTargets::default(),
            }));
        let incoming = TcpIncoming::from(listener);
        let stopped = stop.clone().cancelled_owned();
        tokio::spawn(async move { server.serve_with_incoming_shutdown(incoming, stopped).await });
        Self {
            authority,
            spec,
            raft,
            connections,
            _data: data,
            _stop: stop.drop_guard(),
        }
    }

    fn id(&self, place: usize) -> NodeId {
        self.spec.nodes[place].id
    }

    /// Returns a client that uses this certificate.
    fn peers(&self, certificate: PeerTls) -> PeerClient {
        PeerClient::new(self.id(1), &self.spec, certificate, DialMap::default())
    }

    fn peers_of(&self, node: NodeId) -> PeerClient {
        self.peers(self.authority.node(&self.spec, node))
    }

    async fn commit(&self, command: Command) {
        // A cluster is founded in the newest format.
        let format = twinsite_model::Format::NEWEST;
        if self.raft.state().format < format {
            self.propose(Command::RaiseFormat { format }).await;
        }
        self.propose(command).await;
    }

    async fn propose(&self, command: Command) {
        let by = "test".to_owned();
        let proposal = Proposal {
            by,
            ..Proposal::by_controller(WallTime::default(), command)
        };
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while let Err(error) = self.raft.propose(&proposal).await {
            assert!(tokio::time::Instant::now() < deadline, "{error}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

fn is_refused(result: &Result<impl Sized, PeerError>, why: &str) -> bool {
    matches!(result, Err(PeerError::Refused { why: reason, .. }) if reason.message.contains(why))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_passes_open_alarms_between_members() {
    let served = PeerServerFixture::start().await;
    let subject = "subject".to_owned();
    let name = "name".to_owned();
    let title = "title".to_owned();
    let alarms = vec![super::OpenAlarm {
        subject,
        name,
        title,
        is_ending: false,
        is_delivered: true,
        part_of: Some("redundancy-lost"),
    }];
    let outages = vec!["an outage".to_owned()];
    let open = super::SentMessages { alarms, outages };

    let exchange = async |caller, term, alarms| {
        served
            .peers_of(caller)
            .exchange_alarms(served.id(0), term, alarms, TIMEOUT)
            .await
    };
    assert!(is_refused(
        &exchange(NodeId(99), 7, open.clone()).await,
        "not in the specification"
    ));
    assert!(is_refused(
        &exchange(served.id(1), 6, open.clone()).await,
        "in that term"
    ));
    exchange(served.id(1), 7, open.clone()).await.unwrap();
    let nothing = super::SentMessages::default();
    assert_eq!(exchange(served.id(2), 7, nothing).await, Ok(open));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_agreed_voter_may_send_notifications() {
    let served = PeerServerFixture::start().await;
    let message = crate::tasks::test_message(
        served.spec.cluster.clone(),
        served.spec.nodes[1].name.clone(),
    );

    // No specification is committed, so the second node is known, but is no voter yet.
    for (caller, why) in [
        (NodeId(99), "not in the specification"),
        (served.id(1), "only a voter"),
    ] {
        let peers = served.peers_of(caller);
        assert!(is_refused(&peers.list_targets(served.id(0)).await, why));
        let error = peers
            .notify(served.id(0), "webhook chat".to_owned(), &message)
            .await
            .unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_members_may_call_and_only_as_themselves() {
    let served = PeerServerFixture::start().await;
    let first = served.id(0);
    let second = served.id(1);
    let third = served.id(2);
    served.peers_of(second).ping(first, TIMEOUT).await.unwrap();
    let echo = served
        .peers_of(second)
        .echo(first, 16 << 10, TIMEOUT)
        .await
        .unwrap();
    assert!(echo.clock.0 > 1_700_000_000_000, "{echo:?}");

    let foreign_host = served.peers_of(NodeId(99)).ping(first, TIMEOUT).await;
    assert!(
        is_refused(&foreign_host, "not in the specification"),
        "{foreign_host:?}"
    );
    let foreign = served
        .peers(served.authority.tls("twinsite://other/node/2"))
        .ping(first, TIMEOUT)
        .await;
    assert!(
        is_refused(&foreign, "no node of this cluster"),
        "{foreign:?}"
    );
    let operator = format!("twinsite://{}/operator/eva", served.spec.cluster);
    let operator = served
        .peers(served.authority.tls(&operator))
        .ping(first, TIMEOUT)
        .await;
    assert!(
        is_refused(&operator, "no node of this cluster"),
        "{operator:?}"
    );
    let ip = served.spec.floating_ips[0].name.clone();
    let renewal = Renewal {
        ip: ip.clone(),
        node: third,
        incarnation: Incarnation(1),
        token: Token::new(1, 1),
        seq: 1,
        holding: true,
    };
    // Each renewal of one call gets its own answer.
    let several = [7, 8, 9].map(|seq| Renewal {
        seq,
        ..renewal.clone()
    });
    let answers = served
        .peers_of(third)
        .renew_all(first, &several, TIMEOUT)
        .await;
    let number = |answer| match answer {
        RenewalAnswer::Granted { seq, .. } | RenewalAnswer::Refused { seq, .. } => seq,
    };
    let numbers: Vec<_> = answers.unwrap().into_iter().map(number).collect();
    assert_eq!(numbers, [7, 8, 9]);

    let borrowed = served.peers_of(second).renew(first, renewal, TIMEOUT).await;
    assert!(
        is_refused(&borrowed, "belongs to another node"),
        "{:?}",
        borrowed.err()
    );

    served.peers_of(third).ping(first, TIMEOUT).await.unwrap();
    served
        .commit(Command::ApplySpec {
            spec: Arc::new(served.spec.clone()),
        })
        .await;
    served.commit(Command::RetireNode { node: third }).await;
    let retired = served.peers_of(third).ping(first, TIMEOUT).await;
    assert!(is_refused(&retired, "removed permanently"), "{retired:?}");
    // Its releases are still accepted, because other nodes may be waiting for them.
    let incarnation = Incarnation(1);
    let token = Token::new(1, 1);
    let release = Release {
        ip,
        node: third,
        incarnation,
        token,
        by: ReleaseSource::Holder,
    };
    assert!(
        served
            .peers_of(third)
            .release(first, &release, TIMEOUT)
            .await
            .unwrap()
            .leads
    );
    // Releases of two incarnations need two requests, and each gets its response.
    let later = Release {
        incarnation: Incarnation(2),
        ..release.clone()
    };
    let several = [release.clone(), release.clone(), later];
    let responses = served
        .peers_of(third)
        .release_all(first, &several, TIMEOUT)
        .await
        .unwrap();
    assert_eq!(
        responses
            .iter()
            .map(|response| response.leads)
            .collect::<Vec<_>>(),
        [true; 3]
    );
    let borrowed = served
        .peers_of(second)
        .release(first, &release, TIMEOUT)
        .await;
    assert!(
        is_refused(&borrowed, "belongs to another node"),
        "{borrowed:?}"
    );
}

/// Replicates one node's client connections to another over real gRPC.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_logs_replicate_only_for_known_addresses() {
    let served = PeerServerFixture::start().await;
    let first = served.id(0);
    let ip = served.spec.floating_ips[0].name.clone();
    let connection = |client: &str, port| ConnectionTuple::new(client.parse().unwrap(), port);
    let v4 = connection("192.0.2.9:50000", 443);
    let v6 = connection("[2001:db8::9]:65535", 80);
    let call = |ip: &FloatingIpName, piece| SyncMessage {
        ip: ip.clone(),
        token: Token::new(1, 4),
        piece,
    };
    let send =
        async |by: NodeId, call| served.peers_of(by).send_updates(first, call, TIMEOUT).await;

    let all = |connections| SyncChunk::Part {
        at: 7,
        number: 0,
        connections,
        until: 7,
        last: true,
    };
    let unknown = send(served.id(1), call(&ip, all(vec![v4]))).await;
    assert!(
        is_refused(&unknown, "no such floating IP"),
        "no value is agreed yet: {unknown:?}"
    );
    served
        .commit(Command::ApplySpec {
            spec: Arc::new(served.spec.clone()),
        })
        .await;
    assert_eq!(
        send(served.id(1), call(&ip, all(vec![v4, v6]))).await,
        Ok(7)
    );
    assert_eq!(served.connections.before(&ip, Token::new(1, 5)), [v4, v6]);
    assert_eq!(served.connections.before(&ip, Token::new(1, 4)), []);

    let wrong_sum = SyncChunk::Changes {
        from: 7,
        changes: vec![(v4, false)],
        sum: 1,
    };
    assert_eq!(
        send(served.id(1), call(&ip, wrong_sum)).await,
        Ok(0),
        "it must be informed again"
    );
    let borrowed = send(served.id(2), call(&ip, all(vec![v4]))).await;
    assert!(
        is_refused(&borrowed, "belongs to another node"),
        "{borrowed:?}"
    );
    let too_long = send(served.id(1), call(&ip, all(vec![v4; PIECE_MAX + 1]))).await;
    assert!(is_refused(&too_long, "too long"), "{too_long:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_expected_node_may_respond() {
    let served = PeerServerFixture::start().await;
    let peers = served.peers_of(served.id(1));
    peers.ping(served.id(0), TIMEOUT).await.unwrap();

    // The same server, reached under another node's address.
    let other = peers.ping(served.id(2), TIMEOUT).await;
    assert_eq!(other, Err(PeerError::Unreachable(served.id(2))));

    let foreign = ClusterSpec {
        cluster: twinsite_model::ClusterName::new("other").unwrap(),
        ..served.spec.clone()
    };
    let certificate = served.authority.node(&served.spec, served.id(1));
    let peers = PeerClient::new(served.id(1), &foreign, certificate, DialMap::default());
    assert_eq!(
        peers.ping(served.id(0), TIMEOUT).await,
        Err(PeerError::Unreachable(served.id(0)))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_gets_no_key_and_a_peer_forwards_only_its_own_commands() {
    use twinsite_model::acme::AcmeCommand;
    let served = PeerServerFixture::start().await;
    served
        .commit(Command::ApplySpec {
            spec: Arc::new(served.spec.clone()),
        })
        .await;
    let first = served.id(0);
    let standby = served.peers_of(served.id(1));
    let witness = served.peers_of(served.id(4));
    let key = PrivateKey::generate(twinsite_model::spec::KeyType::P256).unwrap();
    witness.put_key(first, &key, TIMEOUT).await.unwrap();
    assert_eq!(
        standby
            .get_key(first, key.id(), TIMEOUT)
            .await
            .unwrap()
            .unwrap()
            .expose(),
        key.expose()
    );
    let refused = witness.get_key(first, key.id(), TIMEOUT).await;
    assert!(is_refused(&refused, "only a serving node"), "{refused:?}");

    let of_other = AcmeCommand::SetAccount {
        issuer: first,
        authority: String::new(),
        account: None,
    };
    let appointment = AcmeCommand::AppointIssuer { node: served.id(1) };
    for command in [
        Command::Acme(of_other),
        Command::Acme(appointment),
        Command::ResetBreaker,
    ] {
        let proposal = Proposal::by_controller(WallTime::default(), command);
        let refused = standby.propose_command(first, &proposal, TIMEOUT).await;
        assert!(is_refused(&refused, "may not propose"), "{refused:?}");
    }
}
