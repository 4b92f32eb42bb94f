use super::*;
use proptest::prelude::*;
use twinsite_notify::NotificationUrgency;

const TICK: u64 = 5;
const LEASE: Duration = Duration::from_secs(3);
/// Time for which a new leader's controller has no alarms yet.
const BLIND: Duration = Duration::from_secs(30);
const MINUTE: Duration = Duration::from_mins(1);

/// Three nodes, one alarm, and its recipient.
#[derive(Default)]
struct Cluster {
    nodes: [AlarmTracker; 3],
    leader: usize,
    term: u64,
    now: BootTime,
    elected: BootTime,
    /// The title of the alarm while it is active.
    alarm: Option<&'static str>,
    changed: BootTime,
    /// Whether deliveries fail. The newest message then waits at the leader.
    is_target_down: bool,
    waiting: Option<Notification>,
    received: Vec<Notification>,
}

fn active(title: Option<&str>) -> BTreeMap<String, Notification> {
    let alarm = |title: &str| Notification {
        part_of: None,
        urgency: NotificationUrgency::Alarm,
        about: "redundancy-lost".to_owned(),
        title: title.to_owned(),
        text: String::new(),
    };
    title
        .map(|title| ("subject".to_owned(), alarm(title)))
        .into_iter()
        .collect()
}

impl Cluster {
    fn started() -> Self {
        let mut cluster = Self::default();
        cluster.run(None, 60);
        cluster
    }

    fn elect(&mut self, node: usize, after_crash: bool) {
        if after_crash {
            self.nodes[self.leader] = AlarmTracker::default();
        }
        self.leader = node;
        self.term += 1;
        self.elected = self.now;
        self.waiting = None;
    }

    fn run(&mut self, alarm: Option<&'static str>, seconds: u64) {
        if self.alarm != alarm {
            self.alarm = alarm;
            self.changed = self.now;
        }
        for _ in 0..seconds / TICK {
            self.tick();
            self.check();
            self.now = self.now + Duration::from_secs(TICK);
        }
    }

    fn tick(&mut self) {
        let leader = self.leader;
        let term = self.term;
        let now = self.now;
        for (index, node) in self.nodes.iter_mut().enumerate() {
            node.set_term((index == leader).then_some(term), now);
        }

        let has_evidence = now >= self.elected + BLIND;
        let active = active(if has_evidence { self.alarm } else { None });
        for (_, message) in self.nodes[leader].compare(&active, LEASE, now) {
            assert_eq!(
                message.urgency == NotificationUrgency::Over,
                self.alarm.is_none(),
                "{message:?}"
            );
            self.waiting = Some(message);
        }

        self.received
            .extend(self.waiting.take_if(|_| !self.is_target_down));
        self.nodes[leader].confirm_deliveries(|_| self.waiting.is_none());
        for follower in (0..3).filter(|node| *node != leader) {
            let handover = self.nodes[follower].handover(term).unwrap();
            let open = self.nodes[leader].exchange(term, handover).unwrap();
            self.nodes[follower].store_copy(term, open);
        }
    }

    /// Checks that the last message is true.
    fn check(&self) {
        let steady = self.now.since(self.changed.max(self.elected));
        if steady < MINUTE || self.is_target_down {
            return;
        }

        let last = self
            .received
            .last()
            .map_or("Over: ", |message| &message.title);
        let may_flap = last.starts_with("Flapping: ") && steady < STEADY_AFTER + MINUTE;
        let is_true = self
            .alarm
            .map_or(last.starts_with("Over: "), |title| last == title);
        assert!(
            is_true || may_flap,
            "{:?} for {steady:?}, and the last message is {last}",
            self.alarm
        );
    }

    fn titles(&self) -> Vec<&str> {
        self.received
            .iter()
            .map(|message| &*message.title)
            .collect()
    }
}

#[test]
fn an_alarm_that_returns_for_good_is_sent_again() {
    let mut cluster = Cluster::started();
    for (alarm, seconds) in [(Some("a"), 60), (None, 60), (Some("a"), 7_200)] {
        cluster.run(alarm, seconds);
    }
    assert_eq!(cluster.titles(), ["a", "Over: a", "a"]);
}

#[test]
fn a_flapping_alarm_is_summarised_and_ends_truly() {
    for (end, last) in [(Some("a"), "a"), (None, "Over: a")] {
        let mut cluster = Cluster::started();
        for _ in 0..100 {
            cluster.run(Some("a"), 60);
            cluster.run(None, 60);
        }
        cluster.run(end, 1_000);
        assert_eq!(
            cluster.titles(),
            ["a", "Over: a", "a", "Over: a", "Flapping: a", last]
        );

        let changes = 195 + u32::from(end.is_some());
        assert!(
            cluster.received[5].text.ends_with(&format!(": {changes}.")),
            "{:?}",
            cluster.received[5]
        );
    }
}

#[test]
fn changed_details_are_an_update_and_no_end() {
    let mut cluster = Cluster::started();
    for (alarm, seconds) in [
        (Some("a"), 60),
        (None, 10),
        (Some("a, b"), 60),
        (None, 10),
        (Some("b"), 60),
        (None, 20),
    ] {
        cluster.run(alarm, seconds);
    }
    assert_eq!(cluster.titles(), ["a", "a, b", "b", "Over: b"]);
}

#[test]
fn an_alarm_gets_each_message_once_across_elections() {
    for is_target_down in [false, true] {
        let mut cluster = Cluster::started();
        cluster.is_target_down = is_target_down;
        cluster.run(Some("a"), 5);
        cluster.is_target_down = false;

        for (node, after_crash, seconds) in [(1, true, 5), (2, false, 60), (0, true, 60)] {
            cluster.elect(node, after_crash);
            cluster.run(Some("a"), seconds);
        }
        cluster.elect(1, true);
        cluster.run(None, 60);
        assert_eq!(cluster.titles(), ["a", "Over: a"]);
    }
}

#[test]
fn an_alarm_returns_although_the_leader_was_lost_with_its_end() {
    let mut cluster = Cluster::started();
    cluster.run(Some("a"), 60);
    cluster.run(None, 15);

    // No follower copies this end.
    let end = cluster.nodes[0].compare(&active(None), LEASE, cluster.now);
    cluster.received.extend(end.into_iter().map(|it| it.1));
    cluster.elect(1, true);
    cluster.run(Some("a"), 60);
    assert_eq!(cluster.titles(), ["a", "Over: a", "a"]);
}

#[test]
fn a_successor_ends_the_alarm_of_an_isolated_leader() {
    let mut old = AlarmTracker::default();
    let mut new = AlarmTracker::default();
    let at = |minutes| BootTime(Duration::from_mins(minutes));
    old.set_term(Some(1), at(0));
    new.set_term(Some(2), at(0));
    assert_eq!(old.compare(&active(Some("a")), LEASE, at(1)).len(), 1);
    assert_eq!(old.handover(2), None);

    old.set_term(None, at(4));
    assert_eq!(new.exchange(1, old.handover(1).unwrap()), None);
    new.exchange(2, old.handover(2).unwrap());
    assert_eq!(
        new.compare(&active(None), LEASE, at(4))[0].1.title,
        "Over: a"
    );
}

#[test]
fn a_late_end_from_a_former_leader_is_corrected() {
    let mut leader = AlarmTracker::default();
    let now = BootTime::default();
    leader.set_term(Some(2), now);
    leader.compare(&active(Some("a")), LEASE, now);
    for (is_ending, repeats) in [(false, 0), (true, 1)] {
        let alarm = OpenAlarm {
            is_ending,
            ..leader.open_alarms().remove(0)
        };
        leader.exchange(2, vec![alarm]);
        assert_eq!(
            leader.compare(&active(Some("a")), LEASE, now).len(),
            repeats
        );
    }
}

proptest! {
    /// `Cluster::tick` and `Cluster::check` hold the assertions.
    #[test]
    fn the_last_message_is_true_after_any_sequence(steps in prop::collection::vec((
        prop::option::of(prop::sample::select(vec!["a", "b"])),
        prop_oneof![12 => TICK..130, 1 => Just(1_000)],
        prop::option::weighted(0.15, (0..3_usize, any::<bool>())),
        prop::bool::weighted(0.15),
    ), 1..25)) {
        let mut cluster = Cluster::started();
        for (alarm, seconds, election, is_target_down) in steps {
            if let Some((node, after_crash)) = election {
                cluster.elect(node, after_crash);
            }
            cluster.is_target_down = is_target_down;
            cluster.run(alarm, seconds);
        }
        cluster.is_target_down = false;
        cluster.run(cluster.alarm, 1_000);
    }
}

#[test]
fn a_held_end_is_reported_only_after_its_release() {
    let at = |second| BootTime(Duration::from_secs(second));
    let mut tracker = AlarmTracker::default();
    tracker.set_term(Some(1), at(0));
    tracker.compare(&active(Some("DOWN")), LEASE, at(0));
    assert!(tracker.has_sent("subject", "DOWN"));

    for (second, is_held, count) in [(1, true, 0), (100, true, 0), (101, false, 1)] {
        tracker.hold_ends(false, |_, _| is_held);
        assert_eq!(
            tracker.compare(&active(None), LEASE, at(second)).len(),
            count
        );
    }
}
