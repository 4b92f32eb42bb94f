//! The public API while the cluster loses nodes: watches, requests and reflection.

use std::time::Duration;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};
use twinsite_api::v1::operation_service_client::OperationServiceClient;
use twinsite_api::{Client, WatchMessage, v1};
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_lab::layout::NodeLayout;
use twinsite_model::{Event, Revision};
use twinsite_tests::{TestCluster, all_are_reporting, count};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(20);

/// Every change after a revision, up to and including another.
async fn changes(client: &Client, after: Revision, up_to: Revision) -> Vec<(Revision, Vec<Event>)> {
    let mut messages = client.watch(Some(after)).await.unwrap();
    let mut seen = Vec::new();
    collect(&mut messages, up_to, &mut seen).await;
    seen
}

async fn collect(
    messages: &mut tokio::sync::mpsc::Receiver<WatchMessage>,
    up_to: Revision,
    seen: &mut Vec<(Revision, Vec<Event>)>,
) {
    while seen.last().is_none_or(|(revision, _)| *revision < up_to) {
        match tokio::time::timeout(SOON, messages.recv()).await {
            Ok(Some(WatchMessage::Change {
                revision, events, ..
            })) => seen.push((revision, events)),
            Ok(Some(WatchMessage::Bookmark(_))) => {}
            other => panic!("{other:?} after {:?}", seen.last()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_delivers_each_change_once_while_nodes_die() {
    let mut lab = TestCluster::start(StoreChoice::Embedded).await;
    let nodes = lab.cluster.layout().nodes.clone();
    let all = lab.client(&nodes);
    let begin = Revision(all.state().await.unwrap().revision);
    let mut messages = all.watch(Some(begin)).await.unwrap();
    let mut seen = Vec::new();
    let upstream = lab.cluster.layout().instances[0].name.clone();
    let mut last = begin;

    // The witness is never killed, so its history is the reference.
    let mortal: Vec<_> = nodes
        .iter()
        .filter(|node| node.kind.serves())
        .cloned()
        .collect();

    for round in 0..count(
        "TWINSITE_WATCH_ROUNDS",
        if twinsite_test_support::is_strict() {
            8
        } else {
            4
        },
    ) {
        let victim = TestCluster::node(&mortal[round % mortal.len()].name);
        lab.cluster
            .kill_all(std::slice::from_ref(&victim))
            .await
            .unwrap();
        last = all
            .set_drain(&upstream, round % 2 == 0, None)
            .await
            .unwrap()
            .max(last);
        collect(&mut messages, last, &mut seen).await;
        lab.cluster.start_process(&victim).unwrap();
        lab.wait("the node is back", SOON, all_are_reporting);
    }

    last = all
        .set_drain(&upstream, true, None)
        .await
        .unwrap()
        .max(last);
    collect(&mut messages, last, &mut seen).await;

    let witness: Vec<_> = nodes
        .iter()
        .filter(|node| !node.kind.serves())
        .cloned()
        .collect();
    let truth = changes(&lab.client(&witness), begin, seen.last().unwrap().0).await;
    assert!(
        seen.is_sorted_by(|earlier, later| earlier.0 < later.0),
        "a revision came twice, or too late"
    );
    assert_eq!(seen, truth);
    lab.stop().await;
}

/// The cases share one cluster. The last one destroys it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_answers_with_and_without_a_quorum() {
    let mut lab = TestCluster::start(StoreChoice::Embedded).await;
    reflection_lists_every_service(&lab).await;
    a_repeated_move_request_is_idempotent(&lab).await;
    evidence_follows_the_probes_while_the_verdict_stays(&mut lab).await;
    status_reports_a_missing_quorum_first(lab).await;
}

async fn status_reports_a_missing_quorum_first(mut lab: TestCluster) {
    let all = lab.cluster.layout().nodes.clone();
    let victims: Vec<_> = all
        .iter()
        .skip(2)
        .map(|node| TestCluster::node(&node.name))
        .collect();
    lab.cluster.kill_all(&victims).await.unwrap();
    // Even the first request after the loss gets a response.
    let output = lab.ask(&["status"]);
    assert_eq!(output.code, 3, "{output:?}");
    assert!(
        output.out.starts_with("CRITICAL: ") || output.out.starts_with("UNKNOWN: "),
        "{}",
        output.out
    );
    let lines: Vec<_> = output.out.lines().collect();
    let is_dated = |line: &&str| line.starts_with("NO QUORUM: ") && line.contains(" s old");
    assert!(lines.iter().any(is_dated), "{}", output.out);
    for node in &all[2..] {
        assert!(
            lines[1].contains("missing") && lines[1].contains(node.name.as_str()),
            "{}",
            output.out
        );
    }
    assert!(lines[2].contains("twinsite recover"), "{}", output.out);
    for question in [
        &["explain"][..],
        &["events"],
        &["rto"],
        &["members", "list"],
        &["upstream", "list"],
        &["spec", "show"],
        &["spec", "history"],
    ] {
        let output = lab.ask(question);
        assert_eq!(output.code, 3, "{question:?}: {output:?}");
        assert!(
            output.err.starts_with("NO QUORUM: ") && !output.out.is_empty(),
            "{question:?}: {output:?}"
        );
    }
    let json = lab.ask(&["status", "--json"]);
    assert_eq!(
        (json.code, &json.json()["quorum"]),
        (3, &serde_json::Value::Bool(false)),
        "{json:?}"
    );
    let refused = lab.ask(&["pause", "--for", "1m"]);
    assert_eq!(refused.code, 3, "a change without a quorum: {refused:?}");

    lab.cluster
        .kill_all(
            &all.iter()
                .map(|node| TestCluster::node(&node.name))
                .collect::<Vec<_>>(),
        )
        .await
        .unwrap();
    let nobody = lab.ask(&["status"]);
    assert_eq!(nobody.code, 4, "{nobody:?}");
    lab.stop().await;
}

pub(crate) async fn channel(lab: &TestCluster, node: &NodeLayout) -> Channel {
    endpoint(lab, node).connect().await.unwrap()
}

pub(crate) fn endpoint(lab: &TestCluster, node: &NodeLayout) -> Endpoint {
    let tls = lab.tls();
    let config = ClientTlsConfig::new()
        .identity(Identity::from_pem(&tls.cert, &tls.key))
        .ca_certificate(Certificate::from_pem(&tls.ca))
        .domain_name(lab.domain());
    let address = format!("https://{}", lab.cluster.layout().api(node));
    Endpoint::from_shared(address)
        .unwrap()
        .tls_config(config)
        .unwrap()
}

/// A client that lost the response retries with the same request ID, and gets the move that it
/// started.
async fn a_repeated_move_request_is_idempotent(lab: &TestCluster) {
    let nodes = lab.cluster.layout().nodes.clone();
    let request = v1::SwitchoverRequest {
        mutation: Some(v1::Mutation {
            request_id: "asked-twice".to_owned(),
            ..v1::Mutation::default()
        }),
        r#move: Some(v1::Move::default()),
    };

    let deadline = std::time::Instant::now() + SOON;
    let mut began = Vec::new();
    let mut refusal = None;
    while began.len() < 2 {
        assert!(
            std::time::Instant::now() < deadline,
            "no node carries it out: {refusal:?}"
        );
        for node in &nodes {
            let mut service = OperationServiceClient::new(channel(lab, node).await);
            match service.switchover(request.clone()).await {
                Ok(answer) => began.push(answer.into_inner()),
                Err(status) => refusal = Some(status),
            }
        }
    }

    assert!(began.iter().all(|answer| answer.operation > 0), "{began:?}");
    assert_eq!(began[0], began[1]);
    let moves = lab.client(&nodes).operations().await.unwrap();
    let by_hand = moves
        .iter()
        .filter(|one| one.kind() == v1::OperationKind::Switchover)
        .count();
    assert_eq!(by_hand, 1, "{moves:?}");
}

async fn reflection_lists_every_service(lab: &TestCluster) {
    let node = lab.cluster.layout().nodes[0].clone();
    let mut reflection = ServerReflectionClient::new(channel(lab, &node).await);
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let answers = reflection
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap();
    let answer: ServerReflectionResponse = answers.into_inner().message().await.unwrap().unwrap();
    let Some(MessageResponse::ListServicesResponse(list)) = answer.message_response else {
        panic!("{answer:?}");
    };

    let mut services: Vec<_> = list
        .service
        .into_iter()
        .map(|service| service.name)
        .collect();
    services.sort();

    let expected = [
        "grpc.health.v1.Health",
        "grpc.reflection.v1.ServerReflection",
        "twinsite.v1.ClusterService",
        "twinsite.v1.DrillService",
        "twinsite.v1.MaintenanceService",
        "twinsite.v1.MembershipService",
        "twinsite.v1.OperationService",
        "twinsite.v1.SessionService",
    ];
    assert_eq!(services, expected);
}

async fn evidence_follows_the_probes_while_the_verdict_stays(lab: &mut TestCluster) {
    let instance = twinsite_drill::process_name::ProcessName::Instance(
        lab.cluster.layout().instances[0].name.clone(),
    );
    lab.cluster.freeze(&instance).unwrap();
    lab.wait("the verdict", SOON, |status| {
        status["upstreams"][0]["verdict"] == "unhealthy"
    });
    lab.cluster.kill(&instance).await.unwrap();
    lab.wait("the new cause", SOON, |status| {
        let evidence = status["upstreams"][0]["evidence"].to_string();
        evidence.contains("connection refused") && !evidence.contains("no whole answer")
    });
}
