//! TXT records in OVH's DNS zones (`/domain/zone`), for the ACME challenge `dns-01`.

use super::OvhClient;
use super::client::CallError;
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
            match self.0.read(&format!("{zone}/record?fieldType=TXT&subDomain={}", segment(subdomain))).await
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
            if self.0.read::<Record>(&path).await?.target.trim_matches('"') == value {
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
