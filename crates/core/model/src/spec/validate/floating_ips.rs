//! Validates each `[[floating_ip]]`.

use super::findings::{DAY, FLOATING_IPS_MAX, Finding, Findings, SECOND, key, unique, unusable};
use crate::spec::{ClusterSpec, Failback, FloatingIpSpec, NodeSpec, OnQuorumUnknown, ProviderKind};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    findings.count(
        "floating_ip",
        spec.floating_ips.with_spares().len(),
        0..=FLOATING_IPS_MAX,
    );
    let ips = || spec.floating_ips.with_spares().iter().enumerate();
    unique(
        ips().map(|(index, ip)| (&ip.name, key("floating_ip", index, &ip.name, "name"))),
        "give each floating IP its own name",
        findings,
    );
    unique(
        ips().filter_map(|(index, ip)| {
            Some((ip.address?, key("floating_ip", index, &ip.name, "address")))
        }),
        "write all its ports in one [[floating_ip]]: an address has one owner",
        findings,
    );
    for (index, ip) in ips().filter(|(_, ip)| !is_incomplete_spare(ip)) {
        check_ip(spec, index, ip, findings);
    }
}

/// Whether a spare names no address from which it could inherit. Only that error is reported.
pub(super) fn is_incomplete_spare(ip: &FloatingIpSpec) -> bool {
    ip.is_spare() && ip.provider == ProviderKind::unnamed()
}

/// Returns the error of the first unparsed `[[floating_ip]]` that lacks a provider and is no spare.
pub(in crate::spec) fn missing_provider(tables: &serde_json::Value) -> Option<Finding> {
    let is_incomplete = |table: &serde_json::Value| {
        table.is_object() && table["provider"].is_null() && table["spare_of"].is_null()
    };
    let mut tables = tables.as_array()?.iter().enumerate();
    let (index, table) = tables.find(|(_, table)| is_incomplete(table))?;
    let name = twinsite_diagnostics::one_line(table["name"].as_str().unwrap_or_default());

    let mut findings = Findings::default();
    findings.add(
        key("floating_ip", index, &name, "provider"),
        "missing",
        "write the mechanism that moves the address, such as `provider = \"netlink\"`",
    );
    findings.0.pop()
}

/// Reports the errors of one `[[floating_ip]]`: settings that do not suit its provider, and invalid
/// ports or sites.
fn check_ip(spec: &ClusterSpec, index: usize, ip: &FloatingIpSpec, findings: &mut Findings) {
    let key = |field| key("floating_ip", index, &ip.name, field);
    match ip.address {
        // `names::check` reports the settings that a name cannot have.
        _ if ip.is_name() => {}
        Some(address) => check_address(spec, index, ip, address, findings),
        None => findings.add(
            key("address"),
            "missing",
            "write the floating IP, or `records` for failover by DNS",
        ),
    }
    check_probe_target(spec, ip, &key("probe_target"), findings);

    // Only the lease keeps two nodes from answering for an address that is not routed. Its owner
    // must therefore stop while it cannot confirm a quorum, which is also the default.
    if !ip.reach().is_routed() && ip.on_quorum_unknown() != OnQuorumUnknown::Stop {
        findings.add(
            key("on_quorum_unknown"),
            "an address of provider `loopback` or `netlink` always stops with its lease",
            "write `on_quorum_unknown = \"stop\"`, or remove it",
        );
    }

    // An address that joins another, as a second way to the same service, inherits that one's
    // ports.
    if ip.ports.is_empty() && ip.joins.is_none() {
        findings.add(
            key("ports"),
            "there are none",
            "write the ports on which the owner proxies HTTP",
        );
    }

    if ip.ports.len() > 64 {
        findings.add(key("ports"), "more than 64 ports", "write at most 64");
    }

    if ip.ports.contains(&0) {
        findings.add(
            key("ports"),
            "port 0 means any port",
            "write ports from 1 to 65535",
        );
    }

    if let Some(other) = ip.tls_ports.iter().find(|port| !ip.ports.contains(port)) {
        findings.add(
            key("tls_ports"),
            format!("{other} is not among `ports`"),
            "list in `tls_ports` only entries of `ports` that use TLS",
        );
    }

    // The cluster probes an address at its first port without TLS.
    if !ip.ports.is_empty() && ip.probe_port().is_none() {
        findings.add(
            key("tls_ports"),
            "every port uses TLS: the cluster cannot distinguish a bad certificate from a lost \
             address",
            "add a port without TLS to `ports`, such as 80, with a route that redirects to HTTPS",
        );
    }

    check_sites(spec, ip, &key("sites"), findings);
    if let Failback::After(stable) = ip.failback {
        findings.duration(key("failback"), stable, SECOND..=30 * DAY);
    }
}

/// Checks the address, and the settings that say how it is held.
fn check_address(
    spec: &ClusterSpec,
    index: usize,
    ip: &FloatingIpSpec,
    address: IpAddr,
    findings: &mut Findings,
) {
    let key = |field| key("floating_ip", index, &ip.name, field);
    if let Some(why) = unusable(address) {
        findings.add(
            key("address"),
            format!("{address} {why}"),
            "write a unicast address",
        );
    }

    match ip.provider {
        provider if provider.reach() == crate::spec::Reach::Name => findings.add(
            key("address"),
            format!(
                "`{}` changes DNS records, and moves no address",
                provider.as_str()
            ),
            "write `records` instead, or another provider",
        ),
        ProviderKind::Loopback if !address.is_loopback() => findings.add(
            key("provider"),
            format!(
                "`loopback` cannot move {address}, which is not an address of the loopback range"
            ),
            "write an address of 127.0.0.0/8",
        ),
        ProviderKind::Netlink if address.is_loopback() => findings.add(
            key("provider"),
            format!("{address} is in the loopback range: other hosts cannot reach it"),
            "write an address of the network that the hosts share, or `provider = \"loopback\"`",
        ),
        provider if provider.reach().needs_calls() && address.is_loopback() => findings.add(
            key("provider"),
            format!(
                "{address} is an address of the loopback range: no provider routes it to a server"
            ),
            "write the address as the provider lists it, or `provider = \"loopback\"`",
        ),
        _ => {}
    }

    match (ip.provider, &ip.interface) {
        (ProviderKind::Netlink, None) => findings.add(
            key("interface"),
            "`netlink` needs an interface for the address, and none is named",
            "write `interface = \"eth0\"`, with the name that `ip link` shows",
        ),
        (ProviderKind::Loopback, Some(interface)) => findings.add(
            key("interface"),
            format!("`{interface}` is set, but a `loopback` address exists on every host already"),
            "remove it, or write `provider = \"netlink\"`",
        ),
        // A routed address needs no interface if the hosts' own configuration assigns the address.
        _ => {}
    }

    check_block(spec, ip, address, &key("block"), findings);
    check_gateway(spec, ip, address, &key("gateway"), findings);
    check_prefix(ip, address, &key("prefix"), findings);
}

/// Checks that `block`, a network prefix, has a provider that can move it, and contains this
/// floating IP and no other. A provider moves a block as a whole, so all its addresses have one
/// owner.
fn check_block(
    spec: &ClusterSpec,
    ip: &FloatingIpSpec,
    address: IpAddr,
    key: &str,
    findings: &mut Findings,
) {
    let Some(block) = ip.block else { return };
    if !ip.reach().needs_calls() {
        let problem = format!(
            "only a routing provider can move `{block}`, and `{}` is not one",
            ip.provider.as_str()
        );
        findings.add(key, problem, "remove it");
    }

    if !block.contains(address) {
        let problem = format!("{address} is not in `{block}`");
        findings.add(
            key,
            problem,
            "write the block as the provider lists it, with its length",
        );
    }

    let other =
        spec.floating_ips.with_spares().iter().find(|other| {
            other.name != ip.name && other.address.is_some_and(|it| block.contains(it))
        });
    if let Some(other) = other {
        findings.add(
            key,
            format!(
                "`{}` is in `{block}` too, and would move with it",
                other.name
            ),
            "serve the names of both at one address, or use addresses of different blocks",
        );
    }
}

/// Checks that `gateway` can be the router for the replies from this floating IP. The setting is
/// for hosts whose default route does not lead to the clients. Reports only the first problem.
fn check_gateway(
    spec: &ClusterSpec,
    ip: &FloatingIpSpec,
    address: IpAddr,
    key: &str,
    findings: &mut Findings,
) {
    let Some(gateway) = ip.gateway else { return };
    let remedy = "write the address of the router in the floating IP's network";

    if ip.provider != ProviderKind::Netlink {
        let problem = format!(
            "only `netlink` adds routes, and the provider is `{}`",
            ip.provider.as_str()
        );
        findings.add(key, problem, "remove it");
    } else if gateway.is_ipv4() != address.is_ipv4() {
        findings.add(
            key,
            format!("{gateway} and {address} are of different IP versions"),
            remedy,
        );
    } else if gateway.is_unspecified()
        || gateway.is_multicast()
        || gateway.is_loopback()
        || gateway == Ipv4Addr::BROADCAST
    {
        findings.add(
            key,
            format!("{gateway} cannot be the address of a router"),
            remedy,
        );
    } else if spec
        .floating_ips
        .with_spares()
        .iter()
        .any(|other| other.address == Some(gateway))
    {
        // A floating IP leads to a node of this cluster, and not to the network's router.
        findings.add(key, format!("{gateway} is a floating IP"), remedy);
    }
}

fn check_probe_target(spec: &ClusterSpec, ip: &FloatingIpSpec, key: &str, findings: &mut Findings) {
    let Some(target) = ip.probe_target else {
        return;
    };

    let first_candidate = spec.candidates(ip).next();
    let of_name = || ip.main_address_at(first_candidate?);
    let Some(address) = ip.address.or_else(of_name) else {
        return;
    };

    let host = target.ip();
    let remedy = "write the address and TCP port of a host beyond the router";

    if host.is_ipv4() != address.is_ipv4() {
        findings.add(
            key,
            format!("{host} and {address} are of different IP versions"),
            remedy,
        );
    } else if target.port() == 0
        || host.is_unspecified()
        || host.is_multicast()
        || host.is_loopback()
    {
        findings.add(
            key,
            format!("{target} cannot be a server beyond the router"),
            remedy,
        );
    } else if spec
        .floating_ips
        .with_spares()
        .iter()
        .any(|other| other.address == Some(host))
    {
        findings.add(key, format!("{host} is a floating IP"), remedy);
    }
}

/// Checks `prefix`: the floating IP's network, whose clients the owner reaches without the gateway.
fn check_prefix(ip: &FloatingIpSpec, address: IpAddr, key: &str, findings: &mut Findings) {
    let Some(prefix) = ip.prefix else { return };
    let remedy = "write the floating IP's network, with its length";
    if ip.gateway.is_none() {
        findings.add(
            key,
            "it has no effect without `gateway`",
            "add `gateway`, or remove it",
        );
    } else if !prefix.contains(address) {
        findings.add(key, format!("{address} is not in `{prefix}`"), remedy);
    } else if prefix.is_everything() {
        findings.add(
            key,
            format!("`{prefix}` leaves no address for the gateway"),
            remedy,
        );
    }
}

/// Checks that `sites` names only serving sites, each at most once, and that some node may own the
/// address. An empty list stands for all serving sites.
fn check_sites(spec: &ClusterSpec, ip: &FloatingIpSpec, key: &str, findings: &mut Findings) {
    let mut seen = BTreeSet::new();
    for name in &ip.sites {
        match spec.site(name) {
            None => {
                findings.add(
                    key,
                    format!("there is no site `{name}`"),
                    "write names of [[site]] sections",
                );
            }
            Some(site) if site.witness => findings.add(
                key,
                format!("`{name}` is a witness site: it cannot own an address"),
                "remove it",
            ),
            Some(_) if !seen.insert(name) => {
                findings.add(
                    key,
                    format!("`{name}` is listed twice"),
                    "write each site once",
                );
            }
            Some(_) => {}
        }
    }

    // If the address names its one `node`, `entrances::check` reports the lack of a candidate.
    if ip.node.is_none() && spec.candidates(ip).next().is_none() {
        findings.add(
            key,
            "no node may own this address",
            "name a site that has a node of kind `proxy`, or add such a node",
        );
    }
}

/// Whether these nodes may be on one machine, by the addresses at which others reach them.
fn on_one_machine(nodes: &[&NodeSpec]) -> bool {
    let of_node = |node: &NodeSpec| {
        node.http
            .iter()
            .chain(&node.https)
            .map(SocketAddr::ip)
            .chain([node.peer.ip()])
            .collect::<Vec<_>>()
    };
    let hosts: BTreeSet<_> = nodes
        .iter()
        .flat_map(|node| of_node(node))
        .filter(|host| !host.is_loopback())
        .collect();
    hosts.len() <= 1
}

/// Warns of an address that may get two owners, that no node can probe from outside, or that cannot
/// fail over. Also warns of a gateway that forwarded media would bypass.
pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    // A spare would only repeat the warnings of its address.
    let ips = spec.floating_ips.with_spares().iter().enumerate();
    for (index, ip) in ips.filter(|(_, ip)| !ip.is_spare()) {
        let candidates: Vec<_> = spec.candidates(ip).collect();
        if ip.provider == ProviderKind::Loopback && !on_one_machine(&candidates) {
            findings.add(
                key("floating_ip", index, &ip.name, "provider"),
                "`loopback` prevents two owners on one machine only, but the possible owners of \
                 this address have addresses of several machines",
                "use it for the demo, drills and tests, with all nodes on one machine",
            );
        }

        // A candidate has the routed address itself, so its probe would never leave its host.
        if ip.reach().is_routed_address()
            && spec.nodes.iter().all(|node| candidates.contains(&node))
        {
            findings.add(
                key("floating_ip", index, &ip.name, "provider"),
                "every node carries this address itself, so none can probe it from outside",
                "add a node of kind `witness` at a third site",
            );
        }

        // The instances' replies are routed before they get the floating IP as their source, so the
        // gateway's routing rule misses them.
        if ip.gateway.is_some() && spec.media.forward {
            findings.add(
                key("floating_ip", index, &ip.name, "gateway"),
                "forwarded media does not use it, and returns by the host's own routes",
                "let the instances announce addresses of their own, or make it the hosts' \
                 default gateway",
            );
        }

        if candidates.len() == 1 && !ip.is_fixed() {
            findings.add(
                key("floating_ip", index, &ip.name, "sites"),
                "only one node may own this address: no failover is possible",
                "name a second site, or add a node of kind `proxy`",
            );
        }
    }
}
