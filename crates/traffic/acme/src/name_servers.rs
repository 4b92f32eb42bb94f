//! Waits until the name servers of a zone have the TXT records of an order, because an authority
//! validates only once.
//!
//! The wait is an aid and never fails an order. This host may be unable to reach the name servers,
//! or may see another copy of the zone than the authority does. For the same reason, a forged
//! response can only change the delay.

use crate::cluster::TxtRecord;
use futures_util::future::join_all;
use simple_dns::TYPE;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use twinsite_connector::name_servers::{
    DNS_PORT, DnsResponse, host_resolvers, possible_zones, query, zone_servers,
};

/// Time without a response after which a server counts as unreachable.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// First and longest interval between two queries for a missing record.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(5)];
/// Maximum number of aliases that are followed in a row.
const ALIASES_MAX: usize = 4;

/// Finds and asks the name servers of zones. It serves one order, so it keeps its results without a
/// time limit.
pub(crate) struct NameServers {
    resolvers: Vec<SocketAddr>,
    /// The port of the zones' name servers.
    port: u16,
    /// The name servers of each domain; none if it is no zone.
    zones: BTreeMap<String, Vec<SocketAddr>>,
    unreachable: BTreeSet<SocketAddr>,
}

impl NameServers {
    /// Uses the resolvers in `/etc/resolv.conf`.
    pub(crate) async fn of_this_host() -> Self {
        Self::new(host_resolvers().await, DNS_PORT)
    }

    fn new(resolvers: Vec<SocketAddr>, port: u16) -> Self {
        Self {
            resolvers,
            port,
            zones: BTreeMap::new(),
            unreachable: BTreeSet::new(),
        }
    }

    /// Returns when no name server is known to lack a record, or after `limit`.
    pub(crate) async fn wait_for(mut self, records: &[TxtRecord], limit: Duration) {
        let mut missing = None;
        let wait = async {
            let [mut interval, longest] = POLL_INTERVALS;
            for record in records {
                while let Some(server) = self.lacking_server(record).await {
                    missing = Some((&record.name, server.ip()));
                    sleep(interval).await;
                    interval = longest.min(2 * interval);
                }
            }
        };

        if timeout(limit, wait).await.is_err()
            && let Some((name, server)) = missing
        {
            tracing::warn!(
                name,
                %server,
                "name server still lacks a challenge record; validating anyway"
            );
        }
    }

    /// Returns a name server that responds without the record.
    async fn lacking_server(&mut self, record: &TxtRecord) -> Option<SocketAddr> {
        let mut delivered = BTreeSet::new();
        for (server, response) in self.txt_responses(&record.name).await {
            // A wildcard's alias answers for the name until the record arrives (RFC 4592, section
            // 3.3.3).
            match response.alias {
                None if response.values.contains(&record.value) => {}
                Some(alias)
                    if delivered.contains(&alias)
                        || self.has_value(alias.clone(), &record.value).await =>
                {
                    delivered.insert(alias);
                }
                _ => return Some(server),
            }
        }
        None
    }

    /// Whether the name servers at the end of a chain of aliases show the value.
    async fn has_value(&mut self, mut name: String, value: &String) -> bool {
        for _ in 0..ALIASES_MAX {
            let responses = self.txt_responses(&name).await;
            let Some(alias) = responses.iter().find_map(|(_, it)| it.alias.clone()) else {
                return !responses.is_empty()
                    && responses.iter().all(|(_, it)| it.values.contains(value));
            };
            name = alias;
        }
        false
    }

    /// Returns the complete responses of a name's servers.
    async fn txt_responses(&mut self, name: &str) -> Vec<(SocketAddr, DnsResponse)> {
        let servers = self.servers_of(name).await;
        let mut responses = self.query_all(&servers, name, TYPE::TXT).await;
        responses.retain(|(_, response)| response.is_complete);
        responses
    }

    /// Returns the name servers of the innermost zone that contains a name.
    async fn servers_of(&mut self, name: &str) -> Vec<SocketAddr> {
        for domain in possible_zones(name) {
            if !self.zones.contains_key(domain) {
                let servers = zone_servers(&self.resolvers, domain, self.port, QUERY_TIMEOUT).await;
                self.zones.insert(domain.to_owned(), servers);
            }
            if !self.zones[domain].is_empty() {
                return self.zones[domain].clone();
            }
        }
        Vec::new()
    }

    /// Asks all reachable servers in parallel, and returns their responses in the same order.
    async fn query_all(
        &mut self,
        servers: &[SocketAddr],
        name: &str,
        kind: TYPE,
    ) -> Vec<(SocketAddr, DnsResponse)> {
        let reachable = servers
            .iter()
            .copied()
            .filter(|server| !self.unreachable.contains(server));
        let results = join_all(
            reachable.map(async |server| (server, query(server, name, kind, QUERY_TIMEOUT).await)),
        )
        .await;
        self.unreachable.extend(
            results
                .iter()
                .filter(|(_, result)| result.is_none())
                .map(|(server, _)| *server),
        );

        results
            .into_iter()
            .filter_map(|(server, result)| Some((server, result?)))
            .collect()
    }
}

#[cfg(test)]
mod tests;
