//! TXT records in OVH's DNS zones (`/domain/zone`), for the ACME challenge `dns-01`. The requests
//! share OVH's rate limit with the moves of floating IPs. `background` therefore waits until the
//! limit has room to spare.
//!
//! An edit takes effect once the call `refresh` publishes its zone.

use super::OvhClient;
use super::client::CallError;
use crate::https::segment;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::BTreeSet;

/// Time to live of a record, in seconds. It is OVH's minimum.
const TTL: u32 = 60;
/// Error codes of credentials that are valid for no request at all.
const INVALID_CREDENTIALS: [&str; 4] = [
    "INVALID_CREDENTIAL",
    "NOT_CREDENTIAL",
    "INVALID_KEY",
    "INVALID_SIGNATURE",
];
/// The remedy for a missing permission.
const GRANT: &str = "grant the credentials GET, POST and DELETE on /domain/zone/ZONE/*";

#[derive(Deserialize)]
struct Record {
    id: u64,
    target: String,
}

/// The place of a record, which saves the search for it.
pub(super) struct CreatedRecord {
    zone: String,
    id: u64,
}

/// The knowledge about zones during one change.
#[derive(Default)]
struct Zones {
    /// Domains that are no zone of these credentials.
    absent: BTreeSet<String>,
    /// Zones that must be published.
    edited: BTreeSet<String>,
}

/// Whether an error concerns only the domain in the request, so that another one may be the zone.
pub(super) fn is_other_zone(error: &CallError) -> bool {
    let is_forbidden = matches!(
        error,
        CallError::Status {
            status: StatusCode::FORBIDDEN,
            ..
        }
    );
    error.is_not_found() || (is_forbidden && !INVALID_CREDENTIALS.contains(&error.code()))
}

pub(super) fn zone_path(zone: &str, rest: &str) -> String {
    format!("/domain/zone/{}/{rest}", segment(zone))
}

fn describe(error: &CallError) -> String {
    // The general remedy for this code names the permissions for addresses.
    if error.code() == "NOT_GRANTED_CALL" {
        format!("OVH answers 403, NOT_GRANTED_CALL; {GRANT}")
    } else {
        error.to_string()
    }
}

fn failed(name: &str, error: &CallError) -> String {
    format!(
        "the TXT record `{name}` cannot be changed: {}",
        describe(error)
    )
}

impl OvhClient {
    /// Adds or removes values of TXT records, given as name and value, and publishes each zone
    /// once. Other values stay. A removal continues after an error. Many records take minutes.
    pub async fn set_txt(&self, records: &[(&str, &str)], is_present: bool) -> Result<(), String> {
        let mut zones = Zones::default();
        let mut result = Ok(());
        for (name, value) in records {
            if is_present {
                self.add(name, value, &mut zones).await?;
            } else {
                result = result.and(self.remove(name, value, &mut zones).await);
            }
        }

        for zone in &zones.edited {
            let published = self.send(&Method::POST, &zone_path(zone, "refresh")).await;
            let failed = |error| {
                format!(
                    "the DNS zone `{zone}` cannot be published: {}",
                    describe(&error)
                )
            };
            result = result.and(published.map_err(failed));
        }

        result
    }

    async fn add(&self, name: &str, value: &str, zones: &mut Zones) -> Result<(), String> {
        let (subdomain, zone, ids) = self.find(name, value, zones).await?;
        if ids.is_empty() {
            let body =
                json!({ "fieldType": "TXT", "subDomain": subdomain, "target": value, "ttl": TTL });
            let path = zone_path(zone, "record");
            let body = body.to_string();
            let record = self
                .client
                .background::<Record>(&Method::POST, &path, &body)
                .await;

            let id = record.map_err(|error| failed(name, &error))?.id;
            let created = CreatedRecord {
                zone: zone.to_owned(),
                id,
            };
            self.created
                .lock()
                .insert((name.to_owned(), value.to_owned()), created);
        }

        // An earlier attempt may have created the record without publishing it.
        zones.edited.insert(zone.to_owned());
        Ok(())
    }

    async fn remove(&self, name: &str, value: &str, zones: &mut Zones) -> Result<(), String> {
        let created = self
            .created
            .lock()
            .remove(&(name.to_owned(), value.to_owned()));
        let (zone, ids) = match created {
            Some(CreatedRecord { zone, id }) => (zone, vec![id]),
            None => self
                .find(name, value, zones)
                .await
                .map(|(_, zone, ids)| (zone.to_owned(), ids))?,
        };
        zones.edited.insert(zone.clone());

        for id in ids {
            match self
                .send(&Method::DELETE, &zone_path(&zone, &format!("record/{id}")))
                .await
            {
                Err(error) if !error.is_not_found() => return Err(failed(name, &error)),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Splits `name` into subdomain and zone, and returns both with the IDs of the name's TXT
    /// records that equal `value`. Adds unknown and forbidden domains to `zones.absent`, so that
    /// later searches skip them. Fails if no parent domain is an accessible zone.
    async fn find<'a>(
        &self,
        name: &'a str,
        value: &str,
        zones: &mut Zones,
    ) -> Result<(&'a str, &'a str, Vec<u64>), String> {
        let mut denial = None;
        // A key may have rights for one zone only, so each parent domain is tried instead of
        // listing the zones. The longest one comes first, because a subdomain may be a zone of its
        // own.
        for (dot, _) in name.match_indices('.') {
            let subdomain = &name[..dot];
            let zone = &name[dot + 1..];

            // A top-level domain is no customer's zone, and an absent one has been tried already.
            if !zone.contains('.') || zones.absent.contains(zone) {
                continue;
            }

            let path = zone_path(
                zone,
                &format!("record?fieldType=TXT&subDomain={}", segment(subdomain)),
            );

            match self.client.background(&Method::GET, &path, "").await {
                Ok(ids) => {
                    // OVH lists only IDs, so each record's value needs another request.
                    let ids = self.with_value(zone, ids, value).await;
                    return Ok((subdomain, zone, ids.map_err(|error| failed(name, &error))?));
                }
                // This domain is no zone of the customer, but a shorter one may be.
                Err(error) if error.is_not_found() => {}

                // With valid credentials, a denial concerns only this domain, so the search
                // continues.
                Err(error) if is_other_zone(&error) => denial = Some(error),
                Err(error) => return Err(failed(name, &error)),
            }
            zones.absent.insert(zone.to_owned());
        }

        let why = denial.map_or_else(
            || format!("check that the zone belongs to this customer, and {GRANT}"),
            |error| describe(&error),
        );
        Err(format!("OVH shows no DNS zone for `{name}`: {why}"))
    }

    /// Returns those of the records that have the value.
    async fn with_value(
        &self,
        zone: &str,
        ids: Vec<u64>,
        value: &str,
    ) -> Result<Vec<u64>, CallError> {
        let mut found = Vec::new();
        for id in ids {
            let path = zone_path(zone, &format!("record/{id}"));
            let record: Record = self.client.background(&Method::GET, &path, "").await?;
            if record.target.trim_matches('"') == value {
                found.push(id);
            }
        }
        Ok(found)
    }

    /// Sends a request without a body, and ignores the body of its response.
    async fn send(&self, method: &Method, path: &str) -> Result<(), CallError> {
        self.client
            .background::<IgnoredAny>(method, path, "")
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests;
