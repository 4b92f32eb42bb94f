//! Closes a second entrance that is cut off from the active site, and opens it again. See
//! `docs/guides/second-entrance.md`.
//!
//! An *entrance* is one of two addresses that lead to the same service. The *active site* is that
//! of the first entrance's owner. The *link* is the way from the second entrance's node to the
//! upstreams and the Redis that this owner uses. A *closed* entrance refuses its clients, so that
//! they take the first.
//!
//! An address's *receiver* is the node that gets its packets. An *operation* is a move of an
//! address. `DisabledRule::hook` returns its first argument, unless a test switches that bug on.

use crate::evidence::grade::Outside;
use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use crate::moves::provider_calls;
use crate::report::{NodeReport, RedisAccess, StoreView};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::state::closure::Closure;
use twinsite_model::{BootTime, Command, DisabledRule, FloatingIpName, Operation, SiteName};

/// Interval between two judgements.
const INTERVAL: Duration = Duration::from_millis(200);
/// Longest time for which the link must work before an entrance opens again.
const BACK_OFF_MAX: Duration = Duration::from_mins(10);

/// The leader's observation of the second entrances. A new leader begins again.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntranceJudge {
    links: BTreeMap<FloatingIpName, LinkState>,
    pub(crate) next_judgement: BootTime,
}

/// Whether a link is cut, and since when every judgement has found the same.
#[derive(Debug, Clone, Copy)]
struct LinkState {
    is_cut: bool,
    since: BootTime,
}

impl EntranceJudge {
    /// Returns the commands that close an entrance after a lasting cut, or open a closed entrance.
    pub(crate) fn judge(&mut self, view: &View<'_>) -> Vec<Command> {
        if view.now < self.next_judgement {
            return Vec::new();
        }
        self.next_judgement = view.now + INTERVAL;

        // A link that this judgement cannot observe loses its start time.
        let before = std::mem::take(&mut self.links);

        // A new leader first waits for the nodes' reports.
        if view.awaits_first_reports(&view.spec.nodes).is_some() {
            return Vec::new();
        }

        let ips = view.spec.floating_ips.iter();
        ips.filter(|ip| view.spec.may_close(ip))
            .filter_map(|ip| self.judge_entrance(view, ip, before.get(&ip.name).copied()))
            .collect()
    }

    /// Records the state of a second entrance's link, and returns the command that opens or closes
    /// the entrance, if one is due. `before` is the state at the last judgement. The end of a cut
    /// opens no entrance that an operator has closed.
    fn judge_entrance(
        &mut self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        before: Option<LinkState>,
    ) -> Option<Command> {
        // Only a second entrance names a first one in the specification.
        let first = view.spec.first_entrance(ip)?;
        let closure = view.state.closure(&ip.name);
        let open = |why| Command::OpenEntrance {
            ip: ip.name.clone(),
            why,
        };

        let Some((owner, second)) = reports_of_both(view, ip, first) else {
            // A missing report shows neither a cut nor a working link. A closed entrance still
            // opens if the first has failed.
            return reason_to_open(view, first, closure?, None).map(open);
        };

        let cut = cut_off(view, owner, second);
        let is_cut = cut.is_some();
        let unchanged = before.filter(|link| link.is_cut == is_cut);
        let since = unchanged.map_or(view.now, |link| link.since);
        self.links
            .insert(ip.name.clone(), LinkState { is_cut, since });
        let lasted = view.now.since(since);

        if let Some(closure) = closure {
            let working_for = (!is_cut).then_some(lasted);
            return reason_to_open(view, first, closure, working_for).map(open);
        }

        // A closure makes clients reconnect, so a brief cut causes none. `detection_time` is also
        // the time for which a running owner must be unreachable before its address moves.
        let why = cut?;
        let is_due = lasted >= view.timing.detection_time() && may_send_clients_to(view, first);
        is_due.then(|| Command::CloseEntrance {
            ip: ip.name.clone(),
            why,
            is_manual: false,
        })
    }
}

/// Returns the reports of the nodes of the first and the second entrance, if both are heard.
fn reports_of_both<'v>(
    view: &View<'v>,
    ip: &FloatingIpSpec,
    first: &FloatingIpSpec,
) -> Option<(&'v NodeReport, &'v NodeReport)> {
    let owner = view.contact(view.owner(&first.name)?.node).heard()?;
    let second = view.contact(provider_calls::receiver(view, ip)?).heard()?;
    Some((owner, second))
}

/// Returns what the node of a second entrance does not reach, although the owner of the first does.
fn cut_off(view: &View<'_>, owner: &NodeReport, second: &NodeReport) -> Option<String> {
    let site = view
        .site_of(owner.node)
        .filter(|site| Some(*site) != view.site_of(second.node))?;
    let name = view.name(second.node);
    if reaches_site(view, owner, site) == Some(true)
        && reaches_site(view, second, site) == Some(false)
    {
        Some(format!("{name} reaches no instance at {site}"))
    } else if reaches_redis(view, owner) == Some(true) && reaches_redis(view, second) == Some(false)
    {
        Some(format!("{name} does not reach the Redis that {site} uses"))
    } else {
        None
    }
}

/// Whether a node finds any upstream of a site healthy; `None` if it has probed none.
fn reaches_site(view: &View<'_>, report: &NodeReport, site: &SiteName) -> Option<bool> {
    let upstreams = view
        .spec
        .upstreams
        .iter()
        .filter(|upstream| upstream.site == *site);
    upstreams
        .filter_map(|upstream| {
            view.leader_term
                .health_votes
                .is_good(report.node, &upstream.name)
        })
        .max()
}

/// Whether a node reaches the managed primary and the session store; `None` if it uses neither.
fn reaches_redis(view: &View<'_>, report: &NodeReport) -> Option<bool> {
    let primary = view
        .state
        .redis
        .usable()
        .and_then(|primary| report.redis.access.get(&primary.node));
    let store = match report.store {
        StoreView::Reachable => Some(true),
        StoreView::Unreachable { .. } => Some(false),
        StoreView::Embedded => None,
    };
    primary
        .map(|access| *access == RedisAccess::Reached)
        .into_iter()
        .chain(store)
        .min()
}

/// Whether the clients can be sent to the first entrance.
fn may_send_clients_to(view: &View<'_>, first: &FloatingIpSpec) -> bool {
    let is_automatic = view.state.pause.is_none() && !view.spec.policy.observe_only;
    let first_serves = view.operation(&first.name).is_none()
        && matches!(service::of(view, first), Service::Served(_))
        && Outside::of(view, first).is_reached();

    let may_close = is_automatic && first_serves;
    DisabledRule::EntranceNeverCloses.hook(may_close, false)
}

/// Returns why a closed entrance opens now: the first entrance has failed, or the cut has ended.
/// `working`: the time for which the entrance has not been cut off.
fn reason_to_open(
    view: &View<'_>,
    first: &FloatingIpSpec,
    closure: &Closure,
    working: Option<Duration>,
) -> Option<String> {
    let running = view.operation(&first.name);
    let is_down = matches!(service::of(view, first), Service::Down(_))
        && !running.is_some_and(Operation::is_planned);

    // A failover can end between two judgements.
    let later_owner = view
        .owner(&first.name)
        .filter(|owner| owner.since > closure.since);
    let last_move = running.or_else(|| view.state.move_to(&first.name, later_owner?));
    if is_down || last_move.is_some_and(|operation| !operation.is_planned()) {
        let why = Some(format!("{} has failed", first.name));
        return DisabledRule::EntranceStaysClosed.hook(why, None);
    }

    // Each closure makes its clients reconnect, so a link that fails again and again must work for
    // longer.
    let back_off = view
        .timing
        .detection_time()
        .saturating_mul(2_u32.saturating_pow(closure.repeats));
    (!closure.is_manual && working? >= back_off.min(BACK_OFF_MAX))
        .then(|| "it is no longer cut off from the active site".to_owned())
}
