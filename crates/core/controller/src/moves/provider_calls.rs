//! Reconciles the provider's routing of an address with its committed owner (see
//! `twinsite_model::state::provider_call`). The logic is level-triggered: it compares the observed
//! routing with the owner, regardless of the cause of a difference. The replicated state records
//! each call, so that a new leader can resume.
//!
//! At most one call is in flight. The next call is assigned once the last one has ended and a node
//! has queried the provider since. The provider may still be busy with that call, or with one made
//! from its console. The newest view of any node counts, regardless of its age, so that a rate
//! limit on reads blocks no move.

use super::next::NextAction;
use crate::evidence::view::View;
use crate::evidence::voters::VoterCount;
use crate::report::{ProviderDigest, ProviderView, RoutingView};
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    BootTime, Command, DisabledRule, FloatingIpName, NodeId, Operation, Owner, ProviderCall,
    ProviderCallId, ProviderCallOutcome, Step,
};

/// Pause between provider calls, so that a rejecting provider is not flooded. It is longer once
/// every node has failed.
fn pause(view: &View<'_>, is_any_able: bool) -> Duration {
    view.timing.provider_call / if is_any_able { 4 } else { 1 }
}

/// Pause after a task of the provider has failed, so that the provider is not flooded with tasks.
fn pause_after_failed_task(view: &View<'_>, is_any_able: bool) -> Duration {
    view.timing.provider_call * if is_any_able { 1 } else { 2 }
}

/// Time allowed for a move while the provider is not known to work on it.
pub(crate) fn move_limit(view: &View<'_>) -> Duration {
    12 * view.timing.provider_call
}

/// Time allowed for a provider that works on a move. That is ten minutes by default, for which
/// OVH's own command line waits.
pub(crate) fn task_limit(view: &View<'_>) -> Duration {
    60 * view.timing.provider_call
}

/// The state of a provider's work on a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProviderProgress {
    /// The address has no provider.
    NotNeeded,
    /// The provider has ended the move's calls, or no node can ask it.
    Idle,
    /// The provider has a task, or is about to get the move's first call.
    Working,
}

pub(crate) fn progress(view: &View<'_>, ip: &FloatingIpSpec) -> ProviderProgress {
    if !ip.reach().needs_calls() {
        return ProviderProgress::NotNeeded;
    }

    // The task of an earlier move may have used up the time of an idle provider.
    let timeline = &view.leader_term.timeline;
    let is_uncalled = timeline.last_call_before_step(&ip.name) == Some(last_call(view, &ip.name));
    let owner = view.owner(&ip.name).map(|owner| owner.node);
    let has_work = match route(view, &ip.name) {
        Route::Unsettled => true,
        Route::To(node) if Some(node) == owner => false,
        Route::To(_) | Route::Elsewhere => is_uncalled,
    };

    if has_work && no_caller_reason(view, ip).is_none() {
        ProviderProgress::Working
    } else {
        ProviderProgress::Idle
    }
}

/// Whether the provider still works on the route to the owner. No probe can reach the owner until
/// then, and no other call can begin.
pub(crate) fn is_on_way_to_owner(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    let owner = view.owner(&ip.name).map(|owner| owner.node);
    progress(view, ip) == ProviderProgress::Working && receiver(view, ip) != owner
}

/// Whether a move has waited so long for its provider that operators must hear of it.
pub(crate) fn is_overdue(view: &View<'_>, ip: &FloatingIpName) -> bool {
    let is_observing = view.operation(ip).and_then(Operation::current) == Some(Step::Observe);
    let since = view.leader_term.timeline.step_since(ip);
    is_observing && since.is_some_and(|since| view.now >= since + move_limit(view))
}

/// Returns the last call for an address, if the provider has accepted it and its task has failed.
pub(crate) fn call_with_failed_task(
    view: &View<'_>,
    ip: &FloatingIpName,
) -> Option<ProviderCallId> {
    let last = last_call(view, ip);
    let has_made_call = |node| {
        let call = view.observed(node, ip).and_then(|seen| seen.call);
        call == Some((last, ProviderCallOutcome::Accepted))
    };
    let has_failed = unable(view, ip).any(|(node, _)| has_made_call(node))
        && route(view, ip) != Route::Unsettled;
    has_failed.then_some(last)
}

/// Returns the next action for the routing of an address.
pub(crate) fn next(view: &View<'_>, ip: &FloatingIpSpec) -> NextAction {
    if view.spec.policy.observe_only {
        return NextAction::default();
    }
    let Some(entry) = view.state.floating_ips.get(&ip.name) else {
        return NextAction::default();
    };

    // No client waits for a spare, so only its moves make calls. That limits the attempts.
    let is_resting_spare = ip.is_spare() && entry.operation.is_none();

    match &entry.call {
        Some(call) => track_call(view, &ip.name, call),
        None if is_resting_spare => NextAction::default(),
        None => match &entry.owner {
            // The survivor of a forced recovery does not know which calls were made under newer
            // tokens of the previous generation. An owner of that generation is replaced soon.
            Some(owner) if !owner.revoked && owner.token.generation == view.state.generation => {
                call_if_misrouted(view, &ip.name, owner, entry.last_call)
            }
            Some(_) | None => NextAction::default(),
        },
    }
}

/// Ends a call whose outcome is reported. A call that is obsolete or overdue, or whose node is
/// lost, is first cancelled and then waited out. Its request may still reach the provider, and
/// would override the next call.
fn track_call(view: &View<'_>, ip: &FloatingIpName, call: &ProviderCall) -> NextAction {
    let end = |end| {
        NextAction::propose([Command::EndProviderCall {
            ip: ip.clone(),
            call: call.id,
            end,
        }])
    };
    if let Some(outcome) = reported_outcome(view, ip, call) {
        return end(outcome);
    }

    // This leader counts from the time at which it first saw the change, or else from now. A new
    // leader thus waits for the whole timeout again.
    let assigned_or_recalled_at = view
        .leader_term
        .timeline
        .provider_call_changed_at(ip)
        .unwrap_or(view.now);

    // The timeout restarts when the call is cancelled. `outlast` adds the possible drift between
    // the nodes' clocks.
    let deadline = assigned_or_recalled_at + view.timing.outlast(call.timeout);
    if call.recalled {
        // No call starts after the cancellation, and any earlier call has timed out on every clock.
        let has_timed_out = view.now >= deadline;
        let has_timed_out = DisabledRule::ProviderCallNotAwaited.hook(has_timed_out, true);
        if has_timed_out {
            return end(ProviderCallOutcome::WaitedOut);
        }
        return NextAction::wait(
            Some(deadline),
            format!("all requests of provider call {} to time out", call.id),
        );
    }

    let is_for_present_owner = view
        .owner(ip)
        .is_some_and(|owner| owner.token == call.token && !owner.revoked);
    let is_same_incarnation = view
        .state
        .nodes
        .get(&call.by)
        .is_some_and(|recorded| recorded.incarnation == call.incarnation);
    let is_caller_lost = !is_same_incarnation || view.contact(call.by).is_silent();
    if !is_for_present_owner || is_caller_lost || view.now >= deadline {
        return NextAction::propose([Command::RecallProviderCall {
            ip: ip.clone(),
            call: call.id,
        }]);
    }

    NextAction::wait(
        Some(deadline),
        format!("{} to call the provider", view.name(call.by)),
    )
}

/// Returns the outcome reported by the assigned node. It stays valid regardless of the report's
/// age.
fn reported_outcome(
    view: &View<'_>,
    ip: &FloatingIpName,
    call: &ProviderCall,
) -> Option<ProviderCallOutcome> {
    let (_, report) = view.leader_term.reports.latest(call.by)?;
    let (id, end) = report.floating_ips.get(ip)?.call?;
    (report.incarnation == call.incarnation && id == call.id).then_some(end)
}

/// Returns each node with a fresh report that has credentials and knows a routing, with that
/// routing at its present age.
fn routing_reports<'a>(
    view: &'a View<'a>,
    ip: &'a FloatingIpName,
) -> impl Iterator<Item = (NodeId, RoutingView)> + use<'a> {
    view.spec.nodes.iter().filter_map(move |node| {
        let routing = view.observed(node.id, ip)?.routing.as_ref()?;
        let (arrived, _) = view.leader_term.reports.latest(node.id)?;
        Some((node.id, routing.older_by(view.now.since(arrived))))
    })
}

fn last_call(view: &View<'_>, ip: &FloatingIpName) -> ProviderCallId {
    view.state
        .floating_ips
        .get(ip)
        .map_or(ProviderCallId(0), |entry| entry.last_call)
}

/// Returns the newest routing that any node knows.
pub(super) fn newest(view: &View<'_>, ip: &FloatingIpName) -> Option<RoutingView> {
    let known = routing_reports(view, ip)
        .map(|(_, seen)| seen)
        .filter(|seen| seen.after <= last_call(view, ip));
    known.max_by_key(RoutingView::rank)
}

fn is_unable(view: &View<'_>, ip: &FloatingIpName, node: NodeId) -> bool {
    unable(view, ip).any(|(unable, _)| unable == node)
}

/// Returns the nodes that have credentials but could not move the address, each with the reason.
pub(crate) fn unable<'a>(
    view: &'a View<'a>,
    ip: &'a FloatingIpName,
) -> impl Iterator<Item = (NodeId, &'a str)> + use<'a> {
    let nodes = view.heard_reports();
    nodes.filter_map(
        move |report| match report.floating_ips.get(ip)?.provider.as_ref()? {
            ProviderView::Able => None,
            ProviderView::Unable { why } => Some((report.node, why.as_str())),
        },
    )
}

/// Returns the reason why no node can reach the provider of an address. Returns `None` if one can,
/// or if the address is not routed.
pub(crate) fn no_caller_reason(view: &View<'_>, ip: &FloatingIpSpec) -> Option<String> {
    let is_reached =
        |(node, seen): (_, RoutingView)| seen.is_current() || !is_unable(view, &ip.name, node);
    if !ip.reach().needs_calls() || routing_reports(view, &ip.name).any(is_reached) {
        return None;
    }

    let why: Vec<_> = unable(view, &ip.name)
        .map(|(node, why)| format!("{}: {why}", view.name(node)))
        .collect();
    let provider = ip.credentials_table();
    Some(if why.is_empty() {
        format!(
            "no reporting node has credentials: write [provider.{provider}] in the node.toml of \
             some"
        )
    } else {
        format!("no node gets an answer of the provider: {}", why.join("; "))
    })
}

/// Returns what keeps the provider from moving an address, as far as any node knows.
pub(crate) fn obstacle(view: &View<'_>, ip: &FloatingIpSpec) -> Option<String> {
    no_caller_reason(view, ip).or_else(|| {
        let (node, why) = unable(view, &ip.name).next()?;
        Some(format!("{}: {why}", view.name(node)))
    })
}

/// Returns the reason why a move requested now would fail at the provider, or `None` if some node's
/// credentials work.
pub(crate) fn unmovable(view: &View<'_>, ip: &FloatingIpSpec) -> Option<String> {
    if !ip.reach().needs_calls() {
        return None;
    }

    let mut able = view
        .spec
        .nodes
        .iter()
        .filter_map(|node| view.observed(node.id, &ip.name));
    if able.any(|known| known.routing.is_some() && known.provider == Some(ProviderView::Able)) {
        return None;
    }

    no_caller_reason(view, ip).or_else(|| {
        let why = unable(view, &ip.name).map(|(node, why)| format!("{}: {why}", view.name(node)));
        Some(format!(
            "no node's credentials can move the address: {}",
            why.collect::<Vec<_>>().join("; ")
        ))
    })
}

/// Returns the reason why an address is not yet routed to its committed owner, if that is the case.
pub(crate) fn pending(view: &View<'_>, ip: &FloatingIpSpec) -> Option<String> {
    if !ip.reach().needs_calls() {
        return None;
    }

    let owner = view.owner(&ip.name)?;
    let routed = match route(view, &ip.name) {
        Route::To(node) if node == owner.node => return None,
        Route::To(node) if ip.is_name() => format!("its records point to {}", view.name(node)),
        Route::Elsewhere if ip.is_name() => "its records do not all point to one node".to_owned(),
        Route::To(node) => format!("the provider routes it to {}", view.name(node)),
        Route::Elsewhere => "the provider routes it to no node".to_owned(),
        Route::Unsettled => match no_caller_reason(view, ip) {
            Some(why) => return Some(why),
            None => {
                "the provider is still busy, or has not been queried since the last call".to_owned()
            }
        },
    };
    let unable = unable(view, &ip.name).map(|(node, why)| format!("; {}: {why}", view.name(node)));
    Some(routed + &unable.collect::<String>())
}

/// The provider's routing of an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    To(NodeId),
    /// Routed to a target outside the cluster.
    Elsewhere,
    /// Unknown: no node has queried the provider since the last call, or the provider is busy.
    Unsettled,
}

/// Returns the routing of an address according to the newest query since the last provider call.
pub(crate) fn route(view: &View<'_>, ip: &FloatingIpName) -> Route {
    match newest(view, ip).filter(|seen| !seen.busy && seen.after == last_call(view, ip)) {
        Some(seen) => seen.to.map_or(Route::Elsewhere, Route::To),
        None => Route::Unsettled,
    }
}

/// Returns the node that gets the packets of an address. That is the former owner while a provider
/// still routes them there.
pub(crate) fn receiver(view: &View<'_>, ip: &FloatingIpSpec) -> Option<NodeId> {
    if ip.reach().needs_calls()
        && let Some(routing) = newest(view, &ip.name)
        && let Some(node) = routing.to
    {
        return Some(node);
    }

    view.owner(&ip.name).map(|owner| owner.node)
}

/// Returns the summary of all reports about providers.
pub(crate) fn digest(view: &View<'_>) -> ProviderDigest {
    let mut digest = ProviderDigest::default();
    for ip in view
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| ip.reach().needs_calls())
    {
        let Some(seen) = newest(view, &ip.name) else {
            continue;
        };
        if seen.is_current()
            && let Route::To(node) = route(view, &ip.name)
        {
            digest.routes.insert(ip.name.clone(), node);
        }
        digest.views.insert(ip.name.clone(), seen);
    }

    for (_, report) in view.leader_term.reports.all() {
        digest.requests.merge(&report.provider_requests);
    }
    digest.requests.prune(view.wall());
    digest
}

/// Assigns the next call to a node, unless the provider routes the address to its owner already.
/// `last` is the number of the previous call, or 0.
fn call_if_misrouted(
    view: &View<'_>,
    ip: &FloatingIpName,
    owner: &Owner,
    last: ProviderCallId,
) -> NextAction {
    // No call is in flight, so the last change that this leader saw is the end of a call, if there
    // was one.
    let idle_since = view.leader_term.timeline.provider_call_changed_at(ip);
    match route(view, ip) {
        Route::To(node) if node == owner.node => return NextAction::default(),
        Route::To(_) | Route::Elsewhere => {}
        Route::Unsettled => {
            // A provider that reports being busy is awaited without a limit. But if no node has a
            // current answer from after the last call, that call counts as done after `move_limit`.
            let is_answer_outdated =
                newest(view, ip).is_some_and(|seen| seen.after < last || !seen.is_current());
            let overdue = match idle_since {
                Some(since) if is_answer_outdated => Some(since + move_limit(view)),
                _ => None,
            };
            if overdue.is_none_or(|overdue| view.now < overdue) {
                return NextAction::wait(
                    overdue,
                    "the provider to report that its previous call is done",
                );
            }
        }
    }

    assign_call(view, ip, owner, last, idle_since)
}

/// Chooses the node that asks the provider to route the address to its owner. First waits for the
/// pause after call number `last`, which counts from `idle_since`. Returns an empty action if no
/// node can be chosen.
fn assign_call(
    view: &View<'_>,
    ip: &FloatingIpName,
    owner: &Owner,
    last: ProviderCallId,
    idle_since: Option<BootTime>,
) -> NextAction {
    // A caller needs credentials and a fresh report of the routing. A node that reports a problem
    // is chosen only if there is no other.
    let mut callers: Vec<_> = routing_reports(view, ip).map(|(node, _)| node).collect();
    let is_any_able = callers.iter().any(|node| !is_unable(view, ip, *node));
    callers.retain(|node| !is_any_able || !is_unable(view, ip, *node));

    // A call of a slow or lossy node may be late, and must then be waited out.
    let unsound = VoterCount::of(view, view.leader).unsound;
    let is_sound = |node: &NodeId| !unsound.contains_key(node);
    if is_any_able && callers.iter().any(is_sound) {
        callers.retain(is_sound);
    }

    // A move to another owner need not wait for the failure of this one.
    let failed_task = view.leader_term.placement.failed_tasks.get(ip);
    let failed_task = failed_task.filter(|task| task.call == last && task.token == owner.token);
    let pause_end = match (failed_task, idle_since) {
        (Some(task), _) => task.noticed_at + pause_after_failed_task(view, is_any_able),
        (None, Some(since)) => since + pause(view, is_any_able),
        (None, None) => BootTime::default(),
    };
    let is_first_call = last == ProviderCallId(0);
    if !is_first_call && view.now < pause_end {
        return NextAction::wait(
            Some(pause_end),
            "the minimum interval between provider calls to pass",
        );
    }

    // The call's number selects the node in rotation, so that a failing node is not chosen every
    // time. The numbers continue across moves, so a move's first call need not go to the owner.
    callers.sort_by_key(|node| (*node != owner.node, *node));
    let Some(by) = callers.get(last.0 as usize % callers.len().max(1)).copied() else {
        return NextAction::default();
    };
    // The call must name an incarnation, and the state may not have recorded one for this node yet.
    let Some(recorded) = view.state.nodes.get(&by) else {
        return NextAction::default();
    };

    NextAction::propose([Command::SendProviderCall {
        ip: ip.clone(),
        by,
        incarnation: recorded.incarnation,
        token: owner.token,
        to: owner.node,
        timeout: view.timing.provider_call,
    }])
}
