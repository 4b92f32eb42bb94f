//! Starts elections at the times of the schedule.

mod nomination;
pub(crate) mod quiet_periods;
pub(crate) mod schedule;

use crate::consensus::Consensus;
use openraft::async_runtime::Select2;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, Instant as _, ServerState};
use twinsite_model::NodeId;

impl<RT: AsyncRuntime> Consensus<RT> {
    /// Sets the order in which nodes stand for election. It is only a preference; any node may
    /// still become leader.
    pub fn set_election_order(&self, order: &[NodeId]) {
        self.shared.turns.0.send_if_modified(|turn| {
            let is_other = *turn.order != *order;
            if is_other {
                turn.order = order.into();
            }
            is_other
        });
    }

    /// Starts an election at the scheduled time, and retries while there is no leader.
    pub(crate) async fn run_election_timer(self) {
        let mut changes = self.shared.turns.0.subscribe();
        let mut stood = None;
        let mut was_fallback_held = false;
        while self.shared.published.stopped().is_none() {
            let turn = changes.borrow_and_update().clone();
            let timing = self.timing();
            let is_ahead = |time: &RT::Instant| RT::Instant::now() < *time;

            // openraft's own timer must wait too.
            let held_until = turn.holds_off_until(&timing).filter(is_ahead);
            let fallback_at = turn.fallback_begins_at(&timing).filter(is_ahead);
            let waits_until = held_until.max(fallback_at);
            if waits_until.is_some() || was_fallback_held {
                self.raft().runtime_config().elect(waits_until.is_none());
            }
            was_fallback_held = waits_until.is_some();

            let silence = async {
                match waits_until.or_else(|| turn.next_election_at(&timing, stood)) {
                    Some(at) => RT::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };

            match RT::select2(changes.changed(), silence).await {
                Select2::First(Ok(())) => {}
                Select2::Second(()) if was_fallback_held => {}
                Select2::First(Err(_)) => return,
                Select2::Second(()) => {
                    if self.may_stand() {
                        tracing::debug!(place = turn.position(), "starting a scheduled election");
                        // It fails if the node stops, or while its instance is replaced.
                        drop(self.raft().trigger().elect(true).await);
                    }
                    stood = Some(RT::Instant::now());
                }
            }
        }
    }

    /// Whether this node may start an election. A leader needs none. A candidate has won its
    /// pre-vote and its votes are being written to disk, so another round would discard that
    /// progress.
    fn may_stand(&self) -> bool {
        let state = self.raft().server_metrics().borrow_watched().state;
        !matches!(state, ServerState::Leader | ServerState::Candidate)
    }
}
