//! DNS records at a primary name server that accepts dynamic updates (RFC 2136).
//!
//! One message replaces a set atomically. It names the present records as a prerequisite, so a late
//! or repeated message usually has no effect. All messages are signed, and use TCP.

mod key;
mod message;
#[cfg(test)]
mod tests;

pub use key::TsigKey;

use super::records::{Edit, Record, RecordSet, RecordType, after_edits};
use super::{ChangeLimits, DnsService, Reply};
use crate::budget::{Priority, wall_now};
use crate::https::{DeadlineStream, HttpsError};
use crate::{RoutedError, SecretFile};
use message::{Message, Response, ResponseCode};
use simple_dns::TYPE;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use twinsite_connector::Connector;
use twinsite_connector::name_servers::DnsResponse;
use twinsite_floating_ip::boot_now;
use twinsite_model::spec::NEW_RECORD_TTL;
use twinsite_model::{BootTime, WallTime};

/// Timeout of a query, and of the check of the key.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// It allows for one lost packet of the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The primary name server, and the key that may update it.
#[derive(Debug, Clone)]
pub struct Rfc2136Config {
    /// A host name, or an address without brackets.
    pub host: String,
    pub port: u16,
    /// A file that [`TsigKey`] can read.
    pub key: SecretFile,
}

pub(super) struct PrimaryServer {
    config: Rfc2136Config,
    connector: Connector,
}

impl PrimaryServer {
    pub(super) fn new(config: Rfc2136Config) -> Self {
        Self {
            config,
            connector: Connector::persistent(),
        }
    }

    /// Signs and sends a message, and verifies its response. No data is sent after `until`.
    async fn send(&self, message: Message, until: BootTime) -> Result<Response, RoutedError> {
        let file = &self.config.key;
        let text = file.read_text().await.map_err(RoutedError::Refused)?;
        let in_file = |why| RoutedError::Refused(format!("{}: {why}", file.path().display()));
        let key: TsigKey = text.parse().map_err(in_file)?;
        let signed = message.sign(&key, wall_now().0 / 1_000);

        let host = &self.config.host;
        let is_sent = Arc::new(AtomicBool::new(false));
        let exchange = self.exchange(&signed.bytes, until, Arc::clone(&is_sent));
        let failure = match timeout(until.since(boot_now()), exchange).await {
            Ok(Ok(bytes)) => return signed.verify(&key, bytes).map_err(|it| it.at(host)),
            Ok(Err(error)) => format!("the name server {host}: {error}"),
            Err(_) => format!("the name server {host}: no response in time"),
        };

        let error = if is_sent.load(Ordering::Acquire) {
            HttpsError::Lost(failure)
        } else {
            HttpsError::NotSent(failure)
        };
        Err(error.into())
    }

    async fn exchange(
        &self,
        request: &[u8],
        until: BootTime,
        is_sent: Arc<AtomicBool>,
    ) -> io::Result<Vec<u8>> {
        let Rfc2136Config { host, port, .. } = &self.config;
        let connected = self
            .connector
            .connect_tcp(host, *port, CONNECT_TIMEOUT)
            .await;
        let mut stream =
            DeadlineStream::new(connected.map_err(io::Error::other)?, Some(until), is_sent);

        // Over TCP, each message follows its length (RFC 1035 section 4.2.2).
        let length = u16::try_from(request.len()).map_err(io::Error::other)?;
        stream
            .write_all(&[&length.to_be_bytes(), request].concat())
            .await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        Ok(response)
    }

    async fn query(&self, name: &str, kind: TYPE) -> Result<DnsResponse, RoutedError> {
        let until = boot_now() + QUERY_TIMEOUT;
        let response = self.send(Message::query(name, kind), until).await?;
        Ok(response.records_of(name))
    }

    /// Returns the innermost zone of a name on this server.
    async fn zone_of<'a>(&self, name: &'a str) -> Result<&'a str, RoutedError> {
        let parents = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
        for domain in std::iter::once(name).chain(parents) {
            let response = self.query(domain, TYPE::SOA).await?;
            if response.is_complete && !response.values.is_empty() {
                return Ok(domain);
            }
        }
        Err(self.not_responsible(name))
    }

    fn not_responsible(&self, name: &str) -> RoutedError {
        RoutedError::Refused(format!(
            "the name server {} has no zone with {name}; write the zone's primary as `server`",
            self.config.host
        ))
    }

    async fn read_set(&self, name: &str, kind: RecordType) -> Result<RecordSet, RoutedError> {
        let zone = self.zone_of(name).await?;
        let response = self.query(name, kind.on_wire()).await?;
        if !response.is_complete && response.alias.is_none() {
            return Err(self.not_responsible(name));
        }

        Ok(RecordSet {
            name: name.to_owned(),
            kind,
            zone: zone.to_owned(),
            records: response
                .values
                .into_iter()
                .map(Record::with_value)
                .collect(),
            ttl: response.ttl,
            is_proxied: false,
        })
    }

    async fn apply(
        &self,
        set: &RecordSet,
        edits: &[Edit],
        until: BootTime,
    ) -> Result<(), RoutedError> {
        let wanted = after_edits(&set.records, edits);
        let mut code = self.update(set, &wanted, until).await?;

        // The records that were read may be those of a wildcard. The name then needs its own.
        if code == ResponseCode::SET_MISSING {
            let own = RecordSet {
                records: Vec::new(),
                ..set.clone()
            };
            let added: Vec<_> = wanted
                .into_iter()
                .filter(|it| !set.records.contains(it))
                .collect();
            code = self.update(&own, &added, until).await?;
        }
        self.accepted(code, set)
    }

    /// Replaces the records of a set, unless they have changed since the read.
    async fn update(
        &self,
        set: &RecordSet,
        wanted: &[Record],
        until: BootTime,
    ) -> Result<ResponseCode, RoutedError> {
        let RecordSet { name, kind, .. } = set;
        let mut message = Message::update(&set.zone);

        // A server would silently ignore a record beside a CNAME.
        message.require_no_set(name, TYPE::CNAME);
        if set.records.is_empty() {
            message.require_no_set(name, kind.on_wire());
        }
        for record in &set.records {
            message.require(name, *kind, &record.value);
        }

        let ttl = if set.records.is_empty() {
            NEW_RECORD_TTL
        } else {
            set.ttl
        };
        let has = |records: &[Record], it: &Record| records.iter().any(|own| own.value == it.value);
        for record in wanted.iter().filter(|it| !has(&set.records, it)) {
            message.add(name, *kind, &record.value, ttl);
        }
        for record in set.records.iter().filter(|it| !has(wanted, it)) {
            message.remove(name, *kind, &record.value);
        }

        Ok(self.send(message, until).await?.code)
    }

    /// Turns the code of an update's response into its result.
    fn accepted(&self, code: ResponseCode, set: &RecordSet) -> Result<(), RoutedError> {
        let RecordSet { name, kind, .. } = set;
        let host = &self.config.host;
        let remedy = match code {
            ResponseCode::SUCCESS => return Ok(()),
            ResponseCode::SERVER_FAILURE => {
                return Err(RoutedError::Unanswered(format!(
                    "the name server {host} answers SERVFAIL to an update of {name}; see its log"
                )));
            }
            ResponseCode::SET_EXISTS | ResponseCode::SET_MISSING => {
                "the name is a CNAME, or its records have just changed"
            }
            _ => "allow the key to update this record, and write the zone's primary as `server`",
        };
        Err(RoutedError::Refused(format!(
            "the name server {host} answers {code} to an update of the {kind} record of {name}; \
             {remedy}"
        )))
    }
}

impl DnsService for PrimaryServer {
    fn read<'a>(&'a self, name: &'a str, kind: RecordType, _: Priority) -> Reply<'a, RecordSet> {
        Box::pin(self.read_set(name, kind))
    }

    fn edit<'a>(
        &'a self,
        set: &'a RecordSet,
        edits: &'a [Edit],
        limits: ChangeLimits,
    ) -> Reply<'a, ()> {
        Box::pin(self.apply(set, edits, limits.until))
    }

    fn check_rights<'a>(&'a self, set: &'a RecordSet) -> Reply<'a, Vec<String>> {
        Box::pin(async move {
            // The server checks the rights for this removal, although no record has that address.
            let absent = if set.kind == RecordType::A {
                "0.0.0.0"
            } else {
                "::"
            };
            let mut message = Message::update(&set.zone);
            message.remove(&set.name, set.kind, absent);

            let response = self.send(message, boot_now() + QUERY_TIMEOUT).await?;
            self.accepted(response.code, set).map(|()| Vec::new())
        })
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        self.config.key.modified()
    }

    fn own_server(&self) -> Option<&str> {
        Some(&self.config.host)
    }
}
