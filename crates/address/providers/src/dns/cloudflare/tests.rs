//! The mock follows Cloudflare's API v4.

use super::*;
use crate::dns::tests::{
    FOREIGN_ADDRESS, LEFT, LEFT_ADDRESS, NAME, RIGHT, RIGHT_ADDRESS, Software, ZoneServer,
    assert_lines, move_to, refusal, route, route_with, target_of, targets,
};
use crate::strict_server::{MockResponse, RecordedRequest, StrictServer, json_response};
use crate::{DnsClient, RoutedApi};
use serde_json::Value;
use std::sync::Arc;

const RECORDS: &str = "/zones/z1/dns_records";

/// The zone `example.org`.
#[derive(Default)]
struct MockZone {
    records: Vec<Value>,
    last_id: usize,
    is_read_only: bool,
    /// The response to the next change, which then has no effect.
    next_failure: Option<MockResponse>,
}

fn success(result: impl Into<Value>) -> MockResponse {
    let body = json!({ "success": true, "errors": [], "result": result.into() });
    json_response(200, &body)
}

fn failure(status: u16, code: u32, message: &str) -> MockResponse {
    let errors = json!([{ "code": code, "message": message }]);
    json_response(status, &json!({ "success": false, "errors": errors }))
}

impl MockZone {
    fn add(&mut self, mut record: Value) -> Value {
        self.last_id += 1;
        record["id"] = format!("r{:04}", self.last_id).into();
        self.records.push(record.clone());
        record
    }

    fn respond(&mut self, request: &RecordedRequest) -> MockResponse {
        if request.header("authorization") != "Bearer token" {
            return failure(403, 9109, "Invalid access token");
        }

        let target = request.path.strip_prefix("/client/v4").unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
        match (request.method.as_str(), path) {
            ("GET", "/zones") => success(self.zones(&query["name"])),
            ("GET", RECORDS) => {
                let number = |key| query[key].parse::<usize>().unwrap();
                let of_name = |record: &&Value| record["name"] == *query["name.exact"];
                let skipped = (number("page") - 1) * number("per_page");
                let page = self.records.iter().filter(of_name).skip(skipped);
                success(page.take(number("per_page")).cloned().collect::<Value>())
            }
            _ if self.is_read_only => failure(403, 10000, "Authentication error"),
            _ => match self.next_failure.take() {
                Some(response) => response,
                None => self.change(request, path),
            },
        }
    }

    fn zones(&self, name: &str) -> Vec<Value> {
        let permission = if self.is_read_only {
            "#dns_records:read"
        } else {
            EDIT_PERMISSION
        };
        let zone = json!({ "id": "z1", "name": "example.org", "permissions": [permission] });
        Vec::from_iter((name == "example.org").then_some(zone))
    }

    fn change(&mut self, request: &RecordedRequest, path: &str) -> MockResponse {
        let is_target = |it: &Value| path == format!("{RECORDS}/{}", it["id"].as_str().unwrap());
        let position = self.records.iter().position(is_target);
        if let ("DELETE", Some(position)) = (request.method.as_str(), position) {
            return success(json!({ "id": self.records.remove(position)["id"] }));
        }

        let body: Value = serde_json::from_str(&request.body).unwrap();
        let is_complete = ["name", "type", "ttl"].iter().all(|it| !body[it].is_null());
        assert!(is_complete, "a required field is missing: {body}");
        let is_identical = |it: &Value| ["name", "content"].iter().all(|key| it[key] == body[key]);
        if self.records.iter().any(is_identical) {
            return failure(400, 81058, "An identical record already exists.");
        }

        match (request.method.as_str(), position) {
            ("POST", None) if path == RECORDS => success(self.add(body)),
            ("PATCH", Some(position)) => {
                let record = self.records[position].as_object_mut().unwrap();
                record.extend(body.as_object().unwrap().clone());
                success(record.clone())
            }
            _ => failure(404, 81044, "Record does not exist."),
        }
    }
}

struct Fixture {
    server: StrictServer,
    zone: Arc<Mutex<MockZone>>,
    budgets: RequestBudgets,
}

impl Fixture {
    async fn start(records: impl IntoIterator<Item = Value>) -> Self {
        let zone = Arc::new(Mutex::new(MockZone::default()));
        for record in records {
            zone.lock().add(record);
        }

        let shared = Arc::clone(&zone);
        Self {
            server: StrictServer::start(move |request| shared.lock().respond(request)).await,
            zone,
            budgets: RequestBudgets::default(),
        }
    }

    fn client(&self, token: &str) -> DnsClient {
        let config = TokenConfig {
            endpoint: self.server.endpoint("/client/v4"),
            authorities: Some(self.server.authorities()),
            token: self.server.secret(token, token),
        };
        DnsClient::cloudflare(config, &self.budgets).unwrap()
    }

    fn contents(&self) -> Vec<Value> {
        let records = &self.zone.lock().records;
        records.iter().map(|it| it["content"].clone()).collect()
    }
}

fn address_record(address: &str) -> Value {
    json!({ "name": NAME, "type": "A", "content": address, "ttl": 120, "proxied": false })
}

#[tokio::test]
async fn a_proxied_record_keeps_its_settings_and_is_read_from_the_api() {
    let proxy = format!("wiki 300 A {FOREIGN_ADDRESS}");
    let Some(name_server) = ZoneServer::start(Software::Bind, &proxy).await else {
        return;
    };
    let mut record = json!({
        "id": "r0001", "name": NAME, "type": "A", "content": LEFT_ADDRESS, "ttl": 1,
        "proxied": true, "comment": "the wiki", "tags": ["team:docs"],
    });
    let cloudflare = Fixture::start([record.clone()]).await;
    let client = cloudflare.client("token");
    let route = route_with(&client, targets(&[NAME]), name_server.name_servers());

    assert_eq!(target_of(&route).await, Some(LEFT));
    move_to(&route, RIGHT).await.unwrap();
    assert_eq!(target_of(&route).await, Some(RIGHT));

    record["content"] = RIGHT_ADDRESS.into();
    assert_eq!(cloudflare.zone.lock().records, [record]);
    assert_eq!(route.ttl(), Duration::ZERO);
    assert_lines(&route.warnings().await.unwrap(), &[]);
}

#[tokio::test]
async fn a_change_counts_only_when_the_name_servers_have_it() {
    let outdated = format!("wiki 120 A {LEFT_ADDRESS}");
    let Some(name_server) = ZoneServer::start(Software::Bind, &outdated).await else {
        return;
    };
    let cloudflare = Fixture::start([address_record(LEFT_ADDRESS)]).await;
    let client = cloudflare.client("token");
    let route = route_with(&client, targets(&[NAME]), name_server.name_servers());

    assert_eq!(target_of(&route).await, Some(LEFT));
    assert_eq!(cloudflare.server.lines(), [""; 0]);

    move_to(&route, RIGHT).await.unwrap();
    let routing = route.routing().await.unwrap();
    assert_eq!((routing.to, routing.busy), (Some(LEFT), true));
    let failure = Vec::from_iter(route.task_failure());
    assert_lines(&failure, &["the name server 127.0.0.1 lacks the new A"]);
}

#[tokio::test]
async fn records_on_a_later_page_are_found_and_only_ours_change() {
    let text = |number: usize| json!({ "name": NAME, "type": "TXT", "content": number.to_string(), "ttl": 1 });
    let addresses = [FOREIGN_ADDRESS, LEFT_ADDRESS, RIGHT_ADDRESS].map(address_record);
    let cloudflare = Fixture::start((0..RECORDS_PER_PAGE).map(text).chain(addresses)).await;
    let route = route(&cloudflare.client("token"), NAME);

    assert_eq!(target_of(&route).await, None);
    move_to(&route, RIGHT).await.unwrap();
    assert_eq!(
        cloudflare.contents()[RECORDS_PER_PAGE..],
        [FOREIGN_ADDRESS, RIGHT_ADDRESS]
    );
}

#[tokio::test]
async fn a_new_record_has_a_short_ttl_and_the_automatic_ttl_is_five_minutes() {
    let cloudflare = Fixture::start([]).await;
    let route = route(&cloudflare.client("token"), NAME);
    move_to(&route, LEFT).await.unwrap();
    assert_eq!(target_of(&route).await, Some(LEFT));
    assert_eq!(route.ttl(), NEW_RECORD_TTL);

    cloudflare.zone.lock().records[0]["ttl"] = 1.into();
    move_to(&route, RIGHT).await.unwrap();
    assert_eq!(target_of(&route).await, Some(RIGHT));
    assert_eq!(route.ttl(), Duration::from_mins(5));
}

#[tokio::test]
async fn only_a_rejected_change_counts_as_not_made() {
    let cloudflare = Fixture::start([address_record(LEFT_ADDRESS)]).await;
    let route = route(&cloudflare.client("token"), NAME);
    let no_success = json!({ "success": false, "result": null });

    for (response, may_have_effect) in [
        (failure(400, 9005, "Content is invalid."), false),
        (failure(500, 10001, "Internal error"), true),
        (json_response(200, &no_success), true),
        (MockResponse::Answer(200, "<html>".into(), Vec::new()), true),
        (MockResponse::Nothing, true),
    ] {
        cloudflare.zone.lock().next_failure = Some(response);
        let error = move_to(&route, RIGHT).await.unwrap_err();
        assert_eq!(error.retryable(), may_have_effect, "{error}");
        assert_eq!(cloudflare.contents(), [LEFT_ADDRESS], "{error}");
    }
}

#[tokio::test]
async fn cloudflares_rate_limit_stops_the_requests_of_all_nodes() {
    let cloudflare = Fixture::start([address_record(LEFT_ADDRESS)]).await;
    let headers = vec![("retry-after", "120".to_owned())];
    cloudflare.zone.lock().next_failure = Some(MockResponse::Answer(429, String::new(), headers));
    let limited = move_to(&route(&cloudflare.client("token"), NAME), RIGHT).await;
    assert!(matches!(limited, Err(RoutedError::Deferred(_))));

    let sent = cloudflare.server.lines();
    let other = route(&cloudflare.client("token"), NAME);
    let held_back = move_to(&other, RIGHT).await.unwrap_err().to_string();
    assert!(held_back.contains("allows no request for 1"), "{held_back}");
    assert_eq!(cloudflare.server.lines(), sent);

    cloudflare.budgets.expire();
    move_to(&other, RIGHT).await.unwrap();
}

#[tokio::test]
async fn the_check_finds_a_wrong_token_a_read_only_token_and_another_zone() {
    let cloudflare = Fixture::start([address_record(LEFT_ADDRESS)]).await;
    let findings = async |token, name| {
        let route = route(&cloudflare.client(token), name);
        route.preflight_check().await.unwrap()
    };

    assert_lines(&findings("token", NAME).await, &[]);
    let rejected = "403, 9109, Invalid access token; create an API token";
    assert_lines(&findings("wrong", NAME).await, &[rejected]);
    assert_lines(&findings("token", "example.com").await, &["shows no zone"]);

    cloudflare.zone.lock().is_read_only = true;
    assert_lines(&findings("token", NAME).await, &["may not change"]);
    let lines = cloudflare.server.lines();
    assert!(lines.iter().all(|it| it.starts_with("GET")), "{lines:?}");

    let why = refusal(move_to(&route(&cloudflare.client("token"), NAME), RIGHT).await);
    assert!(why.contains("Zone / DNS / Edit"), "{why}");
}

#[tokio::test]
async fn txt_values_are_quoted_and_change_one_by_one() {
    let cloudflare = Fixture::start([]).await;
    let client = cloudflare.client("token");
    let name = "_acme-challenge.wiki.example.org";

    let added = [(name, "a"), (name, "b"), (name, "a")];
    client.set_txt(&added, true).await.unwrap();
    assert_eq!(cloudflare.contents(), ["\"a\"", "\"b\""]);
    client.set_txt(&[(name, "a")], false).await.unwrap();
    assert_eq!(cloudflare.contents(), ["\"b\""]);
}
