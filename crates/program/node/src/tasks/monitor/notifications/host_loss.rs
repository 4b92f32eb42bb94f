//! Merges the message about a move into that about its lost owner. Programs still get both.

use super::notification_text::{self, Notification};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::{Cause, Summary};
use twinsite_model::{BootTime, NodeId, Operation, Outcome, State};

/// Longest time that the message about a move waits for the alarm about its former owner.
const HOLD_MAX: Duration = Duration::from_secs(30);
/// Wait of a move for which no alarm is expected. Meanwhile the outage that the message names is
/// recorded.
const HOLD_MIN: Duration = Duration::from_millis(200);

/// The moves whose former owners may be lost.
#[derive(Debug, Default)]
pub(super) struct HeldMoves(Vec<HeldMove>);

#[derive(Debug)]
struct HeldMove {
    former_owner: NodeId,
    since: BootTime,
    operation: Arc<Operation>,
}

/// The leader's view of the hosts.
pub(super) struct Hosts<'a> {
    pub state: &'a State,
    /// The controller's alarms, grouped into problems; `None` unless this node leads.
    pub summary: Option<&'a Summary>,
    /// This node and the nodes that respond to it.
    pub heard: &'a BTreeSet<NodeId>,
    /// Whether people have got the message about missing hosts before.
    pub is_loss_reported: bool,
}

impl HeldMoves {
    pub(super) fn hold(&mut self, former_owner: NodeId, operation: Arc<Operation>, now: BootTime) {
        self.0.push(HeldMove {
            former_owner,
            since: now,
            operation,
        });
    }

    /// Removes the moves that have waited enough, and returns their messages.
    ///
    /// A move waits until an alarm reports its former owner as missing, or until a timeout. If that
    /// alarm is not sent yet, its message in `active` gets the move's title, and covers the move.
    /// `active` has the messages of the present alarms, by `notification_text::subject`. The caller
    /// sends those afterwards.
    pub(super) fn take_due(
        &mut self,
        active: &mut BTreeMap<String, Notification>,
        hosts: &Hosts<'_>,
        now: BootTime,
    ) -> Vec<Notification> {
        // All missing nodes share one problem. That problem has no `lead` until its alarm is
        // raised.
        let mut problems = hosts.summary.iter().flat_map(|summary| &summary.problems);
        let loss = problems.find_map(|problem| match &problem.cause {
            Cause::Missing { nodes, .. } => Some((nodes.as_slice(), problem.lead.as_ref()?)),
            Cause::Stopped { node, .. } => {
                Some((std::slice::from_ref(node), problem.lead.as_ref()?))
            }
            _ => None,
        });

        // The alarm that reports this node as missing, if there is one.
        let loss_alarm = |node: &NodeId| {
            loss.filter(|(nodes, _)| nodes.contains(node))
                .map(|(_, lead)| lead)
        };
        let is_due = |held: &mut HeldMove| {
            let node = &held.former_owner;
            // No new message about the former owner will come if it responds, or if one was sent.
            let expects_no_alarm = hosts.is_loss_reported || hosts.heard.contains(node);
            let hold = if expects_no_alarm { HOLD_MIN } else { HOLD_MAX };
            loss_alarm(node).is_some() || now >= held.since + hold
        };

        let mut messages = Vec::new();
        for held in self.0.extract_if(.., is_due) {
            // A planned move that has succeeded needs no message.
            let Some(message) =
                notification_text::ended(hosts.state, &held.operation, Outcome::Verified)
            else {
                continue;
            };

            // A message that people have already got cannot cover this move.
            let lead = if hosts.is_loss_reported {
                None
            } else {
                loss_alarm(&held.former_owner)
            };
            if let Some(lead) = lead
                && let Some(loss_message) = active.get_mut(&notification_text::subject(lead))
            {
                loss_message.text += &format!("\n{}.", message.title);
            }
            messages.push(message.part_of(lead.map(twinsite_controller::Alarm::as_str)));
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::super::alarm_tracker::AlarmTracker;
    use super::super::notification_text::HOSTS_MISSING;
    use super::super::problem_messages;
    use super::*;
    use twinsite_controller::{Alarm, Headline, Problem};
    use twinsite_model::{Incarnation, OperationId, OperationKind, Reason};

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
            let state = State {
                spec: Some(Arc::new(spec.unwrap())),
                ..State::default()
            };
            let mut leader = Self {
                tracker: AlarmTracker::default(),
                moves: HeldMoves::default(),
                state,
                second: 0,
            };
            leader.tracker.set_term(Some(1), leader.now());

            let moved = Operation {
                id: OperationId(1),
                ip: "public".parse().unwrap(),
                kind: OperationKind::Failover,
                reason: Reason::OwnerSilent,
                evidence: Vec::new(),
                from: None,
                target: NodeId(3),
                target_incarnation: Incarnation(1),
                by: String::new(),
                overrides: Vec::new(),
                detection: Duration::ZERO,
                is_attempt: false,
                fence: None,
                token: None,
                steps: Vec::new(),
                ended: None,
            };
            leader.moves.hold(OWNER, Arc::new(moved), leader.now());
            leader
        }

        fn now(&self) -> BootTime {
            BootTime::default() + Duration::from_secs(self.second)
        }

        fn run(&mut self, seconds: u64, alarms: &[Alarm], heard: &[NodeId]) -> Vec<String> {
            let mut sent = Vec::new();
            for _ in 0..seconds {
                self.second += 1;
                let now = self.now();
                let heard = heard.iter().copied().collect();
                let is_loss_reported = self.tracker.has_raised(HOSTS_MISSING);
                let state = &self.state;
                let summary = summary(alarms);
                let mut active = problem_messages::of_alarms(state, Some(&summary), alarms);

                let hosts = Hosts {
                    state,
                    summary: Some(&summary),
                    heard: &heard,
                    is_loss_reported,
                };
                let moves = self.moves.take_due(&mut active, &hosts, now);
                let raised = self.tracker.compare(&active, Duration::from_secs(3), now);
                sent.extend(raised.into_iter().map(|(_, message)| message).chain(moves));
            }

            sent.into_iter()
                .filter(|it| it.part_of.is_none())
                .map(|it| format!("{}\n{}", it.title, it.text))
                .collect()
        }
    }

    /// Returns one problem that explains all alarms.
    fn summary(alarms: &[Alarm]) -> Summary {
        let problem = |first: &Alarm| Problem {
            node_reasons: Vec::new(),
            cause: match first {
                Alarm::RedundancyLost { .. } => Cause::Missing {
                    nodes: vec![OWNER],
                    tolerated: Some(0),
                },
                other => Cause::Alarm(other.clone()),
            },
            is_critical: false,
            ip: None,
            unserved: Vec::new(),
            conditions: alarms.to_vec(),
            lead: Some(first.clone()),
            repair: None,
            follows_change: false,
            down_routes: Vec::new(),
            has_unconfirmed_route: false,
        };

        let problems = Vec::from_iter(alarms.first().map(problem));
        Summary {
            headline: Headline::NoFailover,
            format_held_until: None,
            problems,
            unable: Vec::new(),
            lacks_certificate: false,
            served_entrances: Vec::new(),
            receivers: [].into(),
            untested: [].into(),
            rehearsal_obstacles: [].into(),
        }
    }

    fn alarms() -> [Alarm; 3] {
        [
            Alarm::RedundancyLost {
                missing: vec![OWNER],
                tolerated: 0,
            },
            Alarm::NoStandby {
                ip: "public".parse().unwrap(),
            },
            Alarm::SiteUnhealthy {
                site: "gra".parse().unwrap(),
            },
        ]
    }

    #[test]
    fn a_dead_host_is_one_message_and_its_return_another() {
        let mut leader = Leader::after_a_move();
        assert_eq!(leader.run(3, &[], &[]), [""; 0]);
        let [message] = &leader.run(60, &alarms(), &[])[..] else {
            panic!("not one message")
        };

        assert!(
            ["gra-1 missing", "public has moved", "No standby"]
                .iter()
                .all(|it| message.contains(it)),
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
        assert!(
            messages.len() == 2 && messages[1].starts_with("No standby"),
            "{messages:?}"
        );
    }

    #[test]
    fn a_move_from_a_host_that_returns_at_once_is_reported() {
        let messages = Leader::after_a_move().run(1, &[], &[OWNER]);
        assert!(
            messages.len() == 1 && messages[0].starts_with("public has moved"),
            "{messages:?}"
        );
    }
}
