//! The interface through which the issuer uses its cluster.

use crate::key::PrivateKey;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::acme::{AcmeCommand, KeyId};
use twinsite_model::spec::DnsProviderKind;
use twinsite_model::{NodeId, Revision, State, WallTime};

/// The state rejected a command, because another node or an operator has changed the record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CommitRefusal(pub String);

/// One value of a TXT record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxtRecord {
    /// The record's full name.
    pub name: String,
    pub value: String,
}

/// A change to the TXT records of one order. Applying it twice equals applying it once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxtChange {
    /// The records. Other values of the same names must stay.
    pub records: Vec<TxtRecord>,
    /// Whether to add the records, instead of removing them.
    pub adds: bool,
}

/// The issuer's view of its cluster. Calls that need a leader wait for one.
pub trait ClusterLink: Send + Sync {
    fn me(&self) -> NodeId;
    /// Returns this node's wall clock.
    fn now(&self) -> WallTime;
    /// Returns the newest state on this node.
    fn state(&self) -> Arc<State>;
    /// Waits until [`state`](Self::state) includes all committed commands.
    fn catch_up(&self) -> BoxFuture<'_, ()>;
    /// Commits a command, and returns its revision once this node has applied it.
    fn commit(&self, command: AcmeCommand) -> BoxFuture<'_, Result<Revision, CommitRefusal>>;
    /// Stores a key on this node and on all reachable serving nodes.
    fn share_key<'a>(&'a self, key: &'a PrivateKey) -> BoxFuture<'a, Result<(), String>>;
    /// Returns a key from this node or another one. Waits at most `timeout` for unreachable nodes.
    fn find_key<'a>(
        &'a self,
        id: &'a KeyId,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<PrivateKey>>;
    /// Waits until the owners of the floating IPs respond to the challenges of a revision.
    fn await_owners(&self, revision: Revision) -> BoxFuture<'_, Result<(), String>>;
    /// Changes TXT records at the DNS provider. Its rate limit may stretch this over minutes.
    fn change_txt(
        &self,
        provider: DnsProviderKind,
        change: TxtChange,
    ) -> BoxFuture<'_, Result<(), String>>;
}
