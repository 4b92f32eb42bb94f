//! The mock follows the section `/domain` of OVH's API schema.

use super::*;
use crate::dns::tests::{
    LEFT, LEFT_ADDRESS, NAME, RIGHT, RIGHT_ADDRESS, assert_lines, move_to, refusal, route,
    target_of,
};
use crate::strict_server::{MockResponse, RecordedRequest, StrictServer, json_response};
use crate::{OvhClientConfig, OvhLogin, RequestBudgets, RoutedApi};
use serde_json::Value;

/// The zone `example.org`. A record's ID is its position.
#[derive(Default)]
struct MockZone {
    records: Vec<Value>,
    /// The records at the last `refresh`.
    published: Vec<Value>,
    /// The methods that the consumer key may use.
    granted: Vec<&'static str>,
    does_refresh_fail: bool,
}

impl MockZone {
    fn respond(&mut self, request: &RecordedRequest) -> MockResponse {
        let method = request.method.as_str();
        let path = match request.path.as_str() {
            "/1.0/auth/time" => return json_response(200, &json!(1_800_000_000)),
            "/1.0/auth/currentCredential" => return json_response(200, &self.credential()),
            path => path.strip_prefix("/1.0/domain/zone/example.org/"),
        };
        let Some(path) = path.filter(|_| self.granted.contains(&method)) else {
            return json_response(403, &json!({ "errorCode": "NOT_GRANTED_CALL" }));
        };

        let id = path.strip_prefix("record/");
        let id = id.map(|id| id.parse::<usize>().unwrap());
        let body = || serde_json::from_str::<Value>(&request.body).unwrap();
        let result = match (method, path, id) {
            ("GET", _, Some(id)) => self.records[id].clone(),
            ("GET", _, None) => self.list(path),
            ("PUT", _, Some(id)) => {
                for field in ["subDomain", "target", "ttl"] {
                    self.records[id][field] = body()[field].clone();
                }
                Value::Null
            }
            ("POST", "record", _) => self.add(body()),
            ("POST", "refresh", _) if self.does_refresh_fail => return MockResponse::Nothing,
            ("POST", "refresh", _) => {
                self.published = self.records.clone();
                Value::Null
            }
            _ => panic!("unexpected request {}", request.line()),
        };
        json_response(200, &result)
    }

    fn credential(&self) -> Value {
        let rule = |method| json!({ "method": method, "path": "/domain/zone/example.org/*" });
        let rules: Value = self.granted.iter().map(rule).collect();
        json!({ "status": "validated", "rules": rules })
    }

    /// An empty filter matches every record.
    fn list(&self, path: &str) -> Value {
        let filter = path.strip_prefix("record?fieldType=A&subDomain=").unwrap();
        let matches = |record: &&Value| filter.is_empty() || record["subDomain"] == filter;
        let found = self.records.iter().filter(matches);
        found.map(|record| record["id"].clone()).collect()
    }

    fn add(&mut self, mut record: Value) -> Value {
        record["id"] = self.records.len().into();
        self.records.push(record.clone());
        record
    }
}

fn wiki_record(target: &str) -> Value {
    json!({ "id": 0, "fieldType": "A", "subDomain": "wiki", "target": target, "ttl": 120 })
}

async fn start() -> (StrictServer, Arc<Mutex<MockZone>>, DnsClient) {
    let zone = Arc::new(Mutex::new(MockZone {
        records: vec![wiki_record(LEFT_ADDRESS)],
        granted: vec!["GET", "POST", "PUT", "DELETE"],
        ..MockZone::default()
    }));
    let shared = Arc::clone(&zone);
    let server = StrictServer::start(move |request| shared.lock().respond(request)).await;

    let config = OvhClientConfig {
        endpoint: server.endpoint("/1.0"),
        authorities: Some(server.authorities()),
        login: OvhLogin::Application {
            key: "AK".to_owned(),
            secret: server.secret("secret", "AS"),
            consumer: server.secret("consumer", "CK"),
        },
    };
    let ovh = OvhClient::new(config, &RequestBudgets::default()).unwrap();
    (server, zone, ovh.dns())
}

#[tokio::test]
async fn a_record_changes_in_place_and_a_repeated_call_makes_up_for_a_lost_refresh() {
    let (_server, zone, client) = start().await;
    let route = route(&client, NAME);
    assert_eq!(target_of(&route).await, Some(LEFT));

    zone.lock().does_refresh_fail = true;
    assert!(move_to(&route, RIGHT).await.unwrap_err().retryable());

    zone.lock().does_refresh_fail = false;
    move_to(&route, RIGHT).await.unwrap();
    assert_eq!(zone.lock().published, [wiki_record(RIGHT_ADDRESS)]);
}

#[tokio::test]
async fn the_records_of_other_names_stay_although_the_filter_lists_them() {
    let (_server, zone, client) = start().await;
    move_to(&route(&client, "example.org"), RIGHT)
        .await
        .unwrap();

    let own =
        json!({ "id": 1, "fieldType": "A", "subDomain": "", "target": RIGHT_ADDRESS, "ttl": 60 });
    assert_eq!(zone.lock().published, [wiki_record(LEFT_ADDRESS), own]);
}

#[tokio::test]
async fn the_check_finds_a_key_that_may_only_add_and_delete() {
    let (_server, zone, client) = start().await;
    let route = route(&client, NAME);
    assert_lines(&route.preflight_check().await.unwrap(), &[]);

    zone.lock().granted = vec!["GET", "POST", "DELETE"];
    assert_lines(&route.preflight_check().await.unwrap(), &["PUT"]);
    assert_lines(&[refusal(move_to(&route, RIGHT).await)], &[GRANT]);
}
