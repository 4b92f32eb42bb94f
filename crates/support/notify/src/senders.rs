//! Delivers a message to one target through the first node that can reach it.

use crate::error::DeliveryError;
use crate::message::Message;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Delivers a message to one target from one node. Dropping the future cancels the delivery.
pub type NotificationSender =
    Arc<dyn Fn(Arc<Message>) -> BoxFuture<'static, Result<(), DeliveryError>> + Send + Sync>;

/// Chooses among the senders of one target.
#[derive(Debug)]
pub(crate) struct SenderChoice {
    /// Minimum time without a result after which the next sender starts too. A dead uplink gives no
    /// error.
    wait_min: Duration,
    /// The sender of the last delivery, which goes first. A broken node thus delays only one
    /// message.
    preferred: usize,
    /// Duration of the last delivery. A slow receiver gets twice that time, so that it gets no
    /// further duplicates.
    last_duration: Duration,
}

impl SenderChoice {
    pub(crate) const fn new(wait_min: Duration) -> Self {
        Self {
            wait_min,
            preferred: 0,
            last_duration: Duration::ZERO,
        }
    }

    /// Tries the senders in turn until one succeeds. The error is temporary if that of any sender
    /// is.
    pub(crate) async fn deliver(
        &mut self,
        senders: &[NotificationSender],
        message: &Arc<Message>,
    ) -> Result<(), DeliveryError> {
        let mut untried = senders
            .iter()
            .enumerate()
            .cycle()
            .skip(self.preferred)
            .take(senders.len());

        let mut running = FuturesUnordered::new();
        let mut failure = DeliveryError::Config("no node has this target".to_owned());
        loop {
            if let Some((index, sender)) = untried.next() {
                let began = Instant::now();
                let delivery = sender(Arc::clone(message));
                running.push(async move { delivery.await.map(|()| (index, began.elapsed())) });
            }

            match timeout(
                (2 * self.last_duration).clamp(self.wait_min, 4 * self.wait_min),
                running.next(),
            )
            .await
            {
                Ok(Some(Ok(delivered))) => {
                    (self.preferred, self.last_duration) = delivered;
                    return Ok(());
                }
                Ok(Some(Err(error))) if !failure.retryable() => failure = error,
                Ok(None) => return Err(failure),
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    const WAIT: Duration = Duration::from_millis(200);

    /// Sends two messages. Returns the senders that were started, and the last result.
    async fn send_twice(kinds: &[&'static str]) -> (Vec<&'static str>, Result<(), DeliveryError>) {
        let started = Arc::new(Mutex::new(Vec::new()));
        let sender = |&kind: &&'static str| -> NotificationSender {
            let started = Arc::clone(&started);
            Arc::new(move |_| {
                started.lock().push(kind);
                Box::pin(async move {
                    match kind {
                        "silent" => std::future::pending().await,
                        "slow" => tokio::time::sleep(3 * WAIT).await,
                        "down" => return Err(DeliveryError::Later(kind.to_owned())),
                        "rejected" => return Err(DeliveryError::Refused(kind.to_owned())),
                        _ => {}
                    }
                    Ok(())
                })
            })
        };
        let senders: Vec<_> = kinds.iter().map(sender).collect();
        let message = Arc::new(Message::example());
        let mut choice = SenderChoice::new(WAIT);
        choice.deliver(&senders, &message).await.ok();
        let result = choice.deliver(&senders, &message).await;
        (started.lock().clone(), result)
    }

    #[tokio::test(start_paused = true)]
    async fn a_working_sender_causes_no_duplicate() {
        assert_eq!(send_twice(&["good", "spare"]).await.0, ["good", "good"]);
    }

    #[tokio::test(start_paused = true)]
    async fn broken_senders_delay_only_the_first_message() {
        let (started, result) = send_twice(&["silent", "down", "rejected", "good", "spare"]).await;
        assert_eq!(
            (started, result.is_ok()),
            (vec!["silent", "down", "rejected", "good", "good"], true)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_receiver_gets_only_one_message_twice() {
        assert_eq!(
            send_twice(&["slow", "silent"]).await.0,
            ["slow", "silent", "slow"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejection_is_final_only_from_every_sender() {
        assert!(
            send_twice(&["rejected", "down", "rejected"])
                .await
                .1
                .unwrap_err()
                .retryable()
        );
        assert!(
            !send_twice(&["rejected", "rejected"])
                .await
                .1
                .unwrap_err()
                .retryable()
        );
    }
}
