//! Load figures and Prometheus text.

use super::Proxy;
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
        let groups = floating.groups.values().chain([&self.inner.own]);
        groups.map(|group| group.load()).fold(ConnectionCounts::default(), |sum, load| ConnectionCounts {
            connections: sum.connections + load.connections,
            requests: sum.requests + load.requests,
            tunnels: sum.tunnels + load.tunnels,
            event_streams: sum.event_streams + load.event_streams,
        })
    }

    /// Returns the number of tunnels to each upstream.
    pub fn connections(&self) -> BTreeMap<UpstreamName, u32> {
        let table = self.inner.table.load();
        let counts = table
            .upstreams
            .iter()
            .map(|upstream| (&upstream.name, upstream.load.tunnels.load(Ordering::Acquire)));
        counts.filter(|(_, count)| *count > 0).map(|(name, count)| (name.clone(), count)).collect()
    }

    /// Returns the totals of each route, and those of each upstream.
    pub fn request_totals(&self) -> [BTreeMap<String, RequestTotals>; 2] {
        [self.inner.stats.routes.totals(), self.inner.stats.upstreams.totals()]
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
            let (name, tunnels) = (&upstream.name, upstream.load.tunnels.load(Ordering::Relaxed));
            let requests = upstream.load.open.load(Ordering::Relaxed).saturating_sub(tunnels);
            for (kind, count) in [("requests", requests), ("tunnels", tunnels)] {
                page.line("twinsite_upstream_open", &[("upstream", name), ("kind", &kind)], count);
            }
        }
    }
}
