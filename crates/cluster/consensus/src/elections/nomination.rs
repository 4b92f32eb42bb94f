//! Lets a leader without a quorum ask the next voter to stand for election at once.
//!
//! A leader whose links turn slow, or carry only one direction, is still heard. Its voters would
//! begin to wait only after its last message, and the owner's lease does not cover both waits.
//!
//! The leader itself stays in office until the election deposes it. If the request is lost, it may
//! be the only voter whose log can win.

use crate::consensus::Consensus;
use crate::network::Network;
use crate::transport::{RaftTrafficClass, Transport};
use futures_util::future::join;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use openraft::{AsyncRuntime, ServerState};
use std::time::Duration;

impl<RT: AsyncRuntime> Consensus<RT> {
    /// Nominates a successor whenever this node leads and has just lost its quorum. Returns when the
    /// node stops.
    pub(crate) async fn nominate_successors<T: Transport>(self, network: Network<RT, T>) {
        let mut status = self.status();
        loop {
            let next = status.wait_for(|status| status.is_leader || status.stopped.is_some());
            let term = match next.await {
                Ok(status) if status.stopped.is_none() => status.term,
                _ => return,
            };

            let (age, lost_heartbeat) = {
                let rules = self.shared.sending_rules.lock();
                let age = rules.quiet_periods.confirmation_age(term);
                (age.unwrap_or_default(), rules.lost_heartbeat())
            };

            // A distant leader's newest confirmation is up to two round trips old, and a lost
            // heartbeat doubles that.
            let timing = self.timing();
            let begins = timing.election_max.max(2 * lost_heartbeat);
            // Later, the voters have begun an election by themselves.
            let ends = begins + 2 * timing.election_max;

            if age < begins {
                RT::sleep(begins.saturating_sub(age)).await;
            } else if age < ends {
                // Each attempt may take another connection, and some of them may not be open yet.
                let interval = timing.heartbeat / 2;
                join(self.nominate(&network, interval), RT::sleep(interval)).await;
            } else {
                RT::sleep(timing.heartbeat).await;
            }
        }
    }

    /// Sends the request to the first other voter of the election order.
    async fn nominate<T: Transport>(&self, network: &Network<RT, T>, timeout: Duration) {
        let metrics = self.raft().metrics().borrow_watched().clone();
        // The status may be older than the metrics, and a follower must not speak for its leader.
        if metrics.state != ServerState::Leader {
            return;
        }

        let membership = metrics.membership_config.membership();
        let order = self.shared.turns.0.borrow().order.clone();
        let mut others = order.iter().filter(|node| **node != self.node());
        let successor = others.find(|node| membership.voter_ids().any(|voter| voter == node.0));
        let Some(successor) = successor.map(|node| node.0) else {
            return;
        };
        let Some(address) = membership.get_node(&successor) else {
            return;
        };

        // A successor without the whole log could lose the election, so it declines.
        let last = metrics.replication.as_ref();
        let last = last.and_then(|matched| matched.get(&self.node().0).copied().flatten());
        let request = TransferLeaderRequest::new(metrics.vote, successor, last);

        // After a retransmission timeout, TCP holds new data back until an acknowledgement arrives.
        // That blocks the heartbeats' connections, while the one for entries is usually idle.
        let peer = network.peer(successor, address, RaftTrafficClass::Urgent);
        let send = |lane| peer.request_election(lane, request.clone(), timeout);

        // Usually no response arrives, because that is why the quorum is missing.
        drop(
            join(
                send(RaftTrafficClass::Urgent),
                send(RaftTrafficClass::Append),
            )
            .await,
        );
    }
}
