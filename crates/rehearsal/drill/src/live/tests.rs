//! Tests on a fake live cluster: the conditions that abort a drill, and that the return phase
//! always runs.

mod fake;

use super::{DrillContext, LiveDrillResult, Phase, Preview, admissible, prepare, run, summary};
use crate::report::{DrillReport, Origin};
use crate::scenario::{Scenario, builtin, builtins};
use fake::{DRILL, FakeLiveCluster, ME, name, spec};
use std::time::Duration;
use twinsite_model::drill::SUMMARY_BYTES_MAX;
use twinsite_model::{
    DrillOutcome, Event, Incarnation, NodeId, OperationKind, Owner, Token, Verdict, WallTime,
};

fn scenario(steps: &str) -> Scenario {
    let text = format!(
        "version = 1\n\
         name = \"a-test\"\n\
         description = \"a test\"\n\
         {steps}\n\
         [observe]\n\
         settle = \"5s\"\n\
         hold = \"50ms\"\n\
         [limits]\n\
         http_gap = \"1s\"\n\
         failed_requests = 0\n\
         [return]\n\
         within = \"5s\"\n"
    );
    Scenario::parse("a-test.toml", &text).unwrap_or_else(|errors| panic!("{errors:?}"))
}

const THERE: &str = "[[step]]\ndo.switchover = { to = \"other-site\" }\n\
                     [[step]]\ndo.wait = { until = \"owner-at-other-site\", within = \"5s\" }\n";

async fn drill(fake: &FakeLiveCluster, scenario: &Scenario) -> LiveDrillResult {
    let spec = spec();
    let ip = spec.floating_ips[0].clone();
    let drill_context = DrillContext {
        drill: DRILL,
        me: ME.to_owned(),
        spec,
        ip,
    };
    run(scenario, &drill_context, fake, fake, &mut |_| {}).await
}

fn switchovers(fake: &FakeLiveCluster) -> Vec<String> {
    fake.requests()
        .into_iter()
        .filter(|request| request.starts_with("switchover"))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_scenario_that_moves_there_and_back_passes() {
    let fake = FakeLiveCluster::new();
    let there_and_back = format!(
        "{THERE}[[step]]\ndo.switchover = {{ to = \"owner-site\" }}\n\
         [[step]]\ndo.wait = {{ until = \"owner-at-owner-site\", within = \"5s\" }}\n"
    );
    let LiveDrillResult { outcome, report } = drill(&fake, &scenario(&there_and_back)).await;
    assert_eq!(outcome, DrillOutcome::Passed, "{:?}", report.broken);
    assert_eq!(switchovers(&fake), ["switchover sbg", "switchover gra"]);
    assert_eq!(
        (fake.owner().as_str(), report.origin),
        ("gra-1", Origin::Live)
    );

    assert_eq!(report.limits[0].name, "http_gap");
    assert!(
        report.runs[0]
            .timeline
            .iter()
            .any(|line| line.source == "cluster"),
        "{:?}",
        report.runs[0].timeline
    );
}

#[tokio::test(start_paused = true)]
async fn moves_of_another_address_do_not_count() {
    let fake = FakeLiveCluster::new();
    fake.after("switchover sbg", |fake| {
        let node = NodeId(1);
        let incarnation = Incarnation(1);
        let token = Token::new(1, 7);
        let owner = Owner {
            node,
            incarnation,
            token,
            since: WallTime(1),
            revoked: false,
        };
        fake.emit(Event::OwnerChanged {
            ip: "other".parse().unwrap(),
            owner,
        });
    });

    let done = drill(
        &fake,
        &scenario(&format!("{THERE}[expect]\nmoves_max = 1\n")),
    )
    .await;
    assert_eq!(
        done.outcome,
        DrillOutcome::Passed,
        "{:?}",
        done.report.broken
    );
}

#[tokio::test(start_paused = true)]
async fn an_address_that_was_moved_away_is_moved_back() {
    let fake = FakeLiveCluster::new();
    let mut phases = Vec::new();
    let spec = spec();
    let ip = spec.floating_ips[0].clone();
    let drill_context = DrillContext {
        drill: DRILL,
        me: ME.to_owned(),
        spec,
        ip,
    };

    let there = scenario(THERE);
    let done = run(&there, &drill_context, &fake, &fake, &mut |progress| {
        phases.push(progress.phase);
    })
    .await;
    assert_eq!(
        done.outcome,
        DrillOutcome::Passed,
        "{:?}",
        done.report.broken
    );
    assert_eq!(switchovers(&fake), ["switchover sbg", "switchover gra"]);
    assert_eq!(fake.owner(), "gra-1");

    phases.dedup();
    assert_eq!(
        phases,
        [Phase::Before, Phase::Steps, Phase::Settling, Phase::WayBack]
    );
}

#[tokio::test(start_paused = true)]
async fn a_limit_that_breaks_ends_the_drill_and_the_address_goes_back() {
    let fake = FakeLiveCluster::new();
    fake.after("switchover sbg", |fake| {
        fake.world().seen.gap = Duration::from_secs(2);
    });
    fake.world().move_takes = Duration::from_millis(20);
    fake.world().forward_only = true;

    let forever = format!(
        "{THERE}[[step]]\ndo.wait = {{ until = \"owner-at-owner-site\", within = \"30s\" }}\n"
    );
    let LiveDrillResult { outcome, report } = drill(&fake, &scenario(&forever)).await;
    assert_eq!(outcome, DrillOutcome::Aborted);
    assert!(
        report
            .broken
            .iter()
            .any(|line| line.contains("limits.http_gap is 1000 ms")),
        "{:?}",
        report.broken
    );
    assert_eq!(fake.owner(), "gra-1");
}

#[tokio::test(start_paused = true)]
async fn an_abort_cancels_a_move_in_progress() {
    let fake = FakeLiveCluster::new();
    fake.world().move_takes = Duration::from_secs(20);
    fake.after("switchover sbg", |fake| fake.world().seen.given_up = 1);
    let LiveDrillResult { outcome, report } = drill(&fake, &scenario(THERE)).await;
    assert_eq!(outcome, DrillOutcome::Aborted);
    assert!(
        report
            .broken
            .iter()
            .any(|line| line.contains("failed_requests is 0")),
        "{:?}",
        report.broken
    );
    assert!(fake.requests().contains(&"call off".to_owned()));
    assert_eq!(switchovers(&fake), ["switchover sbg"]);
    assert_eq!(fake.owner(), "gra-1");
}

#[tokio::test(start_paused = true)]
async fn an_operator_aborts_a_drill() {
    let fake = FakeLiveCluster::new();
    fake.after("switchover sbg", |fake| {
        fake.world().status.stop = Some(("operator bob".to_owned(), "a big meeting".to_owned()));
    });

    let LiveDrillResult { outcome, report } = drill(&fake, &scenario(THERE)).await;
    assert_eq!(outcome, DrillOutcome::Aborted);
    assert!(
        report
            .broken
            .iter()
            .any(|line| line.contains("operator bob") && line.contains("a big meeting"))
    );
    assert_eq!(fake.owner(), "gra-1");
}

/// The cluster repairs a real failure during a drill. The drill only lifts its own pause.
#[tokio::test(start_paused = true)]
async fn a_real_failover_ends_the_drill_which_leaves_the_address_alone() {
    let fake = FakeLiveCluster::new();
    let steps = "[[step]]\n\
         do.pause = \"1m\"\n\
         [[step]]\n\
         do.wait = { until = \"owner-at-other-site\", within = \"30s\" }\n";
    fake.after("pause", |fake| {
        fake.move_to(OperationKind::Failover, "sbg-2");
    });

    let LiveDrillResult { outcome, report } = drill(&fake, &scenario(steps)).await;
    assert_eq!(outcome, DrillOutcome::Aborted);
    assert!(
        report
            .broken
            .iter()
            .any(|line| line.contains("a real failover began")),
        "{:?}",
        report.broken
    );
    assert_eq!(switchovers(&fake), Vec::<String>::new());
    assert_eq!(fake.requests().last().map(String::as_str), Some("resume"));
    assert_eq!(fake.world().status.paused_by, None);
}

#[tokio::test(start_paused = true)]
async fn a_foreign_move_or_pause_aborts_the_drill() {
    let fake = FakeLiveCluster::new();
    let waiting = "[[step]]\ndo.wait = { until = \"owner-at-other-site\", within = \"30s\" }\n";
    fake.after("begin", |fake| {
        fake.move_to(OperationKind::Switchover, "gra-2");
    });
    let done = drill(&fake, &scenario(waiting)).await;
    assert!(
        done.report.broken[0].contains("someone else is moving"),
        "{:?}",
        done.report.broken
    );
    assert_eq!(switchovers(&fake), Vec::<String>::new());

    let fake = FakeLiveCluster::new();
    fake.after("begin", |fake| {
        fake.world().status.paused_by = Some("operator bob".to_owned());
    });
    let done = drill(&fake, &scenario(waiting)).await;
    assert!(
        done.report.broken[0].contains("operator bob paused"),
        "{:?}",
        done.report.broken
    );
    assert!(
        !fake.requests().contains(&"resume".to_owned()),
        "the pause is not the drill's"
    );
}

#[tokio::test(start_paused = true)]
async fn an_unhealthy_cluster_aborts_the_drill_after_a_delay() {
    let waiting = "[[step]]\ndo.wait = { until = \"owner-at-other-site\", within = \"30s\" }\n";
    for (unwell, expected) in [
        (0, "no quorum"),
        (1, "sbg-2 is not heard"),
        (2, "sbg-meet-1 is unhealthy"),
    ] {
        let fake = FakeLiveCluster::new();
        fake.after("begin", move |fake| {
            let mut world = fake.world();
            match unwell {
                0 => world.no_quorum = true,
                1 => drop(world.status.cluster.heard.remove(&name("sbg-2"))),
                _ => drop(
                    world
                        .status
                        .cluster
                        .verdicts
                        .insert("sbg-meet-1".parse().unwrap(), Verdict::Unhealthy),
                ),
            }
        });

        // A brief problem does not abort the drill.
        let began = tokio::time::Instant::now();
        let done = drill(&fake, &scenario(waiting)).await;
        assert!(
            done.report.broken[0].contains(expected),
            "{expected}: {:?}",
            done.report.broken
        );
        assert_eq!(done.outcome, DrillOutcome::Aborted);
        assert!(
            began.elapsed() > Duration::from_secs(2),
            "{expected}: {:?}",
            began.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_externally_ended_drill_moves_back_unless_another_runs() {
    let fake = FakeLiveCluster::new();
    fake.world().move_takes = Duration::from_millis(20);
    let forever = format!("{THERE}[[step]]\nafter = \"20s\"\ndo.resume = {{}}\n")
        .replace("do.resume = {}", "do = \"resume\"");
    fake.after("switchover sbg", |fake| fake.world().status.drill = None);
    let done = drill(&fake, &scenario(&forever)).await;
    assert_eq!(
        (done.outcome, fake.owner().as_str()),
        (DrillOutcome::Aborted, "gra-1")
    );

    let fake = FakeLiveCluster::new();
    fake.world().move_takes = Duration::from_millis(20);
    fake.after("switchover sbg", |fake| {
        fake.world().status.drill = Some(twinsite_model::DrillId(8));
    });
    let done = drill(&fake, &scenario(&forever)).await;
    assert_eq!(done.outcome, DrillOutcome::Aborted);
    assert_eq!(
        switchovers(&fake),
        ["switchover sbg"],
        "the other drill decides the result"
    );
}

#[tokio::test(start_paused = true)]
async fn a_forbidden_move_is_not_started() {
    let fake = FakeLiveCluster::new();
    fake.world().refuses = Some("forbidden by target-healthy".to_owned());
    let spec = spec();
    let preview = prepare(&scenario(THERE), &spec, &spec.floating_ips[0], &fake)
        .await
        .unwrap();
    let failing: Vec<_> = preview.failing().map(|guard| guard.name.as_str()).collect();
    assert_eq!(failing, ["switchover-to-sbg"]);

    // If a rule starts to forbid the move during the drill, the step fails.
    let done = drill(&fake, &scenario(THERE)).await;
    assert_eq!(done.outcome, DrillOutcome::Failed);
    assert!(
        done.report.broken[0].contains("forbidden by target-healthy"),
        "{:?}",
        done.report.broken
    );
    assert_eq!(switchovers(&fake), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn leadership_goes_to_the_requested_target() {
    let fake = FakeLiveCluster::new();
    let steps = "[[step]]\n\
         do.lead = { to = \"other-site\" }\n\
         [[step]]\n\
         do.lead = { to = \"other-site\" }\n\
         [[step]]\n\
         do.lead = { to = \"witness\" }\n\
         [[step]]\n\
         do.lead = { to = \"witness\" }\n";

    let done = drill(&fake, &scenario(steps)).await;
    assert_eq!(
        done.outcome,
        DrillOutcome::Passed,
        "{:?}",
        done.report.broken
    );

    let led: Vec<_> = fake
        .requests()
        .into_iter()
        .filter(|request| request.starts_with("lead"))
        .collect();
    assert_eq!(led, ["lead sbg-1", "lead sbg-2", "lead wit-1"]);
}

#[tokio::test(start_paused = true)]
async fn a_preview_lists_the_steps_without_side_effects() {
    let fake = FakeLiveCluster::new();
    let spec = spec();
    let ip = &spec.floating_ips[0];
    let preview: Preview = prepare(&scenario(THERE), &spec, ip, &fake).await.unwrap();
    let steps: Vec<_> = preview
        .steps
        .iter()
        .map(|step| step.what.as_str())
        .collect();
    assert_eq!(
        steps,
        [
            "switchover to sbg",
            "wait until the other site answers",
            "return: switchover to gra"
        ]
    );
    assert_eq!(
        preview.predicted_outage,
        Duration::from_millis(80),
        "two moves"
    );
    assert_eq!((preview.rooms, preview.tunnels), (Some(3), Some(12)));
    assert_eq!(preview.failing().count(), 0, "{:?}", preview.guards);
    assert_eq!(fake.requests(), Vec::<String>::new());

    let endless =
        "[[step]]\n[step.do.repeat]\ntimes = 1000\nevery = \"1m\"\nsteps = [{ do = \"resume\" }]\n";
    let error = prepare(&scenario(endless), &spec, ip, &fake)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("2h"), "{error}");
    let elsewhere = "[[step]]\ndo.switchover = { to = \"par\" }\n";
    let error = prepare(&scenario(elsewhere), &spec, ip, &fake)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("step 1") && error.contains("par"), "{error}");

    fake.world()
        .status
        .cluster
        .verdicts
        .insert("gra-meet-1".parse().unwrap(), Verdict::Unhealthy);
    fake.world().status.cluster.heard.remove(&name("gra-2"));
    let preview = prepare(&scenario(THERE), &spec, ip, &fake).await.unwrap();
    let failing: Vec<_> = preview.failing().map(|guard| guard.name.as_str()).collect();
    assert_eq!(
        failing,
        ["nodes-heard", "way-back"],
        "no drill leaves a site to which it could not return"
    );
}

#[test]
fn only_scenarios_without_faults_are_admissible() {
    let mut admitted = Vec::new();
    for builtin in builtins() {
        let scenario = builtin.scenario().unwrap();
        let findings = admissible("x.toml", builtin.text, &scenario);
        if findings.is_empty() {
            admitted.push(builtin.name);
        }
        let breaks = builtin.text.contains("do.kill") || builtin.text.contains("do.cut");
        assert!(!breaks || !findings.is_empty(), "{}", builtin.name);
    }

    for name in ["switchover-and-back", "switchover", "leader-handover"] {
        assert!(admitted.contains(&name), "{name} is not among {admitted:?}");
    }
}

#[test]
fn inadmissible_steps_are_reported_with_their_position() {
    let text = builtin("owner-killed").unwrap().text;
    let scenario = Scenario::parse("owner-killed.toml", text).unwrap();
    let findings: Vec<_> = admissible("owner-killed.toml", text, &scenario)
        .iter()
        .map(ToString::to_string)
        .collect();
    let line = text
        .lines()
        .position(|line| line.contains("[[step]]"))
        .unwrap()
        + 1;

    let first = findings
        .iter()
        .find(|finding| finding.contains("step 1.do.kill"))
        .unwrap();
    assert!(
        first.starts_with(&format!("owner-killed.toml:{line}:")),
        "{first}"
    );
    assert!(first.contains("lab"), "{first}");

    let nested = "version = 1\n\
         name = \"x\"\n\
         description = \"x\"\n\
         [[step]]\n\
         [step.do.repeat]\n\
         times = 2\n\
         every = \"1s\"\n\
         steps = [{ do.failover = { to = \"other-site\" } }]\n";

    let scenario = Scenario::parse("x.toml", nested).unwrap();
    let finding = admissible("x.toml", nested, &scenario)
        .remove(0)
        .to_string();
    assert!(
        finding.contains("step 1.do.repeat.steps 1.do.failover"),
        "{finding}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_summary_fits_and_parses_as_a_report() {
    let fake = FakeLiveCluster::new();
    let LiveDrillResult { mut report, .. } = drill(&fake, &scenario(THERE)).await;
    assert_eq!(
        serde_json::from_str::<DrillReport>(&summary(&report))
            .unwrap()
            .scenario,
        "a-test"
    );
    let line = report.runs[0].timeline[0].clone();
    for number in 0..3_000 {
        let mut line = line.clone();
        (line.at_ms, line.what) = (number, format!("line {number} of a long drill"));
        report.runs[0].timeline.push(line);
    }
    let long = summary(&report);
    assert!(
        long.len() <= SUMMARY_BYTES_MAX && long.len() > SUMMARY_BYTES_MAX / 4,
        "{}",
        long.len()
    );
    let read: DrillReport = serde_json::from_str(&long).unwrap();
    let timeline = &read.runs[0].timeline;
    assert_eq!(timeline.last().unwrap().what, "line 2999 of a long drill");
    let note = timeline
        .iter()
        .find(|line| line.what.contains("left out"))
        .unwrap();
    let left_out: usize = note.what.split(' ').next().unwrap().parse().unwrap();
    assert_eq!(left_out + timeline.len() - 1, report.runs[0].timeline.len());

    report.broken = (0..200)
        .map(|number| format!("{number} {}", "x".repeat(2_000)))
        .collect();
    let broken = summary(&report);
    assert!(broken.len() <= SUMMARY_BYTES_MAX, "{}", broken.len());
    assert_eq!(
        serde_json::from_str::<DrillReport>(&broken)
            .unwrap()
            .broken
            .len(),
        8
    );
}
