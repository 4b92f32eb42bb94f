//! Probes the upstreams and the peer addresses that a specification would bring, before it is
//! applied. A wrong address thus shows before it can do harm.

use crate::tasks::shared::NodeShared;
use futures_util::future::{join, join_all};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use twinsite_connector::{Connector, transit};
use twinsite_health::{FailedProbe, UpstreamTarget, probe_port};
use twinsite_model::ClusterSpec;
use twinsite_model::dial::DialMap;
use twinsite_model::spec::UpstreamSpec;
use twinsite_model::transit::{TransitPlan, ports};

/// Time for one probe. It fits into the second in which a node must answer a check of its host.
const TIMEOUT: Duration = Duration::from_millis(700);
/// Maximum number of upstreams that are probed. The others count as working.
const UPSTREAMS_MAX: usize = 256;

/// The results of the probes of upstreams, or of nodes.
#[derive(Default)]
pub(super) struct Results {
    /// The error of each probe, by name; empty if it passed.
    pub(super) errors: HashMap<String, String>,
    /// Those that have responded, although their probe has failed.
    pub(super) responding: Vec<String>,
}

impl Results {
    fn of(probes: Vec<(String, Result<(), FailedProbe>)>) -> Self {
        let mut results = Self::default();
        for (name, result) in probes {
            let failure = result.err();
            if failure.as_ref().is_some_and(|it| it.has_responded) {
                results.responding.push(name.clone());
            }

            let error = failure.map(|it| it.error).unwrap_or_default();
            results.errors.insert(name, error);
        }
        results
    }
}

/// Probes the upstreams and the peer addresses that `wanted` changes. Returns the results for the
/// upstreams, and for the nodes.
///
/// All probes run at once, without a retry. An upstream gets the health check of `wanted`, whereas
/// a peer address need only accept a TCP connection. `dial` has this host's address translations
/// for reaching other sites.
pub(super) async fn probe(
    shared: &NodeShared,
    dial: &DialMap,
    current: &ClusterSpec,
    wanted: &ClusterSpec,
) -> (Results, Results) {
    let present: BTreeMap<_, _> = current
        .upstreams
        .iter()
        .map(|it| (&it.name, UpstreamTarget::of(it)))
        .collect();
    // A witness sends no requests, so it need not reach the upstreams.
    let probed: &[_] = if shared.proxy.is_some() {
        &wanted.upstreams
    } else {
        &[]
    };

    // The other host carries no probe before the change is agreed. Its own node probes that upstream.
    let plan = TransitPlan::of(wanted, shared.node.me);
    let awaits_transit = |upstream: &UpstreamSpec| {
        ports(wanted, upstream).any(|(address, _)| {
            plan.transit_to(&address).is_some() && transit::route_to(&address).is_none()
        })
    };
    let reachable = probed.iter().filter(|it| !awaits_transit(it));
    let targets = reachable.map(UpstreamTarget::of);

    // Other health settings can make an unchanged upstream fail, so all are probed then.
    let new = targets.filter(|target| {
        current.health != wanted.health || present.get(&target.name) != Some(target)
    });
    let upstreams = new.take(UPSTREAMS_MAX).map(async |target| {
        let name = target.name.to_string();
        let result = shared
            .probes
            .probe_once(&wanted.health, target, TIMEOUT)
            .await;
        (name, result)
    });

    let connector = Connector::new(dial.clone());
    let others = wanted.nodes.iter().filter(|node| node.id != shared.node.me);
    // Only present members are probed at their new addresses. A joining node may not run yet.
    let moved = others.filter(|node| {
        current
            .node(node.id)
            .is_some_and(|former| former.peer != node.peer)
    });

    let peers = moved.map(async |node| {
        let result = probe_port(&connector, node.peer, TIMEOUT).await;
        (node.name.to_string(), result)
    });

    let (upstreams, peers) = join(join_all(upstreams), join_all(peers)).await;
    (Results::of(upstreams), Results::of(peers))
}
