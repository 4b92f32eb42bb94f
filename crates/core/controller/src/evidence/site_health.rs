//! Whether an address should leave a site whose upstreams are all unhealthy. The owner sends new
//! clients to the other site meanwhile.

use super::view::View;
use crate::report::StoreView;
use crate::{Alarm, NoMoveReason, redis};
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{NodeId, Owner, Verdict};

/// Time that meeting servers may need to recover after a Redis outage, before the probes that show
/// it.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// Time that the clients of a hung upstream get to reconnect. A move would disconnect them a second
/// time.
const RECONNECT_TIME: Duration = Duration::from_secs(10);

/// Whether the Redis of the meeting servers is unusable now. A health page behind the session store
/// then fails at every site, one instance after the other.
pub(crate) fn is_redis_down(view: &View<'_>) -> bool {
    let mut any_misses_store = false;
    let mut any_reaches_store = false;
    for report in view.heard_reports() {
        if report.redis.endpoint_waits {
            return true;
        }
        any_misses_store |= matches!(report.store, StoreView::Unreachable { .. });
        any_reaches_store |= report.store == StoreView::Reachable;
    }

    // Without endpoints, the meeting servers usually share the Redis of the cluster's own session
    // store.
    let is_store_down = any_misses_store && !any_reaches_store;
    is_store_down || redis::alarm(view) == Some(Alarm::RedisMissing)
}

/// Returns the cause if every upstream at a node's site is unhealthy, and another site is
/// demonstrably better.
pub(crate) fn fault(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Option<String> {
    // A second entrance uses the instances of the first.
    let site = view
        .site_of(node)
        .filter(|site| ip.joins.is_none() && view.health(site).all_bad())?;
    if view
        .owner(&ip.name)
        .is_some_and(|owner| owner.node == node && reason_to_stay(view, owner).is_some())
    {
        return None;
    }

    let wanted = view.healthy_min().max(1);
    let better = view
        .spec
        .owner_sites(ip)
        .into_iter()
        .find(|site| view.health(site).healthy >= wanted)?;
    let upstreams = view.health(site).upstreams;
    let healthy = view.health(better).healthy;
    Some(format!(
        "all {upstreams} upstreams of site {site} are unhealthy; site {better} has {healthy} \
         healthy ones"
    ))
}

/// Returns the reason to stay. There is none if the owner cannot connect to any upstream of its
/// site.
pub(crate) fn reason_to_stay(view: &View<'_>, owner: &Owner) -> Option<NoMoveReason> {
    if !view
        .leader_term
        .reports
        .latest(owner.node)?
        .1
        .site_reachable
    {
        return None;
    }

    let health = &view.spec.health;
    let recovery = RECOVERY_TIME + health.interval.0.saturating_mul(health.rise) + health.timeout.0;
    if is_redis_down(view)
        || view
            .leader_term
            .placement
            .redis_down_at
            .is_some_and(|at| view.now < at + recovery)
    {
        return Some(NoMoveReason::RedisOutage);
    }
    let last_tunnel = *view.leader_term.reports.tunnels_at.get(&owner.node)?;
    (view.now < last_tunnel + RECONNECT_TIME).then_some(NoMoveReason::OpenTunnels)
}

/// Returns the number of healthy HTTP upstreams that have the IP address of a node.
pub(crate) fn healthy_on_host(view: &View<'_>, node: &NodeSpec) -> u32 {
    let count = view
        .spec
        .upstreams
        .iter()
        .filter(|upstream| upstream.site == node.site && !upstream.is_tcp())
        .filter(|upstream| view.spec.is_on_host(upstream, node))
        .filter(|upstream| view.state.verdict(&upstream.name) == Verdict::Healthy)
        .count();
    u32::try_from(count).unwrap_or(u32::MAX)
}
