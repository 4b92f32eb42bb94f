//! Drills on a live cluster: a round trip, refusals, manual and automatic aborts, and a runner that
//! dies.

use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use twinsite_model::NodeName;
use twinsite_model::spec::{BlockedWindow, ClusterSpec, from_json, to_json};
use twinsite_tests::{CommandOutput, TestCluster, owner, program};

/// Timeout for any expected effect.
const SOON: Duration = Duration::from_secs(30);

/// Generous limits, because these tests do not measure speed.
const WIDE: &str = "[observe]\nsettle = \"20s\"\nhold = \"200ms\"\n[limits]\nhttp_gap = \"10s\"\n";
const THERE: &str = "[[step]]\ndo.switchover = { to = \"other-site\" }\n\
                     [[step]]\ndo.wait = { until = \"owner-at-other-site\", within = \"20s\" }\n\
                     [[step]]\ndo.wait = { until = \"moves-ended\", within = \"20s\" }\n";
const BACK: &str = "[[step]]\ndo.switchover = { to = \"owner-site\" }\n\
                    [[step]]\ndo.wait = { until = \"owner-at-owner-site\", within = \"20s\" }\n";
/// Waits for a condition that never holds.
const STAY: &str = "[[step]]\ndo.wait = { until = \"owner-at-owner-site\", within = \"50s\" }\n";

fn scenario(lab: &TestCluster, name: &str, rest: &str) -> String {
    let path: PathBuf = lab.cluster.directory().join(format!("{name}.toml"));
    let head = format!("version = 1\nname = \"{name}\"\ndescription = \"A test of drills\"\n");
    fs::write(&path, format!("{head}{rest}")).unwrap();
    path.display().to_string()
}

async fn start() -> TestCluster {
    let lab = TestCluster::start_small().await;
    lab.settle_leader();
    lab.wait("all is well", SOON, is_well);
    lab
}

fn is_well(status: &Value) -> bool {
    let heard = |node: &Value| node["heard"] == true;
    let healthy = |upstream: &Value| upstream["verdict"] == "healthy";
    let all = |list: &Value, is: &dyn Fn(&Value) -> bool| {
        list.as_array().is_some_and(|list| list.iter().all(is))
    };
    all(&status["nodes"], &heard)
        && all(&status["upstreams"], &healthy)
        && status["floating_ips"][0]["moving"].is_null()
        && status["floating_ips"][0]["agree"] == true
}

/// Runs a drill. Retries while it is refused for a transient reason, such as an alarm just after
/// start-up.
fn run(lab: &TestCluster, arguments: &[&str]) -> CommandOutput {
    let deadline = Instant::now() + SOON;
    loop {
        let output = lab.ask(&[&["drill", "run", "--live"], arguments].concat());
        let for_a_moment = [
            "has alarms",
            "the leader is new",
            "is moving an address",
            "not heard:",
        ];
        if output.code == 0
            || !for_a_moment
                .iter()
                .any(|why| output.err.contains(why) || output.out.contains(why))
            || Instant::now() > deadline
        {
            return output;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Starts a drill on a node in the background.
fn watch(lab: &TestCluster, file: &str, on: &str) -> Child {
    let client = lab.cluster.directory().join("client.toml");
    let mut command = Command::new(program());
    command
        .args(["drill", "run", "--live", file, "--on", on, "--client"])
        .arg(client);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

fn history(lab: &TestCluster) -> Vec<Value> {
    let output = lab.ask(&["drill", "history", "--live", "--json"]);
    assert_eq!(output.code, 0, "{output:?}");
    output.json().as_array().unwrap().clone()
}

fn owner_now(lab: &TestCluster) -> String {
    owner(&lab.status().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_is_planned_run_and_remembered_by_every_node() {
    let lab = start().await;
    let file = scenario(&lab, "there-and-back", &format!("{THERE}{BACK}{WIDE}"));
    let before = owner_now(&lab);

    let plan = run(&lab, &[&file, "--plan"]);
    assert_eq!(plan.code, 0, "{plan:?}");
    for part in [
        "nothing is done",
        "switchover to",
        "cluster-allows",
        "way-back",
        "outage",
    ] {
        assert!(plan.out.contains(part), "{part:?} is not in {}", plan.out);
    }
    assert_eq!(history(&lab), Vec::<Value>::new(), "a plan is no drill");

    let output = run(&lab, &[&file, "--json"]);
    assert_eq!(output.code, 0, "{output:?}");
    let drill = output.json();
    assert_eq!(
        (&drill["outcome"], &drill["report"]["origin"]),
        (&"passed".into(), &"live".into()),
        "{drill:#}"
    );
    assert!(
        drill["by"]
            .as_str()
            .is_some_and(|by| by.starts_with("admin demo from 1")),
        "{drill:#}"
    );
    assert_eq!(
        owner_now(&lab)[..3],
        before[..3],
        "the owner's site is what it was"
    );
    let moves = lab.ask(&["events", "--json"]).json();
    assert_eq!(
        moves
            .as_array()
            .unwrap()
            .iter()
            .filter(|one| one["kind"] == "switchover")
            .count(),
        2
    );

    // Every node has the drill in its local state.
    let client = lab.client(&lab.cluster.layout().nodes);
    let deadline = Instant::now() + SOON;
    loop {
        let known = client.local_states().await;
        let all = known.iter().all(|(_, answer)| {
            let state = answer
                .as_ref()
                .ok()
                .and_then(|answer| answer.state.as_ref());
            state
                .and_then(|state| state.last_drill.as_ref())
                .is_some_and(|last| drill["id"] == last.id)
        });
        if all {
            break;
        }
        assert!(Instant::now() < deadline, "{known:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let report = lab.ask(&["drill", "report", &drill["id"].to_string(), "--live"]);
    assert_eq!(report.code, 0, "{report:?}");
    assert!(
        report.out.contains("there-and-back") && report.out.contains("http_gap"),
        "{}",
        report.out
    );
    lab.ask(&["drill", "report", "1", "--live"])
        .assert_one_line(&["drill 1 is not remembered"]);
    lab.ask(&["drill", "abort", "--live"])
        .assert_one_line(&["no drill runs"]);

    // The setup guide names this built-in drill.
    assert!(
        run(&lab, &["switchover-and-back", "--plan"])
            .assert_success()
            .out
            .contains("outage")
    );
    lab.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_live_drills_are_refused_in_one_line() {
    let lab = start().await;
    let refused = run(&lab, &["owner-killed"]);
    assert_eq!((refused.code, refused.out.as_str()), (1, ""), "{refused:?}");
    assert!(
        refused.err.contains("owner-killed.toml:") && refused.err.contains("step 1.do.kill"),
        "{refused:?}"
    );
    run(&lab, &["no-such"]).assert_one_line(&["no-such", "switchover-and-back"]);

    let client = lab.client(&lab.cluster.layout().nodes);
    let agreed = client.state().await.unwrap().state.unwrap().spec_json;
    let agreed: ClusterSpec = from_json(agreed.as_bytes()).unwrap();
    let file = scenario(&lab, "there-and-back", &format!("{THERE}{BACK}{WIDE}"));
    let always = BlockedWindow {
        days: Vec::new(),
        from: "00:00".parse().unwrap(),
        to: "24:00".parse().unwrap(),
    };
    let mut blocked = agreed.clone();
    blocked.drills.blocked.push(always);
    let mut forbidden = agreed.clone();
    forbidden.drills.allowed = false;
    for (spec, why) in [(blocked, "drills.blocked"), (forbidden, "drills.allowed")] {
        client
            .apply_spec(String::from_utf8(to_json(&spec)).unwrap(), None)
            .await
            .unwrap();
        run(&lab, &[&file]).assert_one_line(&[why]);
        let plan = run(&lab, &[&file, "--plan"]);
        assert_eq!(plan.code, 1, "{plan:?}");
        assert!(plan.out.contains("FAILS"), "{}", plan.out);
    }
    client
        .apply_spec(String::from_utf8(to_json(&agreed)).unwrap(), None)
        .await
        .unwrap();
    assert_eq!(
        lab.ask(&["pause", "--for", "5m", "--reason", "work"]).code,
        0
    );
    run(&lab, &[&file]).assert_one_line(&["paused by admin demo"]);
    assert_eq!(lab.ask(&["resume"]).code, 0);
    assert_eq!(history(&lab), Vec::<Value>::new(), "no step was begun");

    // An impossible limit: clients send a request every 20 ms.
    let before = owner_now(&lab);
    let impossible = WIDE.replace("10s", "1ms");
    let file = scenario(&lab, "impossible", &format!("{THERE}{STAY}{impossible}"));
    let output = run(&lab, &[&file, "--json"]);
    assert_eq!(
        (output.code, &output.json()["outcome"]),
        (1, &"aborted".into()),
        "{output:?}"
    );
    assert!(
        output.out.contains("limits.http_gap is 1 ms"),
        "{}",
        output.out
    );
    assert_eq!(owner_now(&lab)[..3], before[..3]);
    lab.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_can_be_aborted_even_without_its_runner() {
    let mut lab = start().await;
    let file = scenario(&lab, "stay", &format!("{THERE}{STAY}{WIDE}"));
    let home = owner_now(&lab)[..3].to_owned();
    let away = |status: &Value| {
        owner(status).is_some_and(|owner| owner[..3] != home) && status["drill"].is_object()
    };

    let (output, reason) = std::thread::scope(|scope| {
        let drill = scope.spawn(|| run(&lab, &[&file, "--json"]));
        lab.wait("the address is at the other site", SOON, away);
        let status = lab.ask(&["status"]);
        assert!(status.out.contains("(stay) runs on"), "{}", status.out);
        run(&lab, &[&file]).assert_one_line(&["runs already"]);
        lab.ask(&["drill", "abort", "--live", "--reason", "a big meeting"])
            .assert_success();
        (drill.join().unwrap(), "a big meeting")
    });
    assert_eq!(
        (output.code, &output.json()["outcome"]),
        (1, &"aborted".into()),
        "{output:?}"
    );
    assert!(output.out.contains(reason), "{}", output.out);
    assert_eq!(owner_now(&lab)[..3], home);
    lab.wait("all is well", SOON, is_well);

    // The witness runs the next one, and dies in the middle of it.
    let witness = NodeName::new("wit-1").unwrap();
    let mut watching = watch(&lab, &file, "wit-1");
    lab.wait("the address is at the other site", SOON, away);
    lab.cluster
        .kill_all(&[TestCluster::node(&witness)])
        .await
        .unwrap();
    let ended = watching.wait().unwrap();
    assert_eq!(
        ended.code(),
        Some(4),
        "a follower learns that the runner is gone"
    );
    let unheard = |status: &Value| {
        let nodes = status["nodes"].as_array().unwrap();
        nodes
            .iter()
            .any(|node| node["name"] == "wit-1" && node["heard"] == false)
    };
    let status = lab.wait("the witness is missed", SOON, unheard);
    assert_eq!(status["drill"]["outcome"], "running", "{status:#}");
    // The abort does not wait for an unreachable runner.
    let stop = lab.ask(&["drill", "abort", "--live", "--reason", "its runner is dead"]);
    assert_eq!(stop.code, 0, "{stop:?}");
    assert_eq!(history(&lab).last().unwrap()["outcome"], "abandoned");
    assert!(lab.ask(&["status"]).out.contains("was abandoned"));
    lab.cluster
        .start_process(&TestCluster::node(&witness))
        .unwrap();
    let status = lab.wait(
        "all is well, and the address is served where it was left",
        SOON,
        is_well,
    );
    assert!(
        owner(&status).is_some_and(|owner| owner[..3] != home),
        "{status:#}"
    );
    lab.stop().await;
}
