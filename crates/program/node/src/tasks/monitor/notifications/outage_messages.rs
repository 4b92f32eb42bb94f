//! Reports each recorded outage of which no alarm and no move has told.
//!
//! Every voter compares the record of outages with the messages that it knows of, and only the
//! leader sends. A follower keeps a new outage for a while, because its leader may be lost first.
//! The nodes exchange the keys of the reported outages, so that a new leader repeats none.

use super::notification_text::{Notification, is_automatic};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_api::convert::outage_to_pb;
use twinsite_api::view::outage_length;
use twinsite_controller::Problem;
use twinsite_diagnostics::one_line;
use twinsite_model::{BootTime, FloatingIpName, Outage, Outcome, RouteId, State, WallTime};
use twinsite_notify::NotificationUrgency;

/// Time for which an ended outage waits for others that can share its message.
const GROUPING_DELAY: Duration = Duration::from_secs(3);
/// Time in which at most two messages are sent. A flapping route's further outages share the next.
const FLAPPING_WINDOW: Duration = Duration::from_mins(10);
/// Time after which a follower assumes that the leader has reported an outage.
const FOLLOWER_WAIT: Duration = Duration::from_secs(15);
/// Time after its end at which an outage is no longer news.
const AGE_MAX: Duration = Duration::from_hours(1);
/// Longest gap of a planned move that needs no message. A connection attempt outlasts such a gap.
const PLANNED_GAP_MAX: Duration = Duration::from_secs(2);
/// Maximum number of outages that one message lists.
const LINES_MAX: usize = 10;

/// The subject and the start of an outage, as text.
type OutageKey = String;

#[derive(Debug)]
pub(super) struct OutageMessages {
    /// The start of this process. An earlier process was responsible for what had ended by then.
    started: WallTime,
    /// The recently ended outages.
    ended: BTreeMap<OutageKey, Progress>,
    /// The last time at which the message of an alarm, by its subject, called something down.
    alarms: BTreeMap<(String, Scope), WallTime>,
    /// The times of the last two messages, the older first.
    sent_at: [Option<BootTime>; 2],
    /// The last time at which this node did not lead.
    followed_at: BootTime,
}

#[derive(Debug, Clone, Copy)]
enum Progress {
    WaitingSince(BootTime),
    Handled,
}

/// What an alarm calls down.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Address(FloatingIpName),
    Route(RouteId),
}

impl Scope {
    fn includes(&self, outage: &Outage) -> bool {
        match self {
            Self::Address(ip) => outage.is_of(ip, None),
            Self::Route(route) => outage.route.as_ref() == Some(route),
        }
    }

    /// Whether its clients are not served now. A route also needs its addresses.
    fn is_down(&self, state: &State) -> bool {
        let is_route = matches!(self, Self::Route(_));
        let mut lasting = state.outages.lasting();
        lasting.any(|outage| self.includes(outage) || (is_route && outage.route.is_none()))
    }
}

impl OutageMessages {
    pub(super) const fn new(started: WallTime) -> Self {
        Self {
            started,
            ended: BTreeMap::new(),
            alarms: BTreeMap::new(),
            sent_at: [None; 2],
            followed_at: BootTime(Duration::ZERO),
        }
    }

    /// Notes that the last message with this subject calls these addresses down.
    pub(super) fn note_unserved(&mut self, subject: &str, ips: &[FloatingIpName], wall: WallTime) {
        for ip in ips {
            let scope = Scope::Address(ip.clone());
            self.alarms.insert((subject.to_owned(), scope), wall);
        }
    }

    /// Notes that the last message with this subject describes the problem.
    pub(super) fn note_problem(&mut self, subject: &str, problem: &Problem, wall: WallTime) {
        self.note_unserved(subject, &problem.unserved, wall);
        for route in &problem.down_routes {
            let scope = Scope::Route(route.clone());
            self.alarms.insert((subject.to_owned(), scope), wall);
        }
    }

    /// Whether an alarm has called something down that is still not served.
    pub(super) fn awaits_service(&self, subject: &str, state: &State) -> bool {
        let mut alarms = self.alarms.keys();
        alarms.any(|(known, scope)| known == subject && scope.is_down(state))
    }

    /// Returns the message that is due, and adds its outages to `reported`.
    pub(super) fn take_due(
        &mut self,
        state: &State,
        reported: &mut BTreeSet<OutageKey>,
        leads: bool,
        now: BootTime,
        wall: WallTime,
    ) -> Option<Notification> {
        let from = self.started.max(wall.minus(AGE_MAX));
        self.alarms
            .retain(|(_, scope), at| *at >= from || scope.is_down(state));

        if !leads {
            self.followed_at = now;
        }
        forget_old(reported, state, wall);

        let known = std::mem::take(&mut self.ended);
        let is_recent = |outage: &&Outage| outage.ended.is_some_and(|ended| ended >= from);
        let mut waiting = Vec::new();
        let mut is_due = false;
        for outage in state.outages.entries.iter().filter(is_recent) {
            let key = key_of(outage);
            let mut progress = known
                .get(&key)
                .copied()
                .unwrap_or(Progress::WaitingSince(now));
            if let Progress::WaitingSince(since) = progress {
                let is_left_to_leader = !leads && now >= since + FOLLOWER_WAIT;
                if self.has_alarm(outage) {
                    reported.insert(key.clone());
                }

                if is_left_to_leader || reported.contains(&key) || is_covered_by_move(state, outage)
                {
                    progress = Progress::Handled;
                } else if !is_moving(state, &outage.ip) {
                    // A new leader waits too, until the former one has told what it has sent.
                    is_due |= now >= since.max(self.followed_at) + GROUPING_DELAY;
                    waiting.push(outage);
                }
            }
            self.ended.insert(key, progress);
        }

        let [older, newer] = self.sent_at;
        let is_flapping = older.is_some_and(|at| now < at + FLAPPING_WINDOW);
        if !is_due || is_flapping {
            return None;
        }
        self.sent_at = [newer, Some(now)];

        for outage in &waiting {
            self.ended.insert(key_of(outage), Progress::Handled);
            reported.insert(key_of(outage));
        }
        Some(message(&waiting))
    }

    fn has_alarm(&self, outage: &Outage) -> bool {
        let mut alarms = self.alarms.iter();
        alarms.any(|((_, scope), at)| scope.includes(outage) && *at >= outage.began)
    }
}

/// Whether the record has a lasting outage of a whole address.
pub(super) fn is_any_address_down(state: &State) -> bool {
    state.outages.lasting().any(|outage| outage.route.is_none())
}

/// Keeps only the keys of recorded outages that are still news.
fn forget_old(reported: &mut BTreeSet<OutageKey>, state: &State, wall: WallTime) {
    let is_news = |outage: &&Outage| outage.ended.is_none_or(|at| at >= wall.minus(AGE_MAX));
    let news: BTreeSet<_> = state
        .outages
        .entries
        .iter()
        .filter(is_news)
        .map(key_of)
        .collect();
    reported.retain(|key| news.contains(key));
}

fn key_of(outage: &Outage) -> OutageKey {
    format!("{} {} {}", outage.began.0, outage.ip, outage.subject())
}

/// Whether a move runs, whose message may still tell of the address's outage.
fn is_moving(state: &State, ip: &FloatingIpName) -> bool {
    let address = state.floating_ips.get(ip);
    address.is_some_and(|address| address.operation.is_some())
}

/// Whether a move with a message has ended the outage, or the outage is a planned move's short gap.
fn is_covered_by_move(state: &State, outage: &Outage) -> bool {
    let Some(ended) = outage.ended else {
        return false;
    };
    let mut moves = state.history.iter().filter(|it| outage.is_of(&it.ip, None));
    moves.any(|operation| {
        let Some((verified, Outcome::Verified)) = operation.ended else {
            return false;
        };
        let is_covered = if is_automatic(operation.kind, operation.reason) {
            ended <= verified.plus(GROUPING_DELAY)
        } else {
            operation.is_planned() && outage.length(ended) < PLANNED_GAP_MAX
        };
        is_covered && state.outage_of(operation).as_ref() == Some(outage)
    })
}

fn message(outages: &[&Outage]) -> Notification {
    let summary = |outage: &Outage| {
        let length = outage_length(outage_to_pb(outage).length_ms(0), outage.is_lower_bound);
        format!("{} was down for {length}", outage.subject())
    };
    let title = match outages {
        [outage] => format!("Served again: {}", summary(outage)),
        _ => format!("Served again after {} outages", outages.len()),
    };

    let mut lines = Vec::new();
    for outage in outages.iter().take(LINES_MAX) {
        let cause = one_line(&outage.cause);
        lines.push(format!(
            "From {}, {}: {cause}",
            outage.began,
            summary(outage)
        ));
    }
    lines.push("`twinsite events` lists all outages.".to_owned());
    Notification::new(
        NotificationUrgency::Over,
        "outage-ended",
        title,
        lines.join("\n"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;
    use std::sync::Arc;

    /// Returns a state with an outage of an address, and one of the program.
    fn state(ended: Option<u64>) -> State {
        let outage = |route| Outage {
            ip: "public".parse().unwrap(),
            route,
            began: WallTime(1_000),
            ended: ended.map(WallTime),
            is_lower_bound: false,
            cause: "a test".to_owned(),
        };
        let mut state = State::default();
        state.outages.entries = Arc::new([None, Some(RouteId::Program)].map(outage).into());
        state
    }

    /// Returns the titles that a node sends in these seconds. Both outages end at second 21.
    fn titles(node: &mut OutageMessages, leads: bool, seconds: Range<u64>) -> Vec<String> {
        shared_titles(node, &mut BTreeSet::new(), leads, seconds)
    }

    fn shared_titles(
        node: &mut OutageMessages,
        reported: &mut BTreeSet<OutageKey>,
        leads: bool,
        seconds: Range<u64>,
    ) -> Vec<String> {
        let state = state(Some(21_000));
        let messages = seconds.filter_map(|second| {
            let now = BootTime(Duration::from_secs(second));
            node.take_due(&state, reported, leads, now, WallTime(1_000 * second))
        });
        messages.map(|message| message.title).collect()
    }

    #[test]
    fn outages_that_end_after_a_reboot_share_a_message_and_older_ones_get_none() {
        let mut node = OutageMessages::new(WallTime(15_000));
        assert_eq!(
            titles(&mut node, true, 21..99),
            ["Served again after 2 outages"]
        );

        let mut node = OutageMessages::new(WallTime(30_000));
        assert!(titles(&mut node, true, 30..99).is_empty());
    }

    #[test]
    fn the_outages_of_a_flapping_route_share_a_late_message() {
        let mut node = OutageMessages::new(WallTime(0));
        let of_route = state(None).outages.entries[1].clone();
        let mut state = State::default();
        let mut titles = Vec::new();

        for second in 1..700 {
            let wall = WallTime(1_000 * second);
            if second <= 70 && second % 10 == 0 {
                Arc::make_mut(&mut state.outages.entries).push_back(Outage {
                    began: wall.minus(Duration::from_secs(5)),
                    ended: Some(wall),
                    ..of_route.clone()
                });
            }
            let now = BootTime(Duration::from_secs(second));
            let due = node.take_due(&state, &mut BTreeSet::new(), true, now, wall);
            titles.extend(due.map(|it| it.title));
        }

        assert_eq!(titles[2..], ["Served again after 5 outages"]);
    }

    #[test]
    fn a_new_leader_reports_only_what_the_former_one_may_have_missed() {
        for (elected, count) in [(28, 1), (60, 0)] {
            let mut node = OutageMessages::new(WallTime(0));
            assert!(titles(&mut node, false, 21..elected).is_empty());
            assert_eq!(titles(&mut node, true, elected..99).len(), count);
        }
    }

    #[test]
    fn a_new_leader_repeats_no_message_of_which_it_learns() {
        let [mut former, mut new] = [WallTime(0); 2].map(OutageMessages::new);
        let mut reported = BTreeSet::new();
        assert_eq!(
            shared_titles(&mut former, &mut reported, true, 21..26).len(),
            1
        );

        // The keys arrive only after the election.
        assert!(titles(&mut new, false, 21..26).is_empty());
        assert!(titles(&mut new, true, 26..28).is_empty());
        assert!(shared_titles(&mut new, &mut reported, true, 28..99).is_empty());
    }

    #[test]
    fn an_alarm_covers_only_its_own_outage_and_awaits_its_end() {
        let mut node = OutageMessages::new(WallTime(0));
        node.note_unserved("alarm", &["public".parse().unwrap()], WallTime(9_000));
        assert!(node.awaits_service("alarm", &state(None)));
        assert!(!node.awaits_service("other", &state(None)));
        assert!(!node.awaits_service("alarm", &state(Some(21_000))));
        assert_eq!(
            titles(&mut node, true, 21..99),
            ["Served again: the program at public was down for 20 s"]
        );
    }
}
