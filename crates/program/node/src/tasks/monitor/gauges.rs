//! Metrics of this node's view of the cluster. They are read at scrape time, so that they are never stale.

use crate::tasks::shared::NodeShared;
use std::fmt::{Display, Write};
use twinsite_api::v1;
use twinsite_cluster_tasks::timing;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::RedisRole;
use twinsite_model::spec::NodeKind;
use twinsite_model::{State, Verdict};
use twinsite_rooms::StoreStatus;

/// Renders the gauges in the Prometheus text format.
pub(super) fn text(shared: &NodeShared, headline: Option<&v1::Headline>) -> String {
    let state = shared.raft.state();
    let leads = shared.raft.status().borrow().is_leader;
    let mut page = MetricsPage::default();
    if let Some(spec) = &state.spec
        && let Some(me) = spec.node(shared.me)
    {
        let kind = match me.kind {
            NodeKind::Proxy => "proxy",
            NodeKind::Witness => "witness",
            NodeKind::Edge => "edge",
        };
        let labels: [(_, &dyn Display); 5] = [
            ("cluster", &spec.cluster),
            ("node", &me.name),
            ("site", &me.site),
            ("kind", &kind),
            ("version", &env!("CARGO_PKG_VERSION")),
        ];
        page.begin("twinsite_node_info");
        page.line("twinsite_node_info", &labels, 1);
    }
    page.gauge("twinsite_leads", u64::from(leads));
    let quorum = shared.quorum.is_known::<TokioRuntime>(&timing(&shared.raft));
    page.gauge("twinsite_quorum_known", u64::from(quorum));
    let store = matches!(*shared.sessions.store_status().borrow(), StoreStatus::Up { .. });
    page.gauge("twinsite_sessions_store_up", u64::from(store));
    if let Some(headline) = headline {
        page.begin("twinsite_headline");
        for severity in
            [v1::Severity::Good, v1::Severity::Unknown, v1::Severity::Warning, v1::Severity::Critical]
        {
            let labels: [(_, &dyn Display); 1] = [("severity", &severity.name())];
            page.line("twinsite_headline", &labels, u64::from(severity == headline.severity()));
        }
    }
    page.gauge("twinsite_paused", u64::from(state.pause.is_some()));
    page.gauge("twinsite_revision", state.revision.0);

    page.begin("twinsite_floating_ip_answers");
    for (ip, ip_driver) in shared.ip_driver.lock().iter() {
        let answers = ip_driver.observe().attached.is_some();
        page.line("twinsite_floating_ip_answers", &[("ip", ip)], u64::from(answers));
    }
    page.begin("twinsite_floating_ip_owner");
    for (ip, owned) in &state.floating_ips {
        let owner = owned.owner.as_ref().and_then(|owner| state.spec.as_ref()?.node(owner.node));
        if let Some(owner) = owner {
            let labels: [(_, &dyn Display); 3] = [("ip", ip), ("node", &owner.name), ("site", &owner.site)];
            page.line("twinsite_floating_ip_owner", &labels, 1);
        }
    }
    page.begin("twinsite_floating_ip_epoch");
    for (ip, owned) in &state.floating_ips {
        page.line("twinsite_floating_ip_epoch", &[("ip", ip)], owned.epoch.0);
    }
    page.begin("twinsite_upstream_verdict");
    for upstream in state.spec.iter().flat_map(|spec| &spec.upstreams) {
        let agreed = state.verdict(&upstream.name);
        for verdict in [Verdict::Healthy, Verdict::Unhealthy, Verdict::Draining, Verdict::Unknown] {
            let word = verdict.as_str();
            let labels: [(_, &dyn Display); 3] =
                [("upstream", &upstream.name), ("site", &upstream.site), ("verdict", &word)];
            page.line("twinsite_upstream_verdict", &labels, u64::from(agreed == verdict));
        }
    }
    page.begin("twinsite_upstream_probe_healthy");
    let statuses = shared.probes.opinions().borrow().clone();
    for (upstream, status) in &statuses {
        page.line("twinsite_upstream_probe_healthy", &[("upstream", upstream)], status.healthy.into());
    }
    page.begin("twinsite_acme_certificate_expires_seconds");
    for hosts in state.spec.iter().flat_map(|spec| spec.acme_certificates()) {
        let current = state.acme.certificates.get(&hosts).and_then(|record| record.current.as_ref());
        let expires = current.map_or(0, |current| current.expires.0 / 1_000);
        page.line("twinsite_acme_certificate_expires_seconds", &[("hosts", &hosts)], expires);
    }
    redis(shared, &state, &mut page);
    page.0
}

/// Adds the metrics of the meeting servers' Redis, if there is one.
fn redis(shared: &NodeShared, state: &State, page: &mut MetricsPage) {
    if let Some(primary) = state.redis.usable()
        && let Some(node) = state.spec.as_ref().and_then(|spec| spec.node(primary.node))
    {
        page.begin("twinsite_redis_primary");
        page.line("twinsite_redis_primary", &[("node", &node.name), ("site", &node.site)], 1);
    }
    if let Some(server) = shared.redis.beside.latest::<TokioRuntime>() {
        let (leads, replicas) = match server.part {
            RedisRole::Primary { replicas } => (true, replicas),
            RedisRole::Replica { .. } => (false, 0),
        };
        page.gauge("twinsite_redis_server_leads", u64::from(leads));
        page.gauge("twinsite_redis_server_replicas", replicas.into());
        page.gauge("twinsite_redis_server_offset_bytes", server.offset);
        page.gauge("twinsite_redis_server_keys", server.keys);
        if let Some(silence) = server.silence {
            page.gauge("twinsite_redis_server_silence_seconds", silence.as_secs());
        }
    }
    if let Some(counts) = shared.redis.endpoint() {
        page.gauge("twinsite_redis_endpoint_clients", counts.clients);
        page.gauge("twinsite_redis_endpoint_waiting", counts.waiting);
        page.gauge("twinsite_redis_endpoint_waiting_bytes", counts.waiting_bytes);
        page.gauge("twinsite_redis_endpoint_away_seconds", counts.away_ms / 1_000);
        page.counter("twinsite_redis_endpoint_answered_total", counts.answered);
        page.counter("twinsite_redis_endpoint_unanswered_total", counts.unanswered);
        page.counter("twinsite_redis_endpoint_unknown_total", counts.unknown);
        page.counter("twinsite_redis_endpoint_repeated_total", counts.repeated);
        page.counter("twinsite_redis_endpoint_stale_total", counts.stale);
    }
}

/// Label pairs. They need no escaping, because names contain no quotes, backslashes or line breaks.
type Labels<'a> = [(&'a str, &'a dyn Display)];

#[derive(Default)]
struct MetricsPage(String);

impl MetricsPage {
    fn begin(&mut self, name: &str) {
        self.0 += &format!("# TYPE {name} gauge\n");
    }

    fn line(&mut self, name: &str, labels: &Labels<'_>, value: u64) {
        let labels: Vec<_> = labels.iter().map(|(label, value)| format!("{label}=\"{value}\"")).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        // Writing to a string cannot fail.
        writeln!(self.0, "{name}{labels} {value}").ok();
    }

    /// Adds a counter.
    fn counter(&mut self, name: &str, value: u64) {
        self.0 += &format!("# TYPE {name} counter\n");
        self.line(name, &[], value);
    }

    fn gauge(&mut self, name: &str, value: u64) {
        self.begin(name);
        self.line(name, &[], value);
    }
}
