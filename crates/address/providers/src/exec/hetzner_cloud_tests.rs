//! Tests of `deploy/exec/hetzner-cloud`, against a mock that follows the API's published schema.

use super::*;
use crate::servers::destination;
use crate::strict_server::{MockResponse, RecordedRequest, StrictServer, json_response};
use parking_lot::Mutex;
use serde_json::json;
use twinsite_model::NodeId;
use twinsite_test_support::require;

const PROGRAM: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../deploy/exec/hetzner-cloud"
);
const SOON: Duration = Duration::from_mins(1);

/// The assigned server, and whether an action is running.
type Assignment = Arc<Mutex<(Option<u64>, bool)>>;

fn respond(assignment: &Assignment, request: &RecordedRequest) -> MockResponse {
    let error = |status, code| {
        json_response(
            status,
            &json!({ "error": { "code": code, "message": "no" } }),
        )
    };
    let page = |kind: &str, item, next: Option<u32>| {
        json_response(
            200,
            &json!({ kind: [item], "meta": { "pagination": { "next_page": next } } }),
        )
    };

    let (server, is_running) = &mut *assignment.lock();
    let token = request.header("authorization");
    let host = |id: u64, name: &str, ipv6: Option<serde_json::Value>| {
        json!({
            "id": id,
            "name": name,
            "public_net": { "ipv4": { "ip": "192.0.2.1" }, "ipv6": ipv6 },
        })
    };

    let subnet = || Some(json!({ "ip": "2001:db8:1::/64" }));
    match request.line().as_str() {
        _ if !["Bearer secret", "Bearer reader"].contains(&token) => error(401, "unauthorized"),
        _ if token == "Bearer reader" && request.method != "GET" => error(403, "token_readonly"),
        "PUT /floating_ips/7" | "POST /floating_ips/7/actions/assign" if *is_running => {
            error(423, "locked")
        }
        "PUT /floating_ips/7" if request.body == "{}" => {
            json_response(200, &json!({ "floating_ip": { "id": 7 } }))
        }
        "GET /floating_ips?per_page=50&page=1" => page(
            "floating_ips",
            json!({ "id": 6, "ip": "203.0.113.60", "server": null }),
            Some(2),
        ),
        "GET /floating_ips?per_page=50&page=2" => page(
            "floating_ips",
            json!({ "id": 7, "ip": "2001:db8::/64", "server": server, "blocked": false }),
            None,
        ),
        "GET /servers?per_page=50&page=1" => page("servers", host(1, "left", subnet()), Some(2)),
        "GET /servers?per_page=50&page=2" => page("servers", host(2, "right", subnet()), Some(3)),
        "GET /servers?per_page=50&page=3" => page("servers", host(3, "ipv4-only", None), None),
        "GET /servers/2" => json_response(200, &json!({ "server": { "id": 2, "name": "right" } })),
        "GET /floating_ips/7/actions?status=running" => json_response(
            200,
            &json!({
                "actions": Vec::from_iter(is_running.then(|| json!({ "status": "running" }))),
            }),
        ),
        "POST /floating_ips/7/actions/assign" => {
            *server = serde_json::from_str::<serde_json::Value>(&request.body).unwrap()["server"]
                .as_u64();
            *is_running = true;
            json_response(201, &json!({ "action": { "status": "running" } }))
        }
        _ => error(404, "not_found"),
    }
}

#[tokio::test]
#[ignore = "needs python3"]
async fn the_program_for_hetzner_cloud_reads_moves_and_checks() {
    let Some(_python) = require("python3") else {
        return;
    };
    let assignment = Assignment::default();
    let shared = Arc::clone(&assignment);
    let server = StrictServer::start(move |request| respond(&shared, request)).await;
    let token = server.secret("token", "secret\n");
    let arguments = vec![
        format!("SSL_CERT_FILE={}", server.authorities().display()),
        "no_proxy=*".to_owned(),
        PROGRAM.to_owned(),
        token.path().display().to_string(),
        format!("--endpoint={}", server.endpoint("")),
    ];
    let client = ExecClient::new(ExecConfig {
        program: "/usr/bin/env".into(),
        arguments,
        timeout: SOON,
    });
    let api = client.route(destination("2001:db8::1", &["left", "right", "gone"]));
    let route = async |to| {
        api.route(&tests::provider_call(to), boot_now() + SOON)
            .await
    };
    let is_refused =
        |result, text: &str| matches!(result, Err(RoutedError::Refused(why)) if why.contains(text));

    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: None,
            busy: false
        })
    );
    assert_eq!(route(2).await, Ok(()));
    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: Some(NodeId(2)),
            busy: true
        })
    );
    assert!(is_refused(route(1).await, "423, locked"));
    assert_eq!(
        api.preflight_check().await.unwrap().len(),
        1,
        "the lock of a move is no finding"
    );
    assignment.lock().1 = false;
    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: Some(NodeId(2)),
            busy: false
        })
    );
    assert!(is_refused(route(3).await, "no server `gone`"));
    let findings = api.preflight_check().await.unwrap();
    assert!(
        findings.len() == 1 && findings[0].contains("node node-3"),
        "{findings:?}"
    );

    let check = async |servers| {
        client
            .route(destination("2001:db8::1", servers))
            .preflight_check()
            .await
            .unwrap()
    };
    let findings = check(&["left", "ipv4-only"]).await;
    assert!(
        findings.len() == 1 && findings[0].contains("`ipv4-only` has no Primary IPv6"),
        "{findings:?}"
    );
    server.secret("token", "reader");
    let findings = check(&["left", "right"]).await;
    assert!(
        findings.len() == 1 && findings[0].contains("403, token_readonly"),
        "{findings:?}"
    );

    server.secret("token", "wrong");
    assert!(is_refused(route(1).await, "create an API token"));
    assert!(
        api.routing()
            .await
            .unwrap_err()
            .to_string()
            .contains("401, unauthorized")
    );
}
