//! Servers that respond to their node, but cannot serve clients: takeovers and alarms.
//!
//! A primary is healthy when it accepts a write and the endpoint on the owner's host reaches it.
//! Only a difference changes the primary: a replica without the fault must exist.

use super::fitness::is_fit;
use super::servers::{follows_closely, last_busy, owner_access, owner_contact, server, servers};
use super::{barrier, copies};
use crate::evidence::view::View;
use crate::feedback::notice::Alarm;
use crate::report::{RedisAccess, RedisMemory, RedisRole, RedisServerView, redis_impairments};
use std::time::Duration;
use twinsite_model::RedisSwitchKind;
use twinsite_model::{DisabledRule, NodeId, RedisPrimary, RedisSwitch};

/// Pause after a takeover. Each further recent takeover multiplies it by four, up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_secs(15);
const BACKOFF_MAX: Duration = Duration::from_mins(10);
/// Time for which a takeover counts as recent.
const BACKOFF_WINDOW: Duration = Duration::from_mins(30);

/// Returns the time for which a fault must last before it changes the primary.
fn takeover_delay(view: &View<'_>) -> Duration {
    view.timing.detection_unit().max(Duration::from_secs(1))
}

/// Whether the owner's probes of a server have failed for long enough, while it was not busy.
fn is_unreached(view: &View<'_>, node: NodeId) -> bool {
    let delay = takeover_delay(view);
    let was_busy = last_busy(view, node).is_some_and(|at| view.now < at + delay);
    match owner_access(view, node) {
        Some(RedisAccess::Failed { lasted, .. }) => lasted >= delay && !was_busy,
        Some(RedisAccess::Reached) | None => false,
    }
}

/// Whether a replica may replace a running primary without a hand-over.
fn keeps_data(view: &View<'_>, primary: &RedisPrimary, replica: (NodeId, RedisServerView)) -> bool {
    let is_in_step = copies::is_in_step(view, primary, replica);
    DisabledRule::RedisStaleTakesOver.hook(is_in_step, true)
}

/// Returns the replica that should replace an impaired primary, with the reason.
pub(super) fn takeover(
    view: &View<'_>,
    primary: &RedisPrimary,
    seen: RedisServerView,
) -> Option<(NodeId, String)> {
    let replicas = servers(view).filter(|(node, server)| {
        matches!(server.part, RedisRole::Replica { .. })
            && is_fit(view, *node, *server)
            && view
                .contact(*node)
                .heard()
                .is_some_and(|report| !report.draining)
    });

    let (to, why) = if let Some(owner) = waiting_owner(view, primary) {
        // The owner's clients have no Redis at all, so this takeover needs no hand-over.
        let reached = replicas.filter(|replica| {
            owner_access(view, replica.0) == Some(RedisAccess::Reached)
                && keeps_data(view, primary, *replica)
        });
        let (to, _) = reached.max_by_key(|(_, server)| (follows_closely(*server), server.keys))?;
        (
            to,
            format!("the endpoint on {} does not reach it", view.name(owner)),
        )
    } else if rejects_writes(view, seen) {
        // Reads still work, so only a hand-over without loss is better.
        let close = replicas.filter(|(_, server)| follows_closely(*server));
        let (to, _) = close.max_by_key(|(_, server)| server.offset)?;
        (to, "it cannot write to its disk".to_owned())
    } else {
        return None;
    };
    (!backs_off(view)).then(|| (to, format!("the primary is impaired: {why}")))
}

/// Returns the owner if neither its endpoint nor its probes reach the primary. The endpoint also
/// waits for other reasons, and its open connection may work while the probes fail.
///
/// An idle endpoint notices no cut between the sites. Writes at the primary's site do, because they
/// wait for the replica at the owner's site.
fn waiting_owner(view: &View<'_>, primary: &RedisPrimary) -> Option<NodeId> {
    let owner = owner_contact(view)
        .heard()
        .filter(|report| report.redis.endpoint_waits || barrier::is_stalled(view, primary))?;
    let is_moving = view
        .operation(&view.spec.service_ips().next()?.name)
        .is_some();

    let is_waiting = is_unreached(view, primary.node) && !is_moving;
    let is_waiting = DisabledRule::RedisUnreachedStays.hook(is_waiting, false);
    is_waiting.then_some(owner.node)
}

fn rejects_writes(view: &View<'_>, seen: RedisServerView) -> bool {
    let is_failing = seen
        .condition
        .disk_failing
        .is_some_and(|lasted| lasted >= takeover_delay(view));

    let is_failing = DisabledRule::RedisDiskIgnored.hook(is_failing, false);
    DisabledRule::RedisMovesForMemory.hook(
        is_failing,
        is_failing || seen.condition.memory == RedisMemory::Exhausted,
    )
}

/// Whether the last takeover is too recent for another one. Failed attempts count too, because each
/// one pauses all commands.
fn backs_off(view: &View<'_>) -> bool {
    let takeovers = view
        .state
        .redis
        .moves
        .iter()
        .filter(|change| change.kind == RedisSwitchKind::Takeover);
    let mut ages = takeovers
        .rev()
        .map(|change| view.wall().since(change.ended));
    let Some(newest) = ages.next() else {
        return false;
    };

    let earlier = ages.filter(|age| *age < BACKOFF_WINDOW);
    let backoff = earlier.fold(BACKOFF_MIN, |backoff, _| (4 * backoff).min(BACKOFF_MAX));
    let is_too_recent = newest < backoff;
    DisabledRule::RedisTakeoversUnlimited.hook(is_too_recent, false)
}

/// Whether the target of a takeover becomes primary even without a hand-over, because the owner's
/// host still reaches only the target.
pub(super) fn is_forced(
    view: &View<'_>,
    last: &RedisPrimary,
    switch: &RedisSwitch,
    to: NodeId,
) -> bool {
    switch.kind == RedisSwitchKind::Takeover
        && is_unreached(view, last.node)
        && server(view, to)
            .is_some_and(|target| is_fit(view, to, target) && keeps_data(view, last, (to, target)))
}

/// Returns a replica that would replace an unreached primary if it were in step, and describes the
/// operator's choice.
fn operator_choice(view: &View<'_>) -> Option<(NodeId, String)> {
    let primary = view.state.redis.usable()?;
    server(view, primary.node)
        .filter(|seen| seen.incarnation == primary.incarnation && !seen.is_busy())?;
    owner_access(view, primary.node).filter(|access| *access != RedisAccess::Reached)?;
    let reached =
        servers(view).filter(|(node, _)| owner_access(view, *node) == Some(RedisAccess::Reached));
    let (is_in_step, node) = reached
        .map(|replica| (keeps_data(view, primary, replica), replica.0))
        .max()?;

    let owner = view.name(owner_contact(view).heard()?.node);
    let host = view.name(primary.node);
    let replica = view.name(node);
    let why = format!(
        "it is not in step, so it does not replace the primary beside {host}, which {owner} \
         cannot use; repair that connection, or move the floating IP to {host}, or stop that \
         primary and discard its data with `twinsite redis switch {replica}`"
    );
    (!is_in_step).then_some((node, why))
}

/// Returns an alarm for each impaired server, with its worst fault.
pub(super) fn alarms(view: &View<'_>) -> impl Iterator<Item = Alarm> {
    let reports: Vec<_> = view.heard_reports().collect();
    let choice = copies::operator_choice(view).or_else(|| operator_choice(view));
    let worst = |(node, _)| {
        let why = match &choice {
            Some((waiting, why)) if *waiting == node => why.clone(),
            _ => redis_impairments(view.state, &reports, node)
                .into_iter()
                .next()?,
        };
        Some(Alarm::RedisImpaired { node, why })
    };
    servers(view)
        .filter_map(worst)
        .collect::<Vec<_>>()
        .into_iter()
}
