//! Address records through the operator's program. The program only writes, because the zone's name
//! servers show the present records. `docs/reference/dns-services.md` describes its requests.

use super::group::{RunError, run};
use super::{ExecClient, VERSION};
use crate::budget::Priority;
use crate::dns::published::{self, NameServers};
use crate::dns::records::{Edit, Record, RecordSet, RecordType, after_edits};
use crate::dns::{ChangeLimits, DnsService, Reply};
use crate::{DnsClient, RoutedError};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use twinsite_floating_ip::{ProviderFuture, boot_now};
use twinsite_model::spec::NEW_RECORD_TTL;
use twinsite_model::{BootTime, WallTime};

pub(super) struct DnsProgram {
    pub(super) client: ExecClient,
    pub(super) name_servers: NameServers,
}

impl ExecClient {
    /// Returns the client for a program that changes DNS records.
    pub fn dns(&self) -> DnsClient {
        DnsClient(Arc::new(DnsProgram {
            client: self.clone(),
            name_servers: NameServers::of_this_host(),
        }))
    }
}

impl DnsProgram {
    async fn read_set(&self, name: &str, kind: RecordType) -> Result<RecordSet, RoutedError> {
        let responses = self.name_servers.ask(name, kind).await;
        if responses.is_empty() {
            return Err(RoutedError::Refused(format!(
                "no name server of {name} responds; check the zone's NS records, and allow \
                 outgoing UDP to port 53"
            )));
        }

        // The servers differ while a change spreads. A value of any of them may be stored.
        let values: BTreeSet<_> = responses.iter().flat_map(|(_, it)| &it.values).collect();
        Ok(RecordSet {
            name: name.to_owned(),
            kind,
            zone: String::new(),
            records: values.into_iter().map(Record::with_value).collect(),
            ttl: published::longest_ttl(&responses),
            is_proxied: false,
        })
    }

    /// Runs the program with a request about a set. Exit code 0 means success.
    async fn call(
        &self,
        set: &RecordSet,
        mut request: Value,
        until: Option<BootTime>,
    ) -> Result<(), RoutedError> {
        let config = &*self.client.0;
        let time_left = until.map_or(config.timeout, |until| until.since(boot_now()));
        let timeout = time_left.min(config.timeout);

        request["version"] = VERSION.into();
        request["name"] = set.name.as_str().into();
        request["type"] = set.kind.as_str().into();
        request["within_ms"] = u64::try_from(timeout.as_millis())
            .unwrap_or(u64::MAX)
            .into();

        let line = format!("{request}\n").into_bytes();
        let program = config.program.display();
        match run(&config.program, &config.arguments, line, timeout, until).await {
            Ok(_) => Ok(()),
            Err(RunError::NotStarted(why)) => {
                Err(RoutedError::Refused(format!("{program}: {why}")))
            }
            Err(RunError::Failed(why)) => Err(RoutedError::Unanswered(format!("{program}: {why}"))),
        }
    }
}

impl DnsService for DnsProgram {
    fn read<'a>(&'a self, name: &'a str, kind: RecordType, _: Priority) -> Reply<'a, RecordSet> {
        Box::pin(self.read_set(name, kind))
    }

    fn edit<'a>(
        &'a self,
        set: &'a RecordSet,
        edits: &'a [Edit],
        limits: ChangeLimits,
    ) -> Reply<'a, ()> {
        let wanted = after_edits(&set.records, edits).into_iter();
        let values: Vec<_> = wanted.map(|record| record.value).collect();
        let ttl = if set.records.is_empty() {
            NEW_RECORD_TTL
        } else {
            set.ttl
        };

        let request = json!({ "action": "set", "values": values, "ttl": ttl.as_secs() });
        Box::pin(self.call(set, request, Some(limits.until)))
    }

    fn check_rights<'a>(&'a self, set: &'a RecordSet) -> Reply<'a, Vec<String>> {
        Box::pin(async move {
            self.call(set, json!({ "action": "check" }), None).await?;
            Ok(Vec::new())
        })
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        None
    }

    fn set_txt<'a>(
        &'a self,
        records: &'a [(&'a str, &'a str)],
        is_present: bool,
    ) -> ProviderFuture<'a, Result<(), String>> {
        Box::pin(self.client.set_txt(records, is_present))
    }
}
