use super::*;
use crate::budget::Priority;
use crate::strict_server::{MockResponse, RecordedRequest, StrictServer, json_response};
use crate::{OvhClientConfig, OvhLogin, RequestBudgets};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const NAME: &str = "_acme-challenge.meet.example.org";

/// The zones `example.org` and `own.example.org`.
#[derive(Default)]
struct MockZones {
    /// Zone, subdomain and value of each record, by its ID.
    records: BTreeMap<u64, [String; 3]>,
    last_id: u64,
    /// The published values of each zone.
    published: BTreeMap<String, Vec<String>>,
    /// Status and body of the next response.
    rejection: Option<(u16, Value)>,
}

impl MockZones {
    fn respond(&mut self, request: &RecordedRequest) -> MockResponse {
        let Some(path) = request.path.strip_prefix("/1.0/domain/zone/") else {
            return json_response(200, &json!(1_800_000_000));
        };
        if let Some((status, body)) = self.rejection.take() {
            return MockResponse::Answer(
                status,
                body.to_string(),
                vec![("retry-after", "0".to_owned())],
            );
        }

        let (zone, path) = path.split_once('/').unwrap();
        if !["example.org", "own.example.org"].contains(&zone) {
            return json_response(403, &json!({ "errorCode": "NOT_GRANTED_CALL" }));
        }

        let of_zone = self.records.iter().filter(|(_, record)| record[0] == zone);
        let id = path
            .strip_prefix("record/")
            .map(|id| id.parse::<u64>().unwrap());

        let body = match (request.method.as_str(), path, id) {
            (_, _, Some(id)) if !self.records.contains_key(&id) => {
                return json_response(404, &json!({}));
            }
            ("GET", _, Some(id)) => {
                json!({ "id": id, "target": format!("\"{}\"", self.records[&id][2]) })
            }
            ("GET", _, None) => {
                let subdomain = path
                    .strip_prefix("record?fieldType=TXT&subDomain=")
                    .unwrap();
                of_zone
                    .filter(|(_, record)| record[1] == subdomain)
                    .map(|(id, _)| *id)
                    .collect()
            }
            ("DELETE", _, Some(id)) => {
                self.records.remove(&id);
                Value::Null
            }
            ("POST", "record", _) => {
                let mut record: Value = serde_json::from_str(&request.body).unwrap();
                assert_eq!(record["fieldType"], "TXT");
                let text = |key: &str| record[key].as_str().unwrap().to_owned();
                self.last_id += 1;
                self.records.insert(
                    self.last_id,
                    [zone.to_owned(), text("subDomain"), text("target")],
                );
                record["id"] = self.last_id.into();
                record
            }
            ("POST", "refresh", _) => {
                self.published.insert(
                    zone.to_owned(),
                    of_zone.map(|(_, record)| record[2].clone()).collect(),
                );
                return MockResponse::Answer(200, String::new(), Vec::new());
            }
            _ => return json_response(400, &json!({ "message": "unexpected" })),
        };
        json_response(200, &body)
    }
}

async fn start() -> (StrictServer, Arc<Mutex<MockZones>>) {
    let zones = Arc::new(Mutex::new(MockZones::default()));
    let shared = Arc::clone(&zones);
    (
        StrictServer::start(move |request| shared.lock().respond(request)).await,
        zones,
    )
}

fn client(server: &StrictServer, budgets: &RequestBudgets) -> OvhClient {
    let secret = server.secret("secret", "AS");
    let consumer = server.secret("consumer", "CK");
    let login = OvhLogin::Application {
        key: "AK".to_owned(),
        secret,
        consumer,
    };

    let endpoint = server.endpoint("/1.0");
    let authorities = Some(server.authorities());
    OvhClient::new(
        OvhClientConfig {
            endpoint,
            authorities,
            login,
        },
        budgets,
    )
    .unwrap()
}

#[tokio::test]
async fn each_value_is_published_once_and_removed_alone() {
    let (server, zones) = start().await;
    let budgets = RequestBudgets::default();
    let first = client(&server, &budgets);
    let successor = client(&server, &budgets);
    for (client, value, is_present, published) in [
        (&first, "a", true, &["a"][..]),
        (&first, "a", true, &["a"]),
        (&successor, "a", true, &["a"]),
        (&first, "b", true, &["a", "b"]),
        (&successor, "a", false, &["b"]),
        (&first, "a", false, &["b"]),
        (&first, "b", false, &[]),
    ] {
        budgets.expire();
        client.set_txt(&[(NAME, value)], is_present).await.unwrap();
        assert_eq!(zones.lock().published["example.org"], published);
    }
}

#[tokio::test]
async fn a_record_goes_to_the_longest_zone_of_its_name() {
    let (server, zones) = start().await;
    let records = [(NAME, "a"), ("_acme-challenge.own.example.org", "b")];
    client(&server, &RequestBudgets::default())
        .set_txt(&records, true)
        .await
        .unwrap();

    let expected = [
        ["example.org", "_acme-challenge.meet", "a"],
        ["own.example.org", "_acme-challenge", "b"],
    ];
    let zones = zones.lock();
    assert!(zones.records.values().eq(&expected), "{:?}", zones.records);
    assert_eq!(zones.published.len(), 2);
}

#[tokio::test]
async fn many_records_wait_for_the_budget_and_displace_no_other_request() {
    let (server, zones) = start().await;
    let budgets = RequestBudgets::default();
    let client = client(&server, &budgets);
    let names: Vec<_> = (0..15)
        .map(|number| format!("_acme-challenge.n{number}.example.org"))
        .collect();
    let records: Vec<_> = names.iter().map(|name| (name.as_str(), "a")).collect();
    let change = async {
        client.set_txt(&records, true).await.unwrap();
        assert_eq!(zones.lock().published["example.org"].len(), 15);
        client.set_txt(&records, false).await.unwrap();
    };

    let count = |text: &str| {
        server
            .lines()
            .iter()
            .filter(|line| line.contains(text))
            .count()
    };

    let minutes = async {
        let budget = budgets.budget("ovh AK".to_owned(), 60, Duration::from_mins(1));
        for minute in 1..=4 {
            while count("/domain/") < 15 * minute {
                sleep(Duration::from_millis(10)).await;
            }
            sleep(Duration::from_millis(100)).await;
            assert_eq!(count("/domain/"), 15 * minute);
            assert_eq!(budget.admit(Priority::Routine), Ok(()));
            budgets.expire();
        }
    };

    timeout(Duration::from_secs(50), async {
        tokio::join!(change, minutes)
    })
    .await
    .unwrap();
    assert!(zones.lock().published["example.org"].is_empty());
    assert_eq!((count("/domain/"), count("/refresh")), (4 * 15 + 2, 2));
}

#[tokio::test]
async fn a_rejection_keeps_its_cause_and_a_rate_limit_only_delays() {
    let (server, zones) = start().await;
    let client = client(&server, &RequestBudgets::default());
    let add = async |name, rejection| {
        zones.lock().rejection = rejection;
        client.set_txt(&[(name, "a")], true).await
    };

    let error = add(
        NAME,
        Some((403, json!({ "errorCode": "INVALID_CREDENTIAL" }))),
    )
    .await
    .unwrap_err();
    assert!(
        error.contains("has expired") && !error.contains("no DNS zone"),
        "{error}"
    );

    let foreign = "_acme-challenge.example.net";
    let error = add(
        foreign,
        Some((403, json!({ "message": "This key is invalid" }))),
    )
    .await
    .unwrap_err();
    assert!(error.contains("This key is invalid"), "{error}");

    for rejection in [None, Some((404, json!({})))] {
        let error = add(foreign, rejection).await.unwrap_err();
        assert!(error.ends_with("/domain/zone/ZONE/*"), "{error}");
    }
    assert_eq!(add(NAME, Some((429, json!({})))).await, Ok(()));
}
