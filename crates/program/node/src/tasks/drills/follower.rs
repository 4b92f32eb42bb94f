//! Streams a drill to a caller that did not start it. The progress comes from the drill's runner,
//! and the end from the state.

use super::runner::DrillRunner;
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use twinsite_api::convert::drill_with_report_to_pb;
use twinsite_api::v1::{self, follow_drill_response::Message};
use twinsite_api::{ApiError, Client, DrillUpdates, ErrorReason};
use twinsite_cluster_tasks::timing;
use twinsite_consensus::TokioRuntime;
use twinsite_model::DrillId;

/// Capacity of the queue to the caller. Only the newest progress matters.
const QUEUE_CAPACITY: usize = 4;
/// Pause before the runner is called again, and between checks of the quorum.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

type Sender = mpsc::Sender<Result<v1::FollowDrillResponse, ApiError>>;

/// Streams the progress of a drill that this node's state contains, and then its end.
pub(crate) fn follow(drills: Arc<DrillRunner>, drill: DrillId) -> DrillUpdates {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let stream = async move {
        let end = tokio::select! {
            biased;
            () = sender.closed() => return,
            end = wait_for_end(&drills, drill) => end,
            () = send_progress(&drills, drill, &sender) => return,
        };
        let finished = |drill| Message::Finished(v1::DrillFinished { drill: Some(drill) });
        drop(
            sender
                .send(end.map(|drill| v1::FollowDrillResponse {
                    message: Some(finished(drill)),
                }))
                .await,
        );
    };
    tokio::spawn(stream.boxed());
    receiver
}

/// Returns the drill's record, with its report, once the drill has ended.
///
/// Fails if the drill is neither running nor among the recent ones. Also fails without a quorum,
/// because the end would never arrive.
async fn wait_for_end(drills: &DrillRunner, drill: DrillId) -> Result<v1::Drill, ApiError> {
    let shared = &drills.shared;
    loop {
        let (state, mut changes) = shared.node.raft.subscribe();
        if let Some(record) = state.drills.iter().find(|record| record.id == drill) {
            return Ok(drill_with_report_to_pb(&state, record));
        }
        if state
            .drill
            .as_ref()
            .is_none_or(|running| running.id != drill)
        {
            return Err(ApiError::new(
                ErrorReason::UnknownDrill,
                format!("drill {drill} is not remembered"),
            ));
        }

        if !shared
            .node
            .quorum
            .is_known::<TokioRuntime>(&timing(&shared.node.raft))
        {
            return Err(ApiError::new(
                ErrorReason::NoQuorum,
                "this node lost the quorum: follow at another node",
            ));
        }

        // A lost quorum changes no state, so the wait for a change has a timeout. A closed
        // subscription fails at once, so the sleep prevents a busy loop.
        if let Ok(Err(_)) = tokio::time::timeout(RETRY_INTERVAL, changes.next()).await {
            tokio::time::sleep(RETRY_INTERVAL).await; // the node is stopping
        }
    }
}

/// Sends the drill's progress to the caller, and reconnects to the runner after any failure. It
/// never returns: [`follow`] drops it when the drill ends.
async fn send_progress(drills: &DrillRunner, drill: DrillId, sender: &Sender) {
    // A send fails only if the caller has gone, which `follow` notices itself.
    let send = async |progress| {
        drop(
            sender
                .send(Ok(v1::FollowDrillResponse {
                    message: Some(Message::Progress(progress)),
                }))
                .await,
        );
    };

    loop {
        let state = drills.shared.node.raft.state();
        let node = state
            .drill
            .as_ref()
            .and_then(|running| state.spec.as_ref()?.node(running.runner));

        // Only the node that runs the drill has its progress, so any other relays from there.
        if node.is_some_and(|node| node.id == drills.shared.node.me) {
            // The caller gets the present progress at once, unless that is of an earlier drill.
            let mut newest = drills.progress.subscribe();
            newest.mark_changed();
            while newest.changed().await.is_ok() {
                let progress = newest.borrow_and_update().clone();
                if let Some((id, progress)) = progress
                    && id == drill
                {
                    send(progress).await;
                }
            }
        } else if let Some(client) =
            node.and_then(|node| Client::new(drills.access.options(vec![node.api])).ok())
            && let Ok(mut relayed) = client.follow_drill(drill).await
        {
            // The runner's final message is not passed on, because `wait_for_end` supplies the end.
            while let Ok(Some(v1::FollowDrillResponse {
                message: Some(Message::Progress(progress)),
            })) = relayed.message().await
            {
                send(progress).await;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
