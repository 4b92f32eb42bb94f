//! Delivers every message to every target independently, with retries.

use crate::config::HeartbeatConfig;
use crate::error::DeliveryError;
use crate::message::Message;
use crate::target::{NotificationTarget, secret};
use crate::web;
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Queue length per target. Further messages are dropped and counted.
const WAITING_MAX: usize = 100;
/// Delays before the retries. They are long because notifications matter most during long network outages.
const AGAIN_AFTER: [Duration; 6] = [
    Duration::from_secs(2),
    Duration::from_secs(10),
    Duration::from_secs(30),
    Duration::from_mins(2),
    Duration::from_mins(10),
    Duration::from_mins(30),
];

/// Queues messages for delivery. It never blocks.
#[derive(Debug, Clone)]
pub struct NotificationDispatcher {
    ways: Vec<(&'static str, mpsc::Sender<Message>)>,
}

impl NotificationDispatcher {
    /// Starts one task per target. The tasks end when `stop` is cancelled.
    pub fn start(
        targets: Vec<NotificationTarget>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) -> Self {
        let mut ways = Vec::new();
        for target in targets {
            let (sender, inbox) = mpsc::channel(WAITING_MAX);
            ways.push((target.kind(), sender));
            let stop = stop.clone();
            tasks.spawn(async move {
                stop.run_until_cancelled(deliver_queue(target, inbox)).await;
            });
        }
        Self { ways }
    }

    /// Whether no target is configured.
    pub fn is_idle(&self) -> bool {
        self.ways.is_empty()
    }

    /// Queues a message for every target.
    pub fn send(&self, message: &Message) {
        for (kind, way) in &self.ways {
            if way.try_send(message.clone()).is_err() {
                count(kind, "lost");
            }
        }
    }
}

async fn deliver_queue(target: NotificationTarget, mut inbox: mpsc::Receiver<Message>) {
    while let Some(message) = inbox.recv().await {
        let mut pauses = AGAIN_AFTER.iter();
        loop {
            let Err(error) = target.deliver(&message).await else {
                count(target.kind(), "delivered");
                break;
            };
            let again = pauses.next().filter(|_| error.retryable());
            tracing::warn!(to = %target.name(), about = message.about, %error, again = again.is_some(), "notification failed");
            let Some(pause) = again else {
                count(target.kind(), "lost");
                break;
            };
            tokio::time::sleep(*pause).await;
        }
    }
}

fn count(to: &'static str, outcome: &'static str) {
    metrics::counter!("twinsite_notifications_total", "to" => to, "outcome" => outcome).increment(1);
}

/// Sends one heartbeat to the external monitor.
pub fn send_heartbeat(config: &HeartbeatConfig) -> BoxFuture<'_, Result<(), DeliveryError>> {
    Box::pin(async { web::get(&secret(&config.url_file)?).await })
}
