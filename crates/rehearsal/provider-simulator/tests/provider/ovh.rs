//! The API of OVH: its contract, and everything that it refuses.

use crate::client::{ADDRESS, Answer, Client, GRA, KEYS, SBG, SOON, fault, sign, simulator};
use http::Method;
use serde_json::json;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, sleep};
use twinsite_provider_simulator::control::SimulatorRequest;
use twinsite_provider_simulator::{SimulatedProvider, Status, TaskId};

#[track_caller]
fn refused(answer: &Answer, status: u16, class: &str, code: Option<&str>) {
    let body = answer.json();
    assert_eq!(
        (answer.status.as_u16(), body["class"].as_str()),
        (status, Some(class)),
        "{body}"
    );
    assert_eq!(body["errorCode"].as_str(), code, "{body}");
    assert!(
        body["httpCode"]
            .as_str()
            .unwrap()
            .starts_with(&status.to_string()),
        "{body}"
    );
    assert!(
        body["message"]
            .as_str()
            .is_some_and(|message| !message.is_empty()),
        "{body}"
    );
    assert!(answer.headers.contains_key("x-ovh-queryid"), "{body}");
}

#[tokio::test]
async fn a_move_follows_the_api_contract() {
    let simulator = simulator(SimulatedProvider::Ovh, &[]).await;
    let client = Client::new(&simulator);
    let before = client.get("/ip/198.51.100.7%2F32").await;
    assert!(before.headers.contains_key("x-ovh-queryid"));
    let body = before.json();
    assert_eq!(
        (&body["ip"], &body["type"]),
        (&json!("198.51.100.7/32"), &json!("failover"))
    );
    assert_eq!(
        (&body["routedTo"]["serviceName"], &body["campus"]),
        (&json!(GRA), &json!("GRA"))
    );

    let destinations = client.get("/ip/198.51.100.7%2F32/move").await.json();
    let legal = json!([{ "service": GRA, "nexthop": [] }, { "service": SBG, "nexthop": [] }]);
    assert_eq!(
        (&destinations["dedicatedServer"], &destinations["vps"]),
        (&legal, &json!([]))
    );

    let taken = client
        .post(
            "/ip/198.51.100.7%2F32/move",
            &format!(r#"{{"to":"{SBG}"}}"#),
        )
        .await;
    let task = taken.json();
    assert_eq!(
        (taken.status.as_u16(), &task["status"]),
        (200, &json!("todo")),
        "{task}"
    );
    assert_eq!(task["function"], "genericMoveFloatingIp");
    assert_eq!(
        (&task["lastUpdate"], &task["doneDate"], &task["comment"]),
        (&json!(null), &json!(null), &json!(null))
    );
    assert_eq!(task["destination"]["serviceName"], SBG);
    assert!(
        task["startDate"].as_str().unwrap().ends_with("+00:00"),
        "{task}"
    );
    let id = task["taskId"].as_u64().unwrap();
    let listed = |query: &str| format!("/ip/198.51.100.7%2F32/task?{query}");
    assert_eq!(
        client
            .get(&listed("function=genericMoveFloatingIp"))
            .await
            .json(),
        json!([id])
    );
    assert_eq!(
        client.get(&listed("function=changeRipeOrg")).await.json(),
        json!([])
    );

    client.until(id, "done").await;
    assert_eq!(client.routed_to().await, SBG);
    let done = client
        .get(&format!("/ip/198.51.100.7%2F32/task/{id}"))
        .await
        .json();
    assert!(done["doneDate"].is_string(), "{done}");
    assert_eq!(client.get(&listed("status=todo")).await.json(), json!([]));
    assert_eq!(client.get(&listed("status=done")).await.json(), json!([id]));
}

#[tokio::test]
async fn an_address_is_parked() {
    let simulator = simulator(
        SimulatedProvider::Ovh,
        &[(
            "consumer_key = \"5mBuy6SUQcRw2ZUxg0cG68BoDKpED4KY\"",
            "consumer_key = \"5mBuy6SUQcRw2ZUxg0cG68BoDKpED4KY\"\n\
             rules = [\"GET /*\", \"POST /*\"]",
        )],
    )
    .await;

    let client = Client::new(&simulator);
    let task = client.post("/ip/198.51.100.7/park", "").await.json();
    client.until(task["taskId"].as_u64().unwrap(), "done").await;
    assert_eq!(
        client.get("/ip/198.51.100.7").await.json()["routedTo"],
        json!(null)
    );
}

/// The published examples, byte for byte, at the time at which they were signed.
#[tokio::test]
async fn published_signatures_are_accepted() {
    let simulator = simulator(SimulatedProvider::Ovh, &[]).await;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    simulator
        .fault(fault(&format!("clock behind={}s", now - 1_457_018_875)))
        .unwrap();

    let client = Client::calling(&simulator, "eu.api.ovh.com");
    let send = |method, target, signature, body| {
        let headers = [
            ("x-ovh-application", KEYS[0]),
            ("x-ovh-consumer", KEYS[2]),
            ("x-ovh-timestamp", "1457018875"),
            ("x-ovh-signature", signature),
            ("content-type", "application/json"),
        ];
        let client = &client;
        async move { client.send(method, target, &headers, body).await.unwrap() }
    };
    let url = "/1.0/ip/198.51.100.7%2F32/move";
    let signature = "$1$283fa302c5b856ae3bf991af9b8cf734acc53a02";

    // The example's server does not exist here. Only a correctly signed request gets that 404.
    let known = send(
        Method::POST,
        url,
        signature,
        r#"{"to":"ns3000001.ip-203-0-113.eu"}"#,
    )
    .await;
    refused(&known, 404, "Client::NotFound", None);

    let other = send(
        Method::POST,
        url,
        signature,
        r#"{"to":"ns3000002.ip-203-0-113.eu"}"#,
    )
    .await;
    refused(&other, 400, "Client::BadRequest", Some("INVALID_SIGNATURE"));
}

#[tokio::test]
async fn unauthorised_calls_get_specific_errors() {
    let simulator = simulator(SimulatedProvider::Ovh, &[]).await;
    let client = Client::new(&simulator);
    let path = "/ip/198.51.100.7";
    let get = |keys| client.signed_by(keys, Method::GET, path, "");
    let [application, secret, consumer] = KEYS;

    let anonymous = client
        .send(Method::GET, "/1.0/ip/198.51.100.7", &[], "")
        .await
        .unwrap();
    refused(&anonymous, 401, "Client::Unauthorized", None);
    let forbidden = "Client::Forbidden";
    refused(
        &get(["unknown", secret, consumer]).await.unwrap(),
        403,
        forbidden,
        Some("INVALID_KEY"),
    );
    refused(
        &get([application, secret, "unknown"]).await.unwrap(),
        403,
        forbidden,
        Some("NOT_CREDENTIAL"),
    );
    let wrong = get([application, "wrong", consumer]).await.unwrap();
    refused(&wrong, 400, "Client::BadRequest", Some("INVALID_SIGNATURE"));
    refused(
        &get(["short", "secret", "lived"]).await.unwrap(),
        403,
        forbidden,
        Some("INVALID_CREDENTIAL"),
    );
    refused(
        &get(["elsewhere", "secret", "from elsewhere"])
            .await
            .unwrap(),
        403,
        forbidden,
        Some("FORBIDDEN"),
    );
    let reader = ["readonly", "secret", "reads"];
    assert_eq!(get(reader).await.unwrap().status, 200);
    let body = format!(r#"{{"to":"{SBG}"}}"#);
    let moved = client
        .signed_by(reader, Method::POST, "/ip/198.51.100.7/move", &body)
        .await
        .unwrap();
    refused(&moved, 403, forbidden, Some("NOT_GRANTED_CALL"));

    simulator.fault(fault("clock ahead=2m")).unwrap();
    let late = get(KEYS).await.unwrap();
    refused(&late, 400, "Client::BadRequest", Some("QUERY_TIME_OUT"));
    let time = client
        .send(Method::GET, "/1.0/auth/time", &[], "")
        .await
        .unwrap();
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    assert!(
        time.json().as_u64().unwrap().abs_diff(now + 120) <= 2,
        "{} {now}",
        time.text
    );
    simulator.heal(None).unwrap();

    simulator
        .fault(fault("expired-key key=TDPKJdwZwAQPwKX2"))
        .unwrap();
    refused(
        &get(KEYS).await.unwrap(),
        403,
        forbidden,
        Some("INVALID_CREDENTIAL"),
    );
    assert_eq!(
        get(reader).await.unwrap().status,
        200,
        "another key is as good as before"
    );
    simulator.heal(None).unwrap();
    simulator
        .fault(fault("revoked-permission action=ip:apiovh:get"))
        .unwrap();
    refused(
        &get(KEYS).await.unwrap(),
        403,
        forbidden,
        Some("NOT_GRANTED_CALL"),
    );
}

#[tokio::test]
async fn the_signature_covers_the_whole_request() {
    let simulator = simulator(SimulatedProvider::Ovh, &[]).await;
    let client = Client::new(&simulator);
    let time = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
        .to_string();

    let host = simulator.address();
    let send = |signed_url: String, signed_body: &str| {
        let text = format!(
            "{}+{}+POST+{signed_url}+{signed_body}+{time}",
            KEYS[1], KEYS[2]
        );

        let client = &client;
        let time = &time;
        let signature = sign(&text);
        async move {
            let headers = [
                ("x-ovh-application", KEYS[0]),
                ("x-ovh-consumer", KEYS[2]),
                ("x-ovh-timestamp", time.as_str()),
                ("x-ovh-signature", signature.as_str()),
                ("content-type", "application/json"),
            ];

            client
                .send(
                    Method::POST,
                    "/v1/ip/198.51.100.7%2F32/move",
                    &headers,
                    r#"{"to":"x"}"#,
                )
                .await
                .unwrap()
        }
    };

    let right = format!("https://{host}/v1/ip/198.51.100.7%2F32/move");
    refused(
        &send(right.clone(), r#"{"to":"x"}"#).await,
        404,
        "Client::NotFound",
        None,
    );

    let invalid = Some("INVALID_SIGNATURE");
    refused(
        &send(right, r#"{"to": "x"}"#).await,
        400,
        "Client::BadRequest",
        invalid,
    );

    let other_base = format!("https://{host}/1.0/ip/198.51.100.7%2F32/move");
    refused(
        &send(other_base, r#"{"to":"x"}"#).await,
        400,
        "Client::BadRequest",
        invalid,
    );

    let decoded = format!("https://{host}/v1/ip/198.51.100.7/32/move");
    refused(
        &send(decoded, r#"{"to":"x"}"#).await,
        400,
        "Client::BadRequest",
        invalid,
    );
}

#[tokio::test]
async fn invalid_requests_are_rejected() {
    let all = "consumer_key = \"5mBuy6SUQcRw2ZUxg0cG68BoDKpED4KY\"";
    let may_all = format!("{all}\nrules = [\"GET /*\", \"POST /*\", \"PUT /*\"]");
    let simulator = simulator(SimulatedProvider::Ovh, &[(all, &may_all)]).await;
    let client = Client::new(&simulator);
    let bad = "Client::BadRequest";
    let missing = "Client::NotFound";
    let to = |server: &str| format!(r#"{{"to":"{server}"}}"#);

    for (path, status, class) in [
        ("/ip/198.51.100.99", 404, missing),
        ("/ip/198.51.100.8", 404, missing), // a block needs its prefix length
        ("/ip/198.51.100.7/32", 404, missing), // and the slash must be written %2F
        ("/ip/here", 400, bad),
        ("/ip/198.51.100.7?routed=true", 400, bad),
        ("/ip/198.51.100.7/task?status=slow", 400, bad),
        ("/ip/198.51.100.7/task?function=fly", 400, bad),
        ("/ip/198.51.100.7/task?colour=red", 400, bad),
        ("/ip/198.51.100.7/task/one", 400, bad),
        ("/ip/198.51.100.7/task/1", 404, missing),
        ("/me", 404, missing),
        (
            "/dedicated/server/ns9/ipCanBeMovedTo?ip=198.51.100.7",
            404,
            missing,
        ),
        (
            "/dedicated/server/ns2.ip-203-0-113.eu/ipCanBeMovedTo",
            400,
            bad,
        ),
        (
            "/dedicated/server/ns3.ip-203-0-113.ca/ipCanBeMovedTo?ip=198.51.100.7",
            400,
            bad,
        ),
    ] {
        refused(&client.get(path).await, status, class, None);
    }

    for (body, status, class) in [
        (String::new(), 400, bad),
        ("to=ns2".to_owned(), 400, bad),
        ("[]".to_owned(), 400, bad),
        ("{}".to_owned(), 400, bad),
        (r#"{"to":2}"#.to_owned(), 400, bad),
        (
            r#"{"to":"ns2.ip-203-0-113.eu","serviceName":"x"}"#.to_owned(),
            400,
            bad,
        ),
        (
            r#"{"to":"ns2.ip-203-0-113.eu","nexthop":"192.0.2.1"}"#.to_owned(),
            400,
            bad,
        ),
        (to("ns9"), 404, missing),
        (to("ns3.ip-203-0-113.ca"), 400, bad), // another continent
    ] {
        let answer = client.post("/ip/198.51.100.7/move", &body).await;
        refused(&answer, status, class, None);
    }

    let put = client
        .signed(Method::PUT, "/ip/198.51.100.7/move", &to(SBG))
        .await
        .unwrap();
    refused(&put, 405, "Client::MethodNotAllowed", None);

    let can = client
        .get(&format!(
            "/dedicated/server/{SBG}/ipCanBeMovedTo?ip=198.51.100.7%2F32"
        ))
        .await;
    assert_eq!((can.status.as_u16(), can.json()), (200, json!(null)));
    assert!(simulator.view().tasks.is_empty(), "no task has begun");
}

#[tokio::test]
async fn one_task_works_at_a_time_and_the_last_call_wins() {
    let simulator = simulator(SimulatedProvider::Ovh, &[]).await;
    let client = Client::new(&simulator);
    simulator.fault(fault("task-ends how=stuck")).unwrap();
    let first = client.begin(GRA).await;
    simulator.heal(None).unwrap();

    let second = client.begin(GRA).await;
    let last = client.begin(SBG).await;
    client.until(first, "doing").await;
    let waiting = client
        .get("/ip/198.51.100.7/task?status=todo&function=genericMoveFloatingIp")
        .await;
    assert_eq!(
        (waiting.json(), client.routed_to().await),
        (json!([second, last]), GRA.to_owned())
    );

    simulator
        .ask(SimulatorRequest::EndTask {
            task: TaskId(first),
            status: Status::Cancelled,
        })
        .unwrap();
    client.until(second, "done").await;
    client.until(last, "done").await;
    assert_eq!(
        (client.status(first).await, client.routed_to().await),
        ("cancelled".to_owned(), SBG.to_owned())
    );
}

#[tokio::test]
async fn a_concurrent_move_is_rejected_if_configured() {
    let replaced = ("[tasks]", "[tasks]\nwhen_busy = \"refuse\"\ntakes = \"1h\"");
    let simulator = simulator(SimulatedProvider::Ovh, &[replaced]).await;
    let client = Client::new(&simulator);
    client.begin(SBG).await;
    let second = client
        .post(
            &format!("/ip/{ADDRESS}/move"),
            &format!(r#"{{"to":"{GRA}"}}"#),
        )
        .await;
    refused(&second, 409, "Client::Conflict", None);
}

#[tokio::test]
async fn a_new_task_is_listed_later() {
    let replaced = [(
        "listed_after = \"0s\"",
        "listed_after = \"300s\"\ntakes = \"1h\"",
    )];
    let simulator = simulator(SimulatedProvider::Ovh, &replaced).await;
    let client = Client::new(&simulator);
    let began = Instant::now();
    let id = client.begin(SBG).await;
    let listed = || async { client.get("/ip/198.51.100.7/task").await.json() };
    let at_once = listed().await;
    assert!(
        at_once == json!([]) || began.elapsed() > Duration::from_millis(300),
        "{at_once}"
    );

    while listed().await != json!([id]) {
        assert!(began.elapsed() < SOON);
        sleep(Duration::from_millis(10)).await;
    }
    assert!(began.elapsed() >= Duration::from_millis(300));
}

#[tokio::test]
async fn a_service_account_calls_with_a_token() {
    let simulator = simulator(SimulatedProvider::Ovh, &[]).await;
    let client = Client::new(&simulator);
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let token = |body: &'static str| {
        let client = &client;
        async move {
            client
                .send(Method::POST, "/auth/oauth2/token", &form, body)
                .await
                .unwrap()
        }
    };
    let right = "grant_type=client_credentials&scope=all&client_id=EU.mover&client_secret=secret";
    let given = token(right).await;
    let grant = given.json();
    assert_eq!(
        (given.status.as_u16(), &grant["token_type"]),
        (200, &json!("Bearer")),
        "{grant}"
    );
    assert_eq!(grant["expires_in"], 3, "an hour is 3.6 s here");
    let bearer = format!("Bearer {}", grant["access_token"].as_str().unwrap());
    let headers = [
        ("authorization", bearer.as_str()),
        ("content-type", "application/json"),
    ];
    let target = "/1.0/ip/198.51.100.7%2F32/move";
    let moved = client
        .send(
            Method::POST,
            target,
            &headers,
            &format!(r#"{{"to":"{SBG}"}}"#),
        )
        .await
        .unwrap();
    assert_eq!(moved.status, 200, "{}", moved.text);

    let reader = token("grant_type=client_credentials&client_id=EU.reader&client_secret=secret")
        .await
        .json();
    let bearer = format!("Bearer {}", reader["access_token"].as_str().unwrap());
    let headers = [
        ("authorization", bearer.as_str()),
        ("content-type", "application/json"),
    ];
    let lacking = client
        .send(
            Method::POST,
            target,
            &headers,
            &format!(r#"{{"to":"{SBG}"}}"#),
        )
        .await
        .unwrap();
    refused(&lacking, 403, "Client::Forbidden", None);
    assert_eq!(
        lacking.json()["details"]["unauthorizedActionsByIAM"],
        "ip:apiovh:move, dedicatedServer:apiovh:ip/additionalIp/move"
    );
    let unknown = [("authorization", "Bearer unknown")];
    let unknown = client
        .send(Method::GET, "/1.0/ip/198.51.100.7", &unknown, "")
        .await
        .unwrap();
    refused(
        &unknown,
        403,
        "Client::Forbidden",
        Some("INVALID_CREDENTIAL"),
    );

    for (body, status, error) in [
        ("scope=all", 400, "invalid_request"),
        ("grant_type=password", 400, "unsupported_grant_type"),
        (
            "grant_type=client_credentials&scope=some",
            400,
            "invalid_scope",
        ),
        (
            "grant_type=client_credentials&client_id=EU.mover&client_secret=wrong",
            401,
            "invalid_client",
        ),
    ] {
        let answer = token(body).await;
        assert_eq!(
            (answer.status.as_u16(), &answer.json()["error"]),
            (status, &json!(error)),
            "{body}"
        );
    }

    // Tokens expire.
    let deadline = Instant::now() + SOON;
    let headers = [("authorization", bearer.as_str())];
    loop {
        let answer = client
            .send(Method::GET, "/1.0/ip/198.51.100.7", &headers, "")
            .await
            .unwrap();
        if answer.status == 403 {
            refused(
                &answer,
                403,
                "Client::Forbidden",
                Some("INVALID_CREDENTIAL"),
            );
            break;
        }
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn a_consumer_key_is_requested_and_approved() {
    let simulator = simulator(SimulatedProvider::Ovh, &[]).await;
    let client = Client::new(&simulator);
    let headers = [
        ("x-ovh-application", KEYS[0]),
        ("content-type", "application/json"),
    ];
    let ask = |body: &'static str| {
        let client = &client;
        async move {
            client
                .send(Method::POST, "/1.0/auth/credential", &headers, body)
                .await
                .unwrap()
        }
    };

    for wrong in [
        r"{}",
        r#"{"accessRules":[]}"#,
        r#"{"accessRules":[{"method":"SING","path":"/"}]}"#,
    ] {
        refused(&ask(wrong).await, 400, "Client::BadRequest", None);
    }

    let credential = ask(r#"{"accessRules":[{"method":"GET","path":"/ip/*"}],"redirection":null}"#)
        .await
        .json();
    assert_eq!(credential["state"], "pendingValidation");

    let keys = [
        KEYS[0],
        KEYS[1],
        credential["consumerKey"].as_str().unwrap(),
    ];
    let read = || client.signed_by(keys, Method::GET, "/ip/198.51.100.7", "");
    refused(
        &read().await.unwrap(),
        403,
        "Client::Forbidden",
        Some("INVALID_CREDENTIAL"),
    );

    let page = credential["validationUrl"].as_str().unwrap();
    let page = page
        .strip_prefix(&format!("https://{}", simulator.address()))
        .unwrap();
    assert_eq!(
        client
            .send(Method::GET, page, &[], "")
            .await
            .unwrap()
            .status,
        200
    );
    assert_eq!(read().await.unwrap().status, 200);

    let current = client
        .signed_by(keys, Method::GET, "/auth/currentCredential", "")
        .await
        .unwrap()
        .json();
    assert!(
        current["expiration"].is_string(),
        "a day is what OVH gives: {current}"
    );
    assert_eq!(
        current["rules"],
        json!([{ "method": "GET", "path": "/ip/*" }])
    );
}
