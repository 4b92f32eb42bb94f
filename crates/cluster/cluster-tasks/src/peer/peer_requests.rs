//! Handles requests from authenticated peers.

use super::margins::Margins;
use super::peers::{PeerRpc, ReleaseAck, ReportAck};
use super::quorum::{QuorumWatch, confirmed_ago};
use crate::address::long_lease;
use crate::leader::controller_task::{ControllerBusy, ControllerHandle};
use crate::redis::{self, PermitGrant};
use crate::runtime::NodeRuntime;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_consensus::Consensus;
use twinsite_controller::{
    NodeReport, ProviderDigest, Release, ReleaseSource, Renewal, RenewalAnswer, RenewalRefusal,
};
use twinsite_model::{Incarnation, Revision};
use twinsite_model::{NodeId, Profile, Timing};

/// Timeout for forwarding a release to the leader. The guardian retries it.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(500);

/// The server side of [`PeerRpc`].
pub struct PeerRequestHandler<M: NodeRuntime, P: PeerRpc> {
    pub me: NodeId,
    pub incarnation: Incarnation,
    /// Client for the other nodes.
    pub peers: P,
    pub controller_task: ControllerHandle,
    pub raft: Consensus<M>,
    pub quorum: QuorumWatch,
    pub margins: Margins,
}

impl<M: NodeRuntime, P: PeerRpc> Clone for PeerRequestHandler<M, P> {
    fn clone(&self) -> Self {
        Self {
            me: self.me,
            incarnation: self.incarnation,
            peers: self.peers.clone(),
            controller_task: self.controller_task.clone(),
            raft: self.raft.clone(),
            quorum: self.quorum.clone(),
            margins: self.margins.clone(),
        }
    }
}

impl<M: NodeRuntime, P: PeerRpc> PeerRequestHandler<M, P> {
    /// Whether this node has just known of a quorum. The caller asks after half the long delay
    /// without one. So a node that lost the quorum together with the caller says no.
    pub fn knows_quorum(&self) -> bool {
        let age_max = self.timing().detection_time() / 4;
        self.quorum.age::<M>().is_some_and(|age| age < age_max)
    }

    /// Returns the long leases that this node confirms as a keeper.
    pub fn long_leases(&self) -> BTreeSet<Revision> {
        long_lease::confirmed_by(&self.raft.state(), (self.me, self.incarnation))
    }

    pub async fn report(&self, report: NodeReport) -> Result<ReportAck, ControllerBusy> {
        self.controller_task.report(report)?;
        let leads = self.leads();
        let age_max = 2 * self.timing().lease;
        let quorum_age = confirmed_ago(&self.raft).filter(|age| leads && *age < age_max);
        let providers = if leads {
            self.controller_task
                .provider_digest::<M>(&self.raft)
                .await?
        } else {
            ProviderDigest::default()
        };

        Ok(ReportAck {
            health: self.controller_task.health_digest(),
            leads,
            quorum_age,
            providers,
        })
    }

    /// Handles an owner's lease renewal.
    pub async fn renew(&self, renewal: Renewal) -> RenewalAnswer {
        let busy = RenewalAnswer::Refused {
            seq: renewal.seq,
            why: RenewalRefusal::Busy,
        };
        self.controller_task.renew(renewal).await.unwrap_or(busy)
    }

    /// Grants the Redis endpoint on a node's host a permit, if a quorum or a long lease confirms a
    /// primary.
    pub async fn redis_permit(&self, node: NodeId) -> Option<PermitGrant> {
        let long_leases = &self.quorum.long_leases;
        redis::grant(&self.raft, &self.peers, long_leases, self.me, node).await
    }

    /// Handles the release of a token.
    pub async fn release(&self, release: Release) -> Result<ReleaseAck, ControllerBusy> {
        self.forward_to_leader(release.clone());
        let current = self
            .raft
            .state()
            .owner(&release.ip)
            .map(|owner| owner.token);
        self.controller_task.released(release).await?;
        Ok(ReleaseAck {
            leads: self.leads(),
            current,
        })
    }

    /// Forwards a release from this node's guardian to the leader. The guardian knows only the
    /// nodes in its file, but its restarted node knows the leader.
    fn forward_to_leader(&self, release: Release) {
        let leader = self
            .raft
            .status()
            .borrow()
            .leader
            .filter(|leader| *leader != self.me);
        if let Some(leader) = leader
            && release.by == ReleaseSource::Guardian
            && release.node == self.me
        {
            let peers = self.peers.clone();
            drop(M::spawn(async move {
                drop(peers.release(leader, &release, FORWARD_TIMEOUT).await);
            }));
        }
    }

    fn leads(&self) -> bool {
        self.raft.status().borrow().is_leader
    }

    fn timing(&self) -> Timing {
        let state = self.raft.state();
        state
            .spec
            .as_ref()
            .map_or_else(|| Timing::of(Profile::default()), |spec| spec.timing())
    }
}
