//! The mock follows the zones of Hetzner's Cloud API.

use super::*;
use crate::dns::tests::{
    FOREIGN_ADDRESS, LEFT, LEFT_ADDRESS, NAME, RIGHT, RIGHT_ADDRESS, assert_lines, move_to,
    move_within, refusal, route, target_of,
};
use crate::strict_server::{MockResponse, RecordedRequest, StrictServer, json_response};
use crate::{DnsClient, RoutedApi};
use serde_json::Value;
use std::sync::Arc;

/// The zone `example.org`.
#[derive(Default)]
struct MockZone {
    /// The sets, by `NAME/TYPE`.
    sets: BTreeMap<String, Value>,
    /// The set, the kind and the body of the running action. The next poll ends it.
    action: Option<(String, String, Value)>,
    is_action_stuck: bool,
    does_action_fail: bool,
    is_rate_limited: bool,
}

fn failure(status: u16, code: &str) -> MockResponse {
    let error = json!({ "code": code, "message": "a sentence" });
    json_response(status, &json!({ "error": error }))
}

fn action(status: u16, state: &str, error: &Value) -> MockResponse {
    let action = json!({ "id": 7, "status": state, "error": error });
    json_response(status, &json!({ "action": action }))
}

impl MockZone {
    fn respond(&mut self, request: &RecordedRequest) -> MockResponse {
        let method = request.method.as_str();
        match request.header("authorization") {
            _ if self.is_rate_limited => return failure(429, "rate_limit_exceeded"),
            "Bearer token" => {}
            "Bearer read-only" if method == "GET" => {}
            "Bearer read-only" => return failure(401, "token_readonly"),
            _ => return failure(401, "unauthorized"),
        }

        // Hetzner does not decode the name of a set.
        let parts: Vec<_> = request
            .path
            .strip_prefix("/v1/zones/")
            .unwrap()
            .split('/')
            .collect();
        match (method, &parts[..]) {
            ("GET", ["actions", "7"]) => self.poll(),
            ("GET" | "PUT", ["example.org"]) => {
                assert!(["", "{}"].contains(&request.body.as_str()));
                let zone = json!({ "name": "example.org", "ttl": 3600 });
                json_response(200, &json!({ "zone": zone }))
            }
            ("GET", ["example.org", "rrsets", name, kind]) => {
                match self.sets.get(&format!("{name}/{kind}")) {
                    Some(set) => json_response(200, &json!({ "rrset": set })),
                    None => failure(404, "not_found"),
                }
            }
            ("POST", ["example.org", "rrsets", name, kind, "actions", change]) => {
                self.begin(format!("{name}/{kind}"), change, &request.body)
            }
            _ => failure(404, "not_found"),
        }
    }

    fn begin(&mut self, key: String, change: &str, body: &str) -> MockResponse {
        match self.sets.get(&key) {
            None if change != "add_records" => failure(404, "not_found"),
            None if key.contains('%') => failure(422, "invalid_input"),
            Some(set) if set["protection"]["change"] == true => failure(423, "protected"),
            _ => {
                self.action = Some((key, change.to_owned(), serde_json::from_str(body).unwrap()));
                action(201, "running", &Value::Null)
            }
        }
    }

    fn poll(&mut self) -> MockResponse {
        if self.is_action_stuck {
            return action(200, "running", &Value::Null);
        }
        let (key, change, body) = self.action.take().unwrap();
        if self.does_action_fail {
            let error = json!({ "code": "action_failed", "message": "Action failed" });
            return action(200, "error", &error);
        }

        let new_set = json!({ "ttl": body["ttl"], "records": [] });
        let set = self.sets.entry(key.clone()).or_insert(new_set);
        let records = set["records"].as_array_mut().unwrap();
        let given = body["records"].as_array().unwrap().clone();
        match change.as_str() {
            "set_records" => *records = given,
            "add_records" => records.extend(given),
            "remove_records" => records.retain(|record| !given.contains(record)),
            other => panic!("unknown action {other}"),
        }

        if records.is_empty() {
            self.sets.remove(&key);
        }
        action(200, "success", &Value::Null)
    }
}

struct Fixture {
    server: StrictServer,
    zone: Arc<Mutex<MockZone>>,
    budgets: RequestBudgets,
}

impl Fixture {
    /// Starts with a set that has the zone's TTL, our record with a comment, and a foreign record.
    async fn start() -> Self {
        let zone = Arc::new(Mutex::new(MockZone::default()));
        let set = wiki_set(LEFT_ADDRESS);
        zone.lock().sets.insert("wiki/A".to_owned(), set);

        let shared = Arc::clone(&zone);
        Self {
            server: StrictServer::start(move |request| shared.lock().respond(request)).await,
            zone,
            budgets: RequestBudgets::default(),
        }
    }

    fn client(&self, token: &str) -> DnsClient {
        let config = TokenConfig {
            endpoint: self.server.endpoint("/v1"),
            authorities: Some(self.server.authorities()),
            token: self.server.secret(token, token),
        };
        DnsClient::hetzner_cloud(config, &self.budgets).unwrap()
    }

    fn set(&self, key: &str) -> Option<Value> {
        self.zone.lock().sets.get(key).cloned()
    }
}

fn wiki_set(address: &str) -> Value {
    let records = json!([{ "value": address, "comment": "ours" }, { "value": FOREIGN_ADDRESS }]);
    json!({ "ttl": null, "records": records, "protection": { "change": false } })
}

#[tokio::test]
async fn one_action_replaces_the_set_and_keeps_its_ttl_and_comments() {
    let hetzner = Fixture::start().await;
    let route = route(&hetzner.client("token"), NAME);
    assert_eq!(target_of(&route).await, Some(LEFT));
    assert_eq!(route.ttl(), Duration::from_hours(1));

    for _ in 0..2 {
        move_to(&route, RIGHT).await.unwrap();
    }
    assert_eq!(hetzner.set("wiki/A"), Some(wiki_set(RIGHT_ADDRESS)));
    let mut changes = hetzner.server.lines();
    changes.retain(|line| !line.starts_with("GET"));
    assert_lines(&changes, &["/wiki/A/actions/set_records"]);
}

#[tokio::test]
async fn the_zones_own_name_gets_a_new_set_with_a_short_ttl() {
    let hetzner = Fixture::start().await;
    let route = route(&hetzner.client("token"), "example.org");
    move_to(&route, LEFT).await.unwrap();

    let expected = json!({ "ttl": 60, "records": [{ "value": LEFT_ADDRESS }] });
    assert_eq!(hetzner.set("@/A"), Some(expected));
}

#[tokio::test]
async fn a_failed_action_is_an_error_and_a_slow_one_keeps_the_route_busy() {
    let hetzner = Fixture::start().await;
    let route = route(&hetzner.client("token"), NAME);

    hetzner.zone.lock().does_action_fail = true;
    let why = refusal(move_to(&route, RIGHT).await);
    assert!(why.contains("action 7 has failed: action_failed"), "{why}");

    hetzner.zone.lock().is_action_stuck = true;
    let slow = move_within(&route, RIGHT, Duration::from_secs(4)).await;
    assert_eq!(slow, Ok(()));
    let routing = route.routing().await.unwrap();
    assert_eq!((routing.to, routing.busy), (Some(LEFT), true));
}

#[tokio::test]
async fn hetzners_rate_limit_pauses_the_requests() {
    let hetzner = Fixture::start().await;
    let route = route(&hetzner.client("token"), NAME);
    hetzner.zone.lock().is_rate_limited = true;

    for _ in 0..2 {
        let limited = move_to(&route, RIGHT).await;
        assert!(matches!(limited, Err(RoutedError::Deferred(_))));
    }
    assert_eq!(hetzner.server.lines().len(), 1);
    assert_eq!(route.preflight_check().await, None);
}

#[tokio::test]
async fn the_check_finds_a_read_only_token_and_a_protected_set() {
    let hetzner = Fixture::start().await;
    let findings = async |token, name| {
        let route = route(&hetzner.client(token), name);
        route.preflight_check().await.unwrap()
    };

    assert_lines(&findings("token", NAME).await, &[]);
    assert_lines(&findings("wrong", NAME).await, &["401, unauthorized"]);
    assert_lines(&findings("read-only", NAME).await, &["Read & Write"]);
    assert_lines(&findings("token", "example.com").await, &["shows no zone"]);
    assert_eq!(hetzner.set("wiki/A"), Some(wiki_set(LEFT_ADDRESS)));

    hetzner.zone.lock().sets.get_mut("wiki/A").unwrap()["protection"]["change"] = true.into();
    assert_lines(&findings("token", NAME).await, &["is protected"]);
}

#[tokio::test]
async fn the_removal_of_the_last_txt_value_deletes_the_set() {
    let hetzner = Fixture::start().await;
    let client = hetzner.client("token");
    let name = "_acme-challenge.wiki.example.org";
    let records = [(name, "a"), (name, "b")];

    client.set_txt(&records, true).await.unwrap();
    let set = hetzner.set("_acme-challenge.wiki/TXT").unwrap();
    let expected = json!([{ "value": "\"a\"" }, { "value": "\"b\"" }]);
    assert_eq!(set["records"], expected);

    client.set_txt(&records, false).await.unwrap();
    assert_eq!(hetzner.set("_acme-challenge.wiki/TXT"), None);
}
