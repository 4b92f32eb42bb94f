//! *Transit*: a node reaches an upstream or a Redis server on another host through a node there. The
//! nodes' mutual TLS then protects the traffic between the hosts.
//!
//! That applies if the target or the `peer` address of its node is public. Other traffic stays direct,
//! unless `policy.encrypt_private` is set.

use crate::format::Format;
use crate::ids::NodeId;
use crate::spec::{
    ClusterSpec, NodeSpec, RedisServerSpec, UpstreamProtocol, UpstreamSpec, unix_socket,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use xxhash_rust::xxh64::xxh64;

/// The loopback port at which a Redis server reaches the other servers through its node.
const REPLICATION_PORT: u16 = 16_380;

/// Whether packets to an address may cross the internet.
pub fn is_public(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_private = match address {
        IpAddr::V4(v4) => {
            let is_carrier_grade_nat = matches!(v4.octets(), [100, 64..128, ..]); // RFC 6598
            v4.is_private() || v4.is_link_local() || is_carrier_grade_nat
        }
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
    };
    !is_private && !address.is_loopback() && !address.is_unspecified()
}

/// Whether all nodes of a cluster with this format accept transit connections.
pub fn is_supported(format: Format) -> bool {
    format > Format::PREVIOUS
}

/// The nodes through which a target is reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transit {
    /// Any one of them will do. A [stranded] target has none.
    pub nodes: Vec<NodeId>,
    /// Whether the target runs on the host of the only node. Otherwise it is at the nodes' site.
    pub is_same_host: bool,
}

/// How one node reaches each target, and which targets it reaches for the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransitPlan {
    /// The `peer` addresses of the nodes. Only these nodes may open a transit connection.
    pub peers: BTreeMap<NodeId, SocketAddr>,
    /// The known targets by their `host:port`. `None` stands for a direct connection.
    targets: BTreeMap<String, Option<Transit>>,
    /// The targets to which this node connects for others.
    served: BTreeSet<String>,
    /// The loopback address under which the other Redis servers know each server with transit.
    pub redis_aliases: BTreeMap<SocketAddr, SocketAddr>,
    /// Whether this node's host has one of the managed servers.
    pub has_redis_server: bool,
}

impl TransitPlan {
    /// Returns the plan of the node `me`.
    pub fn of(spec: &ClusterSpec, me: NodeId) -> Self {
        let mut plan = Self::of_redis(spec, me);
        for (address, transit) in upstream_targets(spec) {
            plan.add(me, address, transit);
        }
        plan
    }

    /// Returns the part of the plan that concerns the managed Redis.
    pub fn of_redis(spec: &ClusterSpec, me: NodeId) -> Self {
        let hosts = Hosts::of(spec);
        let mut plan = Self {
            peers: spec.nodes.iter().map(|node| (node.id, node.peer)).collect(),
            has_redis_server: spec.redis_server(me).is_some(),
            ..Self::default()
        };

        for server in &spec.redis.servers {
            let transit = hosts.transit_to_redis(server);
            if transit.is_some() {
                plan.redis_aliases
                    .insert(server.address, alias_of(server.address));
            }
            plan.add(me, server.address.to_string(), transit);
        }
        plan
    }

    fn add(&mut self, me: NodeId, address: String, transit: Option<Transit>) {
        let is_own = transit.as_ref().is_some_and(|it| it.nodes.contains(&me));
        if is_own {
            self.served.insert(address.clone());
        }
        self.targets.insert(address, transit.filter(|_| !is_own));
    }

    /// Returns the plan for a cluster in which some nodes may lack transit. This node already serves
    /// the others, because they may learn of the next format before it does.
    #[must_use]
    pub fn with_direct_connections(mut self) -> Self {
        self.targets.values_mut().for_each(|it| *it = None);
        self.redis_aliases.clear();
        self
    }

    /// Returns the plan without any way to the [stranded] targets.
    #[must_use]
    pub fn with_stranded(mut self, stranded: &BTreeSet<String>) -> Self {
        let no_way = Transit {
            nodes: Vec::new(),
            is_same_host: false,
        };
        let targets = stranded.iter().map(|it| (it.clone(), Some(no_way.clone())));
        self.targets.extend(targets);
        self
    }

    pub fn knows(&self, address: &str) -> bool {
        self.targets.contains_key(address)
    }

    /// Returns the way to a target; `None` if the connection is direct.
    pub fn transit_to(&self, address: &str) -> Option<&Transit> {
        self.targets.get(address)?.as_ref()
    }

    /// Whether this node reaches any target through another node.
    pub fn has_transit(&self) -> bool {
        self.targets.values().any(Option::is_some)
    }

    /// Whether this node connects to a target for that caller.
    pub fn admits(&self, caller: NodeId, address: &str) -> bool {
        self.peers.contains_key(&caller) && self.served.contains(address)
    }

    /// Whether a direct connection that an earlier plan has opened must give way to transit.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        let mut direct = earlier.targets.iter().filter(|(_, way)| way.is_none());
        direct.any(|(address, _)| self.transit_to(address).is_some())
    }

    /// Returns the address at which another Redis server replicates from this one.
    pub fn replication_address(&self, server: SocketAddr) -> SocketAddr {
        self.redis_aliases.get(&server).copied().unwrap_or(server)
    }

    /// Returns the server that a replica follows. Returns `None` if the replica bypasses the transit
    /// to that server.
    pub fn followed_server(&self, address: SocketAddr) -> Option<SocketAddr> {
        let mut aliases = self.redis_aliases.iter();
        match aliases.find(|(_, alias)| **alias == address) {
            Some((server, _)) => Some(*server),
            None => Some(address).filter(|it| !self.redis_aliases.contains_key(it)),
        }
    }
}

/// Returns the way to each upstream and each managed Redis server, for a node that is not among its
/// carriers. `None` stands for a direct connection.
pub fn targets(spec: &ClusterSpec) -> BTreeMap<String, Option<Transit>> {
    let hosts = Hosts::of(spec);
    let servers = spec.redis.servers.iter();
    let servers = servers.map(|it| (it.address.to_string(), hosts.transit_to_redis(it)));
    servers.chain(upstream_targets(spec)).collect()
}

fn upstream_targets(spec: &ClusterSpec) -> BTreeMap<String, Option<Transit>> {
    let hosts = Hosts::of(spec);
    let mut targets = BTreeMap::new();
    for upstream in &spec.upstreams {
        let transit = hosts.transit_to_upstream(upstream);
        for (address, protocol) in ports(spec, upstream) {
            // Upstreams may share an address. Transit then applies if any of them needs it.
            let way = targets.entry(address).or_insert(None);
            let is_verified = protocol == UpstreamProtocol::Https && upstream.tls.verify;
            if !is_verified && way.is_none() {
                way.clone_from(&transit);
            }
        }
    }
    targets
}

/// Whether some traffic to an upstream is clear text, or TLS without a verified certificate.
pub fn is_unprotected(spec: &ClusterSpec, upstream: &UpstreamSpec) -> bool {
    let is_plain = |(_, protocol)| protocol != UpstreamProtocol::Https;
    !upstream.tls.verify || ports(spec, upstream).any(is_plain)
}

/// Whether an upstream gets clear text at a public address, because its host has no serving node.
pub fn is_exposed(spec: &ClusterSpec, upstream: &UpstreamSpec) -> bool {
    let mut serving = spec.nodes.iter().filter(|node| node.kind.serves());
    ip_of(upstream).is_some_and(is_public)
        && is_unprotected(spec, upstream)
        && !serving.any(|node| spec.is_on_host(upstream, node))
}

/// Returns the *stranded* targets after a change of the specification: those that a node has carried,
/// and that could now be reached only in clear text. `earlier` were stranded before the change.
pub fn stranded(
    former: &ClusterSpec,
    earlier: &BTreeSet<String>,
    next: &ClusterSpec,
) -> BTreeSet<String> {
    let upstreams = next.upstreams.iter();
    let exposed = upstreams.filter(|it| !it.clear_text && is_exposed(next, it));
    let mut addresses: BTreeSet<_> = exposed
        .flat_map(|it| ports(next, it))
        .map(|it| it.0)
        .collect();
    if addresses.is_empty() {
        return addresses;
    }

    let ways = upstream_targets(former);
    let was_carried = |address: &String| ways.get(address).is_some_and(Option::is_some);
    addresses.retain(|address| earlier.contains(address) || was_carried(address));
    addresses
}

/// Returns the addresses of an upstream's service and of its health port, with their protocols.
pub fn ports(
    spec: &ClusterSpec,
    upstream: &UpstreamSpec,
) -> impl Iterator<Item = (String, UpstreamProtocol)> {
    let host = upstream.address.rsplit_once(':').map(|(host, _)| host);
    let host = host.filter(|_| unix_socket(&upstream.address).is_none());
    let port = upstream.health.port.or(spec.health.port);
    let health = host.zip(port).map(|(host, port)| {
        let protocol = upstream.health.protocol.unwrap_or(upstream.protocol);
        (format!("{host}:{port}"), protocol)
    });

    let service = (upstream.address.clone(), upstream.protocol);
    health.into_iter().chain([service])
}

fn ip_of(upstream: &UpstreamSpec) -> Option<IpAddr> {
    Some(upstream.address.parse::<SocketAddr>().ok()?.ip())
}

/// All hosts must derive the same address, because a primary finds its replica under the address that
/// the replica announces.
fn alias_of(server: SocketAddr) -> SocketAddr {
    let [first, second, third, ..] = xxh64(server.to_string().as_bytes(), 0).to_be_bytes();
    ([127, 128 + first % 64, second, third], REPLICATION_PORT).into()
}

/// The serving nodes, by the addresses of their hosts.
struct Hosts<'a> {
    spec: &'a ClusterSpec,
    by_address: BTreeMap<IpAddr, &'a NodeSpec>,
}

impl<'a> Hosts<'a> {
    fn of(spec: &'a ClusterSpec) -> Self {
        let serving = spec.nodes.iter().filter(|node| node.kind.serves());
        let addresses = serving.flat_map(|node| spec.addresses_of(node).map(move |ip| (ip, node)));
        Self {
            spec,
            by_address: addresses.collect(),
        }
    }

    fn serving(&self) -> impl Iterator<Item = &'a NodeSpec> + use<'a> {
        self.spec.nodes.iter().filter(|node| node.kind.serves())
    }

    fn transit_to_upstream(&self, upstream: &UpstreamSpec) -> Option<Transit> {
        if unix_socket(&upstream.address).is_some() {
            return None;
        }

        let ip = ip_of(upstream);
        if let Some(host) = ip.and_then(|ip| self.by_address.get(&ip)) {
            return self.transit(ip, &[host], true);
        }

        // From a node at its site, the way to a public address would still be unprotected.
        if ip.is_some_and(is_public) {
            return None;
        }
        let at_site = self.serving().filter(|node| node.site == upstream.site);
        self.transit(ip, &at_site.collect::<Vec<_>>(), false)
    }

    fn transit_to_redis(&self, server: &RedisServerSpec) -> Option<Transit> {
        let host = self.serving().find(|node| node.name == server.node)?;
        self.transit(Some(server.address.ip()), &[host], true)
    }

    /// `target` is `None` for a host name.
    fn transit(
        &self,
        target: Option<IpAddr>,
        nodes: &[&NodeSpec],
        is_same_host: bool,
    ) -> Option<Transit> {
        let mut peers = nodes.iter().map(|node| node.peer.ip());
        let encrypts_private = self.spec.policy.encrypt_private;

        // A loopback address means the caller's own host, unless the whole cluster is on one machine.
        let is_needed = if target.is_some_and(|ip| ip.is_loopback()) {
            encrypts_private && peers.all(|peer| peer.is_loopback())
        } else {
            encrypts_private || target.is_some_and(is_public) || peers.any(is_public)
        };

        (is_needed && !nodes.is_empty()).then(|| Transit {
            nodes: nodes.iter().map(|node| node.id).collect(),
            is_same_host,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    const GRA_1: NodeId = NodeId(1);

    /// Returns the sample with one upstream at `sbg`. With `has_public_peers`, node N is 198.51.100.N.
    fn spec_with(address: &str, has_public_peers: bool) -> ClusterSpec {
        let mut spec = samples::spec_with_redis();
        let first = if has_public_peers { 198 } else { 10 };
        for node in &mut spec.nodes {
            node.peer.set_ip([first, 51, 100, node.id.0 as u8].into());
        }

        spec.upstreams.retain(|it| it.name.as_str() == "sbg-meet-1");
        address.clone_into(&mut spec.upstreams[0].address);
        spec
    }

    fn nodes_at_sbg(spec: &ClusterSpec) -> Vec<NodeId> {
        let nodes = spec.nodes.iter().filter(|it| it.site.as_str() == "sbg");
        nodes.map(|node| node.id).collect()
    }

    /// Returns the nodes through which `gra-1` reaches the upstream.
    fn way(spec: &ClusterSpec) -> Vec<NodeId> {
        let plan = TransitPlan::of(spec, GRA_1);
        let transit = plan.transit_to(&spec.upstreams[0].address);
        transit.map(|it| it.nodes.clone()).unwrap_or_default()
    }

    #[test]
    fn the_removal_of_a_node_leads_to_no_clear_text() {
        let carried = spec_with("198.51.100.3:80", true);
        let mut removed = carried.clone();
        removed.nodes.retain(|node| node.id != NodeId(3));
        let mut accepted = removed.clone();
        accepted.upstreams[0].clear_text = true;

        let none = BTreeSet::new();
        let after_removal = stranded(&carried, &none, &removed);
        let plan = TransitPlan::of(&removed, GRA_1).with_stranded(&after_removal);
        assert_eq!(plan.transit_to("198.51.100.3:80").unwrap().nodes, []);

        assert_eq!(stranded(&removed, &after_removal, &removed), after_removal);
        assert_eq!(stranded(&removed, &after_removal, &carried), none);
        assert_eq!(stranded(&removed, &after_removal, &accepted), none);
        assert_eq!(
            stranded(&removed, &none, &removed),
            none,
            "it was always direct"
        );
    }

    #[test]
    fn only_addresses_that_cannot_cross_the_internet_are_private() {
        let private = "10.0.0.1 172.31.0.1 192.168.0.1 100.64.0.1 100.127.0.1 169.254.0.1 \
                       127.0.0.2 fd00::1 fe80::1 ::1 ::ffff:10.0.0.1";
        let public = "100.128.0.1 172.32.0.1 192.0.2.1 198.18.0.1 2001:db8::1 ::ffff:192.0.2.1";
        for (addresses, expected) in [(private, false), (public, true)] {
            for address in addresses.split_whitespace() {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }

    #[test]
    fn a_private_network_stays_direct_without_the_key() {
        let mut spec = spec_with("10.2.0.11:3443", false);
        assert!(!TransitPlan::of(&spec, GRA_1).has_transit());

        spec.policy.encrypt_private = true;
        assert_eq!(way(&spec), nodes_at_sbg(&spec));
    }

    #[test]
    fn public_peers_lead_to_the_targets_host_or_else_its_site() {
        let sbg = nodes_at_sbg(&samples::spec());
        let on_host = format!("198.51.100.{}:3443", sbg[0].0);
        for (address, expected) in [
            (on_host.as_str(), &sbg[..1]),
            ("172.16.0.5:3443", &sbg),
            ("meet.internal:3443", &sbg),
            ("127.0.0.1:3443", &[]),
            ("unix:/run/meet.sock", &[]),
        ] {
            let spec = spec_with(address, true);
            assert_eq!(way(&spec), expected, "{address}");
            assert!(!is_exposed(&spec, &spec.upstreams[0]), "{address}");
        }
    }

    #[test]
    fn a_public_host_without_a_node_is_exposed_unless_it_is_verified() {
        let mut spec = spec_with("203.0.113.77:3443", true);
        spec.upstreams[0].protocol = UpstreamProtocol::Https;
        assert!(!is_exposed(&spec, &spec.upstreams[0]));

        spec.upstreams[0].tls.verify = false;
        assert!(is_exposed(&spec, &spec.upstreams[0]));
        assert_eq!(way(&spec), []);
    }

    #[test]
    fn verified_tls_stays_direct_but_not_its_plain_health_port() {
        let mut spec = spec_with("172.16.0.5:443", true);
        let upstream = &mut spec.upstreams[0];
        upstream.protocol = UpstreamProtocol::Https;
        upstream.health.port = Some(9_000);
        upstream.health.protocol = Some(UpstreamProtocol::Http);

        assert_eq!(way(&spec), []);
        let plan = TransitPlan::of(&spec, GRA_1);
        assert!(plan.transit_to("172.16.0.5:9000").is_some());
    }

    #[test]
    fn a_node_is_no_open_relay() {
        let spec = spec_with("172.16.0.5:3443", true);
        let at_sbg = TransitPlan::of(&spec, nodes_at_sbg(&spec)[0]);
        assert!(at_sbg.admits(GRA_1, "172.16.0.5:3443"));
        assert!(!at_sbg.admits(GRA_1, "172.16.0.5:22"));

        assert!(!at_sbg.admits(NodeId(99), "172.16.0.5:3443"));
        assert!(!TransitPlan::of(&spec, GRA_1).admits(GRA_1, "172.16.0.5:3443"));
    }

    #[test]
    fn a_replica_that_bypasses_the_transit_follows_nobody() {
        let spec = spec_with("172.16.0.5:3443", true);
        let server = spec.redis.servers[1].address;
        let plan = TransitPlan::of(&spec, GRA_1);

        let alias = plan.replication_address(server);
        assert!(alias.ip().is_loopback());
        assert_eq!(plan.followed_server(alias), Some(server));
        assert_eq!(plan.followed_server(server), None);

        let before = plan.with_direct_connections();
        assert_eq!(before.replication_address(server), server);
        assert_eq!(before.followed_server(server), Some(server));
    }
}
