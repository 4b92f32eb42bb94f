//! Changes and reads at any node, with their safeguards.

use super::{JsonClient, SOON, WAITING_DRILL, cluster, leader_and_followers};
use crate::cluster::api::channel;
use serde_json::{Value, json};
use tonic::metadata::MetadataValue;
use twinsite_api::v1::{self, maintenance_service_client::MaintenanceServiceClient};
use twinsite_tests::{TestCluster, http_get, retry};

const PAUSE: &str = "MaintenanceService/Pause";
const RESUME: &str = "MaintenanceService/Resume";
const DRAIN: &str = "MaintenanceService/SetDrain";
const APPLY: &str = "MaintenanceService/ApplySpec";
const SWITCHOVER: &str = "OperationService/Switchover";
const RUN_DRILL: &str = "DrillService/RunDrill";

/// The cases share one cluster, and call a follower.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_serves_every_call_with_its_safeguards() {
    let lab = cluster().await;
    let (_, followers) = leader_and_followers(&lab);
    let api = JsonClient::at(&lab, &followers[0]);
    let other = JsonClient::at(&lab, &followers[1]);
    every_node_forwards_in_the_name_of_the_caller(&lab);
    only_a_node_may_name_another_caller(&api).await;
    a_request_id_belongs_to_one_call(&api, &other);
    an_object_has_its_own_revision(&api);
    a_dry_run_changes_nothing(&api);
    a_viewer_gets_no_secret_by_any_call(&api);
    wrong_requests_get_their_reasons(&api);
    a_move_can_be_awaited(&api, &other);
    lab.settle_leader();
    a_drill_is_followed_at_any_node_and_runs_once(&api, &other);
    a_body_may_have_several_lines(&api);
    lab.stop().await;
}

fn spec(api: &JsonClient<'_>) -> Value {
    serde_json::from_str(api.state()["spec_json"].as_str().unwrap()).unwrap()
}

fn every_node_forwards_in_the_name_of_the_caller(lab: &TestCluster) {
    for node in &lab.cluster.layout().nodes {
        let api = JsonClient::at(lab, node);
        api.ok(PAUSE, json!({ "reason": node.name.as_str() }));
        let pause = &api.state()["pause"];
        assert_eq!(pause["reason"], node.name.as_str());
        assert!(
            pause["by"]
                .as_str()
                .unwrap()
                .starts_with("admin demo from 127."),
            "{pause}"
        );

        assert_eq!(
            api.ok("ClusterService/Explain", json!({}))["explanation"]["by_leader"],
            true
        );
        assert_eq!(
            api.ok("MembershipService/ListMembers", json!({}))["members"][0]["heard"],
            true
        );

        api.ok("OperationService/ListOperations", json!({}));
        JsonClient {
            identity: "viewer",
            ..JsonClient::at(lab, node)
        }
        .refused("PERMISSION_DENIED", RESUME, json!({}));
        api.ok(RESUME, json!({}));
    }
}

async fn only_a_node_may_name_another_caller(api: &JsonClient<'_>) {
    let mut request = tonic::Request::new(v1::PauseRequest::default());
    request
        .metadata_mut()
        .insert_bin("twinsite-caller-bin", MetadataValue::from_bytes(b"any"));
    let refused = MaintenanceServiceClient::new(channel(api.lab, api.node).await)
        .pause(request)
        .await
        .unwrap_err();
    assert!(refused.message().contains("may not forward"), "{refused}");
}

fn a_request_id_belongs_to_one_call(api: &JsonClient<'_>, other: &JsonClient<'_>) {
    let mutation = json!({ "request_id": "job-7" });
    let pause = json!({ "mutation": mutation, "reason": "one" });
    assert_eq!(api.ok(PAUSE, pause.clone()), other.ok(PAUSE, pause));

    for (method, request) in [
        (PAUSE, json!({ "mutation": mutation, "reason": "two" })),
        (RESUME, json!({ "mutation": mutation })),
        (SWITCHOVER, json!({ "mutation": mutation })),
        (
            RUN_DRILL,
            json!({ "mutation": mutation, "scenario": "leader-handover" }),
        ),
    ] {
        api.refused("REQUEST_ID_REUSED", method, request);
    }
    assert_eq!(api.state()["pause"]["reason"], "one");
    api.ok(RESUME, json!({}));
}

fn an_object_has_its_own_revision(api: &JsonClient<'_>) {
    let seen = api.state();
    let upstream = &seen["upstreams"][0];
    let ip = &seen["floating_ips"][0];
    let mutation = json!({
        "expected_spec_revision": seen["spec_revision"],
        "expected_floating_ip_revisions": { ip["name"].as_str().unwrap(): ip["revision"] },
        "expected_upstream_revisions": { upstream["name"].as_str().unwrap(): upstream["revision"] },
    });
    api.ok(PAUSE, json!({}));
    api.ok(RESUME, json!({}));

    let drained = api.ok(
        DRAIN,
        json!({ "mutation": mutation, "upstream": upstream["name"], "draining": true }),
    );
    let error = api.refused(
        "REVISION_MISMATCH",
        DRAIN,
        json!({ "mutation": mutation, "upstream": upstream["name"] }),
    );
    assert_eq!(
        error["metadata"]["revision"],
        drained["revision"].to_string()
    );
    api.ok(DRAIN, json!({ "upstream": upstream["name"] }));
}

fn a_viewer_gets_no_secret_by_any_call(api: &JsonClient<'_>) {
    let viewer = JsonClient {
        identity: "viewer",
        ..*api
    };
    let plain = json!({ "spec_json": spec(api).to_string() });
    let mut secret = spec(api);
    secret["route"][0]["request_headers"] = json!({ "set": { "X-Token": "SECRET" } });
    api.ok(APPLY, json!({ "spec_json": secret.to_string() }));

    let mut dry_run = plain.clone();
    dry_run["mutation"] = json!({ "dry_run": true });
    dry_run["trial_ms"] = json!(5_000);
    for (method, request) in [
        ("ClusterService/GetState", json!({})),
        ("ClusterService/Watch", json!({})),
        ("MaintenanceService/ListSpecs", json!({})),
        ("MaintenanceService/CheckSpec", plain.clone()),
        ("MaintenanceService/TrySpec", dry_run.clone()),
        (APPLY, dry_run),
    ] {
        retry(method, SOON, || {
            let for_admin = api.ok(method, request.clone()).to_string();
            for_admin.contains("SECRET").then_some(()).ok_or(for_admin)
        });
        let shown = viewer.ok(method, request).to_string();
        assert!(
            shown.contains("(masked)") && !shown.contains("SECRET"),
            "{method}: {shown}"
        );
    }

    let masked = json!({ "spec_json": spec(&viewer).to_string() });
    let error = api.refused("INVALID_ARGUMENT", APPLY, masked);
    assert!(error.to_string().contains("may not read"), "{error}");

    // The secret is now only in the history.
    api.ok(APPLY, plain);
    let history = viewer.ok("MaintenanceService/ListSpecs", json!({}));
    assert!(!history.to_string().contains("SECRET"), "{history}");
}

fn a_dry_run_changes_nothing(api: &JsonClient<'_>) {
    let viewer = JsonClient {
        identity: "viewer",
        ..*api
    };
    let before = api.state();
    let mut changed = spec(api);
    let mutation = json!({ "dry_run": true });
    changed["health"]["fall"] = json!(7);

    let applied = viewer.ok(
        APPLY,
        json!({ "mutation": mutation, "spec_json": changed.to_string() }),
    );
    assert_eq!(
        (
            &applied["changes"][0]["key"],
            &applied["changes"][0]["after"]
        ),
        (&json!("health.fall"), &json!("7"))
    );
    assert!(
        viewer.ok(SWITCHOVER, json!({ "mutation": mutation }))["plan"]["target_name"].is_string()
    );

    viewer.ok(PAUSE, json!({ "mutation": mutation }));
    viewer.ok(
        DRAIN,
        json!({
            "mutation": mutation,
            "upstream": before["upstreams"][0]["name"],
            "draining": true,
        }),
    );

    let leader = api.ok("ClusterService/GetState", json!({}))["health"]["leader"].take();
    viewer.ok(
        "MembershipService/RetireNode",
        json!({ "mutation": mutation, "node": leader }),
    );
    viewer.ok(
        "MembershipService/TransferLeadership",
        json!({ "dry_run": true, "node": api.node.id.0 }),
    );

    viewer.refused(
        "UNKNOWN_UPSTREAM",
        DRAIN,
        json!({ "mutation": mutation, "upstream": "nope" }),
    );
    viewer.refused(
        "NOT_MOVING",
        "OperationService/Abort",
        json!({ "mutation": mutation }),
    );

    let after = api.ok("ClusterService/GetState", json!({}));
    assert_eq!(
        (&after["revision"], &after["health"]["leader"]),
        (&before["revision"], &leader)
    );
}

fn wrong_requests_get_their_reasons(api: &JsonClient<'_>) {
    let error = api.refused("INVALID_ARGUMENT", PAUSE, json!({ "duration_ms": 0 }));
    assert_eq!(error["metadata"]["field"], "duration_ms");
    let room = "AAAAAAAAAAAAAAAAAAAAAA==";
    let name = api.state()["upstreams"][0]["name"].take();
    api.refused(
        "UNKNOWN_ROOM",
        "SessionService/MoveRoom",
        json!({ "room": room, "from": name, "to": name }),
    );

    api.refused(
        "UNKNOWN_UPSTREAM",
        "SessionService/MoveRoom",
        json!({ "room": room, "from": name, "to": "nope" }),
    );
    assert_eq!(
        api.ok("SessionService/ListPins", json!({}))["pins"],
        json!([])
    );

    api.refused("UNKNOWN_SCENARIO", RUN_DRILL, json!({ "scenario": "nope" }));
    let output = api.lab.ask(&["upstream", "drain", "nope", "--json"]);
    let error = &output.json()["error"];
    assert_eq!(
        (&error["reason"], &error["exit_code"]),
        (&json!("UNKNOWN_UPSTREAM"), &json!(output.code))
    );
}

fn a_move_can_be_awaited(api: &JsonClient<'_>, other: &JsonClient<'_>) {
    let begun = api.ok(SWITCHOVER, json!({}));
    let ended = other.ok(
        "OperationService/WaitOperation",
        json!({ "operation": begun["operation"] }),
    )["operation"]
        .take();

    let last = ended["steps"].as_array().unwrap().last().unwrap();
    assert_eq!(
        (&last["step"], &last["finished_ms"]),
        (&json!("STEP_VERIFY"), &ended["ended_ms"]),
        "{ended}"
    );
    assert_eq!(last["result"], "STEP_RESULT_DONE");
    assert!(
        api.ok("OperationService/GetLedger", json!({}))
            .to_string()
            .contains("STEP_VERIFY")
    );

    let first = api.ok("OperationService/ListOperations", json!({ "page_size": 1 }));
    let second = api.ok(
        "OperationService/ListOperations",
        json!({ "page_size": 1, "after": first["next"] }),
    );
    assert_eq!(
        (&second["operations"], &second["next"]),
        (&json!([ended]), &json!(0))
    );
}

fn a_drill_is_followed_at_any_node_and_runs_once(api: &JsonClient<'_>, other: &JsonClient<'_>) {
    assert!(
        api.ok("DrillService/ListScenarios", json!({}))
            .to_string()
            .contains("leader-handover")
    );

    let request =
        json!({ "mutation": { "request_id": "drill-1" }, "scenario_toml": WAITING_DRILL });

    // The caller disconnects, and the drill goes on.
    let drill = retry("the drill starts", SOON, || {
        let lines = api.stream(RUN_DRILL, request.clone(), |line| {
            line["accepted"].is_object()
        });
        lines
            .get(1)
            .map(|line| line["accepted"]["drill"].clone())
            .ok_or(format!("{lines:?}"))
    });
    assert!(other.refused("DRILL_RUNNING", RUN_DRILL, request.clone())["retry_after_ms"].is_null());

    let abort = std::sync::Once::new();
    let lines = other.stream(
        "DrillService/FollowDrill",
        json!({ "drill": drill }),
        |_| {
            abort.call_once(|| drop(api.lab.ask(&["drill", "abort", "--live"]).assert_success()));
            false
        },
    );
    assert!(lines[0]["progress"]["phase"].is_string(), "{lines:?}");
    assert_eq!(
        lines.last().unwrap()["finished"]["drill"]["id"],
        drill,
        "{lines:?}"
    );
    assert_eq!(
        other.refused("DRILL_FINISHED", RUN_DRILL, request)["metadata"]["drill"],
        drill.to_string()
    );
}

fn a_body_may_have_several_lines(api: &JsonClient<'_>) {
    let mut changed = spec(api);
    let body = "User-agent: *\nDisallow: /\n";
    let route = json!({ "name": "robots", "path": "/robots.txt", "respond": { "body": body } });
    changed["route"].as_array_mut().unwrap().insert(0, route);
    api.ok(APPLY, json!({ "spec_json": changed.to_string() }));
    retry("robots.txt", SOON, || {
        let response =
            http_get(api.lab.cluster.layout().floating, "/robots.txt").unwrap_or_default();
        response.ends_with(body).then_some(()).ok_or(response)
    });
}
