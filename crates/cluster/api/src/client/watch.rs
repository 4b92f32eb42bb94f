//! A watch that survives the loss of nodes. It resumes at another node after the last revision
//! received, without gaps or duplicates.

use super::{Client, MESSAGE_BYTES_MAX, Node, ROUND_PAUSE, service};
use crate::convert;
use crate::error::{ApiError, ErrorReason};
use crate::v1::{self, cluster_service_client::ClusterServiceClient, watch_response::Message};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::Streaming;
use twinsite_model::{Event, Revision, WallTime};

/// Idle timeout of a watch. A healthy watch sends a bookmark every second.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// Capacity of the reader's message queue.
const QUEUE: usize = 256;

#[derive(Debug, Clone, PartialEq)]
pub enum WatchMessage {
    /// The full state. Sent at the start, and when the missed changes are no longer available.
    Snapshot(Box<v1::State>),
    /// One revision.
    Change {
        revision: Revision,
        /// The leader's wall clock.
        at: WallTime,
        /// The events of this revision.
        events: Vec<Event>,
    },
    /// No further changes occurred up to this revision.
    Bookmark(Revision),
    /// The node has no quorum, so changes may be missing for now. The watch continues at the next
    /// node.
    NoQuorum,
}

/// The position of a watch in the cluster's history. The default is the current state.
#[derive(Debug, Clone, Copy, Default)]
struct Position {
    revision: u64,
    /// The revision's generation; 0 if it is unknown.
    generation: u64,
}

impl Client {
    /// Watches from the current state, or from the first change after a revision. Waits for a
    /// responding node until the call timeout. The stream then survives the loss of any node, until
    /// the reader drops it.
    pub async fn watch(
        &self,
        from: Option<Revision>,
    ) -> Result<mpsc::Receiver<WatchMessage>, ApiError> {
        let from = Position {
            revision: from.map_or(0, |revision| revision.0),
            generation: 0,
        };
        let first = self.begin(from).await?;
        let (sender, receiver) = mpsc::channel(QUEUE);
        tokio::spawn(follow(self.clone(), first, from, sender));
        Ok(receiver)
    }

    async fn begin(&self, from: Position) -> Result<Streaming<v1::WatchResponse>, ApiError> {
        self.call_with_retries(|channel| async move {
            let request = v1::WatchRequest {
                from_revision: from.revision,
                generation: from.generation,
                // A watch must also start while there is no quorum.
                consistency: v1::Consistency::Local.into(),
                ..v1::WatchRequest::default()
            };
            let watch = service!(ClusterServiceClient, channel).watch(request).await;
            watch.map(tonic::Response::into_inner)
        })
        .await
    }

    /// Prefers the next node over the one that stopped responding.
    fn avoid_best(&self) {
        let order: Vec<Node> = self.in_order();
        self.set_best(order.get(1).map(|node| node.address));
    }
}

async fn follow(
    client: Client,
    mut stream: Streaming<v1::WatchResponse>,
    mut after: Position,
    sender: mpsc::Sender<WatchMessage>,
) {
    loop {
        let ended = read(&mut stream, &mut after, &sender).await;
        match ended {
            WatchEnd::ReaderGone => return,
            WatchEnd::Compacted => after = Position::default(),
            WatchEnd::Lost => client.avoid_best(),
        }

        stream = loop {
            let begun = tokio::select! {
                () = sender.closed() => return,
                begun = client.begin(after) => begun,
            };

            match begun {
                Ok(stream) => break stream,
                Err(error) if error.reason == ErrorReason::RevisionCompacted => {
                    // Another node may still have the revision. Otherwise the watch restarts from a
                    // snapshot.
                    client.avoid_best();
                    match client.begin(after).await {
                        Ok(stream) => break stream,
                        Err(_) => after = Position::default(),
                    }
                }
                Err(error) if error.reason == ErrorReason::UnknownRevision => {
                    after = Position::default();
                }
                Err(error) if error.reason == ErrorReason::PermissionDenied => return,
                Err(_) => sleep(ROUND_PAUSE).await,
            }
        };
    }
}

enum WatchEnd {
    ReaderGone,
    Compacted,
    Lost,
}

async fn read(
    stream: &mut Streaming<v1::WatchResponse>,
    after: &mut Position,
    sender: &mpsc::Sender<WatchMessage>,
) -> WatchEnd {
    loop {
        let next = tokio::select! {
            () = sender.closed() => return WatchEnd::ReaderGone,
            next = timeout(SILENT_AFTER, stream.message()) => next,
        };
        let message = match next {
            Ok(Ok(Some(v1::WatchResponse {
                message: Some(message),
            }))) => message,
            Ok(Ok(Some(_))) => continue, // a message type newer than this program
            Ok(Err(status))
                if ApiError::from(status.clone()).reason == ErrorReason::RevisionCompacted =>
            {
                return WatchEnd::Compacted;
            }
            Ok(Ok(None) | Err(_)) | Err(_) => return WatchEnd::Lost,
        };

        let update = match message {
            Message::Snapshot(state) => {
                *after = Position {
                    revision: state.revision,
                    generation: state.generation,
                };
                WatchMessage::Snapshot(Box::new(state))
            }
            Message::Change(change) if change.revision <= after.revision => continue,
            Message::Change(change) => {
                *after = Position {
                    revision: change.revision,
                    generation: change.generation,
                };
                WatchMessage::Change {
                    revision: Revision(change.revision),
                    at: WallTime(change.at_ms),
                    // Skips events of a newer cluster that this program does not know.
                    events: change
                        .events
                        .into_iter()
                        .filter_map(|event| convert::event(event).ok())
                        .collect(),
                }
            }
            Message::Bookmark(bookmark) if bookmark.has_quorum == Some(false) => {
                let sent = sender.send(WatchMessage::NoQuorum).await;
                return if sent.is_ok() {
                    WatchEnd::Lost
                } else {
                    WatchEnd::ReaderGone
                };
            }
            // A lagging node may bookmark a revision older than the last one received.
            Message::Bookmark(bookmark) => WatchMessage::Bookmark(Revision(bookmark.revision)),
        };

        if sender.send(update).await.is_err() {
            return WatchEnd::ReaderGone;
        }
    }
}
