//! This node's knowledge of the providers: the newest routing, its own last call, and its problems.

use crate::runtime::NodeRuntime;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_controller::{ProviderDigest, ProviderView, RoutingView};
use twinsite_model::{
    BootTime, FloatingIpName, ProviderCallId, ProviderCallOutcome, RequestLog, WallTime,
};
use twinsite_providers::RequestBudgets;

/// The status of each address for which this node has credentials. Clones share it.
#[derive(Clone, Default)]
pub struct ProviderStatusMap {
    statuses: Arc<Mutex<BTreeMap<FloatingIpName, ProviderCallStatus>>>,
    budgets: RequestBudgets,
}

/// Provider status of one address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProviderCallStatus {
    /// The newest known routing, read by any node. It stays after a failed read, and may have
    /// expired.
    pub routing: Option<RoutingView>,
    /// Time at which `routing` had its stated age.
    pub(super) routing_at: BootTime,
    /// The last finished provider call and its outcome.
    pub call: Option<(ProviderCallId, ProviderCallOutcome)>,
    /// Error of this node's last read.
    pub(super) read_error: Option<String>,
    /// Error of this node's last provider call, or of the task that it has followed. Cleared once
    /// the address is routed to its owner.
    pub(super) call_error: Option<String>,
    /// Findings of the preflight check: reasons why the next call would fail.
    findings: Vec<String>,
    /// Time of the last change of a secret file.
    pub credentials_at: Option<WallTime>,
}

impl ProviderCallStatus {
    /// Returns a copy with the routing's age at `now`.
    fn at(&self, now: BootTime) -> Self {
        let routing = self
            .routing
            .as_ref()
            .map(|view| view.older_by(now.since(self.routing_at)));
        Self {
            routing,
            routing_at: now,
            ..self.clone()
        }
    }

    /// Returns whether this node expects to be able to move the address.
    pub fn provider(&self) -> ProviderView {
        let mut why: Vec<_> = self
            .read_error
            .iter()
            .chain(&self.call_error)
            .chain(&self.findings)
            .map(String::as_str)
            .collect();
        why.dedup();
        if why.is_empty() {
            ProviderView::Able
        } else {
            ProviderView::Unable {
                why: why.join("; "),
            }
        }
    }

    /// Returns the parts whose change needs an immediate report.
    fn essentials(&self) -> impl PartialEq + use<> {
        (
            self.routing
                .as_ref()
                .map(|view| (view.to, view.busy, view.after)),
            self.call,
            self.provider(),
        )
    }
}

impl ProviderStatusMap {
    /// Creates an empty map that shares these budgets with the other nodes.
    pub fn new(budgets: RequestBudgets) -> Self {
        Self {
            budgets,
            ..Self::default()
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, ProviderCallStatus>> {
        self.statuses.lock()
    }

    /// Returns the status of one address.
    pub fn of<M: NodeRuntime>(&self, ip: &FloatingIpName) -> ProviderCallStatus {
        self.all()
            .get(ip)
            .map(|status| status.at(M::boot_now()))
            .unwrap_or_default()
    }

    /// Returns the status of every address for which this node has a provider client.
    pub fn each<M: NodeRuntime>(&self) -> BTreeMap<FloatingIpName, ProviderCallStatus> {
        self.all()
            .iter()
            .map(|(ip, status)| (ip.clone(), status.at(M::boot_now())))
            .collect()
    }

    /// Returns the recent requests of all nodes, for the next report.
    pub(crate) fn requests<M: NodeRuntime>(&self) -> RequestLog {
        self.budgets.log(M::wall_now())
    }

    /// Adopts newer routings and the other nodes' requests. Ages count from `requested`, because
    /// this node may have been suspended since.
    pub(crate) fn adopt(&self, requested: BootTime, digest: &ProviderDigest) {
        let mut all = self.all();
        if !all.is_empty() {
            self.budgets.merge(&digest.requests);
        }

        for (ip, status) in all.iter_mut() {
            let Some(shared) = digest.views.get(ip) else {
                continue;
            };

            // Two ages are comparable only at the same instant.
            let at = requested.max(status.routing_at);
            let shared = shared.older_by(at.since(requested));
            if status
                .at(at)
                .routing
                .is_none_or(|own| shared.rank() > own.rank())
            {
                status.routing = Some(shared);
                status.routing_at = at;
            }
        }
    }

    /// Stores the findings of a preflight check; an empty list means that it passed. Returns
    /// whether the status changed.
    pub fn set_findings(&self, ip: &FloatingIpName, findings: Vec<String>) -> bool {
        self.update(ip, |status| {
            if findings.is_empty() && !status.findings.is_empty() {
                // The operator has repaired the cause, so earlier errors must not delay a move.
                status.read_error = None;
                status.call_error = None;
            }
            status.findings = findings;
        })
    }

    /// Clears the status of an address whose provider client was removed. Keeps the outcome of the
    /// last call.
    pub fn forget(&self, ip: &FloatingIpName) {
        if let Some(status) = self.all().get_mut(ip) {
            *status = ProviderCallStatus {
                call: status.call,
                ..ProviderCallStatus::default()
            };
        }
    }

    /// Changes a status. Returns whether the leader must learn of the change immediately.
    pub(super) fn update(
        &self,
        ip: &FloatingIpName,
        change: impl FnOnce(&mut ProviderCallStatus),
    ) -> bool {
        let mut all = self.all();
        let status = all.entry(ip.clone()).or_default();
        let before = status.essentials();
        change(status);
        status.essentials() != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use twinsite_model::NodeId;

    #[test]
    fn only_a_newer_routing_is_adopted() {
        let map = ProviderStatusMap::default();
        let ip: FloatingIpName = "public".parse().unwrap();
        let at = |seconds| BootTime(Duration::from_secs(seconds));
        map.update(&ip, |_| {});

        let offer = |requested, by, after, age| {
            let after = ProviderCallId(after);
            let age = Duration::from_secs(age);
            let lifetime = Duration::from_secs(35);
            let view = RoutingView {
                to: None,
                busy: false,
                after,
                by: NodeId(by),
                age,
                lifetime,
                ttl: Duration::ZERO,
            };

            map.adopt(
                at(requested),
                &ProviderDigest {
                    views: [(ip.clone(), view)].into(),
                    ..ProviderDigest::default()
                },
            );
            map.all()[&ip].routing.as_ref().unwrap().by.0
        };
        assert_eq!(offer(100, 1, 4, 10), 1);

        assert_eq!(offer(110, 2, 4, 21), 1, "read earlier");
        assert_eq!(offer(110, 3, 4, 19), 3, "read later");
        assert_eq!(offer(50, 4, 4, 0), 3, "a late response");
        assert_eq!(offer(110, 5, 5, 30), 5, "read after a newer call");

        // A host that resumes from a suspend must not announce an address based on stale routing.
        let is_current = |now| map.all()[&ip].at(at(now)).routing.unwrap().is_current();
        assert_eq!((is_current(114), is_current(115)), (true, false));
    }
}
