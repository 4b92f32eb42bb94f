//! Raft membership changes. Every change goes through the leader and has a timeout.

use crate::consensus::Consensus;
use crate::error::MembershipError;
use crate::raft_types::{Address, Membership, Payload, Types};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::{AsyncRuntime, ChangeMembers};
use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::NodeId;

/// Maximum lag of a learner at promotion. A voter that must still catch up reduces the cluster's
/// fault tolerance.
const BEHIND_MAX: u64 = 100;

impl<RT: AsyncRuntime> Consensus<RT> {
    /// Initialises the cluster with these voters, which must include this node. Call it once, on
    /// one of them. It asks no peer, unlike [`crate::RaftOptions::founding`].
    pub async fn initialize(
        &self,
        members: &BTreeMap<NodeId, String>,
    ) -> Result<(), MembershipError> {
        if !members.contains_key(&self.node()) {
            return Err(MembershipError::NotAmongMembers);
        }

        let founding = self.shared.local.own_founding();
        if self.shared.local.begin_history(founding) != founding {
            return Err(MembershipError::AlreadyInitialised);
        }

        let members: BTreeMap<_, _> = members
            .iter()
            .map(|(node, address)| (node.0, Address(address.clone())))
            .collect();

        let timeout = self.options().propose_timeout;
        match RT::timeout(
            timeout + self.options().start_delay,
            self.raft().initialize(members),
        )
        .await
        {
            Ok(Ok(())) => Ok(()),
            Ok(Err(RaftError::APIError(InitializeError::NotAllowed(_)))) => {
                Err(MembershipError::AlreadyInitialised)
            }
            Ok(Err(RaftError::APIError(
                InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_),
            ))) => Err(MembershipError::NotAmongMembers),
            Ok(Err(RaftError::Fatal(fatal))) => Err(self.stop_reason(&fatal).into()),
            Err(_) => Err(MembershipError::OutcomeUnknown),
        }
    }

    /// Adds a node that receives the log but does not vote. Its ID must never have been used
    /// before.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), MembershipError> {
        if self.shared.published.is_retired(node) {
            return Err(MembershipError::Retired(node));
        }
        if self.membership().get_node(&node.0).is_some() {
            return Err(MembershipError::AlreadyMember(node));
        }
        let added = BTreeMap::from([(node.0, Address(address.to_owned()))]);
        self.change(ChangeMembers::AddNodes(added), true).await
    }

    /// Promotes a learner that has caught up to a voter.
    pub async fn promote(&self, node: NodeId) -> Result<(), MembershipError> {
        if self.membership().get_node(&node.0).is_none() {
            return Err(MembershipError::NotMember(node));
        }
        let behind = self.behind(node);
        if behind > BEHIND_MAX {
            return Err(MembershipError::NotCaughtUp { node, behind });
        }
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([node.0])), true)
            .await
    }

    /// Removes a node permanently. Its ID cannot be reused.
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        let membership = self.membership();
        if membership.get_node(&node.0).is_none() {
            return Err(MembershipError::NotMember(node));
        }

        let voters: BTreeSet<_> = membership.voter_ids().collect();
        if voters == BTreeSet::from([node.0]) {
            return Err(MembershipError::LastVoter);
        }

        let gone = BTreeSet::from([node.0]);
        let change = if voters.contains(&node.0) {
            ChangeMembers::RemoveVoters(gone)
        } else {
            ChangeMembers::RemoveNodes(gone)
        };
        self.change(change, false).await
    }

    /// Completes a change that a former leader left in joint consensus (Raft section 6). Until
    /// then, both sets of voters must agree and no other change is possible. This version changes
    /// one voter in one step, but versions up to 0.16 took two. A node that loses its vote stays as
    /// a learner.
    pub async fn finish_change(&self) -> Result<(), MembershipError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), true)
            .await
    }

    /// Leaves the joint configuration of an interrupted promotion, as a leader of version 0.16
    /// could. Only tests and the simulation call this.
    pub async fn begin_joint_promotion(&self, node: NodeId) -> Result<(), MembershipError> {
        let membership = self.membership();
        let others: BTreeSet<_> = membership
            .voter_ids()
            .filter(|voter| *voter != node.0)
            .collect();
        let all = others.iter().copied().chain([node.0]).collect();
        let nodes: BTreeMap<_, _> = membership
            .nodes()
            .map(|(id, address)| (*id, address.clone()))
            .collect();
        let joint = Membership::new(vec![others, all], nodes)
            .map_err(|_| MembershipError::NotMember(node))?;
        self.await_change(self.raft().append_membership(joint, Payload::Blank, []))
            .await
    }

    /// Changes a member's address. A wrong address is safe, because the responding peer must
    /// authenticate.
    pub async fn change_address(&self, node: NodeId, address: &str) -> Result<(), MembershipError> {
        if self.membership().get_node(&node.0).is_none() {
            return Err(MembershipError::NotMember(node));
        }
        let moved = BTreeMap::from([(node.0, Address(address.to_owned()))]);
        self.change(ChangeMembers::SetNodes(moved), true).await
    }

    fn membership(&self) -> Membership {
        self.raft()
            .metrics()
            .borrow_watched()
            .membership_config
            .membership()
            .clone()
    }

    /// Returns how many entries a peer lacks, as far as this leader knows.
    pub(crate) fn behind(&self, node: NodeId) -> u64 {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let next = metrics.last_log_index.map_or(0, |last| last + 1);
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|all| all.get(&node.0).copied().flatten());
        next.saturating_sub(matched.map_or(0, |matched| matched.index + 1))
    }

    async fn change(
        &self,
        change: ChangeMembers<u64, Address>,
        retain: bool,
    ) -> Result<(), MembershipError> {
        if !self.status().borrow().started {
            return Err(MembershipError::NotLeader { leader: None });
        }
        self.await_change(self.raft().change_membership(change, retain))
            .await
    }

    async fn await_change<T>(
        &self,
        changing: impl Future<Output = Result<T, RaftError<Types<RT>, ClientWriteError<Types<RT>>>>>
        + Send,
    ) -> Result<(), MembershipError> {
        match RT::timeout(self.options().propose_timeout, changing).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(error))) => Err(Self::decline(error)),
            Ok(Err(RaftError::Fatal(fatal))) => Err(self.stop_reason(&fatal).into()),
            Err(_) => Err(MembershipError::OutcomeUnknown),
        }
    }

    fn decline(error: ClientWriteError<Types<RT>>) -> MembershipError {
        use ChangeMembershipError as Change;

        match error {
            ClientWriteError::ForwardToLeader(forward) => MembershipError::NotLeader {
                leader: forward.leader_id.map(NodeId),
            },
            ClientWriteError::LogEntryDiscarded(_) => MembershipError::OutcomeUnknown,
            ClientWriteError::ChangeMembershipError(
                Change::InProgress(_) | Change::UncommittedLeaderLog(_),
            ) => MembershipError::InProgress,
            ClientWriteError::ChangeMembershipError(Change::EmptyMembership(_)) => {
                MembershipError::LastVoter
            }
            ClientWriteError::ChangeMembershipError(Change::LearnerNotFound(missing)) => {
                MembershipError::NotMember(NodeId(missing.node_id))
            }
            other => MembershipError::Declined(other.to_string()),
        }
    }
}
