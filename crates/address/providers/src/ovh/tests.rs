//! Tests against a mock server that follows the published API.

use super::signature::sign;
use super::*;
use crate::servers::destination;
use crate::strict_server::{MockResponse, RecordedRequest, StrictServer, json_response};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU32, Ordering};
use twinsite_floating_ip::boot_now;
use twinsite_model::{Incarnation, Token, WallTime};

const NOW: u64 = 1_457_018_875;
const IP: &str = "/1.0/ip/198.51.100.7%2F32";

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

/// State and behaviour of the mock API.
#[derive(Default)]
struct MockApi {
    routed_to: Mutex<Option<&'static str>>,
    tasks: Mutex<Vec<(u64, &'static str)>>,
    /// Responses that override the usual ones, the next one last.
    instead: Mutex<Vec<MockResponse>>,
    /// The minutes by which the server's clock has jumped ahead.
    minutes_ahead: AtomicU32,
}

impl MockApi {
    fn answer(&self, request: &RecordedRequest) -> MockResponse {
        let time = NOW + 60 * u64::from(self.minutes_ahead.load(Ordering::Relaxed));
        if request.path == "/1.0/auth/time" {
            return json_response(200, &json!(time));
        }

        if let Some(wrong) = signature_error(request, time) {
            return wrong;
        }
        if let Some(response) = self.instead.lock().pop() {
            return response;
        }

        let tasks = self.tasks.lock();
        let task = |(id, status): &(u64, &str)| {
            json!({
                "taskId": id,
                "function": MOVE_FUNCTION,
                "status": status,
                "startDate": "2016-03-03T16:27:55+01:00",
                "lastUpdate": null,
                "doneDate": null,
                "comment": null,
                "destination": null,
            })
        };

        let rest = request.path.strip_prefix(IP).unwrap_or("?");
        match (&*request.method, rest) {
            ("GET", "") => json_response(
                200,
                &json!({
                    "ip": "198.51.100.7/32",
                    "type": "failover",
                    "canBeTerminated": true,
                    "country": "fr",
                    "routedTo": self.routed_to.lock().map(|to| json!({ "serviceName": to })),
                }),
            ),
            ("GET", "/task?function=genericMoveFloatingIp") => {
                json_response(200, &tasks.iter().map(|(id, _)| *id).collect::<Value>())
            }
            ("GET", "/move") => json_response(
                200,
                &json!({
                    "dedicatedServer": [{ "service": "ns1.example.eu", "nexthop": [] }],
                    "vps": null,
                    "cloudProject": [],
                }),
            ),
            ("POST", "/move") => {
                assert_eq!(request.header("content-type"), "application/json");
                assert_eq!(request.body, r#"{"to":"ns2.example.eu"}"#);
                json_response(200, &task(&(123_456, "todo")))
            }
            ("GET", rest) => {
                let found = tasks.iter().find(|(id, _)| rest == format!("/task/{id}"));
                found.map_or_else(
                    || json_response(404, &json!({ "message": "not found" })),
                    |found| json_response(200, &task(found)),
                )
            }
            _ => json_response(405, &json!({})),
        }
    }
}

/// Returns the API's error response if the call is not signed correctly.
fn signature_error(request: &RecordedRequest, time: u64) -> Option<MockResponse> {
    let refuses = |status, code: &str| {
        Some(json_response(
            status,
            &json!({ "errorCode": code, "message": "no" }),
        ))
    };
    if request.header("x-ovh-application") != "AK" {
        return refuses(403, "INVALID_KEY");
    }

    let timestamp: u64 = request.header("x-ovh-timestamp").parse().unwrap();
    if timestamp.abs_diff(time) > 30 {
        return refuses(400, "QUERY_TIME_OUT");
    }

    let url = format!("https://{}{}", request.header("host"), request.path);
    let signature = sign("AS", "CK", &request.method, &url, &request.body, timestamp);
    if request.header("x-ovh-signature") == signature {
        None
    } else {
        refuses(400, "INVALID_SIGNATURE")
    }
}

struct Fixture {
    contract: Arc<MockApi>,
    server: StrictServer,
    api: Arc<dyn RoutedApi>,
}

async fn fixture() -> Fixture {
    let contract = Arc::<MockApi>::default();
    let answers = Arc::clone(&contract);
    let server = StrictServer::start(move |request| answers.answer(request)).await;
    let login = OvhLogin::Application {
        key: "AK".to_owned(),
        secret: server.secret("secret", "AS\n"),
        consumer: server.secret("consumer", "CK\n"),
    };
    let api = route(&server, login);
    Fixture {
        contract,
        server,
        api,
    }
}

fn route(server: &StrictServer, login: OvhLogin) -> Arc<dyn RoutedApi> {
    let config = OvhClientConfig {
        endpoint: server.endpoint("/1.0"),
        authorities: Some(server.authorities()),
        login,
    };
    OvhClient::new(config, &RequestBudgets::default())
        .unwrap()
        .route(destination(
            "198.51.100.7",
            &["ns1.example.eu", "ns2.example.eu"],
        ))
}

#[tokio::test]
async fn reports_the_routing_and_is_busy_during_a_task() {
    let set = fixture().await;
    let seen = |to: Option<u64>, busy| {
        Ok(Routing {
            to: to.map(NodeId),
            busy,
        })
    };
    assert_eq!(set.api.routing().await, seen(None, false), "parked");

    *set.contract.routed_to.lock() = Some("ns3.example.eu");
    assert_eq!(
        set.api.routing().await,
        seen(None, false),
        "at a server that is no node's"
    );

    *set.contract.routed_to.lock() = Some("ns1.example.eu");
    for status in ["init", "todo", "doing", "something new"] {
        *set.contract.tasks.lock() = vec![(1, "done"), (2, status)];
        assert_eq!(set.api.routing().await, seen(Some(1), true), "{status}");
    }
    assert_eq!(
        set.server
            .lines()
            .iter()
            .filter(|line| line.ends_with("/auth/time"))
            .count(),
        1
    );
}

#[tokio::test]
async fn a_spare_leaves_the_requests_that_a_real_move_needs() {
    let server = fixture().await.server;
    let config = OvhClientConfig {
        endpoint: server.endpoint("/1.0"),
        authorities: Some(server.authorities()),
        login: OvhLogin::Application {
            key: "AK".to_owned(),
            secret: server.secret("secret", "AS"),
            consumer: server.secret("consumer", "CK"),
        },
    };
    let client = OvhClient::new(config, &RequestBudgets::default()).unwrap();
    let [spare, real] = [true, false].map(|is_spare| {
        client.route(RouteTargets {
            is_spare,
            ..destination("198.51.100.7", &["ns1.example.eu", "ns2.example.eu"])
        })
    });

    while spare.follow_move(ProviderCallId(0)).await.is_ok() {}
    let called = spare.route(&provider_call(2), soon()).await;
    assert!(
        matches!(called, Err(RoutedError::Deferred(_))),
        "{called:?}"
    );
    let spent = server.lines().len();
    assert!(spent <= 16, "a quarter of the limit, and the time: {spent}");

    assert!(real.routing().await.is_ok());
    assert_eq!(real.route(&provider_call(2), soon()).await, Ok(()));
}

#[tokio::test]
async fn an_ended_task_is_read_once() {
    let set = fixture().await;
    let seen = |to: Option<u64>, busy| {
        Ok(Routing {
            to: to.map(NodeId),
            busy,
        })
    };
    *set.contract.routed_to.lock() = Some("ns1.example.eu");
    for (task, status) in (3..).zip(["done", "cancelled", "customerError", "ovhError"]) {
        *set.contract.tasks.lock() = vec![(1, "done"), (task, status)];
        assert_eq!(set.api.routing().await, seen(Some(1), false), "{status}");

        let names_status = set.api.task_failure().map(|why| why.contains(status));
        assert_eq!(names_status, (status != "done").then_some(true), "{status}");
    }

    let before = set.server.lines().len();
    set.api.routing().await.unwrap();
    let requests = set.server.lines().split_off(before);
    assert_eq!(
        requests,
        [
            format!("GET {IP}/task?function={MOVE_FUNCTION}"),
            format!("GET {IP}")
        ],
        "ended tasks are known"
    );
}

#[tokio::test]
async fn a_call_counts_as_busy_until_its_task_was_seen_to_end() {
    let set = fixture().await;
    *set.contract.routed_to.lock() = Some("ns1.example.eu");
    assert_eq!(set.api.route(&provider_call(2), soon()).await, Ok(()));
    assert!(
        set.api.routing().await.unwrap().busy,
        "its task is not shown yet"
    );

    *set.contract.tasks.lock() = vec![(123_456, "doing")];
    assert!(set.api.routing().await.unwrap().busy);
    *set.contract.tasks.lock() = vec![(123_456, "ovhError")];
    assert_eq!(
        set.api.routing().await,
        Ok(Routing {
            to: Some(NodeId(1)),
            busy: false
        }),
        "the call had no effect"
    );

    let unknown = set.api.route(&provider_call(9), soon()).await;
    assert!(
        matches!(&unknown, Err(RoutedError::Refused(why)) if why.contains("node 9")),
        "{unknown:?}"
    );
}

#[tokio::test]
async fn only_a_rejection_proves_no_change() {
    let set = fixture().await;
    set.api.routing().await.unwrap();
    let documented = [
        (400, "INVALID_PARAMETER"),
        (401, ""),
        (403, "NOT_GRANTED_CALL"),
        (403, "NOT_CREDENTIAL"),
        (403, "INVALID_KEY"),
        (403, "INVALID_CREDENTIAL"),
        (403, "FORBIDDEN"),
        (404, ""),
        (409, ""),
        (460, "EXPIRED"),
    ];

    for (status, code) in documented {
        let error_body = json!({
            "class": "Client::X",
            "errorCode": code,
            "httpCode": status,
            "message": "This is why",
        });
        set.contract
            .instead
            .lock()
            .push(json_response(status, &error_body));
        let Err(RoutedError::Refused(why)) = set.api.route(&provider_call(2), soon()).await else {
            panic!("{status}")
        };
        let has_details =
            why.contains(&status.to_string()) && why.contains(code) && why.contains("This is why");
        assert!(has_details && why.contains("EU.ext-3.test"), "{why}");
    }

    let maybe = [
        json_response(500, &json!({})),
        json_response(503, &json!({})),
        json_response(200, &json!({ "x": 1 })),
        MockResponse::Nothing,
    ];
    for response in maybe {
        set.contract.instead.lock().push(response);
        assert!(matches!(
            set.api.route(&provider_call(2), soon()).await,
            Err(RoutedError::Unanswered(_))
        ));
        assert!(set.contract.instead.lock().is_empty());
    }

    let calls = set
        .server
        .lines()
        .iter()
        .filter(|line| line.starts_with("POST"))
        .count();
    assert_eq!(
        calls,
        documented.len() + 4,
        "a mutating call is never repeated"
    );
}

#[tokio::test]
async fn no_call_is_made_after_the_deadline() {
    let set = fixture().await;
    set.api.routing().await.unwrap();
    assert!(matches!(
        set.api.route(&provider_call(2), boot_now()).await,
        Err(RoutedError::Refused(_))
    ));
    assert!(
        set.server
            .lines()
            .iter()
            .all(|line| line.starts_with("GET"))
    );
    assert!(
        !set.api.routing().await.unwrap().busy,
        "the call has no effect"
    );
}

#[tokio::test]
async fn reads_are_retried_only_after_transient_errors() {
    let set = fixture().await;
    set.contract
        .instead
        .lock()
        .extend([MockResponse::Nothing, json_response(502, &json!({}))]);
    assert!(set.api.routing().await.is_ok());
    assert!(set.contract.instead.lock().is_empty());

    let before = set.server.requests().len();
    set.contract.instead.lock().push(json_response(
        403,
        &json!({ "errorCode": "INVALID_CREDENTIAL" }),
    ));
    let refused = set.api.routing().await.unwrap_err().to_string();
    assert!(refused.contains("unlimited validity"), "{refused}");
    assert_eq!(set.server.requests().len(), before + 1);
}

#[tokio::test]
async fn retry_after_pauses_every_kind_of_request() {
    let set = fixture().await;
    let pause = vec![("retry-after", "60".to_owned())];
    set.contract
        .instead
        .lock()
        .push(MockResponse::Answer(429, String::new(), pause));
    assert!(matches!(
        set.api.routing().await,
        Err(RoutedError::Refused(_))
    ));

    let before = set.server.requests().len();
    assert!(
        set.api
            .routing()
            .await
            .unwrap_err()
            .to_string()
            .contains("no request for 6")
    );
    assert!(matches!(
        set.api.route(&provider_call(2), soon()).await,
        Err(RoutedError::Deferred(_))
    ));
    assert_eq!(set.api.preflight_check().await, None);
    assert_eq!(set.server.requests().len(), before);
}

#[tokio::test]
async fn a_task_that_hangs_for_ten_minutes_is_over() {
    let set = fixture().await;
    *set.contract.tasks.lock() = vec![(2, "doing")];
    for (minutes, is_busy) in [(0, true), (6, true), (12, false)] {
        set.contract.minutes_ahead.store(minutes, Ordering::Relaxed);
        assert_eq!(set.api.routing().await.unwrap().busy, is_busy, "{minutes}");
    }
}

#[tokio::test]
async fn following_a_move_reads_only_its_task() {
    let set = fixture().await;
    let call = provider_call(2);
    set.api.route(&call, soon()).await.unwrap();
    let before = set.server.lines().len();
    assert_eq!(
        set.api.follow_move(call.id).await,
        Ok(None),
        "its task is not shown yet"
    );

    *set.contract.tasks.lock() = vec![(123_456, "doing")];
    assert_eq!(set.api.follow_move(call.id).await, Ok(None));
    *set.contract.tasks.lock() = vec![(123_456, "done")];
    *set.contract.routed_to.lock() = Some("ns2.example.eu");
    assert_eq!(
        set.api.follow_move(call.id).await,
        Ok(Some(Routing {
            to: Some(NodeId(2)),
            busy: false
        }))
    );

    let task = format!("GET {IP}/task/123456");
    assert_eq!(
        set.server.lines()[before..],
        [task.clone(), task.clone(), task, format!("GET {IP}")]
    );
}

#[tokio::test]
async fn routine_reads_leave_a_reserve_for_a_move() {
    let set = fixture().await;
    while set.api.routing().await.is_ok() {}
    assert!(set.server.requests().len() < 30);
    assert_eq!(set.api.route(&provider_call(2), soon()).await, Ok(()));
    assert_eq!(set.api.follow_move(provider_call(2).id).await, Ok(None));
}

#[tokio::test]
async fn a_rejected_timestamp_refetches_the_server_time() {
    let set = fixture().await;
    set.api.routing().await.unwrap();
    set.contract.minutes_ahead.store(60, Ordering::Relaxed);
    assert!(set.api.routing().await.is_ok());

    let times = set
        .server
        .lines()
        .iter()
        .filter(|line| line.ends_with("/auth/time"))
        .count();
    assert_eq!(times, 2);

    set.contract.minutes_ahead.store(0, Ordering::Relaxed);
    let refused = set.api.route(&provider_call(2), soon()).await;
    assert!(
        matches!(&refused, Err(RoutedError::Refused(why)) if why.contains("QUERY_TIME_OUT")),
        "{refused:?}"
    );
    assert_eq!(
        set.api.route(&provider_call(2), soon()).await,
        Ok(()),
        "the next call"
    );
}

#[tokio::test]
async fn preflight_finds_obstacles_to_a_move() {
    let set = fixture().await;
    *set.contract.routed_to.lock() = Some("ns1.example.eu");
    let found = set.api.preflight_check().await.unwrap();
    assert!(
        found.len() == 1 && found[0].contains("move to ns2.example.eu (node-2)"),
        "{found:?}"
    );

    set.contract.instead.lock().push(json_response(
        403,
        &json!({ "errorCode": "NOT_GRANTED_CALL" }),
    ));

    let found = set.api.preflight_check().await.unwrap();
    assert!(
        found.len() == 1 && found[0].contains("may GET /ip/*"),
        "{found:?}"
    );
}

#[tokio::test]
async fn a_token_is_cached_until_shortly_before_expiry() {
    let given = Arc::new(Mutex::new(0_u64));
    let process = Arc::new(Mutex::new(3_600));
    let count = Arc::clone(&given);
    let lasts = Arc::clone(&process);
    let server = StrictServer::start(move |request| {
        let mut given = count.lock();
        if request.path == "/auth/oauth2/token" {
            *given += 1;
            assert_eq!(
                request.header("content-type"),
                "application/x-www-form-urlencoded"
            );
            let form = "grant_type=client_credentials&client_id=EU.1&client_secret=s%2Bt&scope=all";
            assert_eq!(request.body, form);
            let token = format!("token-{given}");
            let lasts = *lasts.lock();
            return json_response(
                200,
                &json!({
                    "access_token": token,
                    "token_type": "Bearer",
                    "expires_in": lasts,
                    "scope": "all",
                }),
            );
        }

        if request.header("authorization") != format!("Bearer token-{given}") || *given == 2 {
            return json_response(401, &json!({ "message": "the token has ended" }));
        }
        if request.path.ends_with(MOVE_FUNCTION) {
            json_response(200, &json!([]))
        } else {
            json_response(
                200,
                &json!({
                    "routedTo": null,
                }),
            )
        }
    })
    .await;

    let login = OvhLogin::ServiceAccount {
        id: "EU.1".to_owned(),
        secret: server.secret("secret", "s+t"),
        tokens: server.endpoint("/auth/oauth2/token"),
    };
    let api = route(&server, login);
    for _ in 0..2 {
        api.routing().await.unwrap();
    }
    assert_eq!(*given.lock(), 1);

    // The second token is rejected, so a third is requested, once.
    *given.lock() = 2;
    *process.lock() = 30;
    api.routing().await.unwrap();
    assert_eq!(*given.lock(), 4, "one that is as good as over is used once");
}
