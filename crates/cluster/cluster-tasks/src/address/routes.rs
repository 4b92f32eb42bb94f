//! Provider routing for nodes that cannot query the provider. The provider may be reachable from
//! one site only, but every site's announcement depends on the routing.

use crate::runtime::NodeRuntime;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_controller::{ProviderDigest, RoutingView};
use twinsite_model::{BootTime, FloatingIpName, NodeId};

/// Provider routing that the leader collected from all reports. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Routes(watch::Sender<RoutingSnapshot>);

#[derive(Default)]
struct RoutingSnapshot {
    at: BootTime,
    to: BTreeMap<FloatingIpName, NodeId>,
    views: BTreeMap<FloatingIpName, RoutingView>,
}

impl Routes {
    /// Stores the leader's response. Its age counts from the request, because this node may have
    /// been suspended in between.
    pub(crate) fn update(&self, requested: BootTime, digest: ProviderDigest) {
        self.0.send_if_modified(|snapshot| {
            snapshot.at = requested;
            let changed = snapshot.to != digest.routes;
            snapshot.to = digest.routes;
            snapshot.views = digest.views;
            changed
        });
    }

    /// Returns the node to which an address is routed, if that information is no older than
    /// `age_max`.
    pub(crate) fn of<M: NodeRuntime>(
        &self,
        ip: &FloatingIpName,
        age_max: Duration,
    ) -> Option<NodeId> {
        let snapshot = self.0.borrow();
        let node = *snapshot.to.get(ip)?;
        let age = M::boot_now().since(snapshot.at);
        (age <= age_max).then_some(node)
    }

    /// Returns the newest reading of the provider that the leader knew, however old it is.
    pub(crate) fn view(&self, ip: &FloatingIpName) -> Option<RoutingView> {
        self.0.borrow().views.get(ip).cloned()
    }

    /// Subscribes to routing changes.
    pub(crate) fn changes(&self) -> watch::Receiver<impl Sized + use<>> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_consensus::TokioRuntime;

    #[test]
    fn routes_expire_and_only_changes_notify() {
        let routes = Routes::default();
        let ip: FloatingIpName = "public".parse().unwrap();
        let known = |age_max| routes.of::<TokioRuntime>(&ip, age_max);
        let routed = || ProviderDigest {
            routes: [(ip.clone(), NodeId(3))].into(),
            ..ProviderDigest::default()
        };
        let long = Duration::from_secs(60);
        assert_eq!(known(long), None);
        let changes = routes.changes();
        routes.update(TokioRuntime::boot_now(), routed());
        assert!(changes.has_changed().unwrap());
        assert_eq!(known(long), Some(NodeId(3)));
        std::thread::sleep(Duration::from_millis(5));
        assert_eq!(
            known(Duration::from_millis(1)),
            None,
            "reported too long ago"
        );

        let changes = routes.changes();
        routes.update(TokioRuntime::boot_now(), routed());
        assert!(!changes.has_changed().unwrap(), "as before");
        routes.update(TokioRuntime::boot_now(), ProviderDigest::default());
        assert!(changes.has_changed().unwrap());
        assert_eq!(known(long), None);
    }
}
