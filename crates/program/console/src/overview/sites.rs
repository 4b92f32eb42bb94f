//! The parts of the cluster: sites with their nodes and upstreams, links, Redis and certificates.

use super::sources::{Fact, Observations, Severity, counted, duration};
use serde::Serialize;
use std::collections::BTreeMap;
use twinsite_api::v1;
use twinsite_api::view::ClusterView;

/// Maximum number of listed upstreams of one site. Those that are not healthy come first.
const UPSTREAMS_MAX: usize = 24;
/// Remaining validity below which a certificate without automatic renewal is marked.
const EXPIRY_WARNING_MS: u64 = 21 * 86_400_000;

/// A site with its hosts.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Site {
    pub name: String,
    pub nodes: Vec<NodeSummary>,
    pub upstreams: Vec<UpstreamSummary>,
    /// Number of upstreams, including those that are not listed.
    pub upstream_count: usize,
    /// Whether all its upstreams are unhealthy.
    pub lacks_upstream: bool,
}

/// A node of the cluster.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct NodeSummary {
    pub name: String,
    pub kind: String,
    pub status: Fact,
    /// Number of rooms with participants through this node; `None` if it is unknown.
    pub rooms: Option<u32>,
    /// Number of open connections through this node.
    pub connections: Option<u32>,
    /// The connections that the host keeps from before a move or a reload, as a phrase.
    pub carrying: Option<String>,
}

/// An upstream of a site.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct UpstreamSummary {
    pub name: String,
    pub revision: u64,
    pub status: Fact,
    pub is_draining: bool,
    /// Number of open connections through all nodes; `None` without the leader.
    pub connections: Option<u32>,
}

/// The link between two sites.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct SiteLink {
    pub sites: [String; 2],
    /// The shortest round trip between their nodes.
    pub status: Fact,
}

pub(super) fn sites(view: &ClusterView<'_>) -> Vec<Site> {
    // The leader keeps the last counts of a dead node for a while, although its participants have
    // reconnected.
    let counts = view.leader.iter().flat_map(|leader| &leader.connections);
    let counts: Vec<_> = counts.filter(|counts| view.is_up(counts.node)).collect();
    let mut connections = BTreeMap::<&str, u32>::new();
    for upstream in counts.iter().flat_map(|node| &node.upstreams) {
        *connections.entry(&upstream.upstream).or_default() += upstream.connections;
    }

    let site = |name: &str| {
        let nodes = view.state.nodes.iter().filter(|node| node.site == name);
        let upstreams = view
            .state
            .upstreams
            .iter()
            .filter(|upstream| upstream.site == name);
        let upstream_count = upstreams.clone().count();

        // A database's replica fails the probes of the primary on purpose.
        let is_down = |it: &v1::UpstreamState| {
            it.verdict() == v1::Verdict::Unhealthy && !it.not_primary && !it.not_replica
        };
        let lacks_upstream = upstream_count > 0 && upstreams.clone().all(is_down);

        // A short list keeps its order, so that no row jumps.
        let is_first = |it: &&v1::UpstreamState| {
            upstream_count <= UPSTREAMS_MAX || it.verdict() != v1::Verdict::Healthy
        };
        let listed = upstreams
            .clone()
            .filter(is_first)
            .chain(upstreams.filter(|it| !is_first(it)));
        let summary = |it: &v1::UpstreamState| {
            upstream(
                it,
                view.leader
                    .map(|_| connections.get(it.name.as_str()).copied().unwrap_or(0)),
            )
        };

        Site {
            name: name.to_owned(),
            nodes: nodes
                .map(|it| {
                    node(
                        view,
                        it,
                        counts.iter().copied().find(|count| count.node == it.id),
                    )
                })
                .collect(),
            upstreams: listed.take(UPSTREAMS_MAX).map(summary).collect(),
            upstream_count,
            lacks_upstream,
        }
    };
    site_names(view.state).into_iter().map(site).collect()
}

fn site_names(state: &v1::State) -> Vec<&str> {
    let mut names = Vec::new();
    for name in state
        .nodes
        .iter()
        .map(|node| &node.site)
        .chain(state.upstreams.iter().map(|it| &it.site))
    {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }

    // A replaced node comes last among the nodes, and must not move its site.
    names.sort_by_key(|name| {
        (
            state
                .nodes
                .iter()
                .any(|node| node.site == *name && node.kind == "witness"),
            *name,
        )
    });
    names
}

fn node(
    view: &ClusterView<'_>,
    node: &v1::NodeState,
    counts: Option<&v1::NodeConnections>,
) -> NodeSummary {
    let status = if !view.is_up(node.id) {
        Severity::Critical.of("down")
    } else if has_fault(view, node.id) {
        Severity::Warning.of("up, with a fault")
    } else if view
        .leader_health()
        .is_some_and(|health| health.node == node.id)
    {
        Severity::Good.of("leader")
    } else {
        Severity::Good.of("up")
    };

    let counts = if node.kind == "witness" { None } else { counts };
    NodeSummary {
        name: node.name.clone(),
        kind: node.kind.clone(),
        status,
        rooms: if view.state.without_media {
            None
        } else {
            counts.map(|counts| counts.rooms)
        },
        connections: counts.map(|counts| counts.upstreams.iter().map(|it| it.connections).sum()),
        carrying: view.carried(node.id).map(twinsite_api::view::carrying),
    }
}

/// Whether a node reports a fault of its own, or the leader finds it unable to serve or vote.
fn has_fault(view: &ClusterView<'_>, node: u64) -> bool {
    let mut healths = view.healths.iter();
    let truths = view.leader_health().into_iter().flat_map(|it| &it.truths);
    let mut unable = truths.flat_map(|truth| &truth.unable);
    healths.any(|it| it.node == node && !it.diagnosis.is_empty())
        || unable.any(|it| it.node == node)
        || view.member(node).is_some_and(|it| it.voter_fault.is_some())
}

fn upstream(upstream: &v1::UpstreamState, connections: Option<u32>) -> UpstreamSummary {
    let status = match upstream.verdict() {
        v1::Verdict::Healthy if !upstream.writer_of.is_empty() => Severity::Good.of("writer"),
        v1::Verdict::Healthy if upstream.claims_primary => Severity::Good.of("unused primary"),
        v1::Verdict::Healthy if upstream.lacks_media => {
            Severity::Warning.of("no new rooms: no media node works")
        }
        v1::Verdict::Healthy => Severity::Good.of("healthy"),
        v1::Verdict::Draining => Severity::Warning.of("draining"),
        v1::Verdict::Unhealthy if upstream.not_primary => Severity::Good.of("not primary"),
        v1::Verdict::Unhealthy if upstream.not_replica => Severity::Good.of("not replica"),
        v1::Verdict::Unhealthy => {
            // The failed probes come first.
            let evidence = upstream.evidence.first();
            Severity::Critical.of(evidence.map_or_else(
                || "unhealthy".to_owned(),
                |line| format!("unhealthy; {line}"),
            ))
        }
        v1::Verdict::Unknown | v1::Verdict::Unspecified => Severity::Unknown.of("unknown"),
    };

    let name = upstream.name.clone();
    let revision = upstream.revision;
    UpstreamSummary {
        name,
        revision,
        status,
        is_draining: upstream.drain.is_some(),
        connections,
    }
}

pub(super) fn links(view: &ClusterView<'_>) -> Vec<SiteLink> {
    let nodes = &view.state.nodes;
    let site_of = |node: u64| {
        nodes
            .iter()
            .find(|it| it.id == node)
            .map(|it| it.site.as_str())
    };
    let mut names = site_names(view.state);
    names.retain(|name| nodes.iter().any(|node| node.site == *name));

    let link = |one: &str, other: &str| {
        let ends = view
            .healths
            .iter()
            .filter_map(|health| match site_of(health.node)? {
                site if site == one => Some((health, other)),
                site => (site == other).then_some((health, one)),
            });
        let crossing = ends.clone().flat_map(|(health, far)| {
            health
                .links
                .iter()
                .filter(move |it| site_of(it.node) == Some(far))
        });

        let is_heard = ends
            .clone()
            .any(|(health, far)| health.hears.iter().any(|node| site_of(*node) == Some(far)));
        let status = match crossing.map(|link| link.round_trip_us).min() {
            Some(micros) => {
                Severity::Good.of(format!("{}.{} ms", micros / 1_000, micros % 1_000 / 100))
            }
            None if is_heard => Severity::Good.of("up"),
            None if ends.count() > 0 => Severity::Critical.of("down"),
            None => Severity::Unknown.of("unknown"),
        };
        SiteLink {
            sites: [one.to_owned(), other.to_owned()],
            status,
        }
    };

    let pairs = names
        .iter()
        .enumerate()
        .flat_map(|(at, one)| names[at + 1..].iter().map(move |other| (one, other)));
    pairs.map(|(one, other)| link(one, other)).collect()
}

pub(super) fn redis(view: &ClusterView<'_>) -> Vec<Fact> {
    let Some(redis) = &view.state.redis else {
        return Vec::new();
    };

    let mut facts = vec![match (&redis.changing, &redis.primary) {
        (Some(why), _) => Severity::Warning.of(format!("The primary is changing: {why}")),
        (None, None) => Severity::Critical.of("No primary"),
        (None, Some(it)) if it.paired => {
            Severity::Good.of(format!("Primary beside {}, with a replica", it.node_name))
        }
        (None, Some(it)) => Severity::Warning.of(format!(
            "Primary beside {}, without a replica",
            it.node_name
        )),
    }];
    let Some(health) = view.leader_health() else {
        return facts;
    };

    facts.extend(
        health
            .redis
            .iter()
            .filter(|server| !server.primary)
            .map(|server| match server.behind_bytes {
                Some(bytes) if server.linked => Severity::Good.of(format!(
                    "Replica beside {}, {} behind",
                    server.node_name,
                    counted(bytes, "byte")
                )),
                _ => Severity::Warning
                    .of(format!("Replica beside {}, not in sync", server.node_name)),
            }),
    );

    facts.extend(
        health
            .redis_problems
            .iter()
            .map(|problem| Severity::Warning.of(problem)),
    );
    facts
}

pub(super) fn certificates(observations: &Observations, now_ms: u64) -> Vec<Fact> {
    let expiry = |subject: String, ends_ms: u64, is_renewed: bool| match ends_ms.checked_sub(now_ms)
    {
        None => Severity::Critical.of(format!(
            "{subject}: expired {} ago",
            duration(now_ms - ends_ms)
        )),
        Some(rest) => {
            let severity = if is_renewed || rest > EXPIRY_WARNING_MS {
                Severity::Good
            } else {
                Severity::Warning
            };
            severity.of(format!("{subject}: expires in {}", duration(rest)))
        }
    };

    let servers = observations.server_certificates.iter().map(|it| {
        let subject = format!(
            "HTTPS for {}",
            if it.hosts.is_empty() {
                it.source.clone()
            } else {
                it.hosts.join(", ")
            }
        );

        match it.expires_ms {
            Some(ends_ms) if it.failures > 0 => {
                let Fact { severity, text } = expiry(subject, ends_ms, false);
                severity
                    .max(Severity::Warning)
                    .of(format!("{text}; its renewal failed: {}", it.error))
            }
            Some(ends_ms) => expiry(subject, ends_ms, it.next_order_ms.is_some()),
            None => Severity::Warning.of(format!("{subject}: {}", it.status)),
        }
    });

    let first = observations
        .node_certificates
        .iter()
        .min_by_key(|it| it.ends_ms);
    let cluster = first.into_iter().flat_map(|it| {
        let node = expiry(format!("Nodes, first {}", it.node_name), it.ends_ms, false);
        [
            node,
            expiry("Cluster authority".to_owned(), it.authority_ends_ms, false),
        ]
    });
    servers.chain(cluster).collect()
}
