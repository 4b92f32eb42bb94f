//! The engine on a cluster of fakes.
//!
//! The fakes and the clients share one thread, so a stall of the machine cannot change the order of
//! their events.

mod fake;

use super::*;
use crate::process::LoopbackBlock;
use fake::{FakeCluster, Fence};
use std::sync::atomic::Ordering;
use twinsite_test_support::time_limit;

fn scenario(rest: &str) -> Scenario {
    let text = format!(
        "version = 1\nname = \"fake\"\ndescription = \"A drill on fakes.\"\n\
         [load]\nhttp_pause = \"15ms\"\nconnect_every = \"10ms\"\nsilence_max = \"30s\"\n\
         participants = 6\nrooms = 2\nwarm_up = \"300ms\"\n{rest}"
    );
    Scenario::parse("fake.toml", &text).unwrap()
}

const OWNER_KILLED: &str = "[[step]]\ndo.kill = { nodes = \"owner\" }\n\
                            [[step]]\ndo.wait = { until = \"owner-changed\", within = \"30s\" }\n\
                            [expect]\nowner = \"at-other-site\"\nmoves_max = 1\n";

async fn drill(fence: Fence, rest: &str) -> DrillReport {
    drill_with(fence, rest, |_| ()).await
}

async fn drill_with(fence: Fence, rest: &str, prepare: impl FnOnce(&FakeCluster)) -> DrillReport {
    let block = LoopbackBlock::claim().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut fake = FakeCluster::start(fence, folder.path().to_owned(), &block).await;
    prepare(&fake);
    let api = fake.clone();
    Box::pin(run(
        &scenario(rest),
        &mut fake,
        &api,
        &DrillOptions::default(),
        &mut |_| (),
    ))
    .await
    .unwrap()
}

#[tokio::test]
async fn a_failover_is_measured_and_passes() {
    let [gap_max, back_max] =
        [2, 5].map(|seconds| time_limit(Duration::from_secs(seconds)).as_secs());
    let limits = format!("[limits]\nhttp_gap = \"{gap_max}s\"\ntunnels_back = \"{back_max}s\"\n");
    let report = drill(Fence::Works, &format!("{OWNER_KILLED}{limits}")).await;
    assert_eq!(report.broken, Vec::<String>::new());
    let run = &report.runs[0];
    let gap = run.gap_ms.http.unwrap();
    assert!(
        (60..gap_max * 1_000).contains(&gap),
        "the address was away for at least 70 ms: {gap}"
    );
    assert!(run.gap_ms.websocket.unwrap() >= 60);
    assert!(
        run.phases_ms.detect.unwrap() >= 50 && run.phases_ms.verify.is_some(),
        "{:?}",
        run.phases_ms
    );
    assert_eq!((run.tunnels.lost, run.tunnels.back), (6, 6));
    assert!(run.logs.is_empty(), "no client requests them");
    assert!(
        run.requests.ok > 20 && run.connects.failed > 0,
        "{:?} {:?}",
        run.requests,
        run.connects
    );
    let what: Vec<_> = run
        .timeline
        .iter()
        .map(|entry| entry.what.as_str())
        .collect();
    for line in [
        "kill -9: node gra-1",
        "sbg-1 owns the address with token 1.2",
        "first answer from sbg-1 (1.2)",
    ] {
        assert!(what.contains(&line), "{line} is not in {what:?}");
    }

    let json: serde_json::Value = serde_json::from_str(&report.to_json().unwrap()).unwrap();
    assert_eq!(
        (&json["verdict"], &json["profile"]),
        (&"pass".into(), &"wan".into())
    );
    for key in ["detect", "fence", "move", "announce", "verify"] {
        assert!(json["runs"][0]["phases_ms"][key].is_u64(), "{key}");
    }
    for key in [
        "dual_answer_ms",
        "stale_epoch_writes",
        "split_rooms",
        "announced_mismatch_ms",
    ] {
        assert_eq!(json["audit"][key], 0, "{key}");
    }
    assert_eq!(json["audit"]["epochs_monotonic"], true);
    let mut text = Vec::new();
    report.write_text(&mut text).unwrap();
    assert!(String::from_utf8(text).unwrap().contains("limit http_gap"));
}

#[tokio::test]
async fn a_broken_fence_is_seen_from_outside() {
    let report = drill(Fence::LeavesConnections, OWNER_KILLED).await;
    assert!(!report.passed());
    assert!(report.audit.dual_answer_ms > 100, "{:?}", report.audit);
    let evidence = report.audit.evidence.join("\n");
    assert!(evidence.contains("gra-1 answered under 1.1"), "{evidence}");
}

#[tokio::test]
async fn a_move_that_the_watch_has_missed_does_not_pass_as_no_move() {
    let cut_watch = |fake: &FakeCluster| fake.0.is_watch_cut.store(true, Ordering::Relaxed);
    let rest = OWNER_KILLED.replace("moves_max = 1", "moves_max = 0");
    let report = drill_with(Fence::Works, &rest, cut_watch).await;
    assert_eq!(
        report.broken,
        ["run 1: cannot count the cluster's moves: this node no longer has the changes"]
    );
}

#[tokio::test]
async fn broken_limits_and_steps_are_named() {
    let report = drill(
        Fence::Works,
        &format!("{OWNER_KILLED}[limits]\nhttp_gap = \"1ms\"\n"),
    )
    .await;
    assert!(!report.passed());
    let [line] = report.broken.as_slice() else {
        panic!("{:?}", report.broken)
    };
    assert!(
        line.starts_with("http_gap: median ") && line.ends_with(" ms, limit 1 ms"),
        "{line}"
    );
    assert_eq!(report.runs[0].logs.len(), 1, "they may give a reason");

    let report = drill(
        Fence::Works,
        "[[step]]\ndo.switchover = { to = \"other-site\" }\n",
    )
    .await;
    assert_eq!(
        report.broken,
        ["run 1: step 1: target-healthy: no healthy upstream"]
    );
}

#[tokio::test]
async fn a_drill_that_breaks_redis_is_refused_where_there_is_none() {
    let block = LoopbackBlock::claim().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut fake = FakeCluster::start(Fence::Works, folder.path().to_owned(), &block).await;
    let api = fake.clone();
    let scenario = scenario("[guards]\nstore = \"own-redis\"\n[[step]]\ndo.redis = \"flush\"\n");
    let error = run(
        &scenario,
        &mut fake,
        &api,
        &DrillOptions::default(),
        &mut |_| (),
    )
    .await
    .unwrap_err();
    assert!(
        error.to_string().contains("without --redis and --embedded"),
        "{error}"
    );
}

#[tokio::test]
async fn expected_refusals_pass_and_repeats_run_the_given_times() {
    let refused = "[[step]]\n\
         do.switchover = { to = \"other-site\", refused = true }\n\
         [[step]]\n\
         do.repeat = { times = 3, every = \"100ms\", steps = [{ do.isolate = \"owner-site\" }, { \
         do = \"heal-links\" }] }\n";
    let report = drill(Fence::Works, refused).await;
    assert_eq!(report.broken, Vec::<String>::new());

    let timeline = &report.runs[0].timeline;
    let count = |what: &str| timeline.iter().filter(|entry| entry.what == what).count();
    assert_eq!(count("refused: target-healthy: no healthy upstream"), 1);
    assert_eq!(
        (
            count("cut: gra from all other sites"),
            count("all links restored")
        ),
        (3, 3)
    );

    let begun: Vec<_> = timeline
        .iter()
        .filter(|entry| entry.what.starts_with("cut:"))
        .map(|entry| entry.at_ms)
        .collect();

    // An action may be recorded late, so only its distance from the first step has a lower bound.
    assert!(begun[1] >= 100 && begun[2] >= 200, "{begun:?}");
}

#[tokio::test]
async fn a_changed_specification_is_changed_back() {
    let block = LoopbackBlock::claim().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut fake = FakeCluster::start(Fence::Works, folder.path().to_owned(), &block).await;
    let api = fake.clone();
    let changes = [3, 4]
        .map(|max| format!("[[step]]\ndo.apply = {{ policy = {{ failovers_max = {max} }} }}\n"));
    let report = run(
        &scenario(&changes.join("")),
        &mut fake,
        &api,
        &DrillOptions::default(),
        &mut |_| (),
    )
    .await
    .unwrap();
    assert_eq!(report.broken, Vec::<String>::new());
    let before = fake.0.layout.spec().policy.failovers_max;
    assert_eq!(*fake.0.applied.lock(), [3, 4, before]);
}
