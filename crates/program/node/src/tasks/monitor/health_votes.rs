//! Follows this node's probe results for the reports, at a cost that depends only on their changes.
//!
//! An upstream is *gone* if its last probes could not reach it at all. One that responds with
//! errors is only unhealthy.

use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;
use twinsite_controller::UpstreamView;
use twinsite_controller::report::{FailedProbes, ProbeReply};
use twinsite_health::{HealthStatus, HealthStatuses};
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{ClusterSpec, NodeId, State, UpstreamName};

/// The probe results, as of the last [`VoteSource::take_changes`].
pub(crate) struct VoteSource {
    me: NodeId,
    latest: watch::Receiver<HealthStatuses>,
    taken: HealthStatuses,
    /// The specification that `local` and `local_gone` refer to.
    spec: Option<Arc<ClusterSpec>>,
    /// The upstreams at this node's site, and those of them that are gone.
    local: BTreeSet<UpstreamName>,
    local_gone: BTreeSet<UpstreamName>,
}

impl VoteSource {
    pub(crate) fn new(me: NodeId, latest: watch::Receiver<HealthStatuses>) -> Self {
        Self {
            me,
            latest,
            taken: HealthStatuses::new(),
            spec: None,
            local: BTreeSet::new(),
            local_gone: BTreeSet::new(),
        }
    }

    /// Completes when a result has changed. Fails if this node has no probes any more.
    pub(crate) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.latest.changed().await
    }

    /// Takes the newest results, and returns the upstreams whose votes changed.
    ///
    /// A vote is this node's opinion of an upstream's health. This also updates the sets behind
    /// [`Self::is_site_reachable`].
    pub(crate) fn take_changes(&mut self, state: &State) -> Vec<UpstreamName> {
        let before = std::mem::replace(&mut self.taken, self.latest.borrow_and_update().clone());
        if let Some(spec) = &state.spec {
            self.follow_spec(spec);
        }

        let mut changed = Vec::new();
        for name in changed_keys(&before, &self.taken) {
            if self.is_gone(name) && self.local.contains(name) {
                self.local_gone.insert(name.clone());
            } else {
                self.local_gone.remove(name);
            }

            // A probe that only repeats the last result changes no vote.
            if before.get(name).map(without_times) != self.taken.get(name).map(without_times) {
                changed.push(name.clone());
            }
        }

        changed
    }

    /// Rebuilds `local` and `local_gone`, if the specification is new.
    fn follow_spec(&mut self, spec: &Arc<ClusterSpec>) {
        if self
            .spec
            .as_ref()
            .is_some_and(|known| Arc::ptr_eq(known, spec))
        {
            return;
        }

        let site = spec.node(self.me).map(|node| &node.site);
        let local = spec
            .http_upstreams()
            .filter(|upstream| Some(&upstream.site) == site);
        self.local = local.map(|upstream| upstream.name.clone()).collect();
        self.local_gone = self
            .local
            .iter()
            .filter(|name| self.is_gone(name))
            .cloned()
            .collect();
        self.spec = Some(Arc::clone(spec));
    }

    fn is_gone(&self, upstream: &UpstreamName) -> bool {
        self.taken.get(upstream).is_some_and(|status| status.gone)
    }

    pub(crate) fn vote(&self, upstream: &UpstreamName) -> Option<UpstreamView> {
        let status = self.taken.get(upstream)?;
        Some(UpstreamView {
            upstream: upstream.clone(),
            healthy: status.healthy,
            detail: status.detail.clone(),
            age: status.probed_at.elapsed(),
            failed: failed_probes(status),
        })
    }

    /// Whether no upstream has a result yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.taken.is_empty()
    }

    /// Whether an upstream at this node's site is not known to be gone.
    pub(crate) fn is_site_reachable(&self) -> bool {
        self.local_gone.len() < self.local.len()
    }
}

fn without_times(status: &HealthStatus) -> (bool, &str, FailedProbes) {
    (status.healthy, &status.detail, failed_probes(status))
}

fn failed_probes(status: &HealthStatus) -> FailedProbes {
    let Some(failure) = status.failure else {
        return FailedProbes::default();
    };

    let reply = match failure.rejection {
        Some(code) => ProbeReply::Rejection(code),
        None if failure.is_reached => ProbeReply::Error,
        None => ProbeReply::Unreached,
    };
    FailedProbes {
        reply,
        detection: failure.detection,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[test]
    fn only_a_changed_result_is_a_changed_vote() {
        let spec = twinsite_model::spec::from_toml(include_str!(
            "../../../../../../deploy/example/cluster.toml"
        ))
        .unwrap();
        let me = spec.nodes[0].id;
        let site = spec.nodes[0].site.clone();
        let local: Vec<_> = spec
            .upstreams
            .iter()
            .filter(|it| it.site == site)
            .map(|it| it.name.clone())
            .collect();

        let state = State {
            spec: Some(Arc::new(spec)),
            ..State::default()
        };

        let probes = watch::Sender::new(HealthStatuses::new());
        let mut votes = VoteSource::new(me, probes.subscribe());
        let probe = |name: &UpstreamName, gone: bool| {
            let probed_at = Instant::now();
            let responded_at = Instant::now();
            let status = HealthStatus {
                healthy: !gone,
                gone,
                failure: None,
                streak: None,
                may_be_busy: false,
                is_host_silent: false,
                detail: String::new(),
                probed_at,
                responded_at,
            };
            probes.send_modify(|all| drop(all.insert(name.clone(), status)));
        };

        for name in &local {
            probe(name, true);
        }
        assert_eq!(
            (votes.take_changes(&state), votes.is_site_reachable()),
            (local.clone(), false)
        );

        probe(&local[0], true);
        assert_eq!(votes.take_changes(&state), []);
        probe(&local[0], false);
        assert_eq!(
            (votes.take_changes(&state), votes.is_site_reachable()),
            (vec![local[0].clone()], true)
        );

        probes.send_modify(|all| drop(all.remove(&local[0])));
        assert_eq!(
            (votes.take_changes(&state), votes.vote(&local[0])),
            (vec![local[0].clone()], None)
        );
    }
}
