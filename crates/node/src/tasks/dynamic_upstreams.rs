//! Resolves the host names of dynamic upstreams, and commits their addresses. One node at the upstream's site
//! does that, because a name may exist only there, or have other addresses elsewhere.

use super::proposer;
use super::shared::NodeShared;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_model::spec::{DYNAMIC_ADDRESSES_MAX, NodeSpec, UpstreamSpec};
use twinsite_model::{ClusterSpec, Command, Format, NodeId, UpstreamName};

/// Interval between lookups, and the timeout of each.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
/// Number of consecutive lookups that an address must be missing from. Some name servers return a subset.
const MISSES_MAX: u32 = 3;

/// The number of consecutive lookups that lacked each agreed address.
type Misses = BTreeMap<IpAddr, u32>;

/// Keeps the addresses current until cancelled.
pub(super) async fn run(shared: Arc<NodeShared>, stop: CancellationToken) {
    let mut misses: BTreeMap<UpstreamName, Misses> = BTreeMap::new();
    let resolving = async {
        loop {
            tokio::time::sleep(LOOKUP_INTERVAL).await;
            let (state, reachable) = (shared.raft.state(), shared.reachable_nodes());
            let Some(spec) = state.spec_as_written().filter(|_| state.format >= Format::WEB) else {
                continue;
            };
            let is_mine =
                |it: &&UpstreamSpec| it.dynamic && resolver(spec, it, &reachable) == Some(shared.me);
            let mine: Vec<_> = spec.upstreams.iter().filter(is_mine).collect();
            misses.retain(|name, _| mine.iter().any(|upstream| upstream.name == *name));
            for (upstream, found) in mine.iter().zip(join_all(mine.iter().copied().map(look_up)).await) {
                let agreed = state.resolved.get(&upstream.name).cloned().unwrap_or_default();
                let addresses = merge(&agreed, found, misses.entry(upstream.name.clone()).or_default());
                if addresses != agreed {
                    let command =
                        Command::SetUpstreamAddresses { upstream: upstream.name.clone(), addresses };
                    // The next lookup repeats a lost command with fresh addresses.
                    drop(tokio::time::timeout(LOOKUP_INTERVAL, proposer::commit(&shared, command)).await);
                }
            }
        }
    };
    stop.run_until_cancelled(resolving).await;
}

/// Returns the reachable serving node with the lowest id at the upstream's site.
fn resolver(spec: &ClusterSpec, upstream: &UpstreamSpec, reachable: &BTreeSet<NodeId>) -> Option<NodeId> {
    let serving = || spec.nodes.iter().filter(|node| node.kind.serves());
    let is_local = |node: &NodeSpec| node.site == upstream.site;
    let site_has_nodes = serving().any(is_local);
    serving()
        .filter(|node| is_local(node) || !site_has_nodes)
        .map(|node| node.id)
        .filter(|id| reachable.contains(id))
        .min()
}

/// Returns no addresses if the lookup fails.
async fn look_up(upstream: &UpstreamSpec) -> BTreeSet<IpAddr> {
    let found = tokio::time::timeout(LOOKUP_INTERVAL, tokio::net::lookup_host(&upstream.address)).await;
    let addresses = found.ok().and_then(Result::ok).into_iter().flatten().map(|address| address.ip());
    addresses.filter(|address| !address.is_unspecified() && !address.is_multicast()).collect()
}

/// Adds new addresses immediately, and removes old ones after repeated misses. A failed lookup changes no address.
fn merge(agreed: &BTreeSet<IpAddr>, found: BTreeSet<IpAddr>, misses: &mut Misses) -> BTreeSet<IpAddr> {
    if found.is_empty() {
        return agreed.clone();
    }
    *misses = agreed
        .difference(&found)
        .map(|lost| (*lost, misses.get(lost).map_or(1, |count| count + 1)))
        .collect();
    let kept = agreed.iter().filter(|address| misses.get(address).is_none_or(|count| *count < MISSES_MAX));
    kept.chain(found.difference(agreed)).copied().take(DYNAMIC_ADDRESSES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_joins_at_once_and_leaves_after_three_misses() {
        let set = |hosts: &[u8]| hosts.iter().map(|host| IpAddr::from([10, 0, 0, *host])).collect();
        let (mut agreed, mut misses) = (BTreeSet::new(), Misses::new());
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
