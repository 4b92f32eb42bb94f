//! nftables rules for one host. They only close the cluster's internal ports and leave other firewall rules unchanged.

use super::{CliError, Fragment, Host, RenderInput};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use twinsite_model::spec::{NodeSpec, UpstreamSpec};

/// A local port that only nodes may reach, with the reason.
struct RestrictedPort {
    port: u16,
    why: &'static str,
    monitors_too: bool,
}

pub(super) fn render(known: &RenderInput, host: &Host<'_>) -> Result<Fragment, CliError> {
    let (name, closed, open) = match host {
        Host::Node(node) => (node.name.to_string(), of_node(known, node), open_at_node(known, node)?),
        Host::Upstream(upstream) => {
            (upstream.name.to_string(), of_upstream(upstream), open_at_upstream(known, upstream)?)
        }
    };
    let mut text = format!(
        "# Firewall of the host of `{name}`, made by `twinsite render firewall {name}`. Load it with `nft -f FILE`; loaded again it\n\
         # replaces itself. It closes ports that are the cluster's own, and opens none: where another table drops what it does not\n\
         # know, let these through there:\n"
    );
    for line in open {
        let _ = writeln!(text, "#   {line}"); // writing to a string cannot fail
    }
    text.push_str("table inet twinsite_host\ndelete table inet twinsite_host\ntable inet twinsite_host {\n");
    text.push_str("  # The nodes, by the addresses from which they come. Behind a router write what it makes of them.\n");
    let addresses = addresses(known);
    let (ipv4, ipv6): (Vec<_>, Vec<_>) = addresses.iter().partition(|address| address.is_ipv4());
    text.push_str(&set("nodes4", "ipv4_addr", &ipv4));
    text.push_str(&set("nodes6", "ipv6_addr", &ipv6));
    if closed.iter().any(|closed| closed.monitors_too) {
        text.push_str("  # Who else may read metrics: add your Prometheus.\n");
        text.push_str(&set("monitors4", "ipv4_addr", &[]));
        text.push_str(&set("monitors6", "ipv6_addr", &[]));
    }
    text.push_str(
        "  chain input {\n    type filter hook input priority filter; policy accept;\n    iif lo accept\n",
    );
    for RestrictedPort { port, why, monitors_too } in closed {
        let _ = writeln!(text, "    # {why}");
        for (family, number) in [("ip", 4), ("ip6", 6)] {
            let monitors =
                if monitors_too { format!(" {family} saddr != @monitors{number}") } else { String::new() };
            let _ = writeln!(text, "    tcp dport {port} {family} saddr != @nodes{number}{monitors} drop");
        }
    }
    text.push_str("  }\n}\n");
    Ok(Fragment { path: Path::new("/etc/nftables.d").join(format!("twinsite-{name}.nft")), text })
}

fn addresses(known: &RenderInput) -> BTreeSet<IpAddr> {
    let nodes = known.spec.nodes.iter();
    nodes.flat_map(|node| node.http.iter().chain([&node.peer, &node.api]).map(SocketAddr::ip)).collect()
}

fn set(name: &str, kind: &str, elements: &[&IpAddr]) -> String {
    let elements: Vec<_> = elements.iter().map(ToString::to_string).collect();
    let elements = if elements.is_empty() {
        String::new()
    } else {
        format!("; elements = {{ {} }}", elements.join(", "))
    };
    format!("  set {name} {{ type {kind}{elements}; }}\n")
}

fn of_node(known: &RenderInput, node: &NodeSpec) -> Vec<RestrictedPort> {
    let peer = RestrictedPort { port: node.peer.port(), why: "Consensus and reports.", monitors_too: false };
    let metrics = known.node.as_ref().filter(|config| config.node == node.name);
    let metrics = metrics.and_then(|config| config.metrics.as_ref()).map(|metrics| RestrictedPort {
        port: metrics.listen.port(),
        why: "Metrics.",
        monitors_too: true,
    });
    std::iter::once(peer).chain(metrics).collect()
}

fn open_at_node(known: &RenderInput, node: &NodeSpec) -> Result<Vec<String>, CliError> {
    let own = node.http.iter().chain(&node.https).map(SocketAddr::port);
    let floating = known.spec.floating_ips.iter();
    let floating =
        floating.filter(|ip| node.kind.may_own() && known.spec.owner_sites(ip).contains(&&node.site));
    let floating: Vec<_> = floating.collect();
    let ports = own.chain(floating.iter().flat_map(|ip| ip.ports.iter().copied()));
    let ports: BTreeSet<_> = ports.chain([node.peer.port(), node.api.port()]).collect();
    let ports: Vec<_> = ports.iter().map(ToString::to_string).collect();
    let mut open = vec![format!("input:   tcp dport {{ {} }} accept", ports.join(", "))];
    if known.spec.media.forward && !floating.is_empty() {
        known.plan()?;
        // The node does the address translation itself, so these packets pass the forward hook.
        open.push("forward: ct status dnat accept".to_owned());
    }
    Ok(open)
}

fn of_upstream(upstream: &UpstreamSpec) -> Vec<RestrictedPort> {
    let port = upstream.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let why = "The meeting server believes whoever comes here what he says of the client.";
    port.map(|port| RestrictedPort { port, why, monitors_too: false }).into_iter().collect()
}

fn open_at_upstream(known: &RenderInput, upstream: &UpstreamSpec) -> Result<Vec<String>, CliError> {
    let ports = known.plan()?.ports(&upstream.name);
    let media =
        ports.map(|ports| format!("input:   meta l4proto {{ tcp, udp }} th dport {} accept", ports.all()));
    let http = upstream.address.rsplit_once(':').map(|(_, port)| format!("input:   tcp dport {port} accept"));
    Ok(http.into_iter().chain(media).collect())
}
