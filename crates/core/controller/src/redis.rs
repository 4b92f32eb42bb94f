//! Selects the primary of the managed Redis, whose servers run on the hosts of some nodes. Each of
//! these nodes gives its server the role that the replicated state assigns, and reports the
//! server's actual role as `part`.
//!
//! Revoking a primary is cheap, because commands wait at the endpoints. It is therefore revoked as
//! soon as it is not seen, and appointed again if it turns out to be healthy. Another server is
//! appointed only when no endpoint can use the last one (see `twinsite_model::redis`), and only if
//! that keeps a good copy (see `copies`).
//!
//! A primary is fenced once no endpoint can use it. It is *paired* while it has a replica, and
//! *solo* otherwise. A *switch* revokes the primary, fences it, and appoints the next.
//!
//! A server *responds* while its node's fresh report describes it, and `server` returns `None`
//! otherwise. A node is *awaited* while its first report to a new leader may still arrive. A *good
//! copy* has every acknowledged write (see `barrier`). With asynchronous replication, it may lack the
//! most recent ones. A primary is impaired if it cannot write to its disk, or if the owner's host does
//! not reach it.
//!
//! A server is *busy* while its node waits for a reply, and reports an old observation. A busy
//! primary counts as responding until its node gives up. Any other busy server does not.

mod barrier;
mod copies;
mod external;
mod fitness;
mod forecast;
mod impairment;
mod servers;

pub(crate) use forecast::obstacle_after_loss_of;

use crate::evidence::contact::Contact;
use crate::evidence::long_leases;
use crate::evidence::view::View;
use crate::feedback::notice::Alarm;
use crate::moves::next::NextAction;
use crate::operator::OperatorRefusal;
use crate::report::{EndpointView, REDIS_BUSY_MAX, RedisRole, RedisServerView};
use copies::best;
use fitness::{is_fit, runs_unobserved, serves_without_node};
use servers::{
    REPLICA_SILENCE_MAX, awaits_hosts, awaits_slow_command, follows_closely, is_at_owner,
    last_busy, owner_contact, server, servers,
};
use std::time::Duration;
use twinsite_model::RedisSwitchKind;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{
    BootTime, Command, DisabledRule, NodeId, RedisCommand, RedisLoss, RedisMode, RedisPrimary,
    RedisSwitch,
};

/// Timeout for two servers to swap roles gracefully, after which the old primary continues.
/// Together with the earlier steps it stays within the default wait for commands, so a failed swap
/// causes no client errors.
const ROLE_SWAP_TIMEOUT: Duration = Duration::from_secs(3);
/// Time that an owner must hold the floating IP after an automatic move before the primary follows.
/// Each change pauses all commands.
const FOLLOW_DELAY: Duration = Duration::from_mins(10);

fn is_managed(view: &View<'_>) -> bool {
    !view.spec.redis.servers.is_empty()
}

/// Whether the leader may switch the primary without an operator.
fn is_automatic(view: &View<'_>) -> bool {
    !view.spec.policy.observe_only && view.state.pause.is_none()
}

/// Returns the next action for the managed Redis.
pub(crate) fn next(view: &View<'_>) -> NextAction {
    if !is_managed(view) {
        return NextAction::default();
    }
    let redis = &view.state.redis;
    match (&redis.primary, &redis.switch) {
        (None, _) => appoint_first(view),
        (Some(primary), None) => watch(view, primary),
        (Some(primary), Some(switch)) if !switch.fenced => fence(view, primary),
        (Some(primary), Some(switch)) => appoint_successor(view, primary, switch),
    }
}

/// Returns the command for an operator's request for another primary; `None` if that server already
/// is the primary.
pub(crate) fn switch_command(
    view: &View<'_>,
    to: NodeId,
    why: &str,
) -> Result<Option<RedisCommand>, OperatorRefusal> {
    if awaits_hosts(view).is_some() {
        return Err(OperatorRefusal::LeaderYoung);
    }

    let redis = &view.state.redis;
    let begin = |kind, why| RedisCommand::Begin {
        from: redis.token(),
        to: Some(to),
        kind,
        why,
    };
    let (Some(target), Some(_silent_host)) = (server(view, to), copies::silent_host_to_await(view))
    else {
        return Ok(may_switch(view, to)?.then(|| begin(RedisSwitchKind::Ordinary, why.to_owned())));
    };

    // The cluster waits for a silent server, and the operator's choice discards that server's data.
    Ok(Some(match (&redis.primary, &redis.switch) {
        (None, _) => appointment(view, Succession::First, (to, target)),
        (Some(last), Some(switch)) if switch.fenced => {
            appointment(view, Succession::Failover(last), (to, target))
        }
        _ => begin(
            RedisSwitchKind::Discard,
            format!("without a good copy: {why}"),
        ),
    }))
}

/// Returns whether an operator's request for another primary would change the state. Fails if the
/// current primary runs and the target is not a fit, linked replica. Without a primary, any server
/// is accepted.
fn may_switch(view: &View<'_>, to: NodeId) -> Result<bool, OperatorRefusal> {
    let (Some(_), Some(primary)) = (view.spec.redis_server(to), view.state.redis.usable()) else {
        return Ok(true); // The model validates the command.
    };
    let refuse = |why| {
        let node = view.name(to);
        Err(OperatorRefusal::RedisNotReady { node, why })
    };
    let target = server(view, to);
    let fault = target.and_then(|target| fitness::fault(view, to, target));

    if server(view, primary.node).is_none_or(|server| server.incarnation != primary.incarnation) {
        return match fault {
            Some(fault) if runs_unobserved(view, primary) => refuse(fault),
            _ => Ok(true),
        };
    }
    if primary.node == to {
        return Ok(false);
    }
    if awaits_slow_command(view, primary) {
        return refuse("the current primary is busy");
    }

    match (target.map(|target| target.part), fault) {
        (_, Some(fault)) => refuse(fault),
        (Some(RedisRole::Replica { linked: true }), None) => Ok(true),
        (Some(_), None) => refuse("it does not replicate from the current primary"),
        (None, None) => refuse("it does not respond"),
    }
}

/// Returns the current Redis alarms.
pub(crate) fn alarms(view: &View<'_>) -> Vec<Alarm> {
    if !is_managed(view) {
        return external::alarms(view);
    }
    if is_hidden(view) {
        return Vec::new();
    }

    let impaired = impairment::alarms(view);
    alarm(view).into_iter().chain(impaired).collect()
}

/// Whether the primary may serve the clients of a silent owner. The long lease is the problem then.
fn is_hidden(view: &View<'_>) -> bool {
    view.state.redis.usable().is_some() && long_leases::may_hide_redis(view)
}

/// Whether the primary's node or the owner's host shows that the primary still runs.
fn is_present(view: &View<'_>, primary: &RedisPrimary) -> bool {
    server(view, primary.node).is_some_and(|server| server.incarnation == primary.incarnation)
        || serves_without_node(view, primary)
}

/// Whether the logins cannot be read, because their server is gone and no endpoint keeps a copy.
pub(crate) fn logins_are_unavailable(view: &View<'_>) -> bool {
    let is_gone = |primary| !is_present(view, primary);
    let is_down = if is_managed(view) {
        // A waiting endpoint proves less here: a move to the primary's site may be the remedy.
        view.state.redis.primary.as_ref().is_some_and(is_gone)
    } else {
        let mut reports = view.heard_reports();
        reports.any(|report| report.redis.endpoint_waits)
    };
    is_down && view.spec.redis.serve_stale.is_none()
}

/// Returns the alarm about a missing primary or replica, if any.
pub(crate) fn alarm(view: &View<'_>) -> Option<Alarm> {
    if !is_managed(view) || is_hidden(view) {
        return None;
    }

    // A lost primary stays the primary until there is a better one.
    let answers = |primary: &&RedisPrimary| is_present(view, primary);
    let Some(primary) = view.state.redis.usable().filter(answers) else {
        return Some(Alarm::RedisMissing);
    };
    let is_alone = primary.mode == RedisMode::Solo && view.spec.redis.servers.len() > 1;
    is_alone.then_some(Alarm::RedisAlone { node: primary.node })
}

/// How a server becomes primary, with the primary before it.
#[derive(Clone, Copy)]
enum Succession<'a> {
    First,
    /// The servers have swapped roles.
    HandOver(&'a RedisPrimary),
    /// The server goes on with the data that it has. It may be the last primary itself.
    Failover(&'a RedisPrimary),
}

fn appoint(view: &View<'_>, how: Succession<'_>, next: (NodeId, RedisServerView)) -> NextAction {
    NextAction::propose([Command::Redis(appointment(view, how, next))])
}

fn appointment(
    view: &View<'_>,
    how: Succession<'_>,
    next: (NodeId, RedisServerView),
) -> RedisCommand {
    let (loss, barrier) = match how {
        Succession::First => (None, barrier::first(view)),
        Succession::HandOver(last) => (None, barrier::for_successor(view, last, next, true)),
        Succession::Failover(last) => (
            loss(view, last, next),
            barrier::for_successor(view, last, next, false),
        ),
    };

    RedisCommand::Appoint {
        // The state machine rejects the appointment if this is no longer the newest token.
        after: view.state.redis.token(),
        node: next.0,
        incarnation: next.1.incarnation,
        // Without a barrier, start in solo mode until a replica is seen to follow.
        mode: RedisMode::Solo,
        permit: view.timing.permit(),
        loss,
        barrier,
    }
}

fn appoint_first(view: &View<'_>) -> NextAction {
    if let Some(silent) = copies::silent_host_to_await(view) {
        return NextAction::wait(None, format!("the Redis beside {silent} to respond"));
    }
    match best(view, None) {
        Some(best) => appoint(view, Succession::First, best),
        None => NextAction::wait(None, "a Redis that answers"),
    }
}

/// Records whether the primary has a replica. Begins a switch if the primary is lost, is stopping,
/// is impaired, or should follow the floating IP.
fn watch(view: &View<'_>, primary: &RedisPrimary) -> NextAction {
    let is_automatic = is_automatic(view);
    let propose = |command| NextAction::propose([Command::Redis(command)]);

    // A restarted server may have lost writes, so it is no longer the appointed primary.
    let is_appointed = |server: &RedisServerView| {
        let is_same = server.incarnation == primary.incarnation;
        DisabledRule::RedisIncarnationIgnored.hook(is_same, true)
    };
    let Some(seen) = server(view, primary.node).filter(is_appointed) else {
        if let Contact::Awaited { until } = view.contact(primary.node) {
            return NextAction::wait(Some(until), "everybody to be heard");
        }
        if long_leases::may_hide_redis(view) {
            return NextAction::wait(None, "the long lease of a silent owner to end");
        }

        // A switch needs automation to be on, a successor, and no silent server that may have the
        // only good copy. Until then the endpoints keep their permits, because the primary may
        // still run without its node.
        let has_successor = best(view, Some(primary)).is_some_and(|(node, next)| {
            is_fit(view, node, next) || !runs_unobserved(view, primary)
        });
        if !is_automatic || !has_successor || copies::silent_host_to_await(view).is_some() {
            let wait = || NextAction::wait(None, "the primary Redis or another server to respond");
            return barrier::change(view, primary, None).map_or_else(wait, propose);
        }
        return begin(primary, None, lost(view, primary));
    };

    // The server's node may not have carried out the appointment yet.
    let RedisRole::Primary { replicas } = seen.part else {
        return NextAction::wait(None, "the server to become primary");
    };

    if let Some(change) = barrier::change(view, primary, Some(seen)) {
        return propose(change);
    }

    // Without a barrier, a paired primary accepts writes only while a replica is in sync. So the mode
    // must become solo when the last replica is lost.
    let mode = match replicas {
        0 => RedisMode::Solo,
        _ if view.state.long_leases.is_empty() => RedisMode::Paired,
        _ => RedisMode::Followed,
    };
    if mode != primary.mode && primary.barrier.is_none() {
        let token = primary.token;
        return propose(RedisCommand::SetMode { token, mode });
    }

    if awaits_slow_command(view, primary) {
        return NextAction::wait(None, "the primary Redis to finish a slow command");
    }
    switch_from_running(view, primary, seen, is_automatic)
}

/// Begins a switch from a primary that still responds: if its node is stopping, if it is impaired,
/// or if it should follow the floating IP. `is_automatic` tells whether the leader may switch
/// without an operator.
fn switch_from_running(
    view: &View<'_>,
    primary: &RedisPrimary,
    seen: RedisServerView,
    is_automatic: bool,
) -> NextAction {
    let is_stopping = view
        .contact(primary.node)
        .heard()
        .is_some_and(|report| report.draining);
    if is_automatic
        && is_stopping
        && let Some(to) = successors(view).next()
    {
        return begin(
            primary,
            Some(to),
            format!("{} is stopping", view.name(primary.node)),
        );
    }

    // Only the owner's report shows whether its host reaches a successor.
    if let Contact::Awaited { until } = owner_contact(view) {
        return NextAction::wait(Some(until), "the owner to be heard");
    }
    if is_automatic && let Some((to, why)) = impairment::takeover(view, primary, seen) {
        return begin_as(RedisSwitchKind::Takeover, primary, Some(to), why);
    }

    if let Some(to) = replica_for_long_lease(view, primary) {
        let why = "its site must be able to serve without a quorum".to_owned();
        return begin(primary, Some(to), why);
    }

    match replica_at_new_owner_site(view, primary) {
        Some(to) if is_automatic => begin(
            primary,
            Some(to),
            "the floating IP has moved to its site".to_owned(),
        ),
        _ => NextAction::default(),
    }
}

/// Describes in one line how the primary was lost.
fn lost(view: &View<'_>, primary: &RedisPrimary) -> String {
    let node = view.name(primary.node);
    match view
        .contact(primary.node)
        .heard()
        .map(|report| report.redis.server)
    {
        None => format!("{node} is not heard"),
        Some(None) => format!("the Redis beside {node} does not answer"),
        Some(Some(_)) => format!("the Redis beside {node} was started anew"),
    }
}

fn begin(primary: &RedisPrimary, to: Option<NodeId>, why: String) -> NextAction {
    begin_as(RedisSwitchKind::Ordinary, primary, to, why)
}

fn begin_as(
    kind: RedisSwitchKind,
    primary: &RedisPrimary,
    to: Option<NodeId>,
    why: String,
) -> NextAction {
    NextAction::propose([Command::Redis(RedisCommand::Begin {
        from: Some(primary.token),
        to,
        kind,
        why,
    })])
}

/// Returns a replica at the site to which the floating IP moved after this primary's appointment,
/// so that sessions follow the meetings. A primary that an operator or a failover moved elsewhere
/// stays there.
fn replica_at_new_owner_site(view: &View<'_>, primary: &RedisPrimary) -> Option<NodeId> {
    let ip = view.spec.service_ips().next()?;
    let is_moving = view.operation(&ip.name).is_some();
    let owner = view
        .owner(&ip.name)
        .filter(|owner| owner.since > primary.since)?;

    // An operator may be about to shut the former site down.
    let is_manual = view
        .state
        .move_to(&ip.name, owner)
        .is_some_and(|made| made.reason.is_manual());
    let is_stable = is_manual || view.wall().since(owner.since) >= FOLLOW_DELAY;
    if !is_stable || is_moving || is_at_owner(view, primary.node) {
        return None;
    }

    successors(view).find(|node| is_at_owner(view, *node))
}

/// Returns a replica at the site of an owner whose long lease is due. A pause does not prevent this
/// switch, which loses nothing. A primary that was appointed later stays, so a failed switch is not
/// repeated.
fn replica_for_long_lease(view: &View<'_>, primary: &RedisPrimary) -> Option<NodeId> {
    let ip = view.spec.service_ips().next()?;
    let due_at = long_leases::due_at(view, view.owner(&ip.name)?.node)?;
    let is_due = view.now >= due_at && primary.since <= view.wall_at(due_at);
    if !is_due || view.spec.policy.observe_only || is_at_owner(view, primary.node) {
        return None;
    }

    successors(view).find(|node| is_at_owner(view, *node))
}

/// Returns the nodes that can take over as primary without loss: their server is a fit, linked
/// replica, and they are not stopping.
fn successors<'v>(view: &'v View<'_>) -> impl Iterator<Item = NodeId> + 'v {
    let linked = servers(view).filter(|(node, server)| {
        server.part == RedisRole::Replica { linked: true } && is_fit(view, *node, *server)
    });
    linked.map(|(node, _)| node).filter(|node| {
        view.contact(*node)
            .heard()
            .is_some_and(|report| !report.draining)
    })
}

/// Proposes to record the revoked primary as fenced, which allows the next appointment. First waits
/// until every endpoint has confirmed its stop, or until all permits have expired.
fn fence(view: &View<'_>, primary: &RedisPrimary) -> NextAction {
    let may_use = |node: &&NodeSpec| match view
        .contact(node.id)
        .heard()
        .map(|report| report.redis.endpoint)
    {
        // A stop covers the primaries up to its token, so an older stop proves nothing.
        Some(EndpointView::Stopped(token)) => token < primary.token,
        Some(EndpointView::InUse) => true,
        // The node knows of no endpoint, or is not heard. On a host that serves clients, an
        // endpoint may still run with permits from other nodes.
        Some(EndpointView::None) | None => node.kind.serves(),
    };
    let wait = view.timing.outlast(primary.permit);

    // Every permit stems from a request made before the primary was revoked. This leader saw the
    // revocation by `redis_changed_at`. Under a long lease, an owner needs no request.
    let revoked_at = view.leader_term.timeline.redis_changed_at();
    let last_permit = long_leases::last_permit(view);
    let last_permit = DisabledRule::RedisIgnoresLongLease.hook(last_permit, None);
    let ended = last_permit.map_or(revoked_at, |at| at.max(revoked_at)) + wait;
    let permits_may_hold = view.now < ended;
    let permits_may_hold = DisabledRule::RedisNotWaitedFor.hook(permits_may_hold, false);
    if permits_may_hold {
        if let Some(node) = view.spec.nodes.iter().find(may_use) {
            return NextAction::wait(
                Some(ended),
                format!(
                    "the endpoint of {} to stop, or its permit to end",
                    node.name
                ),
            );
        }

        // A removed node no longer reports, so it cannot confirm its stop.
        let last_removal = view.leader_term.timeline.last_removal;
        let may_be_in_use = |at: BootTime| view.now < at + wait || last_permit > Some(at);
        if last_removal.is_some_and(may_be_in_use) {
            return NextAction::wait(
                Some(ended),
                "the permit of a removed node's endpoint to end",
            );
        }
    }

    NextAction::propose([Command::Redis(RedisCommand::Fence {
        token: primary.token,
    })])
}

/// Appoints the next primary, once the last primary is fenced. The switch's target comes first.
/// Without a hand-over to that target, the server with the best copy is chosen.
fn appoint_successor(view: &View<'_>, last: &RedisPrimary, switch: &RedisSwitch) -> NextAction {
    // Wait while any server's node is awaited. A leader that was elected during the switch must not
    // mistake a late report for a lost server.
    if let Some(until) = awaits_hosts(view) {
        return NextAction::wait(Some(until), "everybody to be heard");
    }

    if barrier::awaits_word(view, last) {
        return NextAction::wait(None, "the holder of the long lease to say if it went alone");
    }

    // Two waits may follow: for the last primary to swap roles with the target, and for a solo
    // primary to restart. Both share one deadline, because clients' commands wait meanwhile. The
    // deadline counts from the fence, which is the last change that this leader saw. A busy primary
    // can begin the swap only afterwards.
    let fenced_at = view.leader_term.timeline.redis_changed_at();
    let idle_since = last_busy(view, last.node).unwrap_or(fenced_at);
    let deadline = idle_since.clamp(fenced_at, fenced_at + REDIS_BUSY_MAX) + ROLE_SWAP_TIMEOUT;
    if let Some(action) = hand_over_to_target(view, last, switch, deadline) {
        return action;
    }

    if let Some(silent) = copies::silent_host_to_await(view) {
        // The silent server may have the only good copy, which only an operator may give up.
        // `switch_command` records that decision in the switch's reason.
        let may_discard = switch.kind == RedisSwitchKind::Discard;
        if may_discard
            && let Some(to) = switch.to
            && let Some(target) = server(view, to)
        {
            return appoint(view, Succession::Failover(last), (to, target));
        }
        return NextAction::wait(None, format!("the Redis beside {silent} to respond"));
    }

    // A solo primary has more data on its disk than any other server, and restarts quickly if its
    // host is alive. A restarted primary is also better than an unfit successor.
    let may_return = view.contact(last.node).is_heard() && view.now < deadline;
    let is_worse = |node, next| {
        let was_required =
            last.mode == RedisMode::Paired || barrier::is_candidate(view, last, (node, next));
        node != last.node && (!was_required || !is_fit(view, node, next))
    };
    match best(view, Some(last)) {
        Some((node, next)) if may_return && is_worse(node, next) => NextAction::wait(
            Some(deadline),
            format!("the Redis beside {} to come back", view.name(last.node)),
        ),
        Some(best) => appoint(view, Succession::Failover(last), best),
        None => NextAction::wait(None, "a Redis that answers"),
    }
}

/// Appoints the switch's target, or waits until `deadline` for the servers to swap roles. Returns
/// `None` if the switch names no other server that responds, or if the swap has failed and the
/// switch is not forced.
fn hand_over_to_target(
    view: &View<'_>,
    last: &RedisPrimary,
    switch: &RedisSwitch,
    deadline: BootTime,
) -> Option<NextAction> {
    let to = switch.to.filter(|to| *to != last.node)?;
    let target = server(view, to)?;

    let is_promoted = matches!(target.part, RedisRole::Primary { .. });
    if is_promoted && has_handed_over(view, last) {
        return Some(appoint(view, Succession::HandOver(last), (to, target)));
    }

    // A swap of roles loses no write, so it gets some time while the last primary responds. A
    // switch is forced if the owner's host reaches only the target. It then waits only for a swap
    // that can succeed, and otherwise accepts the loss.
    let is_forced = impairment::is_forced(view, last, switch, to);
    let may_swap = !is_forced || follows_closely(target) || is_promoted;
    let last_responds = server(view, last.node).is_some();
    if view.now < deadline && last_responds && may_swap {
        return Some(NextAction::wait(
            Some(deadline),
            "the servers to swap roles",
        ));
    }

    is_forced.then(|| appoint(view, Succession::Failover(last), (to, target)))
}

/// Whether the last primary has promoted its replica, which then has all of its data. The other
/// server's primary role is no proof, because its node may have missed an earlier replacement.
fn has_handed_over(view: &View<'_>, last: &RedisPrimary) -> bool {
    view.leader_term
        .reports
        .redis_last_seen(last.node, last.incarnation)
        .is_some_and(|(at, server)| {
            // The server was also a replica before it became primary. In paired mode it has since
            // been seen as primary.
            let has_led =
                last.mode != RedisMode::Solo || at >= view.leader_term.timeline.redis_changed_at();
            has_led && matches!(server.part, RedisRole::Replica { .. })
        })
}

/// Returns an upper bound on the writes that the next primary lacks, because the last one
/// acknowledged writes before replicating or saving them.
fn loss(
    view: &View<'_>,
    last: &RedisPrimary,
    (node, server): (NodeId, RedisServerView),
) -> Option<RedisLoss> {
    let is_same_process = (node, server.incarnation) == (last.node, last.incarnation);
    if is_same_process || barrier::is_candidate(view, last, (node, server)) {
        return None;
    }

    // The interval covers the whole loss, so no bytes from before it are missing.
    Some(RedisLoss {
        last: lost_interval(view, last, (node, server)),
        bytes: 0,
    })
}

/// Returns the length of the fenced primary's final interval, whose writes a server may lack. It is
/// at least a lease, the uncertainty of a report's age. Returns `None` if the server's progress is
/// unknown.
fn lost_interval(
    view: &View<'_>,
    last: &RedisPrimary,
    (node, server): (NodeId, RedisServerView),
) -> Option<Duration> {
    let reports = &view.leader_term.reports;
    let (reported_at, seen) = reports.redis_last_seen(node, server.incarnation)?;

    // The server then had all writes of the last primary that were older than `behind`.
    let progress = seen.condition.progress;
    let behind = progress
        .filter(|progress| progress.token == last.token)
        .map(|progress| progress.behind);
    let behind = DisabledRule::RedisLossFromContact.hook(
        behind,
        seen.silence.map(|silence| silence + REPLICA_SILENCE_MAX),
    )?;

    // The observation may be older than its arrival by up to a lease, after which a report times
    // out. `outlast` adds the drift of the clocks.
    let age = view.timing.outlast(behind) + view.timing.lease;

    // The interval runs from `reported_at - age` to the fence, after which no write was
    // acknowledged. `since` stops at zero, so the two terms cover both orders of these times.
    let fenced_at = view.leader_term.timeline.redis_changed_at();
    let length = (age + fenced_at.since(reported_at)).saturating_sub(reported_at.since(fenced_at));
    Some(length.max(view.timing.lease))
}
