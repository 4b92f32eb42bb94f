//! Closes a second entrance that serves worse than the first, and opens it again. See
//! `docs/guides/second-entrance.md`.
//!
//! An *entrance* is one of two addresses that lead to the same service. A *closed* entrance refuses
//! its clients, so that they take the first.
//!
//! An address's *receiver* is the node that gets its packets. An *operation* is a move of an
//! address. `DisabledRule::hook` returns its first argument, unless a test switches that bug on.

use crate::evidence::grade::Outside;
use crate::evidence::grade::entrance::{self, Entrance};
use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use crate::moves::provider_calls;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::state::closure::Closure;
use twinsite_model::{BootTime, Command, DisabledRule, FloatingIpName, Operation};

/// Interval between two judgements.
const INTERVAL: Duration = Duration::from_millis(200);
/// Longest time for which a closed entrance must be sound before it opens again.
const BACK_OFF_MAX: Duration = Duration::from_mins(10);

/// The leader's observation of the second entrances. A new leader begins again.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntranceJudge {
    comparisons: BTreeMap<FloatingIpName, Comparison>,
    pub(crate) next_judgement: BootTime,
}

/// Whether a second entrance is worse than the first, and since when every judgement has found the
/// same.
#[derive(Debug, Clone, Copy)]
struct Comparison {
    is_worse: bool,
    since: BootTime,
    /// Whether the last deficit would be invisible at a closed entrance.
    needs_open_entrance: bool,
}

impl EntranceJudge {
    /// Returns the commands that close an entrance with a lasting deficit, or open a closed
    /// entrance.
    pub(crate) fn judge(&mut self, view: &View<'_>) -> Vec<Command> {
        if view.now < self.next_judgement {
            return Vec::new();
        }
        self.next_judgement = view.now + INTERVAL;

        // An entrance that this judgement cannot observe loses its start time.
        let before = std::mem::take(&mut self.comparisons);

        // A new leader first waits for the nodes' reports.
        if view.awaits_first_reports(&view.spec.nodes).is_some() {
            return Vec::new();
        }

        let ips = view.spec.floating_ips.iter();
        ips.filter(|ip| view.spec.may_close(ip))
            .filter_map(|ip| self.judge_entrance(view, ip, before.get(&ip.name).copied()))
            .collect()
    }

    /// Compares a second entrance with the first, and returns the command that opens or closes it,
    /// if one is due. `before` is the last comparison. A repair opens no entrance that an operator
    /// has closed.
    fn judge_entrance(
        &mut self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        before: Option<Comparison>,
    ) -> Option<Command> {
        // Only a second entrance names a first one in the specification.
        let first = view.spec.first_entrance(ip)?;
        let closure = view.state.closure(&ip.name);
        let open = |why| Command::OpenEntrance {
            ip: ip.name.clone(),
            why,
        };

        let Some([first_entrance, second_entrance]) = both_entrances(view, first, ip) else {
            // A missing report shows neither a deficit nor a repair. A closed entrance still
            // opens if the first has failed.
            return reason_to_open(view, first, closure?, None).map(open);
        };

        let deficit = entrance::disadvantage(view, first_entrance, second_entrance);
        let is_worse = deficit.is_some();
        let unchanged = before.filter(|last| last.is_worse == is_worse);
        let since = unchanged.map_or(view.now, |last| last.since);
        let needs_open_entrance = match &deficit {
            Some(deficit) => deficit.needs_open_entrance,
            None => before.is_some_and(|last| last.needs_open_entrance),
        };
        self.comparisons.insert(
            ip.name.clone(),
            Comparison {
                is_worse,
                since,
                needs_open_entrance,
            },
        );
        let lasted = view.now.since(since);

        if let Some(closure) = closure {
            // Only clients can test such a repair, so they are exposed to it rarely.
            let is_unproven = needs_open_entrance && lasted < BACK_OFF_MAX;
            let sound_for = (!is_worse && !is_unproven).then_some(lasted);
            return reason_to_open(view, first, closure, sound_for).map(open);
        }

        // A closure makes clients reconnect, so a brief deficit causes none. Two nodes also need a
        // round of probes to notice the same failure.
        let why = deficit?.why;
        let long_delay = view.timing.detection_time().max(view.index.probe_round());
        let is_due = lasted >= long_delay && may_send_clients_to(view, first);
        is_due.then(|| Command::CloseEntrance {
            ip: ip.name.clone(),
            why,
            is_manual: false,
            keeps_connections: false,
        })
    }
}

/// Returns the first and the second entrance, if the nodes of both are heard.
fn both_entrances<'v>(
    view: &View<'v>,
    first: &'v FloatingIpSpec,
    second: &'v FloatingIpSpec,
) -> Option<[Entrance<'v>; 2]> {
    let entrance = |ip, node| {
        let report = view.contact(node).heard()?;
        Some(Entrance { ip, report })
    };
    Some([
        entrance(first, view.owner(&first.name)?.node)?,
        entrance(second, provider_calls::receiver(view, second)?)?,
    ])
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

/// Returns why a closed entrance opens now: the first entrance has failed, or the deficit has
/// ended. `working`: the time for which the entrance has been as good as the first.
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

    // Each closure makes its clients reconnect, so an entrance that fails again and again must work
    // for longer.
    let back_off = view
        .timing
        .detection_time()
        .saturating_mul(2_u32.saturating_pow(closure.repeats));
    (!closure.is_manual && working? >= back_off.min(BACK_OFF_MAX))
        .then(|| "it no longer serves worse than the first entrance".to_owned())
}
