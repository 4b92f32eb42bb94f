//! Leases on a host whose processors are all busy.

use serde_json::Value;
use std::process::Command;
use std::time::Duration;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_model::Profile;
use twinsite_tests::{TestCluster, count, http_ok, skip};

/// Number of busy processes for each processor.
const WORKERS_PER_PROCESSOR: usize = 4;
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

fn token(lab: &TestCluster) -> Value {
    let status = lab.wait("a status", Duration::from_secs(30), |_| true);
    status["floating_ips"][0]["owner"]["token"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owner_keeps_its_address_while_all_processors_are_busy() {
    let succeeds = |line: &[&str]| {
        Command::new(line[0])
            .args(&line[1..])
            .output()
            .is_ok_and(|output| output.status.success())
    };
    if !succeeds(&["stress", "--version"]) || !succeeds(&["chrt", "--rr", "1", "true"]) {
        skip("it needs `stress` and the right to real-time scheduling");
        return;
    }
    let labs = [
        TestCluster::start_with(StoreChoice::Embedded, Profile::Lan).await,
        TestCluster::start_with(StoreChoice::Embedded, Profile::Wan).await,
    ];
    // The links between the sites run in this process. They model a network, which a busy host does
    // not slow down.
    assert!(succeeds(&[
        "chrt",
        "--all-tasks",
        "--reset-on-fork",
        "--rr",
        "--pid",
        "1",
        &std::process::id().to_string()
    ]));
    let before = labs.each_ref().map(token);

    let workers = WORKERS_PER_PROCESSOR * std::thread::available_parallelism().unwrap().get();
    let seconds = count("TWINSITE_STRESS_SECONDS", 5);
    // Nodes of a test cluster have this nice value, too.
    let mut stress = Command::new("nice")
        .args([
            "-n",
            "-10",
            "stress",
            "--quiet",
            "--cpu",
            &workers.to_string(),
            "--timeout",
            &seconds.to_string(),
        ])
        .spawn()
        .unwrap();
    let mut failures = [0; 2];
    while stress.try_wait().unwrap().is_none() {
        for (lab, failures) in labs.iter().zip(&mut failures) {
            *failures += u32::from(!http_ok(
                lab.cluster.layout().floating,
                "/.well-known/twinsite",
            ));
        }
        std::thread::sleep(REQUEST_INTERVAL);
    }
    assert!(stress.wait().unwrap().success());

    for ((lab, before), failures) in labs.into_iter().zip(before).zip(failures) {
        let profile = lab.cluster.layout().profile;
        assert_eq!(
            (token(&lab), failures),
            (before, 0),
            "{profile}: {}",
            lab.ask(&["events"]).out
        );
        lab.stop().await;
    }
}
