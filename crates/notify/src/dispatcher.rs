//! Delivers every message to every target independently, with retries.

use crate::config::HeartbeatConfig;
use crate::error::DeliveryError;
use crate::message::Message;
use crate::outbox::Outbox;
use crate::target::{NotificationTarget, secret};
use crate::web;
use futures_util::future::{BoxFuture, join};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

/// Interval between lookups of a target's host name. The first message may be about the site of the resolver.
const LOOKUP_INTERVAL: Duration = Duration::from_mins(1);

/// Queues messages for delivery. It never blocks.
#[derive(Debug, Clone)]
pub struct NotificationDispatcher {
    queues: Vec<Arc<TargetQueue>>,
}

#[derive(Debug)]
struct TargetQueue {
    target: NotificationTarget,
    outbox: Mutex<Outbox>,
    pushed: Notify,
}

impl NotificationDispatcher {
    /// Starts one task per target. The tasks end when `stop` is cancelled.
    pub fn start(
        targets: Vec<NotificationTarget>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) -> Self {
        let mut queues = Vec::new();
        for target in targets {
            let queue = Arc::new(TargetQueue { target, outbox: Mutex::default(), pushed: Notify::new() });
            queues.push(Arc::clone(&queue));
            let stop = stop.clone();
            tasks.spawn(async move {
                stop.run_until_cancelled(join(queue.deliver(), queue.keep_addresses())).await;
            });
        }
        Self { queues }
    }

    /// Whether no target is configured.
    pub fn is_idle(&self) -> bool {
        self.queues.is_empty()
    }

    /// Queues the message about an event for every target.
    pub fn send(&self, message: &Message) {
        self.push(None, message);
    }

    /// Queues the message about an alarm for every target. It replaces a waiting message with the same subject.
    pub fn send_alarm(&self, subject: &str, message: &Message) {
        self.push(Some(subject), message);
    }

    /// Whether a target still lacks the last message with this subject.
    pub fn is_waiting(&self, subject: &str) -> bool {
        self.queues.iter().any(|queue| queue.outbox().contains(subject))
    }

    /// Drops the waiting messages about alarms, so that none arrives after a newer one from another node.
    pub fn withdraw_alarms(&self) {
        for queue in &self.queues {
            queue.outbox().withdraw_alarms();
        }
    }

    fn push(&self, subject: Option<&str>, message: &Message) {
        for queue in &self.queues {
            if !queue.outbox().push(subject, message.clone(), Instant::now()) {
                count(queue.target.kind(), "lost", 1);
            }
            queue.pushed.notify_one();
        }
    }
}

impl TargetQueue {
    async fn deliver(&self) {
        loop {
            let next = self.outbox().next(Instant::now());
            match next {
                Ok(message) => self.attempt(&message).await,
                Err(Some(due)) => drop(timeout_at(due, self.pushed.notified()).await),
                Err(None) => self.pushed.notified().await,
            }
        }
    }

    async fn attempt(&self, message: &Arc<Message>) {
        let error = self.target.deliver(message).await.err();
        let lost = self.outbox().complete(message, error.as_ref(), Instant::now());
        count(self.target.kind(), if error.is_some() { "failed" } else { "delivered" }, 1);
        if let Some(error) = error {
            tracing::warn!(to = %self.target.name(), about = message.about, %error, lost, "notification failed");
            count(self.target.kind(), "lost", lost);
        }
    }

    async fn keep_addresses(&self) {
        loop {
            if let Some(name) = self.target.host_and_port() {
                twinsite_connector::refresh(&name);
            }
            sleep(LOOKUP_INTERVAL).await;
        }
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn count(to: &'static str, outcome: &'static str, number: usize) {
    metrics::counter!("twinsite_notifications_total", "to" => to, "outcome" => outcome)
        .increment(number as u64);
}

/// Sends one heartbeat to the external monitor.
pub fn send_heartbeat(config: &HeartbeatConfig) -> BoxFuture<'_, Result<(), DeliveryError>> {
    Box::pin(async { web::get(&secret(&config.url_file)?).await })
}
