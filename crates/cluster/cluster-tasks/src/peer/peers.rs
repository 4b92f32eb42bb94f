//! Client interface to the other nodes.

use futures_util::future::try_join_all;
use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;
use twinsite_consensus::LogIndex;
use twinsite_controller::{
    HealthDigest, NodeReport, ProviderDigest, Release, Renewal, RenewalAnswer,
};
use twinsite_model::Revision;
use twinsite_model::{NodeId, Token};

/// A node's response to a report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportAck {
    /// The leader's alarms, and the addresses to announce again.
    pub health: HealthDigest,
    /// Whether the node is the leader.
    pub leads: bool,
    /// Time since a quorum confirmed the node as leader; `None` unless that was recent.
    pub quorum_age: Option<Duration>,
    /// The summary of all reports about providers. Filled only by the leader.
    pub providers: ProviderDigest,
}

/// A node's response to a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleaseAck {
    /// Whether the node is the leader and therefore acts on the release.
    pub leads: bool,
    /// The newest token of the address that the node knows.
    pub current: Option<Token>,
}

/// Client for the other nodes. Every call ends within its timeout; a response may be lost.
pub trait PeerRpc: Clone + Send + Sync + 'static {
    /// Error of a failed call.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Returns all other nodes.
    fn others(&self) -> Vec<NodeId>;

    /// Returns all nodes, including this one.
    fn all_nodes(&self) -> Vec<NodeId>;

    /// Sends this node's report to a node.
    fn report(
        &self,
        to: NodeId,
        report: NodeReport,
        timeout: Duration,
    ) -> impl Future<Output = Result<ReportAck, Self::Error>> + Send;

    /// Checks whether a node responds.
    fn ping(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Checks whether a message of several packets passes in both directions. The default suits a
    /// network without packets.
    fn ping_large(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send {
        self.ping(to, timeout)
    }

    /// Whether a node responds that it knows of a quorum. The default suits a node without peers.
    fn knows_quorum(&self, _to: NodeId, _timeout: Duration) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Returns the long leases that a keeper confirms; none if the call fails. The default suits a
    /// node without peers.
    fn long_leases(
        &self,
        _to: NodeId,
        _timeout: Duration,
    ) -> impl Future<Output = BTreeSet<Revision>> + Send {
        std::future::ready(BTreeSet::new())
    }

    /// Sends a lease renewal to a node.
    fn renew(
        &self,
        to: NodeId,
        renewal: Renewal,
        timeout: Duration,
    ) -> impl Future<Output = Result<RenewalAnswer, Self::Error>> + Send;

    /// Sends several renewals of one incarnation to a node, and returns the answers in order.
    fn renew_all(
        &self,
        to: NodeId,
        renewals: &[Renewal],
        timeout: Duration,
    ) -> impl Future<Output = Result<Vec<RenewalAnswer>, Self::Error>> + Send {
        let renew = move |renewal: &Renewal| self.renew(to, renewal.clone(), timeout);
        try_join_all(renewals.iter().map(renew))
    }

    /// Requests a quorum-confirmed read index from the leader. A node that has applied the log up
    /// to it sees every write acknowledged before the request.
    fn read_index(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> impl Future<Output = Result<LogIndex, Self::Error>> + Send;

    /// Notifies a node that a token was released.
    fn release(
        &self,
        to: NodeId,
        release: &Release,
        timeout: Duration,
    ) -> impl Future<Output = Result<ReleaseAck, Self::Error>> + Send;

    /// Notifies a node that several tokens were released, and returns a response for each.
    fn release_all(
        &self,
        to: NodeId,
        releases: &[Release],
        timeout: Duration,
    ) -> impl Future<Output = Result<Vec<ReleaseAck>, Self::Error>> + Send {
        try_join_all(
            releases
                .iter()
                .map(move |release| self.release(to, release, timeout)),
        )
    }
}
