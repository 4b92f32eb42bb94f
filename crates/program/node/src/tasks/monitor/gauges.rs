//! Metrics of this node's view of the cluster. They are read at scrape time, so that they are never
//! stale.

use crate::tasks::shared::NodeShared;
use std::fmt::Display;
use twinsite_api::v1;
use twinsite_cluster_tasks::timing;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::RedisRole;
use twinsite_model::spec::NodeKind;
use twinsite_model::{MoveResult, State, Verdict, WallTime};
use twinsite_proxy::{Descriptors, MetricsPage};
use twinsite_rooms::StoreStatus;

pub(super) fn write(page: &mut MetricsPage, shared: &NodeShared, headline: Option<&v1::Headline>) {
    let state = shared.node.raft.state();
    write_node(page, shared, &state, headline);
    write_floating_ips(page, shared, &state);
    write_rehearsals(page, &state);
    write_upstreams(page, shared, &state);
    write_certificates(page, &state);
    write_redis(page, shared, &state);
    write_descriptors(page);
}

/// Adds this node's identity and role, and its view of the cluster as a whole.
///
/// Only the leader has a `headline`, so the other nodes omit that metric.
fn write_node(
    page: &mut MetricsPage,
    shared: &NodeShared,
    state: &State,
    headline: Option<&v1::Headline>,
) {
    let leads = shared.node.raft.status().borrow().is_leader;
    if let Some(spec) = &state.spec
        && let Some(me) = spec.node(shared.node.me)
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
        page.begin("twinsite_node_info", "gauge");
        page.line("twinsite_node_info", &labels, 1);
    }

    page.gauge("twinsite_leads", u64::from(leads));
    let quorum = shared
        .node
        .quorum
        .is_known::<TokioRuntime>(&timing(&shared.node.raft));
    page.gauge("twinsite_quorum_known", u64::from(quorum));
    let store = matches!(
        *shared.sessions.store_status().borrow(),
        StoreStatus::Up { .. }
    );
    page.gauge("twinsite_sessions_store_up", u64::from(store));

    if let Some(headline) = headline {
        page.begin("twinsite_headline", "gauge");
        for severity in [
            v1::Severity::Good,
            v1::Severity::Unknown,
            v1::Severity::Warning,
            v1::Severity::Critical,
        ] {
            let labels: [(_, &dyn Display); 1] = [("severity", &severity.name())];
            page.line(
                "twinsite_headline",
                &labels,
                u64::from(severity == headline.severity()),
            );
        }
    }

    page.gauge(
        "twinsite_carried_connections",
        u64::from(
            shared
                .relay
                .as_ref()
                .map_or(0, |host| host.carried(&shared.node.raft.state())),
        ),
    );
    page.gauge("twinsite_paused", u64::from(state.pause.is_some()));
    page.gauge("twinsite_revision", state.revision.0);
}

fn write_floating_ips(page: &mut MetricsPage, shared: &NodeShared, state: &State) {
    page.begin("twinsite_floating_ip_answers", "gauge");
    for (ip, ip_driver) in shared.node.ip_driver.lock().iter() {
        // An unanswered spare is no outage, and must raise no alert.
        if state.is_spare(ip) {
            continue;
        }
        let answers = ip_driver.observe().attached.is_some();
        page.line(
            "twinsite_floating_ip_answers",
            &[("ip", ip)],
            u64::from(answers),
        );
    }

    page.begin("twinsite_floating_ip_owner", "gauge");
    for (ip, owned) in state.service_ips() {
        let owner = owned
            .owner
            .as_ref()
            .and_then(|owner| state.spec.as_ref()?.node(owner.node));
        if let Some(owner) = owner {
            let labels: [(_, &dyn Display); 3] =
                [("ip", ip), ("node", &owner.name), ("site", &owner.site)];
            page.line("twinsite_floating_ip_owner", &labels, 1);
        }
    }

    page.begin("twinsite_floating_ip_epoch", "gauge");
    for (ip, owned) in state.service_ips() {
        page.line("twinsite_floating_ip_epoch", &[("ip", ip)], owned.epoch.0);
    }
}

/// Adds the rehearsals of each address with a spare. A node that has never passed has the time 0.
fn write_rehearsals(page: &mut MetricsPage, state: &State) {
    type Reading = fn(Option<&MoveResult>) -> Option<f64>;
    let gauges: [(_, Reading); 3] = [
        ("twinsite_rehearsal_passed_seconds", |result| {
            let passed_at = result.and_then(|it| it.passed_at).unwrap_or_default();
            Some(passed_at.since(WallTime::default()).as_secs_f64())
        }),
        ("twinsite_rehearsal_duration_seconds", |result| {
            Some(result?.took?.as_secs_f64())
        }),
        ("twinsite_rehearsal_failed", |result| {
            Some(result?.failure.is_some().into())
        }),
    ];
    let Some(spec) = &state.spec else { return };

    for (name, read) in gauges {
        page.begin(name, "gauge");
        for spare in spec.floating_ips.with_spares() {
            let Some(ip) = &spare.spare_of else { continue };
            for node in spec.candidates(spare) {
                if let Some(value) = read(state.move_result(&spare.name, node.id)) {
                    let labels: [(_, &dyn Display); 2] = [("ip", ip), ("node", &node.name)];
                    page.line(name, &labels, value);
                }
            }
        }
    }
}

/// Adds the cluster's verdict on each upstream, and this node's own probe result.
///
/// An upstream has one series for each possible verdict.
fn write_upstreams(page: &mut MetricsPage, shared: &NodeShared, state: &State) {
    page.begin("twinsite_upstream_verdict", "gauge");
    for upstream in state.spec.iter().flat_map(|spec| &spec.upstreams) {
        // In a route that uses only a primary server, the replicas normally count as unhealthy. All
        // their series are zero, so that they raise no alert.
        let has_other_role = state.has_other_role(&upstream.name);
        let agreed = match state.verdict(&upstream.name) {
            // An upstream that nobody has started yet must raise no alert either.
            Verdict::Unhealthy if state.unstarted.contains(&upstream.name) => Verdict::Unknown,
            verdict => verdict,
        };
        for verdict in [
            Verdict::Healthy,
            Verdict::Unhealthy,
            Verdict::Draining,
            Verdict::Unknown,
        ] {
            let word = verdict.as_str();
            let labels: [(_, &dyn Display); 3] = [
                ("upstream", &upstream.name),
                ("site", &upstream.site),
                ("verdict", &word),
            ];
            page.line(
                "twinsite_upstream_verdict",
                &labels,
                u64::from(!has_other_role && agreed == verdict),
            );
        }
    }

    page.begin("twinsite_upstream_probe_healthy", "gauge");
    let statuses = shared.probes.opinions().borrow().clone();
    for (upstream, status) in &statuses {
        page.line(
            "twinsite_upstream_probe_healthy",
            &[("upstream", upstream)],
            u8::from(status.healthy),
        );
    }
}

fn write_certificates(page: &mut MetricsPage, state: &State) {
    page.begin("twinsite_acme_certificate_expires_seconds", "gauge");
    for hosts in state.spec.iter().flat_map(|spec| spec.acme_certificates()) {
        let current = state
            .acme
            .certificates
            .get(&hosts)
            .and_then(|record| record.current.as_ref());
        let expires = current.map_or(0, |current| current.expires.0 / 1_000);
        page.line(
            "twinsite_acme_certificate_expires_seconds",
            &[("hosts", &hosts)],
            expires,
        );
    }
}

fn write_descriptors(page: &mut MetricsPage) {
    page.gauge("process_max_fds", Descriptors::now().max());
    // Before Linux 6.2 the kernel does not report this count, and counting here would be too slow.
    if let Ok(folder) = std::fs::metadata("/proc/self/fd")
        && folder.len() > 0
    {
        page.gauge("process_open_fds", folder.len());
    }
}

/// Adds the metrics of the meeting servers' Redis: the agreed primary, this host's server, and this
/// host's endpoint. `docs/reference/metrics.md` defines each metric.
fn write_redis(page: &mut MetricsPage, shared: &NodeShared, state: &State) {
    // No primary is usable during a switch to another server.
    if let Some(primary) = state.redis.usable()
        && let Some(node) = state.spec.as_ref().and_then(|spec| spec.node(primary.node))
    {
        page.begin("twinsite_redis_primary", "gauge");
        page.line(
            "twinsite_redis_primary",
            &[("node", &node.name), ("site", &node.site)],
            1,
        );
    }

    // These values come from the server's last inspection. A scrape does not query Redis.
    if let Some(server) = shared.redis.local_server.latest::<TokioRuntime>() {
        let (leads, replicas) = match server.part {
            RedisRole::Primary { replicas } => (true, replicas),
            RedisRole::Replica { .. } => (false, 0),
        };
        page.gauge("twinsite_redis_server_leads", u64::from(leads));
        page.gauge("twinsite_redis_server_replicas", replicas);
        page.gauge("twinsite_redis_server_offset_bytes", server.offset);
        page.gauge("twinsite_redis_server_keys", server.keys);
        if let Some(silence) = server.silence {
            page.gauge("twinsite_redis_server_silence_seconds", silence.as_secs());
        }
    }

    if let Some(counts) = shared.redis.endpoint() {
        page.gauge("twinsite_redis_endpoint_clients", counts.clients);
        page.gauge("twinsite_redis_endpoint_waiting", counts.waiting);
        page.gauge(
            "twinsite_redis_endpoint_waiting_bytes",
            counts.waiting_bytes,
        );
        page.gauge(
            "twinsite_redis_endpoint_away_seconds",
            counts.away_ms / 1_000,
        );

        page.counter("twinsite_redis_endpoint_answered_total", counts.answered);
        page.counter(
            "twinsite_redis_endpoint_unanswered_total",
            counts.unanswered,
        );
        page.counter("twinsite_redis_endpoint_unknown_total", counts.unknown);
        page.counter("twinsite_redis_endpoint_repeated_total", counts.repeated);
        page.counter("twinsite_redis_endpoint_stale_total", counts.stale);
        page.counter(
            "twinsite_redis_endpoint_subscription_gaps_total",
            counts.subscription_gaps,
        );
    }
}
