//! Resolves the host names of dynamic upstreams, and commits their addresses. One node at the
//! upstream's site does that, because a name may exist only there, or have other addresses
//! elsewhere.

use crate::tasks::proposer;
use crate::tasks::shared::NodeShared;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{record_task_progress, rounds};
use twinsite_model::spec::{DYNAMIC_ADDRESSES_MAX, NodeSpec, UpstreamSpec};
use twinsite_model::{ClusterSpec, Command, NodeId, State, UpstreamName};

/// Interval between lookups. An upstream whose lookup is still running skips its turn.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
/// Number of consecutive lookups that an address must be missing from. Some name servers return a
/// subset.
const MISSES_MAX: u32 = 3;

/// The number of consecutive lookups that lacked each agreed address.
type Misses = BTreeMap<IpAddr, u32>;

/// Looks up the dynamic upstreams that are assigned to this node at each interval, and commits
/// changed addresses. The lookups run concurrently, one at most for each upstream. Never returns.
pub(crate) async fn run(shared: Arc<NodeShared>) {
    let mut misses: BTreeMap<UpstreamName, Misses> = BTreeMap::new();
    let mut lookups = FuturesUnordered::new();
    let mut running = BTreeSet::new();
    let mut ticks = rounds(LOOKUP_INTERVAL);

    let mut mine = BTreeMap::new();
    loop {
        record_task_progress();
        tokio::select! {
            _ = ticks.tick() => {
                mine = assigned(&shared.node.raft.state(), &shared);
                misses.retain(|name, _| mine.contains_key(name));
                for (name, address) in &mine {
                    if running.insert(name.clone()) {
                        lookups.push(look_up(name.clone(), address.clone()));
                    }
                }
            }
            Some((upstream, address, found)) = lookups.next() => {
                running.remove(&upstream);
                // The specification may have changed during the lookup.
                if mine.get(&upstream) == Some(&address) {
                    let misses = misses.entry(upstream.clone()).or_default();
                    update(&shared, upstream, found, misses).await;
                }
            }
        }
    }
}

/// Returns the dynamic upstreams that this node resolves, each with its `host:port`.
fn assigned(state: &State, shared: &NodeShared) -> BTreeMap<UpstreamName, String> {
    let Some(spec) = state.spec_as_written() else {
        return BTreeMap::new();
    };

    let reachable = shared.node.reachable_nodes();
    let is_mine =
        |it: &&UpstreamSpec| it.dynamic && resolver(spec, it, &reachable) == Some(shared.node.me);
    spec.upstreams
        .iter()
        .filter(is_mine)
        .map(|it| (it.name.clone(), it.address.clone()))
        .collect()
}

/// Commits the addresses of an upstream, if a lookup has changed them.
///
/// `found` is empty after a failed lookup, which changes nothing. The caller keeps `misses` from
/// one lookup of this upstream to the next.
async fn update(
    shared: &NodeShared,
    upstream: UpstreamName,
    found: BTreeSet<IpAddr>,
    misses: &mut Misses,
) {
    let agreed = shared
        .node
        .raft
        .state()
        .resolved
        .get(&upstream)
        .cloned()
        .unwrap_or_default();

    let count = found.len();
    let addresses = merge(&agreed, found, misses);
    if addresses != agreed {
        // `merge` has dropped the addresses beyond the limit.
        if count > DYNAMIC_ADDRESSES_MAX {
            let state = shared.node.raft.state();
            // Only the specification as written has the host name in place of its addresses.
            let host = state
                .spec_as_written()
                .and_then(|spec| spec.upstream(&upstream))
                .map(|it| &*it.address);
            tracing::warn!(
                %upstream,
                host,
                count,
                "only {DYNAMIC_ADDRESSES_MAX} addresses get traffic; spread them over several names"
            );
        }

        let command = Command::SetUpstreamAddresses {
            upstream,
            addresses,
        };

        // The next lookup repeats a lost command with fresh addresses.
        drop(tokio::time::timeout(LOOKUP_INTERVAL, proposer::commit(shared, command)).await);
    }
}

/// Returns the reachable serving node with the lowest id at the upstream's site.
fn resolver(
    spec: &ClusterSpec,
    upstream: &UpstreamSpec,
    reachable: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let serving = || spec.nodes.iter().filter(|node| node.kind.serves());
    let is_local = |node: &NodeSpec| node.site == upstream.site;
    let site_has_nodes = serving().any(is_local);
    serving()
        .filter(|node| is_local(node) || !site_has_nodes)
        .map(|node| node.id)
        .filter(|id| reachable.contains(id))
        .min()
}

/// Returns the arguments and the addresses found. A failed lookup finds none, and the DNS cache
/// logs it.
async fn look_up(
    upstream: UpstreamName,
    address: String,
) -> (UpstreamName, String, BTreeSet<IpAddr>) {
    let found = twinsite_connector::look_up(&address)
        .await
        .into_iter()
        .flatten()
        .map(|address| address.ip());
    (
        upstream,
        address,
        found
            .filter(|ip| !ip.is_unspecified() && !ip.is_multicast())
            .collect(),
    )
}

/// Adds new addresses immediately, and removes old ones after repeated misses. A failed lookup
/// changes no address.
fn merge(
    agreed: &BTreeSet<IpAddr>,
    found: BTreeSet<IpAddr>,
    misses: &mut Misses,
) -> BTreeSet<IpAddr> {
    if found.is_empty() {
        return agreed.clone();
    }

    *misses = agreed
        .difference(&found)
        .map(|lost| (*lost, misses.get(lost).map_or(1, |count| count + 1)))
        .collect();

    let kept = agreed
        .iter()
        .filter(|address| misses.get(address).is_none_or(|count| *count < MISSES_MAX));
    kept.chain(found.difference(agreed))
        .copied()
        .take(DYNAMIC_ADDRESSES_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_joins_at_once_and_leaves_after_three_misses() {
        let set = |hosts: &[u8]| {
            hosts
                .iter()
                .map(|host| IpAddr::from([10, 0, 0, *host]))
                .collect()
        };

        let mut agreed = BTreeSet::new();
        let mut misses = Misses::new();
        for (found, expected) in [
            (&[1, 2][..], &[1, 2][..]),
            (&[2, 3], &[1, 2, 3]),
            (&[1, 3], &[1, 2, 3]),
            (&[], &[1, 2, 3]),
            (&[3], &[1, 2, 3]),
            (&[3], &[1, 3]),
            (&[3], &[3]),
        ] {
            agreed = merge(&agreed, set(found), &mut misses);
            assert_eq!(agreed, set(expected), "after {found:?}");
        }
    }
}
