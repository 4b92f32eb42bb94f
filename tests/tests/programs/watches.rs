//! Watches: their filters, their ends, and their cost.
#![allow(clippy::print_stdout, reason = "a test prints what it measured")]

use super::{JsonClient, SOON, cluster, json_lines, leader_and_followers};
use crate::cluster::api::{channel, endpoint};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use twinsite_api::v1::{
    self, cluster_service_client::ClusterServiceClient, watch_response::Message,
};
use twinsite_api::{ApiError, ErrorReason};
use twinsite_lab::layout::NodeLayout;
use twinsite_tests::{TestCluster, count, retry};

const WATCH: &str = "ClusterService/Watch";

/// The cases share one cluster. The last one destroys it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_never_ends_or_idles_without_its_reason() {
    let mut lab = cluster().await;
    let (_, followers) = leader_and_followers(&lab);
    let api = JsonClient::at(&lab, &followers[0]);
    filters_select_events_with_names(&api);
    lab.settle_leader();
    a_revision_of_another_history_is_rejected(&api);
    a_slow_reader_gets_its_reason(&api).await;
    let (leader, followers) = leader_and_followers(&lab);
    a_lost_quorum_is_reported(&mut lab, &leader, &followers).await;
    lab.stop().await;
}

fn events(lines: &[Value]) -> Vec<&Value> {
    lines
        .iter()
        .filter_map(|line| line["change"]["events"].as_array())
        .flatten()
        .collect()
}

fn filters_select_events_with_names(api: &JsonClient<'_>) {
    let before = api.state();
    let from = &before["revision"];
    let ip = &before["floating_ips"][0]["name"];
    api.ok("MaintenanceService/Pause", json!({}));
    api.ok("MaintenanceService/Resume", json!({}));
    api.lab.ask(&["switchover"]).assert_success();
    let after = api.state();
    let owner = after["floating_ips"][0]["owner"].clone();
    let is_current =
        |line: &Value| line["bookmark"]["revision"].as_u64() >= after["revision"].as_u64();

    let lines = api.stream(
        WATCH,
        json!({ "from_revision": from, "kinds": ["operation_began", "owner_changed"] }),
        is_current,
    );
    let [began, changed] = events(&lines)[..] else {
        panic!("{lines:?}")
    };
    assert_eq!(
        (
            &began["operation_began"]["target_name"],
            &changed["owner_changed"]["owner"]
        ),
        (&owner["node_name"], &owner)
    );
    let bookmark = &lines.last().unwrap()["bookmark"];
    assert_eq!(
        (&bookmark["has_quorum"], &bookmark["generation"]),
        (&json!(true), &before["generation"]),
        "{lines:?}"
    );

    let request =
        json!({ "from_revision": from, "floating_ips": [ip], "excluded_kinds": ["step_started"] });
    let selected = json!(events(&api.stream(WATCH, request, is_current))).to_string();
    assert!(
        selected.contains("\"fenced\"")
            && !selected.contains("step_started")
            && !selected.contains("paused"),
        "{selected}"
    );
    api.refused(
        "INVALID_ARGUMENT",
        WATCH,
        json!({ "kinds": ["owner-changed"] }),
    );

    let mut watch = std::process::Command::new("timeout");
    watch.arg("90").arg(twinsite_tests::program()).args([
        "watch",
        "--json",
        "--since",
        &from.to_string(),
        "--client",
    ]);
    watch.arg(api.lab.cluster.directory().join("client.toml"));
    let printed = json!(json_lines(watch, |line| line
        .to_string()
        .contains("resumed")))
    .to_string();
    assert!(
        printed.contains(r#""kind":"resumed""#) && printed.contains(r#""expired":false"#),
        "{printed}"
    );
}

fn a_revision_of_another_history_is_rejected(api: &JsonClient<'_>) {
    let revision = api.state()["revision"].take();
    let error = api.refused(
        "UNKNOWN_REVISION",
        WATCH,
        json!({ "from_revision": 99_999 }),
    );
    assert_eq!(
        (&error["code"], &error["metadata"]["generation"]),
        (&json!("OUT_OF_RANGE"), &json!("1"))
    );

    api.refused(
        "UNKNOWN_REVISION",
        WATCH,
        json!({ "from_revision": revision, "generation": 2 }),
    );
    api.lab
        .ask(&["watch", "--since", "99999"])
        .assert_one_line(&["no revision 99999"]);
}

async fn a_slow_reader_gets_its_reason(api: &JsonClient<'_>) {
    let channel = endpoint(api.lab, api.node)
        .initial_stream_window_size(1_024)
        .connect()
        .await
        .unwrap();
    let mut watch = ClusterServiceClient::new(channel)
        .watch(v1::WatchRequest::default())
        .await
        .unwrap()
        .into_inner();

    // These changes fill the buffers of the connection, and then the watcher's queue.
    let writer = api.lab.client(std::slice::from_ref(api.node));
    for _ in 0..60 {
        writer.pause(None, &"x".repeat(20_000)).await.unwrap();
    }
    writer.resume().await.unwrap();

    // The limit is a time without reading, so no condition can be awaited.
    tokio::time::sleep(Duration::from_secs(13)).await;
    let end = loop {
        match watch.message().await {
            Ok(
                Some(v1::WatchResponse {
                    message: Some(Message::Bookmark(_)),
                })
                | None,
            ) => {
                panic!("the watch got no error")
            }
            Ok(Some(_)) => {}
            Err(status) => break ApiError::from(status),
        }
    };
    assert_eq!(end.reason, ErrorReason::SlowReader);
}

/// The leader and one follower survive.
async fn a_lost_quorum_is_reported(
    lab: &mut TestCluster,
    leader: &NodeLayout,
    followers: &[NodeLayout],
) {
    let mut open = ClusterServiceClient::new(channel(lab, &followers[0]).await);
    let mut open = open
        .watch(v1::WatchRequest::default())
        .await
        .unwrap()
        .into_inner();
    let victims: Vec<_> = followers[1..]
        .iter()
        .map(|node| TestCluster::node(&node.name))
        .collect();
    lab.cluster.kill_all(&victims).await.unwrap();

    let lost_at = Instant::now();
    let at_leader = JsonClient::at(lab, leader);
    at_leader.refused("NO_QUORUM", "ClusterService/Explain", json!({}));
    at_leader.refused(
        "NO_QUORUM",
        "OperationService/Switchover",
        json!({ "move": { "plan_only": true } }),
    );

    let end = loop {
        assert!(lost_at.elapsed() < SOON, "the watch stays open");
        if let Err(status) = open.message().await {
            break ApiError::from(status);
        }
    };
    assert_eq!(end.reason, ErrorReason::NoQuorum);

    let local = json!({ "consistency": "CONSISTENCY_LOCAL" });
    for node in [leader, &followers[0]] {
        let api = JsonClient::at(lab, node);
        api.refused("NO_QUORUM", "MaintenanceService/Pause", json!({}));
        let lost_ms = u64::try_from(lost_at.elapsed().as_millis()).unwrap();
        let bookmark = retry("a bookmark", SOON, || {
            let lines = api.stream(WATCH, local.clone(), |line| line["bookmark"].is_object());
            lines
                .get(1)
                .map(|line| line["bookmark"].clone())
                .ok_or("none".to_owned())
        });
        assert_eq!(bookmark["has_quorum"], false);
        assert!(
            bookmark["quorum_age_ms"].as_u64().unwrap() >= lost_ms,
            "{bookmark} after {lost_ms} ms"
        );
        assert_eq!(
            api.ok("ClusterService/Explain", local.clone())["explanation"]["failover"]["possible"],
            false
        );

        let mut health = tonic::client::Grpc::new(channel(lab, node).await);
        health.ready().await.unwrap();

        // A bookmark has the form of the response: the status is its first field, and 2 is
        // NOT_SERVING.
        let codec = tonic_prost::ProstCodec::<(), v1::Bookmark>::default();
        let checked = health
            .unary(
                tonic::Request::new(()),
                "/grpc.health.v1.Health/Check".parse().unwrap(),
                codec,
            )
            .await;
        assert_eq!(checked.unwrap().into_inner().revision, 2);
    }
    assert_eq!(lab.ask(&["pause"]).code, 3);
}

/// Returns the resident memory of a process in kB, and its processor time in ms.
fn usage(pid: u32) -> (u64, u64) {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<u64> = stat
        .rsplit(") ")
        .next()
        .unwrap()
        .split(' ')
        .map(|it| it.parse().unwrap_or(0))
        .collect();
    (
        fields[21] * rustix::param::page_size() as u64 / 1_000,
        (fields[11] + fields[12]) * 10,
    )
}

/// Makes one change a second. Prints the leader's use of resources, and returns the revisions.
async fn measure_changes(lab: &TestCluster, leader: &NodeLayout, label: &str) -> Vec<u64> {
    let client = lab.client(std::slice::from_ref(leader));
    let pid = lab
        .cluster
        .pids()
        .of(&TestCluster::node(&leader.name))
        .unwrap();
    let mut revisions = Vec::new();
    let mut second = tokio::time::interval(Duration::from_secs(1));
    second.tick().await;

    let began = Instant::now();
    let (_, used_before) = usage(pid);
    for _ in 0..count("TWINSITE_WATCH_SECONDS", 3) {
        revisions.push(client.pause(None, label).await.unwrap().0);
        second.tick().await;
    }

    let (memory, used) = usage(pid);
    let share = (used - used_before) as f64 / began.elapsed().as_secs_f64() / 10.0;
    println!(
        "{} {label}: {memory} kB, {share:.1} % of a core; {} leads",
        leader.name,
        leader_and_followers(lab).0.name
    );
    revisions
}

/// The watchers take every core.
mod alone {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_thousand_watchers_get_every_change() {
        let lab = cluster().await;
        let (leader, _) = leader_and_followers(&lab);
        measure_changes(&lab, &leader, "without watchers").await;
        let mut watchers = JoinSet::new();

        // Each node has 20 connections with 10 watches.
        for node in lab.cluster.layout().nodes.iter().cycle().take(100) {
            let mut client = ClusterServiceClient::new(channel(&lab, node).await);
            for _ in 0..10 {
                let request = v1::WatchRequest {
                    kinds: vec!["paused".to_owned()],
                    ..v1::WatchRequest::default()
                };
                let mut watch = client.watch(request).await.unwrap().into_inner();
                watchers.spawn(async move {
                    let mut revisions = Vec::new();
                    while revisions.len() < count("TWINSITE_WATCH_SECONDS", 3) {
                        if let Some(Message::Change(change)) =
                            watch.message().await.unwrap().unwrap().message
                        {
                            revisions.push(change.revision);
                        }
                    }
                    (revisions, watch)
                });
            }
        }

        let made = measure_changes(&lab, &leader, "with 1,000 watchers").await;
        let seen = tokio::time::timeout(SOON, watchers.join_all())
            .await
            .unwrap();
        assert_eq!(
            seen.iter()
                .filter(|(revisions, _)| *revisions == made)
                .count(),
            1_000
        );
        drop(seen);
        lab.stop().await;
    }
}
