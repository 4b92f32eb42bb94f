//! The limits of a valid certificate, and the end of a withdrawn one.

use super::{JsonClient, SOON, WAITING_DRILL, cluster, leader_and_followers};
use crate::cluster::api::channel;
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::process::{Child, Stdio};
use tonic::{Code, Streaming};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use twinsite_api::v1;
use twinsite_api::v1::cluster_service_client::ClusterServiceClient;
use twinsite_api::v1::drill_service_client::DrillServiceClient;
use twinsite_tests::{retry, run_command};

const CHECK: &str = "MaintenanceService/CheckSpec";

/// Sends a body with these options of curl, and returns the error.
fn error_for(api: &JsonClient<'_>, body: &str, options: &[&str]) -> Value {
    fs::write(api.lab.cluster.directory().join("body.json"), body).unwrap();
    let mut curl = api.curl(CHECK);
    curl.args(["--json", "@body.json", "--max-time", "20"])
        .args(options);
    run_command(curl).json()["error"].take()
}

/// Sends 15 MiB of a body that ends when the child's input is closed. With `-T .`, curl answers the
/// pings of HTTP/2 while it waits for input.
fn unfinished_request(api: &JsonClient<'_>, version: &str) -> Child {
    let mut curl = api.curl(CHECK);
    curl.args([
        version,
        "-X",
        "POST",
        "-H",
        "Content-Type: application/json",
        "-T",
        ".",
    ]);

    let mut child = curl
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    child
        .stdin
        .as_mut()
        .unwrap()
        .write_all(&vec![b' '; 15 << 20])
        .unwrap();
    child
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_viewer_cannot_fill_the_memory_of_a_node() {
    let lab = cluster().await;
    let admin = JsonClient::at(&lab, &lab.cluster.layout().nodes[0]);
    let viewer = JsonClient {
        identity: "viewer",
        ..admin
    };
    let routes = format!(
        r#"{{"version":1,"route":[{}0]}}"#,
        r#"{"a":0},"#.repeat(100_000)
    );
    let error = error_for(&viewer, &json!({ "spec_json": routes }).to_string(), &[]);
    assert_eq!(
        error["message"],
        "spec_json: it has 100001 objects; send at most 100000"
    );

    let open = ["--http1.1", "--http2"].map(|version| unfinished_request(&viewer, version));
    let large =
        " ".repeat(8 << 20) + &json!({ "spec_json": admin.state()["spec_json"] }).to_string();
    for version in ["--http1.1", "--http2"] {
        assert_eq!(error_for(&viewer, &large, &[version])["reason"], "BUSY");
    }
    assert_eq!(error_for(&admin, &large, &[]), Value::Null);
    viewer.state();
    for mut request in open {
        request.wait().unwrap();
    }
    assert_eq!(error_for(&viewer, &large, &[]), Value::Null);
    lab.stop().await;
}

async fn assert_denied<T>(name: &str, mut stream: Streaming<T>) {
    let end = async {
        while stream.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    let end = tokio::time::timeout(SOON, end)
        .await
        .map(|end| end.map_err(|status| status.code()));
    assert_eq!(end, Ok(Err(Code::PermissionDenied)), "{name}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withdrawal_ends_the_streams_and_the_drill_of_the_holder() {
    let lab = cluster().await;
    let (_, followers) = leader_and_followers(&lab);
    let admin = JsonClient::at(&lab, &followers[0]);
    retry("the guards of the drill", SOON, || {
        let plan = admin.call(
            "DrillService/RunDrill",
            json!({ "scenario_toml": WAITING_DRILL, "dry_run": true }),
        );
        let guards = plan["preview"]["guards"].as_array();
        guards
            .filter(|all| all.iter().all(|guard| guard["holds"] == true))
            .map(drop)
            .ok_or(plan.to_string())
    });
    let runner = channel(&lab, &followers[0]).await;
    let other = channel(&lab, &followers[1]).await;
    let request = v1::RunDrillRequest {
        scenario_toml: WAITING_DRILL.to_owned(),
        ..Default::default()
    };
    let run = DrillServiceClient::new(runner)
        .run_drill(request)
        .await
        .unwrap();
    let follow = DrillServiceClient::new(other.clone())
        .follow_drill(v1::FollowDrillRequest::default())
        .await
        .unwrap();
    let watch = ClusterServiceClient::new(other.clone())
        .watch(v1::WatchRequest::default())
        .await
        .unwrap();
    let idle = ServerReflectionClient::new(other)
        .server_reflection_info(tokio_stream::pending())
        .await
        .unwrap();

    let mut openssl = std::process::Command::new("openssl");
    openssl.current_dir(lab.cluster.directory()).args([
        "x509",
        "-noout",
        "-serial",
        "-in",
        "operator.pem",
    ]);
    let serial = run_command(openssl)
        .assert_success()
        .out
        .replace("serial=", "");
    lab.ask(&["credentials", "withdraw", serial.trim()])
        .assert_success();

    assert_denied("Watch", watch.into_inner()).await;
    assert_denied("RunDrill", run.into_inner()).await;
    assert_denied("FollowDrill", follow.into_inner()).await;
    assert_denied("reflection", idle.into_inner()).await;
    // The rest of this body never comes.
    let error = error_for(&admin, "{", &["--http1.1", "-H", "Content-Length: 1000"]);
    assert_eq!(error["reason"], "PERMISSION_DENIED");
    admin.refused("PERMISSION_DENIED", CHECK, json!({ "unknown": 1 }));
    retry("the end of the drill", SOON, || {
        let drill = JsonClient {
            identity: "viewer",
            ..admin
        }
        .ok("DrillService/GetDrill", json!({}));
        (drill["drill"]["outcome"] == "DRILL_OUTCOME_ABORTED")
            .then_some(())
            .ok_or(drill.to_string())
    });
    lab.stop().await;
}
