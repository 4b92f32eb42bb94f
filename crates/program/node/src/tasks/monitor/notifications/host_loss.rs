//! Makes one message for people out of everything that the loss of a host causes. Programs still get each part.

use super::notification_text::{self, HOSTS_MISSING, Notification, follows_from};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_controller::Alarm;
use twinsite_model::{BootTime, NodeId, State};

/// Longest time that the message about a move waits for the alarm about its former owner.
const HOLD_MAX: Duration = Duration::from_secs(30);

/// The messages about finished moves whose former owners may be lost.
#[derive(Debug, Default)]
pub(super) struct HeldMoves(Vec<(NodeId, BootTime, Notification)>);

impl HeldMoves {
    pub(super) fn hold(&mut self, former_owner: NodeId, notification: Notification, now: BootTime) {
        self.0.push((former_owner, now, notification));
    }

    /// Returns the message of each alarm by its subject, and the messages about moves that are due.
    ///
    /// `is_announced` tells whether people have got the alarm about missing hosts before.
    pub(super) fn combine(
        &mut self,
        alarms: &[Alarm],
        state: &State,
        heard: &BTreeSet<NodeId>,
        is_announced: bool,
        now: BootTime,
    ) -> (BTreeMap<String, Notification>, Vec<Notification>) {
        let missing = alarms.iter().find_map(|alarm| match alarm {
            Alarm::RedundancyLost { missing, .. } => Some(missing.as_slice()),
            _ => None,
        });
        let follows = |alarm| {
            missing.zip(state.spec.as_ref()).is_some_and(|(nodes, spec)| follows_from(alarm, nodes, spec))
        };
        let word = |alarm| {
            let notification = notification_text::raised(alarm, &|node| state.node_name(node));
            (notification_text::subject(alarm), notification.part_of(follows(alarm).then_some(HOSTS_MISSING)))
        };
        let mut active: BTreeMap<_, _> = alarms.iter().map(word).collect();
        let is_lost = |node: &NodeId| missing.is_some_and(|missing| missing.contains(node));
        let is_due = |(node, since, _): &mut (NodeId, BootTime, _)| {
            is_lost(node) || is_announced || heard.contains(node) || now >= *since + HOLD_MAX
        };
        let moves = self.0.extract_if(.., is_due);
        let moves: Vec<_> = moves
            .map(|(node, _, it)| it.part_of((is_lost(&node) && !is_announced).then_some(HOSTS_MISSING)))
            .collect();
        let parts = moves.iter().chain(active.values()).filter(|part| part.part_of.is_some());
        let parts: String = parts.map(|part| part.title.clone() + ".\n").collect();
        if let Some(whole) = active.values_mut().find(|alarm| alarm.about == HOSTS_MISSING) {
            whole.text.insert_str(0, &parts);
        }
        (active, moves)
    }
}

#[cfg(test)]
mod tests {
    use super::super::alarm_tracker::AlarmTracker;
    use super::*;
    use std::sync::Arc;

    const OWNER: NodeId = NodeId(1);

    /// A leader, and the messages that people get from it.
    struct Leader {
        tracker: AlarmTracker,
        moves: HeldMoves,
        state: State,
        second: u64,
    }

    impl Leader {
        fn after_a_move() -> Self {
            let spec = twinsite_model::spec::from_toml(include_str!(
                "../../../../../../../deploy/example/cluster.toml"
            ));
            let state = State { spec: Some(Arc::new(spec.unwrap())), ..State::default() };
            let mut leader =
                Self { tracker: AlarmTracker::default(), moves: HeldMoves::default(), state, second: 0 };
            leader.tracker.set_term(Some(1), leader.now());
            let moved =
                Notification { title: "public has moved".into(), ..notification_text::cleared("move", "") };
            leader.moves.hold(OWNER, moved, leader.now());
            leader
        }

        fn now(&self) -> BootTime {
            BootTime::default() + Duration::from_secs(self.second)
        }

        fn run(&mut self, seconds: u64, alarms: &[Alarm], heard: &[NodeId]) -> Vec<String> {
            let mut sent = Vec::new();
            for _ in 0..seconds {
                self.second += 1;
                let (now, heard) = (self.now(), heard.iter().copied().collect());
                let is_announced = self.tracker.has_raised(HOSTS_MISSING);
                let (active, moves) = self.moves.combine(alarms, &self.state, &heard, is_announced, now);
                let raised = self.tracker.compare(&active, true, Duration::from_secs(3), now);
                sent.extend(raised.into_iter().map(|(_, message)| message).chain(moves));
            }
            sent.into_iter()
                .filter(|it| it.part_of.is_none())
                .map(|it| format!("{}\n{}", it.title, it.text))
                .collect()
        }
    }

    fn alarms() -> [Alarm; 3] {
        [
            Alarm::RedundancyLost { missing: vec![OWNER], tolerated: 0 },
            Alarm::NoStandby { ip: "public".parse().unwrap() },
            Alarm::SiteUnhealthy { site: "gra".parse().unwrap() },
        ]
    }

    #[test]
    fn a_dead_host_is_one_message_and_its_return_another() {
        let mut leader = Leader::after_a_move();
        assert_eq!(leader.run(3, &[], &[]), [""; 0]);
        let [message] = &leader.run(60, &alarms(), &[])[..] else { panic!("not one message") };
        assert!(
            ["gra-1 missing", "public has moved", "No standby"].iter().all(|it| message.contains(it)),
            "{message}"
        );
        assert_eq!(leader.run(5, &alarms()[1..], &[OWNER]), [""; 0]);
        assert_eq!(leader.run(60, &[], &[OWNER]).len(), 1);
    }

    #[test]
    fn what_outlasts_the_loss_gets_its_own_message() {
        let mut leader = Leader::after_a_move();
        leader.run(60, &alarms(), &[]);
        let messages = leader.run(60, &alarms()[1..2], &[OWNER]);
        assert!(messages.len() == 2 && messages[1].starts_with("No standby"), "{messages:?}");
    }

    #[test]
    fn a_move_from_a_host_that_returns_at_once_is_reported() {
        let messages = Leader::after_a_move().run(1, &[], &[OWNER]);
        assert!(messages.len() == 1 && messages[0].starts_with("public has moved"), "{messages:?}");
    }
}
