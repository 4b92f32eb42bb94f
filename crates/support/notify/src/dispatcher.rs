//! Delivers every message to every target independently, with retries.

use crate::config::HeartbeatConfig;
use crate::error::DeliveryError;
use crate::message::{Message, NotificationUrgency};
use crate::outbox::Outbox;
use crate::senders::{NotificationSender, SenderChoice};
use crate::target::secret;
use crate::web;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

/// Time without a result after which another node sends the same message.
const NEXT_SENDER_AFTER: Duration = Duration::from_secs(5);

/// Queues messages for delivery. It never blocks, and its tasks end when it is dropped.
#[derive(Default)]
pub struct NotificationDispatcher(Mutex<DispatcherState>);

#[derive(Default)]
struct DispatcherState {
    /// The queue and the task of each target, by its key.
    queues: BTreeMap<String, (Arc<TargetQueue>, AbortOnDropHandle<()>)>,
    /// The last message about each active alarm, for a target that becomes known later.
    active: BTreeMap<String, Message>,
}

#[derive(Default)]
struct TargetQueue {
    key: String,
    senders: Mutex<Vec<NotificationSender>>,
    outbox: Mutex<Outbox>,
    pushed: Notify,
}

impl NotificationDispatcher {
    /// Sets the targets by their [keys](crate::LocalTargets), each with its senders. A new target
    /// gets the active alarms.
    pub fn set_targets(&self, targets: BTreeMap<String, Vec<NotificationSender>>) {
        let DispatcherState { queues, active } = &mut *self.0.lock();
        queues.retain(|key, _| targets.contains_key(key));
        for (key, senders) in targets {
            if let Some((queue, _)) = queues.get(&key) {
                *queue.senders.lock() = senders;
                continue;
            }

            let queue = Arc::new(TargetQueue {
                key: key.clone(),
                senders: senders.into(),
                ..TargetQueue::default()
            });
            for (subject, message) in &*active {
                queue.push(Some(subject), message);
            }
            let task = AbortOnDropHandle::new(tokio::spawn(Arc::clone(&queue).deliver()));
            queues.insert(key, (queue, task));
        }
    }

    /// Whether no target is known.
    pub fn is_idle(&self) -> bool {
        self.0.lock().queues.is_empty()
    }

    /// Queues the message about an event for every target.
    pub fn send(&self, message: &Message) {
        self.0
            .lock()
            .queues
            .values()
            .for_each(|(queue, _)| queue.push(None, message));
    }

    /// Queues the message about an alarm for every target. It replaces a waiting message with the
    /// same subject.
    pub fn send_alarm(&self, subject: &str, message: &Message) {
        let mut state = self.0.lock();
        state
            .queues
            .values()
            .for_each(|(queue, _)| queue.push(Some(subject), message));
        if message.urgency == NotificationUrgency::Over {
            state.active.remove(subject);
        } else {
            state.active.insert(subject.to_owned(), message.clone());
        }
    }

    /// Ends an alarm. A target that has not got it gets neither the alarm nor its end.
    pub fn end_alarm_if_delivered(&self, subject: &str, message: &Message) {
        let mut state = self.0.lock();
        state.active.remove(subject);
        for (queue, _) in state.queues.values() {
            if !queue.outbox.lock().withdraw(subject) {
                queue.push(None, message);
            }
        }
    }

    /// Whether a target still lacks the last message with this subject.
    pub fn is_waiting(&self, subject: &str) -> bool {
        self.0
            .lock()
            .queues
            .values()
            .any(|(queue, _)| queue.outbox.lock().contains(subject))
    }

    /// Whether the last message with this subject has left the queue of at least one target.
    pub fn has_reached_any(&self, subject: &str) -> bool {
        self.0
            .lock()
            .queues
            .values()
            .any(|(queue, _)| !queue.outbox.lock().contains(subject))
    }

    /// Drops the waiting messages about alarms, so that none arrives after a newer one from another
    /// node.
    pub fn withdraw_alarms(&self) {
        let mut state = self.0.lock();
        state.active.clear();
        state
            .queues
            .values()
            .for_each(|(queue, _)| queue.outbox.lock().withdraw_alarms());
    }
}

impl TargetQueue {
    fn push(&self, subject: Option<&str>, message: &Message) {
        if !self
            .outbox
            .lock()
            .push(subject, message.clone(), Instant::now())
        {
            self.count("lost", 1);
        }
        self.pushed.notify_one();
    }

    async fn deliver(self: Arc<Self>) {
        let mut choice = SenderChoice::new(NEXT_SENDER_AFTER);
        loop {
            let next = self.outbox.lock().next(Instant::now());
            match next {
                Ok(message) => self.attempt(&mut choice, &message).await,
                Err(Some(due)) => drop(timeout_at(due, self.pushed.notified()).await),
                Err(None) => self.pushed.notified().await,
            }
        }
    }

    async fn attempt(&self, choice: &mut SenderChoice, message: &Arc<Message>) {
        let senders = self.senders.lock().clone();
        let error = choice.deliver(&senders, message).await.err();
        let lost = self
            .outbox
            .lock()
            .complete(message, error.as_ref(), Instant::now());
        self.count(
            if error.is_some() {
                "failed"
            } else {
                "delivered"
            },
            1,
        );

        if let Some(error) = error {
            tracing::warn!(
                to = self.key,
                about = message.about,
                %error,
                lost,
                "notification failed at every node"
            );
            self.count("lost", lost);
        }
    }

    fn count(&self, outcome: &'static str, number: usize) {
        let kind = self.key.split(' ').next().unwrap_or_default().to_owned();
        metrics::counter!("twinsite_notifications_total", "to" => kind, "outcome" => outcome)
            .increment(number as u64);
    }
}

/// Sends one heartbeat to the external monitor.
pub fn send_heartbeat(config: &HeartbeatConfig) -> BoxFuture<'_, Result<(), DeliveryError>> {
    Box::pin(async { web::get(&secret(&config.url_file)?).await })
}
