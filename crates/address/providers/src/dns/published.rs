//! Reads records from the name servers of their zone. Only those show what clients get, and they
//! have no rate limit.

use super::records::RecordType;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_connector::name_servers::{
    DNS_PORT, DnsResponse, host_resolvers, possible_zones, query, zone_servers,
};

/// Time after which a server counts as silent. It may have been lost with the owner's site.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a resolver, which may have to ask several servers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Age at which a zone's name servers are looked up again, if none of them responds.
const LOOKUP_INTERVAL: Duration = Duration::from_mins(1);

/// The response of one name server.
pub(crate) type ServerResponse = (SocketAddr, DnsResponse);

/// Finds and asks name servers. It remembers them, so that a failover needs no resolver.
pub(crate) struct NameServers {
    /// `None` stands for the resolvers of this host.
    resolvers: Option<Vec<SocketAddr>>,
    /// The port of the zones' name servers.
    port: u16,
    /// The servers of each name, and the time of their last lookup.
    known: Mutex<BTreeMap<String, (Vec<SocketAddr>, Instant)>>,
}

impl NameServers {
    pub(crate) fn of_this_host() -> Self {
        Self {
            resolvers: None,
            port: DNS_PORT,
            known: Mutex::default(),
        }
    }

    /// Uses one resolver, and expects the name servers at its port.
    #[cfg(test)]
    pub(crate) fn behind(resolver: SocketAddr) -> Self {
        Self {
            resolvers: Some(vec![resolver]),
            port: resolver.port(),
            known: Mutex::default(),
        }
    }

    /// Returns the complete responses of a name's servers; none if no server gives one.
    pub(crate) async fn ask(&self, name: &str, kind: RecordType) -> Vec<ServerResponse> {
        let known = self.known.lock().get(name).cloned();
        if let Some((servers, looked_up_at)) = known {
            let responses = query_all(&servers, name, kind).await;
            if !responses.is_empty() || looked_up_at.elapsed() < LOOKUP_INTERVAL {
                return responses;
            }
        }

        query_all(&self.look_up(name).await, name, kind).await
    }

    /// Asks the resolvers for the servers of a name. The former result stays if they know none.
    pub(crate) async fn look_up(&self, name: &str) -> Vec<SocketAddr> {
        // The attempt counts even if it is cancelled. Otherwise a silent resolver could use up the
        // time of every read.
        let former = {
            let mut known = self.known.lock();
            let former = known.remove(name).map(|(servers, _)| servers);
            let former = former.unwrap_or_default();
            known.insert(name.to_owned(), (former.clone(), Instant::now()));
            former
        };

        let resolvers = match &self.resolvers {
            Some(resolvers) => resolvers.clone(),
            None => host_resolvers().await,
        };
        let lookups = possible_zones(name)
            .map(|domain| zone_servers(&resolvers, domain, self.port, LOOKUP_TIMEOUT));
        let mut zones = join_all(lookups).await.into_iter();
        let Some(servers) = zones.find(|servers| !servers.is_empty()) else {
            return former;
        };

        let entry = (servers.clone(), Instant::now());
        self.known.lock().insert(name.to_owned(), entry);
        servers
    }
}

async fn query_all(servers: &[SocketAddr], name: &str, kind: RecordType) -> Vec<ServerResponse> {
    let ask = async |server: SocketAddr| {
        let response = query(server, name, kind.on_wire(), QUERY_TIMEOUT).await?;
        response.is_complete.then_some((server, response))
    };
    let responses = join_all(servers.iter().copied().map(ask)).await;
    responses.into_iter().flatten().collect()
}

/// Returns the target of a name's CNAME record, if a server shows one.
pub(crate) fn alias(responses: &[ServerResponse]) -> Option<&str> {
    responses.iter().find_map(|(_, it)| it.alias.as_deref())
}

/// Returns the longest TTL that a server shows.
pub(crate) fn longest_ttl(responses: &[ServerResponse]) -> Duration {
    let ttls = responses.iter().map(|(_, response)| response.ttl);
    ttls.max().unwrap_or_default()
}
