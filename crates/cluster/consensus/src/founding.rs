//! Founds a cluster without beginning a second history, and leaves one that the voters do not
//! share.

use crate::consensus::Consensus;
use crate::error::{MembershipError, RaftStopReason};
use crate::history::LogHistory;
use crate::identity::PeerConflict;
use crate::network::{FoundingAnswer, Peer};
use crate::options::FoundingPlan;
use crate::transport::Transport;
use futures_util::future::join_all;
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;
use std::collections::BTreeMap;
use twinsite_model::{DisabledRule, NodeId};

impl<RT: AsyncRuntime> Consensus<RT> {
    /// Returns the founding from which this node's log descends.
    pub fn history(&self) -> LogHistory {
        self.shared.local.history()
    }

    /// Returns the peers whose messages this node rejects, because they have another history or
    /// disk.
    pub fn peer_conflicts(&self) -> BTreeMap<NodeId, PeerConflict> {
        self.shared.local.conflicts().clone()
    }

    /// Founds the cluster, unless this node or a peer has a history.
    pub(crate) async fn found<T: Transport>(&self, plan: &FoundingPlan, peers: &[Peer<RT, T>]) {
        let must_ask_peers = self.history() == LogHistory::Empty;
        let must_ask_peers = DisabledRule::FoundsWithoutAsking.hook(must_ask_peers, false);
        if must_ask_peers && !self.wait_for_empty_majority(plan, peers).await {
            tracing::info!("bootstrap skipped: a peer has a history");
            return;
        }

        // This also completes a founding that a crash interrupted.
        match self.initialize(&plan.voters).await {
            Ok(()) => tracing::info!(voters = plan.voters.len(), "new cluster bootstrapped"),
            // After a timeout the entry still reaches the disk, or the node stops.
            Err(
                MembershipError::AlreadyInitialised
                | MembershipError::OutcomeUnknown
                | MembershipError::Stopped(_),
            ) => {}
            Err(error) => self
                .shared
                .published
                .stop(RaftStopReason::Internal(format!("bootstrap: {error}"))),
        }
    }

    /// Asks the peers until a majority of the voters is empty. Returns `false` if any peer has a
    /// history. The wait adds no delay, because the first election needs that majority too.
    async fn wait_for_empty_majority<T: Transport>(
        &self,
        plan: &FoundingPlan,
        peers: &[Peer<RT, T>],
    ) -> bool {
        let timing = self.options().timing;
        let mut had_majority = false;

        let mut is_logged = false;
        while self.history() == LogHistory::Empty {
            let ask = async |peer: &Peer<RT, T>| {
                (peer.node(), peer.ask_history(2 * timing.election_max).await)
            };
            let mut empty = 1;
            let mut defers = false;
            for (node, answer) in join_all(peers.iter().map(ask)).await {
                match answer {
                    FoundingAnswer::HasHistory => return false,
                    FoundingAnswer::Empty { founds } => {
                        empty += usize::from(plan.voters.contains_key(&node));
                        // Of several founders, the one with the lowest id founds.
                        defers |= founds && node < self.node();
                    }
                    FoundingAnswer::Silent => {}
                }
            }

            let are_all_empty = empty == plan.voters.len();
            let must_wait = defers || (plan.needs_all_voters && !are_all_empty);
            let has_majority = !must_wait && 2 * empty > plan.voters.len();
            // A silent voter may have the history, so it is asked a second time.
            if has_majority && (had_majority || are_all_empty) {
                return self.shared.published.stopped().is_none();
            }

            if !has_majority && !std::mem::replace(&mut is_logged, true) {
                tracing::info!(
                    voters = plan.voters.len(),
                    needs_all = plan.needs_all_voters,
                    "bootstrap waits for a majority of the voters"
                );
            }
            had_majority = has_majority;
            RT::sleep(timing.election_min).await;
        }
        false
    }

    /// Stops this node once a majority of its voters has another history. Its own history then has
    /// no quorum, so no set of stray nodes can stop a cluster that works. The stop is not recorded,
    /// because an operator may choose this history.
    pub(crate) async fn stop_if_outnumbered(self) {
        let mut excluding = self.shared.local.excluding.subscribe();
        while let Select2::Second(Ok(())) = RT::select2(self.stopped(), excluding.changed()).await {
            let voters: Vec<_> = self.status().borrow().voters().collect();
            let peers: Vec<_> = excluding
                .borrow_and_update()
                .iter()
                .copied()
                .filter(|peer| voters.contains(peer))
                .collect();

            let is_outnumbered = peers.len() > voters.len() / 2;
            let is_outnumbered =
                DisabledRule::StrayNodeStopsOthers.hook(is_outnumbered, !peers.is_empty());
            let is_outnumbered = DisabledRule::MinorityHistoryContinues.hook(is_outnumbered, false);
            if is_outnumbered {
                self.shared
                    .published
                    .stop(RaftStopReason::OtherHistory { peers });
            }
        }
    }
}
