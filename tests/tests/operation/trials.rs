//! Changes on trial, and the record of the outage that a bad one causes.

use std::time::Duration;
use twinsite_model::{ClusterSpec, NodeName};
use twinsite_tests::{TestCluster, owner};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_mins(1);

/// Writes a changed specification, and returns its path.
fn changed(lab: &TestCluster, change: impl FnOnce(&mut ClusterSpec)) -> String {
    let mut spec = lab.cluster.layout().spec();
    let path = lab.cluster.directory().join("changed.toml");
    change(&mut spec);
    std::fs::write(&path, toml::to_string(&spec).unwrap()).unwrap();
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_change_is_undone_and_a_good_one_outlasts_a_dead_node() {
    let mut lab = TestCluster::start_small().await;
    let is_good = |status: &serde_json::Value| status["headline"]["severity"] == "good";
    lab.wait("the service", SOON, is_good);
    let before = lab.ask(&["spec", "show"]).out;
    let bad = changed(&lab, |spec| {
        for upstream in &mut spec.upstreams {
            upstream.address = format!("{}:9", upstream.address.rsplit_once(':').unwrap().0);
        }
    });
    let output = lab.ask(&["apply", &bad, "--trial", "1m"]);
    assert_eq!(output.code, 1, "{output:?}");
    assert!(
        output.err.contains("fails its probe") && output.err.contains("was undone"),
        "{output:?}"
    );
    assert_eq!(lab.ask(&["spec", "show"]).out, before);
    let status = lab.wait("the end of the outage", SOON, |status| {
        let last = status["outages"]
            .as_array()
            .and_then(|outages| outages.last());
        is_good(status) && last.is_some_and(|outage| outage["ended_ms"].is_u64())
    });
    assert!(
        status["floating_ips"][0]["availability"]["down_ms"].as_u64() > Some(3_000),
        "{status:#}"
    );

    let good = changed(&lab, |spec| {
        spec.health.interval.0 += Duration::from_millis(100);
    });
    lab.ask(&["apply", &good, "--yes", "--trial", "8s", "--no-wait"])
        .assert_success();
    let victim = NodeName::new(owner(&status).unwrap()).unwrap();
    lab.cluster.kill(&TestCluster::node(&victim)).await.unwrap();
    let status = lab.wait("the end of the trial", SOON, |status| {
        status["trial"]["outcome"] != "running"
    });
    assert_eq!(status["trial"]["outcome"], "kept", "{status:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_needs_a_confirmation_stays_only_with_one() {
    let lab = TestCluster::start_small().await;
    lab.wait("the service", SOON, |status| {
        status["headline"]["severity"] == "good"
    });
    let before = lab.ask(&["spec", "show"]).out;
    let file = changed(&lab, |spec| spec.health.rise += 1);
    let output = lab.ask(&["apply", &file, "--trial", "1s", "--confirm"]);
    assert!(
        output.code == 1 && output.err.contains("was undone"),
        "{output:?}"
    );
    assert_eq!(lab.ask(&["spec", "show"]).out, before);

    lab.ask(&["apply", &file, "--trial", "5m", "--confirm", "--no-wait"])
        .assert_success();
    let further = changed(&lab, |spec| spec.health.rise += 2);
    let output = lab.ask(&["apply", &further, "--dry-run"]);
    assert!(output.err.contains("a trial is running"), "{output:?}");

    let status = lab.wait("the trial", SOON, |it| it["trial"]["outcome"] == "running");
    let trial = status["trial"]["revision"].to_string();
    assert_ne!(lab.ask(&["spec", "confirm", "1"]).code, 0);
    lab.ask(&["spec", "confirm", &trial]).assert_success();
    lab.wait("its end", SOON, |it| it["trial"]["outcome"] == "kept");
}
