//! What a node reports about the writers of TCP routes.

use std::collections::BTreeMap;
use twinsite_controller::NodeReport;
use twinsite_controller::report::RouteView;
use twinsite_model::{Revision, RouteId, RouteName};

#[derive(Default)]
pub(crate) struct WriterStatus {
    /// The last revision at which the host had connections only at the writers.
    pub(super) followed: Revision,
    /// For each route, whether this node's probes let the writer keep its clients.
    pub(super) in_use: BTreeMap<RouteName, bool>,
}

impl WriterStatus {
    pub(crate) fn add_to(&self, report: &mut NodeReport) {
        report.writers_followed = self.followed;

        // This outweighs earlier clients that were served, but not clients that fail.
        for (route, is_in_use) in &self.in_use {
            let route = RouteId::Tcp(route.clone());
            if *is_in_use {
                report
                    .routes
                    .entry(route)
                    .or_insert(RouteView::ServesClients);
            } else if report.routes.get(&route) == Some(&RouteView::ServesClients) {
                report.routes.remove(&route);
            }
        }
    }
}
