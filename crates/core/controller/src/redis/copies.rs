//! Decides which servers have a good copy of the data.
//!
//! Every server replaces its data with that of the next primary, also one that returns much later.
//! The leader cannot distinguish a lost server from one that is cut off or still loading. So only
//! an operator may discard a silent server's data in favour of an empty or stale copy.

use super::barrier;
use super::fitness::is_fit;
use super::servers::{
    REPLICA_SILENCE_MAX, has_followed, is_at_owner, last_primary_contact, server, servers,
};
use crate::evidence::view::View;
use crate::report::{RedisRole, RedisServerView};
use std::cmp::Reverse;
use std::time::Duration;
use twinsite_model::{DisabledRule, NodeId, NodeName, RedisMode, RedisPrimary};

/// Without a barrier, a server is in step if it has all writes that are older than this. The time covers
/// the detection of a fault, an election and the first pause between takeovers. Long leases extend it.
const IN_STEP_LAG_MAX: Duration = Duration::from_secs(30);
const IN_STEP_LEASES: u32 = 10;

/// Whether a server is a candidate. Without a barrier, it may lack the most recent writes.
pub(super) fn is_in_step(
    view: &View<'_>,
    last: &RedisPrimary,
    (node, seen): (NodeId, RedisServerView),
) -> bool {
    if last.barrier.is_some() && !DisabledRule::RemovedReplicaTakesOver.is_seeded() {
        return barrier::is_candidate(view, last, (node, seen));
    }

    let mut limit = IN_STEP_LAG_MAX.max(view.timing.lease.saturating_mul(IN_STEP_LEASES));
    if view.state.redis.switch.is_some() {
        // No server falls further behind while all commands wait.
        limit += view.now.since(view.leader_term.timeline.redis_changed_at());
    }

    // Replication may work while the probes that measure its progress fail. The primary then judges
    // the lag.
    let is_counted = last.mode == RedisMode::Paired
        && (is_pair(view) || seen.condition.progress.is_none())
        && has_followed(view, last, (node, seen), REPLICA_SILENCE_MAX)
        && last_primary_contact(view, node, seen)
            .is_some_and(|heard| view.now.since(heard) <= limit);
    !lacks_all_keys(view, last, seen)
        && (is_counted || lag(view, last, (node, seen)).is_some_and(|lag| lag <= limit))
}

/// Whether a server may replace a lost primary, regardless of the data on the silent servers.
pub(super) fn is_good(
    view: &View<'_>,
    last: &RedisPrimary,
    (node, seen): (NodeId, RedisServerView),
) -> bool {
    // The disk may lack the last writes, which a candidate has.
    let has_restarted_with_best_copy =
        node == last.node && seen.keys > 0 && !barrier::may_have_candidate(view, last);
    let is_original = seen.incarnation == last.incarnation || has_restarted_with_best_copy;

    // A paired primary rejects writes without its replica. Only this evidence survives a restart of
    // all hosts.
    let was_required = last.barrier.is_none()
        && last.mode == RedisMode::Paired
        && is_pair(view)
        && !lacks_all_keys(view, last, seen);
    is_original || was_required || is_in_step(view, last, (node, seen))
}

fn is_pair(view: &View<'_>) -> bool {
    view.spec.redis.servers.len() == 2
}

/// Whether a server is empty, unless it has copied an empty primary.
fn lacks_all_keys(view: &View<'_>, last: &RedisPrimary, seen: RedisServerView) -> bool {
    let primary = view
        .leader_term
        .reports
        .redis_last_seen(last.node, last.incarnation);
    let has_copied = seen.offset > 0 && seen.silence.is_some();
    seen.keys == 0 && (!has_copied || primary.is_some_and(|(_, primary)| primary.keys > 0))
}

/// Returns the age of the oldest write that a server may lack; `None` if it is unknown.
fn lag(
    view: &View<'_>,
    last: &RedisPrimary,
    (node, seen): (NodeId, RedisServerView),
) -> Option<Duration> {
    let moves = &view.state.redis.moves;
    let as_replica = seen.condition.progress.and_then(|progress| {
        if progress.token == last.token {
            return Some(progress.behind);
        }
        let next = moves.iter().find(|change| change.token > progress.token)?;
        Some(progress.behind.max(view.wall().since(next.ended)))
    });
    let replaced = moves.iter().rfind(|change| change.from == Some(node));
    as_replica
        .into_iter()
        .chain(replaced.map(|change| view.wall().since(change.ended)))
        .min()
}

/// Returns the host of a silent server that may have the only good copy. No primary is then chosen
/// automatically.
pub(super) fn silent_host_to_await<'v>(view: &View<'v>) -> Option<&'v NodeName> {
    let last = view.state.redis.primary.as_ref();
    let best = best(view, last)?;
    let has_good_copy = last.is_some_and(|last| is_good(view, last, best));
    let has_good_copy = DisabledRule::RedisSilentCopyIgnored.hook(has_good_copy, true);
    if has_good_copy {
        return None;
    }

    // A server keeps its data while its node is being replaced, so an entry without a node counts
    // too.
    let node = |name: &NodeName| view.spec.node_named(name).map(|node| node.id);
    let hosts = view.spec.redis.servers.iter().map(|server| &server.node);
    let silent = hosts.filter(|name| node(name).and_then(|node| server(view, node)).is_none());
    silent.max_by_key(|name| node(name) == last.map(|last| last.node))
}

/// Returns the best server that responds, if it waits for a silent one, and describes the
/// operator's choice.
pub(super) fn operator_choice(view: &View<'_>) -> Option<(NodeId, String)> {
    let silent = silent_host_to_await(view)?;
    let (node, _) = best(view, view.state.redis.primary.as_ref())?;
    let why = format!(
        "it does not become primary, because the Redis beside {silent} may have the only good \
         copy; bring that server and its node back, or discard its data with `twinsite redis \
         switch {}`",
        view.name(node)
    );
    Some((node, why))
}

/// Returns the server with the most data. First choice is the last primary, then the most advanced
/// replica that followed it closely. Next is the last primary's disk, because replicas of a solo
/// primary are stale. An unfit successor yields to a fit server that is in step.
pub(super) fn best(
    view: &View<'_>,
    last: Option<&RedisPrimary>,
) -> Option<(NodeId, RedisServerView)> {
    let rank = |(node, server): &(NodeId, RedisServerView)| {
        let kind = match (last, server.part) {
            (Some(last), RedisRole::Primary { .. }) if last.incarnation == server.incarnation => {
                (3, 0)
            }
            (Some(last), RedisRole::Replica { .. })
                if last.mode == RedisMode::Paired
                    && server.keys > 0
                    && has_followed(view, last, (*node, *server), REPLICA_SILENCE_MAX) =>
            {
                (2, server.offset)
            }
            (Some(last), _) if last.node == *node && server.keys > 0 => (1, 0),
            _ => (0, 0),
        };

        let is_good = last.is_some_and(|last| is_good(view, last, (*node, *server)));
        (
            is_good,
            kind,
            server.keys,
            is_fit(view, *node, *server),
            is_at_owner(view, *node),
            Reverse(*node),
        )
    };
    let (node, server) = servers(view).max_by_key(rank)?;

    // The last primary's host does not yield, because a later hand-over keeps all of its data.
    let must_yield = |last: &&RedisPrimary| node != last.node && !is_fit(view, node, server);
    let substitute = last.filter(must_yield).and_then(|last| {
        servers(view)
            .filter(|other| is_fit(view, other.0, other.1) && is_in_step(view, last, *other))
            .max_by_key(rank)
    });
    Some(substitute.unwrap_or((node, server)))
}
