//! TXT records in OVH's DNS zones (`/domain/zone`), for the ACME challenge `dns-01`.

use super::OvhClient;
use super::client::CallError;
use crate::routed::budget::Priority;
use crate::routed::https::segment;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;

/// Time to live of a record, in seconds. It is OVH's minimum.
const TTL: u32 = 60;

#[derive(Deserialize)]
struct Record {
    target: String,
}

impl OvhClient {
    /// Adds or removes one value of a TXT record, and publishes the zone. Other values stay.
    pub async fn set_txt(&self, name: &str, value: &str, is_present: bool) -> Result<(), String> {
        let failed = |error: CallError| format!("the TXT record `{name}` cannot be changed: {error}");
        // A key may have rights for one zone only, so each parent domain is tried instead of listing the zones.
        for (dot, _) in name.match_indices('.') {
            let (subdomain, zone) = (&name[..dot], format!("/domain/zone/{}", segment(&name[dot + 1..])));
            match self
                .0
                .read(
                    &format!("{zone}/record?fieldType=TXT&subDomain={}", segment(subdomain)),
                    Priority::Awaited,
                )
                .await
            {
                Ok(ids) => {
                    return self.set_in_zone(&zone, subdomain, ids, value, is_present).await.map_err(failed);
                }
                Err(CallError::Said { status: StatusCode::NOT_FOUND | StatusCode::FORBIDDEN, .. }) => {}
                Err(error) => return Err(failed(error)),
            }
        }
        Err(format!(
            "OVH shows no DNS zone for `{name}`: grant the credentials GET, POST and DELETE on /domain/zone/ZONE/*"
        ))
    }

    async fn set_in_zone(
        &self,
        zone: &str,
        subdomain: &str,
        ids: Vec<u64>,
        value: &str,
        is_present: bool,
    ) -> Result<(), CallError> {
        let mut exists = false;
        for id in ids {
            let path = format!("{zone}/record/{id}");
            if self.0.read::<Record>(&path, Priority::Awaited).await?.target.trim_matches('"') == value {
                exists = true;
                if !is_present {
                    self.0.send(&Method::DELETE, &path, String::new()).await?;
                }
            }
        }
        if is_present && !exists {
            let record = json!({ "fieldType": "TXT", "subDomain": subdomain, "target": value, "ttl": TTL });
            self.0.send(&Method::POST, &format!("{zone}/record"), record.to_string()).await?;
        }
        self.0.send(&Method::POST, &format!("{zone}/refresh"), String::new()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routed::strict_server::{RecordedRequest, StrictServer, json_response};
    use crate::routed::{OvhClientConfig, OvhLogin};
    use serde_json::Value;
    use std::collections::BTreeMap;
    use std::sync::{Arc, Mutex};

    /// The values of `_acme-challenge.meet` in the zone `example.org`: edited, and published.
    #[derive(Default)]
    struct Zone(BTreeMap<u64, String>, Vec<String>);

    impl Zone {
        fn respond(&mut self, request: &RecordedRequest) -> (u16, Value) {
            if request.path == "/1.0/auth/time" {
                return (200, json!(1_800_000_000));
            }
            let Some(path) = request.path.strip_prefix("/1.0/domain/zone/example.org/") else {
                return (403, json!({ "message": "This call has not been granted" }));
            };
            let id = path.strip_prefix("record/").map(|id| id.parse::<u64>().unwrap());
            match (request.method.as_str(), path, id) {
                ("GET", "record?fieldType=TXT&subDomain=_acme-challenge.meet", _) => {
                    return (200, json!(self.0.keys().collect::<Vec<_>>()));
                }
                ("GET", _, Some(id)) => return (200, json!({ "target": format!("\"{}\"", self.0[&id]) })),
                ("DELETE", _, Some(id)) => drop(self.0.remove(&id)),
                ("POST", "record", _) => {
                    let record: Value = serde_json::from_str(&request.body).unwrap();
                    assert_eq!(
                        (&record["fieldType"], &record["subDomain"]),
                        (&json!("TXT"), &json!("_acme-challenge.meet"))
                    );
                    self.0.insert(self.0.len() as u64, record["target"].as_str().unwrap().to_owned());
                }
                ("POST", "refresh", _) => self.1 = self.0.values().cloned().collect(),
                _ => return (400, json!({ "message": "unexpected" })),
            }
            (200, Value::Null)
        }
    }

    #[tokio::test]
    async fn each_value_is_published_once_and_removed_alone() {
        let zone = Arc::new(Mutex::new(Zone::default()));
        let shared = Arc::clone(&zone);
        let server = StrictServer::start(move |request| {
            let (status, body) = shared.lock().unwrap().respond(request);
            json_response(status, &body)
        })
        .await;
        let (secret, consumer) = (server.secret("secret", "AS"), server.secret("consumer", "CK"));
        let login = OvhLogin::Application { key: "AK".to_owned(), secret, consumer };
        let config = OvhClientConfig {
            endpoint: server.endpoint("/1.0"),
            authorities: Some(server.authorities()),
            login,
        };
        let client = OvhClient::new(config, &crate::routed::RequestBudgets::default()).unwrap();
        for (value, is_present, published) in [
            ("a", true, &["a"][..]),
            ("a", true, &["a"]),
            ("b", true, &["a", "b"]),
            ("a", false, &["b"]),
            ("a", false, &["b"]),
        ] {
            client.set_txt("_acme-challenge.meet.example.org", value, is_present).await.unwrap();
            assert_eq!(zone.lock().unwrap().1, published);
        }
        let error = client.set_txt("_acme-challenge.example.net", "a", true).await.unwrap_err();
        assert!(error.contains("/domain/zone/ZONE/*"), "{error}");
    }
}
