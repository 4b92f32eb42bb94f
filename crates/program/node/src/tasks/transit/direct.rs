//! Finds the traffic of this host that transit does not protect.
//!
//! After an upgrade, open connections and old endpoints still reach other hosts directly. The firewall
//! must admit them until the last one has ended.

use crate::tasks::drills::runner::ClusterAccess;
use crate::tasks::shared::NodeShared;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use twinsite_api::{Client, v1};
use twinsite_cluster_tasks::record_task_progress;
use twinsite_connector::{resolve, transit};
use twinsite_floating_ip::{established_peers, is_local};
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{NodeSpec, UpstreamSpec, unix_socket};
use twinsite_model::transit::{TransitPlan, is_public, is_supported, is_unprotected, targets};
use twinsite_node_config::config::NodeConfig;
use twinsite_node_config::firewall;

const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// It fits into the second in which a node must answer a check of its host.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);
const RESTART_ENDPOINT: &str = "run `systemctl restart twinsite-redis-endpoint` there";

/// Returns a line for each thing on this host that still bypasses the transit. The call blocks.
pub(in crate::tasks) fn connections(shared: &NodeShared, config: &NodeConfig) -> Vec<String> {
    let state = shared.node.raft.state();
    let Some(spec) = &state.spec else {
        return Vec::new();
    };
    let plan = TransitPlan::of(spec, shared.node.me);
    if !plan.has_transit() {
        return Vec::new();
    }

    let is_in_use = transit::plan().is_none_or(|used| !plan.supersedes(&used));
    if !is_supported(state.format) || !is_in_use {
        return vec!["has not finished the upgrade".to_owned()];
    }

    let mut servers = spec.redis.servers.iter();
    let has_far_redis = servers.any(|it| plan.transit_to(&it.address.to_string()).is_some());
    let may_have_old_endpoint = config.redis.is_some() && !firewall::is_transit_only(&config.data);
    if has_far_redis && may_have_old_endpoint && !shared.redis.uses_transit() {
        return vec![format!(
            "has a Redis endpoint that is silent, or from before the upgrade; {RESTART_ENDPOINT}"
        )];
    }
    open_connections(spec, &plan)
}

fn open_connections(spec: &ClusterSpec, plan: &TransitPlan) -> Vec<String> {
    let peers = match established_peers() {
        Ok(peers) => peers,
        Err(error) => return vec![format!("cannot list its connections: {error}")],
    };

    // A TCP upstream may have clients of its own, such as a replica.
    let is_redis = |peer| spec.redis.servers.iter().any(|it| it.address == peer);
    let own_user = rustix::process::geteuid().as_raw();
    let mut counts = BTreeMap::<SocketAddr, usize>::new();
    for (peer, user) in peers {
        if (user == own_user || is_redis(peer)) && plan.transit_to(&peer.to_string()).is_some() {
            *counts.entry(peer).or_default() += 1;
        }
    }

    let line = |(peer, count)| {
        let noun = if count == 1 {
            "connection"
        } else {
            "connections"
        };
        let line = format!("has {count} earlier {noun} to {peer}");
        if is_redis(peer) {
            format!("{line}; {RESTART_ENDPOINT}")
        } else {
            line
        }
    };
    counts.into_iter().map(line).collect()
}

/// Returns a line for each host name that leads this node's clear text to another public host. The
/// specification alone does not show that.
pub async fn exposed_names(spec: &ClusterSpec, me: &NodeSpec) -> Vec<String> {
    let plan = TransitPlan::of(spec, me.id);
    let may_be_exposed = |upstream: &&UpstreamSpec| {
        let address = &upstream.address;
        let is_name = address.parse::<SocketAddr>().is_err() && unix_socket(address).is_none();
        let is_direct = me.kind.serves() && plan.transit_to(address).is_none();
        is_name && is_direct && !upstream.clear_text && is_unprotected(spec, upstream)
    };
    let is_foreign = |address: &SocketAddr| {
        let is_own = spec.addresses_of(me).any(|own| own == address.ip());
        is_public(address.ip()) && !is_own && !is_local(address.ip()).unwrap_or(false)
    };

    let named = spec.upstreams.iter().filter(may_be_exposed);
    let lookups = named.map(async |upstream| {
        let addresses = resolve(&upstream.address, LOOKUP_TIMEOUT).await.ok()?;
        let public = addresses.into_iter().find(is_foreign)?.ip();
        Some(format!(
            "reaches the upstream `{}` unprotected at the public address {public}; use `protocol = \
             \"https\"` with a valid certificate, or accept that with `clear_text = true`",
            upstream.name
        ))
    });
    join_all(lookups).await.into_iter().flatten().collect()
}

/// Records in the data directory that no host connects directly any more. Never returns.
pub(in crate::tasks) async fn await_end(
    data: PathBuf,
    shared: Arc<NodeShared>,
    access: ClusterAccess,
) {
    loop {
        sleep(SURVEY_INTERVAL).await;
        record_task_progress();

        let state = shared.node.raft.state();
        let Some(spec) = state.spec.as_ref().filter(|_| is_supported(state.format)) else {
            continue;
        };
        let is_carried = || targets(spec).values().any(Option::is_some);
        if firewall::is_transit_only(&data) || !is_carried() {
            continue;
        }

        if have_all_ended(spec, &access).await
            && let Err(error) = firewall::record_transit_only(&data)
        {
            tracing::warn!(%error, "the carried ports stay open to the other nodes");
        }
    }
}

/// A host that does not report may still have a direct connection.
async fn have_all_ended(spec: &ClusterSpec, access: &ClusterAccess) -> bool {
    let voters = spec.nodes.iter().filter(|node| node.kind.votes());
    let Ok(client) = Client::new(access.options(voters.map(|node| node.api).collect())) else {
        return false;
    };

    let asking = client.check_hosts(v1::CheckHostsRequest::default(), Duration::ZERO);
    let is_done =
        |host: &v1::HostCheck| host.error.is_empty() && host.direct_connections.is_empty();
    let hosts = asking.await.map(|it| it.hosts).unwrap_or_default();
    !hosts.is_empty() && hosts.iter().all(is_done)
}
