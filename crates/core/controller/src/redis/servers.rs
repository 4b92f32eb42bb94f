//! Compares the servers of the managed Redis, as their nodes report them.

use crate::evidence::contact::Contact;
use crate::evidence::view::View;
use crate::report::{NodeReport, REDIS_SILENCE_MAX, RedisAccess, RedisRole, RedisServerView};
use std::time::Duration;
use twinsite_model::{BootTime, NodeId, RedisPrimary};

/// A replica that has been silent for longer does not count for its primary
/// (`min-replicas-max-lag`).
pub(super) const REPLICA_SILENCE_MAX: Duration = Duration::from_secs(3);

/// Returns a node's Redis server from its fresh report. A busy server counts only if it is the
/// primary: any other may hang, or may still run an earlier role change.
pub(super) fn server(view: &View<'_>, node: NodeId) -> Option<RedisServerView> {
    view.spec.redis_server(node)?;
    let server = view.contact(node).heard()?.redis.server?;

    let primary = view.state.redis.primary.as_ref();
    let is_primary = primary
        .is_some_and(|primary| (primary.node, primary.incarnation) == (node, server.incarnation));
    (is_primary || !server.is_busy()).then_some(server)
}

/// Returns the last time at which a server was busy, which is now if it still is.
pub(super) fn last_busy(view: &View<'_>, node: NodeId) -> Option<BootTime> {
    if server(view, node)?.is_busy() {
        return Some(view.now);
    }
    Some(view.leader_term.reports.redis_busy.get(&node)?.end)
}

/// Whether a planned switch should wait for the primary's slow command, whose reply could miss its
/// permit. A primary that stays busy can still be moved.
pub(super) fn awaits_slow_command(view: &View<'_>, primary: &RedisPrimary) -> bool {
    let period = view.leader_term.reports.redis_busy.get(&primary.node);
    server(view, primary.node).is_some_and(|server| server.is_busy())
        && period.is_some_and(|period| view.now < period.start + REDIS_SILENCE_MAX)
}

/// Returns the contact with the first floating IP's owner, where the meetings are.
pub(super) fn owner_contact<'v>(view: &View<'v>) -> Contact<&'v NodeReport> {
    let owner = view
        .spec
        .service_ips()
        .next()
        .and_then(|ip| view.owner(&ip.name));
    owner.map_or(Contact::Silent, |owner| view.contact(owner.node))
}

/// Returns the result of the probes from the owner's host to a server; `None` if it is unknown.
pub(super) fn owner_access(view: &View<'_>, node: NodeId) -> Option<RedisAccess> {
    owner_contact(view)
        .heard()?
        .redis
        .access
        .get(&node)
        .copied()
}

pub(super) fn servers<'v>(
    view: &'v View<'_>,
) -> impl Iterator<Item = (NodeId, RedisServerView)> + 'v {
    view.spec
        .nodes
        .iter()
        .filter_map(|node| Some((node.id, server(view, node.id)?)))
}

/// Returns the end of the wait, if the first report about any server may still arrive.
pub(super) fn awaits_hosts(view: &View<'_>) -> Option<BootTime> {
    view.awaits_first_reports(
        view.spec
            .nodes
            .iter()
            .filter(|node| view.spec.redis_server(node.id).is_some()),
    )
}

/// Whether a node is at the site of the first floating IP's owner, where the meetings are.
pub(super) fn is_at_owner(view: &View<'_>, node: NodeId) -> bool {
    let owner = view
        .spec
        .service_ips()
        .next()
        .and_then(|ip| view.owner(&ip.name));
    owner.is_some_and(|owner| view.site_of(owner.node) == view.site_of(node))
}

/// Whether a replica received data during this primary's time, or within `shortly` before it.
/// Otherwise its offset belongs to another primary's history and is meaningless.
pub(super) fn has_followed(
    view: &View<'_>,
    last: &RedisPrimary,
    (node, server): (NodeId, RedisServerView),
    shortly: Duration,
) -> bool {
    let primary_for = view.wall.since(last.since) + shortly;
    let heard = last_primary_contact(view, node, server);
    server.offset > 0 && heard.is_some_and(|heard| view.now.since(heard) < primary_for)
}

/// Whether a server is a replica that has just received data.
pub(super) fn follows_closely(server: RedisServerView) -> bool {
    server.part == RedisRole::Replica { linked: true }
        && server
            .silence
            .is_some_and(|silence| silence <= REPLICA_SILENCE_MAX)
}

/// Returns a lower bound on a replica's last contact with its primary. The data that it received
/// then may be much older.
pub(super) fn last_primary_contact(
    view: &View<'_>,
    node: NodeId,
    server: RedisServerView,
) -> Option<BootTime> {
    let (seen, server) = view
        .leader_term
        .reports
        .redis_last_seen(node, server.incarnation)?;
    Some(seen - server.silence?)
}
