//! Every surviving node automatically reports an unplanned failover, which also enters the failover
//! statistics.

use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_model::{NodeName, Profile};
use twinsite_tests::{TestCluster, owner, retry};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(30);

/// Returns a node's reports with their folders.
fn reports(lab: &TestCluster, node: &NodeName) -> Vec<(PathBuf, Value)> {
    let folder = lab
        .cluster
        .directory()
        .join(node.as_str())
        .join("data/reports");
    let Ok(entries) = fs::read_dir(folder) else {
        return Vec::new();
    };
    let report = |entry: fs::DirEntry| {
        let text = fs::read_to_string(entry.path().join("report.json")).ok()?;
        Some((entry.path(), serde_json::from_str(&text).unwrap()))
    };

    // A report that is still being written is in a hidden folder, which is then renamed.
    let is_complete = |entry: &fs::DirEntry| !entry.file_name().to_string_lossy().starts_with('.');
    entries
        .map(Result::unwrap)
        .filter(is_complete)
        .filter_map(report)
        .collect()
}

fn wait_for_failover(lab: &TestCluster, node: &NodeName) -> (PathBuf, Value) {
    retry(&format!("a report of the failover at {node}"), SOON, || {
        let found = reports(lab, node);
        found
            .iter()
            .find(|(_, report)| report["scenario"] == "failover")
            .cloned()
            .ok_or(format!("{found:?}"))
    })
}

fn page(folder: &Path) -> String {
    fs::read_to_string(folder.join("report.html")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn survivors_report_a_failover_but_not_a_planned_move() {
    let mut lab = TestCluster::start_with(StoreChoice::Embedded, Profile::Wan).await;
    let settled = |status: &Value| status["floating_ips"][0]["moving"].is_null();
    let status = lab.wait("an owner", SOON, |status| {
        owner(status).is_some() && settled(status)
    });
    let home: NodeName = owner(&status).unwrap().parse().unwrap();
    let rto = lab.ask(&["rto"]).out;
    let lines: Vec<_> = rto.lines().collect();
    assert!(
        lines[0].starts_with("availability of public: 100 %"),
        "{rto}"
    );
    assert_eq!(
        lines[1..],
        ["no address has moved from one owner to another yet; `twinsite drill` rehearses it"]
    );

    let there = if home.as_str().starts_with("gra") {
        "sbg"
    } else {
        "gra"
    };
    lab.ask(&["switchover", "--to", there]).assert_success();
    let status = lab.wait("the move", SOON, |status| {
        settled(status) && owner(status).is_some_and(|owner| owner.starts_with(there))
    });
    let victim: NodeName = owner(&status).unwrap().parse().unwrap();
    lab.cluster
        .kill_all(&[TestCluster::node(&victim)])
        .await
        .unwrap();
    lab.wait("another owner", SOON, |status| {
        owner(status).is_some_and(|owner| owner != victim.as_str())
    });

    let nodes: Vec<_> = lab
        .cluster
        .layout()
        .nodes
        .iter()
        .map(|node| node.name.clone())
        .collect();
    for node in nodes.iter().filter(|node| **node != victim) {
        let (folder, report) = wait_for_failover(&lab, node);
        assert_eq!(report["origin"], "real", "{node}: {report:#}");
        assert_eq!(report["verdict"], "pass", "{node}: {report:#}");
        assert!(
            report["description"]
                .as_str()
                .unwrap()
                .contains(victim.as_str()),
            "{node}: {report:#}"
        );

        let run = &report["runs"][0];
        assert!(
            run["phases_ms"]["fence"].is_u64() && run["phases_ms"]["observe"].is_u64(),
            "{node}: {run:#}"
        );
        assert!(
            run["owner_before"]
                .as_str()
                .unwrap()
                .starts_with(victim.as_str()),
            "{node}: {run:#}"
        );

        let sources: Vec<_> = run["timeline"]
            .as_array()
            .unwrap()
            .iter()
            .map(|line| &line["source"])
            .collect();
        assert!(
            sources.contains(&&Value::from("cluster")),
            "{node}: {run:#}"
        );

        let html = page(&folder);
        assert!(
            html.contains("it happened") && html.contains("<svg"),
            "{node}: a page with a picture"
        );

        let planned = reports(&lab, node)
            .into_iter()
            .find(|(_, report)| report["scenario"] == "switchover");
        assert!(
            planned.is_none(),
            "{node} reports what was planned and went well: {planned:?}"
        );
    }

    let failover_stats = lab.ask(&["rto", "--json"]).json();
    let row = |way: &str| {
        failover_stats
            .as_array()
            .unwrap()
            .iter()
            .find(|row| row["way"] == way)
            .unwrap()
    };
    assert_eq!(row("planned")["handover"]["count"], 1);
    assert_eq!(row("released")["handover"]["count"], 1);
    let text = lab.ask(&["status"]).out;
    assert!(
        text.contains("(by the timings)"),
        "one move of a kind is too few for a prediction: {text}"
    );
}
