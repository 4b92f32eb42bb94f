//! Broadcast with which a guardian reports that tokens ended together with its node's process.

use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::time::Duration;
use twinsite_controller::Release;
use twinsite_model::NodeId;

/// Timeout for sending a release to one node.
const SEND_TIMEOUT: Duration = Duration::from_millis(500);
/// Initial and maximum delay before a release is sent again.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Sends releases to every node repeatedly, until one node knows a later token for each. Only the
/// leader acts on them, and the leader may be changing. The guardian's own node is included,
/// because it may have restarted. It may then be the leader, or forward the release to a leader
/// that the guardian does not know yet.
///
/// Nodes are contacted concurrently. An unresponsive one, such as a leader that died with the
/// owner, does not delay the others.
pub async fn broadcast_releases<M: NodeRuntime, P: PeerRpc>(peers: P, releases: Vec<Release>) {
    let nodes = peers.all_nodes().into_iter();
    let mut senders: FuturesUnordered<_> = nodes
        .map(|node| send_until_superseded::<M, P>(&peers, node, releases.clone()))
        .collect();
    senders.next().await;
}

async fn send_until_superseded<M: NodeRuntime, P: PeerRpc>(
    peers: &P,
    node: NodeId,
    mut releases: Vec<Release>,
) {
    let mut pause = RETRY_DELAY_MIN;
    loop {
        let mut noted = peers
            .release_all(node, &releases, SEND_TIMEOUT)
            .await
            .into_iter()
            .flatten();
        releases.retain(|release| {
            noted
                .next()
                .is_none_or(|noted| noted.current <= Some(release.token))
        });
        if releases.is_empty() {
            return;
        }

        M::sleep(pause).await;
        // The delay is about an eighth of the elapsed time, which bounds how late a new leader
        // receives the release.
        pause = (pause * 9 / 8).min(RETRY_DELAY_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::peers::{ReleaseAck, ReportAck};
    use crate::single_node::{NoPeersError, TIMEOUT};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use twinsite_consensus::{LogIndex, TokioRuntime};
    use twinsite_controller::{NodeReport, ReleaseSource, Renewal, RenewalAnswer};
    use twinsite_model::{FloatingIpName, Incarnation, Token};

    const SILENT: NodeId = NodeId(1);
    const REFUSING: NodeId = NodeId(2);
    const NEXT_LEADER: NodeId = NodeId(3);

    /// Three peers: one hangs, one is unreachable, and one becomes leader after a few attempts.
    #[derive(Clone, Default)]
    struct FailoverPeers {
        next_leader_attempts: Arc<AtomicU32>,
    }

    impl PeerRpc for FailoverPeers {
        type Error = NoPeersError;

        fn others(&self) -> Vec<NodeId> {
            self.all_nodes()
        }

        fn all_nodes(&self) -> Vec<NodeId> {
            vec![SILENT, REFUSING, NEXT_LEADER]
        }

        async fn report(
            &self,
            _: NodeId,
            _: NodeReport,
            _: Duration,
        ) -> Result<ReportAck, NoPeersError> {
            Err(NoPeersError)
        }

        async fn ping(&self, _: NodeId, _: Duration) -> Result<(), NoPeersError> {
            Err(NoPeersError)
        }

        async fn renew(
            &self,
            _: NodeId,
            _: Renewal,
            _: Duration,
        ) -> Result<RenewalAnswer, NoPeersError> {
            Err(NoPeersError)
        }

        async fn read_index(&self, _: NodeId, _: Duration) -> Result<LogIndex, NoPeersError> {
            Err(NoPeersError)
        }

        async fn release(
            &self,
            to: NodeId,
            release: &Release,
            _: Duration,
        ) -> Result<ReleaseAck, NoPeersError> {
            match to {
                SILENT => std::future::pending().await,
                REFUSING => Err(NoPeersError),
                _ => {
                    let attempt = self.next_leader_attempts.fetch_add(1, Ordering::Relaxed);
                    // It is the leader from the third attempt, and has acted on the release by the
                    // fifth.
                    let current = if attempt < 4 {
                        release.token
                    } else {
                        Token::new(1, 2)
                    };
                    Ok(ReleaseAck {
                        leads: attempt >= 2,
                        current: Some(current),
                    })
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_does_not_block_the_others() {
        let peers = FailoverPeers::default();
        let release = Release {
            ip: FloatingIpName::new("public").unwrap(),
            node: SILENT,
            incarnation: Incarnation(1),
            token: Token::new(1, 1),
            by: ReleaseSource::Guardian,
        };
        let broadcast = broadcast_releases::<TokioRuntime, _>(peers.clone(), vec![release]);
        tokio::time::timeout(TIMEOUT, broadcast).await.unwrap();
        assert_eq!(
            peers.next_leader_attempts.load(Ordering::Relaxed),
            5,
            "until it knows a later token"
        );
    }
}
