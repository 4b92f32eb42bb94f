//! Sends the renewals of many floating IPs to the leader in one call.
//!
//! A call costs both nodes far more processor time than a renewal. The lease clients of many
//! addresses renew at the same times, so a very short wait collects them all.

use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use twinsite_controller::{Renewal, RenewalAnswer};
use twinsite_model::NodeId;

/// Time for which the first renewal of a batch waits for others. A lease counts from before this
/// wait.
const COLLECTION_TIME: Duration = Duration::from_millis(1);

/// A renewal, and the channel for its answer.
type Request = (Renewal, oneshot::Sender<RenewalAnswer>);

/// The renewals of one incarnation that are not sent yet, by their receiver. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RenewalBatch(Arc<Mutex<BTreeMap<NodeId, Vec<Request>>>>);

impl RenewalBatch {
    /// Sends a renewal with the next batch. Returns `None` if the leader has not responded.
    pub(super) async fn renew<M: NodeRuntime>(
        &self,
        peers: &impl PeerRpc,
        leader: NodeId,
        renewal: Renewal,
        timeout: Duration,
    ) -> Option<RenewalAnswer> {
        let (reply, answer) = oneshot::channel();
        let is_first = self.add(leader, (renewal, reply));
        if is_first {
            let batch = self.clone();
            let peers = peers.clone();
            drop(M::spawn(async move {
                M::sleep(COLLECTION_TIME).await;
                let requests = batch.0.lock().remove(&leader).unwrap_or_default();
                send(&peers, leader, requests, timeout).await;
            }));
        }

        answer.await.ok()
    }

    /// Returns whether the request begins a batch.
    fn add(&self, leader: NodeId, request: Request) -> bool {
        let mut batches = self.0.lock();
        let requests = batches.entry(leader).or_default();
        requests.push(request);
        requests.len() == 1
    }
}

/// Makes the call, and passes its answers on. A failure drops the channels.
async fn send(peers: &impl PeerRpc, leader: NodeId, requests: Vec<Request>, timeout: Duration) {
    let renewals: Vec<_> = requests.iter().map(|(it, _)| it.clone()).collect();
    let answers = match peers.renew_all(leader, &renewals, timeout).await {
        Ok(answers) => answers,
        Err(error) => return tracing::debug!(%error, "lease renewals failed"),
    };

    for (answer, (_, reply)) in answers.into_iter().zip(requests) {
        let _gone = reply.send(answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::peers::{ReleaseAck, ReportAck};
    use crate::single_node::NoPeersError;
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};
    use twinsite_consensus::{LogIndex, TokioRuntime};
    use twinsite_controller::{NodeReport, Release};
    use twinsite_model::{FloatingIpName, Incarnation, Token};

    const CURRENT: NodeId = NodeId(1);
    const SILENT: NodeId = NodeId(3);
    const ROUND_TRIP: Duration = Duration::from_millis(300);
    const LEASE: Duration = Duration::from_secs(3);

    /// Leaders that grant every renewal that they read. Records the size of each call.
    #[derive(Clone, Default)]
    struct Leaders(Arc<Mutex<Vec<usize>>>);

    impl PeerRpc for Leaders {
        type Error = NoPeersError;

        fn others(&self) -> Vec<NodeId> {
            vec![CURRENT, SILENT]
        }

        fn all_nodes(&self) -> Vec<NodeId> {
            self.others()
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
            to: NodeId,
            renewal: Renewal,
            timeout: Duration,
        ) -> Result<RenewalAnswer, NoPeersError> {
            Ok(self.renew_all(to, &[renewal], timeout).await?.remove(0))
        }

        async fn renew_all(
            &self,
            to: NodeId,
            renewals: &[Renewal],
            timeout: Duration,
        ) -> Result<Vec<RenewalAnswer>, NoPeersError> {
            self.0.lock().push(renewals.len());
            if to == SILENT {
                sleep(timeout).await;
                return Err(NoPeersError);
            }

            sleep(ROUND_TRIP).await;
            Ok(renewals
                .iter()
                .map(|renewal| granted(renewal.seq))
                .collect())
        }

        async fn read_index(&self, _: NodeId, _: Duration) -> Result<LogIndex, NoPeersError> {
            Err(NoPeersError)
        }

        async fn release(
            &self,
            _: NodeId,
            _: &Release,
            _: Duration,
        ) -> Result<ReleaseAck, NoPeersError> {
            Err(NoPeersError)
        }
    }

    const fn granted(seq: u64) -> RenewalAnswer {
        RenewalAnswer::Granted { seq, lease: LEASE }
    }

    /// Sends one renewal to each of these leaders concurrently. Checks that each answer belongs to
    /// its renewal, and returns the number of round trips until it came.
    async fn round_trips(peers: &Leaders, leaders: &[NodeId]) -> Vec<Option<u128>> {
        let batch = RenewalBatch::default();
        let began = Instant::now();
        let renew = async |(seq, leader): (u64, &NodeId)| {
            let renewal = Renewal {
                ip: FloatingIpName::new(format!("ip-{seq}")).unwrap(),
                node: NodeId(9),
                incarnation: Incarnation(1),
                token: Token::new(1, 1),
                seq,
                holding: true,
            };
            let answer = batch.renew::<TokioRuntime>(peers, *leader, renewal, LEASE);
            assert_eq!(answer.await?, granted(seq));
            Some(began.elapsed().as_millis() / ROUND_TRIP.as_millis())
        };
        join_all((0..).zip(leaders).map(renew)).await
    }

    #[tokio::test(start_paused = true)]
    async fn simultaneous_renewals_share_one_call() {
        let peers = Leaders::default();
        assert_eq!(round_trips(&peers, &[CURRENT; 100]).await, [Some(1); 100]);
        assert_eq!(*peers.0.lock(), [100]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_former_leader_does_not_delay_the_renewals_at_its_successor() {
        let waited = round_trips(&Leaders::default(), &[SILENT, CURRENT, SILENT]).await;
        assert_eq!(waited, [None, Some(1), None]);
    }
}
