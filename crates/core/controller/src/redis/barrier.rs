//! Decides for which replicas writes wait, and which of them may take over. `twinsite_model::redis`
//! explains the barrier and its terms.

use super::fitness::is_fit;
use super::servers::{is_at_owner, last_busy, owner_access, owner_contact, server, servers};
use crate::evidence::contact::Contact;
use crate::evidence::view::View;
use crate::report::{BarrierView, DeputyWord, RedisAccess, RedisRole, RedisServerView};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{
    BarrierReplica, DisabledRule, Format, NodeId, RedisBarrier, RedisCommand, RedisIncarnation,
    RedisPrimary, ReplicaStage, Revision,
};

/// Time that a new or a busy primary needs to count its replicas. They acknowledge once a second.
const COUNTING_TIME: Duration = Duration::from_secs(2);
/// Largest lag with which a replica joins. Its node samples the primary once a second.
const JOINING_LAG_MAX: Duration = Duration::from_secs(2);
/// A join has failed if its replica is removed within this time. An endpoint needs up to 3 s to report
/// a new replica that never delivers.
const PROBATION: Duration = Duration::from_secs(5);
/// Longest pause after a failed join. Each such join has made writes wait.
const JOIN_PAUSE_MAX: Duration = Duration::from_mins(1);

/// Returns the next change of the barrier. `seen` is the primary, if its node sees it.
pub(super) fn change(
    view: &View<'_>,
    primary: &RedisPrimary,
    seen: Option<RedisServerView>,
) -> Option<RedisCommand> {
    let next = match &primary.barrier {
        None if seen.is_some() => Some(first(view)?),
        None => return None,
        Some(_) if !is_wanted(view) => None,
        Some(barrier) => {
            let changed = with_present_deputies(view, primary, barrier)
                .or_else(|| without_lost_replicas(view, primary, barrier, seen))
                .or_else(|| with_advanced_replicas(view, barrier))
                .or_else(|| with_joining_replicas(view, primary, barrier, seen?))?;
            Some(RedisBarrier {
                version: next_version(view),
                ..changed
            })
        }
    };

    Some(RedisCommand::SetBarrier {
        token: primary.token,
        after: primary.barrier.as_ref().map(|barrier| barrier.version),
        barrier: next,
    })
}

/// An endpoint that ignores the barrier can start at any time, such as after a downgrade of one host.
/// The cluster must then stop counting on its candidates.
fn is_wanted(view: &View<'_>) -> bool {
    let is_ignored = view.heard_reports().any(|it| it.redis.ignores_barrier);
    !view.spec.redis.asynchronous && !is_ignored
}

fn next_version(view: &View<'_>) -> Revision {
    Revision(view.state.revision.0 + 1)
}

/// Returns an empty barrier, if one is wanted and every endpoint would obey it.
pub(super) fn first(view: &View<'_>) -> Option<RedisBarrier> {
    let obeys = |node: &NodeSpec| {
        let report = view.contact(node.id).heard();
        !node.kind.serves() || report.is_some_and(|report| report.redis.supports_barrier)
    };
    let is_supported = view.state.format > Format::PREVIOUS && view.spec.nodes.iter().all(obeys);

    (is_wanted(view) && is_supported).then(|| RedisBarrier {
        version: next_version(view),
        ..RedisBarrier::default()
    })
}

/// Returns the barrier with which the next primary begins. No permit for that primary exists yet, so
/// a server with all acknowledged writes is a candidate at once.
pub(super) fn for_successor(
    view: &View<'_>,
    last: &RedisPrimary,
    (node, seen): (NodeId, RedisServerView),
    is_hand_over: bool,
) -> Option<RedisBarrier> {
    last.barrier.as_ref()?;
    let has_all_writes = is_hand_over || seen.incarnation == last.incarnation;

    let mut candidates = BTreeMap::new();
    if has_all_writes || is_candidate(view, last, (node, seen)) {
        let former = servers(view).filter(|other| is_candidate(view, last, *other));
        candidates.extend(former.map(|(other, server)| (other, server.incarnation)));
    }
    if is_hand_over {
        candidates.insert(last.node, last.incarnation);
    }
    candidates.remove(&node);

    let stage = ReplicaStage::Candidate;
    let replicas = candidates.into_iter();
    let replicas =
        replicas.map(|(node, incarnation)| (node, BarrierReplica { incarnation, stage }));
    Some(RedisBarrier {
        version: next_version(view),
        period: next_version(view),
        replicas: replicas.collect(),
        deputies: long_lease_holders(view, node),
        has_all_writes,
        ..RedisBarrier::default()
    })
}

/// Whether a server has every write that the last primary has acknowledged. Until that primary is
/// fenced, a deputy may still go alone.
pub(super) fn is_candidate(
    view: &View<'_>,
    last: &RedisPrimary,
    (node, seen): (NodeId, RedisServerView),
) -> bool {
    let Some(barrier) = &last.barrier else {
        return false;
    };

    let is_fenced = view.state.redis.switch.as_ref().is_some_and(|it| it.fenced);
    let has_waited = |deputy: &NodeId| match word(view, barrier, *deputy) {
        Some(word) => word == DeputyWord::Waited,
        None => !is_fenced && view.contact(*deputy).is_heard(),
    };
    let have_waited = barrier.deputies.keys().all(has_waited);
    let have_waited = DisabledRule::DeputyNotAsked.hook(have_waited, true);

    have_waited
        && barrier
            .candidates()
            .any(|it| it == (node, seen.incarnation))
}

/// Whether some candidate may still run, also one that is not heard.
pub(super) fn may_have_candidate(view: &View<'_>, last: &RedisPrimary) -> bool {
    let may_run = |(node, incarnation)| may_run(view, node, incarnation);
    let barrier = last.barrier.as_ref();
    barrier.is_some_and(|it| !has_gone_alone(view, it) && it.candidates().any(may_run))
}

/// Whether a deputy that is heard has yet to say if it went alone.
pub(super) fn awaits_word(view: &View<'_>, last: &RedisPrimary) -> bool {
    last.barrier.as_ref().is_some_and(|barrier| {
        let mut deputies = barrier.deputies.keys().copied();
        deputies.any(|it| !view.contact(it).is_silent() && word(view, barrier, it).is_none())
    })
}

fn may_run(view: &View<'_>, node: NodeId, incarnation: RedisIncarnation) -> bool {
    view.spec.redis_server(node).is_some()
        && server(view, node).is_none_or(|seen| seen.incarnation == incarnation)
}

/// Returns a node's observations of this very version.
fn observed<'v>(view: &View<'v>, barrier: &RedisBarrier, node: NodeId) -> Option<&'v BarrierView> {
    let observed = view.contact(node).heard()?.redis.barrier.as_ref()?;
    (observed.version == barrier.version).then_some(observed)
}

/// Whether a replica keeps the writes of some endpoint waiting.
pub(super) fn is_stalled(view: &View<'_>, primary: &RedisPrimary) -> bool {
    primary.barrier.as_ref().is_some_and(|barrier| {
        let hosts = view.spec.nodes.iter();
        let mut views = hosts.filter_map(|host| observed(view, barrier, host.id));
        views.any(|it| !it.stalled.is_empty())
    })
}

fn word(view: &View<'_>, barrier: &RedisBarrier, deputy: NodeId) -> Option<DeputyWord> {
    observed(view, barrier, deputy)?.word
}

fn has_gone_alone(view: &View<'_>, barrier: &RedisBarrier) -> bool {
    let mut words = barrier.deputies.keys().map(|it| word(view, barrier, *it));
    let has_gone_alone = words.any(|word| word == Some(DeputyWord::WentAlone));
    DisabledRule::DeputyNotAsked.hook(has_gone_alone, false)
}

/// Returns the holders of the standing long leases at a primary's site, each with one of its leases.
fn long_lease_holders(view: &View<'_>, primary: NodeId) -> BTreeMap<NodeId, Revision> {
    let leases = view.state.standing_long_leases();
    leases
        .flat_map(|(_, lease)| lease.holders.iter().map(|holder| (*holder, lease.id)))
        .filter(|(holder, _)| view.site_of(*holder) == view.site_of(primary))
        .collect()
}

/// Lets the deputies follow the long leases. The replicas stay only if no deputy can have gone alone.
fn with_present_deputies(
    view: &View<'_>,
    primary: &RedisPrimary,
    barrier: &RedisBarrier,
) -> Option<RedisBarrier> {
    let mut next = barrier.clone();
    if has_gone_alone(view, barrier) {
        next.replicas.clear();
    }

    for (deputy, lease) in &barrier.deputies {
        let mut standing = view.state.standing_long_leases();
        if standing.any(|(_, it)| it.id == *lease) {
            continue;
        }

        let has_spoken = word(view, barrier, *deputy).is_some();
        if view.contact(*deputy).is_silent() {
            next.replicas.clear();
        }
        if has_spoken || next.replicas.is_empty() {
            next.deputies.remove(deputy);
        }
    }

    for (holder, lease) in long_lease_holders(view, primary.node) {
        next.deputies.entry(holder).or_insert(lease);
    }
    (next != *barrier).then_some(next)
}

fn without_lost_replicas(
    view: &View<'_>,
    primary: &RedisPrimary,
    barrier: &RedisBarrier,
    seen: Option<RedisServerView>,
) -> Option<RedisBarrier> {
    let counts_none = seen.is_some_and(|seen| counts_no_replica(view, primary, seen));
    let is_lost = |(node, replica): &(&NodeId, &BarrierReplica)| {
        !may_run(view, **node, replica.incarnation)
            || holds_up_writes(view, primary, barrier, **node, counts_none)
    };
    let (node, replica) = barrier.replicas.iter().find(is_lost)?;

    let mut next = barrier.clone();
    next.replicas.remove(node);
    next.failed_joins = 0;

    let is_on_probation = view.wall().since(barrier.joins_from) < PROBATION;
    if replica.stage != ReplicaStage::Candidate || is_on_probation {
        let pause = Duration::from_secs(2_u64.saturating_pow(barrier.failed_joins));
        next.failed_joins = barrier.failed_joins.saturating_add(1);
        next.joins_from = view.wall().plus(pause.min(JOIN_PAUSE_MAX));
    }
    Some(next)
}

fn counts_no_replica(view: &View<'_>, primary: &RedisPrimary, seen: RedisServerView) -> bool {
    let is_new = view.wall().since(primary.since) < COUNTING_TIME;
    let was_busy = last_busy(view, primary.node).is_some_and(|at| view.now < at + COUNTING_TIME);
    seen.part == RedisRole::Primary { replicas: 0 } && !is_new && !was_busy
}

/// Whether the primary must go on without a replica.
///
/// A cut between the sites looks like a lost replica to the primary. If the clients are on the
/// replica's side, that replica must stay a candidate, because it is about to take over.
fn holds_up_writes(
    view: &View<'_>,
    primary: &RedisPrimary,
    barrier: &RedisBarrier,
    node: NodeId,
    counts_none: bool,
) -> bool {
    let stalls_at =
        |host| observed(view, barrier, host).is_some_and(|it| it.stalled.contains(&node));
    let could_take_over = super::is_automatic(view)
        && server(view, node)
            .is_some_and(|it| is_fit(view, node, it) && is_candidate(view, primary, (node, it)));
    let is_with_clients = is_at_owner(view, node) && !is_at_owner(view, primary.node);

    match owner_contact(view) {
        // The leader is new, or is itself beyond the cut. It will soon know, or hand over.
        Contact::Awaited { .. } if is_with_clients && super::is_automatic(view) => false,
        Contact::Heard(owner) if could_take_over && is_with_clients => {
            let is_cut_off = owner.redis.endpoint_waits
                || matches!(
                    owner_access(view, primary.node),
                    Some(RedisAccess::Failed { .. })
                );
            stalls_at(owner.node) || (counts_none && !is_cut_off)
        }
        _ => counts_none || view.spec.nodes.iter().any(|host| stalls_at(host.id)),
    }
}

fn with_advanced_replicas(view: &View<'_>, barrier: &RedisBarrier) -> Option<RedisBarrier> {
    let mut holders = view.state.long_leases.values().flat_map(|it| &it.holders);
    let is_known = holders.all(|holder| observed(view, barrier, *holder).is_some());

    let mut next = barrier.clone();
    for (node, replica) in &mut next.replicas {
        let has_caught_up = observed(view, barrier, *node).is_some_and(|it| it.has_caught_up);
        let has_caught_up = DisabledRule::CandidateWithoutCatchingUp.hook(has_caught_up, true);

        match replica.stage {
            ReplicaStage::Announced if is_known => replica.stage = ReplicaStage::CatchingUp,
            ReplicaStage::CatchingUp if has_caught_up => replica.stage = ReplicaStage::Candidate,
            _ => {}
        }
    }
    (next != *barrier).then_some(next)
}

fn with_joining_replicas(
    view: &View<'_>,
    primary: &RedisPrimary,
    barrier: &RedisBarrier,
    seen: RedisServerView,
) -> Option<RedisBarrier> {
    let is_paused = view.wall() < barrier.joins_from;
    if is_paused || !matches!(seen.part, RedisRole::Primary { replicas: 1.. }) {
        return None;
    }

    let is_close = |server: &RedisServerView| {
        let progress = server.condition.progress;
        server.part == RedisRole::Replica { linked: true }
            && progress.is_some_and(|it| it.token == primary.token && it.behind <= JOINING_LAG_MAX)
    };
    let stage = if view.state.long_leases.is_empty() {
        ReplicaStage::CatchingUp
    } else {
        ReplicaStage::Announced
    };

    // A host that reaches only the primary could never confirm a write at the replica.
    let would_stall = |node: &NodeId| {
        view.heard_reports().any(|report| {
            let access = &report.redis.access;
            access.get(&primary.node) == Some(&RedisAccess::Reached)
                && matches!(access.get(node), Some(RedisAccess::Failed { .. }))
        })
    };

    let mut next = barrier.clone();
    next.joins_from = view.wall();
    for (node, server) in servers(view).filter(|(node, it)| is_close(it) && !would_stall(node)) {
        let incarnation = server.incarnation;
        let joining = BarrierReplica { incarnation, stage };
        next.replicas.entry(node).or_insert(joining);
    }
    if barrier.replicas.is_empty() {
        next.period = next_version(view);
    }
    (next.replicas != barrier.replicas).then_some(next)
}
