//! The leader sends notifications to the targets of all voters (`[notify]` in `node.toml`), and
//! heartbeats to an external monitor.

mod alarm_tracker;
mod begun_moves;
mod host_loss;
pub mod notification_text;
mod outage_messages;
pub mod problem_messages;
mod quorum_alarm;
mod voter_targets;

pub use alarm_tracker::SharedAlarmTracker;

use crate::peer::SentMessages;
use crate::tasks::Raft;
use crate::tasks::api::headline;
use crate::tasks::api::voters::Voters;
use crate::tasks::shared::{Context, NodeShared};
use crate::tasks::task_set::TaskSet;
use alarm_tracker::AlarmTracker;
use begun_moves::BegunMoves;
use futures_util::future::join4;
use host_loss::{HeldMoves, Hosts};
use notification_text::Notification;
use outage_messages::{OutageMessages, is_any_address_down};
use quorum_alarm::{QuorumAlarm, QuorumMessage};
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{interval, sleep};
use twinsite_cluster_tasks::{NodeRuntime, QuorumWatch, record_task_progress, rounds, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::{Alarm, Controller, Notice, Summary};
use twinsite_model::{BootTime, ClusterName, Event, NodeName, Outcome, State};
use twinsite_notify::{
    HeartbeatConfig, LocalTargets, Message, NotificationDispatcher, NotificationTarget,
    NotificationUrgency, NotifyConfig, send_heartbeat,
};

/// Interval at which the leader compares alarms with messages, and at which followers copy the open
/// alarms.
const ALARM_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for copying the open alarms.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);

/// Shortest time after the return of the quorum by which a leader has recorded a lasting outage.
const RECORDING_DELAY_MIN: Duration = Duration::from_secs(5);

/// Starts the notifier, and the heartbeat if it is configured.
pub(crate) fn start(config: &NotifyConfig, shared: &Arc<NodeShared>, tasks: &mut TaskSet) {
    let local = local_targets(config);
    let notices = shared.node.controller_task.notices();
    let notifier = Notifier {
        shared: Arc::clone(shared),
        dispatcher: NotificationDispatcher::default(),
    };

    let running = async move {
        let targets = voter_targets::follow(&notifier.shared, &local, &notifier.dispatcher);
        join4(
            targets,
            local.keep_addresses(),
            notifier.run(notices),
            notifier.copy_open_alarms(),
        )
        .await;
    };
    tasks.optional("the notifier", running);

    if let Some(heartbeat) = config.heartbeat.clone() {
        tasks.optional(
            "the heartbeat",
            send_heartbeats(
                heartbeat,
                shared.node.raft.clone(),
                shared.node.quorum.clone(),
            ),
        );
    }
}

pub(crate) fn local_targets(config: &NotifyConfig) -> LocalTargets {
    LocalTargets::new(NotificationTarget::all(config))
}

/// Returns the test notification.
pub fn test_message(cluster: ClusterName, me: NodeName) -> Message {
    Message {
        version: Message::VERSION,
        cluster,
        node: me,
        urgency: NotificationUrgency::Note,
        about: "test".to_owned(),
        title: "This is a test".to_owned(),
        text: "An operator ran `twinsite notify test`. No action is needed.".to_owned(),
        part_of: None,
    }
}

struct Notifier {
    shared: Arc<NodeShared>,
    /// Delivers the messages. The dispatcher is *idle* while it knows no notification target.
    dispatcher: NotificationDispatcher,
}

impl Notifier {
    /// Turns notices and committed events into messages, until the channel of notices closes.
    ///
    /// Alarms are only collected as they arrive. Each tick reports the changed alarms, and the loss
    /// or the return of the quorum.
    async fn run(&self, mut notices: broadcast::Receiver<Notice>) {
        let raft = &self.shared.node.raft;
        let (_, mut changes) = raft.subscribe();
        let mut ticks = rounds(ALARM_INTERVAL);

        // Alarms since the last comparison, which may already have cleared.
        let mut raised = Vec::new();
        // The running moves whose decision has been seen.
        let mut moves = BegunMoves::default();
        // The ended moves whose message waits for an alarm about their former owner.
        let mut held = HeldMoves::default();
        // The notifications that wait for a headline.
        let mut unsent = Vec::new();
        let mut quiet_until = BootTime::default();
        let mut quorum_alarm = QuorumAlarm::new(TokioRuntime::boot_now());
        let mut outages = OutageMessages::new(TokioRuntime::wall_now());

        loop {
            record_task_progress();
            // The tick comes first, so that many notices or changes cannot starve it.
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.send_all(std::mem::take(&mut unsent)).await;
                    let alarms = std::mem::take(&mut raised);
                    self.report_alarms(alarms, &mut held, &mut outages, &mut quiet_until).await;
                    self.report_quorum(&mut quorum_alarm, &mut outages);
                }
                notice = notices.recv() => match notice {
                    Ok(Notice::AlarmRaised(alarm)) => raised.push(alarm),
                    // The comparison finds an alarm's end by its absence.
                    Ok(Notice::AlarmCleared(_)) => {}
                    // A leader repeats a decision until it commits. Only the first is reported.
                    Ok(Notice::Decided(decision)) if !moves.insert(&decision) => {}
                    Ok(notice) => unsent.extend(self.of_notice(&notice)),
                    Err(RecvError::Lagged(missed)) => {
                        tracing::warn!(missed, "notifier missed notices of the controller");
                    }
                    Err(RecvError::Closed) => return,
                },
                change = changes.next() => match change {
                    Ok(change) => {
                        for event in &change.events {
                            self.event(event, &change.state, &mut moves, &mut held, &mut unsent);
                        }
                    }
                    // The subscription has lagged or closed. Follow the changes from the present
                    // state on; the missed events get no message.
                    Err(_) => changes = raft.subscribe().1,
                },
                // This branch comes last, so that all waiting notices and changes join the batch.
                () = ready(()), if !unsent.is_empty() => {
                    self.send_all(std::mem::take(&mut unsent)).await;
                }
            }
        }
    }

    /// Sends a message for each alarm that has begun, changed or ended since its last message, and
    /// the messages about moves and outages that are due.
    ///
    /// `alarms` were raised since the last call, and may have cleared already. No message is sent
    /// before `quiet_until`, which a lost quorum postpones.
    ///
    /// Only the leader sends messages about alarms. A follower runs this too, so that the tracker,
    /// which remembers the last message about each alarm, learns that this node's term has ended.
    async fn report_alarms(
        &self,
        mut alarms: Vec<Alarm>,
        held: &mut HeldMoves,
        outages: &mut OutageMessages,
        quiet_until: &mut BootTime,
    ) {
        if self.dispatcher.is_idle() {
            return;
        }

        let Context {
            raft,
            controller_task,
            ..
        } = &*self.shared.node;
        let alarm_tracker = &self.shared.alarm_tracker;
        let read = |controller: &Controller| (controller.term(), controller.alarms());
        // Without the controller's answer, an active alarm cannot be told from an ended one.
        let Ok((leader_term, still_raised)) = controller_task.inspect(read).await else {
            return;
        };

        let state = raft.state();
        let timing = timing(raft);
        let now = TokioRuntime::boot_now();
        // A follower has neither a summary nor a term.
        let summary = headline::summary(controller_task, Arc::clone(&state)).await;
        let headline = summary
            .as_ref()
            .map(|summary| summary.headline_text(&state));
        alarms.extend(still_raised);

        let mut tracker = alarm_tracker.lock();

        // After a change of leadership, a queued message could arrive after a newer leader's, so
        // the queued alarms are dropped.
        let has_leadership_changed = tracker.set_term(leader_term, now);
        if has_leadership_changed {
            self.dispatcher.withdraw_alarms();
        }

        // The conclusions of a leader without a quorum may be wrong, and a successor may know
        // better.
        if !self.has_quorum() {
            // The silence lasts beyond the quorum's return. The wrong alarms clear only when the
            // other nodes' reports and new probes have arrived.
            *quiet_until = now + (2 * timing.lease).max(Duration::from_secs(2));
        }
        if now < *quiet_until {
            return;
        }

        let mut active = problem_messages::of_alarms(&state, summary.as_ref(), &alarms);
        // These facts tell whether an alarm about a move's former owner is still to come.
        let hosts = Hosts {
            state: &state,
            summary: summary.as_ref(),
            heard: &self.shared.node.reachable_nodes(),
            is_loss_reported: tracker.has_raised(notification_text::HOSTS_MISSING),
        };

        // The moves come first. `take_due` adds a move's title to the text of the alarm in `active`
        // that reports its lost owner, so that people get one message for both.
        for notification in held.take_due(&mut active, &hosts, now) {
            if let Some(message) = self.message(&state, notification, headline.as_deref()) {
                self.dispatcher.send(&message);
            }
        }

        if leader_term.is_some() {
            hold_early_ends(&mut tracker, outages, &state);
            self.send_alarm_changes(
                &mut tracker,
                &active,
                &state,
                headline.as_deref(),
                timing.lease,
                now,
            );
        }

        let wall = TokioRuntime::wall_now();
        if let Some(summary) = &summary {
            note_reported_problems(summary, &active, &tracker, outages);
        }
        let reported = &mut tracker.reported_outages;
        let due = outages.take_due(&state, reported, leader_term.is_some(), now, wall);
        if let Some(notification) = due
            && let Some(message) = self.message(&state, notification, headline.as_deref())
        {
            self.dispatcher.send(&message);
        }
    }

    /// Sends the differences between the `active` alarms, by subject, and their last messages.
    ///
    /// An alarm ends only after an absence of several times the `lease`, because the controller
    /// briefly clears one whose details change.
    fn send_alarm_changes(
        &self,
        tracker: &mut AlarmTracker,
        active: &BTreeMap<String, Notification>,
        state: &State,
        headline: Option<&str>,
        lease: Duration,
        now: BootTime,
    ) {
        for (subject, notification) in tracker.compare(active, lease, now) {
            if let Some(message) = self.message(state, notification, headline) {
                self.dispatcher.send_alarm(&subject, &message);
            }
        }

        // An alarm stays open until every target has its end, so that a new leader can repeat it.
        let has_reached_all = |subject: &str| !self.dispatcher.is_waiting(subject);
        tracker.confirm_deliveries(has_reached_all);
    }

    /// Whether this node has recent evidence of a quorum, and also reaches enough voters for one.
    fn has_quorum(&self) -> bool {
        self.shared
            .node
            .quorum
            .is_known::<TokioRuntime>(&timing(&self.shared.node.raft))
            && Voters::of(&self.shared).are_quorum()
    }

    /// Sends the message about a lost quorum, or about its return.
    fn report_quorum(&self, alarm: &mut QuorumAlarm, outages: &mut OutageMessages) {
        let node = &self.shared.node;
        let state = self.shared.node.raft.state();
        let is_lost = !node.quorum.is_known::<TokioRuntime>(&timing(&node.raft));
        let status = node.raft.status();
        let is_voter = status.borrow().voters().any(|voter| voter == node.me);
        if !is_voter {
            return;
        }

        let loss = is_lost.then(|| headline::quorum_loss(&self.shared, &state));
        let had_quorum = node.quorum.age::<TokioRuntime>().is_some();
        let now = TokioRuntime::boot_now();

        // An alarm that no target has got ends with the loss, or it would arrive too late.
        let is_delivered =
            alarm.is_raised() && self.dispatcher.has_reached_any(problem_messages::NO_QUORUM);
        if is_delivered {
            let delay = RECORDING_DELAY_MIN.max(3 * timing(&node.raft).lease);
            match &loss {
                Some(loss) => {
                    let wall = TokioRuntime::wall_now();
                    outages.note_unserved(problem_messages::NO_QUORUM, &loss.unserved, wall);
                }
                None if alarm.awaits_service(is_any_address_down(&state), delay, now) => return,
                None => {}
            }
        }

        match alarm.next(loss.as_ref(), had_quorum, now) {
            Some(QuorumMessage::Send(it))
                if let Some(message) = self.message(&state, it.clone(), None) =>
            {
                self.dispatcher
                    .send_alarm(problem_messages::NO_QUORUM, &message);
            }
            Some(QuorumMessage::End(it))
                if let Some(message) = self.message(&state, it.clone(), None) =>
            {
                self.dispatcher
                    .end_alarm_if_delivered(problem_messages::NO_QUORUM, &message);
            }
            _ => {}
        }
    }

    /// Exchanges the open alarms with the leader while this node follows. Never returns.
    ///
    /// Whichever node leads next can then report the end of an alarm that another has raised.
    async fn copy_open_alarms(&self) {
        let Context {
            me, raft, peers, ..
        } = &*self.shared.node;
        let alarm_tracker = &self.shared.alarm_tracker;

        let status = raft.status();
        loop {
            sleep(ALARM_INTERVAL).await;
            let (leader, term) = {
                let status = status.borrow();
                (status.leader, status.term)
            };
            let Some(leader) = leader else {
                continue;
            };
            // Only a follower needs a copy. Without a target, no alarm's end can be reported.
            if leader == *me || self.dispatcher.is_idle() {
                continue;
            }

            // The handover has the open alarms from earlier terms, which this leader may lack. A
            // former leader has none ready until `report_alarms` has noticed the end of its term.
            let Some(handover) = alarm_tracker.lock().handover(term) else {
                continue;
            };

            let known = SentMessages {
                alarms: handover,
                outages: Vec::from_iter(alarm_tracker.lock().reported_outages.clone()),
            };

            // A leader that knows no target refuses. The copy then waits
            // for a later leader.
            let exchanged = peers.exchange_alarms(leader, term, known, COPY_TIMEOUT);
            if let Ok(sent) = exchanged.await {
                let mut tracker = alarm_tracker.lock();
                tracker.store_copy(term, sent.alarms);
                tracker.reported_outages.extend(sent.outages);
            }
        }
    }

    /// Returns the notification about a notice. Without a quorum it returns none, because the
    /// controller's conclusions may be wrong.
    fn of_notice(&self, notice: &Notice) -> Option<Notification> {
        if !self.has_quorum() {
            return None;
        }

        let state = self.shared.node.raft.state();
        notification_text::of_notice(notice, &|node| state.node_name(node))
    }

    /// Reports the end of a move, or a change of the specification that has failed its trial.
    ///
    /// If the address had an owner before, such a move goes into `held`, and `report_alarms` sends
    /// its message. The notification about any other move goes into `unsent`.
    fn event(
        &self,
        event: &Event,
        state: &State,
        moves: &mut BegunMoves,
        held: &mut HeldMoves,
        unsent: &mut Vec<Notification>,
    ) {
        if let Event::OperationEnded { ip, .. } = event {
            // The next decision about this address is a new move, even if it equals the last one.
            moves.remove(ip);
        }

        // Every node sees the same changes, so only the leader notifies.
        if !self.shared.node.raft.status().borrow().is_leader || self.dispatcher.is_idle() {
            return;
        }

        match event {
            Event::TrialChanged(trial) => {
                // The message gets no headline, which would still describe the time before the
                // undo.
                if let Some(notification) = notification_text::of_trial(trial)
                    && let Some(message) = self.message(state, notification, None)
                {
                    self.dispatcher.send(&message);
                }
            }
            Event::OperationEnded {
                operation, outcome, ..
            } => {
                // The event has only the move's id. The history of finished moves has the details.
                // That history is bounded, and a move that it lacks cannot be described.
                let Some(ended) = state
                    .history
                    .iter()
                    .rev()
                    .find(|known| known.id == *operation)
                else {
                    return;
                };

                // Only a failed rehearsal needs an operator, and it raises an alarm.
                if state.is_move_of_spare(ended) {
                    return;
                }

                if *outcome == Outcome::Verified
                    && let Some(former) = &ended.from
                {
                    // The message waits, so that one message can report both the move and a lost
                    // owner.
                    held.hold(former.node, Arc::clone(ended), TokioRuntime::boot_now());
                } else {
                    unsent.extend(notification_text::ended(state, ended, *outcome));
                }
            }
            _ => {}
        }
    }

    /// Sends notifications, all with the same headline.
    ///
    /// For a headline, the controller examines every address, and renews no lease meanwhile. A lost
    /// host causes a notification for each of its addresses, so separate headlines would delay the
    /// takeover by the square of their number.
    async fn send_all(&self, notifications: Vec<Notification>) {
        if notifications.is_empty() || self.dispatcher.is_idle() {
            return;
        }

        let headline = headline::of_leader(&self.shared).await;
        let headline = headline.as_ref().map(|it| &*it.text);
        let state = self.shared.node.raft.state();
        for notification in notifications {
            if let Some(message) = self.message(&state, notification, headline) {
                self.dispatcher.send(&message);
            }
        }
    }

    fn message(
        &self,
        state: &State,
        notification: Notification,
        headline: Option<&str>,
    ) -> Option<Message> {
        let notification = match headline {
            Some(headline) => notification.with_headline(headline),
            None => notification,
        };

        Some(Message {
            version: Message::VERSION,
            cluster: state.spec.as_ref()?.cluster.clone(),
            node: self.shared.name.clone(),
            urgency: notification.urgency,
            about: notification.about,
            title: notification.title,
            text: notification.text,
            part_of: notification.part_of.map(str::to_owned),
        })
    }
}

/// Postpones "Over" for the alarms whose condition can end before its effect does.
fn hold_early_ends(tracker: &mut AlarmTracker, outages: &OutageMessages, state: &State) {
    // The replacement of a missing host is not missing itself, because it has no vote yet.
    let mut members = state.spec.iter().flat_map(|spec| &spec.nodes);
    let awaits_voter = members.any(|node| node.kind.votes() && !state.nodes.contains_key(&node.id));

    // This leader does not know which of the inherited alarms have told of an outage.
    let holds_inherited = is_any_address_down(state);
    tracker.hold_ends(holds_inherited, |subject, name| {
        outages.awaits_service(subject, state)
            || (awaits_voter && name == notification_text::HOSTS_MISSING)
    });
}

/// Tells `outages` of the problems whose present message has been sent.
fn note_reported_problems(
    summary: &Summary,
    active: &BTreeMap<String, Notification>,
    tracker: &AlarmTracker,
    outages: &mut OutageMessages,
) {
    for problem in &summary.problems {
        let Some(lead) = problem.lead.as_ref().or(problem.conditions.first()) else {
            continue;
        };
        let subject = notification_text::subject(lead);
        if let Some(message) = active.get(&subject)
            && tracker.has_sent(&subject, &message.title)
        {
            outages.note_problem(&subject, problem, TokioRuntime::wall_now());
        }
    }
}

/// Sends heartbeats while this node leads a quorum. Without such a leader they stop, which alerts
/// the monitor.
async fn send_heartbeats(config: HeartbeatConfig, raft: Raft, quorum: QuorumWatch) {
    let mut beats = interval(config.every.0.max(Duration::from_secs(1)));
    let mut was_delivered = true;
    loop {
        beats.tick().await;
        let leads = raft.status().borrow().is_leader;
        if !leads || !quorum.is_known::<TokioRuntime>(&timing(&raft)) {
            continue;
        }

        let result = send_heartbeat(&config).await;
        if was_delivered && let Err(error) = &result {
            tracing::warn!(
                %error,
                "heartbeat failed; the external monitor does not learn that all is well"
            );
        }

        was_delivered = result.is_ok();
        if was_delivered {
            record_task_progress();
        }
    }
}
