//! A name as a route. A call changes the records at the DNS service, and a read asks the zone's name
//! servers.
//!
//! The records of several names and IP versions change independently. A half-done change is safe,
//! because both hosts serve. It reads as a route to no node, so the cluster calls again.

use super::published::{self, NameServers};
use super::records::{self, Edit, OnlyForeign, RecordSet, RecordType, ValueOwner};
use super::{ChangeLimits, DnsService, NameTargets, Reply, warnings};
use crate::budget::Priority;
use crate::pending_call::PendingCall;
use crate::{RoutedApi, RoutedError, Routing};
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_floating_ip::ProviderFuture;
use twinsite_model::{BootTime, NodeId, ProviderCall, ProviderCallId, WallTime};

/// Time in which a changed record should reach all name servers.
const PUBLICATION_TIMEOUT: Duration = Duration::from_mins(1);
/// Interval between reads while no change is expected.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_mins(10);

pub(super) struct NameRoute {
    service: Arc<dyn DnsService>,
    to: NameTargets,
    name_servers: NameServers,
    /// This node's last change, while the name servers may still lack it.
    publication: PendingCall<()>,
    /// The target of this node's last successful call, until a read has shown it.
    unconfirmed: Mutex<Option<NodeId>>,
    /// The result of the last read.
    last_read: Mutex<Vec<Sighting>>,
}

/// The values that clients get for one name and type, from one source.
#[derive(Debug, Clone)]
struct Sighting {
    name: String,
    kind: RecordType,
    /// The name server; `None` for the service's API.
    server: Option<IpAddr>,
    values: Vec<String>,
    ttl: Duration,
}

impl NameRoute {
    pub(super) fn new(
        service: Arc<dyn DnsService>,
        to: NameTargets,
        name_servers: NameServers,
    ) -> Self {
        Self {
            service,
            to,
            name_servers,
            publication: PendingCall::default(),
            unconfirmed: Mutex::default(),
            last_read: Mutex::default(),
        }
    }

    /// A spare never uses the share of the rate limit that a real move needs.
    const fn priority(&self, usual: Priority) -> Priority {
        if self.to.is_spare {
            Priority::Background
        } else {
            usual
        }
    }

    fn is_ours(&self, value: &str) -> bool {
        self.to.owner_of(value) != ValueOwner::Foreign
    }

    async fn read_routing(&self, priority: Priority) -> Result<Routing, RoutedError> {
        let reads = self
            .to
            .sets()
            .map(|(name, kind)| self.read_set(name, kind, priority));
        let mut results = join_all(reads).await;

        // A mistyped name, which neither a name server nor the service knows, must not hide where
        // the others point. The preflight check reports it.
        if results.iter().any(Result::is_ok) {
            results.retain(|result| !matches!(result, Err(RoutedError::Refused(_))));
        }
        let sightings = results.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        let sets = sightings.iter().map(|it| it.values.as_slice());
        let to = records::common_target(sets, |value| self.to.owner_of(value));
        *self.last_read.lock() = sightings;

        let mut unconfirmed = self.unconfirmed.lock();
        if *unconfirmed == to {
            *unconfirmed = None;
            self.publication.clear();
        }
        let busy = self.publication.call().is_some();
        Ok(Routing { to, busy })
    }

    /// Returns what each name server shows for a set. The service stands in if none responds, or if
    /// they show its proxy. A CNAME has no sighting, because no call could change it.
    async fn read_set(
        &self,
        name: &str,
        kind: RecordType,
        priority: Priority,
    ) -> Result<Vec<Sighting>, RoutedError> {
        let responses = self.name_servers.ask(name, kind).await;
        if published::alias(&responses).is_some() {
            return Ok(Vec::new());
        }

        let sighting = |server, values, ttl| Sighting {
            name: name.to_owned(),
            kind,
            server,
            values,
            ttl,
        };
        let responses = responses.into_iter();
        let mut sightings: Vec<_> = responses
            .map(|(server, it)| sighting(Some(server.ip()), it.values, it.ttl))
            .collect();

        let shows_only_foreign =
            |it: &Sighting| !it.values.is_empty() && !it.values.iter().any(|it| self.is_ours(it));
        if !sightings.is_empty() && !sightings.iter().any(shows_only_foreign) {
            return Ok(sightings);
        }

        let stored = self
            .service
            .read(name, kind, self.priority(priority))
            .await?;
        let stored_sighting = sighting(None, stored.values(), stored.ttl);
        if sightings.is_empty() || stored.is_proxied || shows_only_foreign(&stored_sighting) {
            return Ok(vec![stored_sighting]);
        }

        // The foreign values come from a wildcard or an outdated server. Our record is missing there.
        for sighting in &mut sightings {
            sighting.values.retain(|value| self.is_ours(value));
        }
        Ok(sightings)
    }

    /// Points every set to the node `call.to`. A set that fails does not hold back the others.
    async fn change(&self, call: &ProviderCall, until: BootTime) -> Result<(), RoutedError> {
        let limits = ChangeLimits {
            priority: self.priority(Priority::Move),
            until,
        };
        let changes = self
            .to
            .sets()
            .map(|(name, kind)| self.change_set(name, kind, call, limits));
        let results = join_all(changes).await;
        let has_changed = results.contains(&Ok(true));

        // An earlier call may have stored its records, and ended before it published them.
        let published = if results.iter().any(Result::is_ok) {
            self.service.publish(&self.to.names, limits).await
        } else {
            Ok(())
        };

        let errors = results
            .into_iter()
            .filter_map(Result::err)
            .chain(published.err());
        match errors.max_by_key(RoutedError::retryable) {
            None => {
                *self.unconfirmed.lock() = Some(call.to);
                if has_changed {
                    self.publication.begin(call.to, (), PUBLICATION_TIMEOUT);
                }
                Ok(())
            }
            // Any other error would claim that the route is unchanged. The next call repeats the
            // rest, and reports its error.
            Some(error) if has_changed && !error.retryable() => Ok(()),
            Some(error) => Err(error),
        }
    }

    /// Returns whether it has changed a record.
    async fn change_set(
        &self,
        name: &str,
        kind: RecordType,
        call: &ProviderCall,
        limits: ChangeLimits,
    ) -> Result<bool, RoutedError> {
        let Some(target) = self.to.address_of(call.to, kind) else {
            let why = format!(
                "node {} has no public address for the {kind} record",
                call.to
            );
            return Err(RoutedError::Refused(why));
        };

        let set = match self.service.read(name, kind, limits.priority).await {
            // A read changes nothing, even if its response is lost.
            Err(RoutedError::Unanswered(why)) => return Err(RoutedError::Refused(why)),
            read => read?,
        };
        let edits = self
            .edits(&set, target)
            .await
            .map_err(RoutedError::Refused)?;
        if edits.is_empty() {
            return Ok(false);
        }

        tracing::info!(
            ip = %self.to.ip,
            errand = %call.id,
            name,
            address = %target,
            "changing a DNS record"
        );
        self.service.edit(&set, &edits, limits).await?;
        Ok(true)
    }

    /// Returns the edits that point a set to an address, or why the cluster must leave it alone.
    async fn edits(&self, set: &RecordSet, target: IpAddr) -> Result<Vec<Edit>, String> {
        let RecordSet { name, kind, .. } = set;
        if set.records.is_empty() {
            let responses = self.name_servers.ask(name, *kind).await;
            if let Some(alias) = published::alias(&responses) {
                return Err(format!(
                    "{name} is a CNAME of {alias}, so it is left alone; write only names with their \
                     own {kind} record in `records`"
                ));
            }
        }

        let edits = records::point_to(&set.records, target, |value| self.to.owner_of(value));
        edits.map_err(|OnlyForeign| {
            format!(
                "the {kind} record of {name} has the foreign address {}, so it is left alone; give \
                 it a node's public address, and the cluster takes it over",
                set.values().join(", ")
            )
        })
    }

    /// Returns why a call would fail for a set.
    async fn obstacles(&self, name: &str, kind: RecordType) -> Result<Vec<String>, RoutedError> {
        let set = self.service.read(name, kind, Priority::Routine).await?;
        let mut found = Vec::new();

        let mut hosts = self.to.hosts.iter();
        if let Some(any) = hosts.find_map(|host| self.to.address_of(host.node, kind)) {
            found.extend(self.edits(&set, any).await.err());
        }

        // The rights are the same for both types, and each check counts against the rate limit.
        if Some(&kind) == self.to.kinds.first() {
            found.extend(self.service.check_rights(&set).await?);
        }
        Ok(found)
    }

    async fn findings(&self) -> Option<Vec<String>> {
        // The zone may have got other name servers, while the former ones still respond.
        join_all(
            self.to
                .names
                .iter()
                .map(|name| self.name_servers.look_up(name)),
        )
        .await;

        let mut findings = Vec::new();
        let checks = self
            .to
            .sets()
            .map(|(name, kind)| self.obstacles(name, kind));
        for result in join_all(checks).await {
            match result {
                Ok(found) => findings.extend(found),
                Err(RoutedError::Deferred(_)) => return None,
                Err(error) => findings.push(error.into_cause()),
            }
        }

        findings.sort();
        findings.dedup();
        Some(findings)
    }
}

impl RoutedApi for NameRoute {
    fn routing(&self) -> Reply<'_, Routing> {
        Box::pin(self.read_routing(Priority::Routine))
    }

    fn follow_move(&self, _after: ProviderCallId) -> Reply<'_, Option<Routing>> {
        Box::pin(async { self.read_routing(Priority::Awaited).await.map(Some) })
    }

    fn route<'a>(&'a self, call: &'a ProviderCall, until: BootTime) -> Reply<'a, ()> {
        Box::pin(self.change(call, until))
    }

    fn ttl(&self) -> Duration {
        let sightings = self.last_read.lock();
        sightings.iter().map(|it| it.ttl).max().unwrap_or_default()
    }

    fn task_failure(&self) -> Option<String> {
        let target = (*self.unconfirmed.lock())?;
        let lacks_change = |sighting: &&Sighting| {
            let sets = [sighting.values.as_slice()];
            records::common_target(sets, |value| self.to.owner_of(value)) != Some(target)
        };

        let sightings = self.last_read.lock();
        let Sighting {
            name, kind, server, ..
        } = sightings.iter().find(lacks_change)?;
        Some(match server {
            Some(server) => format!(
                "the name server {server} lacks the new {kind} record of {name}; check that it \
                 gets the changes of this zone"
            ),
            None => format!("the DNS service has not stored the new {kind} record of {name}"),
        })
    }

    fn poll_interval(&self, awaited: bool) -> Duration {
        if awaited {
            Duration::ZERO
        } else {
            IDLE_INTERVAL
        }
    }

    fn check_interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        self.service.credentials_modified()
    }

    fn preflight_check(&self) -> ProviderFuture<'_, Option<Vec<String>>> {
        Box::pin(self.findings())
    }

    fn warnings(&self) -> Reply<'_, Vec<String>> {
        Box::pin(warnings::find(&*self.service, &self.to, &self.name_servers))
    }
}
