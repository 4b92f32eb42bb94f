//! A running cluster changes its timing profile, as far as its measurements allow.

use serde_json::Value;
use std::time::Duration;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::wan::LinkShape;
use twinsite_model::{ClusterSpec, Profile};
use twinsite_tests::{CommandOutput, TestCluster, retry};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(90);

fn apply(lab: &TestCluster, profile: Profile, option: &str) -> CommandOutput {
    let spec = lab.cluster.layout().spec();
    let path = lab.cluster.directory().join("changed.toml");
    std::fs::write(
        &path,
        toml::to_string(&ClusterSpec { profile, ..spec }).unwrap(),
    )
    .unwrap();
    lab.ask(&["apply", option, &path.display().to_string()])
}

fn set_delay(lab: &TestCluster, delay: Duration) {
    let sites = &lab.cluster.layout().sites;
    lab.cluster
        .set_link(
            &sites[0],
            &sites[1],
            LinkShape {
                delay,
                ..LinkShape::default()
            },
        )
        .unwrap();
}

fn wait_for_measurements(lab: &TestCluster, what: &str, wanted: impl Fn(&Value) -> bool) {
    retry(what, SOON, || {
        lab.ask(&["check", "--timing", "--json"])
            .json_if(|json| wanted(&json["measured"]))
    });
}

/// Waits until each node has logged this many changes of its election timings.
fn wait_for_changes(lab: &TestCluster, count: usize) {
    for node in lab.cluster.layout().nodes.clone() {
        let log = lab
            .cluster
            .directory()
            .join(node.name.as_str())
            .join("node.log");
        retry("the new election timings", SOON, || {
            let log = std::fs::read_to_string(&log).unwrap();
            (log.matches("the election timings change").count() >= count)
                .then_some(())
                .ok_or(log)
        });
    }

    lab.wait("the service", SOON, |status| {
        status["headline"]["severity"] == "good"
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn region_is_refused_for_distant_sites_and_applied_for_near_ones() {
    let shape = ClusterShape {
        nodes_per_site: 1,
        instances_per_site: 1,
        ..ClusterShape::default()
    };
    let lab = TestCluster::start_shaped(StoreChoice::Embedded, Profile::Wan, shape).await;
    let is_too_far = |measured: &Value| {
        let region = &measured["profiles"][1];
        region["fit"] == "too_short"
            && region["reason"]
                .as_str()
                .is_some_and(|it| it.contains("round trip"))
    };
    set_delay(&lab, Duration::from_millis(120));
    // A node that has just started reports the distance after two pings, but remembers it only
    // after five.
    wait_for_measurements(&lab, "the distance", |measured| {
        let mut nodes = measured["nodes"].as_array().into_iter().flatten();
        let is_remembered = nodes.any(|node| node["worst_round_trip_ms"].as_f64() > Some(75.0));
        is_remembered && is_too_far(measured)
    });
    for option in ["--yes", "--force"] {
        let refused = apply(&lab, Profile::Region, option);
        assert!(
            refused.code != 0 && refused.err.contains("too long for a heartbeat of 75ms"),
            "{refused:?}"
        );
    }

    set_delay(&lab, Duration::ZERO);
    wait_for_measurements(&lab, "renewals and a short distance", |measured| {
        let mut nodes = measured["nodes"].as_array().into_iter().flatten();
        let is_near = nodes
            .clone()
            .all(|node| node["round_trip_ms"].as_f64() < Some(75.0));
        let has_renewed = nodes.any(|node| node["renewal_delays"][0]["count"].is_u64());
        // The advice remembers the distance, which no longer refuses the change.
        is_near && has_renewed && is_too_far(measured)
    });
    for (count, profile) in [(1, Profile::Region), (2, Profile::Wan)] {
        retry("the change", SOON, || {
            Some(apply(&lab, profile, "--yes"))
                .filter(|it| it.code == 0)
                .ok_or(String::new())
        });
        wait_for_changes(&lab, count);
    }
}
