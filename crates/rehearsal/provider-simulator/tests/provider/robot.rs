//! Hetzner's Robot: its contract, its errors and its limits.

use crate::client::{Answer, Client, SOON, fault, is_silent, simulator};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use twinsite_provider_simulator::{SimulatedProvider, Simulator};

const ONE: &str = "/failover/198.51.100.7";

struct Robot {
    client: Client,
    password: &'static str,
}

impl Robot {
    fn new(simulator: &Simulator) -> Self {
        Self {
            client: Client::new(simulator),
            password: "secret",
        }
    }

    async fn call(&self, method: Method, path: &str, body: &str) -> Result<Answer, String> {
        let credentials = BASE64_STANDARD.encode(format!("robot:{}", self.password));
        let headers = [
            ("authorization", &*format!("Basic {credentials}")),
            ("content-type", "application/x-www-form-urlencoded"),
        ];
        self.client.send(method, path, &headers, body).await
    }

    async fn get(&self, path: &str) -> Answer {
        self.call(Method::GET, path, "").await.unwrap()
    }

    async fn post(&self, path: &str, body: &str) -> Answer {
        timeout(SOON, self.call(Method::POST, path, body))
            .await
            .unwrap()
            .unwrap()
    }
}

#[track_caller]
fn refused(answer: &Answer, status: u16, code: &str) -> Value {
    let error = answer.json()["error"].clone();
    let seen = (answer.status.as_u16(), &error["status"], &error["code"]);
    assert_eq!(seen, (status, &json!(status), &json!(code)), "{error}");
    assert!(error["message"].is_string(), "{error}");
    error
}

#[tokio::test]
async fn a_move_responds_once_the_address_is_routed() {
    let simulator = simulator(SimulatedProvider::HetznerRobot, &[]).await;
    let robot = Robot::new(&simulator);
    let all = robot.get("/failover").await.json();
    assert_eq!(all.as_array().unwrap().len(), 3, "{all}");
    let mut expected = json!({ "failover": {
        "ip": "198.51.100.7",
        "netmask": "255.255.255.255",
        "server_ip": "203.0.113.1",
        "server_ipv6_net": "2001:db8:1::",
        "server_number": 1,
        "active_server_ip": "203.0.113.1",
    }});
    assert_eq!(
        (robot.get(ONE).await.json(), &all[0]),
        (expected.clone(), &expected)
    );

    let moved = robot.post(ONE, "active_server_ip=203.0.113.2").await;
    expected["failover"]["active_server_ip"] = json!("203.0.113.2");
    assert_eq!(
        (moved.status.as_u16(), moved.json()),
        (200, expected.clone())
    );
    assert_eq!(robot.get(ONE).await.json(), expected);

    let deleted = timeout(SOON, robot.call(Method::DELETE, ONE, ""))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        deleted.json()["failover"]["active_server_ip"],
        json!(null),
        "{}",
        deleted.text
    );
}

#[tokio::test]
async fn subnets_of_ipv6_go_to_a_servers_subnet() {
    let simulator = simulator(SimulatedProvider::HetznerRobot, &[]).await;
    let robot = Robot::new(&simulator);
    let path = "/failover/2001:db8:f::";
    let listed = robot.get("/server").await.json()[1]["server"].clone();
    assert_eq!(
        (&listed["server_ip"], &listed["server_ipv6_net"]),
        (&json!("203.0.113.2"), &json!("2001:db8:2::"))
    );

    let wrong = robot.post(path, "active_server_ip=203.0.113.2").await;
    refused(&wrong, 404, "FAILOVER_NEW_SERVER_NOT_FOUND");
    let moved = robot
        .post(path, "active_server_ip=2001%3Adb8%3A2%3A%3A")
        .await
        .json();
    assert_eq!(
        moved["failover"]["active_server_ip"], "2001:db8:2::",
        "{moved}"
    );
}

#[tokio::test]
async fn every_documented_error_is_given() {
    let simulator = simulator(SimulatedProvider::HetznerRobot, &[]).await;
    let robot = Robot::new(&simulator);
    refused(
        &robot.get("/failover/198.51.100.99").await,
        404,
        "NOT_FOUND",
    );
    refused(&robot.get("/boot").await, 404, "NOT_FOUND");
    let missing = refused(&robot.post(ONE, "").await, 400, "INVALID_INPUT");
    assert_eq!(
        (&missing["missing"], &missing["invalid"]),
        (&json!(["active_server_ip"]), &json!(null))
    );
    let invalid = refused(
        &robot.post(ONE, "active_server_ip=here").await,
        400,
        "INVALID_INPUT",
    );
    assert_eq!(
        (&invalid["missing"], &invalid["invalid"]),
        (&json!(null), &json!(["active_server_ip"]))
    );
    let unknown = refused(&robot.post(ONE, "server=1").await, 400, "INVALID_INPUT");
    assert_eq!(unknown["invalid"], json!(["server"]));
    let nowhere = robot.post(ONE, "active_server_ip=203.0.113.99").await;
    refused(&nowhere, 404, "FAILOVER_NEW_SERVER_NOT_FOUND");
    let again = robot.post(ONE, "active_server_ip=203.0.113.1").await;
    refused(&again, 409, "FAILOVER_ALREADY_ROUTED");

    for (how, code) in [
        ("ovh-error", "FAILOVER_FAILED"),
        ("cancelled", "FAILOVER_NOT_COMPLETE"),
    ] {
        simulator
            .fault(fault(&format!("task-ends how={how}")))
            .unwrap();
        refused(
            &robot.post(ONE, "active_server_ip=203.0.113.2").await,
            500,
            code,
        );
        simulator.heal(None).unwrap();
    }
    simulator.fault(fault("task-ends how=stuck")).unwrap();
    let mut stuck = Box::pin(robot.call(Method::POST, ONE, "active_server_ip=203.0.113.2"));
    let began = Instant::now();
    while !simulator.view().addresses[0].is_busy {
        assert!(
            is_silent(&mut stuck).await,
            "it is answered when it is routed"
        );
        assert!(began.elapsed() < SOON);
    }
    refused(
        &robot.post(ONE, "active_server_ip=203.0.113.2").await,
        409,
        "FAILOVER_LOCKED",
    );
    drop(stuck);
    let disconnected = Instant::now();
    while simulator.view().addresses[0].is_busy {
        assert!(
            disconnected.elapsed() < SOON,
            "the move outlives its caller"
        );
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_move_responds_immediately_if_configured() {
    let answers = [(
        "password = \"secret\"",
        "password = \"secret\"\nanswers = \"at-once\"",
    )];
    let simulator = simulator(SimulatedProvider::HetznerRobot, &answers).await;
    let robot = Robot::new(&simulator);
    simulator.fault(fault("task-ends how=stuck")).unwrap();

    let taken = robot.post(ONE, "active_server_ip=203.0.113.2").await.json();
    assert_eq!(taken["failover"]["active_server_ip"], "203.0.113.2");
    assert_eq!(
        robot.get(ONE).await.json()["failover"]["active_server_ip"],
        "203.0.113.1"
    );
}

#[tokio::test]
async fn moves_are_limited_to_fifty_an_hour() {
    let simulator = simulator(SimulatedProvider::HetznerRobot, &[]).await;
    let robot = Robot::new(&simulator);
    for _ in 0..50 {
        refused(
            &robot.post(ONE, "active_server_ip=203.0.113.1").await,
            409,
            "FAILOVER_ALREADY_ROUTED",
        );
    }

    let limited = robot.post(ONE, "active_server_ip=203.0.113.1").await;
    let error = refused(&limited, 403, "RATE_LIMIT_EXCEEDED");
    assert_eq!(
        (&error["max_request"], &error["interval"]),
        (&json!(50), &json!(3600))
    );
    assert_eq!(
        robot.get(ONE).await.status,
        200,
        "those who ask have another limit"
    );
}

#[tokio::test]
async fn three_wrong_passwords_block_an_address_in_real_time() {
    let block = [(
        "password = \"secret\"",
        "password = \"secret\"\nlogin_block = \"600ms\"",
    )];
    let simulator = simulator(SimulatedProvider::HetznerRobot, &block).await;
    let right = Robot::new(&simulator);
    let wrong = Robot {
        password: "wrong",
        ..Robot::new(&simulator)
    };
    let mut blocked = Instant::now();
    for _ in 0..3 {
        blocked = Instant::now();
        refused(&wrong.get(ONE).await, 401, "UNAUTHORIZED");
    }

    loop {
        let answer = right.get(ONE).await;
        if answer.status == 200 {
            break;
        }
        refused(&answer, 401, "UNAUTHORIZED");
        assert!(blocked.elapsed() < SOON);
    }

    assert!(
        blocked.elapsed().as_millis() >= 600,
        "{:?}",
        blocked.elapsed()
    );
}
