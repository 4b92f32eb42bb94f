//! Tells the proxy where this node's probes contradict the agreed verdicts.

use crate::tasks::shared::NodeShared;
use std::sync::Arc;
use twinsite_cluster_tasks::{NodeRuntime, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_health::HealthStatuses;
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{OwnProbes, State};
use twinsite_proxy::Proxy;

/// The last comparison, and the state that it used.
#[derive(Default)]
pub(super) struct ProbeComparison {
    own_probes: OwnProbes,
    state: Arc<State>,
}

impl ProbeComparison {
    /// Compares the upstreams whose probe result or verdict has changed.
    pub(super) fn update(
        &mut self,
        proxy: &Proxy,
        shared: &NodeShared,
        before: &HealthStatuses,
        statuses: &HealthStatuses,
    ) {
        let node = &shared.node;
        let former = std::mem::replace(&mut self.state, node.raft.state());
        let judged = changed_keys(&former.verdicts, &self.state.verdicts);
        for upstream in changed_keys(before, statuses).chain(judged) {
            let passes = statuses.get(upstream).map(|status| status.healthy);
            self.own_probes.compare(&self.state, upstream, passes);
        }

        let timing = timing(&node.raft);
        let decides_alone = node.quorum.decides_alone::<TokioRuntime>(&timing);
        self.own_probes
            .set_decides_alone(&self.state, decides_alone);

        // A leader adopts this node's site long before the lease ends, unless it has another owner.
        let long_leases = &node.quorum.long_leases;
        let has_long_lease = long_leases.is_held(TokioRuntime::boot_now(), &timing);
        if !has_long_lease && node.quorum.is_known::<TokioRuntime>(&timing) {
            self.own_probes.forget_application_site();
        }

        long_leases.set_application_site(self.own_probes.application_site());
        proxy.set_own_probes(&self.own_probes);
    }
}
