//! Validation of a specification. Each finding names the key and the remedy.

mod acme;
mod basic_auth;
mod certificates;
mod clear_text;
mod closed_paths;
mod conditions;
mod entrances;
mod error_pages;
pub(crate) mod findings;
mod floating_ips;
mod media;
mod names;
mod nodes;
mod policies;
mod probes;
mod redis;
mod rewrites;
mod routes;
mod sites;
mod spares;
pub(crate) mod syntax;
mod tcp_routes;
mod timing;
mod upstreams;

pub use super::values::host_name::is_host_name;
pub use acme::is_email_address;
pub use clear_text::clear_text;
pub(super) use closed_paths::check_closed_paths;
pub use findings::{
    FLOATING_IPS_MAX, Finding, NODES, ROUTE_HOSTS_MAX, ROUTES_MAX, SITES, SPEC_BYTES_MAX,
    UPSTREAMS_MAX,
};
pub(super) use floating_ips::missing_provider;
pub use names::is_record_name;
pub use probes::probe_path;
pub use sites::unreachable_announcements;
pub use syntax::host_and_port;
pub use syntax::path_pattern;

use super::ClusterSpec;
use crate::apply::old_rules::counted_bytes;
use findings::{Findings, key, unique};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Returns all errors in a specification; empty if it is valid.
pub fn check(spec: &ClusterSpec) -> Vec<Finding> {
    let mut findings = Findings::default();
    sites::check(spec, &mut findings);
    nodes::check(spec, &mut findings);
    upstreams::check(spec, &mut findings);
    floating_ips::check(spec, &mut findings);
    names::check(spec, &mut findings);
    entrances::check(spec, &mut findings);
    spares::check(spec, &mut findings);
    certificates::check(spec, &mut findings);
    acme::check(spec, &mut findings);
    media::check(spec, &mut findings);
    routes::check(spec, &mut findings);
    tcp_routes::check(spec, &mut findings);
    policies::check(spec, &mut findings);
    redis::check(spec, &mut findings);
    timing::check(spec, &mut findings);
    addresses_used_twice(spec, &mut findings);

    let bytes = counted_bytes(spec);
    if bytes > SPEC_BYTES_MAX {
        let problem =
            format!("it has {bytes} bytes as JSON, and at most {SPEC_BYTES_MAX} are allowed");
        findings.add("cluster", problem, "use fewer entries or shorter names");
    }

    findings.0
}

/// Returns the errors of the new specification that the former one did not have, ignoring list
/// positions.
pub fn introduced(former: &ClusterSpec, new: &ClusterSpec) -> Vec<Finding> {
    not_among(check(new), &check(former))
}

pub(super) fn not_among(mut findings: Vec<Finding>, known: &[Finding]) -> Vec<Finding> {
    let known: BTreeSet<_> = known.iter().map(Finding::without_index).collect();
    findings.retain(|finding| !known.contains(&finding.without_index()));
    findings
}

/// Returns warnings about a usable specification, each with its remedy.
pub fn warnings(spec: &ClusterSpec) -> Vec<Finding> {
    let mut findings = Findings::default();
    sites::warn(spec, &mut findings);
    nodes::warn(spec, &mut findings);
    floating_ips::warn(spec, &mut findings);
    entrances::warn(spec, &mut findings);
    certificates::warn(spec, &mut findings);
    acme::warn(spec, &mut findings);
    upstreams::warn(spec, &mut findings);
    media::warn(spec, &mut findings);
    routes::warn(spec, &mut findings);
    tcp_routes::warn(spec, &mut findings);
    policies::warn(spec, &mut findings);
    redis::warn(spec, &mut findings);
    findings.0.extend(clear_text(spec));
    findings.0
}

/// Checks that no two of the nodes' listeners, floating IPs, upstreams and Redis servers share an
/// address and port.
fn addresses_used_twice(spec: &ClusterSpec, findings: &mut Findings) {
    let mut all: Vec<(SocketAddr, String)> = Vec::new();
    for (index, node) in spec.nodes.iter().enumerate() {
        all.push((node.peer, key("node", index, &node.name, "peer")));
        all.push((node.api, key("node", index, &node.name, "api")));
        all.extend(
            node.http
                .iter()
                .map(|http| (*http, key("node", index, &node.name, "http"))),
        );
        all.extend(
            node.https
                .iter()
                .map(|https| (*https, key("node", index, &node.name, "https"))),
        );
    }

    for (index, ip) in spec.floating_ips.with_spares().iter().enumerate() {
        let place = key("floating_ip", index, &ip.name, "ports");
        all.extend(ip.socket_addresses().map(|at| (at, place.clone())));

        // A spare name shares the listeners of the name that it rehearses.
        if ip.is_name() && !ip.is_spare() {
            let hosts: BTreeSet<_> = spec
                .candidates(ip)
                .flat_map(|it| &it.public_addresses)
                .collect();
            for host in hosts {
                all.extend(
                    ip.ports
                        .iter()
                        .map(|port| ((*host, *port).into(), place.clone())),
                );
            }
        }
    }

    // Host names do not parse here, and `upstreams::check` compares them.
    for (index, upstream) in super::upstream::address_holders(&spec.upstreams) {
        let address = upstream.address.parse().ok();
        all.extend(
            address.map(|at: SocketAddr| (at, key("upstream", index, &upstream.name, "address"))),
        );
    }

    for (index, server) in spec.redis.servers.iter().enumerate() {
        all.push((server.address, redis::key(index, server, "address")));
    }
    unique(
        all.into_iter(),
        "give each its own address and port",
        findings,
    );
}

#[cfg(test)]
mod tests;
