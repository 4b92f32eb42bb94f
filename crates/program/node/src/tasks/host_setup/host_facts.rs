//! Finds out what the firewall's rules need to know about this host, beyond the specification.

use crate::tasks::address::listening::local_addresses;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_floating_ip::is_local;
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{NodeSpec, UpstreamSpec};
use twinsite_node_config::config::NodeConfig;
use twinsite_node_config::firewall::{HostFacts, is_transit_only, upstream_port};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the facts about this host, on which the node `me` runs.
pub async fn inspect_host(config: &NodeConfig, spec: &ClusterSpec, me: &NodeSpec) -> HostFacts {
    let is_in_doubt = |upstream: &&UpstreamSpec| {
        upstream.trusts_senders()
            && upstream_port(upstream).is_some()
            && upstream.site == me.site
            && !spec.is_on_host(upstream, me)
    };
    let lookups = spec
        .upstreams
        .iter()
        .filter(is_in_doubt)
        .map(async |upstream| {
            let found = twinsite_connector::resolve(&upstream.address, LOOKUP_TIMEOUT).await;
            (upstream, found)
        });
    let lookups = join_all(lookups).await;

    // Many upstreams share an address, and each question to the kernel takes a socket.
    let mut known = BTreeMap::new();
    let mut is_here = |address: &SocketAddr| {
        let ip = address.ip();
        *known
            .entry(ip)
            .or_insert_with(|| is_local(ip).unwrap_or(true))
    };

    // A name that does not resolve, as early in a boot, must not leave its port open.
    let mut facts = HostFacts::default();
    for (upstream, found) in lookups {
        if found.map_or(true, |addresses| addresses.iter().any(&mut is_here)) {
            facts.upstreams.insert(upstream.name.clone());
        }
    }

    let listening = spec
        .names()
        .flat_map(|name| local_addresses(spec, name, me.id));
    facts.inner_addresses = listening.collect();
    facts.is_transit_only = is_transit_only(&config.data);
    facts.metrics = config.metrics.as_ref().map(|metrics| metrics.listen);
    facts
}
