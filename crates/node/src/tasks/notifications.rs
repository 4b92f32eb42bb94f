//! The leader sends notifications (`[notify]` in `node.toml`), and heartbeats to an external monitor.

pub mod notification_history;

use super::Raft;
use super::api_convert::node_name;
use futures_util::FutureExt;
use notification_history::NotificationHistory;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use twinsite_agents::{NodeRuntime, QuorumWatch, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::Notice;
use twinsite_model::{ClusterName, Event, NodeName, State};
use twinsite_notify::{
    HeartbeatConfig, Message, NotificationDispatcher, NotificationTarget, NotificationUrgency, NotifyConfig,
    send_heartbeat,
};

/// Starts the notifier and the heartbeat, each only if it is configured.
pub(super) fn start(
    config: &NotifyConfig,
    me: NodeName,
    raft: &Raft,
    quorum: &QuorumWatch,
    notices: broadcast::Receiver<Notice>,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) {
    let dispatcher = NotificationDispatcher::start(NotificationTarget::all(config), tasks, stop);
    if !dispatcher.is_idle() {
        let teller = Notifier {
            me,
            raft: raft.clone(),
            dispatcher,
            notification_history: NotificationHistory::default(),
        };
        tasks.spawn(teller.run(notices, stop.clone()).boxed());
    }
    if let Some(heartbeat) = config.heartbeat.clone() {
        tasks.spawn(send_heartbeats(heartbeat, raft.clone(), quorum.clone(), stop.clone()).boxed());
    }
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
    }
}

struct Notifier {
    me: NodeName,
    raft: Raft,
    dispatcher: NotificationDispatcher,
    notification_history: NotificationHistory,
}

impl Notifier {
    async fn run(mut self, mut notices: broadcast::Receiver<Notice>, stop: CancellationToken) {
        let (_, mut changes) = self.raft.subscribe();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                notice = notices.recv() => match notice {
                    Ok(notice) => self.notice(&notice),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return,
                },
                change = changes.next() => match change {
                    // Every node sees the same changes, so only the leader notifies.
                    Ok(change) if self.raft.status().borrow().is_leader => {
                        change.events.iter().for_each(|event| self.event(event, &change.state));
                    }
                    Ok(_) => {}
                    Err(_) => changes = self.raft.subscribe().1,
                },
            }
        }
    }

    fn notice(&mut self, notice: &Notice) {
        let state = self.raft.state();
        let notification = self
            .notification_history
            .notice(TokioRuntime::boot_now(), notice, &|node| node_name(&state, node));
        self.send(&state, notification);
    }

    fn event(&mut self, event: &Event, state: &Arc<State>) {
        let Event::OperationEnded { ip, operation, outcome } = event else { return };
        let Some(ended) = state.history.iter().rev().find(|known| known.id == *operation) else { return };
        let notification = notification_history::ended(ip, ended, *outcome, &|node| node_name(state, node));
        self.send(state, notification);
    }

    fn send(&self, state: &State, notification: Option<notification_history::Notification>) {
        let (Some(notification), Some(spec)) = (notification, &state.spec) else { return };
        self.dispatcher.send(&Message {
            version: Message::VERSION,
            cluster: spec.cluster.clone(),
            node: self.me.clone(),
            urgency: notification.urgency,
            about: notification.about.to_owned(),
            title: notification.title,
            text: notification.text,
        });
    }
}

/// Sends heartbeats while this node leads a quorum. Without such a leader they stop, which alerts the monitor.
async fn send_heartbeats(config: HeartbeatConfig, raft: Raft, quorum: QuorumWatch, stop: CancellationToken) {
    let mut beats = tokio::time::interval(config.every.0.max(Duration::from_secs(1)));
    let mut was_heard = true;
    while stop.run_until_cancelled(beats.tick()).await.is_some() {
        let leads = raft.status().borrow().is_leader;
        if !leads || !quorum.is_known::<TokioRuntime>(&timing(&raft)) {
            continue;
        }
        let heard = stop.run_until_cancelled(send_heartbeat(&config)).await.unwrap_or(Ok(()));
        if let Some(error) = heard.as_ref().err().filter(|_| was_heard) {
            tracing::warn!(%error, "heartbeat failed; the external monitor does not learn that all is well");
        }
        was_heard = heard.is_ok();
    }
}
