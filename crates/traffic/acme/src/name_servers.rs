//! Waits until the name servers of a zone have the TXT records of an order, because an authority
//! validates only once.
//!
//! The wait is an aid and never fails an order. This host may be unable to reach the name servers,
//! or may see another copy of the zone than the authority does. For the same reason, a forged
//! response can only change the delay.

use crate::cluster::TxtRecord;
use futures_util::future::join_all;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::{sleep, timeout};

const DNS_PORT: u16 = 53;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of queries without a response after which a server counts as unreachable.
const QUERIES_MAX: usize = 2;
/// First and longest interval between two queries for a missing record.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(5)];
/// Maximum number of name servers that are asked for one zone.
const SERVERS_MAX: usize = 13;
/// Maximum number of aliases that are followed in a row.
const ALIASES_MAX: usize = 4;
/// Maximum size of a response without extensions, in bytes (RFC 1035 section 4.2.1).
const RESPONSE_BYTES_MAX: usize = 512;

/// The relevant parts of a response.
#[derive(Debug, Default, PartialEq, Eq)]
struct DnsResponse {
    /// The name's TXT values, or the host names of its name servers.
    values: Vec<String>,
    /// Whether the server is responsible for the name, and has listed all its values.
    is_complete: bool,
    /// The target of the name's CNAME record.
    alias: Option<String>,
}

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
        Self::new(
            resolvers(
                &tokio::fs::read_to_string("/etc/resolv.conf")
                    .await
                    .unwrap_or_default(),
            ),
            DNS_PORT,
        )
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
        let parents = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
        for domain in std::iter::once(name)
            .chain(parents)
            .filter(|domain| domain.contains('.'))
        {
            if !self.zones.contains_key(domain) {
                let servers = self.look_up_zone(domain).await;
                self.zones.insert(domain.to_owned(), servers);
            }
            if !self.zones[domain].is_empty() {
                return self.zones[domain].clone();
            }
        }
        Vec::new()
    }

    async fn look_up_zone(&mut self, domain: &str) -> Vec<SocketAddr> {
        let responses = self
            .query_all(&self.resolvers.clone(), domain, TYPE::NS)
            .await;
        let hosts = responses
            .into_iter()
            .map(|(_, response)| response.values)
            .find(|hosts| !hosts.is_empty());
        let lookups = hosts
            .into_iter()
            .flatten()
            .take(SERVERS_MAX)
            .map(|host| lookup_host((host, self.port)));

        join_all(lookups)
            .await
            .into_iter()
            .flatten()
            .flatten()
            .collect()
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
        let results =
            join_all(reachable.map(async |server| (server, query(server, name, kind).await))).await;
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

/// Reads the resolvers from the text of `resolv.conf`.
fn resolvers(text: &str) -> Vec<SocketAddr> {
    let words = text
        .lines()
        .filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    words
        .filter_map(|word| Some(SocketAddr::new(word.parse().ok()?, DNS_PORT)))
        .collect()
}

/// Asks one server; `None` if it does not respond.
async fn query(server: SocketAddr, name: &str, kind: TYPE) -> Option<DnsResponse> {
    let mut request = Packet::new_query(fastrand::u16(..));
    // Only the search for a zone's name servers goes to a resolver, whose cache would hide a new
    // TXT record.
    if kind == TYPE::NS {
        request.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    request.questions.push(Question::new(
        Name::new_unchecked(name),
        kind.into(),
        CLASS::IN.into(),
        false,
    ));

    let id = request.id();
    let request = request.build_bytes_vec().ok()?;
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(server).await.ok()?;

    let mut buffer = [0; RESPONSE_BYTES_MAX];
    for _ in 0..QUERIES_MAX {
        socket.send(&request).await.ok()?;
        if let Ok(received) = timeout(QUERY_TIMEOUT, socket.recv(&mut buffer)).await {
            return Some(parse(&buffer[..received.ok()?], id, name).unwrap_or_default());
        }
    }

    None
}

fn parse(bytes: &[u8], id: u16, name: &str) -> Option<DnsResponse> {
    let packet = Packet::parse(bytes)
        .ok()
        .filter(|packet| packet.id() == id)?;
    let is_complete = packet.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        && !packet.has_flags(PacketFlag::TRUNCATION)
        && matches!(packet.rcode(), RCODE::NoError | RCODE::NameError);
    let mut values = Vec::new();
    let mut alias = None;
    for answer in packet
        .answers
        .into_iter()
        .filter(|it| it.name.to_string().eq_ignore_ascii_case(name))
    {
        match answer.rdata {
            RData::TXT(text) => values.extend(String::try_from(text).ok()),
            RData::NS(server) => values.push(server.0.to_string()),
            RData::CNAME(target) => alias = Some(target.0.to_string()),
            _ => {}
        }
    }

    Some(DnsResponse {
        values,
        is_complete,
        alias,
    })
}

#[cfg(test)]
mod tests;
