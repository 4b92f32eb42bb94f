//! Prometheus scrape configuration for the nodes.

use super::{Fragment, RenderInput};
use serde_json::json;
use std::net::SocketAddr;

/// Default metrics port, used without a node.toml.
const METRICS_PORT: u16 = 7_102;

pub(super) fn render(known: &RenderInput) -> Fragment {
    let config = known.node.as_ref().and_then(|node| node.metrics.as_ref());
    let port = config.map_or(METRICS_PORT, |metrics| metrics.listen.port());
    let mut text = format!(
        "# The nodes of the cluster `{}`, made by `twinsite render prometheus`. Put the job into your\n\
         # prometheus.yml, or from Prometheus 2.43 on name this file there: scrape_config_files: [\"twinsite/*.yml\"]\n\
         # Each node needs `listen = \"ITS-ADDRESS:{port}\"` under [metrics] in its node.toml.\n\
         scrape_configs:\n\
         \x20 - job_name: twinsite\n\
         \x20   scrape_interval: 5s\n\
         \x20   static_configs:\n",
        known.spec.cluster
    );
    for node in &known.spec.nodes {
        let target = SocketAddr::new(node.peer.ip(), port).to_string();
        // A JSON string is also a valid YAML string.
        let labels = json!({ "cluster": known.spec.cluster, "node": node.name, "site": node.site });
        text.push_str(&format!("      - targets: [{}]\n        labels: {labels}\n", json!(target)));
    }
    Fragment { path: "/etc/prometheus/twinsite/twinsite.yml".into(), text }
}
