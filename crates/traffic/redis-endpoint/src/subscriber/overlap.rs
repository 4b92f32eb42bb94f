//! Moves subscriptions to the next primary without losing a message.
//!
//! Other hosts may publish there before this endpoint has subscribed. The former primary gets those
//! messages by replication. So both servers have the subscriptions for a moment, the *overlap*, in
//! which only the former server is read. The messages that both have sent are then skipped.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use twinsite_rooms::RedisStream;

/// The length of the overlap. It covers a round trip between the sites, and the replication.
const DURATION: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Overlap {
    /// The commands for the next server; `None` outside an overlap.
    outgoing: RefCell<Option<Vec<u8>>>,
    has_outgoing: Notify,
    /// The hashes of the messages that the former server has sent in the overlap, oldest first.
    relayed: RefCell<VecDeque<u64>>,
}

impl Overlap {
    /// Sends the `subscriptions` and their changes to the next server, until the overlap is over.
    pub(super) async fn run(
        &self,
        next: &mut RedisStream,
        subscriptions: Vec<u8>,
    ) -> io::Result<()> {
        let end = Instant::now() + DURATION;
        self.relayed.take();
        self.outgoing.replace(Some(subscriptions));

        loop {
            let commands = self.outgoing.replace(Some(Vec::new())).unwrap_or_default();
            let write = async {
                next.write_all(&commands).await?;
                next.flush().await
            };
            timeout_at(end + DURATION, write).await??;

            if Instant::now() >= end {
                return Ok(());
            }
            let _is_over = timeout_at(end, self.has_outgoing.notified()).await;
        }
    }

    /// Ends the overlap, because the former server is no longer read.
    pub(super) fn end(&self) {
        self.outgoing.take();
    }

    /// Passes a change of the subscriptions on to the next server.
    pub(super) fn mirror(&self, command: &[u8]) {
        if let Some(outgoing) = &mut *self.outgoing.borrow_mut() {
            outgoing.extend_from_slice(command);
            self.has_outgoing.notify_one();
        }
    }

    /// Whether the client has already got a message from the former server. `is_backlog` means that
    /// the present server may have sent the message during the overlap.
    pub(super) fn is_duplicate(&self, message: &[u8], is_backlog: bool) -> bool {
        let mut relayed = self.relayed.borrow_mut();
        if self.outgoing.borrow().is_some() {
            relayed.push_back(hash(message));
            return false;
        }
        if !is_backlog {
            relayed.clear();
            return false;
        }

        // Both servers send the messages in the same order.
        let wanted = hash(message);
        let Some(position) = relayed.iter().position(|hash| *hash == wanted) else {
            return false;
        };
        relayed.drain(..=position);
        true
    }
}

fn hash(message: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(message);
    hasher.finish()
}
