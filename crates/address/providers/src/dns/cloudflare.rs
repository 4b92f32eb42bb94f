//! DNS records at Cloudflare, through its API v4.
//!
//! A record changes by `PATCH`, which keeps `proxied`, the comment and the tags. `PUT` would reset
//! them, and a batch deletes before it adds.

#[cfg(test)]
mod tests;

use super::records::{Edit, Record, RecordSet, RecordType};
use super::token_api::{CallError, Dialect, TokenApi, TokenConfig};
use super::{ChangeLimits, DnsService, Reply};
use crate::RoutedError;
use crate::budget::{Priority, RequestBudgets};
use crate::https::segment;
use http::Method;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_connector::TlsSetupError;
use twinsite_connector::name_servers::possible_zones;
use twinsite_model::WallTime;
use twinsite_model::spec::NEW_RECORD_TTL;

const REQUESTS_MAX: u32 = 1_200;
const RATE_WINDOW: Duration = Duration::from_mins(5);
const RECORDS_PER_PAGE: usize = 100;
/// Number of pages after which a list counts as endless.
const PAGES_MAX: usize = 10;
/// The stored TTL that stands for "automatic", and the time that it means.
const AUTOMATIC_TTL: (u32, Duration) = (1, Duration::from_mins(5));
const EDIT_PERMISSION: &str = "#dns_records:edit";

const DIALECT: Dialect = Dialect {
    name: "Cloudflare",
    error_pointer: "/errors/0",
    token_remedy: "create an API token with the permission Zone / DNS / Edit for this zone",
    rate_limit_pause: RATE_WINDOW,
};

#[derive(Deserialize)]
struct List<T> {
    result: Vec<T>,
}

#[derive(Clone, Deserialize)]
struct Zone {
    id: String,
    name: String,
    /// The rights of the token. Cloudflare calls the field legacy, and may omit it.
    permissions: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct StoredRecord {
    id: String,
    name: String,
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    content: String,
    ttl: u32,
    proxied: Option<bool>,
}

impl StoredRecord {
    fn cache_time(&self) -> Duration {
        match AUTOMATIC_TTL {
            (code, ttl) if self.ttl == code => ttl,
            _ => Duration::from_secs(self.ttl.into()),
        }
    }
}

/// The response to a change.
#[derive(Deserialize)]
struct Outcome {
    success: Option<bool>,
    #[serde(rename = "result")]
    _result: IgnoredAny,
}

pub(super) struct Cloudflare {
    api: TokenApi,
    /// The zone of each name.
    zones: Mutex<BTreeMap<String, Zone>>,
}

impl Cloudflare {
    pub(super) fn new(
        config: TokenConfig,
        budgets: &RequestBudgets,
    ) -> Result<Self, TlsSetupError> {
        let budget = budgets.budget("cloudflare".to_owned(), REQUESTS_MAX, RATE_WINDOW);
        Ok(Self {
            api: TokenApi::new(config, budget, DIALECT)?,
            zones: Mutex::default(),
        })
    }

    /// Finds the innermost zone of a name that the token can see.
    async fn look_up_zone(&self, name: &str, priority: Priority) -> Result<Zone, RoutedError> {
        for domain in possible_zones(name).filter(|domain| !domain.starts_with('_')) {
            let path = format!("/zones?name={}", segment(domain));
            let zones: List<Zone> = self.api.get(&path, priority).await?;
            if let Some(zone) = zones.result.into_iter().find(|zone| zone.name == domain) {
                self.zones.lock().insert(name.to_owned(), zone.clone());
                return Ok(zone);
            }
        }

        let remedy = DIALECT.token_remedy;
        Err(RoutedError::Refused(format!(
            "Cloudflare shows no zone for {name}; {remedy}"
        )))
    }

    /// Returns the records of a name, of all types.
    async fn list(
        &self,
        zone: &Zone,
        name: &str,
        priority: Priority,
    ) -> Result<Vec<StoredRecord>, CallError> {
        let mut records = Vec::new();
        for page in 1..=PAGES_MAX {
            let path = format!(
                "/zones/{}/dns_records?name.exact={}&per_page={RECORDS_PER_PAGE}&page={page}",
                segment(&zone.id),
                segment(name)
            );
            let list: List<StoredRecord> = self.api.get(&path, priority).await?;
            let is_last = list.result.len() < RECORDS_PER_PAGE;
            records.extend(list.result);
            if is_last {
                break;
            }
        }

        records.retain(|record| record.name.eq_ignore_ascii_case(name));
        Ok(records)
    }

    async fn read_set(
        &self,
        name: &str,
        kind: RecordType,
        priority: Priority,
    ) -> Result<RecordSet, RoutedError> {
        let known = self.zones.lock().get(name).cloned();
        let zone = match known {
            Some(zone) => zone,
            None => self.look_up_zone(name, priority).await?,
        };
        let listed = self.list(&zone, name, priority).await;
        if listed.as_ref().is_err_and(CallError::is_rejection) {
            // A zone that is created again has another ID.
            self.zones.lock().remove(name);
        }

        // One proxied address makes Cloudflare proxy the whole name.
        let mut stored = listed?;
        let is_proxied =
            kind != RecordType::Txt && stored.iter().any(|it| it.proxied == Some(true));
        stored.retain(|record| record.kind == kind.as_str());

        // Clients cache the proxy's address, which a failover does not change.
        let ttl = if is_proxied {
            Duration::ZERO
        } else {
            let ttls = stored.iter().map(StoredRecord::cache_time);
            ttls.max().unwrap_or_default()
        };

        let records = stored.into_iter().map(|record| Record {
            id: record.id,
            stored_ttl: Some(record.ttl),
            ..Record::with_value(record.content.trim_matches('"'))
        });
        Ok(RecordSet {
            name: name.to_owned(),
            kind,
            zone: zone.id,
            records: records.collect(),
            ttl,
            is_proxied,
        })
    }

    async fn apply(
        &self,
        set: &RecordSet,
        edit: &Edit,
        limits: ChangeLimits,
    ) -> Result<(), RoutedError> {
        let records = format!("/zones/{}/dns_records", segment(&set.zone));
        let path_of = |record: &Record| format!("{records}/{}", segment(&record.id));
        let fields = |value: &str, ttl: Option<u32>| {
            json!({
                "name": set.name,
                "type": set.kind.as_str(),
                "content": set.kind.quote(value),
                "ttl": ttl.map_or(NEW_RECORD_TTL.as_secs(), u64::from),
            })
        };

        let (method, path, body) = match edit {
            Edit::Replace(record, value) => {
                let body = fields(value, record.stored_ttl);
                (Method::PATCH, path_of(record), Some(body))
            }
            Edit::Remove(record) => (Method::DELETE, path_of(record), None),
            Edit::Add(value) => {
                let mut body = fields(value, set.is_proxied.then_some(AUTOMATIC_TTL.0));
                body["proxied"] = set.is_proxied.into();
                (Method::POST, records.clone(), Some(body))
            }
        };

        let outcome: Outcome = self.api.change(method, &path, body, limits).await?;
        if outcome.success == Some(false) {
            let why = format!(
                "Cloudflare reports no success for the record of {}",
                set.name
            );
            return Err(RoutedError::Unanswered(why));
        }
        Ok(())
    }
}

impl DnsService for Cloudflare {
    fn read<'a>(
        &'a self,
        name: &'a str,
        kind: RecordType,
        priority: Priority,
    ) -> Reply<'a, RecordSet> {
        Box::pin(self.read_set(name, kind, priority))
    }

    fn edit<'a>(
        &'a self,
        set: &'a RecordSet,
        edits: &'a [Edit],
        limits: ChangeLimits,
    ) -> Reply<'a, ()> {
        Box::pin(async move {
            for edit in edits {
                self.apply(set, edit, limits).await?;
            }
            Ok(())
        })
    }

    fn check_rights<'a>(&'a self, set: &'a RecordSet) -> Reply<'a, Vec<String>> {
        Box::pin(async move {
            let zone = self.look_up_zone(&set.name, Priority::Routine).await?;
            let permissions = zone.permissions.unwrap_or_default();
            if permissions.is_empty() || permissions.iter().any(|it| it == EDIT_PERMISSION) {
                return Ok(Vec::new());
            }

            let remedy = DIALECT.token_remedy;
            Ok(vec![format!(
                "the token may not change the records of {}; {remedy}",
                zone.name
            )])
        })
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        self.api.credentials_modified()
    }
}
