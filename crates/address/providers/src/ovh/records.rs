//! Address records in OVH's DNS zones (`/domain/zone`). They share the credentials and the rate limit
//! with the moves of addresses.
//!
//! `PUT` changes one record in place, and the call `refresh` then publishes the zone.

#[cfg(test)]
mod tests;

use super::OvhClient;
use super::client::CallError;
use super::credential::NeededRight;
use super::dns::{is_other_zone, zone_path};
use crate::budget::Priority;
use crate::dns::records::{Edit, Record, RecordSet, RecordType, relative_name};
use crate::dns::{ChangeLimits, DnsService, Reply};
use crate::https::segment;
use crate::{DnsClient, RoutedError};
use futures_util::future::try_join_all;
use http::Method;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use twinsite_connector::name_servers::possible_zones;
use twinsite_floating_ip::ProviderFuture;
use twinsite_model::WallTime;
use twinsite_model::spec::NEW_RECORD_TTL;

/// The usual default of a zone, for a record without a TTL. The name servers show the true value.
const ZONE_TTL: u32 = 3_600;
const GRANT: &str = "grant the credentials GET, POST, PUT and DELETE on /domain/zone/ZONE/*";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredRecord {
    id: u64,
    field_type: String,
    sub_domain: Option<String>,
    target: String,
    ttl: Option<u32>,
}

struct OvhZones {
    ovh: OvhClient,
    /// The zone of each name.
    zones: Mutex<BTreeMap<String, String>>,
}

impl OvhClient {
    /// Returns the client for the customer's DNS zones.
    pub fn dns(&self) -> DnsClient {
        DnsClient(Arc::new(OvhZones {
            ovh: self.clone(),
            zones: Mutex::default(),
        }))
    }
}

/// Converts an error. The general remedy for a missing right names the rights for addresses.
fn with_remedy(error: CallError) -> RoutedError {
    if error.code() == "NOT_GRANTED_CALL" {
        RoutedError::Refused(format!("OVH answers 403, NOT_GRANTED_CALL; {GRANT}"))
    } else {
        error.into()
    }
}

impl OvhZones {
    /// Returns the zone of a name, and the IDs of the records that may belong to a set. A key may
    /// have rights for one zone only, so each possible zone is tried.
    async fn list(
        &self,
        name: &str,
        kind: RecordType,
        priority: Priority,
    ) -> Result<(String, Vec<u64>), RoutedError> {
        let known = self.zones.lock().get(name).cloned();
        let unknown = possible_zones(name).filter(|zone| known.as_deref() != Some(zone));
        let zones: Vec<_> = known.as_deref().into_iter().chain(unknown).collect();

        for zone in zones {
            let subdomain = segment(relative_name(name, zone));
            let path = zone_path(
                zone,
                &format!("record?fieldType={kind}&subDomain={subdomain}"),
            );
            match self.ovh.client.read(&path, priority).await {
                Ok(ids) => {
                    self.zones.lock().insert(name.to_owned(), zone.to_owned());
                    return Ok((zone.to_owned(), ids));
                }
                Err(error) if is_other_zone(&error) => {}
                Err(error) => return Err(with_remedy(error)),
            }
        }

        Err(RoutedError::Refused(format!(
            "OVH shows no DNS zone for {name}; check that it belongs to this customer, and {GRANT}"
        )))
    }

    async fn read_set(
        &self,
        name: &str,
        kind: RecordType,
        priority: Priority,
    ) -> Result<RecordSet, RoutedError> {
        let (zone, ids) = self.list(name, kind, priority).await?;
        let paths: Vec<_> = ids
            .iter()
            .map(|id| zone_path(&zone, &format!("record/{id}")))
            .collect();
        let reads = paths
            .iter()
            .map(|path| self.ovh.client.read(path, priority));
        let mut stored: Vec<StoredRecord> = try_join_all(reads).await.map_err(with_remedy)?;

        // OVH's filters are SQL patterns, so they may match the records of other names.
        let subdomain = relative_name(name, &zone);
        stored.retain(|record| {
            let own = record.sub_domain.as_deref().unwrap_or_default();
            own.eq_ignore_ascii_case(subdomain) && record.field_type == kind.as_str()
        });

        let ttls = stored
            .iter()
            .map(|it| it.ttl.filter(|ttl| *ttl > 0).unwrap_or(ZONE_TTL));
        let ttl = Duration::from_secs(ttls.max().unwrap_or_default().into());
        let records = stored.into_iter().map(|record| Record {
            id: record.id.to_string(),
            stored_ttl: record.ttl,
            ..Record::with_value(record.target)
        });

        Ok(RecordSet {
            name: name.to_owned(),
            kind,
            zone,
            records: records.collect(),
            ttl,
            is_proxied: false,
        })
    }

    async fn apply(
        &self,
        set: &RecordSet,
        edit: &Edit,
        limits: ChangeLimits,
    ) -> Result<(), RoutedError> {
        let path_of = |record: &Record| zone_path(&set.zone, &format!("record/{}", record.id));
        let subdomain = set.relative_name();

        match edit {
            Edit::Replace(record, value) => {
                let body =
                    json!({ "subDomain": subdomain, "target": value, "ttl": record.stored_ttl });
                self.send(Method::PUT, &path_of(record), body.to_string(), limits)
                    .await
            }
            Edit::Remove(record) => {
                self.send(Method::DELETE, &path_of(record), String::new(), limits)
                    .await
            }
            Edit::Add(value) => {
                let body = json!({
                    "fieldType": set.kind.as_str(),
                    "subDomain": subdomain,
                    "target": value,
                    "ttl": NEW_RECORD_TTL.as_secs(),
                });
                let path = zone_path(&set.zone, "record");
                self.send(Method::POST, &path, body.to_string(), limits)
                    .await
            }
        }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
        limits: ChangeLimits,
    ) -> Result<(), RoutedError> {
        let ChangeLimits { priority, until } = limits;
        let sent = self
            .ovh
            .client
            .send_once(&method, path, body, priority, until)
            .await;
        sent.map(drop).map_err(with_remedy)
    }
}

impl DnsService for OvhZones {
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

    fn publish<'a>(&'a self, names: &'a [String], limits: ChangeLimits) -> Reply<'a, ()> {
        let known = self.zones.lock();
        let zones: BTreeSet<_> = names
            .iter()
            .filter_map(|name| known.get(name))
            .cloned()
            .collect();

        Box::pin(async move {
            for zone in zones {
                let path = zone_path(&zone, "refresh");
                self.send(Method::POST, &path, String::new(), limits)
                    .await?;
            }
            Ok(())
        })
    }

    fn check_rights<'a>(&'a self, set: &'a RecordSet) -> Reply<'a, Vec<String>> {
        Box::pin(async move {
            let id = set.records.first().map_or("0", |record| &record.id);
            let record = zone_path(&set.zone, &format!("record/{id}"));
            let refresh = zone_path(&set.zone, "refresh");
            let rule = zone_path(&set.zone, "*");
            let needed = [("PUT", &record), ("POST", &refresh)].map(|(method, path)| NeededRight {
                method,
                path,
                rule: &rule,
            });

            let findings = self.ovh.client.check_credential(&needed).await;
            findings.ok_or_else(|| RoutedError::Deferred("the rate limit is near".to_owned()))
        })
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        self.ovh.client.credentials_modified()
    }

    fn set_txt<'a>(
        &'a self,
        records: &'a [(&'a str, &'a str)],
        is_present: bool,
    ) -> ProviderFuture<'a, Result<(), String>> {
        Box::pin(self.ovh.set_txt(records, is_present))
    }
}
