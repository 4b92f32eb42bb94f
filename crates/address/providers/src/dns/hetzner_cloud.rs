//! DNS records at Hetzner, through its Cloud API.
//!
//! `set_records` replaces a whole set in one step, and keeps its TTL and labels. Every change is an
//! *action*, which Hetzner runs after its response.

#[cfg(test)]
mod tests;

use super::records::{Edit, Record, RecordSet, RecordType, after_edits, relative_name};
use super::token_api::{Dialect, TokenApi, TokenConfig};
use super::{ChangeLimits, DnsService, Reply};
use crate::RoutedError;
use crate::budget::{Priority, RequestBudgets};
use crate::https::segment;
use http::Method;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use twinsite_connector::TlsSetupError;
use twinsite_connector::name_servers::possible_zones;
use twinsite_floating_ip::boot_now;
use twinsite_model::WallTime;
use twinsite_model::spec::NEW_RECORD_TTL;

const REQUESTS_MAX: u32 = 3_600;
const RATE_WINDOW: Duration = Duration::from_hours(1);
const ACTION_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time allowed for the check of the token.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

const DIALECT: Dialect = Dialect {
    name: "Hetzner",
    error_pointer: "/error",
    token_remedy: "create an API token with Read & Write in the project of this zone",
    // Hetzner restores one request a second.
    rate_limit_pause: Duration::from_secs(10),
};

#[derive(Deserialize)]
struct ZoneResponse {
    zone: Zone,
}

#[derive(Clone, Deserialize)]
struct Zone {
    name: String,
    /// The TTL of a set that has none.
    ttl: u32,
}

#[derive(Deserialize)]
struct SetResponse {
    rrset: StoredSet,
}

#[derive(Default, Deserialize)]
struct StoredSet {
    ttl: Option<u32>,
    records: Vec<StoredRecord>,
    #[serde(default)]
    protection: Protection,
}

#[derive(Default, Deserialize)]
struct Protection {
    change: bool,
}

#[derive(Deserialize, Serialize)]
struct StoredRecord {
    value: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    comment: Option<String>,
}

#[derive(Deserialize)]
struct ActionResponse {
    action: Action,
}

#[derive(Deserialize)]
struct Action {
    id: u64,
    status: String,
    error: Option<ActionError>,
}

#[derive(Deserialize)]
struct ActionError {
    code: String,
    message: String,
}

pub(super) struct HetznerCloud {
    api: TokenApi,
    /// The zone of each name.
    zones: Mutex<BTreeMap<String, Zone>>,
}

/// Returns the path of a set. Hetzner writes the zone's own name as `@`.
///
/// Hetzner does not decode the set's name, so `@` and `*` must stay as they are. A valid name has no
/// other character that a path would need encoded.
fn set_path(zone: &str, name: &str, kind: RecordType) -> String {
    let name = match relative_name(name, zone) {
        "" => "@",
        relative => relative,
    };
    format!("/zones/{}/rrsets/{name}/{kind}", segment(zone))
}

impl HetznerCloud {
    pub(super) fn new(
        config: TokenConfig,
        budgets: &RequestBudgets,
    ) -> Result<Self, TlsSetupError> {
        let budget = budgets.budget("hetzner-cloud".to_owned(), REQUESTS_MAX, RATE_WINDOW);
        Ok(Self {
            api: TokenApi::new(config, budget, DIALECT)?,
            zones: Mutex::default(),
        })
    }

    /// Finds the zone of a name. The shortest domain is tried first, because it usually is the zone.
    async fn zone_of(&self, name: &str, priority: Priority) -> Result<Zone, RoutedError> {
        if let Some(zone) = self.zones.lock().get(name) {
            return Ok(zone.clone());
        }

        for domain in possible_zones(name).rev() {
            match self
                .api
                .get(&format!("/zones/{}", segment(domain)), priority)
                .await
            {
                Ok(ZoneResponse { zone }) => {
                    self.zones.lock().insert(name.to_owned(), zone.clone());
                    return Ok(zone);
                }
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error.into()),
            }
        }

        let remedy = DIALECT.token_remedy;
        Err(RoutedError::Refused(format!(
            "Hetzner shows no zone for {name}; {remedy}"
        )))
    }

    async fn stored_set(&self, path: &str, priority: Priority) -> Result<StoredSet, RoutedError> {
        match self.api.get(path, priority).await {
            Ok(SetResponse { rrset }) => Ok(rrset),
            Err(error) if error.is_not_found() => Ok(StoredSet::default()),
            Err(error) => Err(error.into()),
        }
    }

    async fn read_set(
        &self,
        name: &str,
        kind: RecordType,
        priority: Priority,
    ) -> Result<RecordSet, RoutedError> {
        let zone = self.zone_of(name, priority).await?;
        let path = set_path(&zone.name, name, kind);
        let stored = self.stored_set(&path, priority).await?;

        let ttl = if stored.records.is_empty() {
            0
        } else {
            stored.ttl.unwrap_or(zone.ttl)
        };
        let records = stored.records.into_iter().map(|record| Record {
            comment: record.comment,
            ..Record::with_value(record.value.trim_matches('"'))
        });

        Ok(RecordSet {
            name: name.to_owned(),
            kind,
            zone: zone.name,
            records: records.collect(),
            ttl: Duration::from_secs(ttl.into()),
            is_proxied: false,
        })
    }

    async fn apply(
        &self,
        set: &RecordSet,
        edits: &[Edit],
        limits: ChangeLimits,
    ) -> Result<(), RoutedError> {
        // Only `add_records` creates a set, and only `remove_records` deletes one.
        let (action, records) = match edits {
            [Edit::Add(value)] => ("add_records", vec![Record::with_value(value)]),
            [Edit::Remove(record)] if set.kind == RecordType::Txt => {
                ("remove_records", vec![record.clone()])
            }
            _ => ("set_records", after_edits(&set.records, edits)),
        };

        let records = records.into_iter().map(|record| StoredRecord {
            value: set.kind.quote(&record.value),
            comment: record.comment,
        });
        let mut body = json!({ "records": records.collect::<Vec<_>>() });
        if set.records.is_empty() {
            body["ttl"] = NEW_RECORD_TTL.as_secs().into();
        }

        let path = format!(
            "{}/actions/{action}",
            set_path(&set.zone, &set.name, set.kind)
        );
        let ActionResponse { action } = self
            .api
            .change(Method::POST, &path, Some(body), limits)
            .await?;

        // The change is accepted. If its action outlasts the call, the name servers show the result.
        let patience = limits.until.since(boot_now()) / 2;
        let ended = timeout(patience, self.wait_for(action, limits.priority)).await;
        ended.unwrap_or(Ok(()))
    }

    /// Waits for the end of an action, and returns its error.
    async fn wait_for(&self, mut action: Action, priority: Priority) -> Result<(), RoutedError> {
        let path = format!("/zones/actions/{}", action.id);
        while action.status == "running" {
            sleep(ACTION_POLL_INTERVAL).await;
            if let Ok(ActionResponse { action: newer }) = self.api.get(&path, priority).await {
                action = newer;
            }
        }

        if action.status == "success" {
            return Ok(());
        }
        let cause = action
            .error
            .map(|it| format!(": {}, {}", it.code, it.message));
        let why = format!(
            "Hetzner's action {} has failed{}",
            action.id,
            cause.unwrap_or_default()
        );
        Err(RoutedError::Refused(why))
    }

    async fn missing_rights(&self, set: &RecordSet) -> Result<Vec<String>, RoutedError> {
        // An update without fields changes nothing, and a read-only token may not send it.
        let limits = ChangeLimits {
            priority: Priority::Routine,
            until: boot_now() + CHECK_TIMEOUT,
        };
        let path = format!("/zones/{}", segment(&set.zone));
        let _: IgnoredAny = self
            .api
            .change(Method::PUT, &path, Some(json!({})), limits)
            .await?;

        let path = set_path(&set.zone, &set.name, set.kind);
        let stored = self.stored_set(&path, limits.priority).await?;
        let protected = stored.protection.change.then(|| {
            let RecordSet { name, kind, .. } = set;
            format!("the {kind} record of {name} is protected from changes; remove that protection")
        });
        Ok(protected.into_iter().collect())
    }
}

impl DnsService for HetznerCloud {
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
        Box::pin(self.apply(set, edits, limits))
    }

    fn check_rights<'a>(&'a self, set: &'a RecordSet) -> Reply<'a, Vec<String>> {
        Box::pin(self.missing_rights(set))
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        self.api.credentials_modified()
    }
}
