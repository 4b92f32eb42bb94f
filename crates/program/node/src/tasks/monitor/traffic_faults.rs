//! Reports what real traffic shows on this node: failing requests, used-up ports, and ejected
//! upstreams.
//!
//! Any client can cause these, so they go into faults and into the text of votes, and never into a
//! vote itself.

use crate::tasks::shared::NodeShared;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_cluster_tasks::{record_task_progress, rounds};
use twinsite_controller::FaultKind;
use twinsite_controller::report::{RouteView, RouteViews};
use twinsite_proxy::{Proxy, RouteTraffic};

/// The proxy takes the time between two reviews for one second.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a lack of ports stays reported. Ports become free and are used again all the
/// time.
const SHORTAGE_HOLD: Duration = Duration::from_secs(10);
const NO_PORTS: &str = "connections to upstreams find no free port; find the ports' users with \
    `ss -tanp`, or widen net.ipv4.ip_local_port_range";

/// Keeps the faults `Requests` and `Ports`, and the traffic of the routes, up to date. Never
/// returns.
pub(crate) async fn run(shared: Arc<NodeShared>, proxy: Proxy) {
    let mut reviews = rounds(REVIEW_INTERVAL);

    let mut shortages = 0;
    let mut short_until = Instant::now();
    loop {
        record_task_progress();
        reviews.tick().await;
        shared
            .node
            .faults
            .set(FaultKind::Requests, proxy.review_requests());
        shared
            .node
            .faults
            .set(FaultKind::Overload, proxy.overload());
        shared
            .node
            .faults
            .set_route_traffic(route_traffic(&shared, &proxy));
        shared.probes.show_ejected(proxy.ejected());

        // Probes find the shortage on a standby too.
        let count = proxy.port_shortages() + shared.probes.port_shortages();
        if count != shortages {
            shortages = count;
            short_until = Instant::now() + SHORTAGE_HOLD;
        }
        shared.node.faults.set(
            FaultKind::Ports,
            (Instant::now() < short_until).then(|| NO_PORTS.to_owned()),
        );
    }
}

fn route_traffic(shared: &NodeShared, proxy: &Proxy) -> RouteViews {
    let statuses = shared.probes.opinions().borrow().clone();
    let routes =
        proxy.review_routes(&|upstream| statuses.get(upstream).is_some_and(|it| !it.healthy));

    let view = |traffic| match traffic {
        RouteTraffic::ServedDespiteProbes => RouteView::ServesClients,
        RouteTraffic::Failing {
            detection,
            probes_fail,
        } => RouteView::FailsClients {
            detection,
            probes_fail,
        },
    };
    routes
        .into_iter()
        .map(|(route, traffic)| (route, view(traffic)))
        .collect()
}
