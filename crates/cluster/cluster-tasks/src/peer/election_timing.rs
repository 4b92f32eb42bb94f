//! Gives the consensus the heartbeat and the election timeouts of the agreed specification.

use super::margins::Margins;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use std::time::Duration;
use twinsite_consensus::Consensus;
use twinsite_model::Timing;

/// Pause after an attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Applies each change of the specification's election timings to the running consensus, after a
/// [`delay`]. Never returns. Shorter timings that the farthest voter cannot meet are refused, and
/// retried later.
pub(crate) async fn follow_election_timing<M: NodeRuntime>(raft: Consensus<M>, margins: Margins) {
    let mut status = raft.status();
    let mut refused = None;

    loop {
        let differs = |_: &_| wanted(&raft).is_some();
        let Ok(is_leader) = status
            .wait_for(differs)
            .await
            .map(|status| status.is_leader)
        else {
            // The consensus has stopped, so there is nothing left to follow. A return would count
            // as the failure of a vital task.
            return std::future::pending().await;
        };
        // The state changes concurrently, so the difference may be gone again.
        let Some(timing) = wanted(&raft) else {
            continue;
        };

        M::sleep(delay(&raft.timing(), &timing, is_leader)).await;

        // The specification may have changed again during the delay.
        if wanted(&raft) != Some(timing) {
            continue;
        }

        match adopt(&raft, &margins, timing) {
            Ok(()) => {
                tracing::info!(heartbeat = ?timing.heartbeat, "the election timings change");
                record_task_progress();
            }
            // A refused timing is retried, but logged only once.
            Err(_) if refused == Some(timing) => {}
            Err(why) => {
                refused = Some(timing);
                tracing::warn!(
                    %why,
                    "the former election timings stay; apply a profile with longer ones"
                );
            }
        }
        M::sleep(RETRY_PAUSE).await;
    }
}

/// Returns the timing of the specification, if the consensus runs with other elections.
fn wanted<M: NodeRuntime>(raft: &Consensus<M>) -> Option<Timing> {
    let timing = raft.state().spec.as_ref()?.timing();
    (!timing.has_elections_of(&raft.timing())).then_some(timing)
}

/// Returns the time until this node changes. All nodes learn of the specification within it, and
/// the owners hold the longer of the two leases. A follower must never expect heartbeats more often
/// than its leader sends them, so one waits for the other.
fn delay(running: &Timing, wanted: &Timing, is_leader: bool) -> Duration {
    let goes_first = is_leader == (wanted.election_max < running.election_max);
    running.election_max.max(wanted.election_max) * if goes_first { 1 } else { 2 }
}

/// Changes the timing, unless no node could lead with it. Without a leader, the specification could
/// not be corrected.
fn adopt<M: NodeRuntime>(
    raft: &Consensus<M>,
    margins: &Margins,
    timing: Timing,
) -> Result<(), String> {
    if let Some((voter, round_trip)) = margins.farthest_voter()
        && timing.round_trip_max() < raft.timing().round_trip_max()
        && round_trip >= timing.round_trip_max()
    {
        return Err(format!(
            "the round trip to node {voter} takes {round_trip:.1?}, longer than a heartbeat"
        ));
    }
    raft.set_timing(timing).map_err(|error| error.to_string())
}
