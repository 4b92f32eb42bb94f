//! Finds the settings of a zone that allow a failover by DNS, but weaken it.

use super::published::{self, NameServers};
use super::records::{RecordSet, RecordType, ValueOwner};
use super::{DnsService, NameHost, NameTargets};
use crate::RoutedError;
use crate::budget::Priority;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::lookup_host;
use twinsite_model::SiteName;
use twinsite_model::spec::NEW_RECORD_TTL;

/// The longest TTL without a warning.
const TTL_MAX: Duration = Duration::from_mins(2);

/// Returns one line for each weakness, with its remedy.
pub(super) async fn find(
    service: &dyn DnsService,
    to: &NameTargets,
    name_servers: &NameServers,
) -> Result<Vec<String>, RoutedError> {
    let mut warnings = Vec::new();
    for name in &to.names {
        for kind in [RecordType::A, RecordType::Aaaa] {
            let set = service.read(name, kind, Priority::Awaited).await?;
            warnings.extend(foreign_records(to, &set));
            if !to.is_spare && to.kinds.contains(&kind) {
                warnings.extend(long_ttl(&set, name_servers).await);
            }
        }

        if !to.is_spare {
            warnings.extend(weak_name_servers(to, name, name_servers).await);
        }
    }

    if !to.is_spare
        && let Some(server) = service.own_server()
    {
        let addresses = lookup_host((server, 0)).await.into_iter().flatten();
        if let Some(site) = common_site(&to.hosts, addresses.map(|it| it.ip())) {
            warnings.push(format!(
                "the primary name server {server} seems to be at {site}, and no record can change \
                 after the loss of that site; run it at a third place"
            ));
        }
    }
    Ok(warnings)
}

/// Warns of the records that no failover changes. A needed set without any record of ours is an
/// obstacle instead, which the preflight check reports.
fn foreign_records(to: &NameTargets, set: &RecordSet) -> Option<String> {
    let RecordSet { name, kind, .. } = set;
    let mut values = set.values();

    if to.kinds.contains(kind) {
        values.retain(|value| to.owner_of(value) == ValueOwner::Foreign);
        if values.len() == set.records.len() {
            return None;
        }
    }

    (!values.is_empty()).then(|| {
        format!(
            "{name} also has the foreign {kind} record {}, which no failover changes; remove it, \
             or write the nodes' addresses in `public_addresses`",
            values.join(", ")
        )
    })
}

async fn long_ttl(set: &RecordSet, name_servers: &NameServers) -> Option<String> {
    let RecordSet { name, kind, .. } = set;
    if set.is_proxied || set.records.is_empty() {
        return None;
    }

    // A service may state only that the record has the zone's default.
    let responses = name_servers.ask(name, *kind).await;
    let ttl = if responses.is_empty() {
        set.ttl
    } else {
        published::longest_ttl(&responses)
    };

    (ttl > TTL_MAX).then(|| {
        format!(
            "the {kind} record of {name} has a TTL of {} s, for which clients keep a lost address; \
             lower it to {} s",
            ttl.as_secs(),
            NEW_RECORD_TTL.as_secs()
        )
    })
}

async fn weak_name_servers(
    to: &NameTargets,
    name: &str,
    name_servers: &NameServers,
) -> Option<String> {
    if name_servers.ask(name, RecordType::A).await.is_empty() {
        return Some(format!(
            "no name server of {name} responds to this host, so it cannot see what clients get; \
             check the zone's NS records, and allow outgoing UDP to port 53"
        ));
    }

    let servers = name_servers.look_up(name).await;
    let site = common_site(&to.hosts, servers.iter().map(SocketAddr::ip))?;
    Some(format!(
        "all name servers of {name} seem to be at {site}, and would be lost with that site; add one \
         elsewhere"
    ))
}

/// Returns the site that has all these addresses, if one has.
fn common_site(hosts: &[NameHost], addresses: impl Iterator<Item = IpAddr>) -> Option<&SiteName> {
    only_value(addresses.map(|address| site_of(hosts, address)))?
}

/// Returns the value that all items have; `None` if they differ, or if there are none.
fn only_value<T: PartialEq>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let first = items.next()?;
    items.all(|item| item == first).then_some(first)
}

/// Returns the site of the node that has an address, or else the only site with a node in its
/// network.
fn site_of(hosts: &[NameHost], address: IpAddr) -> Option<&SiteName> {
    let only_site = |matches: fn(IpAddr, IpAddr) -> bool| {
        let is_there = |host: &&NameHost| {
            let mut own = host.public_addresses.iter().chain([&host.peer_address]);
            own.any(|own| matches(*own, address))
        };
        only_value(hosts.iter().filter(is_there).map(|host| &host.site))
    };
    only_site(|one, other| one == other).or_else(|| only_site(share_network))
}

/// Whether two addresses are in the same /24 or /64.
fn share_network(one: IpAddr, other: IpAddr) -> bool {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => one.octets()[..3] == other.octets()[..3],
        (IpAddr::V6(one), IpAddr::V6(other)) => one.segments()[..4] == other.segments()[..4],
        _ => false,
    }
}
