//! The cluster as the certificate issuer uses it.
//!
//! The response to a challenge is in the state, and a node serves it once its proxy has published
//! that revision.

use super::keys::{self, CALL_TIMEOUT, serving_nodes};
use crate::peer::{CertificateStatus, PeerError};
use crate::tasks::proposer;
use crate::tasks::shared::NodeShared;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_acme::{ClusterLink, CommitRefusal, PrivateKey, TxtChange};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_model::acme::{AcmeCommand, KeyId};
use twinsite_model::spec::{DnsProviderKind, FloatingIpSpec};
use twinsite_model::{Command, NodeId, Revision, State, WallTime};

/// Time to wait for all floating IPs. A provider takes a minute or two to move one.
const OWNERS_TIMEOUT: Duration = Duration::from_mins(3);
/// Interval between queries of the owners.
const OWNERS_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct NodeLink(pub(super) Arc<NodeShared>);

/// Queries all serving nodes, and returns the responses.
pub(super) async fn statuses(shared: &NodeShared) -> BTreeMap<NodeId, CertificateStatus> {
    let query = async |node: NodeId| -> Result<_, PeerError> {
        let status = if node == shared.node.me {
            shared.certificate_deps().status().await
        } else {
            shared
                .node
                .peers
                .certificate_status(node, CALL_TIMEOUT)
                .await?
        };
        Ok((node, status))
    };

    join_all(
        serving_nodes(&shared.node.raft.state())
            .into_iter()
            .map(query),
    )
    .await
    .into_iter()
    .flatten()
    .collect()
}

/// Returns the owner of an address, unless a move is running.
fn settled_owner(state: &State, ip: &FloatingIpSpec) -> Option<NodeId> {
    let entry = state.floating_ips.get(&ip.name)?;
    if entry.operation.is_some() {
        return None;
    }
    Some(entry.owner.as_ref()?.node)
}

impl NodeLink {
    /// Waits until the owner of every open floating IP serves that address, and every responding
    /// proxy has the challenges of this revision. The issuer then asks for the validation. The
    /// authority validates only once, so a request during a failover would fail the whole order.
    ///
    /// After `OWNERS_TIMEOUT`, it fails only if there are open addresses and none of them is ready.
    async fn wait_for_owners(&self, revision: Revision) -> Result<(), String> {
        let deadline = Instant::now() + OWNERS_TIMEOUT;
        loop {
            let statuses = statuses(&self.0).await;
            let state = self.state();
            let is_ready = |ip: &&FloatingIpSpec| {
                let status = settled_owner(&state, ip).and_then(|owner| statuses.get(&owner));
                status.is_some_and(|status| {
                    status.published >= revision && status.serving.contains(&ip.name)
                })
            };

            // A closed address needs no owner: an authority that is refused there tries the other.
            let open = state
                .spec
                .iter()
                .flat_map(|spec| spec.service_ips())
                .filter(|ip| state.closure(&ip.name).is_none());
            let (ready, waiting): (Vec<_>, Vec<_>) = open.partition(is_ready);
            // The other responding nodes must have the challenges too, because the authority may
            // reach them at their own addresses or after a move.
            if waiting.is_empty() && statuses.values().all(|status| status.published >= revision) {
                return Ok(());
            }

            if Instant::now() >= deadline {
                // The host names may point to one of the addresses that are served.
                if ready.is_empty()
                    && let Some(ip) = waiting.first()
                {
                    return Err(format!(
                        "no node serves floating IP `{}` for the validation: see `twinsite \
                         explain`",
                        ip.name
                    ));
                }
                return Ok(());
            }
            sleep(OWNERS_INTERVAL).await;
        }
    }

    /// Adds the TXT records of DNS challenges if `change.adds` is set, and otherwise removes them.
    /// Uses this host's credentials.
    ///
    /// Fails if this host's `node.toml` lacks the provider's table, or if the provider fails.
    async fn call_dns_provider(
        &self,
        provider: DnsProviderKind,
        change: TxtChange,
    ) -> Result<(), String> {
        let clients = &self.0.provider_clients;
        let TxtChange { records, adds } = change;
        let records: Vec<_> = records
            .iter()
            .map(|it| (it.name.as_str(), it.value.as_str()))
            .collect();

        let Some(client) = clients.dns(provider) else {
            return Err(format!(
                "node {} cannot change DNS records: add [provider.{}] to its node.toml",
                self.0.name,
                provider.table()
            ));
        };
        client.set_txt(&records, adds).await
    }
}

impl ClusterLink for NodeLink {
    fn me(&self) -> NodeId {
        self.0.node.me
    }

    fn now(&self) -> WallTime {
        TokioRuntime::wall_now()
    }

    fn state(&self) -> Arc<State> {
        self.0.node.raft.state()
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        proposer::catch_up(&self.0).boxed()
    }

    fn commit(&self, command: AcmeCommand) -> BoxFuture<'_, Result<Revision, CommitRefusal>> {
        proposer::commit(&self.0, Command::Acme(command))
            .map(|result| result.map_err(CommitRefusal))
            .boxed()
    }

    fn share_key<'a>(&'a self, key: &'a PrivateKey) -> BoxFuture<'a, Result<(), String>> {
        keys::share(&self.0, key).boxed()
    }

    fn find_key<'a>(
        &'a self,
        id: &'a KeyId,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<PrivateKey>> {
        keys::find(&self.0, id, timeout).boxed()
    }

    fn await_owners(&self, revision: Revision) -> BoxFuture<'_, Result<(), String>> {
        self.wait_for_owners(revision).boxed()
    }

    fn change_txt(
        &self,
        provider: DnsProviderKind,
        change: TxtChange,
    ) -> BoxFuture<'_, Result<(), String>> {
        self.call_dns_provider(provider, change).boxed()
    }
}
