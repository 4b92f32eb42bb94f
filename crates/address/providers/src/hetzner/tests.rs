//! Tests against a mock server that follows the published API.

use super::*;
use crate::servers::destination;
use crate::strict_server::{MockResponse, RecordedRequest, StrictServer, json_response};
use serde_json::json;
use twinsite_floating_ip::boot_now;
use twinsite_model::{Incarnation, Token, WallTime};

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
    robot_for("203.0.113.60", &["192.0.2.1", "192.0.2.2"], answers).await
}

/// Starts a mock that lists two servers, and passes other requests to `answers`.
async fn robot_for(
    address: &str,
    servers: &[&str],
    mut answers: impl FnMut(&RecordedRequest) -> MockResponse + Send + 'static,
) -> (StrictServer, Arc<dyn RoutedApi>) {
    let server = StrictServer::start(move |request| {
        if request.header("authorization") != "Basic I3dzK3g6c2VjcmV0" {
            return refuses(401, "UNAUTHORIZED");
        }
        let listed = [1, 2].map(|n| {
            json!({
                "server": {
                    "server_ip": format!("192.0.2.{n}"),
                    "server_ipv6_net": format!("2001:db8:{n}::"),
                },
            })
        });
        if request.path == "/server" {
            json_response(200, &json!(listed))
        } else {
            answers(request)
        }
    })
    .await;

    let config = HetznerConfig {
        endpoint: server.endpoint(""),
        authorities: Some(server.authorities()),
        user: "#ws+x".to_owned(),
        password: server.secret("password", "secret"),
    };
    let api = HetznerRobot::new(config, &RequestBudgets::default())
        .unwrap()
        .route(destination(address, servers));
    (server, api)
}

fn routed(to: Option<&str>) -> MockResponse {
    let failover = json!({
        "ip": "203.0.113.60",
        "netmask": "255.255.255.255",
        "server_ip": "192.0.2.1",
        "server_number": 321,
        "active_server_ip": to,
    });
    json_response(200, &json!({ "failover": failover }))
}

fn refuses(status: u16, code: &str) -> MockResponse {
    json_response(
        status,
        &json!({ "error": { "status": status, "code": code, "message": "This is why" } }),
    )
}

const AT_SECOND: Routing = Routing {
    to: Some(NodeId(2)),
    busy: false,
};

#[tokio::test]
async fn the_response_to_a_move_replaces_a_read() {
    let (server, api) = robot(|request| {
        if request.method == "GET" {
            return routed(Some("192.0.2.1"));
        }
        assert_eq!(
            request.header("content-type"),
            "application/x-www-form-urlencoded"
        );
        assert_eq!(request.body, "active_server_ip=192.0.2.2");
        routed(Some("192.0.2.2"))
    })
    .await;
    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: Some(NodeId(1)),
            busy: false
        })
    );

    assert_eq!(api.route(&provider_call(2), soon()).await, Ok(()));
    assert_eq!(
        api.follow_move(ProviderCallId(3)).await,
        Ok(Some(AT_SECOND))
    );
    assert_eq!(
        server.lines(),
        ["GET /failover/203.0.113.60", "POST /failover/203.0.113.60"]
    );
    assert_eq!(api.preflight_check().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn an_open_move_is_busy_and_blocks_a_second_one() {
    let (server, api) = robot(|request| {
        if request.method == "POST" {
            MockResponse::Silence
        } else {
            routed(None)
        }
    })
    .await;
    assert_eq!(api.route(&provider_call(2), soon()).await, Ok(()));
    assert_eq!(api.follow_move(ProviderCallId(3)).await, Ok(None));
    assert!(matches!(
        api.route(&provider_call(1), soon()).await,
        Err(RoutedError::Deferred(_))
    ));
    assert_eq!(server.requests().len(), 1);
    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: None,
            busy: true
        })
    );
}

#[tokio::test]
async fn an_ipv6_subnet_moves_to_the_subnet_of_a_server() {
    let (server, api) = robot_for("2001:db8:f::", &["192.0.2.1", "192.0.2.2"], |_| {
        routed(Some("2001:db8:2::"))
    })
    .await;
    assert_eq!(api.route(&provider_call(2), soon()).await, Ok(()));
    assert_eq!(api.routing().await, Ok(AT_SECOND));
    assert_eq!(
        server.lines(),
        [
            "GET /server",
            "POST /failover/2001:db8:f::",
            "GET /failover/2001:db8:f::"
        ]
    );
    assert_eq!(
        server.requests()[1].body,
        "active_server_ip=2001%3Adb8%3A2%3A%3A"
    );
}

#[tokio::test]
async fn classifies_every_documented_error() {
    // Each with whether a move may be in progress afterwards, and whether the outcome is unknown.
    let documented = [
        (400, "INVALID_INPUT", false, false),
        (403, "RATE_LIMIT_EXCEEDED", false, false),
        (404, "NOT_FOUND", false, false),
        (404, "FAILOVER_NEW_SERVER_NOT_FOUND", false, false),
        (409, "FAILOVER_LOCKED", true, false),
        (409, "FAILOVER_ALREADY_ROUTED", false, false),
        (500, "FAILOVER_FAILED", false, false),
        (500, "FAILOVER_NOT_COMPLETE", true, true),
        (500, "INTERNAL_ERROR", true, true),
    ];

    for (status, code, is_busy_after, is_unknown) in documented {
        let (_server, api) = robot(move |request| {
            if request.method == "POST" {
                refuses(status, code)
            } else {
                routed(None)
            }
        })
        .await;

        match api.route(&provider_call(2), soon()).await {
            Ok(()) => assert_eq!(code, "FAILOVER_ALREADY_ROUTED"),
            Err(error) => {
                assert!(
                    error.retryable() == is_unknown && error.to_string().contains(code),
                    "{error}"
                );
            }
        }
        assert_eq!(api.routing().await.unwrap().busy, is_busy_after, "{code}");
    }
}

#[tokio::test]
async fn a_rejected_target_is_requested_once() {
    let (server, api) = robot(|_| refuses(404, "FAILOVER_NEW_SERVER_NOT_FOUND")).await;
    for _ in 0..3 {
        let error = api.route(&provider_call(2), soon()).await.unwrap_err();
        assert!(
            error.to_string().contains("set `provider_server`"),
            "{error}"
        );
    }

    assert_eq!(server.requests().len(), 1);
    assert!(
        matches!(
            api.route(&provider_call(1), soon()).await,
            Err(RoutedError::Refused(_))
        ),
        "another target"
    );
}

#[tokio::test]
async fn a_wrong_password_is_sent_once() {
    let (server, api) = robot(|_| routed(Some("192.0.2.2"))).await;
    server.secret("password", "wrong");
    let (read, findings) = tokio::join!(api.routing(), api.preflight_check());
    assert!(read.is_err() && findings.unwrap()[0].contains("write the password"));
    assert!(api.route(&provider_call(2), soon()).await.is_err());
    assert_eq!(server.requests().len(), 1);
    server.secret("password", "secret");
    assert_eq!(api.routing().await, Ok(AT_SECOND));
}

#[tokio::test]
async fn an_exceeded_read_limit_pauses_reads_but_no_move() {
    let (server, api) = robot(|request| {
        let limited = json!({
            "error": { "code": "RATE_LIMIT_EXCEEDED", "max_request": 100, "interval": 1_800 },
        });
        if request.method == "GET" {
            json_response(403, &limited)
        } else {
            routed(Some("192.0.2.2"))
        }
    })
    .await;
    assert!(matches!(api.routing().await, Err(RoutedError::Refused(_))));

    let paused = api.follow_move(ProviderCallId(2)).await.unwrap_err();
    assert!(
        paused.to_string().contains("no request for 180"),
        "{paused}"
    );
    assert_eq!(api.route(&provider_call(2), soon()).await, Ok(()));
    assert_eq!(
        api.follow_move(ProviderCallId(3)).await,
        Ok(Some(AT_SECOND))
    );
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn preflight_finds_servers_that_hetzner_does_not_list() {
    let (_server, api) = robot_for(
        "203.0.113.60",
        &["server-1", "192.0.2.2", "192.0.2.9"],
        |_| routed(None),
    )
    .await;
    let found = api.preflight_check().await.unwrap();
    assert!(
        found.len() == 2 && found[0].contains("`server-1`") && found[1].contains("node node-3"),
        "{found:?}"
    );
}
