//! Closes a second entrance that serves worse than the first, and opens it again. See
//! `docs/guides/second-entrance.md`.
//!
//! A *closed* entrance refuses its clients, so that they take the first.

mod history;

use crate::evidence::grade::Outside;
use crate::evidence::grade::entrance::{self, Entrance};
use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use crate::moves::provider_calls;
use history::{Condition, History};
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
    histories: BTreeMap<FloatingIpName, History>,
    pub(crate) next_judgement: BootTime,
}

impl EntranceJudge {
    /// Returns the commands that close an entrance with a lasting deficit, or open a closed
    /// entrance.
    pub(crate) fn judge(&mut self, view: &View<'_>) -> Vec<Command> {
        if view.now < self.next_judgement {
            return Vec::new();
        }
        self.next_judgement = view.now + INTERVAL;

        // An entrance that this judgement cannot observe loses its history.
        let before = std::mem::take(&mut self.histories);

        // A new leader first waits for the nodes' reports.
        if view.awaits_first_reports(&view.spec.nodes).is_some() {
            return Vec::new();
        }

        let ips = view.spec.floating_ips.with_spares().iter();
        ips.filter(|ip| view.spec.may_close(ip))
            .filter_map(|ip| self.judge_entrance(view, ip, before.get(&ip.name).copied()))
            .collect()
    }

    /// Compares a second entrance with the first, and returns the command that opens or closes it,
    /// if one is due. `before` has the earlier comparisons. A repair opens no entrance that an
    /// operator has closed.
    fn judge_entrance(
        &mut self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        before: Option<History>,
    ) -> Option<Command> {
        let first = view.spec.first_entrance(ip)?;
        let closure = view.state.closure(&ip.name);
        let open = |why| Command::OpenEntrance {
            ip: ip.name.clone(),
            why,
        };

        // A closure makes clients reconnect, so a brief deficit causes none. Two nodes also need a
        // round of probes to notice the same failure.
        let long_delay = view.long_delay();
        let node = provider_calls::receiver(view, ip);
        let before = before.filter(|history| history.node == node);
        let before = before.unwrap_or_else(|| History::new(view.now, node));
        let history = self.histories.entry(ip.name.clone()).or_insert(before);

        let Some([first_entrance, second_entrance]) = both_entrances(view, first, ip) else {
            match silence_start(view, ip) {
                Some(since) => history.record(view.now, Condition::Silent { since }, long_delay),
                None => *history = History::new(view.now, node),
            }

            // No order reaches a silent node. A closed entrance still opens if the first has
            // failed.
            return reason_to_open(view, first, closure?, None).map(open);
        };

        let deficit = entrance::disadvantage(view, first_entrance, second_entrance);
        let condition = match &deficit {
            Some(deficit) => {
                history.needs_open_entrance = deficit.needs_open_entrance;
                Condition::Worse
            }
            None => Condition::Sound,
        };
        history.record(view.now, condition, long_delay);

        if let Some(closure) = closure {
            // The closure has answered the trouble so far, also if an operator ends it early.
            history.trouble = Duration::ZERO;

            // Only clients can test such a repair, so they are exposed to it rarely.
            let is_proven = |time: &Duration| !history.needs_open_entrance || *time >= BACK_OFF_MAX;
            let sound_for = history.sound_for().filter(is_proven);
            return reason_to_open(view, first, closure, sound_for).map(open);
        }

        let is_due = history.trouble >= long_delay && may_send_clients_to(view, first);
        let why = if let Some(deficit) = deficit {
            deficit.why
        } else if history.has_returned {
            let node = view.name(second_entrance.report.node);
            format!("{node} loses contact with the cluster again and again")
        } else {
            return None;
        };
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

/// Returns the time of the last report from the node of an entrance, if that node is silent.
fn silence_start(view: &View<'_>, ip: &FloatingIpSpec) -> Option<BootTime> {
    let node = provider_calls::receiver(view, ip)?;
    let (arrived, _) = view.leader_term.reports.latest(node)?;
    view.contact(node).is_silent().then_some(arrived)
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
