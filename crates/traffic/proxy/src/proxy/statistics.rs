//! Load figures and Prometheus text.

use super::Proxy;
use super::floating::AddressGroups;
use crate::accept::group::ConnectionCounts;
use crate::observe::metrics_page::MetricsPage;
use crate::observe::request_stats::RequestTotals;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use twinsite_model::UpstreamName;

impl Proxy {
    /// Returns the total counts of this node, at its own addresses and the floating IPs.
    pub fn load(&self) -> ConnectionCounts {
        let floating = self.floating();
        let current = floating.groups.values().flat_map(AddressGroups::both);
        let loads = current
            .chain([&self.inner.own])
            .map(|group| group.load())
            .sum();
        drop(floating);
        [loads, self.kept(false)].into_iter().sum()
    }

    /// Returns the number of tunnels to each upstream.
    pub fn connections(&self) -> BTreeMap<UpstreamName, u32> {
        let table = self.inner.table.load();
        let counts = table.upstreams.iter().map(|upstream| {
            (
                &upstream.name,
                upstream.load.tunnels.load(Ordering::Acquire),
            )
        });
        counts
            .filter(|(_, count)| *count > 0)
            .map(|(name, count)| (name.clone(), count))
            .collect()
    }

    /// Returns the totals of each route, and those of each upstream.
    pub fn request_totals(&self) -> [BTreeMap<String, RequestTotals>; 2] {
        [
            self.inner.stats.routes.totals(),
            self.inner.stats.upstreams.totals(),
        ]
    }

    /// Adds the statistics of routes and upstreams, and the open counts.
    pub fn write_metrics(&self, page: &mut MetricsPage) {
        self.inner.stats.routes.render("route", page);
        self.inner.stats.upstreams.render("upstream", page);

        let load = self.load();
        page.gauge("twinsite_proxy_open_connections", load.connections);
        page.gauge("twinsite_proxy_open_requests", load.requests);
        page.gauge("twinsite_proxy_open_tunnels", load.tunnels);

        page.begin("twinsite_upstream_open", "gauge");
        for upstream in self.inner.table.load().upstreams.iter() {
            let name = &upstream.name;
            let tunnels = upstream.load.tunnels.load(Ordering::Relaxed);
            let requests = upstream
                .load
                .open
                .load(Ordering::Relaxed)
                .saturating_sub(tunnels);
            for (kind, count) in [("requests", requests), ("tunnels", tunnels)] {
                page.line(
                    "twinsite_upstream_open",
                    &[("upstream", name), ("kind", &kind)],
                    count,
                );
            }
        }
    }
}
