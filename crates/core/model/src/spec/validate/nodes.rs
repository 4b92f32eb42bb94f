//! Nodes and votes.

use super::findings::{Findings, NODES, key, unique, unusable};
use crate::spec::{ClusterSpec, NodeKind, NodeSpec};
use std::net::SocketAddr;

/// Checks each node, and the rules across nodes: unique identities, at least one voter, and at
/// least one possible owner.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    findings.count("node", spec.nodes.len(), NODES);
    let nodes = || spec.nodes.iter().enumerate();
    unique(
        nodes().map(|(index, node)| (node.id, key("node", index, &node.name, "id"))),
        "give each node its own id, one that was never used in this cluster",
        findings,
    );
    unique(
        nodes().map(|(index, node)| (&node.name, key("node", index, &node.name, "name"))),
        "give each node its own name",
        findings,
    );

    unique(
        nodes().filter_map(|(index, node)| {
            Some((
                node.provider_server.as_ref()?,
                key("node", index, &node.name, "provider_server"),
            ))
        }),
        "run one node on each server: a provider routes to a server, and cannot distinguish its \
         nodes",
        findings,
    );
    for (index, node) in nodes() {
        check_node(spec, index, node, findings);
    }

    // Connections from these prefixes must begin with a PROXY protocol header. Nodes test the
    // floating IPs with requests that have no such header, so a covered node's probes would fail.
    for prefix in &spec.proxy.proxy_protocol_from {
        let of_node = |node: &&NodeSpec| {
            let own = node
                .http
                .iter()
                .chain(&node.https)
                .chain([&node.peer, &node.api]);
            own.map(SocketAddr::ip).any(|own| prefix.contains(own))
        };

        // A prefix that covers all addresses gets a warning from `policies::warn` instead.
        if !prefix.is_everything()
            && let Some(node) = spec.nodes.iter().find(of_node)
        {
            findings.add(
                "proxy.proxy_protocol_from",
                format!(
                    "`{prefix}` covers node {}, whose probes of the floating IPs send no PROXY \
                     header",
                    node.name
                ),
                "write only the addresses of the load balancers",
            );
        }
    }

    // The count above has reported an empty list, and the findings below would only repeat that.
    if spec.nodes.is_empty() {
        return;
    }

    if !spec.nodes.iter().any(|node| node.kind.votes()) {
        findings.add(
            "node",
            "no node has a vote",
            "add nodes of kind `proxy` or `witness`",
        );
    }

    if !spec.nodes.iter().any(|node| node.kind.may_own()) {
        findings.add(
            "node",
            "no node may own a floating IP",
            "add a node of kind `proxy`",
        );
    }
}

/// Checks one node's id and addresses, that its kind suits its site, and that a provider can route
/// to it where needed.
fn check_node(spec: &ClusterSpec, index: usize, node: &NodeSpec, findings: &mut Findings) {
    let key = |field| key("node", index, &node.name, field);
    // In messages between nodes, 0 can stand for a missing node id.
    if node.id.0 == 0 {
        findings.add(key("id"), "0 is not an id", "use an id of 1 or more");
    }

    match spec.site(&node.site) {
        None => findings.add(
            key("site"),
            format!("there is no site `{}`", node.site),
            "write the name of a [[site]], or add it",
        ),
        Some(site) if site.witness && node.kind != NodeKind::Witness => findings.add(
            key("kind"),
            format!(
                "site `{}` is a witness site, but this node is not a witness",
                site.name
            ),
            "write `kind = \"witness\"`, or move the node to a site that serves traffic",
        ),
        Some(site) if !site.witness && node.kind == NodeKind::Witness => findings.add(
            key("kind"),
            format!(
                "the node is a witness, but site `{}` serves traffic",
                site.name
            ),
            "move the node to a site with `witness = true`, so that it does not fail together \
             with a serving site",
        ),
        Some(_) => {}
    }

    // A provider call names the target server, so every candidate needs a `provider_server`.
    let mut routed = spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| ip.reach() == crate::spec::Reach::Routed);
    if node.provider_server.is_none()
        && let Some(ip) =
            routed.find(|ip| spec.candidates(ip).any(|candidate| candidate.id == node.id))
    {
        findings.add(
            key("provider_server"),
            format!(
                "missing, and the node may own `{}`, which `{}` routes to a server",
                ip.name,
                ip.provider.as_str()
            ),
            "write the provider's name for the server that this node runs on, such as \
             \"ns3000001.ip-203-0-113.eu\"",
        );
    }

    for (field, address) in [("peer", node.peer), ("api", node.api)] {
        check_address(&key(field), address, findings);
    }

    for (field, addresses) in [("http", &node.http), ("https", &node.https)] {
        for address in addresses {
            check_address(&key(field), *address, findings);
        }
        if !addresses.is_empty() && !node.kind.serves() {
            findings.add(key(field), "a witness serves no traffic", "remove it");
        }
        if addresses.len() > 16 {
            findings.add(key(field), "more than 16 addresses", "write at most 16");
        }
    }
}

fn check_address(key: &str, address: SocketAddr, findings: &mut Findings) {
    if address.port() == 0 {
        findings.add(key, "port 0 means any port", "write the port, 1 to 65535");
    }
    // A listener on every address would also answer for floating IPs that another node owns.
    if let Some(why) = unusable(address.ip()) {
        findings.add(
            key,
            format!("{} {why}", address.ip()),
            "write the node's own address",
        );
    }
}

pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    let voters = spec.nodes.iter().filter(|node| node.kind.votes()).count();
    if voters.is_multiple_of(2) {
        let tolerated = voters.saturating_sub(1) / 2;
        findings.add(
            "node",
            format!(
                "{voters} nodes vote: that tolerates {tolerated} failures, the same as with one \
                 voter fewer"
            ),
            "make the number of voters odd, with a witness at a third site",
        );
    }

    let voting_sites = spec.sites.iter().filter(|site| {
        spec.nodes
            .iter()
            .any(|node| node.site == site.name && node.kind.votes())
    });
    if voting_sites.count() < 3 {
        findings.add(
            "node",
            "fewer than three sites vote: losing one site can lose the quorum, and failover is \
             then manual",
            "add a site with `witness = true` and a node of kind `witness` elsewhere",
        );
    }
}
