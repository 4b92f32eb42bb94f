//! Tests against a mock server that follows the published API.

use super::*;
use crate::routed::servers::destination;
use crate::routed::strict_server::{MockResponse, RecordedRequest, StrictServer, json_response};
use serde_json::json;
use twinsite_model::{Incarnation, NodeId, ProviderCallId, Token, WallTime};

fn provider_call(to: u64) -> ProviderCall {
    ProviderCall {
        id: ProviderCallId(3),
        by: NodeId(1),
        incarnation: Incarnation(1),
        token: Token::new(1, 7),
        to: NodeId(to),
        timeout: Duration::from_secs(10),
        since: WallTime(0),
        recalled: false,
    }
}

fn soon() -> BootTime {
    boot_now() + Duration::from_secs(10)
}

async fn robot(
    answers: impl FnMut(&RecordedRequest) -> MockResponse + Send + 'static,
) -> (StrictServer, Arc<dyn RoutedApi>) {
    let server = StrictServer::start(answers).await;
    let config = HetznerConfig {
        endpoint: server.endpoint(""),
        authorities: Some(server.authorities()),
        user: "#ws+x".to_owned(),
        password: server.secret("password", "secret"),
    };
    let api =
        HetznerRobot::new(config).unwrap().route(destination("203.0.113.60", &["192.0.2.1", "192.0.2.2"]));
    (server, api)
}

fn routed(to: Option<&str>) -> MockResponse {
    let failover = json!({ "ip": "203.0.113.60", "netmask": "255.255.255.255", "server_ip": "192.0.2.1",
                           "server_number": 321, "active_server_ip": to });
    json_response(200, &json!({ "failover": failover }))
}

fn refuses(status: u16, code: &str) -> MockResponse {
    json_response(status, &json!({ "error": { "status": status, "code": code, "message": "This is why" } }))
}

#[tokio::test]
async fn reads_and_moves_an_address_as_documented() {
    let mut at = "192.0.2.1";
    let (server, api) = robot(move |request| {
        assert_eq!(request.header("authorization"), "Basic I3dzK3g6c2VjcmV0");
        if request.method == "POST" {
            assert_eq!(request.header("content-type"), "application/x-www-form-urlencoded");
            assert_eq!(request.body, "active_server_ip=192.0.2.2");
            at = "192.0.2.2";
        }
        routed(Some(at))
    })
    .await;
    assert_eq!(api.routing().await, Ok(Routing { to: Some(NodeId(1)), busy: false }));
    assert_eq!(api.route(&provider_call(2), soon()).await, Ok(()));
    assert_eq!(api.routing().await, Ok(Routing { to: Some(NodeId(2)), busy: false }));
    let path = "/failover/203.0.113.60";
    assert_eq!(server.lines(), [format!("GET {path}"), format!("POST {path}"), format!("GET {path}")]);
    assert_eq!(api.preflight_check().await, [""; 0]);
}

#[tokio::test]
async fn a_call_in_progress_counts_as_busy() {
    let (_server, api) =
        robot(|request| if request.method == "POST" { MockResponse::Silence } else { routed(None) }).await;
    let given_up =
        tokio::time::timeout(Duration::from_millis(500), api.route(&provider_call(2), soon())).await;
    assert!(given_up.is_err());
    assert_eq!(api.routing().await, Ok(Routing { to: None, busy: true }));
}

#[tokio::test]
async fn classifies_every_documented_error() {
    let documented = [
        (400, "INVALID_INPUT", false),
        (401, "UNAUTHORIZED", false),
        (403, "RATE_LIMIT_EXCEEDED", false),
        (404, "NOT_FOUND", false),
        (404, "FAILOVER_NEW_SERVER_NOT_FOUND", false),
        (409, "FAILOVER_LOCKED", true),
        (409, "FAILOVER_ALREADY_ROUTED", false),
        (500, "FAILOVER_FAILED", true),
        (500, "FAILOVER_NOT_COMPLETE", true),
        (500, "INTERNAL_ERROR", true),
    ];
    for (status, code, is_busy_after) in documented {
        let (_server, api) =
            robot(move |request| if request.method == "POST" { refuses(status, code) } else { routed(None) })
                .await;
        let result = api.route(&provider_call(2), soon()).await;
        match &result {
            Ok(()) => assert_eq!(code, "FAILOVER_ALREADY_ROUTED"),
            Err(RoutedError::Refused(why)) => assert!(status < 500 && why.contains(code), "{why}"),
            Err(RoutedError::Unanswered(why)) => {
                assert!(status == 500 && why.contains("This is why"), "{why}");
            }
        }
        assert_eq!(api.routing().await.unwrap().busy, is_busy_after, "{code}");
    }
}

#[tokio::test]
async fn fast_polling_is_limited_per_hour() {
    let (_server, api) = robot(|_| routed(None)).await;
    assert_eq!((api.poll_interval(false), api.poll_interval(true)), (SELDOM, OFTEN));
    for _ in 0..OFTEN_MAX {
        api.routing().await.unwrap();
    }
    assert_eq!(api.poll_interval(true), SELDOM);
}

#[tokio::test]
async fn servers_without_an_address_are_found() {
    let server = StrictServer::start(|_| routed(None)).await;
    let config = HetznerConfig {
        endpoint: server.endpoint(""),
        authorities: Some(server.authorities()),
        user: "u".to_owned(),
        password: server.secret("password", "secret"),
    };
    let api =
        HetznerRobot::new(config).unwrap().route(destination("203.0.113.60", &["server-1", "192.0.2.2"]));
    let found = api.preflight_check().await;
    assert!(found.len() == 1 && found[0].contains("node-1 is `server-1`"), "{found:?}");
}
