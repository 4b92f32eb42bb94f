//! The nftables rules that close a host's internal ports. They open no port, and change no other
//! table.
//!
//! `twinsite render firewall` prints them, and the node keeps loaded rules current.

mod ssh;

use crate::checksum_file;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec, UpstreamSpec};
use twinsite_model::{ClusterSpec, UpstreamName, transit};

/// The table of the rules, in the family `inet`.
pub const TABLE: &str = "twinsite_host";
/// The file beside `node.toml` that has the operator's own rules.
pub const ADDITIONS_FILE: &str = "firewall.nft";

/// Matches the first packet of a connection, so that a change of the rules ends no open one.
const NEW_CONNECTION: &str = "tcp flags & (syn | ack) == syn";
/// The file in the data directory that [`record_transit_only`] writes.
const TRANSIT_ONLY_FILE: &str = "transit-only";

/// Records that no node connects directly any more to a port that transit reaches.
pub fn record_transit_only(data: &Path) -> io::Result<()> {
    checksum_file::write(data, TRANSIT_ONLY_FILE, "true")
}

pub fn is_transit_only(data: &Path) -> bool {
    data.join(TRANSIT_ONLY_FILE).exists()
}

/// What only a node's own host knows. The default suits a command on another machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFacts {
    /// The address of the metrics in its `node.toml`.
    pub metrics: Option<SocketAddr>,
    /// The upstreams that run there under a host name, or at an address that the node lacks in the
    /// specification.
    pub upstreams: BTreeSet<UpstreamName>,
    /// The addresses at which the node listens in place of its `public_addresses`, behind NAT.
    pub inner_addresses: Vec<IpAddr>,
    /// See [`record_transit_only`].
    pub is_transit_only: bool,
}

impl HostFacts {
    pub fn has_upstream(
        &self,
        spec: &ClusterSpec,
        node: &NodeSpec,
        upstream: &UpstreamSpec,
    ) -> bool {
        self.upstreams.contains(&upstream.name) || spec.is_on_host(upstream, node)
    }
}

/// A local port that only nodes may reach.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RestrictedPort {
    port: u16,
    why: &'static str,
    admits_monitors: bool,
}

/// The rules for the host of a node or of an upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRules {
    /// The source addresses of the nodes.
    nodes: BTreeSet<IpAddr>,
    /// The addresses at which clients use a port that is restricted at all other addresses.
    exceptions: BTreeSet<SocketAddr>,
    restricted: Vec<RestrictedPort>,
    /// The restricted ports that transit reaches, with the addresses of the nodes that use it.
    carried: BTreeMap<u16, BTreeSet<IpAddr>>,
    label: RulesLabel,
}

/// The comment of the first rule. It shows a node whether the loaded rules are current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RulesLabel {
    /// Checksum of the names of the cluster and the host.
    pub host: u32,
    /// Checksum of all that follows from the specification.
    pub content: u32,
    /// Checksum of the ports that are closed to other nodes too. Only the host itself can know them.
    pub carried: Option<u32>,
    /// Whether the node may replace the rules. Other rules may have been edited by hand.
    pub is_managed: bool,
}

impl fmt::Display for RulesLabel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keeper = if self.is_managed { "managed" } else { "manual" };
        let Self { host, content, .. } = self;
        write!(formatter, "rules {host:08x} {content:08x} {keeper}")?;
        self.carried
            .map_or(Ok(()), |it| write!(formatter, " {it:08x}"))
    }
}

impl RulesLabel {
    /// Returns `None` for any other comment.
    pub fn read(comment: &str) -> Option<Self> {
        let words: Vec<_> = comment.split(' ').collect();
        let ["rules", host, content, keeper, ref rest @ ..] = words[..] else {
            return None;
        };

        Some(Self {
            host: u32::from_str_radix(host, 16).ok()?,
            content: u32::from_str_radix(content, 16).ok()?,
            carried: rest.first().and_then(|it| u32::from_str_radix(it, 16).ok()),
            is_managed: keeper == "managed",
        })
    }
}

impl HostRules {
    /// Returns the rules for a node's host.
    pub fn of_node(spec: &ClusterSpec, node: &NodeSpec, facts: &HostFacts) -> Self {
        let only_nodes = |port, why| RestrictedPort {
            port,
            why,
            admits_monitors: false,
        };
        let mut restricted = vec![only_nodes(node.peer.port(), "Consensus and reports.")];

        restricted.extend(facts.metrics.map(|metrics| RestrictedPort {
            port: metrics.port(),
            why: "Metrics.",
            admits_monitors: true,
        }));

        let redis = spec.redis_server(node.id);
        restricted.extend(redis.map(|redis| only_nodes(redis.address.port(), "Redis.")));

        let upstreams = spec.upstreams.iter();
        let upstreams = upstreams.filter(|it| facts.has_upstream(spec, node, it));
        restricted.extend(upstreams.filter_map(upstream_restriction));

        let of_names = spec.names().flat_map(|ip| &ip.ports).flat_map(|port| {
            let addresses = node.public_addresses.iter().chain(&facts.inner_addresses);
            addresses.map(|address| SocketAddr::new(*address, *port))
        });
        let own = node.http.iter().chain(&node.https).copied().chain(of_names);
        let mut rules = Self::new(spec, node.name.as_str(), restricted, own);

        if facts.is_transit_only {
            rules.carried = carried_ports(spec, node, facts);
            let lines = rules.carried.iter();
            let lines = lines.map(|(port, callers)| format!("{port} {}", words(callers)));
            let checksum = crc32c::crc32c(words(lines).as_bytes());
            rules.label.carried = Some(checksum).filter(|_| !rules.carried.is_empty());
        }
        rules
    }

    /// Returns the rules for a host that has an upstream, and no node.
    pub fn of_upstream(spec: &ClusterSpec, upstream: &UpstreamSpec) -> Self {
        let restricted = upstream_restriction(upstream).into_iter().collect();
        Self::new(spec, upstream.name.as_str(), restricted, std::iter::empty())
    }

    /// `own` lists the host's own addresses for clients.
    fn new(
        spec: &ClusterSpec,
        name: &str,
        restricted: Vec<RestrictedPort>,
        own: impl Iterator<Item = SocketAddr>,
    ) -> Self {
        let floating = spec
            .floating_ips
            .with_spares()
            .iter()
            .flat_map(FloatingIpSpec::socket_addresses);
        let exceptions: BTreeSet<_> = floating
            .chain(own)
            .filter(|address| restricted.iter().any(|it| it.port == address.port()))
            .collect();
        let nodes = spec.nodes.iter().flat_map(|node| spec.addresses_of(node));
        let nodes: BTreeSet<_> = nodes.collect();

        // The port of the metrics is left out, because it does not follow from the specification.
        let ports = restricted.iter().filter(|it| !it.admits_monitors);
        let ports: BTreeSet<_> = ports.map(|it| it.port).collect();
        let open = exceptions.iter().filter(|it| ports.contains(&it.port()));
        let content = [words(&nodes), words(&ports), words(open)].join("\n");

        let label = RulesLabel {
            host: crc32c::crc32c(format!("{} {name}", spec.cluster).as_bytes()),
            content: crc32c::crc32c(content.as_bytes()),
            carried: None,
            is_managed: false,
        };
        Self {
            nodes,
            exceptions,
            restricted,
            carried: BTreeMap::new(),
            label,
        }
    }

    /// Permits the node to replace the rules.
    #[must_use]
    pub const fn managed(mut self) -> Self {
        self.label.is_managed = true;
        self
    }

    /// Leaves the ports of this machine's SSH server open, whatever the specification says.
    #[must_use]
    pub fn sparing_ssh(mut self) -> Self {
        let ports = ssh::ports(Path::new("/etc"));
        self.restricted.retain(|it| !ports.contains(&it.port));
        self.carried.retain(|port, _| !ports.contains(port));
        self
    }

    pub const fn label(&self) -> RulesLabel {
        self.label
    }

    pub fn restricts(&self, port: u16) -> bool {
        self.restricted.iter().any(|it| it.port == port)
    }

    /// Returns the definition of the table, for `nft -f`.
    pub fn table(&self) -> String {
        let (ipv4, ipv6): (Vec<_>, Vec<_>) = self.nodes.iter().partition(|it| it.is_ipv4());
        let mut text = format!("table inet {TABLE} {{\n");
        text += "  # Source addresses of the nodes. Behind NAT, add the translated addresses.\n";
        text += &set("nodes4", "ipv4_addr", &ipv4);
        text += &set("nodes6", "ipv6_addr", &ipv6);

        text += "  # Anyone else who may read metrics: add your Prometheus servers.\n";
        text += &set("monitors4", "ipv4_addr", &[]);
        text += &set("monitors6", "ipv6_addr", &[]);

        text + &self.chain() + "}\n"
    }

    fn chain(&self) -> String {
        let mut lines = vec![
            "# The chain precedes address translation, so it also protects the ports of containers."
                .to_owned(),
            "type filter hook prerouting priority -150; policy accept;".to_owned(),
            format!("iif lo accept comment \"{}\"", self.label),
            "fib daddr type != local accept".to_owned(),
        ];

        for address in &self.exceptions {
            let family = if address.is_ipv4() { "ip" } else { "ip6" };
            let (ip, port) = (address.ip(), address.port());
            lines.push("# Clients use this address, whose port is restricted elsewhere.".into());
            lines.push(format!("{family} daddr {ip} tcp dport {port} accept"));
        }

        for restricted in &self.restricted {
            lines.push(format!("# {}", restricted.why));
            for (family, version) in [("ip", 4), ("ip6", 6)] {
                let port = restricted.port;
                let mut rule = format!("tcp dport {port} {family} saddr != @nodes{version}");
                if restricted.admits_monitors {
                    let _ = write!(rule, " {family} saddr != @monitors{version}"); // cannot fail
                }
                lines.push(rule + " drop");
            }
        }

        for (port, callers) in &self.carried {
            lines.push("# Other nodes reach this port through this host's node.".to_owned());
            let (ipv4, ipv6): (Vec<&IpAddr>, Vec<_>) = callers.iter().partition(|it| it.is_ipv4());
            for (family, callers) in [("ip", ipv4), ("ip6", ipv6)] {
                if !callers.is_empty() {
                    let callers = words(callers);
                    lines.push(format!(
                        "tcp dport {port} {family} saddr {{ {callers} }} {NEW_CONNECTION} drop"
                    ));
                }
            }
        }
        format!("  chain input {{\n    {}\n  }}\n", lines.join("\n    "))
    }
}

/// Returns the restricted ports of a node's host that some nodes reach only by transit, with the
/// addresses of those nodes.
fn carried_ports(
    spec: &ClusterSpec,
    host: &NodeSpec,
    facts: &HostFacts,
) -> BTreeMap<u16, BTreeSet<IpAddr>> {
    let upstreams = spec.upstreams.iter();
    let upstreams = upstreams.filter(|it| facts.has_upstream(spec, host, it));
    let upstreams =
        upstreams.filter_map(|it| Some((upstream_restriction(it)?.port, it.address.clone())));
    let redis = spec.redis_server(host.id);
    let redis = redis.map(|it| (it.address.port(), it.address.to_string()));

    let ways = transit::targets(spec);
    let mut carried = BTreeMap::new();
    for (port, address) in upstreams.chain(redis) {
        let way = ways.get(&address).and_then(Option::as_ref);
        let uses_transit = |node: &&NodeSpec| way.is_some_and(|it| !it.nodes.contains(&node.id));
        let callers = spec.nodes.iter().filter(uses_transit);
        let callers: BTreeSet<_> = callers.flat_map(|node| spec.addresses_of(node)).collect();

        // Upstreams at different addresses may share a port.
        let common = carried.entry(port).or_insert_with(|| callers.clone());
        common.retain(|address| callers.contains(address));
    }

    carried.retain(|_, callers| !callers.is_empty());
    carried
}

/// Returns `None` for a Unix socket.
pub fn upstream_port(upstream: &UpstreamSpec) -> Option<u16> {
    upstream.address.rsplit_once(':')?.1.parse().ok()
}

fn upstream_restriction(upstream: &UpstreamSpec) -> Option<RestrictedPort> {
    let port = upstream_port(upstream).filter(|_| upstream.trusts_senders())?;
    Some(RestrictedPort {
        port,
        why: "An upstream trusts the client details in forwarded headers from any sender.",
        admits_monitors: false,
    })
}

fn words(values: impl IntoIterator<Item: ToString>) -> String {
    let words: Vec<_> = values.into_iter().map(|it| it.to_string()).collect();
    words.join(", ")
}

fn set(name: &str, kind: &str, elements: &[&IpAddr]) -> String {
    let elements = if elements.is_empty() {
        String::new()
    } else {
        format!("; elements = {{ {} }}", words(elements))
    };
    format!("  set {name} {{ type {kind}{elements}; }}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn example() -> ClusterSpec {
        twinsite_model::spec::from_toml(include_str!("../../../../deploy/example/cluster.toml"))
            .unwrap()
    }

    fn label(spec: &ClusterSpec, metrics: Option<SocketAddr>) -> RulesLabel {
        let facts = HostFacts {
            metrics,
            ..HostFacts::default()
        };
        HostRules::of_node(spec, &spec.nodes[0], &facts).label()
    }

    #[test]
    fn the_label_changes_with_the_rules_of_the_specification() {
        let mut spec = example();
        spec.upstreams[0].address = format!("{}:80", spec.nodes[0].peer.ip());
        let before = label(&spec, None);
        assert_eq!(label(&spec, "10.1.0.1:7102".parse().ok()), before);

        let changes: [fn(&mut ClusterSpec); 3] = [
            |spec| spec.floating_ips[0].address = Some([203, 0, 113, 99].into()),
            |spec| spec.upstreams[0].address += "80",
            |spec| drop(spec.nodes.pop()),
        ];
        for change in changes {
            let mut changed = spec.clone();
            change(&mut changed);
            let after = label(&changed, None);
            assert!(after.host == before.host && after.content != before.content);
        }

        spec.routes.clear();
        assert_eq!(label(&spec, None), before);
    }

    #[test]
    fn behind_nat_clients_reach_the_inner_address() {
        let mut spec = example();
        spec.floating_ips[0].address = None;
        spec.floating_ips[0].records = vec!["meet.example.org".to_owned()];
        spec.nodes[0].public_addresses = vec![[192, 0, 2, 1].into()];
        spec.upstreams[0].address = "web-1:80".to_owned();

        let facts = HostFacts {
            metrics: None,
            upstreams: [spec.upstreams[0].name.clone()].into(),
            inner_addresses: vec![[172, 31, 0, 5].into()],
            is_transit_only: false,
        };
        let table = HostRules::of_node(&spec, &spec.nodes[0], &facts).table();
        let accepts = table.find("ip daddr 172.31.0.5 tcp dport 80 accept");
        let drops = table.find("tcp dport 80 ip saddr != @nodes4 drop");
        assert!(accepts.is_some() && accepts < drops, "{table}");
    }

    #[test]
    fn a_carried_port_closes_to_other_nodes_once_none_connects_directly() {
        let mut spec = example();
        spec.upstreams[0].address = format!("{}:8080", spec.nodes[0].peer.ip());
        let closes = |spec: &ClusterSpec, is_transit_only| {
            let facts = HostFacts {
                is_transit_only,
                ..HostFacts::default()
            };
            let rules = HostRules::of_node(spec, &spec.nodes[0], &facts);
            let is_closed = rules.table().contains("tcp dport 8080 ip saddr { ");
            assert_eq!(rules.label().carried.is_some(), is_closed);
            is_closed
        };
        assert!(!closes(&spec, true));

        spec.policy.encrypt_private = true;
        assert!(!closes(&spec, false));
        assert!(closes(&spec, true));
    }

    proptest! {
        #[test]
        fn a_label_is_read_back(host: u32, content: u32, carried: Option<u32>, is_managed: bool) {
            let label = RulesLabel { host, content, carried, is_managed };
            prop_assert_eq!(RulesLabel::read(&label.to_string()), Some(label));
        }

        #[test]
        fn other_text_is_no_label(text in "[^r]*") {
            prop_assert_eq!(RulesLabel::read(&text), None);
        }
    }
}
