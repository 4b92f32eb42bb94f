//! Load figures and Prometheus text.

use super::Proxy;
use crate::accept::group::ConnectionCounts;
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

    /// Renders the route and upstream statistics and the open counts in Prometheus text format.
    pub fn metrics(&self) -> String {
        let mut text = String::new();
        self.inner.stats.routes.render("route", &mut text);
        self.inner.stats.upstreams.render("upstream", &mut text);
        let load = self.load();
        for (name, value) in
            [("connections", load.connections), ("requests", load.requests), ("tunnels", load.tunnels)]
        {
            text += &format!("# TYPE twinsite_proxy_open_{name} gauge\ntwinsite_proxy_open_{name} {value}\n");
        }
        text += "# TYPE twinsite_upstream_open gauge\n";
        for upstream in self.inner.table.load().upstreams.iter() {
            let (name, tunnels) = (&upstream.name, upstream.load.tunnels.load(Ordering::Relaxed));
            let requests = upstream.load.open.load(Ordering::Relaxed).saturating_sub(tunnels);
            for (kind, count) in [("requests", requests), ("tunnels", tunnels)] {
                text += &format!("twinsite_upstream_open{{upstream=\"{name}\",kind=\"{kind}\"}} {count}\n");
            }
        }
        text
    }
}
