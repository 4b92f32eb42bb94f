//! Tells the probes when all nodes of another site fall silent. Its upstreams are then probably
//! lost too.

use crate::tasks::shared::NodeShared;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_controller::report::ping_interval;
use twinsite_health::SiteSilence;
use twinsite_model::{ClusterSpec, NodeId, SiteName};

/// Least timeout for a connection to an upstream of such a site.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// The nodes that responded at the last review.
#[derive(Default)]
pub(super) struct SilentSites(BTreeSet<NodeId>);

impl SilentSites {
    pub(super) fn suspect_their_upstreams(&mut self, shared: &NodeShared) {
        let before = std::mem::replace(&mut self.0, shared.node.reachable_nodes());
        if before == self.0 {
            return;
        }

        let state = shared.node.raft.state();
        let Some(spec) = &state.spec else {
            return;
        };

        let timing = spec.timing();
        let sites = fallen_silent(spec, &before, &self.0);
        let silence = SiteSilence {
            since: Instant::now() - ping_interval(&timing),
            connect_timeout: CONNECT_TIMEOUT_MIN.max(3 * timing.round_trip_max()),
        };
        for upstream in spec
            .upstreams
            .iter()
            .filter(|upstream| sites.contains(&upstream.site))
        {
            shared.probes.suspect_site_loss(&upstream.name, silence);
        }
    }
}

/// Returns the sites that had a responding node `before`, and have none `now`.
fn fallen_silent<'a>(
    spec: &'a ClusterSpec,
    before: &BTreeSet<NodeId>,
    now: &BTreeSet<NodeId>,
) -> BTreeSet<&'a SiteName> {
    let sites = |nodes: &BTreeSet<NodeId>| -> BTreeSet<_> {
        spec.nodes
            .iter()
            .filter(|node| nodes.contains(&node.id))
            .map(|node| &node.site)
            .collect()
    };
    &sites(before) - &sites(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_falls_silent_with_its_last_node() {
        let spec = twinsite_model::spec::from_toml(include_str!(
            "../../../../../../deploy/example/cluster.toml"
        ))
        .unwrap();
        let silent = |before: &[u64], now: &[u64]| {
            let [before, now] = [before, now].map(|ids| ids.iter().copied().map(NodeId).collect());
            fallen_silent(&spec, &before, &now)
                .into_iter()
                .map(SiteName::as_str)
                .collect::<Vec<_>>()
        };
        assert_eq!(silent(&[1, 2, 3], &[2, 3]), [""; 0]);
        assert_eq!(silent(&[2, 3], &[3]), ["gra"]);
        assert_eq!(silent(&[3], &[3, 4]), [""; 0], "it was silent before");
    }
}
