//! Queries to the name servers of a zone. Unlike a resolver, they have no cache that could hide a
//! change.

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::timeout;

pub const DNS_PORT: u16 = 53;
/// Maximum size of a response without extensions, in bytes (RFC 1035 section 4.2.1).
pub const RESPONSE_BYTES_MAX: usize = 512;
/// Number of queries without a response after which a server counts as unreachable.
const QUERIES_MAX: u32 = 2;
/// Maximum number of name servers that are asked for one zone.
const SERVERS_MAX: usize = 13;

/// The relevant parts of a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsResponse {
    /// The name's addresses, its TXT values, or the host names in its NS or SOA records.
    pub values: Vec<String>,
    /// The longest TTL of the values.
    pub ttl: Duration,
    /// Whether the server is responsible for the name, and has listed all its values.
    pub is_complete: bool,
    /// The target of the name's CNAME record.
    pub alias: Option<String>,
}

impl DnsResponse {
    /// Reads the records of a name. Returns `None` unless this is the response to the query `id`.
    pub fn parse(bytes: &[u8], id: u16, name: &str) -> Option<Self> {
        let packet = Packet::parse(bytes)
            .ok()
            .filter(|packet| packet.id() == id)?;
        let is_complete = packet.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
            && !packet.has_flags(PacketFlag::TRUNCATION)
            && matches!(packet.rcode(), RCODE::NoError | RCODE::NameError);
        let mut response = Self {
            is_complete,
            ..Self::default()
        };

        let answers = packet.answers.into_iter();
        for answer in answers.filter(|it| it.name.to_string().eq_ignore_ascii_case(name)) {
            let value = match answer.rdata {
                RData::A(record) => Some(Ipv4Addr::from(record.address).to_string()),
                RData::AAAA(record) => Some(Ipv6Addr::from(record.address).to_string()),
                RData::TXT(text) => String::try_from(text).ok(),
                RData::NS(server) => Some(server.0.to_string()),
                RData::SOA(zone) => Some(zone.mname.to_string()),
                RData::CNAME(target) => {
                    response.alias = Some(target.0.to_string());
                    None
                }
                _ => None,
            };
            if let Some(value) = value {
                response.values.push(value);
                response.ttl = response.ttl.max(Duration::from_secs(answer.ttl.into()));
            }
        }

        Some(response)
    }
}

/// Returns the domains that may be the zone of a name, the longest first. Top-level domains are
/// left out.
pub fn possible_zones(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    let parents = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
    let domains = std::iter::once(name).chain(parents);
    domains.filter(|domain| domain.contains('.'))
}

/// Returns the resolvers in `/etc/resolv.conf`.
pub async fn host_resolvers() -> Vec<SocketAddr> {
    let text = tokio::fs::read_to_string("/etc/resolv.conf").await;
    resolvers(&text.unwrap_or_default())
}

/// Reads the resolvers from the text of `resolv.conf`.
pub fn resolvers(text: &str) -> Vec<SocketAddr> {
    let words = text
        .lines()
        .filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    words
        .filter_map(|word| Some(SocketAddr::new(word.parse().ok()?, DNS_PORT)))
        .collect()
}

/// Returns the name servers of a domain at `port`; none if it is no zone. The first resolver that
/// knows them counts. Each query, and each lookup of a server's addresses, may take `limit`.
pub async fn zone_servers(
    resolvers: &[SocketAddr],
    domain: &str,
    port: u16,
    limit: Duration,
) -> Vec<SocketAddr> {
    let queries = resolvers
        .iter()
        .map(|resolver| query(*resolver, domain, TYPE::NS, limit));
    let mut queries: FuturesUnordered<_> = queries.collect();

    let mut hosts = Vec::new();
    while hosts.is_empty()
        && let Some(response) = queries.next().await
    {
        hosts = response.unwrap_or_default().values;
    }

    let look_up = async |host: String| timeout(limit, lookup_host((host, port))).await.ok()?.ok();
    let found = join_all(hosts.into_iter().take(SERVERS_MAX).map(look_up)).await;
    found.into_iter().flatten().flatten().collect()
}

/// Asks one server; `None` if it does not respond within `limit`.
pub async fn query(
    server: SocketAddr,
    name: &str,
    kind: TYPE,
    limit: Duration,
) -> Option<DnsResponse> {
    let mut request = Packet::new_query(fastrand::u16(..));
    // Only the search for a zone's name servers goes to a resolver.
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
        if let Ok(received) = timeout(limit / QUERIES_MAX, socket.recv(&mut buffer)).await {
            let bytes = &buffer[..received.ok()?];
            return Some(DnsResponse::parse(bytes, id, name).unwrap_or_default());
        }
    }

    None
}
