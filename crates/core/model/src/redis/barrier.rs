//! Synchronous replication: no automatic promotion loses an acknowledged write.
//!
//! Each permit names the replicas of the *barrier*. An endpoint passes a write's reply on only when
//! all of them have the write. Only a *candidate* takes over by itself: a replica of the barrier that
//! also has all earlier writes. Writes stop waiting for a replica when the cluster has removed it.
//!
//! Under a long lease, no quorum may be left to remove a lost replica. A holder of that lease at the
//! primary's site is therefore a *deputy*, which may *go alone*: it records that on its disk, and its
//! permits then name no replica. A candidate takes over only after each deputy has said that it did not.

use super::{RedisIncarnation, RedisMode};
use crate::ids::{NodeId, Revision};
use crate::spec::ClusterSpec;
use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The replicas for which the writes at one primary wait.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RedisBarrier {
    /// It grows with each change. A report counts only for the version that it names.
    pub version: Revision,
    /// The version since which there has always been a replica. A deputy goes alone for one period.
    pub period: Revision,
    pub replicas: BTreeMap<NodeId, BarrierReplica>,
    /// Each deputy, with the ID of the long lease under which it may go alone.
    pub deputies: BTreeMap<NodeId, Revision>,
    /// Number of replicas in a row that were removed soon after they had joined.
    pub failed_joins: u32,
    /// Time before which no replica joins. A join sets it to its own time.
    pub joins_from: WallTime,
    /// Whether the primary has every write of the previous one, also the unacknowledged ones.
    pub has_all_writes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BarrierReplica {
    /// A restarted server may have lost writes, and is no longer this replica.
    pub incarnation: RedisIncarnation,
    pub stage: ReplicaStage,
}

/// A replica's steps towards a candidate. New permits name it in each of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaStage {
    /// The holder of a long lease may not know of it yet, and may still issue permits without it.
    Announced,
    /// It may lack writes that were acknowledged under earlier permits.
    CatchingUp,
    /// It has every acknowledged write.
    Candidate,
}

impl RedisBarrier {
    pub fn candidates(&self) -> impl Iterator<Item = (NodeId, RedisIncarnation)> {
        let replicas = self.replicas.iter();
        replicas
            .filter(|(_, replica)| replica.stage == ReplicaStage::Candidate)
            .map(|(node, replica)| (*node, replica.incarnation))
    }

    /// Returns the mode of a primary with this barrier.
    pub fn mode(&self) -> RedisMode {
        match self.candidates().next() {
            None => RedisMode::Solo,
            Some(_) if self.deputies.is_empty() => RedisMode::Paired,
            Some(_) => RedisMode::Followed,
        }
    }

    /// Returns the terms for a permit; `None` if the specification has lost one of the replicas.
    pub fn terms(&self, spec: &ClusterSpec) -> Option<BarrierTerms> {
        let address = |node: &NodeId| Some(spec.redis_server(*node)?.address);
        Some(BarrierTerms {
            version: self.version.0,
            replicas: self.replicas.keys().map(address).collect::<Option<_>>()?,
            has_all_writes: self.has_all_writes,
        })
    }
}

/// The part of a barrier that an endpoint needs. The fields are those of [`RedisBarrier`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BarrierTerms {
    pub version: u64,
    pub replicas: Vec<SocketAddr>,
    pub has_all_writes: bool,
}

/// The replicas that keep an endpoint's writes waiting, although the primary responds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BarrierStall {
    /// The version of the endpoint's terms.
    pub version: u64,
    pub replicas: Vec<SocketAddr>,
}
